//! A PD server with its ports: the options and the handle. `running` has its life cycle.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};

use cluster_control::Floors;
use cluster_control::encryption::Protection;
use data_files::DataFiles;
use engine_traits::KvEngine;
use futures::channel::oneshot;
use futures::executor::block_on;
use grpcio::{EnvBuilder, Environment};
use kvproto::metapb;
use pd::{Error, FatalHandler, PdConfig, Result};
use pd_scheduler::FileSettings;
use runtime::{JoinHandle, Runtime, ShutdownTrigger, shutdown_pair};

use crate::running::{Local, Running, Started};
use crate::settings::OnlineSettings;

/// The group size that suits most clusters. It tolerates the loss of one member.
pub const MEMBERS: usize = 3;
/// The maximum group size. More members would make each write wait for more disks.
pub const MEMBERS_MAX: usize = 5;

/// The options of a PD [`Server`].
pub struct Options<E> {
    /// The configuration of PD and of its client port. Its `peer_urls` are advertised to other
    /// members; if it has none, the addresses of the peer port are advertised.
    pub config: PdConfig,
    /// The URLs to listen on for other members. The port is opened once there are other members.
    pub listen_peer_urls: Vec<String>,
    /// URLs of members to join, which need not run yet. If they include this server's own, they are
    /// an initial cluster: see [`initial_cluster`](Self::initial_cluster).
    pub join: Vec<String>,
    /// The engine that holds the metadata.
    pub engine: E,
    /// Directory for the Raft log and the snapshots, which only a member of a group needs.
    pub folder: PathBuf,
    /// Maximum group size, enforced while this member is the leader. [`MEMBERS`] suits most
    /// clusters; 5 members tolerate the loss of 2. With a [`Host`] it limits only embedded members.
    pub members_max: usize,
    /// Whether this member, while it is the leader, removes members that have been down for
    /// `max-store-down-time`. Otherwise members are only removed manually.
    pub replaces_lost: bool,
    /// The URLs of the servers that form a new cluster, including this one. They found it once all
    /// of them respond, unless one belongs to a cluster already.
    pub initial_cluster: Vec<String>,
    /// Whether the server, alone or with those of `initial_cluster`, founds a cluster only on
    /// `tikv-ctl init`.
    pub waits_for_init: bool,
    /// Whether to continue the cluster as its only member, after the quorum is lost for good.
    pub force_new_cluster: bool,
    /// The first settings of a new cluster.
    pub settings: FileSettings,
    /// The server that embeds this one.
    pub host: Option<Arc<dyn Host>>,
    /// Whether an embedded server leaves its client port closed until it becomes a member.
    pub defers_port: bool,
    /// Opens the files of the Raft log and of snapshots.
    pub data_files: DataFiles,
    /// How a `pd-server` writes its files. An embedded server has none: PD checks its store.
    pub protection: Option<Protection>,
    /// The fingerprint of the master key of a `pd-server`, for `tikv-ctl encryption rotate`.
    pub master_key: Option<String>,
    /// Called with the reason when the group removes or rejects a running server that has no
    /// [`Host`]. The server has stopped by then.
    pub on_rejected: FatalHandler,
}

impl<E> Options<E> {
    /// Returns the options of a standalone PD without a [`Host`] or a peer port. It reports a
    /// rejection to `config.on_fatal`.
    pub fn new(config: PdConfig, engine: E, folder: PathBuf, data_files: DataFiles) -> Self {
        Options {
            on_rejected: config.on_fatal.clone(),
            config,
            listen_peer_urls: Vec::new(),
            join: Vec::new(),
            engine,
            folder,
            members_max: MEMBERS,
            replaces_lost: false,
            initial_cluster: Vec::new(),
            waits_for_init: false,
            force_new_cluster: false,
            settings: FileSettings::default(),
            host: None,
            defers_port: false,
            data_files,
            protection: None,
            master_key: None,
        }
    }
}

/// The server of a store that embeds a PD [`Server`].
///
/// An embedded server that is not a member forwards calls to the PD leader. It becomes a member
/// whenever the leader wants one more, and stops being one when the leader removes it.
pub trait Host: Send + Sync {
    /// Returns the cluster id and the store id, once the store has them. With them, the server
    /// never founds or joins another cluster.
    fn identity(&self) -> Option<(u64, u64)>;

    /// Returns the highest id and timestamp that the store knows to be allocated.
    fn floors(&self) -> Floors;

    /// Returns the URLs at which the cluster had a PD server when the store last saw it.
    fn pd_urls(&self) -> Vec<String>;

    /// Returns the highest known generation of each store's data directory, by store id. A
    /// generation is a counter that only the restore of an old copy lowers.
    fn generations(&self) -> BTreeMap<u64, u64>;

    /// Records a generation that another member knows.
    fn record_generation(&self, store_id: u64, generation: u64);

    /// Returns whether a recorded generation shows that the starting server has an old copy.
    fn is_old_copy(&self) -> bool;

    /// Records whether the server keeps changes that its former member has committed, and that the
    /// PD leader lacks. The store reports that to PD.
    fn set_keeps_lost_pd_writes(&self, is_kept: bool);
}

/// A PD server. It runs standalone until another server joins, and as a member of a Raft group from
/// then on. Dropping it stops it.
pub struct Server {
    started: Started,
    local: Arc<Local>,
    settings: OnlineSettings,
    runtime: Runtime,
    stop: ShutdownTrigger,
    running: parking_lot::Mutex<Option<JoinHandle<()>>>,
}

impl Server {
    /// Calls [`open`](Self::open) with dedicated gRPC threads and blocks until it completes.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`open`](Self::open).
    pub fn start<E: KvEngine>(options: Options<E>, runtime: &Runtime) -> Result<Server> {
        options.config.validate()?;
        let threads = EnvBuilder::new()
            .cq_count(options.config.grpc_threads)
            .name_prefix("pd-grpc")
            .build();

        block_on(Server::open(options, runtime, Arc::new(threads)))
    }

    /// Starts the server in the role that the metadata records. On completion the client port is
    /// serving, and a joining member has all metadata. It waits for other members without a limit.
    /// An embedded server joins no group before [`join_if_wanted`](Self::join_if_wanted).
    ///
    /// # Errors
    ///
    /// - The configuration is invalid, or a port or the storage cannot be opened.
    /// - The group rejects this member, or belongs to another cluster than the host.
    /// - The metadata is a copy of a running member's.
    /// - A new cluster is to be forced while the old one has a quorum.
    pub async fn open<E: KvEngine>(
        options: Options<E>,
        runtime: &Runtime,
        env: Arc<Environment>,
    ) -> Result<Server> {
        options.config.validate()?;
        let (stop, stopped) = shutdown_pair();
        let (report, started) = oneshot::channel();
        let running = Running::new(options, env, runtime, stopped, report);
        let (local, settings) = (Arc::clone(&running.local), running.settings.clone());
        // A dedicated thread, because opening the storage blocks on disk IO.
        let running = runtime.spawner.spawn_dedicated("pd-member", running.run());
        let started = match started.await.unwrap_or(Err(Error::Stopped)) {
            Ok(started) => started,
            Err(error) => {
                // The engine must be closed before the caller goes on.
                let _ = running.await;
                return Err(error);
            }
        };
        Ok(Server {
            started,
            local,
            settings,
            runtime: runtime.clone(),
            stop,
            running: parking_lot::Mutex::new(Some(running)),
        })
    }

    /// Lets an embedded server become a member from now on, because PD has accepted its store.
    /// Completes when it is a member, or has found that the leader wants none now.
    pub async fn join_if_wanted(&self) {
        self.local.admit().await;
    }

    /// Returns the advertised client URLs. There are none while the client port is closed.
    #[must_use]
    pub fn client_urls(&self) -> &[String] {
        &self.started.client_urls
    }

    /// Returns the client URLs of the members that the server knew at its start.
    #[must_use]
    pub fn member_urls(&self) -> &[String] {
        &self.started.member_urls
    }

    /// Returns the cluster id at the start, which is never 0.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.started.cluster_id
    }

    /// Returns a handle for changing settings online.
    #[must_use]
    pub fn online_settings(&self) -> OnlineSettings {
        self.settings.clone()
    }

    /// Returns whether `region` crosses a keyspace boundary and this PD will schedule a split for
    /// it.
    #[must_use]
    pub fn needs_split(&self, region: &metapb::Region) -> bool {
        self.settings.needs_split(region)
    }

    /// Transfers the leadership, ends streams, lets other calls finish and closes the ports. It can
    /// be called more than once.
    pub fn shutdown(&self) {
        self.stop.trigger();
        let Some(running) = self.running.lock().take() else {
            return;
        };
        let (done, waiting) = mpsc::channel();
        drop(self.runtime.spawner.spawn_dedicated("pd-stop", async move {
            let _ = running.await;
            // The caller waits only for this signal.
            let _ = done.send(());
        }));
        if waiting.recv().is_err() {
            tracing::warn!("PD server dropped after its runtime");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shutdown();
    }
}

//! A PD server with its ports, standalone or as a member of a group.
//!
//! It starts standalone, like `pd::Server`: nothing is replicated and it waits for no other member.
//! On the first join request its metadata is converted to that of a member (`directory.rs`), and it
//! stays a member from then on. Clients always connect to the same port; the handlers behind the
//! port change with the role (`pd::Port`).

use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use engine_traits::KvEngine;
use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::{Either, FutureExt as _, join, select};
use grpcio::{EnvBuilder, Environment, RpcStatus, RpcStatusCode};
use kvproto::{metapb, pdpb};
use pd::{Backend, Error, Frontend, PdConfig, PdInstance, Port, Result, member_info};
use raft_log_engine::DiskLog;
use raft_transport::{
    ConnectionSettings, Links, RaftClient, RaftService, ServiceIdentity, SnapshotLimits,
};
use raftkv::Inbox;
use runtime::{JoinHandle, Runtime, Shutdown, ShutdownTrigger, shutdown_pair};
use security::Security;
use tokio::sync::Notify;

use crate::announcement::{Announcement, find_cluster};
use crate::channels::Channels;
use crate::directory::{self, Identity};
use crate::follower::Follower;
use crate::leader::Leader;
use crate::member::{self, ELECTION_TIMEOUT, Member, Start};
use crate::registration;
use crate::removed::REMOVED;
use crate::roster::{ReachabilityTracker, Roster};
use crate::settings::OnlineSettings;
use crate::transport::NetworkTransport;
use crate::{from_raft_error, records, startup_checks};

/// The group size that suits most clusters. It tolerates the loss of one member.
pub const MEMBERS: usize = 3;
/// The maximum group size. More members would make each write wait for more disks.
pub const MEMBERS_MAX: usize = 5;
/// Limit on the bytes of queued messages from other members.
const INBOX_BYTES_MAX: usize = 64 << 20;
/// Size limit of a message between members. A write of any size is sent as one message.
const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// Pause between attempts to serve as the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stopping leader waits for its leader transfer.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of concurrent metadata snapshots.
const SNAPSHOTS_MAX: usize = 4;

/// The options of a PD [`Server`].
pub struct Options<E> {
    /// The configuration of PD and of its client port. Its `peer_urls` are advertised to other
    /// members; if it has none, the addresses of the peer port are advertised.
    pub config: PdConfig,
    /// The URLs to listen on for other members. The port is opened once there are other members.
    pub listen_peer_urls: Vec<String>,
    /// URLs of members to join. Ignored if the engine already has metadata.
    pub join: Vec<String>,
    /// The engine that holds the metadata.
    pub engine: E,
    /// Directory for the Raft log and the snapshots, which only a member of a group needs.
    pub folder: PathBuf,
    /// Maximum group size, enforced while this member is the leader. [`MEMBERS`] suits most
    /// clusters; 5 members tolerate the loss of 2.
    pub members_max: usize,
    /// Whether this member, while it is the leader, removes members that have been down for
    /// `max-store-down-time`. Otherwise members are only removed manually.
    pub replaces_lost: bool,
}

/// A PD server. It runs standalone until another server joins, and as a member of a Raft group from
/// then on. Dropping it stops it.
pub struct Server {
    port: Arc<Port>,
    cluster_id: u64,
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
    /// serving, and a joining member has become a voter.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, a port or the storage cannot be opened, no member
    /// responds at the `join` URLs, the group rejects this member, or the metadata is a copy of a
    /// running member's.
    pub async fn open<E: KvEngine>(
        options: Options<E>,
        runtime: &Runtime,
        env: Arc<Environment>,
    ) -> Result<Server> {
        options.config.validate()?;
        let (stop, stopped) = shutdown_pair();
        let (started, start_result) = oneshot::channel();
        let settings = OnlineSettings::default();
        let running = Running {
            settings: settings.clone(),
            channels: Arc::new(Channels::new(&env, options.config.security.clone())),
            port: None,
            options,
            env,
            runtime: runtime.clone(),
            stop: stopped,
            started: Some(started),
        };
        // A dedicated thread, because opening the storage blocks on disk IO.
        let running = runtime.spawner.spawn_dedicated("pd-member", running.run());
        let (cluster_id, port) = start_result.await.unwrap_or(Err(Error::Stopped))?;
        Ok(Server {
            port,
            cluster_id,
            settings,
            runtime: runtime.clone(),
            stop,
            running: parking_lot::Mutex::new(Some(running)),
        })
    }

    /// Returns the advertised client URLs.
    #[must_use]
    pub fn client_urls(&self) -> &[String] {
        self.port.client_urls()
    }

    /// Returns the cluster id, which is never 0.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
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

/// Returns the members of the PD group at `urls`.
///
/// # Errors
///
/// Fails if no member responds within 60 s.
pub async fn members_at(
    urls: &[String],
    security: Security,
    env: &Arc<Environment>,
    runtime: &Runtime,
) -> Result<Vec<pdpb::Member>> {
    let channels = Channels::new(env, security);
    let (_, members) = find_cluster(urls, &channels, &runtime.timer).await?;
    Ok(members)
}

/// The result of the start: the cluster id and the client port.
type StartResult = Result<(u64, Arc<Port>)>;

struct Running<E> {
    options: Options<E>,
    env: Arc<Environment>,
    runtime: Runtime,
    /// The client port. A standalone PD opens it only when it is ready to serve.
    port: Option<Arc<Port>>,
    channels: Arc<Channels>,
    stop: Shutdown,
    /// Receives the result of the start.
    started: Option<oneshot::Sender<StartResult>>,
    settings: OnlineSettings,
}

impl<E: KvEngine> Running<E> {
    async fn run(mut self) {
        let ended = self.run_roles().await;
        self.close_for_clients().await;
        let Err(error) = ended else {
            tracing::info!("PD server stopped");
            return;
        };
        match self.started.take() {
            Some(started) => drop(started.send(Err(error))),
            None => (self.options.config.on_fatal)(&error.to_string()),
        }
    }

    async fn run_roles(&mut self) -> Result<()> {
        let engine = self.options.engine.clone();
        if let Some(identity) = directory::identity(&engine)? {
            startup_checks::reject_copy(&engine, identity, &self.channels).await?;
            directory::remove_standalone_copy(&engine)?;
            let peers = self.open_for_members()?;
            let roster = Roster::new(identity, engine, self.runtime.clock.clone());
            return self.run_as_member(&roster, peers).await;
        }
        if !self.options.join.is_empty() && directory::is_new(&engine)? {
            return self.join().await;
        }
        let Some((instance, peers)) = self.run_standalone().await? else {
            return Ok(());
        };
        let identity = Identity {
            cluster_id: instance.cluster_id(),
            member_id: instance.member_id(),
        };
        let me = self.member_info(identity.member_id, &peers)?;
        let roster = Roster::new(identity, engine.clone(), self.runtime.clock.clone());
        roster.set_seeds(vec![me.clone()]);
        // Calls wait until this server serves as a member.
        self.install(self.follow(&roster)?);
        instance.stopped().await;
        drop(instance);
        directory::convert(&engine, &me)?;
        directory::remove_standalone_copy(&engine)?;
        self.run_as_member(&roster, peers).await
    }

    /// Serves standalone until another server asks to join, then returns PD and the new peer port.
    /// Returns `None` on shutdown.
    async fn run_standalone(&mut self) -> Result<Option<(Arc<PdInstance>, Port)>> {
        let engine = self.options.engine.clone();
        let instance = PdInstance::start(&self.options.config, engine, &self.runtime)?;
        let instance = Arc::new(instance);
        self.open_for_clients()?;
        let config = &self.options.config;
        self.settings.set_instance(&instance);
        let join_requests = Arc::new(JoinRequests {
            cluster_id: instance.cluster_id(),
            ..JoinRequests::default()
        });
        let frontend = Frontend {
            config: config.clone(),
            env: Arc::clone(&self.env),
            group: None,
            more: vec![Arc::clone(&join_requests).service()],
        };
        let member_id = instance.member_id();
        let member = member_info(config, member_id, self.client_urls());
        self.install(frontend.open(&instance, member).await?);
        self.report_started(instance.cluster_id(), member_id);
        loop {
            let wanted = Box::pin(join_requests.wanted.notified());
            if let Either::Left(_) = select(self.stop.wait(), wanted).await {
                instance.stopped().await;
                return Ok(None);
            }
            // If the peer port cannot be opened, the server stays standalone.
            match self.open_for_members() {
                Ok(peers) => return Ok(Some((instance, peers))),
                Err(error) => {
                    tracing::error!(%error, "failed to open the PD peer port, other members cannot join");
                    *join_requests.error.lock() = Some(error.to_string());
                }
            }
        }
    }

    /// Joins the group at the `join` URLs.
    async fn join(&mut self) -> Result<()> {
        let peers = self.open_for_members()?;
        let (cluster_id, seeds) =
            find_cluster(&self.options.join, &self.channels, &self.runtime.timer).await?;
        let member_id = self.runtime.rng.u64() | 1;
        let identity = Identity {
            cluster_id,
            member_id,
        };
        directory::claim(&self.options.engine, identity)?;
        tracing::info!(cluster_id, member_id, "joining PD group");
        let roster = Roster::new(
            identity,
            self.options.engine.clone(),
            self.runtime.clock.clone(),
        );
        roster.set_seeds(seeds);
        self.run_as_member(&roster, peers).await
    }

    fn open_for_members(&self) -> Result<Port> {
        let config = PdConfig {
            client_urls: self.options.listen_peer_urls.clone(),
            advertise_client_urls: self.options.config.peer_urls.clone(),
            ..self.options.config.clone()
        };
        Port::open(&config, &self.runtime)
    }

    fn member_info(&self, member_id: u64, peers: &Port) -> Result<pdpb::Member> {
        let config = &self.options.config;
        let mut me = member_info(config, member_id, self.client_urls());
        me.set_peer_urls(peers.client_urls().to_vec().into());
        // A member keeps the name with which it joined.
        if let Some(mut known) = records::of(&self.options.engine, member_id)? {
            me.set_name(known.take_name());
        }
        Ok(me)
    }

    /// Runs as a member, leader or follower, until shutdown.
    async fn run_as_member(&mut self, roster: &Arc<Roster<E>>, peers: Port) -> Result<()> {
        // An interrupted join is resumed.
        let is_joining = !member::is_bootstrapped(&self.options.engine).map_err(from_raft_error)?;
        if member::was_removed(&self.options.engine).map_err(from_raft_error)? {
            // The metadata was deleted on removal, so the member may know no other member to
            // contact.
            peers.close().await;
            return Err(Error::Refused(format!(
                "this PD cannot be a member: {REMOVED}"
            )));
        }
        self.open_for_clients()?;
        let me = self.member_info(roster.identity.member_id, &peers)?;
        if !is_joining {
            // Calls wait until the leader is known. A joining member serves only once it is a
            // voter.
            self.install(self.follow(roster)?);
        }
        // The Raft transport must keep running until the leader transfer at shutdown is over.
        let (stop_transport, transport_shutdown) = shutdown_pair();
        let member = Arc::new(self.start_member(roster, &peers, transport_shutdown)?);
        roster.attach(member.engine.clone());
        let leader = Leader {
            member: Arc::clone(&member),
            roster: Arc::clone(roster),
            channels: Arc::clone(&self.channels),
            changing: Arc::default(),
            members_max: self.options.members_max,
        };
        let announcement = Announcement {
            roster: Arc::clone(roster),
            channels: Arc::clone(&self.channels),
            me: me.clone(),
            join: self.options.join.clone(),
            runtime: self.runtime.clone(),
        };
        let registered = announcement
            .until_registered(is_joining, self.stop.clone())
            .await;
        let ended = match registered {
            Ok(()) => self.serve(&me, &leader, !is_joining).await,
            Err(reason) => Err(Error::Refused(format!(
                "this PD cannot be a member: {reason}"
            ))),
        };
        // The transfer ends the TSO streams while other members still name this one as leader. A
        // client that reconnected here would lose its new connection too, and `tikv-client` does
        // not reconnect twice within a second.
        self.port.iter().for_each(|port| port.stop_accepting());
        if member.active_pd().is_some() {
            // Best effort: if there is no other member or all are stopping, this one stays the
            // leader.
            let transfer = pd::Group::hand_over(&leader, None);
            let _ = self
                .runtime
                .timer
                .timeout(SHUTDOWN_TRANSFER_TIMEOUT, transfer)
                .await;
        }
        stop_transport.trigger();
        // Close both ports at once: while a former leader serves, it returns itself to clients that
        // look for the new leader.
        join(self.close_for_clients(), peers.close()).await;
        member.stop().await;
        ended
    }

    fn start_member(
        &self,
        roster: &Arc<Roster<E>>,
        peers: &Port,
        shutdown: Shutdown,
    ) -> Result<Member<E>> {
        let dir = &self.options.folder;
        let (log, snapshots) = (dir.join("log"), dir.join("snapshots"));
        let own = dir.join("own-snapshots");
        let failed =
            |error: &dyn std::fmt::Display| Error::Refused(format!("PD Raft group: {error}"));
        for dir in [&log, &snapshots, &own] {
            std::fs::create_dir_all(dir)
                .map_err(|error| failed(&format!("{}: {error}", dir.display())))?;
        }
        let log = raft_log_engine::Config {
            dir: log,
            ..raft_log_engine::Config::default()
        };
        let log = DiskLog::open(&log).map_err(|error| failed(&error))?;
        let inbox = Inbox::new(INBOX_BYTES_MAX);
        let tracker = Arc::new(ReachabilityTracker {
            inbox: inbox.clone(),
            roster: Arc::clone(roster),
        });
        let identity = ServiceIdentity {
            cluster_id: roster.identity.cluster_id,
            store_id: roster.identity.member_id,
        };
        let config = &self.options.config;
        let client = RaftClient::new(Links {
            identity,
            addresses: Arc::clone(roster) as _,
            security: config.security.clone(),
            env: Arc::downgrade(&self.env),
            settings: ConnectionSettings {
                message_bytes_max: MESSAGE_BYTES_MAX,
                keepalive_time: Duration::from_secs(10),
                keepalive_timeout: Duration::from_secs(3),
            },
            runtime: self.runtime.clone(),
            shutdown,
            reports: Arc::clone(&tracker) as _,
            snapshots: Arc::new(SnapshotLimits::new(SNAPSHOTS_MAX, 0, self.runtime.clone())),
        });
        let service = RaftService::new(identity)
            .with_raft_inbox(tracker)
            .with_snapshot_inbox(Arc::new(inbox.clone()), snapshots, &self.runtime)
            .map_err(|error| failed(&error))?;
        let grpc = pd::grpc_server(config, MESSAGE_BYTES_MAX, Arc::clone(&self.env))
            .register_service(kvproto::tikvpb::create_tikv(service))
            .build()
            .map_err(|error| failed(&error))?;
        peers.put(Backend::new(grpc, pd::local_routes()));
        let start = Start {
            id: identity.store_id,
            engine: self.options.engine.clone(),
            log,
            inbox,
            transport: Arc::new(NetworkTransport(client)),
            snapshots: own,
            election_timeout: ELECTION_TIMEOUT,
            config: config.clone(),
        };
        Member::start(start, &self.runtime).map_err(|error| failed(&error))
    }

    /// Serves clients in this member's current role until shutdown. `follows` says whether the
    /// follower's handlers are already installed.
    async fn serve(
        &mut self,
        me: &pdpb::Member,
        leader: &Leader<E>,
        mut follows: bool,
    ) -> Result<()> {
        let mut instances = leader.member.watch_active_pd();
        loop {
            let instance = instances.borrow_and_update().clone();
            let handlers = match &instance {
                Some(instance) => self.lead(instance, me, leader).await.map(Some),
                None => {
                    leader.roster.set_serves(false);
                    // Replacing the follower's handlers would close its connections.
                    (!follows).then(|| self.follow(&leader.roster)).transpose()
                }
            };
            match handlers {
                Ok(handlers) => {
                    if let Some(handlers) = handlers {
                        self.install(handlers);
                    }
                    follows = instance.is_none();
                    leader.roster.set_serves(!follows);
                    let identity = leader.roster.identity;
                    self.report_started(identity.cluster_id, identity.member_id);
                }
                // This fails if the member has just lost the leadership.
                Err(error) if instance.is_some() && !self.stop.is_triggered() => {
                    tracing::warn!(%error, "failed to serve as PD leader");
                    self.runtime.timer.sleep(RETRY_INTERVAL).await;
                    continue;
                }
                Err(error) => return Err(error),
            }
            let replaces_lost = self.options.replaces_lost;
            let maintenance = async {
                match instance.as_ref().filter(|_| replaces_lost) {
                    Some(instance) => leader.remove_down_members(instance).await,
                    None => std::future::pending().await,
                }
            };
            let changed = select(Box::pin(instances.changed()), Box::pin(maintenance));
            match select(self.stop.wait(), changed).await {
                Either::Left(_) | Either::Right((Either::Left((Err(_), _)), _)) => return Ok(()),
                Either::Right((Either::Left((Ok(()), _)), _)) => {}
                Either::Right((Either::Right((never, _)), _)) => match never {},
            }
        }
    }

    async fn lead(
        &self,
        instance: &Arc<PdInstance>,
        me: &pdpb::Member,
        leader: &Leader<E>,
    ) -> Result<Backend> {
        leader.finish_removals().await?;
        self.settings.set_instance(instance);
        let joining = leader.clone();
        let join_requests =
            registration::service(move |request| joining.clone().register(request).boxed());
        let frontend = Frontend {
            config: self.options.config.clone(),
            env: Arc::clone(&self.env),
            group: Some(Arc::new(leader.clone())),
            more: vec![join_requests],
        };
        frontend.open(instance, me.clone()).await
    }

    fn follow(&self, roster: &Arc<Roster<E>>) -> Result<Backend> {
        let follower = Follower {
            roster: Arc::clone(roster),
            channels: Arc::clone(&self.channels),
            timer: self.runtime.timer.clone(),
        };
        follower.open(&self.options.config, Arc::clone(&self.env))
    }

    /// Installs new handlers on the client port. Calls to the previous ones get time to finish.
    fn install(&self, handlers: Backend) {
        if let Some(last) = self.port.as_ref().and_then(|port| port.put(handlers)) {
            let timer = self.runtime.timer.clone();
            let ending = async move { last.end(&timer).await };
            drop(self.runtime.spawner.spawn(ending));
        }
    }

    /// Opens the client port, unless it is open already.
    fn open_for_clients(&mut self) -> Result<()> {
        if self.port.is_none() {
            let port = Port::open(&self.options.config, &self.runtime)?;
            self.port = Some(Arc::new(port));
        }
        Ok(())
    }

    async fn close_for_clients(&self) {
        if let Some(port) = &self.port {
            port.close().await;
        }
    }

    fn client_urls(&self) -> &[String] {
        self.port.as_ref().map_or(&[], |port| port.client_urls())
    }

    fn report_started(&mut self, cluster_id: u64, member_id: u64) {
        if let (Some(port), Some(started)) = (self.port.clone(), self.started.take()) {
            let urls = port.client_urls();
            tracing::info!(cluster_id, member_id, ?urls, "PD server started");
            let _ = started.send(Ok((cluster_id, port)));
            if !self.options.join.is_empty() {
                let (join, timer) = (self.options.join.clone(), self.runtime.timer.clone());
                let check = startup_checks::warn_if_other_cluster(
                    cluster_id,
                    join,
                    self.channels.clone(),
                    timer,
                );
                let check = select(Box::pin(check), self.stop.wait()).map(drop);
                drop(self.runtime.spawner.spawn(check));
            }
        }
    }
}

/// Join requests received by a standalone PD.
#[derive(Default)]
struct JoinRequests {
    cluster_id: u64,
    wanted: Notify,
    /// The reason why joining is impossible.
    error: parking_lot::Mutex<Option<String>>,
}

impl JoinRequests {
    fn service(self: Arc<Self>) -> grpcio::Service {
        registration::service(move |request| {
            // Check the cluster first: the conversion to a member cannot be undone.
            if let Err(status) = registration::check_cluster(&request, self.cluster_id) {
                return std::future::ready(Err(status)).boxed();
            }
            self.wanted.notify_one();
            let ready = "PD is preparing to accept members: retry the request".to_owned();
            let text = self.error.lock().clone().unwrap_or(ready);
            let status = RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, text);
            std::future::ready(Err(status)).boxed()
        })
    }
}

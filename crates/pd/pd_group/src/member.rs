//! A PD member: it holds a replica of the metadata, and runs PD while it is the Raft leader.
//!
//! Each time it becomes leader it starts a PD instance from the committed metadata, as after a
//! restart. It stops the instance when it loses the leadership or a write fails, because the
//! instance then no longer knows what has been written. Behind a [fence](crate::fence), the leader
//! starts no instance.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use data_files::DataFiles;
use engine_traits::{KvEngine, WriteBatch, WriteOptions};
use futures::future::{Either, select};
use kvproto::metapb::{Peer, Region};
use kvproto::raft_serverpb::{PeerState, RaftMessage};
use pd::{PdConfig, PdInstance};
use pd_etcd::meta_store::BATCH_BYTES_MAX;
use raft_log_engine::RaftLog;
use raftkv::{Hooks, Inbox, Pools, RaftEngine, SplitConfig, SplitId, SplitIds, Transport};
use raftstore::{Config, Event, SnapshotFiles, states};
use runtime::{Runtime, Shutdown, ShutdownTrigger, shutdown_pair};
use tokio::sync::watch;

use crate::fence::{self, FenceRequests};
use crate::metadata::{Metadata, REGION};
use crate::watchdog::{LeaderTerm, Watchdog};

/// The election timeout for members on one site. A new leader is elected about 1 s after the old
/// one fails. On slow servers, check quorum and running elections get more time.
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(600);
/// Ticks per election timeout.
const ELECTION_TICKS: usize = 12;
/// Limit on the bytes of writes in flight. PD has only a few at a time.
const PENDING_BYTES_MAX: usize = 64 << 20;
// The largest batch must be admitted beside the small writes of the TSO.
const _: () = assert!(BATCH_BYTES_MAX < PENDING_BYTES_MAX);
/// Pause between attempts to start PD within one term.
const PAUSE: Duration = Duration::from_millis(100);

/// The arguments of [`Member::start`].
pub struct Start<E, L> {
    /// The member's id. It must differ from that of every current and former member.
    pub id: u64,
    /// The engine that holds the metadata.
    pub engine: E,
    /// The Raft log.
    pub log: L,
    /// Receives messages from other members. Messages carry member ids as store ids.
    pub inbox: Inbox,
    /// The caller lets it observe each message that it passes to `inbox`.
    pub other_leader_term: LeaderTerm,
    /// Sends messages to other members.
    pub transport: Arc<dyn Transport>,
    /// Directory for incoming and outgoing snapshots, on the same file system as the metadata.
    pub snapshots: PathBuf,
    /// Minimum time that followers wait for a silent leader, normally [`ELECTION_TIMEOUT`]. It must
    /// be the same on all members.
    pub election_timeout: Duration,
    /// The PD configuration. Its `on_fatal` is called after a disk failure; the process must then
    /// exit.
    pub config: PdConfig,
    /// Opens the files of snapshots.
    pub data_files: DataFiles,
    /// Called when the Raft peer is quarantined.
    pub on_quarantine: QuarantineHandler,
    /// The operator's requests to set or lift the fence, which the leader applies.
    pub fence_requests: FenceRequests,
}

/// Why a member's Raft peer takes no further part in its group.
pub struct Quarantine {
    /// The description of the corruption.
    pub reason: String,
    /// Whether the leader lacks entries that this member has committed.
    pub has_lost_writes: bool,
}

/// Receives the [`Quarantine`] of a member's Raft peer.
pub type QuarantineHandler = Arc<dyn Fn(Quarantine) + Send + Sync>;

/// A member of the PD group. It holds a replica of the metadata and runs PD while it is the leader.
/// Dropping it stops it.
pub struct Member<E: KvEngine> {
    pub(crate) engine: RaftEngine<E>,
    pub(crate) runtime: Runtime,
    instance: watch::Receiver<Option<Arc<PdInstance>>>,
    stop: ShutdownTrigger,
}

/// Initializes `engine` for an initial member of the group that consists of `members`. An engine
/// that is already initialized is left unchanged. A member that joins later needs no bootstrap: it
/// receives its state from the leader.
///
/// # Errors
///
/// Fails if the engine cannot be read or written.
pub fn bootstrap(engine: &impl KvEngine, members: &[u64]) -> raftstore::Result<()> {
    if is_bootstrapped(engine)? {
        return Ok(());
    }
    let mut batch = engine.write_batch();
    put_initial_region(&mut batch, members)?;
    Ok(engine.write(batch, &WriteOptions::SYNCED)?)
}

/// Returns whether the engine has, or ever had, a replica of the metadata.
pub(crate) fn is_bootstrapped(engine: &impl KvEngine) -> raftstore::Result<bool> {
    Ok(states::region_state(engine, REGION)?.is_some())
}

/// Returns whether the engine's replica is a tombstone because its member was removed.
pub(crate) fn was_removed(engine: &impl KvEngine) -> raftstore::Result<bool> {
    let state = states::region_state(engine, REGION)?;
    Ok(state.is_some_and(|state| state.get_state() == PeerState::Tombstone))
}

/// Adds the region of the initial members to `batch`.
pub(crate) fn put_initial_region(
    batch: &mut impl WriteBatch,
    members: &[u64],
) -> raftstore::Result<()> {
    let mut region = Region::default();
    region.set_id(REGION);
    region.mut_region_epoch().set_conf_ver(1);
    region.mut_region_epoch().set_version(1);
    region.set_peers(members.iter().map(|id| peer(*id)).collect());
    states::put_new_region(batch, &region)
}

/// Returns the Raft peer of a member.
pub(crate) fn peer(member_id: u64) -> Peer {
    let mut peer = Peer::default();
    peer.set_id(member_id);
    peer.set_store_id(member_id);
    peer
}

impl<E: KvEngine> Member<E> {
    /// Starts the member's Raft peer.
    ///
    /// # Errors
    ///
    /// Passes on the errors of [`RaftEngine::start`].
    pub fn start<L: RaftLog>(start: Start<E, L>, runtime: &Runtime) -> raftstore::Result<Self> {
        let (led, roles) = watch::channel(None);
        let options = raftkv::Options {
            store_id: start.id,
            engine: start.engine,
            log: start.log,
            config: Config {
                tick_interval: start.election_timeout / ELECTION_TICKS as u32,
                election_ticks: ELECTION_TICKS,
                adapts_election_timeout: true,
                // Only the leader checks this. Members of every release accept such entries.
                entry_max_bytes: BATCH_BYTES_MAX,
                ..Config::default()
            },
            max_pending_bytes: PENDING_BYTES_MAX,
            inbox: start.inbox,
            transport: Arc::new(ObservedTransport {
                transport: start.transport,
                led,
                on_quarantine: start.on_quarantine,
            }),
            split_ids: Arc::new(NoSplits),
            split: SplitConfig {
                max_bytes: u64::MAX,
                max_keys: u64::MAX,
                ..SplitConfig::default()
            },
            snapshots: start.snapshots,
            data_files: start.data_files,
            on_fatal: start.config.on_fatal.clone(),
            pools: Pools::default(),
            inline_round_max: Duration::ZERO,
            hooks: Hooks::default(),
            checks_invariants: false,
        };
        let engine = RaftEngine::start(options, runtime)?;

        let (stop, stopped) = shutdown_pair();
        let (instance, seen) = watch::channel(None);
        let lead = LeaderTask {
            id: start.id,
            engine: engine.clone(),
            config: start.config,
            runtime: runtime.clone(),
            roles,
            other_leader_term: start.other_leader_term,
            instance,
            fence_requests: start.fence_requests,
        };
        drop(runtime.spawner.spawn(lead.run(stopped)));
        Ok(Member {
            engine,
            runtime: runtime.clone(),
            instance: seen,
            stop,
        })
    }

    /// Returns the PD instance that runs here while this member is the leader. The instance rejects
    /// requests once the member has lost the leadership.
    #[must_use]
    pub fn active_pd(&self) -> Option<Arc<PdInstance>> {
        self.instance.borrow().clone()
    }

    /// Returns a receiver that follows the changes of [`active_pd`](Self::active_pd).
    #[must_use]
    pub(crate) fn watch_active_pd(&self) -> watch::Receiver<Option<Arc<PdInstance>>> {
        self.instance.clone()
    }

    /// Returns the engine that holds this member's replica of the metadata.
    pub(crate) fn metadata(&self) -> &E {
        self.engine.kv_engine()
    }

    /// Stops the member. The returned future completes when no thread holds the engine any more.
    pub fn stop(&self) -> impl Future<Output = ()> + Send + 'static + use<E> {
        self.stop.trigger();
        self.engine.close()
    }
}

impl<E: KvEngine> Drop for Member<E> {
    fn drop(&mut self) {
        self.stop.trigger();
    }
}

/// The task that runs PD while the member is the leader.
struct LeaderTask<E: KvEngine> {
    id: u64,
    engine: RaftEngine<E>,
    config: PdConfig,
    runtime: Runtime,
    /// The current term if this member is the leader.
    roles: watch::Receiver<Option<NonZeroU64>>,
    other_leader_term: LeaderTerm,
    instance: watch::Sender<Option<Arc<PdInstance>>>,
    fence_requests: FenceRequests,
}

impl<E: KvEngine> LeaderTask<E> {
    async fn run(mut self, stop: Shutdown) {
        let mut failed_in = None;
        loop {
            let term = *self.roles.borrow_and_update();
            let mut roles = self.roles.clone();
            let serving = Box::pin(async {
                match term {
                    Some(term) => self.serve(term, &mut failed_in).await,
                    None => std::future::pending().await,
                }
            });
            let changed = Box::pin(roles.changed());
            let ended = select(stop.wait(), Box::pin(select(serving, changed))).await;
            let goes_on = match &ended {
                Either::Left(_) | Either::Right((Either::Right((Err(_), _)), _)) => false,
                Either::Right(_) => true,
            };
            drop(ended);
            if let Some(instance) = self.instance.send_replace(None) {
                instance.stop();
            }
            if !goes_on {
                return;
            }
        }
    }

    /// `failed_in` is the last term in which PD has failed to start.
    async fn serve(&self, term: NonZeroU64, failed_in: &mut Option<NonZeroU64>) {
        if let Err(error) = self.run_instance(term).await
            && failed_in.replace(term) != Some(term)
        {
            tracing::warn!(%error, "failed to start as PD leader");
        }

        self.runtime.timer.sleep(PAUSE).await;
    }

    /// Runs PD in `term` until a write fails, the leadership ends, or the fence changes.
    async fn run_instance(&self, term: NonZeroU64) -> pd::Result<()> {
        let metadata = Arc::new(Metadata::open(self.engine.clone(), term, self.id).await?);

        if fence::token(&*metadata)?.is_some() {
            let request = self.fence_requests.next().await;
            request.apply(&*metadata, &self.runtime.clock).await;
            return Ok(());
        }

        let (failed, until_failed) = shutdown_pair();
        let failed = Arc::new(failed);
        let config = PdConfig {
            on_fatal: Arc::new(move |reason: &str| {
                tracing::info!(reason, "restarting PD from the committed metadata");
                failed.trigger();
            }),
            ..self.config.clone()
        };

        let instance = PdInstance::start_shared(&config, metadata.clone(), &self.runtime).await?;
        let instance = Arc::new(instance);
        tracing::info!(member_id = self.id, term, "became PD leader");
        self.instance.send_replace(Some(Arc::clone(&instance)));

        let watchdog = Watchdog {
            engine: &self.engine,
            metadata: &*metadata,
            term,
            other_leader_term: &self.other_leader_term,
            runtime: &self.runtime,
        };
        let deposed = Box::pin(watchdog.until_leadership_ends());
        let fence_request = Box::pin(self.fence_requests.next());

        match select(select(until_failed.wait(), deposed), fence_request).await {
            Either::Left((Either::Left(_), _)) => {}
            Either::Left((Either::Right(_), _)) => tracing::warn!(
                term,
                "PD leader cannot confirm its leadership, and stops serving"
            ),
            Either::Right((request, _)) => {
                self.instance.send_replace(None);
                instance.stopped().await;
                request.apply(&*metadata, &self.runtime.clock).await;
            }
        }
        Ok(())
    }
}

/// Wraps the transport to observe leadership changes.
struct ObservedTransport {
    transport: Arc<dyn Transport>,
    led: watch::Sender<Option<NonZeroU64>>,
    on_quarantine: QuarantineHandler,
}

impl Transport for ObservedTransport {
    fn send(&self, messages: Vec<RaftMessage>) {
        self.transport.send(messages);
    }

    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles) {
        self.transport.send_snapshot(message, files);
    }

    fn observe(&self, event: &Event) {
        match event {
            Event::Role { term, leads, .. } => {
                let term = NonZeroU64::new(*term).filter(|_| *leads);
                self.led.send_replace(term);
            }
            Event::Corrupt {
                what,
                has_lost_writes,
                ..
            } => (self.on_quarantine)(Quarantine {
                reason: format!("metadata: {what}"),
                has_lost_writes: *has_lost_writes,
            }),
            _ => {}
        }
        self.transport.observe(event);
    }
}

/// Rejects all splits: the metadata is one region, whatever its size.
struct NoSplits;

impl SplitIds for NoSplits {
    fn allocate(
        &self,
        _region: &Region,
        _new_regions: usize,
    ) -> futures::future::BoxFuture<'static, kv::Result<Vec<SplitId>>> {
        Box::pin(std::future::ready(Err(kv::Error::Closed)))
    }
}

//! The node engine for replicated regions: [`raftkv::RaftEngine`], connected to the Raft transport
//! and to PD for split ids and operator steps.

mod transport;

use std::path::Path;
use std::sync::Arc;

use engine_traits::{Cf, CompactionFilterFactory, KvEngine};
use futures::future::BoxFuture;
use kv::DiskStatus;
use kv::in_memory_locks::LockTableLimits;
use kvproto::{metapb, pdpb};
use liveness::Liveness;
use raft_log_engine::internal::LogOwner;
use raft_log_engine::{CachedLog, DiskLog, RaftLog, TimedLog};
use raftkv::{Inbox, Options, PeerStatus, RaftEngine, SplitConfig, Start};
use raftstore::{
    ConsistencyReport, LeaderProgress, RecoveryStep, ReplicaReport, StagedSsts, StoreMeta,
};
use service::{RaftInbox, SnapshotInbox};
use txn_types::TimeStamp;

use self::transport::NodeTransport;
pub use self::transport::PdSplitIds;
use crate::config::{Config, RaftEngineConfig};
use crate::node_engine::{EngineContext, NodeEngine};
use crate::{Error, Result, consistency, metrics, sys};

/// Maximum bytes of queued incoming Raft messages.
const INBOX_BYTES_MAX: usize = 256 << 20;

/// Starts the store's regions with their Raft logs in the data directory.
pub fn replicated<E: KvEngine>(context: EngineContext<E>) -> Result<RaftEngine<E>> {
    let dir = context.claim_raft_dir()?;
    let sizes = log_sizes(&context);
    let config = raft_log_engine::Config {
        dir,
        purge_threshold: sizes.purge_threshold,
        target_file_size: sizes.target_file_size,
        ..raft_log_engine::Config::default()
    };
    let log = DiskLog::open(&config).map_err(raft_log)?;

    let owner = LogOwner {
        cluster_id: context.identity.cluster_id,
        server_id: context.identity.store_id,
    };
    owner.record(&config.dir);

    let log = TimedLog::new(
        log,
        context.runtime.clock.clone(),
        metrics::APPEND_SECONDS.clone(),
    );
    let cache_bytes = context.config.entry_cache_bytes(sys::cpu_count());
    replicated_on(context, CachedLog::new(log, cache_bytes))
}

/// Returns the sizes of the Raft log for the store's capacity.
fn log_sizes<E>(context: &EngineContext<E>) -> RaftEngineConfig {
    let disk = sys::disk_space(&context.data_dir).map_or(0, |space| space.capacity);
    let capacity = context.config.capacity_on(disk);

    context.config.raft_engine.on_disk(capacity)
}

pub(crate) fn raft_log(error: raft_log_engine::Error) -> Error {
    Error::RaftLog(error.to_string())
}

fn raftstore_error(error: raftstore::Error) -> Error {
    match error {
        raftstore::Error::Engine(error) => error.into(),
        raftstore::Error::Log(error) => raft_log(error),
        raftstore::Error::Corrupt { .. } => Error::RaftLog(error.to_string()),
    }
}

/// Visits the puts that only the Raft log of a data directory has. The log must not be open.
pub(crate) fn visit_unapplied_puts(
    engine: &impl KvEngine,
    data_dir: &Path,
    visit: &mut raftstore::internal::PutVisitor<'_>,
) -> Result<()> {
    let config = raft_log_engine::Config {
        dir: data_dir.join(crate::format_mark::RAFT),
        ..raft_log_engine::Config::default()
    };
    if !config.dir.exists() {
        return Ok(());
    }

    let log = DiskLog::open(&config).map_err(raft_log)?;
    raftstore::internal::visit_unapplied_puts(engine, &log, visit).map_err(raftstore_error)
}

/// Starts the store's regions with `log` as their Raft log storage.
pub fn replicated_on<E: KvEngine, L: RaftLog>(
    context: EngineContext<E>,
    log: L,
) -> Result<RaftEngine<E>> {
    let bounds = context.config.local_engine();
    let (shards, pools) = context.config.raft_threads(sys::cpu_count());
    let inbox = Inbox::with_shards(INBOX_BYTES_MAX, shards);
    let mut options = Options::default();
    options.pools = pools;
    options.concurrency = Some(context.concurrency.clone());
    options.merge_hook = Some(crate::format_mark::merge_hook(&context.data_dir));
    options.staged_ssts = Some(StagedSsts::open(context.data_dir.join("import")));
    options.hasher = Some(consistency::hasher(&context));
    let config = raftstore::Config {
        log_gc_bytes: log_sizes(&context).purge_threshold.0 / 8,
        ..settings(&context.config)
    };
    let snapshots = context.snapshot_transfer_dir();
    let client = context.raft_client(Arc::new(inbox.clone()));
    let start = Start {
        store_id: context.identity.store_id,
        engine: context.engine,
        log,
        config,
        max_pending_bytes: bounds.max_pending_bytes,
        inbox,
        transport: Arc::new(NodeTransport {
            client,
            events: context.events,
            liveness: liveness(&context.config),
        }),
        split_ids: Arc::new(PdSplitIds(context.pd)),
        split: context.config.split(),
        snapshots,
        on_fatal: context.on_fatal,
    };
    let started = RaftEngine::start_with(start, options, &context.runtime);
    let engine = started.map_err(raftstore_error)?;

    let backlog_budget = context.config.memory_plan().raft_backlog();
    engine.meta().set_backlog_budget(backlog_budget);
    Ok(engine)
}

fn settings(config: &Config) -> raftstore::Config {
    let set = &config.raftstore;
    raftstore::Config {
        tick_interval: set.raft_base_tick_interval.0,
        heartbeat_ticks: set.raft_heartbeat_ticks,
        election_ticks: set.raft_election_timeout_ticks,
        missing_leader_ticks: set.raft_election_timeout_ticks * 6,
        log_min_removed: set.raft_log_gc_threshold,
        log_max_entries: set.raft_log_gc_count_limit,
        log_max_bytes: set.raft_log_gc_size_limit.0,
        entry_max_bytes: config.local_engine().max_write_bytes,
        ..raftstore::Config::default()
    }
}

/// Returns the store liveness settings, if store liveness is enabled.
fn liveness(config: &Config) -> Option<liveness::Settings> {
    let set = &config.raftstore;
    set.store_liveness.then(|| liveness::Settings {
        beat_interval: set.store_liveness_interval.0,
        promise: set.store_liveness_timeout.0,
        ..liveness::Settings::default()
    })
}

impl<E: KvEngine> NodeEngine for RaftEngine<E> {
    type Kv = E;

    fn liveness(&self) -> Option<Arc<Liveness>> {
        self.liveness().cloned()
    }

    fn raft_inbox(&self) -> Option<Arc<dyn RaftInbox>> {
        Some(Arc::new(self.inbox()))
    }

    fn snapshot_inbox(&self) -> Option<Arc<dyn SnapshotInbox>> {
        Some(Arc::new(self.inbox()))
    }

    fn raft_engine(&self) -> Option<&RaftEngine<E>> {
        Some(self)
    }

    fn kv_engine(&self) -> &E {
        self.kv_engine()
    }

    fn region_by_id(&self, id: u64) -> Option<metapb::Region> {
        self.region(id)
    }

    fn region_status(
        &self,
        id: u64,
    ) -> impl Future<Output = Option<PeerStatus>> + Send + 'static + use<E> {
        self.region_status(id)
    }

    fn region_count(&self) -> usize {
        self.region_count()
    }

    fn region_reports(
        &self,
        of: Option<Vec<u64>>,
    ) -> impl Future<Output = Vec<pdpb::RegionHeartbeatRequest>> + Send {
        self.region_heartbeats(of)
    }

    fn store_meta(&self) -> Option<Arc<StoreMeta>> {
        Some(self.meta().clone())
    }

    fn regions_to_report(&self, round: u64) -> Vec<u64> {
        self.regions_to_report(round)
    }

    fn led_regions(&self) -> Vec<u64> {
        self.led_regions()
    }

    fn leads(&self, region_id: u64) -> bool {
        self.leading(region_id).is_some()
    }

    fn leader_progress(&self, of: Vec<u64>) -> BoxFuture<'static, Vec<LeaderProgress>> {
        Box::pin(self.leader_progress(of))
    }

    fn recover(
        &self,
        steps: Vec<RecoveryStep>,
    ) -> BoxFuture<'static, Option<(Vec<ReplicaReport>, bool)>> {
        Box::pin(self.recover(steps))
    }

    fn check_consistency(
        &self,
        region_id: u64,
        context: Vec<u8>,
    ) -> Option<BoxFuture<'static, kv::Result<ConsistencyReport>>> {
        Some(Box::pin(self.check_consistency(region_id, context)))
    }

    fn max_ts_synced(&self, region_id: u64, term: u64) {
        self.max_ts_synced(region_id, term);
    }

    fn max_ts_synced_at(&self, region_id: u64, term: u64, version: u64) -> bool {
        self.max_ts_synced_at(region_id, term, version)
    }

    fn advance_resolved_ts(&self, now: TimeStamp) {
        self.advance_resolved_ts(now);
    }

    fn report_traffic(&self, stats: &mut pdpb::StoreStats) {
        self.report_traffic(stats);
    }

    fn dominant_read_rate(&self) -> Option<u64> {
        self.dominant_read_rate()
    }

    fn split_by_load(&self, thresholds: raftkv::LoadThresholds) -> BoxFuture<'static, ()> {
        Box::pin(self.split_by_load(thresholds))
    }

    fn hand_all_over(&self) -> impl Future<Output = usize> + Send + 'static + use<E> {
        self.transfer_all_leaders()
    }

    fn carry_out(
        &self,
        step: pdpb::RegionHeartbeatResponse,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
        self.execute_operator_step(step)
    }

    fn filter_compactions(&self, cf: Cf, factory: CompactionFilterFactory) -> kv::Result<()> {
        self.filter_compactions(cf, factory)
    }

    fn disk_status(&self) -> DiskStatus {
        self.disk_status()
    }

    fn set_disk_room(&self, status: DiskStatus, budget: u64) {
        self.set_disk_budget(status, budget);
    }

    fn disk_room_used(&self) -> impl Future<Output = ()> + Send {
        self.disk_budget_used()
    }

    fn flush_soon(&self) {
        self.flush_soon();
    }

    fn set_split_config(&self, config: SplitConfig) {
        self.set_split_config(config);
    }

    fn set_write_limits(&self, max_write_bytes: usize, max_pending_bytes: usize) {
        self.set_write_limits(max_write_bytes, max_pending_bytes);
    }

    fn set_memory_lock_limits(&self, limits: LockTableLimits) {
        self.set_memory_lock_limits(limits);
    }

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<E> {
        self.close()
    }
}

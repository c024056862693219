//! Starts the regions that Raft replicates: a [`raftkv::RaftEngine`] with its log, its transport,
//! and PD for the ids of splits.

use std::sync::{Arc, Weak};

use concurrency_manager::ConcurrencyManager;
use data_dir::{Identity, format_mark, raft_log_error, raftstore_error};
use data_files::DataFiles;
use engine_rocks::RocksEngine;
use futures::channel::mpsc::UnboundedSender;
use grpcio::Environment;
use kv::OnFatal;
use node_config::{Config, RaftEngineConfig, sys};
use pd_client::PdClient;
use raft_log_engine::{CachedLog, DiskLog, LogOwner, RaftLog, TimedLog};
use raftkv::{Hooks, Inbox, Options, RaftEngine};
use raftstore::StagedSsts;
use store_tasks::{NodeContext, PdSplitIds, RegionEvent, metrics};

use super::transport::{NodeTransport, raft_client};
use crate::Result;
use crate::features::consistency;

/// Maximum bytes of queued incoming Raft messages.
const INBOX_BYTES_MAX: usize = 256 << 20;

/// What the regions of a store run on.
pub(crate) struct RegionParts<'a> {
    pub(crate) node: &'a NodeContext,
    pub(crate) config: &'a Config,
    pub(crate) identity: &'a Identity,
    /// Holds the data of all regions.
    pub(crate) engine: RocksEngine,
    pub(crate) data_files: DataFiles,
    /// It knows `max_ts` and the safe point already.
    pub(crate) concurrency: ConcurrencyManager,
    pub(crate) pd: Arc<dyn PdClient>,
    /// The gRPC threads for the streams to other stores.
    pub(crate) env: Weak<Environment>,
    pub(crate) events: UnboundedSender<RegionEvent>,
    /// Called after an unrecoverable disk error.
    pub(crate) on_fatal: OnFatal,
}

/// Starts the regions of a store. It waits for no election: other stores cannot reach this one yet.
pub(crate) fn start(parts: RegionParts<'_>) -> Result<RaftEngine<RocksEngine>> {
    let config = parts.config;
    let runtime = &parts.node.runtime;
    let data_dir = parts.node.data_dir.path();

    let disk_capacity = sys::disk_space(data_dir).map_or(0, |space| space.capacity);
    let log_sizes = config.raft_log_sizes(disk_capacity);
    let log = open_raft_log(&parts, &log_sizes)?;

    let (shards, pools) = config.raft_threads(sys::cpu_count());
    let inbox = Inbox::new(INBOX_BYTES_MAX, shards);
    let transport = NodeTransport {
        client: raft_client(&parts, Arc::new(inbox.clone())),
        events: parts.events,
        liveness: liveness(config),
    };

    let staged_ssts = StagedSsts::open(data_dir.join("import"), parts.data_files.clone());
    let hasher = consistency::hasher(config, &parts.concurrency, runtime.clock.clone());

    let hooks = Hooks {
        hasher: Some(hasher),
        concurrency: Some(parts.concurrency),
        merge: Some(format_mark::merge_hook(data_dir)),
        staged_ssts: Some(staged_ssts),
    };

    let options = Options {
        store_id: parts.identity.store_id,
        engine: parts.engine,
        log,
        config: raftstore::Config {
            log_gc_bytes: log_sizes.purge_threshold.0 / 8,
            ..settings(config)
        },
        max_pending_bytes: config.local_engine().max_pending_bytes,
        inbox,
        transport: Arc::new(transport),
        split_ids: Arc::new(PdSplitIds(parts.pd)),
        split: config.split(),
        snapshots: data_dir.join("moving"),
        data_files: parts.data_files,
        on_fatal: parts.on_fatal,
        pools,
        inline_round_max: config.raftstore.max_inline_round_time.0,
        hooks,
        checks_invariants: false,
    };
    let engine = RaftEngine::start(options, runtime).map_err(raftstore_error)?;

    let backlog_budget = config.memory_plan().raft_backlog();
    engine.meta().set_backlog_budget(backlog_budget);
    Ok(engine)
}

/// Opens the Raft log in the data directory, or creates it.
fn open_raft_log(
    parts: &RegionParts<'_>,
    sizes: &RaftEngineConfig,
) -> Result<impl RaftLog + use<>> {
    let data_dir = parts.node.data_dir.path();

    // The format rises first: a version that knows no Raft log would miss the writes in it.
    format_mark::raise(data_dir).map_err(|reason| data_dir::Error::Unusable {
        path: data_dir.to_owned(),
        reason,
    })?;

    let log_config = raft_log_engine::Config {
        dir: data_dir.join(format_mark::RAFT),
        purge_threshold: sizes.purge_threshold,
        target_file_size: sizes.target_file_size,
        ..raft_log_engine::Config::default()
    };
    let log = DiskLog::open(&log_config, &parts.data_files).map_err(raft_log_error)?;

    let owner = LogOwner {
        cluster_id: parts.identity.cluster_id,
        server_id: parts.identity.store_id,
    };
    owner.record(&log_config.dir);

    let clock = parts.node.runtime.clock.clone();
    let timed_log = TimedLog::new(log, clock, metrics::APPEND_SECONDS.clone());
    let cache_bytes = parts.config.entry_cache_bytes(sys::cpu_count());
    Ok(CachedLog::new(timed_log, cache_bytes))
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
        support_duration: set.store_liveness_timeout.0,
        ..liveness::Settings::default()
    })
}

//! Starts the regions that Raft replicates: a [`raftkv::RaftEngine`] with its log, its transport,
//! and PD for the ids of splits.

use std::sync::Arc;

use data_dir::{format_mark, raft_log_error, raftstore_error};
use engine_traits::KvEngine;
use node_config::{Config, RaftEngineConfig, Result, sys};
use raft_log_engine::{CachedLog, LogOwner, RaftLog, TimedLog, open_log};
use raftkv::{Inbox, Options, RaftEngine, Start};
use raftstore::open_staged_ssts;
use store_tasks::{PdSplitIds, metrics};

use super::EngineContext;
use super::transport::NodeTransport;
use crate::features::consistency;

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
    let log = open_log(&config, &context.data_files).map_err(raft_log_error)?;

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

    context.config.raft_log_sizes(disk)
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
    options.inline_round_max = context.inline_round_max;
    options.concurrency = Some(context.concurrency.clone());
    options.merge_hook = Some(format_mark::merge_hook(&context.data_dir));
    options.staged_ssts = Some(open_staged_ssts(
        context.data_dir.join("import"),
        context.data_files.clone(),
    ));
    options.data_files = Some(context.data_files.clone());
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

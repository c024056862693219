//! The threads that do the blocking work of the event loops.

use std::path::PathBuf;
use std::sync::Arc;

use engine_traits::KvEngine;
use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use kv::space::DestroyQueue;
use raft_log_engine::RaftLog;
use raftstore::{LogWrite, StoreMeta, Task, TaskKind};

use crate::appliers::Appliers;
use crate::log_cleaner::{Chore, LogCleaner};
use crate::log_writer;
use crate::options::Pools;
use crate::results::{Finished, Results};
use crate::snapshots::Snapshots;
use crate::threads::{Pool, Threads};

/// The workers of a store. They stop when the last event loop drops them.
pub(crate) struct Workers<E: KvEngine> {
    pub(crate) log_writers: Pool<(usize, LogWrite)>,
    pub(crate) appliers: Appliers,
    pub(crate) snapshots: Snapshots<E>,
    pub(crate) cleaner: Pool<Chore<E>>,
    log_readers: Pool<(usize, Task<E>)>,
    hashers: Pool<(usize, Task<E>)>,
}

impl<E: KvEngine> Workers<E> {
    /// Starts all workers. Snapshots are generated in `made`.
    pub(crate) fn start(
        (engine, log): (&E, &impl RaftLog),
        meta: &Arc<StoreMeta>,
        pools: Pools,
        made: PathBuf,
        destroy: &Arc<DestroyQueue>,
        results: &Results<E>,
        threads: &Threads,
    ) -> raftstore::Result<Self> {
        let runtime = &threads.runtime;
        let write =
            |queue| log_writer::run(queue, log.clone(), results.clone(), runtime.timer.clone());
        let tasks = |queue| run_tasks(queue, engine.clone(), log.clone(), results.clone());
        let clean = |queue| {
            let cleaner = LogCleaner {
                engine: engine.clone(),
                log: log.clone(),
                results: results.clone(),
                meta: meta.clone(),
                destroy: destroy.clone(),
                clock: runtime.clock.clone(),
            };
            cleaner.run(queue)
        };
        Ok(Workers {
            appliers: Appliers::start(engine, pools.appliers, results, threads)?,
            log_writers: threads.pool("log-writer", pools.log_writers, write),
            snapshots: Snapshots::start(
                (engine, log),
                pools.snapshot_workers,
                made,
                destroy,
                results,
                threads,
            ),
            cleaner: threads.pool("log-cleaner", 1, clean),
            log_readers: threads.pool("log-reader", pools.log_writers, tasks),
            hashers: threads.pool("region-hash", 1, tasks),
        })
    }

    pub(crate) fn submit(&self, shard: usize, task: Task<E>) {
        match task.kind() {
            TaskKind::Fetch => self.log_readers.send(shard, (shard, task)),
            // Both are rare, and neither may delay log GC.
            TaskKind::Hash | TaskKind::Heal => self.hashers.send(shard, (shard, task)),
            _ => self.cleaner.send(shard, Chore::Task(shard, task)),
        }
    }
}

async fn run_tasks<E: KvEngine>(
    mut tasks: UnboundedReceiver<(usize, Task<E>)>,
    engine: E,
    log: impl RaftLog,
    results: Results<E>,
) {
    while let Some((shard, task)) = tasks.next().await
        && !results.is_closed()
    {
        match task.run(&engine, &log) {
            Ok(result) => results.push(shard, Finished::Task(result)),
            Err(error) => return results.fail(&error),
        }
    }
}

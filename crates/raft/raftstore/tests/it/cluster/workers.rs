//! The log writer and the task workers of the test cluster, which run when a test says so.

use std::collections::VecDeque;

use engine_mem::MemEngine;
use raftstore::{Config, LogWrite, Offload, Task, TaskResult};

use super::Cluster;

pub(crate) const OFFLOAD_ALL: Offload = Offload {
    log_writes: true,
    apply: true,
};

/// The work that a store has passed to other threads.
#[derive(Default)]
pub(crate) struct Workers {
    pub(crate) log_writes: VecDeque<LogWrite>,
    /// The number of log writes that are synced and not reported yet.
    written: usize,
    pub(crate) tasks: VecDeque<Task<MemEngine>>,
    results: Vec<TaskResult>,
    /// [`Cluster::settle`] does not write the log.
    pub(crate) is_disk_hung: bool,
}

impl Cluster {
    /// Creates a cluster whose stores offload log writes, apply and tasks until they restart.
    pub(crate) fn pipelined(stores: u64, members: u64, config: Config, seed: u64) -> Self {
        let mut cluster = Cluster::with_async_apply(stores, members, config, seed);
        cluster.has_workers = true;
        for store_id in 1..=stores {
            cluster.store(store_id).enable_workers();
            cluster.store(store_id).set_offload(OFFLOAD_ALL);
        }
        cluster
    }

    pub(crate) fn workers(&mut self, store_id: u64) -> &mut Workers {
        &mut self.nodes.get_mut(&store_id).unwrap().workers
    }

    pub(super) fn take_work(&mut self, store_id: u64) {
        let work = self.store(store_id).take_work();
        self.workers(store_id).log_writes.extend(work.log_writes);
        self.workers(store_id).tasks.extend(work.tasks);
    }

    /// Syncs the oldest `count` log writes of a store.
    pub(crate) fn write_log(&mut self, store_id: u64, count: usize) {
        let node = self.nodes.get_mut(&store_id).unwrap();
        let writes: Vec<_> = node.workers.log_writes.drain(..count).collect();
        assert!(LogWrite::write_all(&writes, &node.log).unwrap());
        node.workers.written += count;
    }

    /// Runs the oldest task of a store, if there is one.
    pub(crate) fn run_task(&mut self, store_id: u64) {
        let node = self.nodes.get_mut(&store_id).unwrap();
        if let Some(task) = node.workers.tasks.pop_front() {
            let result = task.run(&node.engine, &node.log).unwrap();
            node.workers.results.push(result);
        }
    }

    /// Passes the completed work to a store.
    pub(crate) fn report_work(&mut self, store_id: u64) {
        let now = self.now();
        let written = std::mem::take(&mut self.workers(store_id).written);
        if written > 0 {
            self.store(store_id).log_written(written, now);
        }
        for result in std::mem::take(&mut self.workers(store_id).results) {
            self.store(store_id).task_done(result, now).unwrap();
        }
        self.run(store_id);
    }

    /// Advances the work of one store. Returns whether there was any.
    pub(super) fn finish_work(&mut self) -> bool {
        let writable = |it: &Workers| it.log_writes.len() * usize::from(!it.is_disk_hung);
        let pending = |it: &Workers| writable(it) + it.written + it.tasks.len() + it.results.len();
        let busy = self.nodes.iter().find(|(_, it)| pending(&it.workers) > 0);
        let Some((&store_id, node)) = busy else {
            return false;
        };
        self.write_log(store_id, writable(&node.workers));
        self.run_task(store_id);
        self.report_work(store_id);
        true
    }
}

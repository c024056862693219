//! Passes blocking work to the caller's other threads, and takes its results.

use engine_traits::KvEngine;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::output::Output;
use crate::tasks::JobResult;
use crate::{Applied, ApplyTask, Offload, Result, TaskResult, Work};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Lets leaders send their entries while this store is still writing its log: `send` is called
    /// during [`run`](Store::run). Without it, `run` returns all messages in its output.
    pub fn enable_early_send(&mut self, send: impl FnMut(Vec<RaftMessage>) + Send + 'static) {
        self.pipeline.enable_early_send(Box::new(send));
    }

    /// Offloads large batches of committed entries to `submit`, to be applied asynchronously.
    /// `submit` is called during [`run`](Store::run), and the results must be passed to
    /// [`applied`](Store::applied). Without it, regions apply all entries inline.
    pub fn enable_async_apply(&mut self, submit: impl FnMut(ApplyTask) + Send + 'static) {
        self.pipeline.enable_async_apply(Box::new(submit));
    }

    /// Makes the store pass its [`Task`](crate::Task)s to the caller, which must call
    /// [`take_work`](Store::take_work) after each [`run`](Store::run). Without it, `run` does them.
    pub fn enable_workers(&mut self) {
        self.pipeline.enable_workers();
    }

    /// Chooses which stages of a write run on other threads from the next round on.
    ///
    /// # Panics
    ///
    /// Panics if the store has no workers for a chosen stage.
    pub fn set_offload(&mut self, offload: Offload) {
        self.pipeline.set_offload(offload);
    }

    /// Returns the work that has come up since the last call.
    pub fn take_work(&mut self) -> Work<E> {
        Work {
            new_peers: self.new_peers.take_for_other_shards(),
            merge_tasks: self.merges.take_for_other_shards(),
            ..self.pipeline.take_work()
        }
    }

    /// Runs the tasks of a store without workers. Returns whether there were any.
    pub(super) fn run_own_tasks(&mut self, now: Instant) -> Result<bool> {
        let tasks = self.pipeline.take_own_tasks();
        let has_tasks = !tasks.is_empty();

        for task in tasks {
            let result = task.run(&self.engine, &self.context.log)?;
            self.task_done(result, now)?;
        }
        Ok(has_tasks)
    }

    /// Takes the result of a task. Must not be called while the store
    /// [has a stalled round](Store::has_stalled_round).
    pub fn task_done(&mut self, result: TaskResult, now: Instant) -> Result<()> {
        match result.0 {
            JobResult::Fetched(fetch, entries) => {
                if let Some(peer) = self.peers.wake(fetch.region_id) {
                    peer.fetched(&fetch, entries);
                }
            }
            JobResult::EntriesDeleted { firsts, is_done } => {
                self.log_gc
                    .end_deletion(firsts, is_done, &mut self.peers, &mut self.removals);
            }
            JobResult::Destroyed { replicas, is_done } if is_done => {
                self.destroyed(&replicas, now)?
            }
            JobResult::Destroyed { replicas, .. } => self.removals.postpone(replicas),
            JobResult::CorruptFilesDeleted => self.file_healing.deletion_done(),
            JobResult::Hashed {
                region_id,
                index,
                hash,
            } => {
                if let Some(peer) = self.peers.wake(region_id) {
                    peer.hashed(index, hash, now);
                }
            }
        }
        Ok(())
    }

    /// Takes the result of async apply. Must not be called while the store
    /// [has a stalled round](Store::has_stalled_round).
    pub fn applied(&mut self, applied: Applied<E::WriteBatch>, now: Instant) -> Result<()> {
        let mut output = Output::default();
        let regions = self
            .pipeline
            .applied(applied, &mut self.peers, &mut output, now);

        self.conclude(regions.into_iter(), output)
    }

    /// Reports that the oldest `count` log writes in flight are synced.
    ///
    /// # Panics
    ///
    /// Panics if fewer are in flight.
    pub fn log_written(&mut self, count: usize, now: Instant) {
        let time = self
            .pipeline
            .log_written(count, &mut self.peers, &mut self.removals, now);

        if let Some(time) = time {
            self.record_round_time(time, now);
        }
    }

    /// Reports that the log writes in flight wait for free disk space. The store is stalled until
    /// the next [`log_written`](Store::log_written).
    pub fn log_stalled(&mut self) {
        self.pipeline.log_stalled(&mut self.peers);
    }

    /// Returns since when the log writes in flight have made no progress, if there are any.
    pub fn log_busy_since(&self) -> Option<Instant> {
        self.pipeline.log_busy_since()
    }

    /// Returns since when the apply tasks in flight have made no progress, if there are any.
    pub fn apply_busy_since(&self) -> Option<Instant> {
        self.pipeline.apply_busy_since()
    }
}

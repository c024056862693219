//! Where a store's blocking work runs: in [`Store::run`], or on the caller's other threads.
//!
//! By default everything runs inline, which is the shortest path for a write. The choice for log
//! writes and apply can change between any two rounds.

use std::collections::VecDeque;

use engine_traits::KvEngine;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{MergeTask, NewPeer, Store};
use crate::round::{Begun, Stalled, Step};
use crate::tasks::{Job, JobResult};
use crate::{ApplyTask, LogWrite, Result, Task, TaskResult};

/// The stages of a write that leave the store's thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offload {
    /// The log batches of rounds become [`Work::log_writes`]. Needs [`Store::enable_workers`].
    pub log_writes: bool,
    /// All committed entries are applied asynchronously. Needs [`Store::enable_async_apply`].
    pub apply: bool,
}

/// The work that a store passes to its caller.
#[non_exhaustive]
pub struct Work<E: KvEngine> {
    /// Log batches to write in this order.
    pub log_writes: Vec<LogWrite>,
    /// Tasks for background threads.
    pub tasks: Vec<Task<E>>,
    /// Peers that splits have created for other shards. Pass them to [`Store::add_peer`] after the
    /// events of the splits are published.
    pub new_peers: Vec<NewPeer>,
    /// Steps of merges for other shards. Pass them to [`Store::add_merge_task`].
    pub merge_tasks: Vec<MergeTask>,
}

impl<E: KvEngine> Default for Work<E> {
    fn default() -> Self {
        Work {
            log_writes: Vec::new(),
            tasks: Vec::new(),
            new_peers: Vec::new(),
            merge_tasks: Vec::new(),
        }
    }
}

pub(super) struct Pipeline<E: KvEngine> {
    pub(super) send_early: Option<Box<dyn FnMut(Vec<RaftMessage>) + Send>>,
    pub(super) submit_apply: Option<Box<dyn FnMut(ApplyTask) + Send>>,
    pub(super) offload: Offload,
    has_workers: bool,
    pub(super) work: Work<E>,
    /// The regions and the bytes of each log write in flight, oldest first.
    log_writes: VecDeque<(Vec<u64>, usize)>,
    /// The sum of those bytes.
    pub(super) log_bytes: usize,
    /// When the oldest log write in flight became the oldest.
    log_busy_since: Option<Instant>,
    /// The number of apply tasks in flight, and since when none of them has completed.
    pub(super) applying: usize,
    pub(super) apply_busy_since: Option<Instant>,
    /// The log writes in flight wait for free disk space.
    is_log_full: bool,
    /// Rounds that wait for free disk space. Nothing else runs until they complete.
    pub(super) stalled: Vec<Stalled<E::WriteBatch>>,
}

impl<E: KvEngine> Default for Pipeline<E> {
    fn default() -> Self {
        Pipeline {
            send_early: None,
            submit_apply: None,
            offload: Offload::default(),
            has_workers: false,
            work: Work::default(),
            log_writes: VecDeque::new(),
            log_bytes: 0,
            log_busy_since: None,
            applying: 0,
            apply_busy_since: None,
            is_log_full: false,
            stalled: Vec::new(),
        }
    }
}

impl<E: KvEngine> Pipeline<E> {
    /// Decides where a round's log batch is written, and returns the round's next step.
    pub(super) fn write_log(&mut self, begun: Begun, now: Instant) -> Step<E::WriteBatch> {
        // An inline write must not overtake one that is in flight.
        if !self.offload.log_writes && self.log_writes.is_empty() {
            return Step::Log(begun.log);
        }
        if !begun.log.is_empty() {
            self.log_busy_since.get_or_insert(now);
            self.log_bytes += begun.log.bytes();
            self.log_writes
                .push_back((begun.writers, begun.log.bytes()));
            self.work.log_writes.push(LogWrite(begun.log));
        }
        Step::Apply
    }

    pub(super) fn submit(&mut self, job: Job<E>) {
        self.work.tasks.push(Task(job));
    }

    /// Returns the number of log writes in flight that have changes of a region.
    pub(super) fn log_writes_of(&self, region_id: u64) -> usize {
        let writes = self.log_writes.iter();
        writes.filter(|(of, _)| of.contains(&region_id)).count()
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Lets leaders send their entries while this store is still writing its log: `send` is called
    /// during [`run`](Store::run). Without it, `run` returns all messages in its output.
    pub fn enable_early_send(&mut self, send: impl FnMut(Vec<RaftMessage>) + Send + 'static) {
        self.pipeline.send_early = Some(Box::new(send));
    }

    /// Makes the store pass its [`Task`]s to the caller, which must call
    /// [`take_work`](Store::take_work) after each [`run`](Store::run). Without it, `run` does them.
    pub fn enable_workers(&mut self) {
        self.pipeline.has_workers = true;
    }

    /// Chooses which stages of a write run on other threads from the next round on.
    ///
    /// # Panics
    ///
    /// Panics if the store has no workers for a chosen stage.
    pub fn set_offload(&mut self, offload: Offload) {
        let pipeline = &mut self.pipeline;
        assert!(pipeline.has_workers || !offload.log_writes, "no log writer");
        assert!(
            pipeline.submit_apply.is_some() || !offload.apply,
            "no apply threads"
        );
        pipeline.offload = offload;
    }

    /// Returns the work that has come up since the last call.
    pub fn take_work(&mut self) -> Work<E> {
        std::mem::take(&mut self.pipeline.work)
    }

    /// Runs the tasks of a store without workers. Returns whether there were any.
    pub(super) fn run_own_tasks(&mut self, now: Instant) -> Result<bool> {
        if self.pipeline.has_workers || self.pipeline.work.tasks.is_empty() {
            return Ok(false);
        }
        for task in std::mem::take(&mut self.pipeline.work.tasks) {
            let result = task.run(&self.engine, &self.context.log)?;
            self.task_done(result, now)?;
        }
        Ok(true)
    }

    /// Takes the result of a task. Must not be called while the store
    /// [has a stalled round](Store::has_stalled_round).
    pub fn task_done(&mut self, result: TaskResult, now: Instant) -> Result<()> {
        match result.0 {
            JobResult::Fetched(fetch, entries) => {
                if let Some(peer) = self.wake(fetch.region_id) {
                    peer.fetched(&fetch, entries);
                }
            }
            JobResult::EntriesDeleted { firsts, is_done } => self.entries_deleted(firsts, is_done),
            JobResult::Destroyed { replicas, is_done } => self.destroyed(replicas, is_done, now)?,
            JobResult::CorruptFilesDeleted => self.file_healing.is_deleting = false,
            JobResult::Hashed {
                region_id,
                index,
                hash,
            } => {
                if let Some(peer) = self.wake(region_id) {
                    peer.hashed(index, hash, now);
                }
            }
        }
        Ok(())
    }

    /// Reports that the oldest `count` log writes in flight are synced.
    ///
    /// # Panics
    ///
    /// Panics if fewer are in flight.
    pub fn log_written(&mut self, count: usize, now: Instant) {
        if std::mem::take(&mut self.pipeline.is_log_full) {
            tracing::info!("disk space freed, Raft writes resumed");
        }
        for _ in 0..count {
            let write = self.pipeline.log_writes.pop_front();
            let (regions, bytes) = write.expect("a log write is reported once");
            self.pipeline.log_bytes -= bytes;
            for region_id in regions {
                match self.wake(region_id) {
                    Some(peer) => peer.log_written(),
                    None => self.lifecycle.log_change_done(region_id),
                }
            }
        }
        let next = (!self.pipeline.log_writes.is_empty()).then_some(now);
        if let Some(since) = std::mem::replace(&mut self.pipeline.log_busy_since, next) {
            self.record_round_time(now.saturating_duration_since(since), now);
        }
    }

    /// Reports that the log writes in flight wait for free disk space. The store is stalled until
    /// the next [`log_written`](Store::log_written).
    pub fn log_stalled(&mut self) {
        if self.pipeline.log_writes.is_empty()
            || std::mem::replace(&mut self.pipeline.is_log_full, true)
        {
            return;
        }
        tracing::warn!("disk full, Raft writes stalled until space is freed");
        for region_id in self.pipeline.log_writes.iter().flat_map(|(of, _)| of) {
            self.peers
                .get_mut(region_id)
                .into_iter()
                .for_each(|it| it.stalled());
        }
    }

    /// Returns since when the log writes in flight have made no progress, if there are any.
    pub fn log_busy_since(&self) -> Option<Instant> {
        self.pipeline.log_busy_since
    }

    /// Returns since when the apply tasks in flight have made no progress, if there are any.
    pub fn apply_busy_since(&self) -> Option<Instant> {
        self.pipeline.apply_busy_since
    }

    /// Returns whether the store is stalled on a full disk. Then only reads,
    /// [`keep_leases`](Self::keep_leases) and [`run`](Self::run), which retries, may be called, and
    /// results may be delivered unless it [has a stalled round](Self::has_stalled_round).
    pub fn is_stalled(&self) -> bool {
        self.pipeline.is_log_full || self.has_stalled_round()
    }

    /// Returns whether a round waits for free disk space with some of its writes done.
    pub fn has_stalled_round(&self) -> bool {
        !self.pipeline.stalled.is_empty()
    }

    /// Renews the leases of single-voter regions, so that they serve reads while the disk is full.
    /// Reads that wait for a quorum are rejected.
    pub fn keep_leases(&mut self, now: Instant) {
        for peer in self.peers.values_mut() {
            peer.keep_lease(now);
            peer.reject_pending_reads();
        }
    }
}

//! Where a store's blocking work runs: in `Store::run`, or on the caller's other threads.
//!
//! By default everything runs inline, which is the shortest path for a write. The choice for log
//! writes and apply can change between any two rounds.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use engine_traits::KvEngine;
use kvproto_messages::disk_usage::DiskUsage;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{LogGc, MergeTask, NewPeer, PeerTable, Removals, Shard};
use crate::output::Output;
use crate::peer::ApplyTasks;
use crate::round::{Begun, Stalled, Step};
use crate::tasks::Job;
use crate::{Applied, ApplyTask, LogWrite, StoreMeta, Task};

/// The stages of a write that leave the store's thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offload {
    /// The log batches of rounds become [`Work::log_writes`]. Needs
    /// [`Store::enable_workers`](crate::Store::enable_workers).
    pub log_writes: bool,
    /// All committed entries are applied asynchronously. Needs
    /// [`Store::enable_async_apply`](crate::Store::enable_async_apply).
    pub apply: bool,
}

/// The work that a store passes to its caller.
pub struct Work<E: KvEngine> {
    /// Log batches to write in this order.
    pub log_writes: Vec<LogWrite>,
    /// Tasks for background threads.
    pub tasks: Vec<Task<E>>,
    /// Peers that splits have created for other shards. Pass them to
    /// [`Store::add_peer`](crate::Store::add_peer) after the events of the splits are published.
    pub new_peers: Vec<NewPeer>,
    /// Steps of merges for other shards. Pass them to
    /// [`Store::add_merge_task`](crate::Store::add_merge_task).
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

/// A log write that the caller has not reported yet.
struct LogWriteInFlight {
    regions: Vec<u64>,
    bytes: usize,
}

pub(super) struct Pipeline<E: KvEngine> {
    shard: Shard,
    send_early: Option<Box<dyn FnMut(Vec<RaftMessage>) + Send>>,
    submit_apply: Option<Box<dyn FnMut(ApplyTask) + Send>>,
    offload: Offload,
    has_workers: bool,
    /// The log writes and the tasks that the caller has not taken yet.
    work: Work<E>,

    /// The oldest is first.
    log_writes: VecDeque<LogWriteInFlight>,
    /// The sum of their bytes.
    log_bytes: usize,
    /// When the oldest log write in flight became the oldest.
    log_busy_since: Option<Instant>,
    /// The log writes in flight wait for free disk space.
    is_log_full: bool,

    /// The number of apply tasks in flight.
    applying: usize,
    /// Since when none of them has completed.
    apply_busy_since: Option<Instant>,

    /// Rounds that wait for free disk space. Nothing else runs until they complete.
    stalled: Vec<Stalled<E::WriteBatch>>,
}

impl<E: KvEngine> Pipeline<E> {
    pub(super) fn new(shard: &Shard) -> Self {
        Pipeline {
            shard: shard.clone(),
            send_early: None,
            submit_apply: None,
            offload: Offload::default(),
            has_workers: false,
            work: Work::default(),
            log_writes: VecDeque::new(),
            log_bytes: 0,
            log_busy_since: None,
            is_log_full: false,
            applying: 0,
            apply_busy_since: None,
            stalled: Vec::new(),
        }
    }

    pub(super) fn enable_early_send(&mut self, send: Box<dyn FnMut(Vec<RaftMessage>) + Send>) {
        self.send_early = Some(send);
    }

    pub(super) fn enable_async_apply(&mut self, submit: Box<dyn FnMut(ApplyTask) + Send>) {
        self.submit_apply = Some(submit);
    }

    pub(super) fn enable_workers(&mut self) {
        self.has_workers = true;
    }

    pub(super) fn set_offload(&mut self, offload: Offload) {
        assert!(self.has_workers || !offload.log_writes, "no log writer");
        assert!(
            self.submit_apply.is_some() || !offload.apply,
            "no apply threads"
        );

        self.offload = offload;
    }

    pub(super) fn submit(&mut self, job: Job<E>) {
        self.work.tasks.push(Task(job));
    }

    /// Returns the log writes and the tasks for the caller.
    pub(super) fn take_work(&mut self) -> Work<E> {
        std::mem::take(&mut self.work)
    }

    /// Returns the tasks that a store without workers must run itself.
    pub(super) fn take_own_tasks(&mut self) -> Vec<Task<E>> {
        if self.has_workers {
            return Vec::new();
        }

        std::mem::take(&mut self.work.tasks)
    }

    /// Sends a leader's `messages` while the log is being written, if the caller has enabled that.
    /// Otherwise they stay in the list.
    pub(super) fn send_early(&mut self, messages: &mut Vec<RaftMessage>) {
        if let Some(send) = &mut self.send_early
            && !messages.is_empty()
        {
            add_disk_usage(self.shard.meta(), messages);
            send(std::mem::take(messages));
        }
    }

    /// Decides where a round's log batch is written, and returns the round's next step.
    pub(super) fn write_log(&mut self, begun: Begun, now: Instant) -> Step<E::WriteBatch> {
        // An inline write must not overtake one that is in flight.
        if !self.offload.log_writes && self.log_writes.is_empty() {
            return Step::Log(begun.log);
        }

        if !begun.log.is_empty() {
            let bytes = begun.log.bytes();
            let regions = begun.writers;

            self.log_busy_since.get_or_insert(now);
            self.log_bytes += bytes;
            self.log_writes
                .push_back(LogWriteInFlight { regions, bytes });
            self.work.log_writes.push(LogWrite(begun.log));
        }
        Step::Apply
    }

    /// Completes the oldest `count` log writes. Returns how long the disk has taken for them.
    pub(super) fn log_written(
        &mut self,
        count: usize,
        peers: &mut PeerTable<impl RaftLog>,
        removals: &mut Removals,
        now: Instant,
    ) -> Option<Duration> {
        if std::mem::take(&mut self.is_log_full) {
            log_resumption();
        }

        for _ in 0..count {
            let write = self
                .log_writes
                .pop_front()
                .expect("a log write is reported once");
            self.log_bytes -= write.bytes;

            for region_id in write.regions {
                match peers.wake(region_id) {
                    Some(peer) => peer.log_written(),
                    None => removals.log_change_done(region_id),
                }
            }
        }

        let busy_since = self.log_busy_since;
        self.log_busy_since = (!self.log_writes.is_empty()).then_some(now);
        busy_since.map(|since| now.saturating_duration_since(since))
    }

    /// Records that the log writes in flight wait for free disk space, and tells their peers.
    pub(super) fn log_stalled(&mut self, peers: &mut PeerTable<impl RaftLog>) {
        if self.log_writes.is_empty() || self.is_log_full {
            return;
        }

        self.is_log_full = true;
        log_stall();

        for region_id in self.log_writes.iter().flat_map(|write| &write.regions) {
            if let Some(peer) = peers.get_mut(*region_id) {
                peer.stalled();
            }
        }
    }

    /// Returns the size of the log writes in flight.
    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes as u64
    }

    pub(super) fn log_busy_since(&self) -> Option<Instant> {
        self.log_busy_since
    }

    /// Returns the empty list of a round's apply tasks.
    pub(super) fn apply_tasks(&self, engine: &E) -> ApplyTasks {
        let is_enabled = self.submit_apply.is_some();

        ApplyTasks {
            min_bytes: is_enabled.then_some(self.shard.config().apply_apart_bytes),
            takes_admin_commands: is_enabled && engine.wal_bypass().is_some(),
            takes_all: self.offload.apply,
            tasks: Vec::new(),
        }
    }

    pub(super) fn submit_apply(&mut self, tasks: Vec<ApplyTask>, now: Instant) {
        if let Some(submit) = &mut self.submit_apply
            && !tasks.is_empty()
        {
            self.applying += tasks.len();
            self.apply_busy_since.get_or_insert(now);
            tasks.into_iter().for_each(submit);
        }
    }

    /// Passes the result of async apply to its peers, and ends their round unless the disk is full.
    /// Returns their regions.
    pub(super) fn applied(
        &mut self,
        applied: Applied<E::WriteBatch>,
        peers: &mut PeerTable<impl RaftLog>,
        output: &mut Output,
        now: Instant,
    ) -> Vec<u64> {
        let regions: Vec<u64> = applied
            .regions
            .iter()
            .map(|region| region.region_id)
            .collect();
        self.applying -= regions.len();
        self.apply_busy_since = (self.applying > 0).then_some(now);

        for region in applied.regions {
            let peer = peers.get_mut(region.region_id);
            let peer = peer.expect("a peer with an apply task is kept");
            peer.finish_async_apply(region.now);

            if applied.unwritten.is_some() {
                peer.stalled();
            } else if peer.end_round(now, output) {
                peers.schedule(region.region_id);
            }
        }

        if let Some((batch, options)) = applied.unwritten {
            log_stall();
            self.stall(Stalled::at_data(regions.clone(), batch, options));
        }
        regions
    }

    pub(super) fn apply_busy_since(&self) -> Option<Instant> {
        self.apply_busy_since
    }

    /// Keeps a round until the disk has space for it.
    pub(super) fn stall(&mut self, round: Stalled<E::WriteBatch>) {
        self.stalled.push(round);
    }

    pub(super) fn take_stalled(&mut self) -> Vec<Stalled<E::WriteBatch>> {
        std::mem::take(&mut self.stalled)
    }

    pub(super) fn stalled_regions(&self) -> BTreeSet<u64> {
        let regions = self.stalled.iter().flat_map(|round| &round.regions);
        regions.copied().collect()
    }

    pub(super) fn has_stalled_round(&self) -> bool {
        !self.stalled.is_empty()
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_log_full || self.has_stalled_round()
    }

    pub(super) fn check_invariants(&self, peers: &PeerTable<impl RaftLog>, log_gc: &LogGc) {
        for peer in peers.iter() {
            let region_id = peer.region().get_id();
            let writes = self
                .log_writes
                .iter()
                .filter(|write| write.regions.contains(&region_id));

            assert_eq!(
                peer.pending_log_changes(),
                writes.count() + usize::from(log_gc.is_deleting(region_id)),
                "region {region_id} and the store count other log writes"
            );
        }
    }
}

pub(super) fn log_stall() {
    tracing::warn!("disk full, Raft writes stalled until space is freed");
}

pub(super) fn log_resumption() {
    tracing::info!("disk space freed, Raft writes resumed");
}

/// Tells the receivers of `messages` if this store is low on space.
pub(super) fn add_disk_usage(meta: &StoreMeta, messages: &mut [RaftMessage]) {
    let usage = meta.disk_usage();

    if usage != DiskUsage::Normal {
        for message in messages {
            message.set_disk_usage(usage);
        }
    }
}

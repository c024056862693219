//! The event loop: the task that runs the regions of one shard of a store.
//!
//! In each round it takes the queued commands, lets the regions process them, publishes the state
//! changes, and only then sends the regions' Raft messages. No other store can therefore act on a
//! change that local readers cannot see yet. Only the leaders' appends are sent earlier, so that
//! all replicas write them to disk in parallel. Commands that arrive while the loop is busy form
//! the batch of the next round, so there is no batching timer to tune.
//!
//! While its rounds are short, the loop also writes the log and applies entries (`offload`).

mod execute;
mod offload;
mod transfer;

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;

use engine_traits::KvEngine;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{Either, select};
use kv::space::DiskGate;
use raft_log_engine::RaftLog;
use raftstore::{Config, Event, Output, Store};
use runtime::{Clock, Instant, Runtime, Timer};

pub(crate) use self::offload::OffloadPolicy;
use crate::commands::{Command, CommandQueue};
use crate::environment::Transport;
use crate::log_cleaner::Chore;
use crate::log_writer::STALL_PAUSE;
use crate::metrics;
use crate::regions::Regions;
use crate::results::{Finished, Results};
use crate::store_liveness::Watchdogs;
use crate::workers::Workers;

/// Ticks between two Raft log GC checks.
const LOG_GC_TICKS: u64 = 10;

/// What the event loops of a store have in common.
pub(crate) struct Shared<E: KvEngine> {
    pub(crate) commands: CommandQueue,
    pub(crate) results: Results<E>,
    pub(crate) regions: Arc<Regions>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) disk: Arc<DiskGate>,
    pub(crate) workers: Workers<E>,
    pub(crate) config: Config,
    /// Each event loop begins with a copy.
    pub(crate) offload: OffloadPolicy,
    pub(crate) checks_invariants: bool,
}

pub(crate) struct EventLoop<E: KvEngine, L: RaftLog> {
    shard: usize,
    store: Store<E, L>,
    shared: Arc<Shared<E>>,
    clock: Clock,
    timer: Timer,
    offload: OffloadPolicy,
    ticks: u64,
    next_tick: Instant,
    /// Regions with a pending leader transfer.
    transferring: BTreeMap<u64, transfer::Transfers>,
    /// The tick of a request to shrink the logs, and the callers that wait for that.
    shrinking: Option<(u64, Vec<oneshot::Sender<()>>)>,
    /// Results that wait for a stalled round.
    undelivered: VecDeque<Finished<E>>,
    /// Commands that arrived while the disk was full and that their senders would not repeat.
    deferred: Vec<Command>,
    /// `None` without store liveness.
    watchdogs: Option<Watchdogs>,
}

impl<E: KvEngine, L: RaftLog> Drop for EventLoop<E, L> {
    fn drop(&mut self) {
        // This runs before the store is dropped together with its pending requests.
        self.shared.regions.remove_all();
        self.shared.commands.abandon(self.shard);
    }
}

impl<E: KvEngine, L: RaftLog> EventLoop<E, L> {
    pub(crate) fn new(
        shard: usize,
        mut store: Store<E, L>,
        shared: &Arc<Shared<E>>,
        watchdogs: Option<Watchdogs>,
        runtime: &Runtime,
    ) -> Self {
        let transport = shared.transport.clone();
        store.enable_early_send(move |messages| {
            messages.iter().for_each(metrics::sent);
            transport.send(messages);
        });
        store.enable_async_apply(shared.workers.appliers.submitter());
        store.enable_workers();
        EventLoop {
            shard,
            store,
            shared: shared.clone(),
            clock: runtime.clock.clone(),
            timer: runtime.timer.clone(),
            offload: shared.offload.clone(),
            ticks: 0,
            next_tick: runtime.clock.now() + shared.config.tick_interval,
            transferring: BTreeMap::new(),
            shrinking: None,
            undelivered: VecDeque::new(),
            deferred: Vec::new(),
            watchdogs,
        }
    }

    /// Runs until the command queue is closed.
    pub(crate) async fn run(mut self) {
        let (queue, mut commands) = (self.shared.commands.clone(), Vec::new());
        let mut wake = self.timer.sleep_until(self.next_tick);
        loop {
            let is_closed = if self.store.is_stalled() {
                self.timer.sleep(STALL_PAUSE).await;
                let taken = queue.take(self.shard, &mut commands).now_or_never();
                taken.is_some_and(|taken| taken.is_err())
            } else if self.undelivered.is_empty() && self.deferred.is_empty() {
                self.watch(None);
                let next = self.store.next_election_check();
                let next = next.map_or(self.next_tick, |at| at.min(self.next_tick));
                if wake.deadline() != next {
                    wake = self.timer.sleep_until(next);
                }
                match select(pin!(queue.take(self.shard, &mut commands)), &mut wake).await {
                    Either::Left((taken, _)) => taken.is_err(),
                    Either::Right(_) => false,
                }
            } else {
                false
            };
            if is_closed {
                return;
            }
            if let Err(error) = self.turn(&mut commands) {
                return self.shared.results.fail(&error);
            }
        }
    }

    fn watch(&self, working: Option<Instant>) {
        if let Some(watchdogs) = &self.watchdogs {
            watchdogs.update(&self.store, working);
        }
    }

    /// Handles all input, and runs a round.
    fn turn(&mut self, commands: &mut Vec<Command>) -> raftstore::Result<()> {
        let now = self.clock.now();
        let was_stalled = self.store.is_stalled();
        if !was_stalled {
            self.watch(Some(now));
        }
        self.deliver_results(now)?;
        if !self.store.is_stalled() {
            commands.splice(..0, self.deferred.drain(..));
        } else if was_stalled {
            self.store.keep_leases(now);
        }
        for command in commands.drain(..) {
            match self.store.is_stalled() {
                true => self.execute_while_disk_full(command, now),
                false => self.execute(command, now)?,
            }
        }
        if !self.store.is_stalled() {
            if now >= self.next_tick {
                self.tick(now);
            } else if self.store.needs_log_gc() {
                self.collect_logs(now, false);
            }
            self.store.run_pending_elections(now);
        }

        let longest_round = self.store.recent_round_time(now);
        self.store.set_offload(self.offload.stages(longest_round));
        self.round(now)
    }

    fn deliver_results(&mut self, now: Instant) -> raftstore::Result<()> {
        self.shared.results.take(self.shard, &mut self.undelivered);
        while !self.store.has_stalled_round()
            && let Some(finished) = self.undelivered.pop_front()
        {
            match finished {
                Finished::Made(made) => self.store.snapshot_made(made),
                Finished::Restored(restored) => self.store.restored(restored)?,
                Finished::Applied(applied) => self.store.applied(applied, now)?,
                Finished::LogWritten(count) => self.store.log_written(count, now),
                Finished::LogStalled => self.store.log_stalled(),
                Finished::Task(result) => self.store.task_done(result, now)?,
                Finished::NewPeer(peer) => self.store.add_peer(peer, now)?,
                Finished::Merge(task) => self.store.add_merge_task(task),
                Finished::LogsTooOld(regions) => self.store.force_compactions(&regions),
            }
        }
        Ok(())
    }

    fn tick(&mut self, now: Instant) {
        if self.shared.config.adapts_election_timeout {
            self.record_stall(now);
        }

        self.ticks += 1;
        self.next_tick = now + self.shared.config.tick_interval;
        self.store.tick(now);
        let is_due = self.ticks.is_multiple_of(LOG_GC_TICKS);
        if is_due || self.store.needs_log_gc() {
            self.collect_logs(now, is_due);
        }
        self.expire_transfers(now);
    }

    /// Measures how slow this store is, at a tick. A pause or an inline fsync makes the tick late.
    /// An fsync on a log writer does not, but holds back this store's votes and responses.
    fn record_stall(&self, now: Instant) {
        let log_busy_since = self.store.log_busy_since().unwrap_or(now);
        let stalled_since = log_busy_since.min(self.next_tick);

        self.store
            .meta()
            .record_event_loop_stall(now - stalled_since, now);
    }

    fn collect_logs(&mut self, now: Instant, is_regular: bool) {
        let appended = self.store.appended_since_log_gc();
        self.store.propose_compactions(now);
        self.clean_logs(Chore::Purge(appended, is_regular && self.shard == 0));
    }

    /// Lets the log cleaner delete the compacted entries, and then do `chore`.
    fn clean_logs(&mut self, chore: Chore<E>) {
        if let Some(task) = self.store.delete_compacted() {
            self.shared.workers.submit(self.shard, task);
        }
        self.shared.workers.cleaner.send(self.shard, chore);
    }

    /// Runs one round: advances the regions, publishes their state changes and sends their
    /// messages.
    pub(crate) fn round(&mut self, now: Instant) -> raftstore::Result<()> {
        let appended_before = self.store.appended_since_log_gc();
        let output = self.store.run(now)?;
        let (work, workers) = (self.store.take_work(), &self.shared.workers);
        for write in work.log_writes {
            workers.log_writers.send(self.shard, (self.shard, write));
        }
        work.tasks
            .into_iter()
            .for_each(|it| workers.submit(self.shard, it));
        let end = self.clock.now();
        metrics::round(end - now);
        self.store.record_round_time(end - now, end);
        if self.store.appended_since_log_gc() > appended_before {
            self.offload.record_round(end - now, end);
        }
        self.publish_all(&output.events);
        for peer in work.new_peers {
            let shard = self.shared.commands.shard_of(peer.region_id());
            self.shared.results.push(shard, Finished::NewPeer(peer));
        }
        for task in work.merge_tasks {
            let shard = self.shared.commands.shard_of(task.region_id());
            self.shared.results.push(shard, Finished::Merge(task));
        }
        self.send(output);
        if self.shared.checks_invariants {
            self.store.check_invariants(now);
        }
        // The `CompactLog` commands should be applied first, but a busy store is never idle.
        let is_idle = self
            .store
            .log_busy_since()
            .or(self.store.apply_busy_since())
            .is_none();
        let is_due = |(tick, _): &mut (u64, _)| is_idle || *tick + 1 < self.ticks;
        if !self.store.is_stalled()
            && let Some((_, callers)) = self.shrinking.take_if(is_due)
        {
            self.clean_logs(Chore::Shrink(callers));
        }
        Ok(())
    }

    fn send(&self, output: Output) {
        let (transport, snapshots) = (&self.shared.transport, &self.shared.workers.snapshots);
        output.messages.iter().for_each(metrics::sent);
        if !output.messages.is_empty() {
            transport.send(output.messages);
        }
        for (message, files) in output.snapshots {
            metrics::sent(&message);
            transport.send_snapshot(message, files);
        }
        for region_id in output.wanted_snapshots {
            if let Some(make) = self.store.make_snapshot(region_id) {
                snapshots.make(self.shard, make);
            }
        }
        output
            .restores
            .into_iter()
            .for_each(|it| snapshots.restore(it));
    }

    fn publish_all(&self, events: &[Event]) {
        for event in events {
            if let Event::Split {
                region_id, parts, ..
            } = event
            {
                self.shared.regions.split(*region_id, parts);
            }
        }
        events.iter().for_each(|event| self.publish(event));
        // Splits come first: an observer that sees a region shrink already knows which regions
        // cover the rest of its range.
        let is_split = |event: &&Event| matches!(event, Event::Split { .. });
        let (splits, others): (Vec<_>, Vec<_>) = events.iter().partition(is_split);
        let events = splits.into_iter().chain(others);
        events.for_each(|event| self.shared.transport.observe(event));
    }

    fn publish(&self, event: &Event) {
        let region_id = match event {
            Event::Role { region_id, .. }
            | Event::Split { region_id, .. }
            | Event::Corrupt { region_id, .. }
            | Event::Removed { region_id } => *region_id,
            Event::RegionChanged(region) => region.get_id(),
            Event::LogCompacted { .. } | Event::CaughtUp { .. } => return,
        };
        match self.store.peer(region_id).filter(|it| !it.is_quarantined()) {
            Some(peer) => self.shared.regions.publish(peer),
            None => self.shared.regions.remove(region_id),
        }
    }
}

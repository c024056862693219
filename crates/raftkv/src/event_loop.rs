//! The event loop: the single task that runs all regions of a store.
//!
//! In each round it takes the queued commands, lets the regions process them, publishes the state
//! changes, and only then sends the regions' Raft messages. No other store can therefore act on a
//! change that local readers cannot see yet. Only the leaders' appends are sent earlier, so that
//! all replicas write them to disk in parallel. Commands that arrive while the loop is busy form
//! the batch of the next round, so there is no batching timer to tune.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use engine_traits::{Cf, KvEngine};
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{Either, select};
use kv::region_check::missing_region;
use kv::space::DiskGate;
use kv::{Modify, OnFatal, region_error};
use kvproto::kvrpcpb::LeaderInfo;
use kvproto::pdpb::RegionHeartbeatRequest;
use liveness::Liveness;
use raft_log_engine::RaftLog;
use raftstore::{
    AdminCommand, Done, Event, Peer, Rejection, Reply, RequestContext, Store, WriteCommand,
};
use runtime::{Clock, Instant, Timer};

use crate::appliers::Appliers;
use crate::commands::{Command, CommandQueue, Query};
use crate::disk_state;
use crate::drain;
use crate::environment::Transport;
use crate::flashback::{self, FlashbackCommand};
use crate::maintenance::REWRITTEN_MAX;
use crate::metrics;
use crate::regions::Regions;
use crate::results::{Finished, Results};
use crate::snapshots::Snapshots;
use crate::write::requests;

/// Pause before a write to a full disk is retried.
const STALL_PAUSE: Duration = Duration::from_millis(100);

/// Ticks between two Raft log GC checks.
const LOG_GC_TICKS: u64 = 10;

pub(crate) struct EventLoop<E: KvEngine, L: RaftLog> {
    pub(crate) store_id: u64,
    pub(crate) store: Store<E, L>,
    pub(crate) commands: CommandQueue,
    pub(crate) regions: Arc<Regions>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) disk: Arc<DiskGate>,
    pub(crate) clock: Clock,
    pub(crate) timer: Timer,
    pub(crate) tick_interval: Duration,
    /// Timeout of a leader transfer.
    pub(crate) transfer_time: Duration,
    pub(crate) ticks: u64,
    /// Regions with a pending leader transfer, and the deadline after which it counts as failed.
    pub(crate) transferring: BTreeMap<u64, Instant>,
    /// Callers that wait for log compaction.
    pub(crate) compacting: Vec<oneshot::Sender<u64>>,
    /// Commands that arrived while the disk was full and that their senders would not repeat.
    pub(crate) deferred: Vec<Command>,
    /// Whether the disk is almost full and the Raft logs should release space.
    pub(crate) shrinking: bool,
    /// The workers that generate and restore snapshots.
    pub(crate) snapshots: Snapshots<E>,
    /// Results of the apply and snapshot workers.
    pub(crate) results: Results<E>,
    pub(crate) on_fatal: OnFatal,
    /// Store liveness, if the transport supports it.
    pub(crate) liveness: Option<Arc<Liveness>>,
    /// The async apply threads.
    pub(crate) _appliers: Appliers,
    /// Dropped with the event loop, which notifies the callers that wait for it to stop.
    pub(crate) _stopped: oneshot::Sender<()>,
}

impl<E: KvEngine, L: RaftLog> Drop for EventLoop<E, L> {
    fn drop(&mut self) {
        // This runs before the store is dropped together with its pending requests.
        self.regions.remove_all();
        self.commands.abandon();
    }
}

impl<E: KvEngine, L: RaftLog> EventLoop<E, L> {
    /// Runs until the command queue is closed.
    pub(crate) async fn run(mut self) {
        let mut commands = Vec::new();
        let mut next_tick = self.clock.now() + self.tick_interval;
        let mut wake = self.timer.sleep_until(next_tick);
        loop {
            // If the store hangs in the rest of this loop or its disk is full, the other stores
            // soon withdraw their liveness support.
            if let Some(liveness) = self.liveness.as_ref().filter(|_| !self.store.is_stalled()) {
                liveness.end_work();
            }
            if self.store.is_stalled() {
                self.timer.sleep(STALL_PAUSE).await;
                let queue = self.commands.clone();
                if let Some(Err(_)) = queue.take(&mut commands).now_or_never() {
                    return;
                }
                let now = self.clock.now();
                self.store.keep_leases(now);
                for command in commands.drain(..) {
                    self.execute_while_disk_full(command, now);
                }
                let mut done = self.round(now);
                if !self.store.is_stalled() {
                    done = done.and_then(|()| self.handle_results(now));
                    done = done.and_then(|()| self.round(now));
                }
                if let Err(error) = done {
                    return self.fail(&error);
                }
                continue;
            }
            let next = self.store.next_election_check();
            let next = next.map_or(next_tick, |at| at.min(next_tick));
            if wake.deadline() != next {
                wake = self.timer.sleep_until(next);
            }
            let queue = self.commands.clone();
            let closed = match select(pin!(queue.take(&mut commands)), &mut wake).await {
                Either::Left((taken, _)) => taken.is_err(),
                Either::Right(_) => false,
            };
            if closed {
                return;
            }
            let now = self.clock.now();
            if let Some(liveness) = &self.liveness {
                liveness.begin_work(now);
            }
            let mut done = self.handle_results(now);
            for command in commands.drain(..) {
                done = done.and_then(|()| match self.store.is_stalled() {
                    // Writing the results of async apply has hit a full disk.
                    true => {
                        self.execute_while_disk_full(command, now);
                        Ok(())
                    }
                    false => self.execute(command, now),
                });
            }
            if now >= next_tick {
                if !self.store.is_stalled() {
                    done = done.and_then(|()| self.tick(now));
                }
                next_tick = now + self.tick_interval;
            }
            if !self.store.is_stalled() {
                self.store.run_pending_elections(now);
            }
            if let Err(error) = done.and_then(|()| self.round(now)) {
                return self.fail(&error);
            }
        }
    }

    /// Stops serving after a fatal error: the store may have lost votes or appends that it has
    /// acknowledged, so nothing may act on its state any more.
    fn fail(&self, error: &raftstore::Error) {
        self.regions.remove_all();
        self.commands.close();
        (self.on_fatal)(&error.to_string());
    }

    /// Handles a command while the disk is full. Reads that need no other store are served;
    /// requests that would write are rejected and must be retried.
    fn execute_while_disk_full(&mut self, command: Command, now: Instant) {
        match command {
            Command::Read(region_id, command) => self.store.read(region_id, command, now),
            Command::Query(query) => self.handle_query(query),
            Command::Liveness if matches!(self.deferred.last(), Some(Command::Liveness)) => {}
            Command::Liveness | Command::SnapshotSent { .. } => self.deferred.push(command),
            command => {
                // The request has not been proposed. An undetermined result would keep its keys
                // latched.
                let error = region_error::disk_full(self.store_id, "no space left on the disk");
                command.reject(error.into());
            }
        }
    }

    /// Responds to a query. The caller may have dropped its receiver.
    fn handle_query(&self, query: Query) {
        match query {
            Query::RegionHeartbeats { of, responder } => {
                drop(responder.send(self.region_heartbeats(of)))
            }
            Query::Status {
                region_id,
                responder,
            } => {
                drop(responder.send(self.store.peer(region_id).map(Peer::status)));
            }
            Query::CheckLeaders { leaders, responder } => {
                let peer = |id| self.store.peer(id);
                let agreed = leaders.iter().filter(|leader| {
                    peer(leader.get_region_id()).is_some_and(|peer| peer.agrees_on(leader))
                });
                drop(responder.send(agreed.map(LeaderInfo::get_region_id).collect()));
            }
        }
    }

    fn region_heartbeats(&self, of: Option<Vec<u64>>) -> Vec<RegionHeartbeatRequest> {
        match of {
            None => self
                .store
                .peers()
                .filter_map(Peer::region_heartbeat)
                .collect(),
            Some(regions) => {
                let peers = regions.iter().filter_map(|id| self.store.peer(*id));
                peers.filter_map(Peer::region_heartbeat).collect()
            }
        }
    }

    /// Runs one round: advances the regions, publishes their state changes and sends their
    /// messages.
    pub(crate) fn round(&mut self, now: Instant) -> raftstore::Result<()> {
        let output = self.store.run(now)?;
        let end = self.clock.now();
        metrics::round(end - now);
        self.store.record_round_time(end - now, end);
        for event in &output.events {
            if let Event::Split {
                region_id, parts, ..
            } = event
            {
                self.regions.split(*region_id, parts);
            }
        }
        output.events.iter().for_each(|event| self.publish(event));
        // Splits come first: an observer that sees a region shrink already knows which regions
        // cover the rest of its range.
        let is_split = |event: &&Event| matches!(event, Event::Split { .. });
        let (splits, others): (Vec<_>, Vec<_>) = output.events.iter().partition(is_split);
        let events = splits.into_iter().chain(others);
        events.for_each(|event| self.transport.observe(event));
        output.messages.iter().for_each(metrics::sent);
        if !output.messages.is_empty() {
            self.transport.send(output.messages);
        }
        for (message, files) in output.snapshots {
            metrics::sent(&message);
            self.transport.send_snapshot(message, files);
        }
        for region_id in output.wanted_snapshots {
            if let Some(make) = self.store.make_snapshot(region_id) {
                self.snapshots.make(make);
            }
        }
        for restore in output.restores {
            self.snapshots.restore(restore);
        }
        if !self.compacting.is_empty() && !self.store.is_stalled() {
            self.store.remove_compacted()?;
            let left = self.store.log_entries();
            for responder in self.compacting.drain(..) {
                // The caller may have dropped its receiver.
                let _ = responder.send(left);
            }
        }
        if self.shrinking && !self.store.is_stalled() {
            self.shrinking = false;
            self.store.remove_compacted()?;
            if self.store.log_entries() <= REWRITTEN_MAX {
                self.store.shrink_log()?;
            }
        }
        Ok(())
    }

    /// Delivers the workers' results to the regions, then the commands deferred while the disk was
    /// full.
    fn handle_results(&mut self, now: Instant) -> raftstore::Result<()> {
        for finished in self.results.take() {
            match finished {
                Finished::Made(made) => self.store.snapshot_made(made),
                Finished::Restored(restored) => self.store.restored(restored)?,
                Finished::Applied(applied) => self.store.applied(applied, now)?,
            }
        }
        if !self.store.is_stalled() {
            for command in std::mem::take(&mut self.deferred) {
                self.execute(command, now)?;
            }
        }
        Ok(())
    }

    fn publish(&self, event: &Event) {
        let (region_id, serves) = match event {
            Event::Role { region_id, .. } | Event::Split { region_id, .. } => (*region_id, true),
            Event::RegionChanged(region) => (region.get_id(), true),
            Event::Corrupt { region_id, .. } => (*region_id, false),
            Event::Removed { region_id } => (*region_id, true),
            Event::LogCompacted { .. } | Event::CaughtUp { .. } => return,
        };
        match self.store.peer(region_id).filter(|_| serves) {
            Some(peer) => self.regions.publish(peer),
            None => self.regions.remove(region_id),
        }
    }

    fn tick(&mut self, now: Instant) -> raftstore::Result<()> {
        self.ticks += 1;
        self.store.tick(now);
        if self.ticks.is_multiple_of(LOG_GC_TICKS) {
            self.store.propose_compactions(now);
            self.store.remove_compacted()?;
        }
        let failed = self.transferring.extract_if(.., |_, until| *until <= now);
        for (region_id, _) in failed {
            if let Some(view) = self.regions.get(region_id) {
                view.locks.thaw();
            }
        }
        Ok(())
    }

    fn execute(&mut self, command: Command, now: Instant) -> raftstore::Result<()> {
        match command {
            Command::Write(region_id, command) => {
                metrics::WRITES.inc();
                self.store.write(region_id, command, now);
            }
            Command::Administer(region_id, command) => {
                metrics::ADMIN_COMMANDS.inc();
                self.store.administer(region_id, *command, now);
            }
            Command::Read(region_id, command) => {
                metrics::READS.inc();
                self.store.read(region_id, command, now);
            }
            Command::Flashback(region_id, command) => self.flashback(region_id, command, now),
            Command::RenewLease(region_id) => {
                let ahead = now + self.tick_interval * 2;
                if let Some(peer) = self.store.wake(region_id) {
                    peer.renew_lease(ahead);
                }
                if let Some(view) = self.regions.get(region_id) {
                    view.renewed();
                }
            }
            Command::TransferLeader {
                region_id,
                peer_id,
                responder,
            } => {
                metrics::TRANSFERS.inc();
                drop(responder.send(self.transfer_leader(region_id, peer_id, now)));
            }
            Command::LocksWritten { region_id, peer_id } => {
                // The transfer was possible a moment ago. If it no longer is, the leader stays.
                let _ = self.start_transfer(region_id, peer_id);
            }
            Command::Receive(message) if disk_state::forbids(self.disk.status(), &message) => {}
            Command::Receive(message)
                if self.regions.is_draining() && drain::is_leader_transfer(&message) => {}
            Command::Receive(message) => self.store.receive(message, now)?,
            Command::ReceiveSnapshot {
                message,
                files,
                responder,
            } => drop(responder.send(self.store.receive_snapshot(message, files, now)?)),
            Command::SnapshotSent {
                region_id,
                peer_id,
                arrived,
            } => {
                if let Some(peer) = self.store.wake(region_id) {
                    peer.snapshot_sent(peer_id, arrived);
                }
            }
            Command::Unreachable { region_id, peer_id } => {
                if let Some(peer) = self.store.wake(region_id) {
                    peer.unreachable(peer_id);
                }
            }
            Command::Query(query) => self.handle_query(query),
            Command::Liveness => self.store.handle_liveness_changes(now),
            // Only wakes the event loop, which checks for results in every iteration.
            Command::Finished => {}
            Command::CompactLogs(responder) => {
                self.store.propose_all_compactions(now);
                self.compacting.push(responder);
            }
            Command::ShrinkLogs => {
                self.store.propose_all_compactions(now);
                self.shrinking = true;
            }
        }
        Ok(())
    }

    fn flashback(&mut self, region_id: u64, command: FlashbackCommand, now: Instant) {
        let checked = match self.store.peer(region_id) {
            None => Err(missing_region(self.store_id, &command.ctx).into()),
            Some(peer) => peer.check(&command.ctx).and_then(|()| {
                let finished = self.regions.finished_flashback();
                flashback::request(peer.region(), command.change, finished)
            }),
        };
        match checked {
            Err(error) => command.reject(error),
            Ok(None) => drop(command.responder.send(Ok(()))),
            Ok(Some(request)) => {
                let FlashbackCommand {
                    ctx,
                    change,
                    responder,
                } = command;
                let reply = Box::new(flashback::FlashbackReply {
                    regions: self.regions.clone(),
                    change,
                    responder,
                });
                let request_ctx = RequestContext {
                    ctx,
                    ..RequestContext::default()
                };
                let command = AdminCommand {
                    envelope: request_ctx,
                    request,
                    reply,
                };
                self.store.administer(region_id, command, now);
            }
        }
    }

    /// Starts a leader transfer. In-memory pessimistic locks are proposed first, so that the next
    /// leader finds them in the lock column family.
    fn transfer_leader(
        &mut self,
        region_id: u64,
        peer_id: u64,
        now: Instant,
    ) -> Result<(), Rejection> {
        let view = self.regions.get(region_id);
        let locks = view.map(|view| view.locks.begin_transfer());
        let locks = locks.unwrap_or_default();
        self.transferring
            .insert(region_id, now + self.transfer_time);
        if locks.is_empty() {
            return self.start_transfer(region_id, peer_id);
        }
        let Some(peer) = self.store.peer(region_id) else {
            return Err(region_error::region_not_found(region_id).into());
        };
        let request_ctx = RequestContext {
            ctx: peer.request_context(),
            ..RequestContext::default()
        };
        let locks = locks.into_iter();
        let locks = locks.map(|(key, lock)| Modify::Put(Cf::Lock, key, lock.to_bytes()));
        let command = WriteCommand {
            envelope: request_ctx,
            requests: requests(locks.collect()),
            one_pc: false,
            reply: Box::new(LocksWrittenReply {
                commands: self.commands.clone(),
                region_id,
                peer_id,
            }),
        };
        self.store.write(region_id, command, now);
        Ok(())
    }

    fn start_transfer(&mut self, region_id: u64, peer_id: u64) -> Result<(), Rejection> {
        let Some(peer) = self.store.wake(region_id) else {
            return Err(region_error::region_not_found(region_id).into());
        };
        let started = peer.transfer_leader(peer_id);
        if started.is_err() {
            self.transferring.remove(&region_id);
            if let Some(view) = self.regions.get(region_id) {
                view.locks.thaw();
            }
        }
        started
    }
}

/// Waits for the in-memory locks to be written. The leader transfer continues only if they are.
struct LocksWrittenReply {
    commands: CommandQueue,
    region_id: u64,
    peer_id: u64,
}

impl Reply for LocksWrittenReply {
    fn finish(self: Box<Self>, outcome: Result<Done, Rejection>) {
        let LocksWrittenReply {
            commands,
            region_id,
            peer_id,
        } = *self;
        if outcome.is_ok() {
            commands.submit(Command::LocksWritten { region_id, peer_id }, 0);
        }
    }
}

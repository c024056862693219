//! The task that runs all regions of a store.
//!
//! It takes whatever is ordered, lets the regions carry it out in rounds, makes known what has changed, and only then
//! sends what they say to other stores: nobody can act upon a change that readers here do not know yet. Only the entries of
//! leaders leave earlier, so that all disks write them at the same time. While the task is busy, orders gather for the next
//! round, so there is no timer to tune.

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
use raftstore::{AdminCommand, Done, Envelope, Event, Peer, Refusal, Reply, Store, WriteCommand};
use runtime::{Clock, Instant, Timer};

use crate::appliers::Appliers;
use crate::disk_state;
use crate::flashback::{self, FlashbackCommand};
use crate::leaving;
use crate::metrics;
use crate::orders::{Order, Orders, Question};
use crate::regions::Regions;
use crate::results::{Finished, Results};
use crate::snapshots::Snapshots;
use crate::surroundings::Transport;
use crate::upkeep::REWRITTEN_MAX;
use crate::write::requests;

/// How long it waits before it tries a full disk again.
const STALL_PAUSE: Duration = Duration::from_millis(100);

/// Ticks between two looks at what logs no longer need.
const UPKEEP_TICKS: u64 = 10;

pub(crate) struct Driver<E: KvEngine, L: RaftLog> {
    pub(crate) store_id: u64,
    pub(crate) store: Store<E, L>,
    pub(crate) orders: Orders,
    pub(crate) regions: Arc<Regions>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) disk: Arc<DiskGate>,
    pub(crate) clock: Clock,
    pub(crate) timer: Timer,
    pub(crate) tick_interval: Duration,
    /// How long a leadership may be on its way to another store.
    pub(crate) transfer_time: Duration,
    pub(crate) ticks: u64,
    /// Regions whose leadership is being handed over, and when that has failed.
    pub(crate) transferring: BTreeMap<u64, Instant>,
    /// Who waits for logs to be compacted.
    pub(crate) compacting: Vec<oneshot::Sender<u64>>,
    /// What came while the disk was full, and nobody would say again.
    pub(crate) put_off: Vec<Order>,
    /// The disk is nearly full, and logs are to give space back.
    pub(crate) shrinking: bool,
    /// Who makes snapshots and takes them over.
    pub(crate) snapshots: Snapshots<E>,
    /// What was done beside the regions.
    pub(crate) results: Results<E>,
    pub(crate) on_fatal: OnFatal,
    /// Which stores live, where they tell each other.
    pub(crate) liveness: Option<Arc<Liveness>>,
    /// Who applies for the regions.
    pub(crate) _appliers: Appliers,
    /// Dropped with the driver: that tells those who wait for its end.
    pub(crate) _stopped: oneshot::Sender<()>,
}

impl<E: KvEngine, L: RaftLog> Drop for Driver<E, L> {
    fn drop(&mut self) {
        // Before the store goes, and with it what nobody can answer any more.
        self.regions.remove_all();
        self.orders.abandon();
    }
}

impl<E: KvEngine, L: RaftLog> Driver<E, L> {
    /// Runs until no more orders are taken.
    pub(crate) async fn run(mut self) {
        let mut orders = Vec::new();
        let mut next_tick = self.clock.now() + self.tick_interval;
        let mut wake = self.timer.sleep_until(next_tick);
        loop {
            // A store that is stuck in the rest of this loop, or has no room, is soon given up by the others.
            if let Some(liveness) = self.liveness.as_ref().filter(|_| !self.store.is_stalled()) {
                liveness.end();
            }
            if self.store.is_stalled() {
                self.timer.sleep(STALL_PAUSE).await;
                let queue = self.orders.clone();
                if let Some(Err(_)) = queue.take(&mut orders).now_or_never() {
                    return;
                }
                let now = self.clock.now();
                self.store.keep_leases(now);
                for order in orders.drain(..) {
                    self.carry_out_without_room(order, now);
                }
                let mut done = self.round(now);
                if !self.store.is_stalled() {
                    done = done.and_then(|()| self.heed_finished(now));
                    done = done.and_then(|()| self.round(now));
                }
                if let Err(error) = done {
                    return self.fail(&error);
                }
                continue;
            }
            let next = self.store.next_vacancy();
            let next = next.map_or(next_tick, |at| at.min(next_tick));
            if wake.deadline() != next {
                wake = self.timer.sleep_until(next);
            }
            let queue = self.orders.clone();
            let closed = match select(pin!(queue.take(&mut orders)), &mut wake).await {
                Either::Left((taken, _)) => taken.is_err(),
                Either::Right(_) => false,
            };
            if closed {
                return;
            }
            let now = self.clock.now();
            if let Some(liveness) = &self.liveness {
                liveness.begin(now);
            }
            let mut done = self.heed_finished(now);
            for order in orders.drain(..) {
                done = done.and_then(|()| match self.store.is_stalled() {
                    // What others have applied finds no room.
                    true => {
                        self.carry_out_without_room(order, now);
                        Ok(())
                    }
                    false => self.carry_out(order, now),
                });
            }
            if now >= next_tick {
                if !self.store.is_stalled() {
                    done = done.and_then(|()| self.tick(now));
                }
                next_tick = now + self.tick_interval;
            }
            if !self.store.is_stalled() {
                self.store.fill_vacancies(now);
            }
            if let Err(error) = done.and_then(|()| self.round(now)) {
                return self.fail(&error);
            }
        }
    }

    /// Nobody may act upon what this store has promised and may have lost.
    fn fail(&self, error: &raftstore::Error) {
        self.regions.remove_all();
        self.orders.close();
        (self.on_fatal)(&error.to_string());
    }

    /// The disk is full: reads go on where they need nobody, the rest has to come again.
    fn carry_out_without_room(&mut self, order: Order, now: Instant) {
        match order {
            Order::Read(region_id, command) => self.store.read(region_id, command, now),
            Order::Tell(question) => self.tell(question),
            Order::Liveness if matches!(self.put_off.last(), Some(Order::Liveness)) => {}
            Order::Liveness | Order::SnapshotSent { .. } => self.put_off.push(order),
            order => {
                // Nothing of it has begun. Were that left in doubt, its keys would stay latched.
                let error = region_error::disk_full(self.store_id, "no space left on the disk");
                order.refuse(error.into());
            }
        }
    }

    /// Whoever asked may have gone.
    fn tell(&self, question: Question) {
        match question {
            Question::Report { of, answer } => drop(answer.send(self.reports(of))),
            Question::Describe { region_id, answer } => {
                drop(answer.send(self.store.peer(region_id).map(Peer::status)));
            }
            Question::Compare { leaders, answer } => {
                let peer = |id| self.store.peer(id);
                let agreed = leaders.iter().filter(|leader| {
                    peer(leader.get_region_id()).is_some_and(|peer| peer.agrees_on(leader))
                });
                drop(answer.send(agreed.map(LeaderInfo::get_region_id).collect()));
            }
        }
    }

    fn reports(&self, of: Option<Vec<u64>>) -> Vec<RegionHeartbeatRequest> {
        match of {
            None => self.store.peers().filter_map(Peer::report).collect(),
            Some(regions) => {
                let peers = regions.iter().filter_map(|id| self.store.peer(*id));
                peers.filter_map(Peer::report).collect()
            }
        }
    }

    /// Lets regions do what they can, tells what has changed, and sends what they say.
    pub(crate) fn round(&mut self, now: Instant) -> raftstore::Result<()> {
        let output = self.store.run(now)?;
        metrics::round(self.clock.now() - now);
        for event in &output.events {
            if let Event::Split {
                region_id, parts, ..
            } = event
            {
                self.regions.split(*region_id, parts);
            }
        }
        output.events.iter().for_each(|event| self.publish(event));
        // Whoever hears that a region has become smaller knows already who has the rest.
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
            for answer in self.compacting.drain(..) {
                // Whoever asked may have gone.
                let _ = answer.send(left);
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

    /// Tells the regions what was done beside them, and what they could not hear while the disk was full.
    fn heed_finished(&mut self, now: Instant) -> raftstore::Result<()> {
        for finished in self.results.take() {
            match finished {
                Finished::Made(made) => self.store.snapshot_made(made),
                Finished::Restored(restored) => self.store.restored(restored)?,
                Finished::Applied(applied) => self.store.applied(applied, now)?,
            }
        }
        if !self.store.is_stalled() {
            for order in std::mem::take(&mut self.put_off) {
                self.carry_out(order, now)?;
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
        if self.ticks.is_multiple_of(UPKEEP_TICKS) {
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

    fn carry_out(&mut self, order: Order, now: Instant) -> raftstore::Result<()> {
        match order {
            Order::Write(region_id, command) => {
                metrics::WRITES.inc();
                self.store.write(region_id, command, now);
            }
            Order::Administer(region_id, command) => {
                metrics::CHANGES.inc();
                self.store.administer(region_id, *command, now);
            }
            Order::Read(region_id, command) => {
                metrics::READS.inc();
                self.store.read(region_id, command, now);
            }
            Order::Flashback(region_id, command) => self.flashback(region_id, command, now),
            Order::RenewLease(region_id) => {
                let ahead = now + self.tick_interval * 2;
                if let Some(peer) = self.store.wake(region_id) {
                    peer.renew_lease(ahead);
                }
                if let Some(view) = self.regions.get(region_id) {
                    view.renewed();
                }
            }
            Order::TransferLeader {
                region_id,
                peer_id,
                answer,
            } => {
                metrics::TRANSFERS.inc();
                drop(answer.send(self.transfer_leader(region_id, peer_id, now)));
            }
            Order::LocksWritten { region_id, peer_id } => {
                // It was possible a moment ago. If it is no longer, the leader stays.
                let _ = self.hand_over(region_id, peer_id);
            }
            Order::Receive(message) if disk_state::forbids(self.disk.status(), &message) => {}
            Order::Receive(message)
                if self.regions.is_leaving() && leaving::asks_to_lead(&message) => {}
            Order::Receive(message) => self.store.receive(message, now)?,
            Order::ReceiveSnapshot {
                message,
                files,
                answer,
            } => drop(answer.send(self.store.receive_snapshot(message, files, now)?)),
            Order::SnapshotSent {
                region_id,
                peer_id,
                arrived,
            } => {
                if let Some(peer) = self.store.wake(region_id) {
                    peer.snapshot_sent(peer_id, arrived);
                }
            }
            Order::Unreachable { region_id, peer_id } => {
                if let Some(peer) = self.store.wake(region_id) {
                    peer.unreachable(peer_id);
                }
            }
            Order::Tell(question) => self.tell(question),
            Order::Liveness => self.store.heed_liveness(now),
            // It has come to wake the driver, which looks each time.
            Order::Finished => {}
            Order::CompactLogs(answer) => {
                self.store.propose_all_compactions(now);
                self.compacting.push(answer);
            }
            Order::ShrinkLogs => {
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
            Err(error) => command.refuse(error),
            Ok(None) => drop(command.answer.send(Ok(()))),
            Ok(Some(request)) => {
                let FlashbackCommand {
                    ctx,
                    change,
                    answer,
                } = command;
                let reply = Box::new(flashback::Waiting {
                    regions: self.regions.clone(),
                    change,
                    answer,
                });
                let envelope = Envelope {
                    ctx,
                    ..Envelope::default()
                };
                let command = AdminCommand {
                    envelope,
                    request,
                    reply,
                };
                self.store.administer(region_id, command, now);
            }
        }
    }

    /// Pessimistic locks that are in memory alone are written first: the next leader finds them there.
    fn transfer_leader(
        &mut self,
        region_id: u64,
        peer_id: u64,
        now: Instant,
    ) -> Result<(), Refusal> {
        let view = self.regions.get(region_id);
        let locks = view.map(|view| view.locks.begin_transfer());
        let locks = locks.unwrap_or_default();
        self.transferring
            .insert(region_id, now + self.transfer_time);
        if locks.is_empty() {
            return self.hand_over(region_id, peer_id);
        }
        let Some(peer) = self.store.peer(region_id) else {
            return Err(region_error::region_not_found(region_id).into());
        };
        let envelope = Envelope {
            ctx: peer.request_context(),
            ..Envelope::default()
        };
        let locks = locks.into_iter();
        let locks = locks.map(|(key, lock)| Modify::Put(Cf::Lock, key, lock.to_bytes()));
        let command = WriteCommand {
            envelope,
            requests: requests(locks.collect()),
            one_pc: false,
            reply: Box::new(LocksOut {
                orders: self.orders.clone(),
                region_id,
                peer_id,
            }),
        };
        self.store.write(region_id, command, now);
        Ok(())
    }

    fn hand_over(&mut self, region_id: u64, peer_id: u64) -> Result<(), Refusal> {
        let Some(peer) = self.store.wake(region_id) else {
            return Err(region_error::region_not_found(region_id).into());
        };
        let begun = peer.transfer_leader(peer_id);
        if begun.is_err() {
            self.transferring.remove(&region_id);
            if let Some(view) = self.regions.get(region_id) {
                view.locks.thaw();
            }
        }
        begun
    }
}

/// Waits for the locks to be written, without which the leadership does not move.
struct LocksOut {
    orders: Orders,
    region_id: u64,
    peer_id: u64,
}

impl Reply for LocksOut {
    fn finish(self: Box<Self>, outcome: Result<Done, Refusal>) {
        let LocksOut {
            orders,
            region_id,
            peer_id,
        } = *self;
        if outcome.is_ok() {
            orders.give(Order::LocksWritten { region_id, peer_id }, 0);
        }
    }
}

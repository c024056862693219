//! The leader's side of snapshots, for a follower that needs compacted entries.
//!
//! 1. The region waits for one of its store's slots, and holds it until the transfer has ended.
//! 2. The leader asks the follower, whose store admits a limited number of snapshots. It repeats
//!    the request in every tick until the transfer has ended, which keeps the admission valid.
//! 3. The files are generated on another thread, see [`crate::snapshot`].
//!
//! The snapshot is dropped at any stage if the follower stops responding.

use std::sync::Arc;

use engine_traits::{Cf, KvEngine, Peekable};
use kvproto::metapb::Region;
use kvproto::raft_serverpb::{ExtraMessageType, RaftMessage};
use raft::{ProgressState, SnapshotStatus};
use raft_log_engine::RaftLog;

use super::{Peer, extra_message};
use crate::log::Position;
use crate::output::Output;
use crate::snapshot::{self, MadeSnapshot, MakeSnapshot, Outgoing, Stage};
use crate::{Feature, members, states};

/// Returns the approximate size of a region's data in bytes, which is at least 1.
pub(crate) fn approximate_size(engine: &impl KvEngine, region: &Region) -> u64 {
    let start = keys::data_key(region.get_start_key());
    let end = keys::data_end_key(region.get_end_key());
    let size = |cf| engine.approximate_size(cf, &start, &end).unwrap_or(0);
    Cf::DATA.into_iter().map(size).sum::<u64>().max(1)
}

impl<L: RaftLog> Peer<L> {
    fn outgoing(&mut self) -> &mut Outgoing {
        self.raft.mut_store().snapshot.get_mut()
    }

    pub(crate) fn needs_snapshot_slot(&self) -> bool {
        matches!(self.raft.store().snapshot.borrow().stage, Stage::Wanted)
    }

    pub(crate) fn can_make_snapshot(&self) -> bool {
        matches!(self.raft.store().snapshot.borrow().stage, Stage::Admitted)
    }

    pub(crate) fn holds_snapshot_slot(&self) -> bool {
        let stage = &self.raft.store().snapshot.borrow().stage;
        !matches!(stage, Stage::None | Stage::Wanted) || self.snapshot_receivers().next().is_some()
    }

    /// Returns the followers to which a snapshot is in flight.
    fn snapshot_receivers(&self) -> impl Iterator<Item = u64> {
        let all = self.raft.raft.prs().iter();
        let receivers = all.filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        receivers.map(|(id, _)| *id).filter(|_| self.is_leader())
    }

    /// Returns whether the snapshot for a follower is queued, being generated or in flight.
    pub(super) fn is_snapshot_pending(&self, peer_id: u64) -> bool {
        if self
            .snapshot_receivers()
            .any(|receiver| receiver == peer_id)
        {
            return true;
        }

        // A region generates one snapshot at a time, so a pending peer may wait for another's.
        let outgoing = self.raft.store().snapshot.borrow();
        let is_pending = self.pending_peers().any(|peer| peer.get_id() == peer_id);
        !matches!(outgoing.stage, Stage::None) && (outgoing.to == peer_id || is_pending)
    }

    /// Returns whether a follower can still use a snapshot that is not sent yet.
    fn awaits_snapshot(&self, peer_id: u64) -> bool {
        // A live store is silent too while it has no initialized peer in common with this one.
        let config = &self.context.config;
        let ticks_max = match self.is_on_silent_store(peer_id) {
            true => config.heartbeat_ticks + 1,
            false => config.election_ticks,
        };
        self.is_leader()
            && members::by_id(self.region(), peer_id).is_some()
            && self.silent_ticks(peer_id) <= ticks_max
    }

    /// Continues with the wanted snapshot, for which the store has a slot.
    pub(crate) fn admit_snapshot(&mut self, engine: &impl KvEngine) {
        let to = self.outgoing().to;
        if !self.awaits_snapshot(to) {
            self.outgoing().stage = Stage::None;
        } else if self.supports(Feature::SnapshotPrecheck) {
            self.outgoing().bytes = approximate_size(engine, self.region());
            self.outgoing().stage = Stage::Prechecking;
            self.send_precheck(to);
        } else {
            self.outgoing().stage = Stage::Admitted;
        }
    }

    /// `wait_data` marks a request that only extends an admission.
    fn send_precheck(&mut self, to: u64) {
        let Some(follower) = members::by_id(self.region(), to) else {
            return;
        };
        let kind = ExtraMessageType::MsgSnapGenPrecheckRequest;
        let mut request = extra_message(self.region(), &self.me, follower, kind);
        request.set_start_key(self.region().get_start_key().to_vec());
        request.set_end_key(self.region().get_end_key().to_vec());
        let outgoing = self.outgoing();
        let is_asking = matches!(outgoing.stage, Stage::Prechecking) && outgoing.to == to;
        request.mut_extra_msg().set_wait_data(!is_asking);
        request.mut_extra_msg().set_index(outgoing.bytes);
        self.outbox.push(request);
    }

    /// After a rejection, raft-rs requests the snapshot again with the next Raft heartbeat.
    pub(crate) fn precheck_responded(&mut self, from: u64, has_passed: bool) {
        if !has_passed {
            self.membership.stalls.snapshot_ended(from);
        }

        let outgoing = self.outgoing();
        if matches!(outgoing.stage, Stage::Prechecking) && outgoing.to == from {
            outgoing.stage = match has_passed {
                true => Stage::Admitted,
                false => Stage::None,
            };
        }
    }

    pub(super) fn tick_outgoing_snapshot(&mut self) {
        if !self.holds_snapshot_slot() {
            return;
        }
        let to = self.outgoing().to;
        let is_awaited = self.awaits_snapshot(to);
        let has_precheck = self.supports(Feature::SnapshotPrecheck);
        let ticks_max = 2 * self.context.config.heartbeat_ticks;
        let mut receivers: Vec<u64> = self.snapshot_receivers().collect();
        let stage = &mut self.outgoing().stage;
        match stage {
            Stage::None | Stage::Wanted => {}
            _ if !is_awaited => *stage = Stage::None,
            // An earlier version has joined the cluster, and may never respond.
            Stage::Prechecking if !has_precheck => *stage = Stage::Admitted,
            Stage::Made(_, ticks) if *ticks >= ticks_max => *stage = Stage::None,
            Stage::Made(_, ticks) => *ticks += 1,
            Stage::Prechecking | Stage::Admitted | Stage::Making(_) => receivers.push(to),
        }
        if has_precheck {
            receivers.into_iter().for_each(|to| self.send_precheck(to));
        }
    }

    /// Returns the task that generates an admitted snapshot. All applied entries must be in the
    /// engine.
    pub(crate) fn make_snapshot<E: KvEngine>(&self, engine: &E) -> Option<MakeSnapshot<E>> {
        // A snapshot does not carry the merge state.
        if !self.can_make_snapshot() || self.is_merging() {
            return None;
        }
        let view = engine.snapshot();
        let applied = self.applied_in(&view)?;
        let wanted = Arc::new(());
        let make = MakeSnapshot {
            view,
            region: self.region().clone(),
            applied,
            wanted: Arc::downgrade(&wanted),
        };
        self.raft.store().snapshot.borrow_mut().stage = Stage::Making(wanted);
        Some(make)
    }

    /// Returns the applied position in an engine snapshot. During async apply it may be ahead of
    /// the peer's own.
    fn applied_in(&self, view: &impl Peekable) -> Option<Position> {
        let known = self.apply.applied();
        if !self.is_applying() {
            return Some(known);
        }
        // A read error also surfaces in the result of the apply task. The snapshot is requested
        // again.
        let stored = states::apply_state(view, self.region().get_id()).ok()??;
        let state = states::region_state(view, self.region().get_id()).ok()??;
        if state.get_region() != self.region() {
            return None;
        }
        match stored.get_applied_index() == known.index {
            true => Some(known),
            false => Some(Position {
                index: stored.get_applied_index(),
                term: stored.get_commit_term(),
            }),
        }
    }

    /// Takes the result of snapshot generation. raft-rs sends the snapshot when it next replicates
    /// to the follower.
    pub(crate) fn snapshot_made(&mut self, made: MadeSnapshot) {
        let is_wanted = match (&self.outgoing().stage, made.wanted.upgrade()) {
            (Stage::Making(wanted), Some(made)) => Arc::ptr_eq(wanted, &made),
            _ => false,
        };
        if !is_wanted {
            return;
        }
        self.outgoing().stage = Stage::None;
        let Some((snapshot, files)) = made.made else {
            // The fault is the leader's, so a new follower would fare no better.
            let follower_id = self.outgoing().to;
            return self.reset_stall(follower_id);
        };
        // Never send a snapshot with a stale configuration.
        let conf_ver = |region: &Region| region.get_region_epoch().get_conf_ver();
        let described = snapshot::describe(made.region_id, &snapshot);
        if described.is_ok_and(|it| conf_ver(it.get_region()) == conf_ver(self.region())) {
            self.outgoing().stage = Stage::Made(Box::new((snapshot, files)), 0);
        }
        // The follower's heartbeat response makes raft-rs retry the snapshot.
        self.raft.ping();
    }

    /// Adds a `MsgSnapshot` with its files to `output`.
    pub(super) fn send_snapshot(&mut self, message: RaftMessage, output: &mut Output) {
        let index = message.get_message().get_snapshot().get_metadata().index;
        match self.outgoing().take_files(index) {
            Some(files) => output.snapshots.push((message, files)),
            None => self.snapshot_sent(message.get_to_peer().get_id(), false),
        }
        let is_receiving = |id| self.snapshot_receivers().any(|receiver| receiver == id);
        if !self.needs_snapshot_slot() && self.pending_peers().any(|it| !is_receiving(it.get_id()))
        {
            // Another follower may have asked while this snapshot was being generated.
            self.raft.ping();
        }
    }

    /// Reports whether a snapshot reached a follower. Replication to that follower is paused until
    /// this is called.
    pub fn snapshot_sent(&mut self, peer_id: u64, arrived: bool) {
        let status = match arrived {
            true => SnapshotStatus::Finish,
            false => SnapshotStatus::Failure,
        };
        self.raft.report_snapshot(peer_id, status);
        self.membership.stalls.snapshot_ended(peer_id);
    }
}

//! Routes the steps of a snapshot, on the leader that sends it and on the follower that gets it.

use engine_traits::KvEngine;
use kvproto_messages::eraftpb::Snapshot;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft::Ready;
use raft_log_engine::RaftLog;

use crate::Result;
use crate::output::Output;
use crate::peer::Peer;
use crate::peer::incoming_snapshot::Received;
use crate::peer::log_writes::Persisted;
use crate::peer::outgoing_snapshot::{Generation, approximate_size};
use crate::snapshot::{MadeSnapshot, MakeSnapshot, SnapshotFiles};

/// The leader's side.
impl<L: RaftLog> Peer<L> {
    pub(crate) fn needs_snapshot_slot(&self) -> bool {
        self.group.outgoing_snapshot().needs_slot()
    }

    pub(crate) fn holds_snapshot_slot(&self) -> bool {
        let snapshot = self.group.outgoing_snapshot();
        snapshot.holds_slot(&self.group.facts())
    }

    pub(crate) fn can_make_snapshot(&self) -> bool {
        self.group.outgoing_snapshot().is_admitted()
    }

    /// Continues with the wanted snapshot, for which the store has a slot.
    pub(crate) fn admit_snapshot(&mut self, engine: &impl KvEngine) {
        let facts = self.group.facts();
        let size = || approximate_size(engine, facts.region);

        let mut snapshot = self.group.outgoing_snapshot();
        if let Some(precheck) = snapshot.take_slot(&facts, &self.membership, size) {
            self.outbox.push(precheck);
        }
    }

    pub(crate) fn precheck_responded(&mut self, peer_id: u64, has_passed: bool) {
        if !has_passed {
            self.membership.snapshot_ended(peer_id);
        }
        let mut snapshot = self.group.outgoing_snapshot();
        snapshot.precheck_responded(peer_id, has_passed);
    }

    /// Returns the task that generates an admitted snapshot. All applied entries must be in the
    /// engine.
    pub(crate) fn make_snapshot<E: KvEngine>(&self, engine: &E) -> Option<MakeSnapshot<E>> {
        let mut snapshot = self.group.outgoing_snapshot();
        let data_files = &self.group.context().data_files;

        snapshot.make(&self.group.facts(), engine, data_files, self.is_applying())
    }

    /// Takes the result of snapshot generation. raft-rs sends the snapshot when it next replicates
    /// to the follower.
    pub(crate) fn snapshot_made(&mut self, made: MadeSnapshot) {
        let facts = self.group.facts();
        let generation = self.group.outgoing_snapshot().end_generation(&facts, made);

        match generation {
            Generation::Cancelled => {}
            // The fault is the leader's, so a new follower would fare no better.
            Generation::Failed { follower_id } => self.membership.reset_stall(&facts, follower_id),
            // The follower's heartbeat response makes raft-rs retry the snapshot.
            Generation::Finished => self.group.broadcast_heartbeat(),
        }
    }

    /// Adds a `MsgSnapshot` with its files to `output`.
    pub(super) fn send_snapshot(&mut self, message: RaftMessage, output: &mut Output) {
        let files = self.group.outgoing_snapshot().take_files(&message);
        match files {
            Some(files) => output.snapshots.push((message, files)),
            None => self.snapshot_sent(message.get_to_peer().get_id(), false),
        }

        let facts = self.group.facts();
        if self.group.outgoing_snapshot().has_missed_request(&facts) {
            self.group.broadcast_heartbeat();
        }
    }

    /// Reports whether a snapshot reached a follower. Replication to that follower is paused until
    /// this is called.
    pub fn snapshot_sent(&mut self, peer_id: u64, arrived: bool) {
        self.group.report_snapshot(peer_id, arrived);
        self.membership.snapshot_ended(peer_id);
    }
}

/// The follower's side.
impl<L: RaftLog> Peer<L> {
    /// Takes the files of a snapshot whose `MsgSnapshot` is stepped next. Fails if they do not
    /// match the message.
    pub(crate) fn expect_snapshot(
        &mut self,
        snapshot: &Snapshot,
        files: SnapshotFiles,
    ) -> Result<()> {
        self.incoming_snapshot
            .receive(&self.group.facts(), snapshot, files)
    }

    /// Returns the region metadata of a received snapshot that is about to be restored.
    pub(crate) fn incoming_region(&self) -> Option<&Region> {
        self.incoming_snapshot.region()
    }

    /// Returns whether a snapshot is being restored. raft-rs must not be stepped meanwhile, because
    /// its `Ready` is open.
    pub(crate) fn is_restoring(&self) -> bool {
        self.incoming_snapshot.is_restoring()
    }

    /// Returns whether the peer can accept a snapshot: no earlier one is pending.
    pub(crate) fn takes_snapshot(&self) -> bool {
        !self.is_restoring() && !self.group.has_pending_snapshot() && !self.is_quarantined()
    }

    pub(super) fn request_snapshot(&mut self) {
        if self.takes_snapshot() {
            self.group.request_snapshot();
        }
    }

    /// Starts to restore the snapshot in `ready`, and resets what belongs to the replaced data.
    pub(super) fn begin_restore(&mut self, received: Received, ready: Ready, output: &mut Output) {
        self.compaction = Default::default();
        self.compaction.appended(ready.entries());
        self.consistency = Default::default();
        self.merge_preparation = Default::default();
        self.merge_source = Default::default();
        self.merge_target = Default::default();
        self.unapplied.end_ingest_stall();
        self.unapplied.forget_logged();
        if stops_stale_reads() {
            self.group.revoke_applied_index();
        }

        let facts = self.group.facts();
        self.follower_reads
            .reject_all(&facts, "the replica is restoring a snapshot");

        let hard_state = self.log_writes.take_hard_state_for_restore();
        let dir = self.group.context().restore_dir(facts.region_id());
        let incoming = &mut self.incoming_snapshot;
        let restore = incoming.begin_restore(&facts, received, ready, hard_state, dir);
        output.restores.push(restore);
    }

    /// Completes the suspended `Ready` after the snapshot is restored.
    pub(crate) fn restored(&mut self) {
        let mut round = self.incoming_snapshot.end_restore();
        self.group.restart_after_snapshot(round.at, round.restore);
        self.proposals.skip_to(round.at.index);

        let persisted = Persisted {
            ready_number: round.ready.number(),
            messages: self.wrap_all(round.ready.take_persisted_messages()),
        };
        self.unapplied
            .count_appended(&self.group.facts(), &round.entries);
        self.group.append(round.ready, &round.entries);
        self.persisted(persisted);

        // An election can begin before the next round. raft-rs then reads the entries after its
        // applied index, and panics if the snapshot has replaced them.
        self.group.advance_apply();
    }
}

/// Returns true, except in the mutant with which the simulator proves its check.
fn stops_stale_reads() -> bool {
    fail::fail_point!("raftstore_stale_read_during_restore", |_| false);
    true
}

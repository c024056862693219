//! Routes what finds a damaged replica and what follows: consistency checks, corrupt SSTs, the
//! quarantine and unsafe recovery.

use kvproto_messages::metapb;
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::command::Rejection;
use crate::old_copy::LOST_WRITES;
use crate::output::Output;
use crate::peer::consistency::Check;
use crate::peer::corrupt_data::Response;
use crate::peer::group::CommitBroadcast;
use crate::peer::recovery::{self, Condition};
use crate::peer::wire::commands;
use crate::peer::{ConsistencyReply, Notice, Peer, ReplicaReport, message_check};
use crate::term_history::TermHistory;

/// Consistency checks.
impl<L: RaftLog> Peer<L> {
    /// Starts a check. Every replica passes `context` to its hasher.
    pub(crate) fn check_consistency(
        &mut self,
        context: &[u8],
        reply: ConsistencyReply,
        now: Instant,
    ) {
        let facts = self.group.facts();
        if let Err(error) = self.consistency.admit(&facts) {
            return reply(Err(error));
        }

        let command = commands::compute_hash(&facts, context);
        let Some(at) = self.propose(&command, Vec::new(), now) else {
            return reply(Err(self.group.facts().no_leader()));
        };

        // The followers should apply the entry now, not after the next write.
        self.group.set_commit_broadcast(CommitBroadcast::AtOnce);
        self.consistency.begin_check(at.index, reply);
    }

    /// Returns the index and context for which the data in the engine must be hashed now.
    pub(crate) fn take_hash_request(&mut self) -> Option<(u64, Vec<u8>)> {
        let applied = self.group.apply().applied();

        self.consistency.take_hash_request(applied.index)
    }

    /// Takes the hash of this replica.
    pub(crate) fn hashed(&mut self, index: u64, hash: Option<u32>, now: Instant) {
        if !self.is_restoring() && self.consistency.set_own_hash(index, hash) {
            let facts = self.group.facts();
            self.consistency.report_own_hash(&facts, &mut self.outbox);
            self.finish_check_if_complete(now);
            self.quarantine_if_diverged();
        }
    }

    pub(super) fn finish_check_if_complete(&mut self, now: Instant) {
        let facts = self.group.facts();

        if self.consistency.is_complete(&facts, &self.membership)
            && let Some(check) = self.take_consistency_check()
            && let Some(verification) = check.finish(&self.group.facts())
        {
            self.propose(&verification, Vec::new(), now);
        }
    }

    pub(super) fn abort_consistency_check(&mut self, error: &Rejection) {
        if let Some(check) = self.take_consistency_check() {
            check.abort(error);
        }
    }

    fn take_consistency_check(&mut self) -> Option<Check> {
        let check = self.consistency.take_check()?;

        if !self.proposals.is_changing_range() {
            self.group.set_commit_broadcast(CommitBroadcast::Deferred);
        }
        Some(check)
    }

    pub(super) fn quarantine_if_diverged(&mut self) {
        if let Some(what) = self.consistency.divergence() {
            self.quarantine(what);
            self.quarantine.set_diverged();
        }
    }
}

/// Corrupt SSTs.
impl<L: RaftLog> Peer<L> {
    /// Reports that this replica overlaps a corrupt SST. The store calls it at every tick.
    pub(crate) fn report_corrupt_data(&mut self, now: Instant) {
        if !self.is_quarantined() && self.is_initialized() {
            self.notify_known_peers(Notice::CorruptData);
            self.receive_corruption_report(&self.me().clone(), now);
        }
    }

    pub(super) fn receive_corruption_report(&mut self, from: &metapb::Peer, now: Instant) {
        let facts = self.group.facts();
        let peer_id = from.get_id();

        let corrupt_data = &mut self.corrupt_data;
        match corrupt_data.receive_report(&facts, &self.membership, peer_id, now) {
            Response::Wait => {}
            // If the transfer is rejected, the next tick tries again.
            Response::TransferLeader(transferee) => drop(self.transfer_leader(transferee)),
            Response::BroadcastHeartbeat => self.group.broadcast_heartbeat(),
            Response::GrantQuarantine if peer_id == facts.peer_id() => {
                self.receive_quarantine_grant(peer_id, now);
            }
            Response::GrantQuarantine => {
                self.outbox.notify(&facts, from, Notice::QuarantineGranted)
            }
        }
    }

    pub(super) fn receive_quarantine_grant(&mut self, sender_id: u64, now: Instant) {
        let facts = self.group.facts();
        let is_valid = self.corrupt_data.accepts_grant(&facts, sender_id, now);

        // A restore cannot be interrupted. The leader grants the quarantine again afterwards.
        if is_valid && self.incoming_region().is_none() {
            self.quarantine("its range overlaps a corrupt SST".to_owned());
        }
    }
}

/// The quarantine.
impl<L: RaftLog> Peer<L> {
    /// Returns whether the peer is corrupt and waits to be replaced.
    pub fn is_quarantined(&self) -> bool {
        self.quarantine.is_active()
    }

    /// Stops the peer at once. The next round reports it.
    pub(crate) fn quarantine(&mut self, what: String) {
        if self.quarantine.begin(what) {
            self.fail_pending_requests();
            self.group.step_down();
            self.end_leader_work();
            self.outbox = Default::default();
            self.incoming_snapshot = Default::default();
        }
    }

    /// Returns the commit index, if the `history` of another replica lacks the entry there.
    pub(crate) fn commit_missing_from(&self, history: &TermHistory) -> Option<u64> {
        // The commit index of a stopped peer proves nothing: a fenced one commits without a quorum.
        if self.is_stopped() {
            return None;
        }

        message_check::history_conflict(self.group.raft(), history)
    }

    /// Stops the peer and keeps its data, because the leader lacks its committed entry `index`.
    pub(crate) fn quarantine_for_lost_writes(&mut self, index: u64) {
        self.quarantine(format!(
            "{LOST_WRITES}: the leader lacks committed entry {index}, so this replica is kept; \
             another store may have been restored from an old copy"
        ));
        self.quarantine.set_lost_writes();
    }

    /// Returns whether the peer has found since its start that the leader lacks committed entries.
    pub(crate) fn has_lost_writes(&self) -> bool {
        self.quarantine.has_lost_writes()
    }

    /// Returns whether the quarantine must be persisted now: no apply task would overwrite it.
    pub(crate) fn needs_quarantine_mark(&self) -> bool {
        self.quarantine.needs_mark() && !self.is_applying()
    }

    pub(crate) fn quarantine_marked(&mut self) {
        self.quarantine.marked();
    }

    pub(super) fn report_quarantine(&mut self, output: &mut Output) {
        if let Some(event) = self.quarantine.take_report(self.region().get_id()) {
            output.events.push(event);
            self.release_followers(output);

            // Once this peer is removed, the others respond with a tombstone message.
            self.notify_known_peers(Notice::Quarantined);
        }
    }
}

/// Unsafe recovery.
impl<L: RaftLog> Peer<L> {
    pub(crate) fn is_fenced(&self) -> bool {
        self.role.is_fenced()
    }

    pub(crate) fn fence(&mut self, now: Instant) {
        self.step_down(now);
        self.role.fence();
        self.group.revoke_applied_index();

        let reason = "an unsafe recovery is in progress";
        self.follower_reads.reject_all(&self.group.facts(), reason);
    }

    /// Commits the log of a fenced peer without a quorum. Any of its entries may have been
    /// acknowledged to a client.
    pub(crate) fn commit_log(&mut self) {
        if self.is_fenced() && !self.is_paused() {
            self.group.commit_recoverable();
        }
    }

    pub(crate) fn replica_report(&self) -> ReplicaReport {
        let condition = Condition {
            is_quarantined: self.is_quarantined(),
            is_fenced: self.is_fenced(),
            has_given_up_log: self.has_given_up_log(),
        };

        recovery::report(&self.group, condition)
    }
}

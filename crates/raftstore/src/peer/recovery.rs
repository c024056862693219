//! A peer's part of an unsafe recovery, after its region has lost its quorum for good.
//!
//! A fenced peer ignores all Raft messages and never campaigns, so its log stays as PD has seen it.
//! The fence is not persisted: PD sees that it is gone after a restart, and sets it again.

use kvproto::eraftpb::{ConfChange, ConfChangeType, ConfChangeV2, Entry, EntryType};
use kvproto::metapb::Region;
use protobuf::Message as _;
use raft::{GetEntriesContext, Storage as _};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;

/// The state of a replica, from which PD plans a recovery.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ReplicaReport {
    /// The region as of the applied index. It has no peers if the replica has no data.
    pub region: Region,
    /// The term and the index of the last log entry.
    pub last_entry: (u64, u64),
    /// Whether the peer is a leader that serves.
    pub is_leader: bool,
    /// Whether the peer is corrupt.
    pub is_quarantined: bool,
    /// Whether the peer is fenced.
    pub is_fenced: bool,
    /// For a fenced peer, whether it has entries that a recovery would still apply. For any other,
    /// whether it has a committed entry that it cannot apply, and so waits for a snapshot.
    pub has_unapplied: bool,
}

impl<L: RaftLog> Peer<L> {
    pub(crate) fn replica_report(&self) -> ReplicaReport {
        // An election compares whole logs, but a recovery gets only what the peer can apply.
        let last = if self.is_fenced() && self.has_given_up_log() {
            self.apply.applied()
        } else {
            self.raft.store().last()
        };

        let has_unapplied = if self.is_quarantined() {
            false
        } else if self.is_fenced() {
            !self.has_given_up_log() && self.last_recoverable() > self.applied().0
        } else {
            self.has_given_up_log()
        };

        ReplicaReport {
            region: self.region().clone(),
            last_entry: (last.term, last.index),
            is_leader: self.has_own_entry_applied(),
            is_quarantined: self.is_quarantined(),
            is_fenced: self.is_fenced(),
            has_unapplied,
        }
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.role.is_fenced
    }

    pub(crate) fn fence(&mut self, now: Instant) {
        self.step_down(now);
        self.role.is_fenced = true;
        self.reads.applied.revoke();
        let error = self.not_ready("an unsafe recovery is in progress");
        self.reads.on_follower.reject_all(&error);
    }

    /// Commits the log of a fenced peer without a quorum. Any of its entries may have been
    /// acknowledged to a client.
    pub(crate) fn commit_log(&mut self) {
        if self.is_fenced() && !self.is_paused() {
            let index = self.last_recoverable();
            let log = &mut self.raft.raft.raft_log;
            log.commit_to(index.min(log.persisted));
        }
    }

    /// Returns the index up to which a recovery applies the log. It stops before an unreadable
    /// entry, and before the removal of this peer, which would delete the data.
    fn last_recoverable(&self) -> u64 {
        let (log, mut index) = (self.raft.store(), self.raft.raft.raft_log.committed);
        fail::fail_point!("raftstore_recovery_drops_log_tail", |_| index);
        while index < log.last().index {
            let context = GetEntriesContext::empty(false);
            let next = log.entries(index + 1, index + 2, None, context);
            match next.as_deref() {
                Ok([entry]) if !removes(entry, self.me.get_id()) => index += 1,
                _ => break,
            }
        }
        index
    }
}

fn removes(entry: &Entry, peer_id: u64) -> bool {
    let is_removal = |kind, id| kind == ConfChangeType::RemoveNode && id == peer_id;
    match entry.get_entry_type() {
        EntryType::EntryNormal => false,
        EntryType::EntryConfChange => ConfChange::parse_from_bytes(&entry.data)
            .is_ok_and(|it| is_removal(it.get_change_type(), it.node_id)),
        EntryType::EntryConfChangeV2 => {
            ConfChangeV2::parse_from_bytes(&entry.data).is_ok_and(|all| {
                let mut changes = all.changes.iter();
                changes.any(|it| is_removal(it.get_change_type(), it.node_id))
            })
        }
    }
}

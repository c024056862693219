//! A peer's part of an unsafe recovery, after its region has lost its quorum for good.
//!
//! A fenced peer ignores all Raft messages and never campaigns, so its log stays as PD has seen it.
//! The fence is not persisted: PD sees that it is gone after a restart, and sets it again.

use kvproto_messages::eraftpb::{ConfChange, ConfChangeType, ConfChangeV2, Entry, EntryType};
use kvproto_messages::metapb::Region;
use protobuf::Message as _;
use raft_log_engine::RaftLog;

use super::RaftGroup;

/// The state of a replica, from which PD plans a recovery.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaReport {
    /// The region as of the applied index. It has no peers if the replica has no data.
    pub region: Region,
    /// The term and the index of the last log entry. A quarantined peer reports term 0 and its
    /// applied index.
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

/// What keeps a replica from working.
#[derive(Clone, Copy)]
pub(super) struct Condition {
    pub(super) is_quarantined: bool,
    pub(super) is_fenced: bool,
    pub(super) has_given_up_log: bool,
}

pub(super) fn report<L: RaftLog>(group: &RaftGroup<L>, condition: Condition) -> ReplicaReport {
    let facts = group.facts();

    // An election compares whole logs, but a recovery gets only what the peer can apply.
    let last = match condition.is_fenced && condition.has_given_up_log {
        true => facts.applied,
        false => group.log().last(),
    };

    let has_unapplied = if condition.is_quarantined {
        false
    } else if condition.is_fenced {
        !condition.has_given_up_log && group.last_recoverable_index() > facts.applied.index
    } else {
        condition.has_given_up_log
    };

    ReplicaReport {
        region: facts.region.clone(),
        last_entry: (last.term, last.index),
        is_leader: facts.has_own_entry_applied(),
        is_quarantined: condition.is_quarantined,
        is_fenced: condition.is_fenced,
        has_unapplied,
    }
}

/// Returns whether `entry` is a conf change that removes a peer.
pub(super) fn removes_peer(entry: &Entry, peer_id: u64) -> bool {
    let is_removal = |kind, id| kind == ConfChangeType::RemoveNode && id == peer_id;

    match entry.get_entry_type() {
        EntryType::EntryNormal => false,
        EntryType::EntryConfChange => ConfChange::parse_from_bytes(&entry.data)
            .is_ok_and(|change| is_removal(change.get_change_type(), change.node_id)),
        EntryType::EntryConfChangeV2 => {
            let joint = ConfChangeV2::parse_from_bytes(&entry.data).unwrap_or_default();
            let mut changes = joint.changes.iter();

            changes.any(|change| is_removal(change.get_change_type(), change.node_id))
        }
    }
}

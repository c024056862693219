//! The Raft status of a peer, for diagnostics and for PD.

use kvproto_messages::eraftpb::HardState;
use kvproto_messages::metapb;
use kvproto_messages::pdpb::{PeerStats, RegionHeartbeatRequest};
use kvproto_messages::raft_serverpb::RaftApplyState;
use raft::{ProgressState, StateRole};

use super::membership::QuorumPace;
use super::{Facts, Membership};

/// The Raft status of one peer.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerStatus {
    /// The peer's id.
    pub peer_id: u64,
    /// `Leader`, `Follower`, `Candidate` or `PreCandidate`.
    pub role: &'static str,
    /// The leader's id; 0 when none is known.
    pub leader_id: u64,
    /// The term, the vote and the commit index.
    pub hard_state: HardState,
    /// The applied index and the truncated state.
    pub apply_state: RaftApplyState,
    /// The first and the last log index.
    pub log: (u64, u64),
    /// The replication progress of each peer. Empty unless this peer is the leader.
    pub members: Vec<MemberStatus>,
    /// The peers that wait for a snapshot. Empty unless this peer is the leader.
    pub pending: Vec<metapb::Peer>,
    /// The peers that have not responded for long. Empty unless this peer is the leader.
    pub down: Vec<PeerStats>,
    /// Whether this peer is the leader, and its quorum has lately been slow to respond. Always
    /// false without [`Config::adapts_election_timeout`](crate::Config::adapts_election_timeout).
    pub has_slow_quorum: bool,
}

/// The replication progress of a peer, as its leader tracks it.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberStatus {
    /// The peer's id.
    pub peer_id: u64,
    /// Whether the peer is a voter.
    pub votes: bool,
    /// The match index: the last entry known to be replicated to the peer.
    pub matched: u64,
    /// The index of the next entry to send.
    pub next: u64,
    /// `Replicate` in normal operation, `Probe` while the leader searches for the match index, or
    /// `Snapshot`.
    pub state: &'static str,
    /// Whether replication is paused until the peer responds.
    pub paused: bool,
    /// The index of the snapshot in flight to the peer; 0 if there is none.
    pub snapshot: u64,
    /// Whether the peer has responded within an election timeout.
    pub active: bool,
}

/// How far the replicas of a region are, as its leader tracks them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderProgress {
    /// The region's id.
    pub region_id: u64,
    /// The commit index.
    pub committed: u64,
    /// All replicas, including the leader.
    pub replicas: Vec<ReplicaProgress>,
}

/// How far one replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The replica's store.
    pub store_id: u64,
    /// The replica's role.
    pub role: metapb::PeerRole,
    /// The match index.
    pub matched: u64,
    /// Whether the replica or its store has stopped responding.
    pub is_down: bool,
    /// Whether the replica has reported that it is slow to apply committed entries.
    pub has_apply_lag: bool,
}

/// Returns the progress of the replicas, or `None` unless the peer is a leader that serves.
pub(super) fn leader_progress(
    facts: &Facts<'_>,
    membership: &Membership,
) -> Option<LeaderProgress> {
    if !facts.has_own_entry_applied() {
        return None;
    }

    let replicas = facts.region.get_peers().iter().map(|member| {
        let peer_id = member.get_id();
        ReplicaProgress {
            store_id: member.get_store_id(),
            role: member.get_role(),
            matched: facts.match_index(peer_id).unwrap_or(0),
            is_down: membership.is_down(facts, peer_id),
            has_apply_lag: membership.has_apply_lag(peer_id),
        }
    });

    Some(LeaderProgress {
        region_id: facts.region_id(),
        committed: facts.commit_index,
        replicas: replicas.collect(),
    })
}

/// Returns the region heartbeat for PD, or `None` unless the peer is the leader.
pub(super) fn region_heartbeat(
    facts: &Facts<'_>,
    membership: &Membership,
) -> Option<RegionHeartbeatRequest> {
    if !facts.is_leader() {
        return None;
    }

    let mut heartbeat = RegionHeartbeatRequest::default();
    heartbeat.set_region(facts.region.clone());
    heartbeat.set_leader(facts.me.clone());
    heartbeat.set_term(facts.term);
    heartbeat.set_down_peers(membership.down_peers(facts).into());
    heartbeat.set_pending_peers(facts.pending_peers().cloned().collect());
    Some(heartbeat)
}

pub(super) fn peer_status(
    facts: &Facts<'_>,
    membership: &Membership,
    hard_state: HardState,
    apply_state: RaftApplyState,
) -> PeerStatus {
    let heartbeat = region_heartbeat(facts, membership).unwrap_or_default();

    PeerStatus {
        peer_id: facts.peer_id(),
        role: match facts.role {
            StateRole::Leader => "Leader",
            StateRole::Follower => "Follower",
            StateRole::Candidate => "Candidate",
            StateRole::PreCandidate => "PreCandidate",
        },
        leader_id: facts.leader_id,
        hard_state,
        apply_state,
        log: (facts.truncated_index + 1, facts.appended_index),
        members: member_statuses(facts),
        pending: heartbeat.get_pending_peers().to_vec(),
        down: heartbeat.get_down_peers().to_vec(),
        has_slow_quorum: facts.is_leader() && membership.quorum_pace() == QuorumPace::Slow,
    }
}

fn member_statuses(facts: &Facts<'_>) -> Vec<MemberStatus> {
    if !facts.is_leader() {
        return Vec::new();
    }

    let voters = facts.progress.conf().voters();
    let statuses = facts.progress.iter().map(|(id, progress)| MemberStatus {
        peer_id: *id,
        votes: voters.contains(*id),
        matched: progress.matched,
        next: progress.next_idx,
        state: match progress.state {
            ProgressState::Probe => "Probe",
            ProgressState::Replicate => "Replicate",
            ProgressState::Snapshot => "Snapshot",
        },
        paused: progress.paused,
        snapshot: progress.pending_snapshot,
        active: progress.recent_active,
    });

    let mut statuses: Vec<_> = statuses.collect();
    statuses.sort_by_key(|status| status.peer_id);
    statuses
}

//! The Raft status of a peer, for diagnostics and for the leader checks of other stores.

use kvproto::eraftpb::HardState;
use kvproto::kvrpcpb::LeaderInfo;
use kvproto::metapb;
use kvproto::pdpb::PeerStats;
use kvproto::raft_serverpb::RaftApplyState;
use raft::{ProgressState, StateRole};
use raft_log_engine::RaftLog;

use super::Peer;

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
#[non_exhaustive]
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
#[non_exhaustive]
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

impl<L: RaftLog> Peer<L> {
    /// Returns the progress of the replicas, or `None` unless this peer is a leader that serves.
    pub fn progress(&self) -> Option<LeaderProgress> {
        let raft = &self.raft.raft;
        let replica = |peer: &metapb::Peer| {
            let id = peer.get_id();
            ReplicaProgress {
                store_id: peer.get_store_id(),
                role: peer.get_role(),
                matched: raft.prs().get(id).map_or(0, |it| it.matched),
                is_down: id != raft.id && (self.is_silent(id) || self.is_on_silent_store(id)),
                has_apply_lag: self.membership.stalls.has_apply_lag(id),
            }
        };
        self.has_own_entry_applied().then(|| LeaderProgress {
            region_id: self.region().get_id(),
            committed: raft.raft_log.committed,
            replicas: self.region().get_peers().iter().map(replica).collect(),
        })
    }

    /// Returns the peer's Raft status.
    pub fn status(&self) -> PeerStatus {
        let raft = &self.raft.raft;
        let mut members = Vec::new();
        if self.is_leader() {
            let voters = raft.prs().conf().voters();
            members.extend(raft.prs().iter().map(|(id, progress)| MemberStatus {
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
            }));
            members.sort_by_key(|member| member.peer_id);
        }
        let heartbeat = self.region_heartbeat().unwrap_or_default();
        PeerStatus {
            peer_id: self.me.get_id(),
            role: match raft.state {
                StateRole::Leader => "Leader",
                StateRole::Follower => "Follower",
                StateRole::Candidate => "Candidate",
                StateRole::PreCandidate => "PreCandidate",
            },
            leader_id: raft.leader_id,
            hard_state: raft.hard_state(),
            apply_state: self.apply.progress().clone(),
            log: self.log_span(),
            members,
            pending: heartbeat.get_pending_peers().to_vec(),
            down: heartbeat.get_down_peers().to_vec(),
        }
    }

    /// Returns whether another store's `leader` matches the local leader, term and region epoch.
    pub fn agrees_on(&self, leader: &LeaderInfo) -> bool {
        self.raft.raft.leader_id == leader.get_peer_id()
            && self.term() == leader.get_term()
            && self.region().get_region_epoch() == leader.get_region_epoch()
    }
}

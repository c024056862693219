//! An operator step: the change that it requests, and how a region heartbeat shows that it is done.
//!
//! Sending a step proves nothing. A step is done when the leader reports that the intended peer has
//! the intended role and is not pending. Peers are identified by id, so another peer created on the
//! same store is not mistaken for it.

use std::fmt::{Display, Formatter, Result as FmtResult};
use std::time::Duration;

use crate::cluster::{Region, Role};

/// A peer's store and id. The id is 0 until it has been assigned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PeerRef {
    /// The store that holds the peer.
    pub store_id: u64,
    /// The peer id.
    pub peer_id: u64,
}

/// One change that a region's leader is asked to make.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Adds a learner on a store.
    AddLearner(PeerRef),
    /// Promotes a learner to voter.
    Promote(PeerRef),
    /// Demotes a voter to learner.
    Demote(PeerRef),
    /// Changes several voters at once. Until the joint state is left, both the old and the new
    /// quorum must agree.
    EnterJoint {
        /// The learners to promote.
        promote: Vec<PeerRef>,
        /// The voters to demote.
        demote: Vec<PeerRef>,
    },
    /// Leaves the joint state.
    LeaveJoint,
    /// Removes a learner.
    RemovePeer(PeerRef),
    /// Transfers the leadership.
    TransferLeader(PeerRef),
    /// Splits the region at these keys, which are encoded like its boundaries. Without keys, splits
    /// it in half.
    Split(Vec<Vec<u8>>),
    /// Merges the region into the region with this id.
    MergeInto(u64),
    /// Waits for the region with this id to be merged into this one. Nothing is sent.
    AwaitMerge(u64),
}

/// The progress of a step according to the latest region heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// The heartbeat shows the step's effect.
    Done,
    /// The step must be sent to the leader.
    Todo,
    /// The step is in progress or cannot start yet. Nothing needs to be sent.
    Waits,
    /// The region was changed concurrently and the step no longer applies, for the given reason.
    Changed(&'static str),
}

impl Step {
    /// Returns the step's progress for the reported `region`. `version` is the region's epoch
    /// version when the operator started.
    pub fn progress(&self, region: &Region, version: u64) -> Progress {
        match self {
            Step::AddLearner(new) => match region.on_store(new.store_id) {
                None => Progress::Todo,
                Some(peer) if peer.id != new.peer_id => {
                    Progress::Changed("another peer is on that store")
                }
                Some(peer) if region.is_healthy(peer.id) => Progress::Done,
                Some(_) => Progress::Waits,
            },
            Step::Promote(peer) => match role(region, *peer) {
                None => Progress::Changed("the learner is gone"),
                Some(Role::Voter) => Progress::Done,
                Some(Role::Learner) if region.is_healthy(peer.peer_id) => Progress::Todo,
                Some(Role::Learner) => Progress::Waits,
                Some(_) => Progress::Changed("the region is in an unexpected joint state"),
            },
            Step::Demote(peer) => match role(region, *peer) {
                None => Progress::Changed("the voter is gone"),
                Some(Role::Learner) => Progress::Done,
                Some(Role::Voter) if region.leader == Some(peer.peer_id) => {
                    Progress::Changed("the voter is the leader")
                }
                Some(Role::Voter) => Progress::Todo,
                Some(_) => Progress::Changed("the region is in an unexpected joint state"),
            },
            Step::EnterJoint { promote, demote } => entering(region, promote, demote),
            Step::LeaveJoint if !region.is_joint() => Progress::Done,
            Step::LeaveJoint => match region.leading() {
                Some(leader) if leader.role == Role::DemotingVoter => {
                    Progress::Changed("the leader would be demoted")
                }
                _ => Progress::Todo,
            },
            Step::RemovePeer(peer) => match region.peer(peer.peer_id) {
                None => Progress::Done,
                Some(found) if found.role != Role::Learner => {
                    Progress::Changed("the peer is a voter")
                }
                Some(_) => Progress::Todo,
            },
            Step::TransferLeader(peer) => match role(region, *peer) {
                _ if region.leader == Some(peer.peer_id) => Progress::Done,
                None => Progress::Changed("the next leader is gone"),
                // The leader would reject the transfer, or block writes for a peer that cannot take
                // over.
                Some(Role::Voter | Role::IncomingVoter) if !region.is_healthy(peer.peer_id) => {
                    Progress::Waits
                }
                Some(Role::Voter | Role::IncomingVoter) => Progress::Todo,
                Some(_) => Progress::Changed("the next leader is not a voter"),
            },
            Step::Split(_) | Step::AwaitMerge(_) if region.version > version => Progress::Done,
            Step::Split(_) => Progress::Todo,
            Step::AwaitMerge(_) => Progress::Waits,
            // `PrepareMerge` and `RollbackMerge` each increase the version. A merged region sends
            // no heartbeat any more.
            Step::MergeInto(_) => match region.version.saturating_sub(version) {
                0 => Progress::Todo,
                1 => Progress::Waits,
                _ => Progress::Changed("the merge was rolled back"),
            },
        }
    }

    /// Returns by how much the step increases the region's `conf_ver`. The increase for leaving a
    /// joint state is counted for the step that enters it.
    pub(crate) fn conf_changes(&self) -> u64 {
        match self {
            Step::AddLearner(_)
            | Step::Promote(_)
            | Step::Demote(_)
            | Step::RemovePeer(_)
            | Step::MergeInto(_) => 1,
            Step::EnterJoint { promote, demote } => 2 * (promote.len() + demote.len()) as u64,
            Step::LeaveJoint | Step::TransferLeader(_) | Step::Split(_) | Step::AwaitMerge(_) => 0,
        }
    }

    /// Returns the timeout of the step for a region of this size.
    pub fn time_limit(&self, size_mib: u64) -> Duration {
        // A healthy leader sends a region heartbeat at least once a minute.
        let quick = Duration::from_secs(60).max(Duration::from_millis(600) * clamped(size_mib));
        match self {
            Step::AddLearner(_) => {
                Duration::from_secs(600).max(Duration::from_secs(6) * clamped(size_mib))
            }
            Step::EnterJoint { promote, demote } => {
                quick * clamped((promote.len() + demote.len() + 1) as u64)
            }
            Step::LeaveJoint => quick * 3,
            // It ends with the operator of the source.
            Step::AwaitMerge(_) => Duration::from_secs(24 * 3600),
            _ => quick,
        }
    }

    /// Returns the interval after which the step is resent. Fast steps are resent sooner.
    pub(crate) fn repeat_after(&self) -> Duration {
        match self {
            Step::AddLearner(_) | Step::RemovePeer(_) | Step::Split(_) => Duration::from_secs(5),
            _ => Duration::from_secs(2),
        }
    }

    /// Returns all peers that the step refers to.
    pub(crate) fn peers_mut(&mut self) -> Vec<&mut PeerRef> {
        match self {
            Step::AddLearner(peer)
            | Step::Promote(peer)
            | Step::Demote(peer)
            | Step::RemovePeer(peer)
            | Step::TransferLeader(peer) => vec![peer],
            Step::EnterJoint { promote, demote } => promote.iter_mut().chain(demote).collect(),
            Step::LeaveJoint | Step::Split(_) | Step::MergeInto(_) | Step::AwaitMerge(_) => {
                Vec::new()
            }
        }
    }
}

/// Caps a factor so that the timeout cannot overflow for an absurd size.
fn clamped(number: u64) -> u32 {
    number.min(1 << 20) as u32
}

fn role(region: &Region, peer: PeerRef) -> Option<Role> {
    region.peer(peer.peer_id).map(|peer| peer.role)
}

fn entering(region: &Region, promote: &[PeerRef], demote: &[PeerRef]) -> Progress {
    let all = |peers: &[PeerRef], wanted: Role| {
        let mut roles = peers.iter().map(|peer| role(region, *peer));
        roles.all(|role| role == Some(wanted))
    };
    if all(promote, Role::IncomingVoter) && all(demote, Role::DemotingVoter) {
        return Progress::Done;
    }
    // The joint state was entered and left between two heartbeats.
    if all(promote, Role::Voter) && all(demote, Role::Learner) {
        return Progress::Done;
    }
    if region.is_joint() {
        return Progress::Changed("the region is in an unexpected joint state");
    }
    if !all(promote, Role::Learner) || !all(demote, Role::Voter) {
        return Progress::Changed("the peers have other roles");
    }
    // A pending peer must not become necessary for a quorum.
    if promote.iter().all(|peer| region.is_healthy(peer.peer_id)) {
        Progress::Todo
    } else {
        Progress::Waits
    }
}

impl Display for PeerRef {
    fn fmt(&self, f: &mut Formatter<'_>) -> FmtResult {
        write!(f, "peer {} on store {}", self.peer_id, self.store_id)
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut Formatter<'_>) -> FmtResult {
        let list = |peers: &[PeerRef]| {
            let peers: Vec<String> = peers.iter().map(PeerRef::to_string).collect();
            peers.join(", ")
        };
        match self {
            Step::AddLearner(peer) => write!(f, "add learner {peer}"),
            Step::Promote(peer) => write!(f, "promote {peer}"),
            Step::Demote(peer) => write!(f, "demote {peer}"),
            Step::EnterJoint { promote, demote } => {
                write!(f, "enter joint state")?;
                for (verb, peers) in [("promote", promote), ("demote", demote)] {
                    if !peers.is_empty() {
                        write!(f, ", {verb} {}", list(peers))?;
                    }
                }
                Ok(())
            }
            Step::LeaveJoint => write!(f, "leave joint state"),
            Step::RemovePeer(peer) => write!(f, "remove {peer}"),
            Step::TransferLeader(peer) => write!(f, "transfer leader to {peer}"),
            Step::Split(keys) if keys.is_empty() => write!(f, "split in the middle"),
            Step::Split(keys) => write!(f, "split at {} keys", keys.len()),
            Step::MergeInto(target) => write!(f, "merge into region {target}"),
            Step::AwaitMerge(source) => write!(f, "wait for the merge of region {source}"),
        }
    }
}

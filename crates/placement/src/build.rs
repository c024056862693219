//! Builds the steps that change a region's current voters to the target voters.
//!
//! 1. New replicas are added first, as learners, and are promoted only once they have caught up.
//! 2. Voters change together, by joint consensus, in which both the old and the new quorum must
//!    agree. A single change needs no joint state.
//! 3. A leader that is to be removed first transfers its leadership to a voter that stays. Only if
//!    there is none, a new voter takes over within the joint state, because leaving it would demote
//!    the leader.
//! 4. A peer is demoted before it is removed, so no removal changes a quorum.
//!
//! The voters therefore always include those common to both sets, and one of the sets in full. If
//! joint consensus is disabled, voters change one at a time, each promotion before a demotion.

use std::collections::BTreeSet;

use crate::cluster::{Peer, Region, Role};
use crate::plan::Planner;
use crate::step::{PeerRef, Step};

impl From<&Peer> for PeerRef {
    fn from(peer: &Peer) -> PeerRef {
        PeerRef {
            store_id: peer.store_id,
            peer_id: peer.id,
        }
    }
}

/// Returns the steps after which exactly the peers on the stores of `goal` are voters, and the
/// former voters on other stores are removed. Returns `None` if the region is in a joint state, has
/// no leader, or would have no live quorum.
pub(crate) fn steps(
    planner: &Planner<'_>,
    region: &Region,
    goal: &BTreeSet<u64>,
) -> Option<Vec<Step>> {
    let leader = region.leading()?;
    if region.is_joint() || !keeps_quorum(planner, region, goal) {
        return None;
    }
    let (mut steps, mut promote) = (Vec::new(), Vec::new());
    for store_id in goal {
        match region.on_store(*store_id) {
            None => {
                let new = PeerRef {
                    store_id: *store_id,
                    peer_id: 0,
                };
                steps.push(Step::AddLearner(new));
                promote.push(new);
            }
            Some(peer) if peer.role == Role::Learner => promote.push(peer.into()),
            Some(_) => {}
        }
    }
    let leaving = region
        .voters()
        .filter(|peer| !goal.contains(&peer.store_id));
    let demote: Vec<PeerRef> = leaving.map(PeerRef::from).collect();
    let mut late_transfer = None;
    if !goal.contains(&leader.store_id) {
        match next_leader(planner, region, |peer| goal.contains(&peer.store_id)) {
            Some(next) => steps.push(Step::TransferLeader(next)),
            None => late_transfer = Some(Step::TransferLeader(*promote.first()?)),
        }
    }
    match (promote.as_slice(), demote.as_slice()) {
        ([], []) => {}
        ([one], []) => steps.push(Step::Promote(*one)),
        ([], [one]) => steps.push(Step::Demote(*one)),
        _ if !planner.view.settings.joint => {
            for index in 0..promote.len().max(demote.len()) {
                steps.extend(promote.get(index).copied().map(Step::Promote));
                steps.extend(late_transfer.take());
                steps.extend(demote.get(index).copied().map(Step::Demote));
            }
        }
        _ => {
            steps.push(Step::EnterJoint {
                promote,
                demote: demote.clone(),
            });
            steps.extend(late_transfer);
            steps.push(Step::LeaveJoint);
        }
    }
    steps.extend(demote.into_iter().map(Step::RemovePeer));
    Some(steps)
}

/// Returns the live, matching voter other than the leader whose store has the lowest leader score.
/// A voter on a store that must not have leaders, is leaving or is warming up is chosen only if
/// there is no other.
pub(crate) fn next_leader(
    planner: &Planner<'_>,
    region: &Region,
    matches: impl Fn(&Peer) -> bool,
) -> Option<PeerRef> {
    let view = planner.view;
    let candidates = region.peers.iter().filter(|peer| {
        peer.will_vote()
            && region.leader != Some(peer.id)
            && view.is_alive(region, peer)
            && matches(peer)
    });
    let score = |peer: &Peer| {
        let store = view.stores.get(&peer.store_id);
        store.map_or(f64::MAX, |store| planner.loads.leader_score(store, 0))
    };
    let avoided = |peer: &Peer| {
        let store = view.stores.get(&peer.store_id);
        store.map(|store| (!store.may_lead, view.is_leaving(store.id), store.warming_up))
    };
    let least = candidates.min_by(|one, other| {
        let by_eligibility = avoided(one).cmp(&avoided(other));
        by_eligibility.then(score(one).total_cmp(&score(other)))
    });
    least.map(PeerRef::from)
}

/// Returns whether a quorum of `goal` is live. New replicas count as live, because they are not
/// promoted before they are.
fn keeps_quorum(planner: &Planner<'_>, region: &Region, goal: &BTreeSet<u64>) -> bool {
    let live = goal.iter().filter(|store_id| {
        let peer = region.on_store(**store_id);
        peer.is_none_or(|peer| peer.role == Role::Learner || planner.view.is_alive(region, peer))
    });
    live.count() * 2 > goal.len()
}

//! Builds the steps that change a region's current peers to the target peers.
//!
//! 1. New replicas are added first, as learners, and are promoted only once they have caught up.
//! 2. Voters change together, by joint consensus, in which both the old and the new quorum must
//!    agree. A single change needs no joint state.
//! 3. A leader that is to be removed first transfers its leadership to a voter that stays. Only if
//!    there is none that the rules like as much, a new voter takes over within the joint state,
//!    because leaving it would demote the leader.
//! 4. A peer is demoted before it is removed, so no removal changes a quorum.
//!
//! The voters therefore always include those common to both sets, and one of the sets in full. If
//! joint consensus is disabled, voters change one at a time, each promotion before a demotion.

use std::collections::BTreeSet;

use crate::cluster::{Peer, Region, Role};
use crate::operator::Operator;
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
    let mut placed = region.clone();
    placed
        .peers
        .retain(|it| it.role == Role::Learner || goal.contains(&it.store_id));
    let promote = |placed, store_id: &u64| with_peer(&placed, *store_id, Role::Voter);
    steps_to(planner, region, &goal.iter().fold(placed, promote))
}

/// Like [`steps`], until the region has voters and learners on the same stores as `placed`.
pub(crate) fn steps_to(
    planner: &Planner<'_>,
    region: &Region,
    placed: &Region,
) -> Option<Vec<Step>> {
    let leader = region.leading()?;
    let goal: &BTreeSet<u64> = &placed.voters().map(|peer| peer.store_id).collect();
    if region.is_joint() || !keeps_quorum(planner, region, goal) {
        return None;
    }
    let (mut steps, mut promote) = (Vec::new(), Vec::new());
    let wanted: BTreeSet<u64> = placed.peers.iter().map(|peer| peer.store_id).collect();
    for store_id in wanted {
        let present = region.on_store(store_id);
        let new = PeerRef {
            store_id,
            peer_id: 0,
        };
        steps.extend(present.is_none().then_some(Step::AddLearner(new)));
        if goal.contains(&store_id) && present.is_none_or(|it| it.role == Role::Learner) {
            promote.push(present.map_or(new, PeerRef::from));
        }
    }
    let leaving = region
        .voters()
        .filter(|peer| !goal.contains(&peer.store_id));
    let demote: Vec<PeerRef> = leaving.map(PeerRef::from).collect();
    let mut late_transfer = None;
    if !goal.contains(&leader.store_id) {
        let penalty = |peer: &PeerRef| planner.leader_penalty(placed, peer.store_id);
        let is_barred = |peer: &PeerRef| !planner.view.may_lead(peer.store_id);
        let new = promote.iter().min_by_key(|it| (is_barred(it), penalty(it)));
        let is_beaten =
            |next: &PeerRef| new.is_some_and(|it| !is_barred(it) && penalty(it) < penalty(next));
        match next_leader(planner, region, |peer| goal.contains(&peer.store_id)) {
            Some(next) if !is_beaten(&next) => steps.push(Step::TransferLeader(next)),
            _ => late_transfer = Some(Step::TransferLeader(*new?)),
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
    let gone = region
        .peers
        .iter()
        .filter(|it| placed.on_store(it.store_id).is_none());
    steps.extend(gone.map(|peer| Step::RemovePeer(peer.into())));
    Some(steps)
}

/// Adds a last step to an operator if that is needed to end with the leader on this store.
pub(crate) fn end_with_leader(operator: &mut Operator, region: &Region, store_id: u64) {
    if operator.outcome(region).1 != Some(store_id) {
        // A new replica gets its id in `Operator::assign_ids`.
        let peer_id = region.on_store(store_id).map_or(0, |peer| peer.id);
        let next = PeerRef { store_id, peer_id };
        operator.steps.push(Step::TransferLeader(next));
    }
}

/// Returns the region with a peer of this role on a store. A new peer has an id that is not in use.
pub(crate) fn with_peer(region: &Region, store_id: u64, role: Role) -> Region {
    let mut region = region.clone();
    let id = u64::MAX - store_id;
    match region.peers.iter_mut().find(|it| it.store_id == store_id) {
        Some(peer) => peer.role = role,
        None => region.peers.push(Peer { id, store_id, role }),
    }
    region
}

pub(crate) fn without_peer(region: &Region, store_id: u64) -> Region {
    let mut region = region.clone();
    region.peers.retain(|peer| peer.store_id != store_id);
    region
}

/// Returns the region with a new peer on `to` in place of that on `from`.
pub(crate) fn moved(region: &Region, from: u64, to: u64) -> Region {
    let role = region.on_store(from).map_or(Role::Voter, |peer| peer.role);
    with_peer(&without_peer(region, from), to, role)
}

pub(crate) fn with_leader(region: &Region, store_id: u64) -> Region {
    Region {
        leader: region.on_store(store_id).map(|peer| peer.id),
        ..region.clone()
    }
}

/// Returns the live, matching voter other than the leader whose store has the lowest leader score.
/// A voter on a store that must not have leaders, is leaving, is disliked by the rules or is
/// warming up is chosen only if there is no other.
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
        let penalty = planner.leader_penalty(region, peer.store_id);
        store.map(|it| (!it.may_lead, view.is_leaving(it.id), penalty, it.warming_up))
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

//! The replica checker: finds the most urgent repair of one region. A region with placement
//! rules goes to the rule checker.
//!
//! In order of priority: leave a leftover joint state, which blocks all other conf changes; replace
//! corrupt replicas and those on down or offline stores; add missing replicas; remove extra ones;
//! and finally improve their isolation. Only a corrupt replica is removed to free its store for
//! another, because any other may be the last good one. A stuck replica counts as corrupt.
//!
//! While there are fewer stores than `max_replicas`, a region has an odd number of replicas. A
//! second replica alone would reduce availability: with 2 voters, the failure of either store stops
//! the region. A store that is left over gets a learner, so that it holds a copy.

use std::collections::BTreeSet;

use crate::build;
use crate::cluster::{ClusterView, Peer, Region, Role};
use crate::fit::stores_of;
use crate::index::RegionIndex;
use crate::location::{Choice, Locator};
use crate::operator::{Operator, Reason};
use crate::plan::Planner;
use crate::rule_checker::{self, RuleChecker};
use crate::step::{PeerRef, Step};

pub(crate) fn repair(planner: &Planner<'_>, region: &Region) -> Option<Operator> {
    region.leading()?;
    let is_lost = |peer: &Peer| loss(planner.view, region, peer).is_some();
    let is_urgent = region.is_joint() || region.peers.iter().any(is_lost);
    if planner.index.spans_rules(region) && !is_urgent {
        return None;
    }
    let reasons_and_steps = if region.is_joint() {
        leave_joint_state(planner, region)
    } else if let Some(rules) = planner.index.rules(planner.view, region) {
        RuleChecker::new(planner, region, &rules).repair()
    } else {
        replace_lost(planner, region)
            .or_else(|| make_up(planner, region))
            .or_else(|| add_spare_learner(planner, region))
            .or_else(|| remove_extra(planner, region))
            .or_else(|| remove_orphan(planner, region))
            .or_else(|| relocate(planner, region))
    };
    let (reason, steps) = reasons_and_steps?;
    Some(Operator::new(region, reason, steps))
}

/// Returns whether a region needs no repair until it changes, or until the settings or the lasting
/// properties of the stores do.
pub(crate) fn is_settled(view: &ClusterView, index: &RegionIndex, region: &Region) -> bool {
    if index.spans_rules(region) {
        return false;
    }
    if let Some(rules) = index.rules(view, region) {
        return rule_checker::is_settled(view, region, &rules);
    }
    let stays = |peer: &Peer| peer.role == Role::Voter && !view.is_lost(peer.store_id);
    region.peers.len() == view.settings.max_replicas
        && region.down.is_empty()
        && region.peers.iter().all(stays)
        && !Locator::for_settings(view).can_improve(region, &stores_of(&region.peers))
}

pub(crate) type Found = Option<(Reason, Vec<Step>)>;

fn is_on(planner: &Planner<'_>, reason: Reason) -> bool {
    !planner.view.settings.off.contains(&reason)
}

fn leave_joint_state(planner: &Planner<'_>, region: &Region) -> Found {
    let mut steps = Vec::new();
    if region.leading()?.role == Role::DemotingVoter {
        let next = build::next_leader(planner, region, |_| true);
        // Staying in the joint state is worse than a leader on a store that seems to be down.
        let any = || region.peers.iter().find(|peer| peer.will_vote());
        let next = next.or_else(|| any().map(PeerRef::from));
        steps.push(Step::TransferLeader(next?));
    }
    steps.push(Step::LeaveJoint);
    is_on(planner, Reason::LeaveJointState).then_some((Reason::LeaveJointState, steps))
}

/// Returns the reason for replacing this peer, if there is one.
pub(crate) fn loss(view: &ClusterView, region: &Region, peer: &Peer) -> Option<Reason> {
    if view.is_leaving(peer.store_id) {
        Some(Reason::ReplaceOffline)
    } else if region.down.contains(&peer.id) && view.is_dead(peer.store_id)
        || view.is_corrupt(region, peer.into())
    {
        Some(Reason::ReplaceDown)
    } else {
        None
    }
}

fn replace_lost(planner: &Planner<'_>, region: &Region) -> Found {
    let max_replicas = planner.view.settings.max_replicas;
    region.voters().find_map(|peer| {
        let reason = loss(planner.view, region, peer).filter(|reason| is_on(planner, *reason))?;
        let others = region.voters().filter(|other| other.id != peer.id);
        let mut goal: Vec<u64> = others.map(|other| other.store_id).collect();
        if goal.len() < max_replicas {
            let successor = more_stores(planner, region, &goal, 1);
            if successor.is_empty() && !planner.view.is_corrupt(region, peer.into()) {
                return None;
            }
            goal.extend(successor);
        }
        Some((reason, steps_to(planner, region, goal)?))
    })
}

fn make_up(planner: &Planner<'_>, region: &Region) -> Found {
    let voters = voting_stores(region);
    let max_replicas = planner.view.settings.max_replicas;
    if voters.len() >= max_replicas || !is_on(planner, Reason::MakeUp) {
        return None;
    }
    let mut found = more_stores(planner, region, &voters, max_replicas - voters.len());
    let possible = possible_replicas(voters.len() + found.len(), max_replicas);
    found.truncate(possible.saturating_sub(voters.len()));
    if found.is_empty() {
        return None;
    }
    let goal = voters.into_iter().chain(found).collect();
    Some((Reason::MakeUp, steps_to(planner, region, goal)?))
}

/// Adds a learner on the store that is left over while the region has fewer voters than it should.
fn add_spare_learner(planner: &Planner<'_>, region: &Region) -> Found {
    let voters = voting_stores(region);
    let is_due = voters.len() == region.peers.len()
        && voters.len() == planner.possible
        && voters.len() < planner.view.settings.max_replicas;
    if !is_due || !is_on(planner, Reason::MakeUp) {
        return None;
    }
    let Choice::Store(store_id) =
        Locator::for_settings(planner.view).choose(planner, region, &voters)
    else {
        return None;
    };
    let learner = PeerRef {
        store_id,
        peer_id: 0,
    };
    Some((Reason::MakeUp, vec![Step::AddLearner(learner)]))
}

fn remove_extra(planner: &Planner<'_>, region: &Region) -> Found {
    let view = planner.view;
    let voters = voting_stores(region);
    if voters.len() <= view.settings.max_replicas || !is_on(planner, Reason::RemoveExtra) {
        return None;
    }
    let without = |peer: &Peer| -> Vec<u64> {
        let others = voters.iter().copied();
        others.filter(|store| *store != peer.store_id).collect()
    };
    // Prefer removing a peer that is not live, then the one whose removal leaves the best
    // isolation, then a follower.
    let worst = region.voters().min_by_key(|peer| {
        let isolation = Locator::for_settings(view).isolation(&without(peer));
        (
            view.is_alive(region, peer),
            std::cmp::Reverse(isolation),
            region.leader == Some(peer.id),
        )
    })?;
    Some((
        Reason::RemoveExtra,
        steps_to(planner, region, without(worst))?,
    ))
}

/// Removes a learner left behind by a failed operator. The learner stays while a voter is
/// unhealthy or missing, because it may have to become one.
fn remove_orphan(planner: &Planner<'_>, region: &Region) -> Found {
    let view = planner.view;
    let is_sound = region
        .voters()
        .all(|peer| view.is_alive(region, peer) && loss(planner.view, region, peer).is_none());
    let mut learners = region.peers.iter().filter(|it| it.role == Role::Learner);
    let is_needed = voting_stores(region).len() < view.settings.max_replicas;
    let orphan = learners.find(|learner| {
        loss(planner.view, region, learner).is_some() || (is_sound && !is_needed)
    })?;
    let steps = vec![Step::RemovePeer(orphan.into())];
    is_on(planner, Reason::RemoveOrphan).then_some((Reason::RemoveOrphan, steps))
}

fn relocate(planner: &Planner<'_>, region: &Region) -> Found {
    if !is_on(planner, Reason::Relocate) || !planner.is_sound(region) {
        return None;
    }
    let locator = Locator::for_settings(planner.view);
    let (from, to) = locator.better_location(planner, region, &voting_stores(region))?;
    let goal = build::moved(region, from, to);
    Some((Reason::Relocate, build::steps_to(planner, region, &goal)?))
}

fn voting_stores(region: &Region) -> Vec<u64> {
    region.voters().map(|peer| peer.store_id).collect()
}

fn steps_to(planner: &Planner<'_>, region: &Region, goal: Vec<u64>) -> Option<Vec<Step>> {
    let goal: BTreeSet<u64> = goal.into_iter().collect();
    build::steps(planner, region, &goal)
}

/// Returns up to `count` stores for new voters next to those on `keep`, preferring stores that
/// already have a learner.
fn more_stores(planner: &Planner<'_>, region: &Region, keep: &[u64], count: usize) -> Vec<u64> {
    let learners = region.peers.iter().filter(|peer| {
        peer.role == Role::Learner
            && planner.view.is_alive(region, peer)
            && !planner.view.is_lost(peer.store_id)
    });
    let mut found: Vec<u64> = learners.map(|peer| peer.store_id).take(count).collect();
    while found.len() < count {
        let together: Vec<u64> = keep.iter().chain(&found).copied().collect();
        match Locator::for_settings(planner.view).choose(planner, region, &together) {
            Choice::Store(store_id) => found.push(store_id),
            Choice::Later | Choice::Nowhere => break,
        }
    }
    found
}

/// Returns the number of voters that a region can have on `stores` stores: `max_replicas` if there
/// are enough, otherwise the largest odd number that fits.
pub fn possible_replicas(stores: usize, max_replicas: usize) -> usize {
    if stores >= max_replicas {
        max_replicas
    } else {
        stores - usize::from(stores.is_multiple_of(2) && stores > 0)
    }
}

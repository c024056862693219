//! The rule checker: finds the next operator for a region that has placement rules.
//!
//! In order: transfer the leader to a peer that the rules prefer; add a missing peer, in place of
//! an orphan if there is one; promote or demote a peer; remove an orphan; improve the isolation.
//! Only a corrupt voter is removed before all rules for voters have their peers. So a rule that
//! cannot be met leaves the region as it is, and its explanation says why.

use crate::build::{self, with_leader, with_peer, without_peer};
use crate::cluster::{ClusterView, Peer, Region, Role, Store};
use crate::fit::{Fit, has_role, stores_of};
use crate::location::{self, Choice, Locator};
use crate::operator::Reason;
use crate::plan::Planner;
use crate::repair::{Found, loss};
use crate::rule::Rule;
use crate::step::Step;

pub(crate) struct RuleChecker<'a> {
    planner: &'a Planner<'a>,
    view: &'a ClusterView,
    region: &'a Region,
    rules: &'a [Rule],
    fit: Fit,
}

/// Like [`repair::is_settled`](crate::repair::is_settled).
pub(crate) fn is_settled(view: &ClusterView, region: &Region, rules: &[Rule]) -> bool {
    let fit = Fit::of(view, region, rules);
    let can_improve = |(rule, peers): (&Rule, &Vec<Peer>)| {
        Locator::for_rule(view, rule).can_improve(region, &stores_of(peers))
    };
    fit.is_exact(rules)
        && fit.leader_penalty() == 0
        && region.down.is_empty()
        && !region.peers.iter().any(|it| view.is_lost(it.store_id))
        && !rules.iter().zip(&fit.peers).any(can_improve)
}

/// Returns a store on which a new peer would take over the rule of another peer, so that this one
/// can serve the rule `at`. Also returns whether the new peer is a voter.
pub(crate) fn indirect_store(
    view: &ClusterView,
    (region, rules): (&Region, &[Rule]),
    (fit, at): (&Fit, usize),
    is_usable: impl Fn(&Store) -> bool,
) -> Option<(u64, bool)> {
    let others = fit.peers.iter().enumerate().filter(|(it, _)| *it != at);
    let others = others.flat_map(|(_, peers)| peers);
    let mut stores = others.filter_map(|peer| view.stores.get(&peer.store_id));
    stores.find(|store| rules[at].accepts(store))?;
    let free = view.stores.values();
    let mut free = free.filter(|it| location::has_room(view, region, it) && is_usable(it));
    free.find_map(|store| {
        let then = Fit::of(view, &with_peer(region, store.id, Role::Learner), rules);
        let mut by_rule = rules.iter().zip(&then.peers);
        let (rule, _) = by_rule.find(|(_, peers)| stores_of(peers).contains(&store.id))?;
        (then.assigned() > fit.assigned()).then_some((store.id, rule.votes()))
    })
}

impl<'a> RuleChecker<'a> {
    pub(crate) fn new(planner: &'a Planner<'a>, region: &'a Region, rules: &'a [Rule]) -> Self {
        RuleChecker {
            planner,
            view: planner.view,
            region,
            rules,
            fit: Fit::of(planner.view, region, rules),
        }
    }

    pub(crate) fn repair(&self) -> Found {
        self.fix_leader()
            .or_else(|| self.add_missing())
            .or_else(|| self.fix_role())
            .or_else(|| self.remove_orphan())
            .or_else(|| self.relocate())
    }

    fn by_rule(&self) -> impl Iterator<Item = (&Rule, &Vec<Peer>)> {
        self.rules.iter().zip(&self.fit.peers)
    }

    fn change_to(&self, reason: Reason, goal: &Region) -> Found {
        if self.view.settings.off.contains(&reason) {
            return None;
        }
        Some((reason, build::steps_to(self.planner, self.region, goal)?))
    }

    /// Returns whether the rules for voters have all their peers as voters, and each `is_good`.
    fn has_voters(&self, is_good: impl Fn(&Peer) -> bool) -> bool {
        let mut voting = self.by_rule().filter(|(rule, _)| rule.votes());
        voting.all(|(rule, peers)| {
            peers.len() == rule.count && peers.iter().all(|it| has_role(it, rule) && is_good(it))
        })
    }

    fn has_live_voters(&self) -> bool {
        self.has_voters(|peer| self.view.is_alive(self.region, peer))
    }

    fn fix_leader(&self) -> Found {
        let (view, penalty) = (self.view, self.fit.leader_penalty());
        if penalty == 0 || view.settings.off.contains(&Reason::FixLeader) {
            return None;
        }
        let is_better = |peer: &Peer| {
            let store = view.stores.get(&peer.store_id);
            let then = with_leader(self.region, peer.store_id);
            store.is_some_and(|it| it.may_lead && !it.warming_up)
                && Fit::of(view, &then, self.rules).leader_penalty() < penalty
        };
        let next = build::next_leader(self.planner, self.region, is_better)?;
        Some((Reason::FixLeader, vec![Step::TransferLeader(next)]))
    }

    fn add_missing(&self) -> Found {
        let (view, region) = (self.view, self.region);
        let missing = self.by_rule().enumerate();
        let mut missing = missing.filter(|(_, (rule, peers))| peers.len() < rule.count);
        missing.find_map(|(at, (rule, peers))| {
            let locator = Locator::for_rule(view, rule);
            let (store_id, votes) = match locator.choose(self.planner, region, &stores_of(peers)) {
                Choice::Store(store_id) => (store_id, rule.votes()),
                Choice::Later => return None,
                Choice::Nowhere => {
                    let takes = |it: &Store| location::takes_now(self.planner, region, it);
                    indirect_store(view, (region, self.rules), (&self.fit, at), takes)?
                }
            };
            let role = if votes { Role::Voter } else { Role::Learner };
            let goal = with_peer(region, store_id, role);
            let alike = self.fit.orphans.iter().filter(|it| it.role == role);
            match self.least_useful(alike) {
                Some(orphan) => {
                    let reason = loss(view, region, orphan).unwrap_or(Reason::ReplaceRulePeer);
                    self.change_to(reason, &without_peer(&goal, orphan.store_id))
                }
                None => self.change_to(Reason::MakeUp, &goal),
            }
        })
    }

    fn least_useful<'b>(&self, peers: impl Iterator<Item = &'b Peer>) -> Option<&'b Peer> {
        let (view, region) = (self.view, self.region);
        peers.min_by_key(|peer| {
            let stays = loss(view, region, peer).is_none();
            let leads = region.leader == Some(peer.id);
            (view.is_alive(region, peer), stays, leads)
        })
    }

    fn fix_role(&self) -> Found {
        let pairs = self.by_rule();
        let pairs = pairs.flat_map(|(rule, peers)| peers.iter().map(move |peer| (rule, peer)));
        let mut wrong = pairs.filter(|(rule, peer)| !has_role(peer, rule));
        wrong.find_map(|(rule, peer)| {
            let role = match rule.votes() {
                true if self.view.is_alive(self.region, peer) => Role::Voter,
                false if self.has_live_voters() => Role::Learner,
                _ => return None,
            };
            self.change_to(
                Reason::FixRole,
                &with_peer(self.region, peer.store_id, role),
            )
        })
    }

    fn remove_orphan(&self) -> Found {
        let (view, region) = (self.view, self.region);
        let mut learning = self.by_rule().filter(|(rule, _)| !rule.votes());
        let lacks_learner = learning.any(|(rule, peers)| peers.len() < rule.count);
        let may_go = |peer: &&Peer| match (peer.role, loss(view, region, peer)) {
            _ if view.is_corrupt(region, (*peer).into()) => true,
            (Role::Learner, Some(Reason::ReplaceDown)) => true,
            (Role::Learner, _) if lacks_learner => false,
            (Role::Learner, Some(_)) => true,
            (_, Some(_)) => self.has_voters(|_| true),
            (_, None) => self.has_live_voters(),
        };
        let orphan = self.least_useful(self.fit.orphans.iter().filter(may_go))?;
        let reason = loss(view, region, orphan).unwrap_or(match orphan.role {
            Role::Learner => Reason::RemoveOrphan,
            _ => Reason::RemoveExtra,
        });
        self.change_to(reason, &without_peer(region, orphan.store_id))
    }

    fn relocate(&self) -> Found {
        let (view, region) = (self.view, self.region);
        if !self.fit.is_exact(self.rules) || !view.is_live(region) {
            return None;
        }
        self.by_rule().find_map(|(rule, peers)| {
            let locator = Locator::for_rule(view, rule);
            let (from, to) = locator.better_location(self.planner, region, &stores_of(peers))?;
            self.change_to(Reason::Relocate, &build::moved(region, from, to))
        })
    }
}

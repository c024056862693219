//! Assigns the peers of a region to its placement rules.
//!
//! A peer can serve a rule whose constraints and isolation level its store meets, in any role. A
//! lost peer serves none. Of all assignments the best one is taken, by these criteria in order:
//!
//! 1. the most assigned peers, and among them the most for earlier rules, with learners last;
//! 2. the fewest peers that must be promoted or demoted;
//! 3. the fewest peers that are down or pending;
//! 4. the best isolation, for earlier rules first;
//! 5. a leader that the rules allow.
//!
//! Each operator of the rule checker improves one criterion and worsens no earlier one, or removes
//! an unassigned peer. That is why the checker converges.

use std::cmp::Reverse;

use crate::cluster::{ClusterView, Peer, Region, Role};
use crate::location::Locator;
use crate::repair::loss;
use crate::rule::{Rule, RuleRole};

/// The partial assignments that are tried for each number of orphans. A region with 7 peers and 3
/// rules needs fewer.
const TRIES_MAX: usize = 10_000;

/// The criteria of the module documentation. Greater is better.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Score {
    assigned: usize,
    counts: Vec<usize>,
    wrong_roles: Reverse<usize>,
    unhealthy: Reverse<usize>,
    isolation: Vec<u64>,
    leader_penalty: Reverse<u8>,
}

/// The best assignment of a region's peers to its rules.
#[derive(Clone, Default, Debug)]
pub(crate) struct Fit {
    /// The peers of each rule.
    pub(crate) peers: Vec<Vec<Peer>>,
    /// The peers that serve no rule.
    pub(crate) orphans: Vec<Peer>,
    score: Score,
}

struct Search<'a> {
    view: &'a ClusterView,
    region: &'a Region,
    rules: &'a [Rule],
    /// Each peer that could serve a rule, with the indexes of those rules.
    candidates: Vec<(Peer, Vec<usize>)>,
    current: Fit,
    best: Option<Fit>,
    tries: usize,
}

pub(crate) fn stores_of(peers: &[Peer]) -> Vec<u64> {
    peers.iter().map(|peer| peer.store_id).collect()
}

impl Fit {
    pub(crate) fn of(view: &ClusterView, region: &Region, rules: &[Rule]) -> Fit {
        let mut search = Search {
            view,
            region,
            rules,
            candidates: Vec::new(),
            current: Fit::default(),
            best: None,
            tries: 0,
        };
        search.current.peers.resize(rules.len(), Vec::new());
        for peer in &region.peers {
            let store = view.stores.get(&peer.store_id);
            let store = store.filter(|_| loss(view, region, peer).is_none());
            let accepts = |at: &usize| store.is_some_and(|it| rules[*at].accepts(it));
            match Vec::from_iter((0..rules.len()).filter(accepts)) {
                served if served.is_empty() => search.current.orphans.push(*peer),
                served => search.candidates.push((*peer, served)),
            }
        }
        let wanted: usize = rules.iter().map(|rule| rule.count).sum();
        let mut orphans = search.candidates.len().saturating_sub(wanted);
        // With as many orphans as candidates, the first attempt succeeds.
        loop {
            search.tries = TRIES_MAX;
            search.assign(0, orphans);
            if let Some(best) = search.best {
                return best;
            }
            orphans += 1;
        }
    }

    pub(crate) fn assigned(&self) -> usize {
        self.score.assigned
    }

    /// Returns whether every rule has all its peers as voters or as learners, and none is left.
    pub(crate) fn is_exact(&self, rules: &[Rule]) -> bool {
        self.orphans.is_empty()
            && self.score.wrong_roles.0 == 0
            && self.assigned() == rules.iter().map(|rule| rule.count).sum::<usize>()
    }

    /// Returns whether no rule's peers are isolated worse than in `other`.
    pub(crate) fn is_isolated_like(&self, other: &Fit) -> bool {
        let mut pairs = self.score.isolation.iter().zip(&other.score.isolation);
        pairs.all(|(own, other)| own >= other)
    }

    /// Returns 0 if the rules allow the leader, and more the less they do.
    pub(crate) fn leader_penalty(&self) -> u8 {
        self.score.leader_penalty.0
    }
}

/// Returns whether a peer need neither be promoted nor demoted for a rule.
pub(crate) fn has_role(peer: &Peer, rule: &Rule) -> bool {
    peer.role
        == match rule.votes() {
            true => Role::Voter,
            false => Role::Learner,
        }
}

impl Search<'_> {
    /// Assigns the candidates from `next` on, of which `orphans` may stay without a rule.
    fn assign(&mut self, next: usize, orphans: usize) {
        let Some((peer, served)) = self.candidates.get(next).cloned() else {
            return self.keep_if_best();
        };
        if self.tries == 0 {
            return;
        }
        self.tries -= 1;
        for at in served {
            let (rule, others) = (&self.rules[at], &self.current.peers[at]);
            let locator = Locator::for_rule(self.view, rule);
            if others.len() < rule.count && locator.is_isolated(peer.store_id, &stores_of(others)) {
                self.current.peers[at].push(peer);
                self.assign(next + 1, orphans);
                self.current.peers[at].pop();
            }
        }
        if orphans > 0 {
            self.current.orphans.push(peer);
            self.assign(next + 1, orphans - 1);
            self.current.orphans.pop();
        }
    }

    fn keep_if_best(&mut self) {
        let (view, region) = (self.view, self.region);
        let by_rule = || self.rules.iter().zip(&self.current.peers);
        let pairs = || by_rule().flat_map(|(rule, peers)| peers.iter().map(move |it| (rule, it)));
        let counts = |votes| by_rule().filter(move |(rule, _)| rule.votes() == votes);
        let counts = counts(true).chain(counts(false));
        let isolation = by_rule()
            .map(|(rule, peers)| Locator::for_rule(view, rule).isolation(&stores_of(peers)));
        let leaders_role = pairs().find(|(_, peer)| region.leader == Some(peer.id));
        let has_leader_rule = pairs().any(|(rule, _)| rule.role == RuleRole::Leader);
        let score = Score {
            assigned: pairs().count(),
            counts: counts.map(|(_, peers)| peers.len()).collect(),
            wrong_roles: Reverse(pairs().filter(|(rule, it)| !has_role(it, rule)).count()),
            unhealthy: Reverse(pairs().filter(|(_, it)| !view.is_alive(region, it)).count()),
            isolation: isolation.collect(),
            leader_penalty: Reverse(match leaders_role.map(|(rule, _)| rule.role) {
                Some(RuleRole::Leader) => 0,
                Some(RuleRole::Voter) => u8::from(has_leader_rule),
                _ => 2,
            }),
        };
        if self.best.as_ref().is_none_or(|best| score > best.score) {
            self.best = Some(Fit {
                score,
                ..self.current.clone()
            });
        }
    }
}

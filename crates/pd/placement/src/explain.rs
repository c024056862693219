//! Explains the placement of a region: which peer serves which rule, and why a rule is not met.

use crate::cluster::{ClusterView, Peer, Region, Store};
use crate::fit::{Fit, has_role, stores_of};
use crate::location::Locator;
use crate::rule::{Rule, RuleRole};
use crate::rule_checker::indirect_store;

/// The peers of a region that serve one rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RuleFit {
    /// The rule.
    pub rule: Rule,
    /// The peers.
    pub peers: Vec<Peer>,
    /// Those of them that do not have the rule's role yet.
    pub with_wrong_role: Vec<Peer>,
    /// The isolation score of the peers. Higher is better.
    pub isolation: u64,
    /// Why the rule cannot get its missing peers, unless stores or rules change.
    pub obstacle: Option<String>,
}

/// How the peers of a region meet its rules.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Explanation {
    /// The rules, by priority.
    pub fits: Vec<RuleFit>,
    /// The peers that serve no rule.
    pub orphans: Vec<Peer>,
}

impl Explanation {
    /// Returns whether every rule has its peers in their roles, and there are no others.
    pub fn is_satisfied(&self) -> bool {
        let is_met =
            |it: &RuleFit| it.peers.len() == it.rule.count && it.with_wrong_role.is_empty();
        self.orphans.is_empty() && self.fits.iter().all(is_met)
    }

    /// Returns the number of voters that the rules ask for.
    pub fn voters_wanted(&self) -> usize {
        let voting = self.fits.iter().filter(|it| it.rule.votes());
        voting.map(|it| it.rule.count).sum()
    }
}

pub(crate) fn explain(view: &ClusterView, region: &Region, rules: &[Rule]) -> Explanation {
    let fit = Fit::of(view, region, rules);
    let fits = rules.iter().zip(&fit.peers).enumerate();
    let fits = fits.map(|(at, (rule, peers))| {
        let is_wrong = |peer: &&Peer| {
            let leads = region.leader == Some(peer.id);
            !has_role(peer, rule)
                || rule.role == [RuleRole::Leader, RuleRole::Follower][usize::from(leads)]
        };
        let (locator, keep) = (Locator::for_rule(view, rule), stores_of(peers));
        let mut stores = view.stores.values();
        let is_stuck = peers.len() < rule.count
            && !stores.any(|it| locator.could_hold(region, &keep, it))
            && indirect_store(view, (region, rules), (&fit, at), |_| true).is_none();
        RuleFit {
            rule: rule.clone(),
            peers: peers.clone(),
            with_wrong_role: peers.iter().filter(is_wrong).copied().collect(),
            isolation: locator.isolation(&keep),
            obstacle: is_stuck.then(|| obstacle(view, rule, &keep)),
        }
    });
    Explanation {
        fits: fits.collect(),
        orphans: fit.orphans.clone(),
    }
}

/// Says what is wrong with the stores other than `keep`. The text does not depend on the region.
fn obstacle(view: &ClusterView, rule: &Rule, keep: &[u64]) -> String {
    let matching = view.stores.values();
    let matching = matching.filter(|it| rule.accepts(it) && !view.is_lost(it.id));
    let matching: Vec<&Store> = matching.collect();
    let locator = Locator::for_rule(view, rule);
    let others = matching.iter().filter(|it| !keep.contains(&it.id));
    let mut apart = others
        .filter(|it| locator.is_isolated(it.id, keep))
        .peekable();
    match matching.len() {
        0 => "no store in service matches it".to_owned(),
        1 if rule.count > 1 => "only 1 store in service matches it".to_owned(),
        count if count < rule.count => format!("only {count} stores in service match it"),
        _ if apart.peek().is_none() => {
            format!("no matching store is in another {}", rule.isolation_level)
        }
        _ if apart.clone().any(|store| store.lacks_encryption) => {
            "the other matching stores do not encrypt their data".to_owned()
        }
        _ if apart.any(|it| it.is_low_on_space(&view.settings)) => {
            "the other matching stores are low on space".to_owned()
        }
        _ => "the other matching stores hold replicas for other rules".to_owned(),
    }
}

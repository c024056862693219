//! The part of placement rules that needs keys or all regions: splits at their boundaries, and the
//! summary of the regions that do not meet them.

use std::collections::{BTreeMap, BTreeSet};

use pd_core::Cluster;
use placement::{IndexedView, Operator, Operators, Reason, Step};

use super::Scheduler;
use super::cluster_view::CurrentView;
use crate::error::Result;

/// The concurrent splits, and the keys of each.
const SPLITS_MAX: usize = 16;
const KEYS_MAX: usize = 64;

/// The regions that do not meet their rules.
#[derive(Clone, Debug, Default)]
pub struct RuleStatus {
    /// The regions with fewer voters than their rules require.
    pub few_voters: BTreeSet<u64>,
    /// The regions with more voters than their rules require.
    pub extra_voters: BTreeSet<u64>,
    /// By the rule that cannot be met, and the reason.
    pub unmet: BTreeMap<(String, String), UnmetRule>,
}

/// The regions in which one rule cannot be met for one reason.
#[derive(Clone, Debug)]
pub struct UnmetRule {
    /// The number of regions.
    pub region_count: u64,
    /// One of the regions.
    pub example_region_id: u64,
}

impl CurrentView {
    /// Returns splits for regions that span a boundary, unless they are `busy` or have an operator.
    pub(super) fn plan_splits(
        &self,
        cluster: &Cluster,
        running: &Operators,
        busy: &BTreeSet<u64>,
    ) -> Vec<Operator> {
        let view = self.indexed.view();
        if view.settings.halted || view.settings.off.contains(&Reason::SplitAtRules) {
            return Vec::new();
        }

        let splitting = running
            .iter()
            .filter(|(operator, _)| operator.reason == Reason::SplitAtRules);
        let available = SPLITS_MAX.saturating_sub(splitting.count());

        self.unsplit
            .iter()
            .filter(|region_id| !busy.contains(region_id) && running.running(**region_id).is_none())
            .filter_map(|region_id| self.plan_split(cluster, *region_id))
            .take(available)
            .collect()
    }

    fn plan_split(&self, cluster: &Cluster, region_id: u64) -> Option<Operator> {
        let region = self.indexed.view().regions.get(&region_id);
        let region = region.filter(|region| region.leader.is_some())?;

        let keys: Vec<Vec<u8>> = cluster.read(|state| {
            let known = &state.regions().get(region_id)?.region;
            let keys = self
                .layout
                .boundaries_within(known.get_start_key(), known.get_end_key());

            // A stored boundary may be too long for the stores. It must not fail the others.
            let accepted = keys.filter(|key| state.check_split_keys([*key]).is_ok());
            Some(accepted.take(KEYS_MAX).cloned().collect())
        })?;
        if keys.is_empty() {
            return None;
        }

        Some(Operator::new(
            region,
            Reason::SplitAtRules,
            vec![Step::Split(keys)],
        ))
    }
}

impl Scheduler {
    /// Calls `read` with the current cluster view, which is locked meanwhile.
    pub fn with_view<R>(
        &self,
        cluster: &Cluster,
        read: impl FnOnce(&IndexedView) -> R,
    ) -> Result<R> {
        Ok(read(&self.planning_view(cluster)?.indexed))
    }

    /// Returns `None` if only the replication settings apply.
    pub fn rule_status(&self, cluster: &Cluster) -> Result<Option<RuleStatus>> {
        // This updates the layout alone, so a cluster without rules does not pay for its regions.
        self.check_documents(cluster)?;
        if !self.shared.view.lock().layout.has_rules() {
            return Ok(None);
        }

        let mut current = self.planning_view(cluster)?;
        Ok(Some(RuleStatus::of(&mut current.indexed)))
    }
}

impl RuleStatus {
    fn of(indexed: &mut IndexedView) -> RuleStatus {
        let unsettled = indexed.unsettled();
        let regions = &indexed.view().regions;

        let mut status = RuleStatus::default();
        let mut explanations = BTreeMap::new();
        for region in unsettled
            .iter()
            .filter_map(|region_id| regions.get(region_id))
        {
            // Many regions share their policy and their stores, and so their explanation.
            let policy = indexed.policy(region.id);
            let peers: Vec<_> = region
                .peers
                .iter()
                .map(|peer| (peer.store_id, peer.role))
                .collect();
            let explanation = explanations
                .entry((policy.map(std::ptr::from_ref), peers))
                .or_insert_with(|| indexed.explain(region));

            let voters = region.peers.iter().filter(|peer| peer.will_vote()).count();
            let voters_wanted = explanation.voters_wanted();
            if voters < voters_wanted {
                status.few_voters.insert(region.id);
            }
            if voters > voters_wanted {
                status.extra_voters.insert(region.id);
            }

            if policy.is_none_or(|policy| policy.rules.is_empty()) {
                continue;
            }
            for fit in &explanation.fits {
                if let Some(obstacle) = &fit.obstacle {
                    status.count_unmet(fit.rule.to_string(), obstacle.clone(), region.id);
                }
            }
        }
        status
    }

    fn count_unmet(&mut self, rule: String, obstacle: String, region_id: u64) {
        let unmet = self.unmet.entry((rule, obstacle)).or_insert(UnmetRule {
            region_count: 0,
            example_region_id: region_id,
        });
        unmet.region_count += 1;
    }
}

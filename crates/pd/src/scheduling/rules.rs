//! The part of placement rules that needs keys or all regions: splits at their boundaries, and the
//! summary of the regions that do not meet them.

use std::collections::{BTreeMap, BTreeSet};

use pd_core::Cluster;
use placement::{IndexedView, Operator, Operators, Reason, Step};

use super::Scheduler;
use super::cluster_view::CurrentView;

/// The concurrent splits, and the keys of each.
const SPLITS_MAX: usize = 16;
const KEYS_MAX: usize = 64;

/// The regions that do not meet their rules.
#[derive(Clone, Debug, Default)]
pub(crate) struct RuleStatus {
    pub(crate) few_voters: BTreeSet<u64>,
    pub(crate) extra_voters: BTreeSet<u64>,
    /// The number of regions for each rule that cannot be met and the reason, with one of them.
    pub(crate) unmet: BTreeMap<(String, String), (u64, u64)>,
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
            .filter(|(it, _)| it.reason == Reason::SplitAtRules);
        let available = SPLITS_MAX.saturating_sub(splitting.count());
        let idle = self.unsplit.iter();
        let idle = idle.filter(|id| !busy.contains(id) && running.running(**id).is_none());
        let splits = idle.filter_map(|id| {
            let region = view.regions.get(id).filter(|it| it.leader.is_some())?;
            let keys: Vec<Vec<u8>> = cluster.read(|state| {
                let known = &state.regions().get(*id)?.region;
                let keys = self
                    .layout
                    .boundaries_within(known.get_start_key(), known.get_end_key());
                Some(keys.take(KEYS_MAX).cloned().collect())
            })?;
            (!keys.is_empty())
                .then(|| Operator::new(region, Reason::SplitAtRules, vec![Step::Split(keys)]))
        });
        splits.take(available).collect()
    }
}

impl Scheduler {
    /// Looks at the current cluster view, which is locked meanwhile.
    pub(crate) fn with_view<R>(
        &self,
        cluster: &Cluster,
        look: impl FnOnce(&IndexedView) -> R,
    ) -> R {
        look(&self.cluster_view(cluster).indexed)
    }

    /// Returns `None` if only the replication settings apply.
    pub(crate) fn rule_status(&self, cluster: &Cluster) -> Option<RuleStatus> {
        let mut current = self.shared.view.lock();
        current.update_layout(cluster, self);
        if !current.layout.has_rules() {
            return None;
        }
        drop(current);
        let mut current = self.cluster_view(cluster);
        let (unsettled, indexed) = (current.indexed.unsettled(), &current.indexed);
        let (mut status, mut known) = (RuleStatus::default(), BTreeMap::new());
        for region in unsettled
            .iter()
            .filter_map(|id| indexed.view().regions.get(id))
        {
            // Many regions share their policy and their stores, and so their explanation.
            let policy = indexed.policy(region.id);
            let peers: Vec<_> = region
                .peers
                .iter()
                .map(|it| (it.store_id, it.role))
                .collect();
            let explanation = known.entry((policy.map(std::ptr::from_ref), peers));
            let explanation = explanation.or_insert_with(|| indexed.explain(region));
            let voters = region.peers.iter().filter(|it| it.will_vote()).count();
            let wanted = explanation.voters_wanted();
            status
                .few_voters
                .extend((voters < wanted).then_some(region.id));
            status
                .extra_voters
                .extend((voters > wanted).then_some(region.id));
            let has_rules = policy.is_some_and(|it| !it.rules.is_empty());
            for fit in explanation.fits.iter().filter(|_| has_rules) {
                if let Some(obstacle) = &fit.obstacle {
                    let entry = status.unmet.entry((fit.rule.to_string(), obstacle.clone()));
                    entry.or_insert((0, region.id)).0 += 1;
                }
            }
        }
        Some(status)
    }
}

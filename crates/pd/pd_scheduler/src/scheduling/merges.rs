//! Finds the neighbours that may be merged, which needs the keys that `placement` does not have.
//!
//! Two regions are not merged across a boundary of a keyspace, a placement rule or a region label
//! rule, if a label forbids it, or if one was split recently. Splits are remembered in memory only,
//! so a new PD leader waits for one `split-merge-interval` too.

use std::collections::HashMap;
use std::time::Duration;

use kvproto_messages::metapb;
use pd_core::Cluster;
use pd_core::regions::{RegionInfo, before_end};
use pd_core::state::PdState;
use placement::{MergeCandidate, MergePart, Operator, Operators};

use super::Scheduler;
use super::cluster_view::CurrentView;
use crate::error::{Error, Result};
use crate::state::placement_settings::MergePolicy;
use crate::state::region_labels::LabeledRange;
use crate::state::rules::Layout;

/// The regions that one round looks at.
const PAGE: usize = 4096;
/// The length of `t` and a table id in an encoded key.
const TABLE_PREFIX_BYTES: usize = 10;

#[derive(Default)]
pub(super) struct Merges {
    /// When each region was last split.
    splits: HashMap<u64, Duration>,
    /// The key at which the next round continues.
    cursor: Vec<u8>,
}

/// PD schedules no merges while the cluster may have a TiKV store, which cannot cancel one.
fn stores_can_merge(state: &PdState) -> bool {
    pd_core::version::has_current_revision(&state.stores().cluster_version())
}

/// Returns why no merge may join these regions, which are given in key order.
fn boundary(
    state: &PdState,
    layout: &Layout,
    left: &metapb::Region,
    right: &metapb::Region,
) -> Option<&'static str> {
    let key = right.get_start_key();
    if key.is_empty() || left.get_end_key() != key {
        return Some("the regions are not adjacent");
    }
    if layout.is_boundary(key) {
        return Some(
            "a boundary of a placement rule or of a region label lies between the regions",
        );
    }

    let keyspaces = state.keyspaces();
    let bounds = keyspaces.bounds_within(left.get_start_key(), right.get_end_key());
    bounds
        .iter()
        .any(|bound| bound == key)
        .then_some("a keyspace boundary lies between the regions")
}

/// Returns whether the merge checker leaves these regions apart, although a user may merge them.
fn stay_apart(
    policy: &MergePolicy,
    labels: &[LabeledRange],
    left: &metapb::Region,
    right: &metapb::Region,
) -> bool {
    let start = left.get_start_key();
    let key = right.get_start_key();
    let end = right.get_end_key();

    if !policy.crosses_tables && table_prefix(start) != table_prefix(key) {
        return true;
    }

    labels.iter().any(|range| {
        let overlaps = before_end(start, &range.end) && before_end(&range.start, end);
        range.start == key || range.end == key || (range.denies_merge && overlaps)
    })
}

/// Returns the part of a key that names its TiDB table, if it has one.
fn table_prefix(key: &[u8]) -> Option<&[u8]> {
    key.get(..TABLE_PREFIX_BYTES)
        .filter(|prefix| prefix.starts_with(b"t"))
}

fn part(info: &RegionInfo) -> MergePart {
    MergePart {
        region_id: info.region.get_id(),
        version: info.region.get_region_epoch().get_version(),
        keys: info.approximate_keys,
    }
}

impl Merges {
    /// Returns the candidates among the next page of regions.
    fn candidates(
        &mut self,
        state: &PdState,
        policy: &MergePolicy,
        layout: &Layout,
    ) -> Vec<MergeCandidate> {
        let from = std::mem::take(&mut self.cursor);
        let page: Vec<&RegionInfo> = state.regions().scan(&from, b"").take(PAGE).collect();
        if let Some(last) = page.get(PAGE - 1) {
            self.cursor = last.region.get_start_key().to_vec();
        }

        let was_split = |info: &RegionInfo| self.splits.contains_key(&info.region.get_id());
        let may_join = |left: &RegionInfo, right: &RegionInfo| {
            !was_split(left)
                && !was_split(right)
                && boundary(state, layout, &left.region, &right.region).is_none()
                && !stay_apart(policy, &layout.labels, &left.region, &right.region)
        };

        let bytes_max = policy.checker.size_mib_max.saturating_mul(1 << 20);
        let mut candidates = Vec::new();
        for (position, source) in page.iter().enumerate() {
            if source.approximate_size > bytes_max {
                continue;
            }

            let left = page[..position]
                .last()
                .copied()
                .filter(|left| may_join(left, source));
            let right = page
                .get(position + 1)
                .copied()
                .filter(|right| may_join(source, right));
            if left.is_some() || right.is_some() {
                candidates.push(MergeCandidate {
                    source: part(source),
                    left: left.map(part),
                    right: right.map(part),
                });
            }
        }
        candidates
    }
}

/// Returns why not even a user may merge these two regions.
fn merge_obstacle(
    state: &PdState,
    layout: &Layout,
    region_ids: [u64; 2],
) -> Result<Option<&'static str>> {
    let mut regions = Vec::new();
    for region_id in region_ids {
        let info = state.regions().get(region_id);
        regions.push(&info.ok_or(Error::RegionNotFound(region_id))?.region);
    }

    if !stores_can_merge(state) {
        return Ok(Some(
            "not all stores support merges: finish the upgrade first",
        ));
    }

    regions.sort_by_key(|region| region.get_start_key());
    Ok(boundary(state, layout, regions[0], regions[1]))
}

impl Scheduler {
    /// Records that these regions take part in a split.
    pub fn on_split(&self, regions: impl Iterator<Item = u64>) {
        let now = self.now();
        let mut merges = self.shared.merges.lock();
        merges
            .splits
            .extend(regions.map(|region_id| (region_id, now)));
    }

    /// Returns the merge settings if the merge checker may run now. It may not while they are
    /// unreadable, which `read_documents` reports.
    pub(super) fn merge_policy(&self, cluster: &Cluster) -> Option<MergePolicy> {
        let cluster_id = self.shared.cluster_id;
        let policy = cluster
            .read(|state| MergePolicy::read(state.etcd(), cluster_id))
            .ok()?;

        // This PD leader does not know the splits from before its start.
        let since = self.now().checked_sub(policy.split_interval)?;
        self.shared
            .merges
            .lock()
            .splits
            .retain(|_, split_at| *split_at > since);

        (policy.is_on() && cluster.read(stores_can_merge)).then_some(policy)
    }

    pub(super) fn plan_merges(
        &self,
        cluster: &Cluster,
        view: &CurrentView,
        running: &Operators,
    ) -> Vec<Operator> {
        let Some(policy) = self.merge_policy(cluster) else {
            return Vec::new();
        };

        let mut merges = self.shared.merges.lock();
        let candidates = cluster.read(|state| merges.candidates(state, &policy, &view.layout));
        drop(merges);

        view.indexed
            .plan_merges(running, &policy.checker, &candidates)
    }

    /// Starts a merge that a user has requested.
    pub async fn request_merge(
        &self,
        cluster: &Cluster,
        source_id: u64,
        target_id: u64,
    ) -> Result<()> {
        let rejected = |reason: &str| {
            Error::Rejected(format!(
                "cannot merge region {source_id} into region {target_id}: {reason}"
            ))
        };

        let pair = {
            let current = self.planning_view(cluster)?;
            let region_ids = [source_id, target_id];
            if let Some(reason) =
                cluster.read(|state| merge_obstacle(state, &current.layout, region_ids))?
            {
                return Err(rejected(reason));
            }

            let running = self.with_operators(Operators::without_ended);
            if region_ids
                .iter()
                .any(|region_id| running.running(*region_id).is_some())
            {
                return Err(rejected("a region has another operator"));
            }

            let regions = &current.indexed.view().regions;
            let source = regions
                .get(&source_id)
                .ok_or(Error::RegionNotFound(source_id))?;
            let target = regions
                .get(&target_id)
                .ok_or(Error::RegionNotFound(target_id))?;
            current
                .indexed
                .merge(&running, source, target)
                .map_err(rejected)?
        };

        // A merge has one operator for the source and one for the target.
        match self.start(cluster, pair.into()).await? {
            2 => Ok(()),
            _ => Err(rejected("a region has just changed")),
        }
    }
}

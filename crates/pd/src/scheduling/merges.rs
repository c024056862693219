//! Finds the neighbours that may be merged, which needs the keys that `placement` does not have.
//!
//! Two regions are not merged across a boundary of a keyspace, a placement rule or a region label
//! rule, if a label forbids it, or if one was split recently. Splits are remembered in memory only,
//! so a new PD leader waits for one `split-merge-interval` too.

use std::collections::HashMap;
use std::time::Duration;

use kvproto::metapb;
use pd_core::Cluster;
use pd_core::regions::{RegionInfo, before_end};
use pd_core::state::PdState;
use placement::{MergeCandidate, MergePart, Operator, Operators};

use super::Scheduler;
use super::cluster_view::CurrentView;
use crate::http::placement_settings::{self, MergePolicy};
use crate::http::region_labels::LabeledRange;
use crate::http::rules::Layout;
use crate::{Error, Result};

/// The regions that one round looks at.
const PAGE: usize = 4096;
/// The protocol revision, as in `8.5.5+raft.2`, from which stores can merge.
const MERGE_REVISION: u32 = 2;
/// The length of `t` and a table id in an encoded key.
const TABLE_PREFIX_BYTES: usize = 10;

#[derive(Default)]
pub(super) struct Merges {
    /// When each region was last split.
    splits: HashMap<u64, Duration>,
    /// The key at which the next round continues.
    cursor: Vec<u8>,
}

fn stores_can_merge(state: &PdState) -> bool {
    let version = state.stores().cluster_version();
    let revision = version
        .split_once("+raft.")
        .and_then(|(_, it)| it.parse().ok());
    revision >= Some(MERGE_REVISION)
}

/// Returns why no merge may join these regions, which are given in key order.
fn boundary(
    (state, layout): (&PdState, &Layout),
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
        .any(|it| it == key)
        .then_some("a keyspace boundary lies between the regions")
}

/// Returns whether the merge checker leaves these regions apart, although a user may merge them.
fn stay_apart(
    policy: &MergePolicy,
    labels: &[LabeledRange],
    left: &metapb::Region,
    right: &metapb::Region,
) -> bool {
    let (start, key, end) = (
        left.get_start_key(),
        right.get_start_key(),
        right.get_end_key(),
    );
    let table = |key: &'_ [u8]| {
        key.get(..TABLE_PREFIX_BYTES)
            .filter(|it| it[0] == b't')
            .map(<[u8]>::to_vec)
    };
    let forbids = |range: &LabeledRange| {
        let overlaps = before_end(start, &range.end) && before_end(&range.start, end);
        range.start == key || range.end == key || (range.denies_merge && overlaps)
    };
    (!policy.crosses_tables && table(start) != table(key)) || labels.iter().any(forbids)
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
        let may_join = |left: &RegionInfo, right: &RegionInfo| {
            let (left, right) = (&left.region, &right.region);
            ![left, right]
                .iter()
                .any(|it| self.splits.contains_key(&it.get_id()))
                && boundary((state, layout), left, right).is_none()
                && !stay_apart(policy, &layout.labels, left, right)
        };
        let bytes_max = policy.checker.size_mib_max.saturating_mul(1 << 20);
        let small = page
            .iter()
            .enumerate()
            .filter(|(_, it)| it.approximate_size <= bytes_max);
        let candidates = small.map(|(place, source)| {
            let left = place.checked_sub(1).map(|it| page[it]);
            let right = page.get(place + 1).copied();
            MergeCandidate {
                source: part(source),
                left: left.filter(|it| may_join(it, source)).map(part),
                right: right.filter(|it| may_join(source, it)).map(part),
            }
        });
        candidates
            .filter(|it| it.left.or(it.right).is_some())
            .collect()
    }
}

impl Scheduler {
    /// Records that these regions take part in a split.
    pub(crate) fn on_split(&self, regions: impl Iterator<Item = u64>) {
        let now = self.now();
        self.shared
            .merges
            .lock()
            .splits
            .extend(regions.map(|id| (id, now)));
    }

    /// Returns the merge settings if the merge checker may run now.
    pub(super) fn merge_policy(&self, cluster: &Cluster) -> Option<MergePolicy> {
        let (policy, is_possible) = cluster.read(|state| {
            let policy = placement_settings::merge_policy(state.etcd(), self.shared.cluster_id);
            (policy, stores_can_merge(state))
        });
        let since = self.now().checked_sub(policy.split_interval)?;
        self.shared.merges.lock().splits.retain(|_, at| *at > since);
        (is_possible && policy.is_on()).then_some(policy)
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
    pub(crate) async fn ask_merge(
        &self,
        cluster: &Cluster,
        source_id: u64,
        target_id: u64,
    ) -> Result<()> {
        let missing = |id: u64| Error::RegionNotFound(format!("region {id} not found"));
        let rejected = |why: &str| {
            Error::Refused(format!(
                "cannot merge region {source_id} into region {target_id}: {why}"
            ))
        };
        let pair = {
            let current = self.cluster_view(cluster);
            let (view, layout) = (&current.indexed, &current.layout);
            let obstacle = cluster.read(|state| {
                let find = |id| {
                    state
                        .regions()
                        .get(id)
                        .map(|it| &it.region)
                        .ok_or_else(|| missing(id))
                };
                let mut both = [find(source_id)?, find(target_id)?];
                both.sort_by_key(|it| it.get_start_key());
                Ok::<_, Error>(match stores_can_merge(state) {
                    true => boundary((state, layout), both[0], both[1]),
                    false => Some("not all stores support merges: finish the upgrade first"),
                })
            })?;
            let running = self.look(Operators::without_ended);
            let is_busy = [source_id, target_id]
                .iter()
                .any(|id| running.running(*id).is_some());
            if let Some(why) = obstacle.or(is_busy.then_some("a region has another operator")) {
                return Err(rejected(why));
            }
            let find = |id| view.view().regions.get(&id).ok_or_else(|| missing(id));
            view.merge(&running, find(source_id)?, find(target_id)?)
                .map_err(rejected)?
        };
        match self.start(cluster, pair.into()).await? {
            2 => Ok(()),
            _ => Err(rejected("a region has just changed")),
        }
    }
}

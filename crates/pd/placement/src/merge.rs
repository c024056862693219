//! The merge checker: decides which small region is merged into which neighbour, and builds the
//! two operators of a merge.
//!
//! The cluster view has no keys, so the caller names the neighbours that a region may be merged
//! with. The source first moves to the stores of its target.

use std::collections::BTreeSet;

use crate::build;
use crate::cluster::Region;
use crate::limits::Direction;
use crate::operator::{Kind, Operator, Reason};
use crate::operators::Operators;
use crate::plan::Planner;
use crate::repair::is_settled;
use crate::step::Step;

/// A merge must not create a region that a store with the default limits splits again.
const MERGED_MIB_MAX: u64 = 384;
const MERGED_KEYS_MAX: u64 = 3_840_000;

/// The settings of the merge checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MergeSettings {
    /// A larger region is not merged into another. 0 turns merges off.
    pub size_mib_max: u64,
    /// A region with more keys is not merged into another.
    pub keys_max: u64,
    /// Whether a region is merged only into its right neighbour.
    pub is_one_way: bool,
    /// Maximum number of concurrent merge operators. Each merge has two.
    pub limit: usize,
}

impl Default for MergeSettings {
    fn default() -> Self {
        MergeSettings {
            size_mib_max: 54,
            keys_max: 540_000,
            is_one_way: false,
            limit: 8,
        }
    }
}

/// A region that may take part in a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MergePart {
    /// The region id.
    pub region_id: u64,
    /// The epoch version in which it has these neighbours.
    pub version: u64,
    /// The approximate number of keys.
    pub keys: u64,
}

/// A region, and the neighbours with which it may be merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MergeCandidate {
    /// The region.
    pub source: MergePart,
    /// Its left neighbour.
    pub left: Option<MergePart>,
    /// Its right neighbour.
    pub right: Option<MergePart>,
}

fn stores_of(region: &Region) -> BTreeSet<u64> {
    region.peers.iter().map(|peer| peer.store_id).collect()
}

/// Returns the operators of the source and of the target, or why there can be none.
pub(crate) fn operators(
    planner: &Planner<'_>,
    (source, target): (&Region, &Region),
    reason: Reason,
) -> Result<[Operator; 2], &'static str> {
    if !planner.is_sound(source) || !planner.is_sound(target) {
        return Err("a region has no leader, or a replica that is not a live voter");
    }
    let steps = build::steps_to(planner, source, target);
    let mut steps = steps.ok_or("the source cannot move to the stores of the target")?;
    steps.push(Step::MergeInto(target.id));
    Ok([
        Operator::new(source, reason, steps),
        Operator::new(target, reason, vec![Step::AwaitMerge(source.id)]),
    ])
}

/// Returns the region of `part` if its size is known and it needs no repair.
fn eligible<'a>(planner: &Planner<'a>, part: MergePart) -> Option<&'a Region> {
    let region = planner.view.regions.get(&part.region_id)?;
    let is_known = region.version == part.version && region.size_mib > 0;
    (is_known && planner.is_movable(region) && is_settled(planner.view, planner.index, region))
        .then_some(region)
}

/// Returns whether the stores that `source` must move to can take a replica now.
fn can_move(planner: &Planner<'_>, source: &Region, target: &Region) -> bool {
    let view = planner.view;
    let mut new = target
        .peers
        .iter()
        .filter(|it| source.on_store(it.store_id).is_none());
    new.all(|peer| {
        view.stores.get(&peer.store_id).is_some_and(|store| {
            let has_room = !store.busy && !store.is_low_on_space(&view.settings);
            has_room
                && !store.lacks_encryption
                && planner
                    .limits
                    .allows(store, Direction::Add, source.weight_mib(), view.now)
        })
    })
}

/// Plans merges for as many of the candidates as the limit allows.
pub(crate) fn plan(
    mut planner: Planner<'_>,
    running: &Operators,
    settings: &MergeSettings,
    candidates: &[MergeCandidate],
) -> Vec<Operator> {
    let view = planner.view;
    let (mut planned, mut busy) = (Vec::new(), BTreeSet::new());
    if view.settings.halted || view.settings.off.contains(&Reason::Merge) {
        return planned;
    }
    let available = settings.limit.saturating_sub(running.count(Kind::Merge));
    for candidate in candidates {
        if planned.len() >= available {
            break;
        }
        let idle = |part: MergePart| {
            let is_idle =
                !busy.contains(&part.region_id) && running.running(part.region_id).is_none();
            eligible(&planner, part).filter(|_| is_idle)
        };
        let keys = candidate.source.keys;
        let is_small =
            |it: &&Region| it.size_mib <= settings.size_mib_max && keys <= settings.keys_max;
        let Some(source) = idle(candidate.source).filter(is_small) else {
            continue;
        };
        let left = candidate.left.filter(|_| !settings.is_one_way);
        let targets = [candidate.right, left]
            .into_iter()
            .flatten()
            .filter_map(|part| {
                let target = idle(part)?;
                let fits = source.size_mib + target.size_mib < MERGED_MIB_MAX
                    && keys.saturating_add(part.keys) < MERGED_KEYS_MAX
                    && !planner.index.hot.forbid_merge([source, target]);
                (fits && can_move(&planner, source, target)).then_some(target)
            });
        // A target on the same stores needs no snapshot.
        let target = targets.min_by_key(|it| (stores_of(it) != stores_of(source), it.size_mib));
        if let Some(Ok(pair)) = target.map(|it| operators(&planner, (source, it), Reason::Merge)) {
            planner.expect(&pair[0]);
            busy.extend(pair.iter().map(|it| it.region_id));
            planned.extend(pair);
        }
    }
    planned
}

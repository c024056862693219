//! Plans the next steps of an unsafe recovery from the replicas of the surviving stores. No IO.
//!
//! 1. A region is lost if it has no leader and its newest known voters have no quorum on the
//!    survivors, or none of them can lead. All its replicas are fenced, so that their logs stop
//!    changing.
//! 2. The replica with the most up-to-date log has every entry that any survivor knows as
//!    committed. It applies its whole log, which may split it into further lost regions.
//! 3. Every key goes to the region with the highest version that covers it. A replica that has
//!    missed a split thus keeps the part of its range of which no newer replica survives.
//! 4. Each lost replica that has keys left is rebuilt as new regions. A range without any replica
//!    becomes an empty region. Only afterwards are the other fenced replicas destroyed.
//!
//! The plan depends only on what the stores report, so an interrupted recovery can start over.

use std::collections::{BTreeMap, BTreeSet};

use cluster_control::{RegionGroup, Replica, Replicas, Step, WireRegion};
use kvproto::metapb::{Peer, Region};

/// The reports of the surviving stores, by store id.
pub(super) type Reports = BTreeMap<u64, Replicas>;
/// The steps for each store.
pub(super) type Steps = BTreeMap<u64, Vec<Step>>;
/// A key range. An empty end is unbounded.
pub(super) type Range = (Vec<u8>, Vec<u8>);

/// What a recovery does next.
#[derive(Debug, PartialEq)]
pub(super) enum Round {
    /// Nothing can be decided yet.
    Wait(String),
    /// These steps lose nothing, or only replicas that other regions have superseded.
    Prepare(Steps),
    /// These steps create regions, whose ids and versions are still to be filled in.
    Rebuild(Steps),
    /// These regions cover all keys, and have a leader.
    Done(Vec<u64>),
}

/// All surviving replicas of one region.
struct Candidate<'a> {
    replicas: Vec<(u64, &'a Replica)>,
    /// The replica to continue from, with its store.
    best: (u64, &'a Replica),
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Serving,
    Electing,
    Lost,
}

/// The regions of the survivors, and how the keys are divided among them.
pub(super) struct Layout<'a> {
    reports: &'a Reports,
    regions: BTreeMap<u64, Candidate<'a>>,
    /// The ranges that each region keeps. Superseded regions are left out.
    kept: BTreeMap<u64, Vec<Range>>,
    /// The ranges without any replica.
    pub(super) holes: Vec<Range>,
}

fn has_data(replica: &Replica) -> bool {
    !replica.region.0.get_peers().is_empty()
}

fn epoch(replica: &Replica) -> (u64, u64) {
    let epoch = replica.region.0.get_region_epoch();
    (epoch.get_version(), epoch.get_conf_ver())
}

/// Orders the replicas of a region, each with its store. The best one is the greatest.
fn rank((store_id, replica): &(u64, &Replica)) -> (bool, bool, (u64, u64), u64) {
    let (has_data, is_intact) = (has_data(replica), !replica.is_quarantined);
    fail::fail_point!("pd_recovery_ignores_log_length", |_| {
        (has_data, is_intact, (0, 0), *store_id)
    });
    (has_data, is_intact, replica.last_entry, *store_id)
}

/// Returns whether replicas that need a snapshot keep a region from ever electing a leader. They do
/// not campaign, and they reject a candidate with a shorter log.
fn lacks_candidate(replicas: &[(u64, &Replica)]) -> bool {
    let can_win = |(own_store, candidate): &(u64, &Replica)| {
        let grants_vote = |store_id: u64| {
            replicas.iter().any(|(voter_store, voter)| {
                *voter_store == store_id
                    && !voter.is_quarantined
                    && voter.last_entry <= candidate.last_entry
            })
        };

        let peers = candidate.region.0.get_peers().iter();
        let group = RegionGroup::of(peers.map(|peer| (peer.get_store_id(), peer.get_role())));
        let is_voter = group.voter_stores().any(|store_id| store_id == *own_store);
        let campaigns = is_voter && !candidate.needs_snapshot() && !candidate.is_quarantined;

        campaigns && group.has_quorum(grants_vote)
    };

    replicas.iter().any(|(_, replica)| replica.needs_snapshot()) && !replicas.iter().any(can_win)
}

impl<'a> Candidate<'a> {
    fn new(replicas: Vec<(u64, &'a Replica)>, reports: &Reports, is_stuck: bool) -> Option<Self> {
        let all = || replicas.iter().copied();
        let is_usable = |store_id| {
            reports.contains_key(&store_id)
                && !all().any(|(id, it)| id == store_id && it.is_quarantined)
        };
        let has_quorum = |replica: &Replica| {
            let peers = replica.region.0.get_peers().iter();
            RegionGroup::of(peers.map(|it| (it.get_store_id(), it.get_role())))
                .has_quorum(is_usable)
        };
        let newest = all().max_by_key(|(_, it)| (has_data(it), epoch(it)))?.1;
        let leader = all()
            .filter(|(_, it)| it.is_leader && has_quorum(it))
            .max_by_key(rank);
        let is_fenced = all().any(|(_, it)| it.is_fenced);
        let (state, best) = match leader {
            Some(leader) if !is_fenced => (State::Serving, leader),
            _ if has_quorum(newest) && !is_fenced && !is_stuck && !lacks_candidate(&replicas) => {
                (State::Electing, all().max_by_key(rank)?)
            }
            _ => (State::Lost, all().max_by_key(rank)?),
        };
        Some(Candidate {
            replicas,
            best,
            state,
        })
    }

    fn region(&self) -> &'a Region {
        &self.best.1.region.0
    }
}

/// Removes `range` from the free ranges, which map start keys to end keys. Returns the parts of it
/// that were free.
fn take(free: &mut BTreeMap<Vec<u8>, Vec<u8>>, (start, end): (&[u8], &[u8])) -> Vec<Range> {
    let is_before = |key: &[u8], end: &[u8]| end.is_empty() || key < end;
    let first = free.range(..=start.to_vec()).next_back();
    let from = first.map_or(start, |(key, _)| key).to_vec();
    let touched = free
        .range(from..)
        .take_while(|(key, _)| is_before(key, end));
    let touched = touched.filter(|(_, to)| is_before(start, to));
    let touched: Vec<Range> = touched
        .map(|(from, to)| (from.clone(), to.clone()))
        .collect();
    let mut taken = Vec::new();
    for (from, to) in touched {
        free.remove(&from);
        if from.as_slice() < start {
            free.insert(from.clone(), start.to_vec());
        }
        let has_rest = !end.is_empty() && is_before(end, &to);
        let until = if has_rest { end.to_vec() } else { to.clone() };
        free.extend(has_rest.then(|| (end.to_vec(), to)));
        taken.push((from.max(start.to_vec()), until));
    }
    taken
}

impl<'a> Layout<'a> {
    /// The `stuck` regions count as lost even if their voters survive.
    pub(super) fn new(reports: &'a Reports, stuck: &BTreeSet<u64>) -> Layout<'a> {
        let mut by_region = BTreeMap::<u64, Vec<_>>::new();
        for (store_id, report) in reports {
            for replica in &report.replicas {
                let replicas = by_region.entry(replica.region.0.get_id()).or_default();
                replicas.push((*store_id, replica));
            }
        }
        let candidate = |(id, all)| Some((id, Candidate::new(all, reports, stuck.contains(&id))?));
        let regions: BTreeMap<_, _> = by_region.into_iter().filter_map(candidate).collect();
        let mut order: Vec<_> = regions
            .iter()
            .filter(|(_, it)| has_data(it.best.1))
            .collect();
        order.sort_by_key(|(_, it)| {
            std::cmp::Reverse((it.state == State::Serving, epoch(it.best.1)))
        });
        let (mut free, mut kept) = (BTreeMap::from([Range::default()]), BTreeMap::new());
        for (id, candidate) in order {
            let region = candidate.region();
            let ranges = take(&mut free, (region.get_start_key(), region.get_end_key()));
            kept.extend((!ranges.is_empty()).then_some((*id, ranges)));
        }
        let holes = free.into_iter().collect();
        Layout {
            reports,
            regions,
            kept,
            holes,
        }
    }

    fn keeping(&self, state: State) -> impl Iterator<Item = (u64, &Candidate<'a>)> + Clone {
        let kept = self.kept.keys().map(|id| (*id, &self.regions[id]));
        kept.filter(move |(_, it)| it.state == state)
    }

    /// Returns the regions whose voters survive, but have not elected a leader.
    pub(super) fn electing(&self) -> BTreeSet<u64> {
        self.keeping(State::Electing).map(|(id, _)| id).collect()
    }

    /// Returns the number of lost regions, and of those whose best replica is corrupt.
    pub(super) fn lost(&self) -> (usize, usize) {
        let corrupt = self
            .keeping(State::Lost)
            .filter(|(_, it)| it.best.1.is_quarantined);
        (self.keeping(State::Lost).count(), corrupt.count())
    }

    /// Returns whether the recovery may destroy a store's quarantined replica of a region without
    /// continuing from it.
    pub(super) fn discards(&self, store_id: u64, region_id: u64) -> bool {
        let Some(candidate) = self.regions.get(&region_id) else {
            return false;
        };

        // Any other replica may outrank it: one of an old copy is quarantined only until its fence.
        let mut replicas = candidate.replicas.iter();
        let has_rival = replicas.any(|(id, replica)| *id != store_id && has_data(replica));
        let continues_from_it = !has_rival && self.kept.contains_key(&region_id);

        candidate.state == State::Lost && !continues_from_it
    }

    pub(super) fn next_round(&self) -> Round {
        let lost = || {
            self.regions
                .iter()
                .filter(|(_, it)| it.state == State::Lost)
        };
        let replicas =
            || lost().flat_map(|(id, it)| it.replicas.iter().map(move |one| (*id, *one)));
        let unfenced = replicas().filter(|(_, (_, it))| !it.is_fenced);
        let fence = by_store(unfenced.map(|(id, (store_id, _))| (store_id, Step::Fence(id))));
        if !fence.is_empty() {
            return Round::Prepare(fence);
        }
        let behind = lost().filter(|(_, it)| it.best.1.has_unapplied);
        let apply = by_store(behind.map(|(id, it)| (it.best.0, Step::ApplyLog(*id))));
        if !apply.is_empty() {
            return Round::Prepare(apply);
        }
        if let Some((id, _)) = self.reports.iter().find(|(_, it)| it.is_changing) {
            return Round::Wait(format!("store {id} is creating or removing replicas"));
        }
        if let Some(id) = self.electing().first() {
            return Round::Wait(format!("region {id} is electing a leader"));
        }
        let rebuild = self.rebuild();
        if !rebuild.is_empty() {
            return Round::Rebuild(rebuild);
        }
        let destroy = by_store(replicas().map(|(id, (store_id, _))| (store_id, Step::Destroy(id))));
        match destroy.is_empty() {
            true => Round::Done(self.kept.keys().copied().collect()),
            false => Round::Prepare(destroy),
        }
    }

    fn rebuild(&self) -> Steps {
        let region = |template: &Region, store_id, (start, end): &Range| {
            let (mut region, mut peer) = (template.clone(), Peer::default());
            peer.set_store_id(store_id);
            region.set_peers(vec![peer].into());
            region.set_start_key(start.clone());
            region.set_end_key(end.clone());
            WireRegion(region)
        };
        let rebuilt = self.keeping(State::Lost).map(|(id, candidate)| {
            let (store_id, source) = (candidate.best.0, Some(id));
            let regions = self.kept[&id]
                .iter()
                .map(|it| region(candidate.region(), store_id, it));
            (
                store_id,
                Step::Rebuild {
                    source,
                    regions: regions.collect(),
                },
            )
        });
        fail::fail_point!("pd_recovery_leaves_holes", |_| by_store(rebuilt.clone()));
        let store = self.reports.keys().next().copied();
        let empty = store.into_iter().flat_map(|store_id| {
            self.holes.iter().map(move |range| {
                let regions = vec![region(&Region::default(), store_id, range)];
                (
                    store_id,
                    Step::Rebuild {
                        source: None,
                        regions,
                    },
                )
            })
        });
        by_store(rebuilt.chain(empty))
    }
}

fn by_store(steps: impl Iterator<Item = (u64, Step)>) -> Steps {
    let mut all = Steps::new();
    steps.for_each(|(store_id, step)| all.entry(store_id).or_default().push(step));
    all
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    /// Parses `store region start-end version voters last-index flags`. Stores 1 and 2 survive.
    fn reports(replicas: &[&str]) -> Reports {
        let mut reports = Reports::from([1, 2].map(|id| (id, Replicas::default())));
        for line in replicas {
            let words: Vec<&str> = line.split(' ').collect();
            let number = |place: usize| words[place].parse::<u64>().unwrap();
            let has = |flag| words.get(6).is_some_and(|it| it.contains(flag));
            let (start, end) = words[2].split_once('-').unwrap();
            let mut region = Region::default();
            region.set_id(number(1));
            region.set_start_key(start.into());
            region.set_end_key(end.into());
            region.mut_region_epoch().set_version(number(3));
            for store_id in words[4].chars() {
                let peer = region.mut_peers().push_default();
                peer.set_store_id(store_id.to_digit(10).unwrap().into());
            }
            reports.get_mut(&number(0)).unwrap().replicas.push(Replica {
                region: WireRegion(region),
                last_entry: (6, number(5)),
                is_leader: has('L'),
                is_quarantined: has('Q'),
                is_fenced: has('F'),
                has_unapplied: has('U'),
            });
        }
        reports
    }

    fn shown(store_id: u64, step: &Step) -> String {
        let Step::Rebuild { source, regions } = step else {
            return format!("{store_id} {step:?}");
        };
        let ranges = regions.iter().map(|WireRegion(it)| {
            format!(
                " {}-{}",
                it.get_start_key().escape_ascii(),
                it.get_end_key().escape_ascii()
            )
        });
        format!("{store_id} {source:?}{}", ranges.collect::<String>())
    }

    #[test_case(&["1 7 - 1 123 9 L", "2 7 - 1 123 9"] => "Done([7])"; "a quorum survives")]
    #[test_case(&["1 7 - 1 123 9"] => "Wait(\"region 7 is electing a leader\")"; "an election")]
    #[test_case(&["1 7 - 1 134 9 L"] => "1 Fence(7)"; "a leader without a quorum")]
    #[test_case(&["1 7 - 1 123 9", "2 7 - 1 123 9 Q"] => "1 Fence(7); 2 Fence(7)"; "a corrupt voter")]
    #[test_case(&["1 7 - 1 1 9 U"] => "1 Fence(7)"; "the only voter needs a snapshot")]
    #[test_case(&["1 7 - 1 123 9 U", "2 7 - 1 123 8"] => "1 Fence(7); 2 Fence(7)"; "the only candidate has a shorter log")]
    #[test_case(&["1 7 - 1 123 9 U", "2 7 - 1 123 9"] => "Wait(\"region 7 is electing a leader\")"; "another voter can lead")]
    #[test_case(&["1 7 - 1 12345 9 FU", "2 7 - 1 12345 8 FU"] => "1 ApplyLog(7)"; "the longest log")]
    #[test_case(&["1 7 - 1 12345 8 F", "2 7 - 1 12345 9 FQ"] => "1 Some(7) -"; "a corrupt replica comes last")]
    #[test_case(&["1 7 - 1 134 9 F", "2 8 c-f 3 234 6 F"] => "1 Some(7) -c f-; 2 Some(8) c-f"; "a missed split")]
    #[test_case(&["2 7 c-f 1 234 9 F"] => "1 None -c; 1 None f-; 2 Some(7) c-f"; "ranges without a replica")]
    #[test_case(&["1 9 - 5 1 6 L", "2 7 - 1 12345 8 F"] => "2 Destroy(7)"; "a superseded replica")]
    fn next_round(replicas: &[&str]) -> String {
        let reports = reports(replicas);
        match Layout::new(&reports, &BTreeSet::new()).next_round() {
            Round::Prepare(steps) | Round::Rebuild(steps) => {
                let all = steps
                    .iter()
                    .flat_map(|(id, it)| it.iter().map(|step| shown(*id, step)));
                all.collect::<Vec<_>>().join("; ")
            }
            other => format!("{other:?}"),
        }
    }

    #[test_case(&["1 7 - 1 123 9 Q", "2 7 - 1 123 8"] => true; "an intact replica survives")]
    #[test_case(&["1 7 - 1 123 9 Q", "2 7 - 1 123 8 Q"] => true; "an old copy may survive")]
    #[test_case(&["1 7 - 1 134 9 Q"] => false; "it is the only replica")]
    #[test_case(&["1 7 - 1 134 9 Q", "2 9 - 5 2 6 L"] => true; "its region is superseded")]
    fn quarantined_replica_is_discarded(replicas: &[&str]) -> bool {
        let reports = reports(replicas);
        Layout::new(&reports, &BTreeSet::new()).discards(1, 7)
    }
}

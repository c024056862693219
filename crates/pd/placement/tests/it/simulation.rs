//! Random clusters with lost steps and failing stores. They end fully replicated, balanced and
//! idle, and no step costs a region its quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use placement::{
    LabelConstraint, LabelOp, Peer, Policy, Region, RegionLoad, Role, Rule, RuleRole, StepCommand,
    Store, StoreState, ready,
};
use proptest::prelude::{Strategy, any, prop_oneof, proptest};
use proptest::strategy::Just;
use test_tools::tier;

use crate::cluster::{Cluster, has_quorum};

/// The time between two scheduling rounds.
const TICK: Duration = Duration::from_secs(10);
/// The number of ticks after which the cluster must be idle. It includes the time to declare a
/// store down.
const TICKS_MAX: usize = 1500;
/// The number of ticks without operators after which the cluster counts as idle.
const IDLE_TICKS: usize = 200;

/// The condition of a store.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Condition {
    Serves,
    /// The store serves but must not have leaders.
    Follows,
    Leaves,
    Dies,
}

impl Condition {
    fn stays(self) -> bool {
        matches!(self, Condition::Serves | Condition::Follows)
    }
}

#[derive(Clone, Debug)]
struct Scenario {
    conditions: Vec<Condition>,
    /// For each region the roles of its peers on the stores, in order; `None` is no peer.
    regions: Vec<Vec<Option<Role>>>,
    max_replicas: usize,
    seed: u64,
}

fn scenarios() -> impl Strategy<Value = Scenario> {
    let sizes = (
        1..=7_usize,
        1..40_usize,
        prop_oneof![Just(1_usize), Just(3), Just(5)],
    );
    sizes.prop_flat_map(|(stores, regions, max_replicas)| {
        let condition = prop_oneof![
            8 => Just(Condition::Serves),
            1 => Just(Condition::Follows),
            1 => Just(Condition::Leaves),
            1 => Just(Condition::Dies),
        ];
        let role = prop_oneof![
            4 => Just(None),
            8 => Just(Some(Role::Voter)),
            1 => Just(Some(Role::Learner)),
            1 => Just(Some(Role::IncomingVoter)),
            1 => Just(Some(Role::DemotingVoter)),
        ];
        let peers = proptest::collection::vec(role, stores);
        (
            proptest::collection::vec(condition, stores),
            proptest::collection::vec(peers, regions),
            any::<u64>(),
        )
            .prop_map(move |(conditions, regions, seed)| Scenario {
                conditions,
                regions,
                max_replicas,
                seed,
            })
    })
}

/// A deterministic pseudo-random number generator.
struct Rng(u64);

impl Rng {
    fn one_in(&mut self, sides: u64) -> bool {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33).is_multiple_of(sides)
    }
}

struct World {
    cluster: Cluster,
    live: BTreeSet<u64>,
    rng: Rng,
    /// The steps in flight.
    in_flight: Vec<StepCommand>,
}

impl World {
    fn new(scenario: &Scenario) -> World {
        let mut cluster = Cluster::default();
        cluster.view.settings.max_replicas = scenario.max_replicas;
        cluster.last_id = 1_000_000;
        let mut live = BTreeSet::new();
        for (id, condition) in (1..).zip(&scenario.conditions) {
            let mut store = Store::new(id);
            if *condition == Condition::Leaves {
                store.state = StoreState::Offline;
            }
            store.may_lead = *condition != Condition::Follows;
            if *condition != Condition::Dies {
                live.insert(id);
            }
            cluster.view.stores.insert(id, store);
        }
        for (id, roles) in (1..).zip(&scenario.regions) {
            let peers = (1..).zip(roles).filter_map(|(store_id, role)| {
                role.map(|role| Peer {
                    id: id * 100 + store_id,
                    store_id,
                    role,
                })
            });
            let region = Region {
                id,
                version: 1,
                conf_ver: 1,
                peers: peers.collect(),
                size_mib: 10,
                ..Region::default()
            };
            // Skip regions that have no quorum to begin with.
            if has_quorum(&region, &live) {
                cluster.view.regions.insert(id, region);
            }
        }
        World {
            cluster,
            live,
            rng: Rng(scenario.seed),
            in_flight: Vec::new(),
        }
    }

    /// Simulates everything but operator steps: time, elections, snapshots and heartbeats.
    fn advance(&mut self) {
        let view = &mut self.cluster.view;
        view.now += TICK;
        view.round += 1;
        for store in view.stores.values_mut() {
            if !self.live.contains(&store.id) {
                store.silent += TICK;
            }
        }
        for region in view.regions.values_mut() {
            let is_alive = |peer: &Peer| self.live.contains(&peer.store_id);
            let dead = region.peers.iter().filter(|peer| !is_alive(peer));
            region.down = dead.map(|peer| peer.id).collect();
            let rng = &mut self.rng;
            let down = &region.down;
            region
                .pending
                .retain(|id| down.contains(id) || !rng.one_in(3));
            if !region.leading().is_some_and(is_alive) {
                let mut voters = region
                    .peers
                    .iter()
                    .filter(|peer| is_alive(peer) && peer.role != Role::Learner);
                region.leader = voters.next().map(|peer| peer.id);
            }
        }
        let regions: Vec<u64> = self.cluster.view.regions.keys().copied().collect();
        for region_id in regions {
            let command = self.cluster.heartbeat(region_id);
            self.in_flight.extend(command);
        }
    }

    /// Delivers, delays or drops each step in flight.
    fn deliver(&mut self) {
        for command in std::mem::take(&mut self.in_flight) {
            if self.rng.one_in(8) {
                continue;
            }
            if self.rng.one_in(4) {
                self.in_flight.push(command);
                continue;
            }
            let region_id = command.region.id;
            // Rejections are expected.
            let _ = self.cluster.execute(&command);
            let region = &self.cluster.view.regions[&region_id];
            assert!(
                has_quorum(region, &self.live),
                "{:?} breaks the quorum of {region:?}",
                command.step
            );
            let stores: BTreeSet<u64> = region.peers.iter().map(|peer| peer.store_id).collect();
            assert_eq!(stores.len(), region.peers.len(), "{region:?}");
        }
    }

    /// Runs until the cluster has been idle for a while.
    fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..TICKS_MAX {
            self.advance();
            let planned = self.cluster.plan();
            let repeated = self.cluster.operators.tick(&self.cluster.view);
            let is_idle = planned.is_empty() && self.cluster.operators.iter().next().is_none();
            quiet = if is_idle { quiet + 1 } else { 0 };
            if quiet == IDLE_TICKS {
                return;
            }
            self.in_flight
                .extend(planned.into_iter().filter_map(|(_, command)| command));
            self.in_flight.extend(repeated);
            self.deliver();
        }
        let busy: Vec<String> = self
            .cluster
            .operators
            .iter()
            .map(|(one, _)| one.to_string())
            .collect();
        panic!("the cluster never became idle: {busy:#?}");
    }
}

/// Checks that every region has as many replicas as the stores allow.
fn check_replicated(world: &World, scenario: &Scenario) {
    let serving = scenario
        .conditions
        .iter()
        .filter(|condition| condition.stays())
        .count();
    for region in world.cluster.view.regions.values() {
        assert!(!region.is_joint(), "{region:?}");
        let voters = region.voters().count();
        assert!(voters <= scenario.max_replicas.max(serving), "{region:?}");
        if scenario.conditions.len() > 1 && serving >= scenario.max_replicas {
            assert_eq!(voters, scenario.max_replicas, "{region:?}");
            assert_eq!(region.peers.len(), voters, "{region:?}");
            let condition = |peer: &Peer| scenario.conditions[peer.store_id as usize - 1];
            assert!(
                region.peers.iter().all(|peer| condition(peer).stays()),
                "{region:?}"
            );
            let could_lead = region
                .peers
                .iter()
                .any(|peer| condition(peer) == Condition::Serves);
            let leader = condition(region.leading().unwrap());
            assert!(!could_lead || leader == Condition::Serves, "{region:?}");
        }
    }
}

/// Checks that peers and leaders are balanced.
fn check_balanced(world: &World, scenario: &Scenario) {
    let serving: Vec<u64> = (1..)
        .zip(&scenario.conditions)
        .filter(|(_, condition)| condition.stays())
        .map(|(id, _)| id)
        .collect();
    let follows = scenario.conditions.contains(&Condition::Follows);
    // A single replica is the leader, so it is not moved to a store that must not have leaders.
    if scenario.conditions.len() < 2
        || serving.len() < scenario.max_replicas
        || (follows && scenario.max_replicas == 1)
    {
        return;
    }
    let (mut peers, mut leaders) = (BTreeMap::new(), BTreeMap::new());
    for region in world.cluster.view.regions.values() {
        for peer in &region.peers {
            *peers.entry(peer.store_id).or_insert(0) += 1;
        }
        *leaders
            .entry(region.leading().unwrap().store_id)
            .or_insert(0) += 1;
    }
    let mut checked = vec![("peers", peers)];
    // If some stores must not have leaders, leader balance depends on where the replicas are.
    if !follows {
        checked.push(("leaders", leaders));
    }
    for (what, counts) in checked {
        let counts: Vec<i32> = serving
            .iter()
            .map(|id| counts.get(id).copied().unwrap_or(0))
            .collect();
        let spread = counts.iter().max().unwrap() - counts.iter().min().unwrap();
        assert!(spread <= 2, "{what}: {counts:?}");
    }
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(tier::sample(64, 256)))]

    #[test]
    fn clusters_end_replicated_balanced_and_idle(scenario in scenarios()) {
        let mut world = World::new(&scenario);
        world.settle();
        check_replicated(&world, &scenario);
        check_balanced(&world, &scenario);
    }
}

#[test]
fn scheduling_waits_for_region_heartbeats() {
    let scenario = Scenario {
        conditions: vec![Condition::Serves; 3],
        regions: vec![vec![Some(Role::Voter); 3]; 20],
        max_replicas: 3,
        seed: 1,
    };
    let mut world = World::new(&scenario);
    let soon = Duration::from_secs(30);
    let view = &mut world.cluster.view;
    assert!(ready(view, soon).is_err());
    assert_eq!(ready(view, Duration::from_secs(300)), Ok(()));
    let last = view.regions.len() as u64;
    for region in view
        .regions
        .values_mut()
        .filter(|region| region.id + 2 <= last)
    {
        region.leader = Some(region.peers[0].id);
    }
    assert_eq!(ready(view, soon), Ok(()));
    // Stale replicas, which no heartbeat lists, must not hold back repairs.
    view.stores.get_mut(&2).unwrap().reported_regions = 24;
    assert_eq!(ready(view, soon), Ok(()));
    // A store that reports many more regions than PD knows.
    view.stores.get_mut(&2).unwrap().reported_regions = 30;
    assert!(ready(view, soon).is_err());
}

/// A mutant, enabled by a fail point.
mod failpoints {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn second_operator_on_a_region_is_detected() {
        if !fail::has_failpoints() {
            return test_tools::skip::skip(test_tools::skip::Missing::FailPoints);
        }
        let voter = Some(Role::Voter);
        let scenario = Scenario {
            conditions: vec![Condition::Serves; 5],
            regions: vec![vec![voter, voter, voter, None, None]; 20],
            max_replicas: 3,
            seed: 1,
        };
        World::new(&scenario).settle();
        fail::cfg("placement_operators_overlap", "return").unwrap();
        let settled = catch_unwind(|| World::new(&scenario).settle());
        fail::remove("placement_operators_overlap");
        let message = settled.unwrap_err();
        let message = message.downcast_ref::<String>().unwrap();
        assert!(message.contains("begins during"), "{message}");
    }
}

/// Rules with zones as a bit set. The first one is for a voter or the leader.
fn rule_sets() -> impl Strategy<Value = Vec<Rule>> {
    let rule = (0..3_usize, 1..=3_usize, 1..8_u8);
    (proptest::collection::vec(rule, 1..=3), any::<bool>()).prop_map(|(rules, has_leader)| {
        let rules = rules
            .into_iter()
            .enumerate()
            .map(|(at, (role, count, zones))| {
                let mut rule = Rule::default();
                (rule.role, rule.count) = match at {
                    0 if has_leader => (RuleRole::Leader, 1),
                    0 => (RuleRole::Voter, count),
                    _ => (
                        [RuleRole::Voter, RuleRole::Follower, RuleRole::Learner][role],
                        count,
                    ),
                };
                let zones = (0..3).filter(|zone| zones >> zone & 1 == 1);
                rule.constraints.push(LabelConstraint {
                    key: "zone".to_owned(),
                    op: LabelOp::In,
                    values: zones.map(|zone| zone.to_string()).collect(),
                });
                rule.location_labels = vec!["zone".to_owned()];
                rule
            });
        rules.collect()
    })
}

/// Returns whether each of `slots` can get one of `stores` for itself.
fn can_fill(slots: &[&Rule], stores: &[&Store]) -> bool {
    let Some((rule, rest)) = slots.split_first() else {
        return true;
    };
    (0..stores.len()).any(|at| {
        rule.accepts(stores[at]) && can_fill(rest, &[&stores[..at], &stores[at + 1..]].concat())
    })
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(tier::sample(16, 48)))]

    #[test]
    fn rules_that_can_be_met_are_met_and_hot_regions_come_to_rest(
        mut scenario in scenarios(),
        rules in rule_sets(),
    ) {
        scenario.regions.truncate(6);
        let follows = scenario.conditions.iter_mut().filter(|it| **it == Condition::Follows);
        follows.for_each(|it| *it = Condition::Serves);
        let mut world = World::new(&scenario);
        let Cluster { view, policies, hot, .. } = &mut world.cluster;
        for store in view.stores.values_mut() {
            store.labels.insert("zone".to_owned(), (store.id % 3).to_string());
        }
        (hot.limit, hot.size_mib_max) = (4, 512);
        for id in view.regions.keys() {
            let mut policy = Policy::default();
            policy.rules.clone_from(&rules);
            policies.insert(*id, policy);
            let [read, write] = [0, 32].map(|by| ((scenario.seed >> (by + 3 * id)) & 7) as f64 * 100.0);
            hot.loads.insert(*id, RegionLoad { read, write });
        }
        world.settle();

        let (view, indexed) = (&world.cluster.view, world.cluster.indexed());
        let stays = |store: &&Store| scenario.conditions[store.id as usize - 1].stays();
        let staying: Vec<&Store> = view.stores.values().filter(stays).collect();
        let slots: Vec<&Rule> = rules.iter().flat_map(|it| std::iter::repeat_n(it, it.count)).collect();
        for region in view.regions.values().filter(|_| view.stores.len() > 1) {
            let explanation = indexed.explain(region);
            match can_fill(&slots, &staying) {
                true => assert!(explanation.is_satisfied(), "{region:?}: {explanation:#?}"),
                false => assert!(explanation.fits.iter().any(|it| it.obstacle.is_some())),
            }
        }
    }
}

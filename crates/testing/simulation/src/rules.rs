//! Placement rules that change under all faults. Once the faults are healed, every region must come
//! to meet the last rules.

use std::time::Duration;

use kvproto::metapb::{PeerRole, Store};
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::client::Client;
use crate::pd_cluster::Route;
use crate::workloads::Workloads;
use crate::{merges, play};

const FAULTS: Duration = Duration::from_secs(6);
/// The zone of each store, from store 1 on.
const ZONES: [&str; 5] = ["a", "a", "b", "b", "c"];

/// Longer than the interval of store heartbeats, which carry the leader preferences.
const UNTIL_STORES_KNOW: Duration = Duration::from_secs(5);
const UNTIL_ELECTED: Duration = Duration::from_secs(4);

fn zone(store_id: u64) -> &'static str {
    ZONES[store_id as usize - 1]
}

pub(crate) fn with_zone(mut store: Store) -> Store {
    let zone = zone(store.get_id());
    let label = store.mut_labels().push_default();
    label.set_key("zone".to_owned());
    label.set_value(zone.to_owned());
    store
}

/// A role, a count and the allowed zones.
type Rule = (&'static str, u64, &'static str);

const RULE_SETS: [&[Rule]; 5] = [
    &[],
    &[("voter", 3, "bc")],
    &[("voter", 3, "ab"), ("learner", 1, "c")],
    &[("leader", 1, "c"), ("follower", 2, "ab")],
    &[("voter", 2, "abc"), ("voter", 1, "c")],
];
const LAST_RULES: &[Rule] = &[
    ("leader", 1, "a"),
    ("follower", 2, "b"),
    ("learner", 1, "c"),
];

async fn set_rules(admin: &Admin, [start, end]: [&str; 2], rules: &[Rule]) {
    admin
        .cluster
        .log_event(format!("the rules from {start:?} to {end:?} are {rules:?}"));
    let rules = rules.iter().enumerate().map(|(id, (role, count, zones))| {
        let values: Vec<char> = zones.chars().collect();
        json!({
            "id": id.to_string(), "role": role, "count": count, "start_key": start, "end_key": end,
            "label_constraints": [{ "key": "zone", "op": "in", "values": values }],
            "location_labels": ["zone"],
        })
    });
    let rules: Value = rules.collect();
    let bundles = json!([{ "group_id": "sim", "group_override": true, "rules": rules }]);
    let set = admin.request(async |pd| pd.set_rule_bundles(bundles.clone()).await);
    set.await.expect("PD rejected valid rules");
    admin.cluster.count("rules changed");
}

fn meets_last_rules(route: &Route) -> bool {
    let peers = route.region.get_peers().iter();
    let mut peers: Vec<_> = peers.map(|it| (it.get_store_id(), it.get_role())).collect();
    peers.sort_by_key(|(store_id, _)| *store_id);
    let (leader, voter) = (route.leader.get_store_id(), PeerRole::Voter);
    leader <= 2
        && peers
            == [
                (leader, voter),
                (3, voter),
                (4, voter),
                (5, PeerRole::Learner),
            ]
}

/// Crashes the store of the `leader` rule while PD moves no leader. The peer of the `voter` rule
/// must win every election, and not that of the `follower` rule.
async fn check_failover(client: &Client, admin: &Admin) {
    let (cluster, timer) = (&client.cluster, &client.cluster.runtime.timer);
    if cluster
        .stores()
        .iter()
        .any(|id| cluster.lacks_liveness(*id))
    {
        return;
    }
    let rules = [("leader", 1, "c"), ("voter", 1, "b"), ("follower", 1, "a")];
    set_rules(admin, ["", ""], &rules).await;
    let is_placed = |route: &Route| {
        let peers = route.region.get_peers().iter();
        let voters = peers.filter(|it| it.get_role() == PeerRole::Voter);
        let mut zones: Vec<_> = voters.map(|it| zone(it.get_store_id())).collect();
        zones.sort_unstable();
        zones == ["a", "b", "c"] && zone(route.leader.get_store_id()) == "c"
    };
    let all_placed = || {
        let routes = cluster.pd.routes();
        let starts = routes.iter().map(|it| it.region.get_start_key());
        let ends = routes.iter().map(|it| it.region.get_end_key());
        let edge: [&[u8]; 1] = [b""];
        starts.chain(edge).eq(edge.into_iter().chain(ends)) && routes.iter().all(is_placed)
    };
    // PD may not know every region yet, and an operator may still be running.
    let placed = async {
        loop {
            while !all_placed() {
                admin.pause(500).await;
            }
            cluster.pd.halt_scheduling(true).await;
            timer.sleep(UNTIL_STORES_KNOW).await;
            if all_placed() {
                break;
            }
            cluster.pd.halt_scheduling(false).await;
        }
    };
    cluster.in_time("the leaders are not placed", placed).await;
    cluster.crash(5);
    timer.sleep(UNTIL_ELECTED).await;
    for route in cluster.pd.routes() {
        let (region_id, store_id) = (route.region.get_id(), route.leader.get_store_id());
        assert_eq!(zone(store_id), "b", "the leader of region {region_id}");
        cluster.count("preferred voter elected");
    }
    cluster.start(5);
    cluster.pd.halt_scheduling(false).await;
}

/// Ends with three voters and a learner in every region.
pub(crate) async fn run(client: &Client) {
    let (cluster, admin) = (&client.cluster, Admin::new(&client.cluster));
    let (clock, work) = (cluster.runtime.clock.clone(), Workloads::open(client).await);
    cluster.pd.configure(json!({ "key-type": "raw" })).await;
    merges::set_checker(cluster, true).await;

    let (tasks, end) = work.spawn_under_faults(client, 2, FAULTS);
    while clock.now() < end {
        let range = [["", ""], ["68", "70"], ["63", "73"]][cluster.rng.below(3) as usize];
        set_rules(&admin, range, RULE_SETS[cluster.rng.below(5) as usize]).await;
        admin.pause(3_000).await;
    }
    cluster.join_tasks(tasks).await;

    merges::set_checker(cluster, false).await;
    check_failover(client, &admin).await;
    set_rules(&admin, ["", ""], LAST_RULES).await;
    let checks = async {
        work.check(client).await;
        while !cluster.pd.routes().iter().all(meets_last_rules) {
            admin.pause(500).await;
        }
    };
    cluster
        .in_time("the regions do not meet their rules", checks)
        .await;
    play::settle(client, &clock).await;
}

//! The documents that released versions have stored keep their meaning.

use pd_scheduler::region_labels;
use placement::Reason;

use crate::world::{CLUSTER_ID, STORE_IDS, World, key};

const DOCUMENTS: [(&str, &str); 7] = [
    // Earlier versions accepted any `key-type`, and 0 replicas.
    (
        "config",
        r#"{"pd-server.key-type":"row","replication.max-replicas":0,
            "schedule.leader-schedule-limit":9}"#,
    ),
    ("config/ttl/schedule.region-schedule-limit", "11"),
    (
        "store_settings",
        r#"{"limit":{"add-peer":15,"remove-peer":15},
            "limits":{"1":{"add-peer":7.5,"remove-peer":15}},
            "weights":{"1":{"leader":3,"region":4}}}"#,
    ),
    (
        "scheduler_config/evict-leader-scheduler",
        r#"{"store-id-ranges":{"2":[{"end-key":"","start-key":""}]},"until":{}}"#,
    ),
    (
        "schedulers",
        r#"{"evicts-slow-store":true,"granted":[],"paused":{"balance-leader-scheduler":[1,2]},
            "reject-leader":[["zone","z"]],"removed":["balance-region-scheduler"]}"#,
    ),
    (
        "rule_bundle/67",
        r#"{"group_id":"g","group_index":1,"group_override":false,"has_default":false,
            "rules":[{"count":1,"end_key":"","group_id":"g","id":"r","is_witness":false,
                      "role":"learner","start_key":""}]}"#,
    ),
    (
        "region_label/a",
        r#"{"data":[{"end_key":"7481","start_key":"7480"}],"id":"a","index":1,
            "labels":[{"key":"merge_option","value":"deny"}],"rule_type":"key-range"}"#,
    ),
];

#[test]
fn documents_of_released_versions_take_effect() {
    let world = World::with_voters_on(&STORE_IDS);
    for (name, value) in DOCUMENTS {
        world.put(&key(name), value);
    }

    let view = world
        .scheduler
        .with_view(&world.cluster, |indexed| indexed.view().clone())
        .unwrap();
    assert_eq!(view.settings.max_replicas, 3);
    assert_eq!(view.settings.leader_limit, 9);
    assert_eq!(view.settings.region_limit, 11);
    assert!(view.settings.off.contains(&Reason::BalanceRegion));
    assert_eq!(view.stores[&1].add_limit, 7.5);
    assert_eq!(view.stores[&1].leader_weight, 3.0);
    assert!(!view.stores[&2].may_lead);

    let rule_status = world.scheduler.rule_status(&world.cluster).unwrap();
    assert!(rule_status.is_some());

    let label_rules = world
        .cluster
        .read(|state| region_labels::all(state.etcd(), CLUSTER_ID, 0));
    assert_eq!(label_rules.unwrap().len(), 1);
}

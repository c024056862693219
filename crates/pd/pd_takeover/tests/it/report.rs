//! Which changes between the responses of two PDs count as a difference.

use pd_takeover::{Error, Report};
use serde_json::{Value, json};
use test_case::test_case;

const NOW: i64 = 1000;

/// The responses of a PD, by the last segment of their paths.
fn responses() -> Value {
    json!({
        "cluster": { "id": 7 },
        "config": {
            "schedule": { "max-store-down-time": "20m0s", "patrol-region-interval": "10ms" },
            "replication": { "enable-placement-rules": "true" },
        },
        "placement-rule": [
            { "group_id": "pd", "rules": [{ "group_id": "pd", "id": "default", "count": 3 }] },
        ],
        "stores": {
            "stores": [{
                "store": { "id": 1, "address": "a:1", "last_heartbeat": 100 },
                "status": { "leader_weight": 1 },
            }],
        },
        "limit": { "1": { "add-peer": 15, "remove-peer": 15 } },
        "rules": [{ "id": "schema/t", "index": 2 }],
        "schedulers": ["balance-leader-scheduler", "evict-leader-scheduler"],
        "list": { "store-id-ranges": { "1": [] } },
        "label-property": {},
        "keyspaces": { "keyspaces": [{ "id": 1, "name": "shop", "state": "ENABLED" }] },
        "safepoint": {
            "gc_safe_point": 50,
            "service_gc_safe_points": [
                { "service_id": "ticdc", "safe_point": 60, "expired_at": NOW + 3600 },
                { "service_id": "ticdc", "safe_point": 70, "expired_at": NOW + 3600 },
            ],
        },
    })
}

fn report_of(responses: &Value) -> Report {
    let get = |path: &str| {
        let path = path.split('?').next().unwrap();
        Ok::<_, Error>(responses[path.rsplit('/').next().unwrap()].clone())
    };

    Report::read(get, NOW).unwrap()
}

/// Returns the differences after a later heartbeat and one other change.
fn differences_after(field: &str, value: Value) -> Vec<String> {
    let mut next = responses();
    next["stores"]["stores"][0]["store"]["last_heartbeat"] = json!(101);
    *next.pointer_mut(field).unwrap() = value;

    report_of(&responses()).differences(&report_of(&next))
}

#[test_case("/cluster/id", json!(8), "cluster id was 7, and is 8")]
#[test_case("/config/schedule/max-store-down-time", json!("30m"), "max-store-down-time")]
#[test_case("/placement-rule/0/rules/0/count", json!(5), "placement rule pd/default")]
#[test_case("/stores/stores/0/status/leader_weight", json!(2), "store 1 was")]
#[test_case("/stores/stores/0/store/last_heartbeat", json!(100), "sent no heartbeat")]
#[test_case("/limit/1/add-peer", json!(16), "store 1 was")]
#[test_case("/rules", json!(null), "region label rule schema/t")]
#[test_case("/schedulers/0", json!("other"), "balance-leader-scheduler")]
#[test_case("/list/store-id-ranges", json!({ "2": [] }), "was [1], and is [2]")]
#[test_case("/keyspaces/keyspaces/0/id", json!(2), "keyspace shop")]
#[test_case("/safepoint/gc_safe_point", json!(49), "fell from 50 to 49")]
#[test_case("/safepoint/service_gc_safe_points", json!([]), "GC barrier ticdc")]
fn loss_is_a_difference(field: &str, value: Value, expected: &str) {
    let differences = differences_after(field, value);

    assert_eq!(differences.len(), 1, "{differences:?}");
    assert!(differences[0].contains(expected), "{differences:?}");
}

#[test_case("/config/schedule/max-store-down-time", json!("20m"))]
#[test_case("/config/schedule/patrol-region-interval", json!("1s"))]
#[test_case("/limit/1/add-peer", json!(15.0))]
#[test_case("/safepoint/service_gc_safe_points/0/safe_point", json!(61))]
#[test_case("/safepoint/service_gc_safe_points/1/safe_point", json!(60))]
fn other_spelling_or_progress_is_no_difference(field: &str, value: Value) {
    assert_eq!(differences_after(field, value), [""; 0]);
}

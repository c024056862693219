//! How an operator learns of a stored document that does not parse, and repairs it.

use kvproto::etcdserverpb::KvClient;
use pd_etcd::requests;
use test_case::test_case;

use crate::world::World;

const TRUNCATED: &[u8] = b"{\"1\": ";

#[test_case("store_settings", "stores/limit", r#"{"rate": 7}"#)]
#[test_case(
    "leader_priorities",
    "members/name/pd-test",
    r#"{"leader-priority": 2}"#
)]
fn a_corrupt_document_is_reported_and_kept(name: &str, route: &str, body: &str) {
    // The health check probes the store, so its address is one that this test owns.
    let mut world = World::new();
    let mut bootstrap = world.bootstrap_request();
    bootstrap.mut_store().set_address(world.address.clone());
    granted!(world, world.pd.bootstrap(&bootstrap));

    let key = format!("/pd/{}/{name}", world.cluster_id);
    let route = format!("/pd/api/v1/{route}");
    let remedy = format!("etcdctl del {key}");

    let put = requests::put(key.clone(), TRUNCATED);
    KvClient::new(world.channel()).put(&put).unwrap();

    // PD still starts, and clients still find it.
    world.restart();
    let etcd = KvClient::new(world.channel());
    assert_eq!(world.http("GET", "/pd/api/v1/members", "").0, 200);

    let health = || world.http("GET", "/pd/api/v1/cluster/health", "").1;
    let report = health();
    assert!(report.contains("document_corrupt"), "{report}");
    assert!(report.contains(&remedy), "{report}");

    let (status, text) = world.http("POST", &route, body);
    assert_eq!(status, 500, "{text}");
    assert!(text.contains(&remedy), "{text}");

    let get = requests::range(key.clone(), "");
    assert_eq!(
        etcd.range(&get).unwrap().get_kvs()[0].get_value(),
        TRUNCATED
    );

    etcd.delete_range(&requests::delete(key)).unwrap();

    assert!(!health().contains("document_corrupt"));
    assert_eq!(world.http("POST", &route, body).0, 200);
}

#[test]
fn corrupt_settings_can_be_replaced_but_not_deleted() {
    let world = World::new();
    let etcd = KvClient::new(world.channel());
    let key = format!("/pd/{}/config", world.cluster_id);
    let set_replicas = || world.http("POST", "/pd/api/v1/config", r#"{"max-replicas": 5}"#);

    let halted = r#"{"schedule.halt-scheduling":true}"#;
    let remedy = format!("etcdctl put {key}");

    etcd.put(&requests::put(key.clone(), TRUNCATED)).unwrap();
    let (status, text) = set_replicas();
    assert_eq!(status, 500, "{text}");
    assert!(text.contains(&remedy), "{text}");

    let error = etcd
        .delete_range(&requests::delete(key.clone()))
        .unwrap_err();
    assert!(error.to_string().contains(&remedy), "{error}");
    assert_eq!(set_replicas().0, 500);

    etcd.put(&requests::put(key, halted)).unwrap();
    assert_eq!(set_replicas().0, 200);
}

#[test]
fn placement_rules_are_deleted_only_while_scheduling_is_halted() {
    let world = World::new();
    let etcd = KvClient::new(world.channel());
    let key = format!("/pd/{}/rule_bundle/7064", world.cluster_id);
    etcd.put(&requests::put(key.clone(), TRUNCATED)).unwrap();

    let delete = requests::delete(key);
    let error = etcd.delete_range(&delete).unwrap_err();
    assert!(error.to_string().contains("halt-scheduling"), "{error}");

    let (status, text) = world.http("POST", "/pd/api/v1/config", r#"{"halt-scheduling": true}"#);
    assert_eq!(status, 200, "{text}");
    assert_eq!(etcd.delete_range(&delete).unwrap().get_deleted(), 1);
}

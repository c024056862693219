//! How an operator learns of a stored document that does not parse, and repairs it.

use kvproto::etcdserverpb::KvClient;
use pd_etcd::requests;
use test_case::test_case;

use crate::world::World;

const TRUNCATED: &[u8] = b"{\"1\": ";

#[test_case("config", "config", r#"{"max-replicas": 5}"#)]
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

//! What an import carries over, what it names, and what stops it.

use kvproto_messages::keyspacepb::KeyspaceMeta;
use kvproto_messages::metapb::StoreState;
use pd_core::change::Change;
use pd_core::gc::{FOREVER, Moment, NULL_KEYSPACE, Place, Points};
use pd_core::{TSO_BOUND_KEY, resource_groups};
use pd_etcd::meta_store::parse_number;
use pd_etcd::requests;
use pd_scheduler::evictions::Evictions;
use pd_scheduler::rules::RuleSet;
use pd_scheduler::schedulers::Schedulers;
use pd_scheduler::store_settings::StoreSettings;
use pd_scheduler::{evictions, placement_settings, region_labels};
use pd_takeover::{Pause, import};
use protobuf::Message as _;
use serde_json::{Value, json};
use test_case::test_case;

use crate::sample::{CLUSTER_ID, NO_PAUSE, NOW, REVISION, Sample, own, state_of};

const DEFAULT_RULE: &str = "rules/7064-64656661756c74";
const EVICTIONS: &str = "scheduler_config/evict-leader-scheduler";
const SAVED_SAFE_POINT: &str = "/tidb/store/gcworker/saved_safe_point";

#[test]
fn ids_and_timestamps_continue_after_all_windows() {
    let mut sample = Sample::load();
    let local_window_nanos = sample.number(&own("timestamp")) + 60_000_000_000;
    sample.put(own("lta/east/timestamp"), local_window_nanos.to_be_bytes());

    let entries = sample.import().entries;

    let bound_ms = parse_number(TSO_BOUND_KEY, &entries[TSO_BOUND_KEY]).unwrap();
    assert_eq!(bound_ms, local_window_nanos.div_ceil(1_000_000));

    let window = Change::IdWindow(sample.number(&own("alloc_id")));
    let mut changes = entries
        .iter()
        .map(|(key, value)| Change::decode(key, value));
    assert!(changes.any(|change| change.unwrap().as_ref() == Some(&window)));
}

#[test_case(None => 16; "absent")]
#[test_case(Some(5) => 16; "lower")]
#[test_case(Some(20) => 20; "higher")]
fn gc_safe_point_of_a_keyspace_is_at_least_the_clusters(own_point: Option<u64>) -> u64 {
    let mut sample = Sample::load();
    sample.put(own("gc/safe_point"), format!("{:x}", 16));

    let meta_key = own("keyspaces/meta/00000001");
    let mut meta = KeyspaceMeta::parse_from_bytes(&sample.get(&meta_key).unwrap().value).unwrap();
    meta.mut_config()
        .insert("gc_management_type".to_owned(), "keyspace_level".to_owned());
    sample.put(meta_key, meta.write_to_bytes().unwrap());

    if let Some(safe_point) = own_point {
        let point = json!({ "keyspace_id": 1, "safe_point": safe_point });
        sample.put(own("keyspaces/gc_safe_point/00000001"), point.to_string());
    }

    state_of(&sample.import().entries).gc().points(1).gc
}

#[test]
fn stores_keyspaces_and_resource_groups_are_kept() {
    let mut sample = Sample::load();
    sample.edit_store(2, |store| {
        store.set_state(StoreState::Tombstone);
        store.set_version("7.5.0".to_owned());
    });

    let imported = sample.import();
    let state = state_of(&imported.entries);

    assert_eq!(imported.findings.blockers, [""; 0]);
    assert_eq!(state.cluster().unwrap().get_id(), CLUSTER_ID);
    assert_eq!(state.stores().cluster_version(), "8.5.5+raft.5");
    assert!(state.stores().check_alive(1).is_ok());
    assert_eq!(
        state.stores().check_alive(2),
        Err(pd_etcd::Error::StoreTombstone(2))
    );

    let shop = state.keyspaces().by_name("shop").unwrap();
    assert_eq!(shop.get_config()["owner"], "sales");

    let group = resource_groups::get(state.etcd(), NULL_KEYSPACE, "rg").unwrap();
    let limit = group.get_r_u_settings().get_r_u().get_settings();
    assert_eq!(limit.get_fill_rate(), 2000);
}

#[test]
fn scheduling_is_as_it_was() {
    let state = state_of(&Sample::load().import().entries);
    let etcd = state.etcd();

    let settings = placement_settings::settings(etcd, CLUSTER_ID).unwrap();
    assert_eq!(settings.leader_limit, 6);
    assert_eq!(settings.location_labels, ["zone"]);
    assert_eq!(settings.max_store_down_time.as_secs(), 20 * 60);

    let stores = StoreSettings::stored(etcd, CLUSTER_ID).unwrap();
    assert_eq!(stores.weight(3).region.as_f64(), Some(1.5));
    assert_eq!(stores.limit(3).add_peer.as_f64(), Some(40.0));

    let schedulers = Schedulers::stored(etcd, CLUSTER_ID).unwrap();
    let running = [
        "balance-hot-region-scheduler",
        "balance-leader-scheduler",
        "evict-slow-store-scheduler",
        "grant-leader-scheduler",
    ];
    assert_eq!(schedulers.names(&Evictions::default()), running);
    assert_eq!(
        schedulers.reject_leader,
        [("zone".into(), "z9".into())].into()
    );
    assert_eq!(evictions::without_end(etcd, CLUSTER_ID).unwrap(), [3]);

    let bundles = RuleSet::load(etcd, CLUSTER_ID).unwrap().bundles();
    let groups = bundles.iter().map(|bundle| {
        (
            bundle.group_id.as_str(),
            bundle.group_index,
            bundle.rules.len(),
        )
    });
    assert_eq!(
        Vec::from_iter(groups),
        [("pd", 0, 1), ("TiDB_DDL_112", 40, 2), ("tiflash", 120, 0)]
    );

    assert!(region_labels::find(etcd, CLUSTER_ID, "schema/test/t", 0).is_ok());
}

#[test]
fn rules_that_are_turned_off_do_not_change_the_replica_count() {
    let mut sample = Sample::load();
    sample.edit_json(&own("config"), |config| {
        config["replication"]["enable-placement-rules"] = json!("false");
        config["replication"]["max-replicas"] = json!(5);
    });

    let state = state_of(&sample.import().entries);

    let settings = placement_settings::settings(state.etcd(), CLUSTER_ID).unwrap();
    assert_eq!(settings.max_replicas, 5);
}

#[test]
fn lasting_keys_keep_their_revisions_and_leased_ones_are_dropped() {
    let sample = Sample::load();
    let state = state_of(&sample.import().entries);
    let etcd = state.etcd();

    let task = "/tidb/br-stream/info/l";
    assert_eq!(etcd.get(task.as_bytes()).as_ref(), sample.get(task));

    let leased = "/topology/tidb/127.0.0.1:4400/ttl";
    assert!(sample.get(leased).is_some());
    assert_eq!(etcd.get(leased.as_bytes()), None);

    // A watch that has seen the whole dump would continue here.
    let mut next_revision = requests::range(task, "");
    next_revision.set_revision(REVISION + 1);
    assert!(etcd.revision() > REVISION + 1);
    assert!(etcd.range(&next_revision).is_err());
}

#[test]
fn late_write_of_a_client_is_noticed_and_that_of_a_store_is_not() {
    let before = Sample::load();

    let mut after = before.clone();
    after.put("/global/config/store-generation-1", "99");
    after.put(own("timestamp"), "");
    after.put("/tidb/ddl/global_schema_version", "60");
    after.delete("/tidb/br-stream/info/l");

    let expected = ["/tidb/br-stream/info/l", "/tidb/ddl/global_schema_version"];
    assert_eq!(
        after.dump().differing_keys(&before.dump()),
        expected.map(str::as_bytes).into()
    );
}

#[test]
fn gc_waits_for_its_owner_and_barriers_outlast_the_pause() {
    let mut sample = Sample::load();
    sample.put(own("gc/safe_point"), "ff");
    sample.put(SAVED_SAFE_POINT, "300");

    let service = |id: &str, expired_at: i64| {
        json!({ "service_id": id, "expired_at": expired_at, "safe_point": 400 }).to_string()
    };
    sample.put(
        own("gc/safe_point/service/ticdc"),
        service("ticdc", NOW + 10),
    );
    sample.put(
        own("gc/safe_point/service/native_br"),
        service("native_br", FOREVER),
    );

    let an_hour = Pause {
        began_at: NOW,
        now: NOW + 3600,
    };
    let state = state_of(&import(&sample.dump(), an_hour).unwrap().entries);
    let gc = state.gc();

    assert!(gc.is_claimed());
    assert_eq!(gc.points(NULL_KEYSPACE), Points { txn: 300, gc: 255 });

    let moment = Moment {
        ts: 0,
        seconds: an_hour.now,
    };
    let remaining = |place, service_id: &str| {
        let mut barriers = gc.live_barriers(place, moment);
        let (_, barrier) = barriers.find(|(id, _)| *id == service_id)?;
        Some(barrier.remaining(moment.seconds))
    };
    assert_eq!(remaining(Place::Scope(NULL_KEYSPACE), "ticdc"), Some(10));
    assert_eq!(remaining(Place::Global, "native_br"), Some(FOREVER));
    assert_eq!(remaining(Place::Scope(NULL_KEYSPACE), "gc_worker"), None);
}

#[test]
fn what_stays_behind_is_named() {
    let mut sample = Sample::load();
    sample.put(own("of_a_later_release"), "1");

    let not_carried = sample.import().findings.not_carried.join("\n");

    for name in [
        "of_a_later_release",
        "leader_priority",
        "evict-stopping-store",
        "schedule.affinity-schedule-limit",
        "keys with a lease",
    ] {
        assert!(not_carried.contains(name), "{name} in {not_carried}");
    }
}

#[test_case("/tidb/server/info/1", "TiDB")]
#[test_case("/keyspaces/tidb/1/tidb/server/info/1", "TiDB")]
#[test_case("/tidb/cdc/default/__cdc_meta__/capture/1", "TiCDC")]
#[test_case("/tidb/brie/import/restore/1", "an import or a restore")]
fn running_client_is_found_by_its_lease(key: &str, client: &str) {
    let mut sample = Sample::load();
    assert!(sample.import().findings.running_clients.is_empty());

    sample.put(key, "").lease = 7;

    assert_eq!(sample.import().findings.running_clients, [client].into());
}

#[track_caller]
fn assert_blocked(sample: &Sample, reason: &str) {
    let blockers = sample.import().findings.blockers;

    assert_eq!(blockers.len(), 1, "{blockers:?}");
    assert!(blockers[0].contains(reason), "{blockers:?}");
}

#[test_case("/ms/1/tso/registry/a", "microservices")]
#[test_case(&own("affinity_groups/a"), "affinity groups")]
#[test_case(&own("dc-location/1"), "local TSO")]
#[test_case(&own("cluster/markers/pitr-restore-mode"), "a restore is running")]
#[test_case(&own("keyspaces/gc_safe_point/00000001"), "keyspace shop has safe points")]
fn key_of_a_missing_feature_is_a_blocker(key: &str, reason: &str) {
    let mut sample = Sample::load();
    sample.put(key, r#"{"keyspace_id":1,"safe_point":5}"#);

    assert_blocked(&sample, reason);
}

#[test_case("config", "/replication-mode/replication-mode", json!("dr-auto-sync"), "dr-auto-sync")]
#[test_case("config", "/schedule/schedulers-v2/1/type", json!("scatter-range"), "scatter-range")]
#[test_case("config", "/replication/max-replicas", json!(0), "max-replicas")]
#[test_case(DEFAULT_RULE, "/is_witness", json!(true), "witnesses")]
#[test_case(EVICTIONS, "/store-id-ranges/3/0/end-key", json!("YQ=="), "has key ranges")]
fn setting_that_cannot_be_honoured_is_a_blocker(
    name: &str,
    field: &str,
    value: Value,
    reason: &str,
) {
    let mut sample = Sample::load();
    sample.edit_json(&own(name), |document| {
        *document.pointer_mut(field).unwrap() = value;
    });

    assert_blocked(&sample, reason);
}

#[test]
fn store_that_runs_tikv_or_is_being_removed_is_a_blocker() {
    let mut sample = Sample::load();

    sample.edit_store(2, |store| store.set_version("8.5.5".to_owned()));
    assert_blocked(&sample, "store 2 at 127.0.0.1:5260 runs TiKV");

    sample.edit_store(2, |store| store.set_state(StoreState::Offline));
    assert_blocked(&sample, "store 2 at 127.0.0.1:5260 is being removed");
}

#[test]
fn more_etcd_data_than_pd_holds_is_a_blocker() {
    let mut sample = Sample::load();
    sample.put("/large", vec![0; 65 << 20]);

    assert_blocked(&sample, "65 MiB in etcd");
}

#[test_case("alloc_id")]
#[test_case("timestamp")]
#[test_case("config")]
#[test_case("gc/safe_point")]
#[test_case("gc/safe_point/service/gc_worker")]
#[test_case("raft/s/00000000000000000001")]
#[test_case(DEFAULT_RULE)]
fn malformed_key_is_an_error_with_its_name(name: &str) {
    let mut sample = Sample::load();
    sample.put(own(name), "?");

    let error = import(&sample.dump(), NO_PAUSE).unwrap_err();

    assert!(error.to_string().starts_with(name), "{error}");
}

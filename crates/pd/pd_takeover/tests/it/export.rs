//! What an export writes back after the cluster has changed under this project's PD.

use access::POLICY_KEY;
use pd_core::change::Change;
use pd_core::gc::{Barrier, NULL_KEYSPACE, Place, Points};
use pd_core::state::PdState;
use pd_core::{TSO_BOUND_KEY, etcd_writes};
use pd_etcd::meta_store::{MetaBatch, number_value};
use pd_scheduler::evictions::Evictions;
use pd_scheduler::rules::RuleSet;
use pd_scheduler::{rules, settings};
use pd_takeover::{Entries, Export, Pause, apply_batch, export};
use serde_json::json;
use test_case::test_case;

use crate::sample::{CLUSTER_ID, NO_PAUSE, NOW, Sample, own, state_of};

const A_MINUTE: Pause = Pause {
    began_at: NOW,
    now: NOW + 60,
};

/// The sample, and the metadata of the PD that has taken it over.
struct TakenOver {
    tikv_pd: Sample,
    entries: Entries,
}

impl TakenOver {
    fn new() -> TakenOver {
        let tikv_pd = Sample::load();
        let entries = tikv_pd.import().entries;

        TakenOver { tikv_pd, entries }
    }

    fn change(&mut self, plan: impl FnOnce(&PdState) -> Vec<Change>) {
        let mut batch = MetaBatch::default();
        for change in plan(&state_of(&self.entries)) {
            change.encode(&mut batch).unwrap();
        }

        apply_batch(&mut self.entries, &batch).unwrap();
    }

    fn put(&mut self, key: &str, value: &str) {
        self.change(|state| etcd_writes::plan_put(state.etcd(), key, value).unwrap());
    }

    fn export(&self, pause: Pause) -> Export {
        export(&self.entries, &self.tikv_pd.dump(), pause).unwrap()
    }

    /// Writes an export into the sample, and checks that another one would write nothing.
    fn hand_back(mut self, pause: Pause) -> Sample {
        let exported = self.export(pause);
        assert_eq!(exported.findings.blockers, [""; 0]);

        for (key, value) in exported.writes {
            match value {
                Some(value) => _ = self.tikv_pd.put(key, value),
                None => self.tikv_pd.delete(key),
            }
        }

        assert_eq!(self.export(pause).writes, [].into());
        self.tikv_pd
    }
}

#[test]
fn round_trip_changes_no_metadata() {
    let taken_over = TakenOver::new();
    let first = state_of(&taken_over.entries);

    let returned = taken_over.hand_back(NO_PAUSE);
    let second = state_of(&returned.import().entries);

    for name in ["config", "schedulers", "region_label/schema/test/t"] {
        let value = |state: &PdState| {
            let entry = state.etcd().get(own(name).as_bytes()).unwrap();
            serde_json::from_slice::<serde_json::Value>(&entry.value).unwrap()
        };
        assert_eq!(value(&first), value(&second), "{name}");
    }

    let bundles = |state: &PdState| RuleSet::load(state.etcd(), CLUSTER_ID).unwrap().bundles();
    assert_eq!(bundles(&first), bundles(&second));
    assert_eq!(format!("{:?}", first.gc()), format!("{:?}", second.gc()));
    assert!(first.stores().iter().eq(second.stores().iter()));
}

#[test]
fn undone_takeover_gives_the_pause_back_to_services() {
    let sample = Sample::load();

    let writes = A_MINUTE.extend_services(&sample.dump()).unwrap();

    for (service_id, added_seconds) in [("log-backup-coordinator", 60), ("gc_worker", 0)] {
        let key = own(&format!("gc/safe_point/service/{service_id}"));
        let mut expected = sample.json(&key);
        expected["expired_at"] = json!(expected["expired_at"].as_i64().unwrap() + added_seconds);

        let written = writes[key.as_bytes()].as_ref().unwrap();
        assert_eq!(
            serde_json::from_slice::<serde_json::Value>(written).unwrap(),
            expected
        );
    }
}

#[test]
fn windows_only_grow() {
    let mut taken_over = TakenOver::new();
    let window_nanos = taken_over.tikv_pd.number(&own("timestamp"));
    let bound_ms = window_nanos / 1_000_000 + 60_000;

    taken_over.change(|_| vec![Change::IdWindow(77_000)]);
    taken_over
        .entries
        .insert(TSO_BOUND_KEY.to_vec(), number_value(bound_ms));

    let returned = taken_over.hand_back(NO_PAUSE);
    assert_eq!(returned.number(&own("alloc_id")), 77_000);
    assert_eq!(returned.number(&own("timestamp")), bound_ms * 1_000_000);

    let behind = TakenOver {
        tikv_pd: returned,
        entries: TakenOver::new().entries,
    };
    let returned = behind.hand_back(NO_PAUSE);
    assert_eq!(returned.number(&own("alloc_id")), 77_000);
    assert_eq!(returned.number(&own("timestamp")), bound_ms * 1_000_000);
}

#[test]
fn keys_of_clients_follow_their_puts_and_deletions() {
    let mut taken_over = TakenOver::new();
    taken_over.put("/tidb/cdc/default/default/changefeed/info/new", "{}");

    let task = "/tidb/br-stream/info/l";
    taken_over.change(|state| etcd_writes::plan_delete(state.etcd(), task).unwrap());

    let returned = taken_over.hand_back(NO_PAUSE);

    assert!(
        returned
            .get("/tidb/cdc/default/default/changefeed/info/new")
            .is_some()
    );
    assert!(returned.get(task).is_none());
    assert!(returned.get("/pd/cluster_id").is_some());
    assert!(returned.get(&own("store_settings")).is_none());
}

#[test]
fn changes_of_the_scheduling_are_written_back() {
    let mut taken_over = TakenOver::new();

    let overrides = [("schedule.enable-one-way-merge".to_owned(), json!(true))];
    taken_over.change(|state| settings::plan(state.etcd(), CLUSTER_ID, overrides.into()).unwrap());
    taken_over.change(|state| {
        let drop_policy = |set: &mut RuleSet| {
            set.delete_groups(|group_id| group_id == "TiDB_DDL_112");
            Ok(())
        };
        rules::plan_edit(state, CLUSTER_ID, drop_policy).unwrap()
    });
    taken_over
        .change(|state| Evictions::plan_edit(state, CLUSTER_ID, 0, Evictions::end_all).unwrap());

    let returned = taken_over.hand_back(NO_PAUSE);

    let schedule = &returned.json(&own("config"))["schedule"];
    assert_eq!(schedule["enable-one-way-merge"], "true");
    assert_eq!(schedule["affinity-schedule-limit"], 0);

    let schedulers = schedule["schedulers-v2"].to_string();
    assert!(schedulers.contains("evict-stopping-store"));
    assert!(!schedulers.contains("evict-leader"));

    let bundles = RuleSet::load(state_of(&returned.import().entries).etcd(), CLUSTER_ID);
    let group_ids = bundles
        .unwrap()
        .bundles()
        .into_iter()
        .map(|bundle| bundle.group_id);
    assert_eq!(Vec::from_iter(group_ids), ["pd", "tiflash"]);
}

#[test]
fn rule_whose_stores_have_lost_their_labels_is_a_blocker() {
    let mut taken_over = TakenOver::new();
    taken_over.change(|state| {
        let without_labels = state.stores().iter().map(|info| {
            let mut store = info.store.clone();
            store.clear_labels();
            Change::StorePut(Box::new(store))
        });
        without_labels.collect()
    });

    let blockers = taken_over.export(NO_PAUSE).findings.blockers.join("\n");

    let reason = "would delete the placement rule TiDB_DDL_112";
    assert!(blockers.contains(reason), "{blockers}");
}

#[test]
fn keyspace_level_gc_is_a_blocker() {
    let mut taken_over = TakenOver::new();
    let own_gc = vec![("gc_management_type".to_owned(), "keyspace_level".to_owned())];

    taken_over.change(|state| {
        let planned = state.keyspaces().plan_create(500, "logs", own_gc, NOW);
        planned.unwrap().0
    });

    let blockers = taken_over.export(NO_PAUSE).findings.blockers.join("\n");
    assert!(blockers.contains("keyspace logs has"), "{blockers}");
}

#[test]
fn new_keyspace_and_safe_points_are_written() {
    let mut taken_over = TakenOver::new();
    let backup = Barrier {
        ts: 90,
        expires_at: NOW + 10,
    };

    taken_over.change(|state| {
        let keyspaces = state.keyspaces();
        let (mut changes, _) = keyspaces.plan_create(500, "logs", Vec::new(), NOW).unwrap();

        changes.push(Change::GcPoints(NULL_KEYSPACE, Points { txn: 32, gc: 31 }));
        changes.push(Change::BarrierPut(
            Place::Global,
            "backup".to_owned(),
            backup,
        ));
        changes
    });

    let returned = taken_over.hand_back(A_MINUTE);
    let text = |name: &str| returned.get(&own(name)).unwrap().get_value();

    assert_eq!(text("keyspaces/id/logs"), b"500");
    assert_eq!(returned.number(&own("keyspaces/alloc_id")), 500);

    let ranges = &returned.json(&own("region_label/keyspaces/500"))["data"];
    assert_eq!(ranges[1]["start_key"], "780001f400000000fb");

    assert_eq!(text("gc/safe_point"), b"1f");

    let service = returned.json(&own("gc/safe_point/service/backup"));
    assert_eq!(service["safe_point"], 90);
    assert_eq!(service["expired_at"], NOW + 70);
}

#[test_case(
    POLICY_KEY,
    r#"{"revision":1,"mode":"enforce","grants":[]}"#,
    "no roles"
)]
#[test_case(
    "resource_group/keyspace/settings/1/rg",
    "",
    "resource group of a keyspace"
)]
#[test_case(&own("cluster/markers/pitr-restore-mode"), "1", "a restore is running")]
#[test_case(
    &own("scheduler_config/evict-leader-scheduler"),
    r#"{"store-id-ranges":{"2":[]},"until":{"2":9000000000}}"#,
    "store 2 is drained"
)]
fn feature_that_tikv_pd_lacks_is_a_blocker(key: &str, value: &str, reason: &str) {
    let mut taken_over = TakenOver::new();
    taken_over.put(key, value);

    let blockers = taken_over.export(NO_PAUSE).findings.blockers;

    assert_eq!(blockers.len(), 1, "{blockers:?}");
    assert!(blockers[0].contains(reason), "{blockers:?}");
}

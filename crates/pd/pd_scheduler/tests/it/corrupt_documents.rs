//! A stored document that does not parse is reported. It is neither overwritten nor taken for an
//! absent one.

use kvproto_messages::metapb::Store;
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_scheduler::evictions::Evictions;
use pd_scheduler::schedulers::Schedulers;
use pd_scheduler::store_settings::StoreSettings;
use pd_scheduler::{
    Error, FileSettings, Result, file_settings, placement_settings, region_labels, rules, settings,
};
use serde_json::json;
use test_case::test_case;
use test_tools::log::logged;

use crate::world::{CLUSTER_ID, World, key, store};

const TRUNCATED: &str = r#"{"replication.max-replicas": "#;

#[track_caller]
fn assert_corrupt(outcome: Result<()>, key: &str) {
    let Err(Error::Corrupt(document)) = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(document.key, key);
}

#[test_case("config", TRUNCATED)]
#[test_case("config", "[]")]
#[test_case("config/ttl/schedule.replica-schedule-limit", "zero")]
#[test_case("store_settings", r#"{"limits": 3}"#)]
#[test_case("schedulers", TRUNCATED)]
#[test_case("scheduler_config/evict-leader-scheduler", TRUNCATED)]
#[test_case("rule_bundle/7064", r#"{"rules": "none"}"#)]
#[test_case("region_label/frozen", TRUNCATED)]
fn scheduling_halts_until_the_document_is_deleted(name: &str, value: &str) {
    // By the default settings, this region lacks two replicas.
    let mut world = World::with_voters_on(&[1]);
    let key = key(name);
    world.put(&key, value);

    let log = logged(|| assert_eq!(world.next_step(), None));
    let errors: Vec<&str> = log.lines().filter(|line| line.contains("ERROR")).collect();
    assert_eq!(errors.len(), 1, "{log}");
    assert!(errors[0].contains("discard the document"), "{log}");
    assert!(errors[0].contains(&key), "{log}");

    assert_corrupt(world.scheduler.check_documents(&world.cluster), &key);
    assert_corrupt(world.request_leader_transfer(1), &key);

    world.delete(&key);
    assert_eq!(world.scheduler.check_documents(&world.cluster), Ok(()));
    assert!(world.next_step().unwrap().has_change_peer_v2());
}

fn set_setting(state: &PdState) -> Result<Vec<Change>> {
    let overrides = [("replication.max-replicas".to_owned(), json!(5))];
    settings::plan(state.etcd(), CLUSTER_ID, overrides.into())
}

fn edit_store_settings(state: &PdState) -> Result<Vec<Change>> {
    StoreSettings::plan_edit(state, CLUSTER_ID, |_| Ok(()))
}

fn edit_schedulers(state: &PdState) -> Result<Vec<Change>> {
    Schedulers::plan_edit(state, CLUSTER_ID, |_| Ok(()))
}

fn edit_evictions(state: &PdState) -> Result<Vec<Change>> {
    Evictions::plan_edit(state, CLUSTER_ID, 0, |_| Ok(()))
}

fn edit_rules(state: &PdState) -> Result<Vec<Change>> {
    rules::plan_edit(state, CLUSTER_ID, |_| Ok(()))
}

fn set_region_label(state: &PdState) -> Result<Vec<Change>> {
    let rule = json!({
        "id": "frozen",
        "labels": [{ "key": "schedule", "value": "deny" }],
        "rule_type": "key-range",
        "data": [{ "start_key": "", "end_key": "" }],
    });
    let rule = serde_json::from_value(rule).unwrap();

    let writes = region_labels::check_patch(vec![rule], Vec::new(), 0)?;
    region_labels::plan_writes(state.etcd(), CLUSTER_ID, &writes)
}

#[test_case("config", set_setting)]
#[test_case("config", edit_rules)]
#[test_case("store_settings", edit_store_settings)]
#[test_case("schedulers", edit_schedulers)]
#[test_case("scheduler_config/evict-leader-scheduler", edit_evictions)]
#[test_case("rule_bundle/7064", edit_rules)]
#[test_case("region_label/frozen", set_region_label)]
fn an_edit_does_not_overwrite_the_document(name: &str, edit: fn(&PdState) -> Result<Vec<Change>>) {
    let world = World::with_voters_on(&[1]);
    let key = key(name);
    world.put(&key, TRUNCATED);

    assert_corrupt(world.apply(edit), &key);

    world.delete(&key);
    assert_eq!(world.apply(edit), Ok(()));
}

/// An operator repairs the document through PD, which may be embedded in the server that restarts.
#[test]
fn servers_restart_while_the_settings_are_corrupt() {
    let world = World::with_voters_on(&[1]);
    let key = key("config");
    world.put(&key, TRUNCATED);

    let mut from_file = FileSettings::default();
    from_file.extend("replication", &json!({ "max-replicas": 5 }));
    let planned = world
        .cluster
        .read(|state| file_settings::plan(from_file, state, CLUSTER_ID));
    let (changes, differing) = planned.unwrap();
    assert!(changes.is_empty() && differing.is_empty());

    let register = |store: Store| {
        let changes = [Change::StorePut(Box::new(store))];
        let check = |state: &PdState| placement_settings::check_labels(state, CLUSTER_ID, &changes);
        world.cluster.read(check)
    };
    assert_eq!(register(store(1)), Ok(()));

    // `strictly-match-label` may forbid a new store or new labels.
    assert_corrupt(register(store(4)), &key);

    let mut relabeled = store(1);
    let label = relabeled.mut_labels().push_default();
    label.set_key("zone".to_owned());
    label.set_value("a".to_owned());
    assert_corrupt(register(relabeled), &key);
}

//! What an edit of the placement rules writes.

use pd_scheduler::documents;
use pd_scheduler::rules::{self, RuleSet, RuleSpec};
use serde_json::{Value, json};

use crate::world::{CLUSTER_ID, STORE_IDS, World, key};

/// Returns a rule of the group `pd`, with the fields that a document has for it.
fn learner(id: &str) -> Value {
    json!({
        "group_id": "pd",
        "id": id,
        "start_key": "",
        "end_key": "",
        "role": "learner",
        "is_witness": false,
        "count": 1,
    })
}

fn edit(world: &World, change: impl FnOnce(&mut RuleSet)) {
    let change = |set: &mut RuleSet| {
        change(set);
        Ok(())
    };
    let outcome = world.apply(|state| rules::plan_edit(state, CLUSTER_ID, change));
    outcome.unwrap();
}

fn put_learners(world: &World, ids: &[&str]) {
    edit(world, |set| {
        for id in ids {
            let rule: RuleSpec = serde_json::from_value(learner(id)).unwrap();
            set.put_rule(rule);
        }
    });
}

#[test]
fn deletion_by_prefix_keeps_the_other_rules_in_the_document() {
    let world = World::with_voters_on(&STORE_IDS);
    put_learners(&world, &["c", "b2", "b", "a"]);

    edit(&world, |set| set.delete_rules_by_prefix("pd", "b"));

    let key = key("rule_bundle/7064");
    let document = world
        .cluster
        .read(|state| documents::read::<Value>(state.etcd(), key.as_bytes()));
    let expected = json!({
        "group_id": "pd",
        "group_index": 0,
        "group_override": false,
        "rules": [learner("a"), learner("c")],
        "has_default": true,
    });
    assert_eq!(document.unwrap(), Some(expected));
}

#[test]
fn repeated_put_of_a_rule_writes_nothing() {
    let world = World::with_voters_on(&STORE_IDS);
    let revision = || world.cluster.read(|state| state.etcd().revision());

    put_learners(&world, &["a", "b"]);
    let revision_before = revision();

    put_learners(&world, &["a"]);
    assert_eq!(revision(), revision_before);
}

//! All placement rules of the cluster: how they are stored, changed, and combined for a key.
//!
//! Each group is one document in the etcd store. The rule `pd/default` is not stored as long as the
//! replication settings can express it, so the two never disagree.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvproto_messages::etcdserverpb::RequestOp;
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_core::stores::is_removed;
use pd_etcd::{EtcdState, requests};
use placement::{RuleRole, Store};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::bundle::{Bundle, DEFAULT_GROUP, RuleSpec};
use crate::error::{Error, Result};
use crate::state::format::{hex_key, or_empty};
use crate::state::{documents, placement_settings, settings};

/// The settings and the rules of a group.
#[derive(Clone, Default, PartialEq)]
struct Group {
    index: i64,
    overrides: bool,
    /// By id. The sets before and after an edit share the rules that it leaves alone.
    rules: BTreeMap<String, Arc<RuleSpec>>,
}

impl Group {
    fn put_rule(&mut self, rule: RuleSpec) {
        self.rules.insert(rule.id.clone(), Arc::new(rule));
    }
}

/// The document of a group. It has the fields of a [`Bundle`], but does not flatten one: serde
/// would buffer all the rules before it parses them.
#[derive(PartialEq, Serialize, Deserialize)]
struct Stored<'a> {
    group_id: String,
    #[serde(default)]
    group_index: i64,
    #[serde(default)]
    group_override: bool,
    #[serde(default, deserialize_with = "or_empty")]
    rules: Vec<Cow<'a, RuleSpec>>,
    /// Whether the group also has the rule that the replication settings state.
    #[serde(default)]
    has_default: bool,
}

impl<'a> Stored<'a> {
    /// Returns the document of a group, which needs none while it is as in a new cluster.
    fn of(group_id: &str, group: &'a Group) -> Option<Stored<'a>> {
        let mut rules = Vec::new();
        let mut has_default = false;
        for rule in group.rules.values().map(Arc::as_ref) {
            if rule.is_plain_default() {
                has_default = true;
            } else {
                rules.push(Cow::Borrowed(rule));
            }
        }

        let is_empty = rules.is_empty() && group.index == 0 && !group.overrides;
        if is_empty && has_default == (group_id == DEFAULT_GROUP) {
            return None;
        }

        Some(Stored {
            group_id: group_id.to_owned(),
            group_index: group.index,
            group_override: group.overrides,
            rules,
            has_default,
        })
    }
}

pub(super) fn prefix(cluster_id: u64) -> String {
    format!("/pd/{cluster_id}/rule_bundle/")
}

/// Returns the setting `enable-placement-rules`.
pub fn are_enabled(etcd: &EtcdState, cluster_id: u64) -> Result<bool> {
    let overrides = settings::stored(etcd, cluster_id)?;
    Ok(overrides.get("replication.enable-placement-rules") != Some(&Value::Bool(false)))
}

pub(super) fn allows_raw_keys(etcd: &EtcdState, cluster_id: u64) -> Result<bool> {
    let overrides = settings::stored(etcd, cluster_id)?;
    let key_type = overrides.get("pd-server.key-type");
    Ok(key_type.is_some_and(|key_type| key_type == "raw"))
}

/// The rules in force from `start` up to the start of the next range.
pub(super) struct RuleRange<'a> {
    pub(super) start: Vec<u8>,
    pub(super) rules: Vec<&'a RuleSpec>,
}

/// All rule groups, by id.
#[derive(Clone, Default)]
pub struct RuleSet(BTreeMap<String, Group>);

impl RuleSet {
    /// Reads the stored groups, and adds the default rule from the replication settings.
    pub fn load(etcd: &EtcdState, cluster_id: u64) -> Result<RuleSet> {
        let default = RuleSpec::from_settings(&placement_settings::settings(etcd, cluster_id)?);
        let mut set = RuleSet::default();
        set.put_rule(default.clone());

        for (_, stored) in documents::read_prefix::<Stored<'_>>(etcd, &prefix(cluster_id))? {
            let mut group = Group {
                index: stored.group_index,
                overrides: stored.group_override,
                rules: BTreeMap::new(),
            };

            for rule in stored.rules {
                group.put_rule(rule.into_owned());
            }
            if stored.has_default {
                group.put_rule(default.clone());
            }

            set.0.insert(stored.group_id, group);
        }
        Ok(set)
    }

    /// Returns whether the replication settings take effect through the default rule.
    pub fn has_plain_default(&self) -> bool {
        let group = self.0.get(DEFAULT_GROUP);
        group.is_some_and(|group| group.rules.values().any(|rule| rule.is_plain_default()))
    }

    /// Returns the groups that have rules or settings, and their rules, by priority.
    pub fn bundles(self) -> Vec<Bundle> {
        let mut bundles = Vec::new();
        for (group_id, group) in self.0 {
            if group == Group::default() {
                continue;
            }

            // Both sorts are stable, so equal indexes stay in the order of the ids.
            let rules = group.rules.into_values().map(Arc::unwrap_or_clone);
            let mut rules: Vec<RuleSpec> = rules.collect();
            rules.sort_by_key(|rule| rule.index);

            bundles.push(Bundle {
                group_id,
                group_index: group.index,
                group_override: group.overrides,
                rules,
            });
        }

        bundles.sort_by_key(|bundle| bundle.group_index);
        bundles
    }

    /// Returns a group, which is created if it does not exist.
    fn group(&mut self, group_id: &str) -> &mut Group {
        self.0.entry(group_id.to_owned()).or_default()
    }

    /// Changes the settings of a group. Its rules stay.
    pub fn configure_group(&mut self, group_id: &str, index: i64, overrides: bool) {
        let group = self.group(group_id);
        group.index = index;
        group.overrides = overrides;
    }

    /// Adds a rule, or replaces the one with the same group and id.
    pub fn put_rule(&mut self, rule: RuleSpec) {
        self.group(&rule.group_id).put_rule(rule);
    }

    /// Deletes a rule, if it exists.
    pub fn delete_rule(&mut self, group_id: &str, id: &str) {
        self.group(group_id).rules.remove(id);
    }

    /// Deletes the rules of a group whose id starts with `id_prefix`.
    pub fn delete_rules_by_prefix(&mut self, group_id: &str, id_prefix: &str) {
        let rules = &mut self.group(group_id).rules;

        let later_ids = rules.range(id_prefix.to_owned()..).map(|(id, _)| id);
        let matching = later_ids.take_while(|id| id.starts_with(id_prefix));
        let ids: Vec<String> = matching.cloned().collect();

        for id in ids {
            rules.remove(&id);
        }
    }

    /// Replaces the groups of `bundles`. The other groups stay.
    pub fn put_bundles(&mut self, bundles: Vec<Bundle>) -> Result<()> {
        for bundle in bundles {
            let group_id = bundle.group_id;
            if group_id.is_empty() {
                return Err(invalid("a bundle needs a group_id".to_owned()));
            }

            let group = self.group(&group_id);
            group.index = bundle.group_index;
            group.overrides = bundle.group_override;
            group.rules.clear();

            for mut rule in bundle.rules {
                if !rule.group_id.is_empty() && rule.group_id != group_id {
                    let name = rule.name();
                    return Err(invalid(format!(
                        "rule {name} is in the bundle of group {group_id}"
                    )));
                }
                rule.group_id.clone_from(&group_id);
                group.put_rule(rule);
            }
        }
        Ok(())
    }

    /// Deletes the rules and the settings of the groups whose id matches.
    pub fn delete_groups(&mut self, matches: impl Fn(&str) -> bool) {
        // The empty group stays in the map, so that `plan_edit` deletes its document.
        for (_, group) in self.0.iter_mut().filter(|(id, _)| matches(id)) {
            *group = Group::default();
        }
    }

    /// Returns the rules in force at a key.
    pub fn rules_at(&self, key: &[u8]) -> Vec<RuleSpec> {
        let mut ranges = self.ranges().into_iter();
        let containing = ranges.rfind(|range| range.start.as_slice() <= key);
        containing
            .into_iter()
            .flat_map(|range| range.rules)
            .cloned()
            .collect()
    }

    /// Divides the key space wherever the rules in force change. The first range starts at the
    /// empty key.
    pub(super) fn ranges(&self) -> Vec<RuleRange<'_>> {
        let mut by_priority: Vec<(&Group, &RuleSpec)> = Vec::new();
        for group in self.0.values() {
            by_priority.extend(group.rules.values().map(|rule| (group, Arc::as_ref(rule))));
        }

        // The sort is stable, so rules with equal indexes stay in the order of their ids.
        by_priority.sort_by_key(|&(group, rule)| (group.index, &rule.group_id, rule.index));

        // For each key, the positions in `by_priority` of the rules that start or end there.
        let mut edges = BTreeMap::from([(Vec::new(), Vec::new())]);
        for (position, (_, rule)) in by_priority.iter().enumerate() {
            let [start, end] = rule.range();
            edges.entry(start).or_default().push(position);
            if !end.is_empty() {
                edges.entry(end).or_default().push(position);
            }
        }

        let mut covering = BTreeSet::new();
        let mut ranges: Vec<RuleRange<'_>> = Vec::new();
        for (start, positions) in edges {
            // The first edge of a rule is its start, and the second its end.
            for position in positions {
                if !covering.remove(&position) {
                    covering.insert(position);
                }
            }

            let rules = without_overridden(covering.iter().map(|position| by_priority[*position]));
            if ranges.last().is_none_or(|previous| previous.rules != rules) {
                ranges.push(RuleRange { start, rules });
            }
        }
        ranges
    }

    /// Checks that the rules of every key describe a Raft group that can elect a leader.
    fn check_ranges(&self) -> Result<()> {
        let ranges = self.ranges();
        for (position, range) in ranges.iter().enumerate() {
            let mut roles = Vec::new();
            for rule in &range.rules {
                roles.push(rule.role().map_err(invalid)?);
            }

            let count = |wanted: RuleRole| roles.iter().filter(|role| **role == wanted).count();
            let fault = match (count(RuleRole::Leader), count(RuleRole::Voter)) {
                _ if roles.is_empty() => "no rule left",
                (0, 0) => "needs at least one leader or voter",
                (2.., _) => "multiple leader replicas",
                _ => continue,
            };

            let start = hex_key(&range.start);
            let next = ranges.get(position + 1);
            let end = next.map(|next| hex_key(&next.start)).unwrap_or_default();
            return Err(invalid(format!(
                "{fault} for range {{{start}, {end}}}: to replace rules, change them in one batch or bundle"
            )));
        }
        Ok(())
    }
}

/// Drops the rules that a later rule of the same group, or a later group, overrides.
fn without_overridden<'a>(
    by_priority: impl Iterator<Item = (&'a Group, &'a RuleSpec)>,
) -> Vec<&'a RuleSpec> {
    let mut in_force: Vec<&RuleSpec> = Vec::new();
    for (group, rule) in by_priority {
        // The rules of a group are adjacent, so the earlier ones of this group are at the end.
        let is_same_group = |earlier: &&RuleSpec| earlier.group_id == rule.group_id;

        if rule.overrides {
            while in_force.last().is_some_and(is_same_group) {
                in_force.pop();
            }
        }
        if group.overrides && !in_force.last().is_some_and(is_same_group) {
            in_force.clear();
        }

        in_force.push(rule);
    }
    in_force
}

fn invalid(reason: String) -> Error {
    Error::Rejected(format!("invalid placement rules: {reason}"))
}

/// Returns the stores that are not tombstones, with nothing but their labels.
fn labeled_stores(state: &PdState) -> Vec<Store> {
    let present = state
        .stores()
        .iter()
        .filter(|info| !is_removed(&info.store));
    let stores = present.map(|info| {
        let labels = info.store.get_labels().iter();
        let labels = labels.map(|label| (label.get_key().to_owned(), label.get_value().to_owned()));
        Store {
            labels: labels.collect(),
            ..Store::new(info.store.get_id())
        }
    });
    stores.collect()
}

/// Returns each stored rule that would be rejected now, such as one whose stores have left, with
/// the reason.
pub fn stale_rules(state: &PdState, cluster_id: u64) -> Result<Vec<String>> {
    let stores = labeled_stores(state);
    let allows_raw_keys = allows_raw_keys(state.etcd(), cluster_id)?;
    let mut reasons = Vec::new();

    for bundle in RuleSet::load(state.etcd(), cluster_id)?.bundles() {
        for rule in &bundle.rules {
            if let Err(reason) = rule.check(state, &stores, allows_raw_keys) {
                reasons.push(format!("rule {}: {reason}", rule.name()));
            }
        }
    }
    Ok(reasons)
}

/// Plans a change of the rules. It takes effect as a whole, or is rejected.
pub fn plan_edit(
    state: &PdState,
    cluster_id: u64,
    edit: impl FnOnce(&mut RuleSet) -> Result<()>,
) -> Result<Vec<Change>> {
    state.check_bootstrapped()?;
    let etcd = state.etcd();

    let mut before = RuleSet::load(etcd, cluster_id)?;
    let mut after = before.clone();
    edit(&mut after)?;

    let stores = labeled_stores(state);
    let allows_raw_keys = allows_raw_keys(etcd, cluster_id)?;
    let mut operations = Vec::new();
    for (group_id, group) in &after.0 {
        let old_group = before.group(group_id);
        if *group == *old_group {
            continue;
        }

        for (id, rule) in &group.rules {
            // An unchanged rule is not checked again, because its stores may have left since.
            if old_group.rules.get(id) == Some(rule) {
                continue;
            }

            let checked = rule.check(state, &stores, allows_raw_keys);
            checked.map_err(|reason| invalid(format!("rule {}: {reason}", rule.name())))?;

            if rule.is_plain_default() {
                operations.push(put_settings(etcd, cluster_id, rule)?);
            }
        }

        let document = Stored::of(group_id, group);
        if document != Stored::of(group_id, old_group) {
            let key = (prefix(cluster_id) + &hex::encode(group_id)).into_bytes();
            operations.push(match document {
                Some(document) => documents::put_op(key, &document),
                None => documents::delete_op(key),
            });
        }
    }
    after.check_ranges()?;

    // Nested transactions raise the limit on the number of operations.
    let chunks = operations.chunks(etcd.limits().txn_operations_max / 2);
    let nested = chunks.map(|chunk| requests::txn_op(requests::txn(chunk.to_vec())));
    documents::plan_transaction(etcd, nested.collect())
}

/// Returns the write that makes the replication settings state the rule `default`.
fn put_settings(etcd: &EtcdState, cluster_id: u64, default: &RuleSpec) -> Result<RequestOp> {
    let mut overrides = settings::stored(etcd, cluster_id)?;
    for (name, value) in [
        ("max-replicas", json!(default.count)),
        ("location-labels", json!(default.location_labels.join(","))),
        ("isolation-level", json!(default.isolation_level)),
    ] {
        overrides.insert(format!("replication.{name}"), value);
    }

    let key = settings::document_key(cluster_id);
    Ok(documents::put_op(key, &overrides))
}

//! All placement rules of the cluster: how they are stored, changed, and combined for a key.
//!
//! Each group is one document in the etcd store. The rule `pd/default` is not stored as long as the
//! replication settings can express it, so the two never disagree.

use std::collections::{BTreeMap, BTreeSet};

use kvproto::etcdserverpb::{RequestOp, TxnRequest};
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_core::stores::is_removed;
use pd_etcd::EtcdState;
use placement::{RuleRole, Store};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::bundle::{Bundle, DEFAULT_GROUP, RuleSpec};
use crate::http::format::hex_key;
use crate::http::{documents, placement_settings, settings};
use crate::{Error, Result};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    bundle: Bundle,
    /// Whether the group also has the rule that the replication settings state.
    #[serde(default)]
    has_default: bool,
}

impl Stored {
    /// Returns the document of a group, which needs none while it is as in a new cluster.
    fn of(mut bundle: Bundle) -> Option<Stored> {
        let default = bundle.rules.extract_if(.., |it| it.is_plain_default());
        let has_default = default.count() > 0;
        let is_new = bundle == Bundle::empty(&bundle.group_id)
            && has_default == (bundle.group_id == DEFAULT_GROUP);
        (!is_new).then_some(Stored {
            bundle,
            has_default,
        })
    }
}

pub(super) fn topic(cluster_id: u64) -> String {
    format!("/pd/{cluster_id}/rule_bundle/")
}

pub(crate) fn are_enabled(etcd: &EtcdState, cluster_id: u64) -> bool {
    let set = settings::stored(etcd, cluster_id);
    set.get("replication.enable-placement-rules") != Some(&Value::Bool(false))
}

pub(super) fn allows_raw_keys(etcd: &EtcdState, cluster_id: u64) -> bool {
    let set = settings::stored(etcd, cluster_id);
    set.get("pd-server.key-type").is_some_and(|it| it == "raw")
}

/// The rules in force from a key up to that of the next piece.
pub(super) type Piece<'a> = (Vec<u8>, Vec<&'a RuleSpec>);

#[derive(Clone, Default)]
pub(crate) struct RuleSet(BTreeMap<String, Bundle>);

impl RuleSet {
    pub(crate) fn load(etcd: &EtcdState, cluster_id: u64) -> Result<RuleSet> {
        let default = RuleSpec::from_settings(&placement_settings::settings(etcd, cluster_id));
        let mut set = RuleSet::default();
        set.put_rule(default.clone());
        for (_, stored) in documents::below::<Stored>(etcd, &topic(cluster_id))? {
            let mut bundle = stored.bundle;
            bundle
                .rules
                .extend(stored.has_default.then(|| default.clone()));
            set.0.insert(bundle.group_id.clone(), bundle);
        }
        Ok(set)
    }

    /// Returns whether the replication settings take effect through the default rule.
    pub(crate) fn has_plain_default(&self) -> bool {
        let group = self.0.get(DEFAULT_GROUP);
        group.is_some_and(|it| it.rules.iter().any(RuleSpec::is_plain_default))
    }

    /// Returns the groups that have rules or settings, and their rules, by priority.
    pub(super) fn bundles(&self) -> Vec<Bundle> {
        let all = self
            .0
            .values()
            .filter(|it| **it != Bundle::empty(&it.group_id));
        let mut all: Vec<Bundle> = all.cloned().collect();
        all.sort_by_key(|it| it.group_index);
        for bundle in &mut all {
            bundle.rules.sort_by_key(|it| (it.index, it.id.clone()));
        }
        all
    }

    pub(super) fn group(&mut self, group_id: &str) -> &mut Bundle {
        let entry = self.0.entry(group_id.to_owned());
        entry.or_insert_with(|| Bundle::empty(group_id))
    }

    pub(super) fn put_rule(&mut self, rule: RuleSpec) {
        let rules = &mut self.group(&rule.group_id).rules;
        rules.retain(|it| it.id != rule.id);
        rules.push(rule);
    }

    /// Replaces the groups of `bundles`. Unless `is_partial`, all other groups are deleted.
    pub(crate) fn put_bundles(&mut self, bundles: Vec<Bundle>, is_partial: bool) -> Result<()> {
        if !is_partial {
            self.delete_groups(|_| true);
        }
        for mut bundle in bundles {
            let (group_id, rules) = (bundle.group_id.clone(), std::mem::take(&mut bundle.rules));
            if group_id.is_empty() {
                return Err(invalid("a bundle needs a group_id".to_owned()));
            }
            *self.group(&group_id) = bundle;
            for mut rule in rules {
                if !rule.group_id.is_empty() && rule.group_id != group_id {
                    let name = rule.name();
                    return Err(invalid(format!(
                        "rule {name} is in the bundle of group {group_id}"
                    )));
                }
                rule.group_id.clone_from(&group_id);
                self.put_rule(rule);
            }
        }
        Ok(())
    }

    pub(super) fn delete_groups(&mut self, matches: impl Fn(&str) -> bool) {
        for (group_id, bundle) in self.0.iter_mut().filter(|(id, _)| matches(id)) {
            *bundle = Bundle::empty(group_id);
        }
    }

    /// Cuts the key space wherever the rules in force change. The first piece has the empty key.
    pub(super) fn pieces(&self) -> Vec<Piece<'_>> {
        let by_group = self.0.values();
        let all = by_group.flat_map(|group| group.rules.iter().map(move |rule| (group, rule)));
        let mut all: Vec<(&Bundle, &RuleSpec)> = all.collect();
        all.sort_by_key(|(group, it)| (group.group_index, &group.group_id, it.index, &it.id));
        // At each key, the rules that start or end there.
        let mut edges = BTreeMap::from([(Vec::new(), Vec::new())]);
        for (at, (_, rule)) in all.iter().enumerate() {
            let [start, end] = rule.range();
            for key in [Some(start), Some(end).filter(|it| !it.is_empty())] {
                key.into_iter()
                    .for_each(|key| edges.entry(key).or_default().push(at));
            }
        }
        let (mut active, mut pieces) = (BTreeSet::new(), Vec::<Piece<'_>>::new());
        for (key, rules) in edges {
            for at in rules {
                if !active.remove(&at) {
                    active.insert(at);
                }
            }
            let mut in_force: Vec<&RuleSpec> = Vec::new();
            for (group, rule) in active.iter().map(|at| all[*at]) {
                in_force.retain(|earlier| match earlier.group_id == group.group_id {
                    true => !rule.overrides,
                    false => !group.group_override,
                });
                in_force.push(rule);
            }
            if pieces.last().is_none_or(|(_, before)| *before != in_force) {
                pieces.push((key, in_force));
            }
        }
        pieces
    }

    fn check_pieces(&self) -> std::result::Result<(), String> {
        let pieces = self.pieces();
        for (at, (start, rules)) in pieces.iter().enumerate() {
            let rules = rules.iter().map(|it| it.to_rule());
            let rules = rules.collect::<std::result::Result<Vec<_>, _>>()?;
            let count = |role| rules.iter().filter(|it| it.role == role).count();
            let fault = match (count(RuleRole::Leader), count(RuleRole::Voter)) {
                _ if rules.is_empty() => "no rule left",
                (0, 0) => "needs at least one leader or voter",
                (2.., _) => "multiple leader replicas",
                _ => continue,
            };
            let end = pieces.get(at + 1).map_or(&[][..], |(key, _)| key);
            let [start, end] = [start, end].map(hex_key);
            return Err(format!(
                "{fault} for range {{{start}, {end}}}: to replace rules, change them in one batch or bundle"
            ));
        }
        Ok(())
    }
}

fn invalid(reason: String) -> Error {
    Error::Refused(format!("invalid placement rules: {reason}"))
}

fn labeled_stores(state: &PdState) -> Vec<Store> {
    let present = state.stores().iter().filter(|it| !is_removed(&it.store));
    let stores = present.map(|info| {
        let labels = info.store.get_labels().iter();
        let labels = labels.map(|it| (it.get_key().to_owned(), it.get_value().to_owned()));
        Store {
            labels: labels.collect(),
            ..Store::new(info.store.get_id())
        }
    });
    stores.collect()
}

/// Plans a change of the rules. It takes effect as a whole, or is rejected.
pub(crate) fn plan_edit(
    state: &PdState,
    cluster_id: u64,
    edit: impl FnOnce(&mut RuleSet) -> Result<()>,
) -> Result<Vec<Change>> {
    state.check_bootstrapped()?;
    let (etcd, stores) = (state.etcd(), labeled_stores(state));
    let mut before = RuleSet::load(etcd, cluster_id)?;
    let mut after = before.clone();
    edit(&mut after)?;
    let (allows_raw_keys, mut ops) = (allows_raw_keys(etcd, cluster_id), Vec::new());
    for (group_id, bundle) in &after.0 {
        let old = before.group(group_id);
        for rule in bundle.rules.iter().filter(|it| !old.rules.contains(it)) {
            let checked = rule.check(&stores, allows_raw_keys);
            checked.map_err(|why| invalid(format!("rule {}: {why}", rule.name())))?;
            if rule.is_plain_default() {
                ops.push(put_settings(etcd, cluster_id, rule));
            }
        }
        let key = (topic(cluster_id) + &hex::encode(group_id)).into_bytes();
        match Stored::of(bundle.clone()) {
            new if new == Stored::of(old.clone()) => {}
            Some(new) => ops.push(documents::put_op(documents::put(key, &json!(new)))),
            None => ops.push(documents::delete_op(key)),
        }
    }
    after.check_pieces().map_err(invalid)?;
    // Nested transactions raise the limit on the number of operations.
    let nested = ops.chunks(etcd.limits().txn_operations_max / 2).map(|ops| {
        let (mut op, mut txn) = (RequestOp::default(), TxnRequest::default());
        txn.set_success(ops.into());
        op.set_request_txn(txn);
        op
    });
    let changes = documents::transaction(etcd, nested.collect())?;
    Ok(changes.into_iter().map(Change::Etcd).collect())
}

fn put_settings(etcd: &EtcdState, cluster_id: u64, default: &RuleSpec) -> RequestOp {
    let mut set = settings::stored(etcd, cluster_id);
    for (name, value) in [
        ("max-replicas", json!(default.count)),
        ("location-labels", json!(default.location_labels.join(","))),
        ("isolation-level", json!(default.isolation_level)),
    ] {
        set.insert(format!("replication.{name}"), value);
    }
    documents::put_op(documents::put(
        settings::document_key(cluster_id),
        &json!(set),
    ))
}

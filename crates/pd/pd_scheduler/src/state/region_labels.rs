//! Rules that label key ranges. Regions are split at their boundaries, and `schedule=deny` and
//! `merge_option=deny` restrict the schedulers. Each rule is one document, under the same key as in
//! upstream PD.
//!
//! A label may have a TTL. It is omitted once it has expired; a rule without labels is removed when
//! the next rule is stored.

use std::collections::BTreeMap;

use pd_core::change::Change;
use pd_core::state::PdState;
use pd_etcd::EtcdState;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::documents;
use super::format::{self, or_empty};
use crate::error::{Error, Result};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The only kind of rule.
const KEY_RANGE: &str = "key-range";

/// The labels of some key ranges.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rule {
    /// The name of the rule, which is the last part of its etcd key.
    pub id: String,
    /// The priority among the rules for a key.
    index: i64,
    #[serde(deserialize_with = "or_empty")]
    labels: Vec<Label>,
    rule_type: String,
    #[serde(deserialize_with = "or_empty")]
    data: Vec<KeyRange>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Label {
    key: String,
    value: String,
    /// The TTL; empty for a permanent label.
    #[serde(skip_serializing_if = "String::is_empty")]
    ttl: String,
    /// The start of the TTL, if there is one.
    #[serde(skip_serializing_if = "String::is_empty")]
    start_at: String,
}

/// In hexadecimal; an empty end is the end of all keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct KeyRange {
    start_key: String,
    end_key: String,
}

fn invalid(text: impl Into<String>) -> Error {
    Error::InvalidArgument(text.into())
}

impl Label {
    /// Validates the label, and starts its TTL unless the client has given a start.
    fn start(&mut self, unix_nanos: i64) -> Result<()> {
        if self.key.is_empty() || self.value.is_empty() {
            return Err(invalid("a region label needs a key and a value"));
        }
        if self.ttl.is_empty() {
            return Ok(());
        }

        if self.start_at.is_empty() {
            self.start_at = format::unix_date(unix_nanos / NANOS_PER_SECOND);
        }
        match self.expires_at() {
            Some(_) => Ok(()),
            None => Err(invalid(format!(
                "region label with invalid ttl info: {:?} since {:?}",
                self.ttl, self.start_at
            ))),
        }
    }

    /// Returns the end of the TTL, in nanoseconds since the Unix epoch.
    fn expires_at(&self) -> Option<i128> {
        let ttl_nanos = i128::try_from(format::parse_duration(&self.ttl)?.as_nanos()).ok()?;
        let start_seconds = format::parse_unix_date(&self.start_at)?;
        Some(i128::from(start_seconds) * i128::from(NANOS_PER_SECOND) + ttl_nanos)
    }

    fn is_in_force(&self, unix_nanos: i64) -> bool {
        self.ttl.is_empty()
            || self
                .expires_at()
                .is_some_and(|end| end >= i128::from(unix_nanos))
    }
}

impl KeyRange {
    /// Returns the start key and the end key.
    fn decode(&self) -> Result<[Vec<u8>; 2]> {
        let decode = |text: &str| {
            hex::decode(text).map_err(|error| invalid(format!("key {text:?}: {error}")))
        };

        Ok([decode(&self.start_key)?, decode(&self.end_key)?])
    }

    fn check(&self) -> Result<()> {
        let [start, end] = self.decode()?;

        if !end.is_empty() && end <= start {
            return Err(invalid("end_key must be greater than start_key"));
        }
        Ok(())
    }
}

impl Rule {
    /// Validates a client's rule, and returns it in the form in which it is stored.
    fn checked(mut self, unix_nanos: i64) -> Result<Rule> {
        if self.id.is_empty() {
            return Err(invalid("empty rule id"));
        }

        if self.labels.is_empty() {
            return Err(invalid("no region labels"));
        }
        for label in &mut self.labels {
            label.start(unix_nanos)?;
        }

        if self.rule_type != KEY_RANGE {
            return Err(invalid(format!("invalid rule type: {:?}", self.rule_type)));
        }
        if self.data.is_empty() {
            return Err(invalid("no key ranges"));
        }
        self.data.iter().try_for_each(KeyRange::check)?;

        self.current(unix_nanos)
            .ok_or_else(|| invalid("region label with expired ttl"))
    }

    /// Returns the rule without its expired labels, or `None` if all have expired.
    fn current(mut self, unix_nanos: i64) -> Option<Rule> {
        self.labels.retain(|label| label.is_in_force(unix_nanos));
        (!self.labels.is_empty()).then_some(self)
    }

    /// Returns whether one of its labels expires.
    pub fn has_ttl(&self) -> bool {
        self.labels.iter().any(|label| !label.ttl.is_empty())
    }

    fn denies(&self, key: &str) -> bool {
        self.labels
            .iter()
            .any(|label| label.key == key && label.value == "deny")
    }
}

pub(super) fn prefix(cluster_id: u64) -> String {
    format!("/pd/{cluster_id}/region_label/")
}

fn key_of(cluster_id: u64, id: &str) -> Vec<u8> {
    (prefix(cluster_id) + id).into_bytes()
}

/// Returns the rule with this id, unless it has expired.
pub fn find(etcd: &EtcdState, cluster_id: u64, id: &str, unix_nanos: i64) -> Result<Rule> {
    documents::read::<Rule>(etcd, &key_of(cluster_id, id))?
        .and_then(|rule| rule.current(unix_nanos))
        .ok_or_else(|| Error::NotFound(format!("region label rule {id:?} not found")))
}

/// Returns the rules that have not expired.
pub fn all(etcd: &EtcdState, cluster_id: u64, unix_nanos: i64) -> Result<Vec<Rule>> {
    let stored = documents::read_prefix::<Rule>(etcd, &prefix(cluster_id))?;
    let current = stored
        .into_iter()
        .filter_map(|(_, rule)| rule.current(unix_nanos));
    Ok(current.collect())
}

/// A range of a rule that is in force.
pub(crate) struct LabeledRange {
    pub(crate) start: Vec<u8>,
    pub(crate) end: Vec<u8>,
    /// Whether it has `merge_option=deny` or `schedule=deny`.
    pub(crate) denies_merge: bool,
    pub(crate) denies_scheduling: bool,
    /// When the first of its labels expires, in nanoseconds since the Unix epoch.
    pub(crate) expires_at: Option<i128>,
}

/// Returns the ranges of all rules.
pub(super) fn ranges(
    etcd: &EtcdState,
    cluster_id: u64,
    unix_nanos: i64,
) -> Result<Vec<LabeledRange>> {
    let mut ranges = Vec::new();
    for rule in all(etcd, cluster_id, unix_nanos)? {
        // The keys were checked when the rule was stored.
        ranges.extend(rule.data.iter().map(|range| LabeledRange {
            start: hex::decode(&range.start_key).unwrap_or_default(),
            end: hex::decode(&range.end_key).unwrap_or_default(),
            denies_merge: rule.denies("merge_option") || rule.denies("schedule"),
            denies_scheduling: rule.denies("schedule"),
            expires_at: rule.labels.iter().filter_map(Label::expires_at).min(),
        }));
    }
    Ok(ranges)
}

/// The change of one rule.
#[derive(Clone)]
pub struct RuleWrite {
    id: String,
    /// `None` deletes the rule.
    rule: Option<Rule>,
}

/// Validates the rules of a patch, and returns one write for each id. A set overrides a delete, and
/// a later set an earlier one.
pub fn check_patch(
    sets: Vec<Rule>,
    deletes: Vec<String>,
    unix_nanos: i64,
) -> Result<Vec<RuleWrite>> {
    let mut by_id = BTreeMap::new();
    for id in deletes {
        by_id.insert(id, None);
    }
    for rule in sets {
        let rule = rule.checked(unix_nanos)?;
        by_id.insert(rule.id.clone(), Some(rule));
    }

    let writes = by_id.into_iter().map(|(id, rule)| RuleWrite { id, rule });
    Ok(writes.collect())
}

/// Checks that the stores would split regions at the boundaries of the rules that `writes` set.
pub fn check_boundaries(state: &PdState, writes: &[RuleWrite]) -> Result<()> {
    let rules = writes.iter().filter_map(|write| write.rule.as_ref());

    for range in rules.flat_map(|rule| &rule.data) {
        let boundaries = range.decode()?;
        state.check_split_keys(&boundaries)?;
    }
    Ok(())
}

/// Plans `writes` as one transaction.
pub fn plan_writes(etcd: &EtcdState, cluster_id: u64, writes: &[RuleWrite]) -> Result<Vec<Change>> {
    let mut operations = Vec::new();
    for write in writes {
        let key = key_of(cluster_id, &write.id);

        // Fails on a corrupt rule, which an operator must see before it is replaced.
        documents::read::<Rule>(etcd, &key)?;

        operations.push(match &write.rule {
            Some(rule) => documents::put_op(key, &json!(rule)),
            None => documents::delete_op(key),
        });
    }
    documents::plan_transaction(etcd, operations)
}

/// Plans deleting a rule. Fails if there is no such rule.
pub fn plan_delete(
    etcd: &EtcdState,
    cluster_id: u64,
    id: &str,
    unix_nanos: i64,
) -> Result<Vec<Change>> {
    find(etcd, cluster_id, id, unix_nanos)?;

    let delete = documents::delete_op(key_of(cluster_id, id));
    documents::plan_transaction(etcd, vec![delete])
}

/// Plans deleting as many expired rules as one transaction can.
pub fn plan_delete_expired(
    etcd: &EtcdState,
    cluster_id: u64,
    unix_nanos: i64,
) -> Result<Vec<Change>> {
    let mut deletes = Vec::new();
    for (id, rule) in documents::read_prefix::<Rule>(etcd, &prefix(cluster_id))? {
        if rule.current(unix_nanos).is_none() {
            deletes.push(documents::delete_op(key_of(cluster_id, &id)));
        }
    }
    if deletes.is_empty() {
        return Ok(Vec::new());
    }

    deletes.truncate(etcd.limits().txn_operations_max.max(1));
    documents::plan_transaction(etcd, deletes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(labels: serde_json::Value) -> Rule {
        let rule = json!({
            "id": "a", "labels": labels, "rule_type": "key-range",
            "data": [{ "start_key": "61", "end_key": "" }],
        });
        serde_json::from_value(rule).unwrap()
    }

    #[test]
    fn labels_hold_for_their_time() {
        let for_a_while = json!({ "key": "schedule", "value": "deny", "ttl": "1m30s" });
        let for_good = json!({ "key": "k", "value": "v" });
        let at = 1_704_067_200 * NANOS_PER_SECOND;
        let stored = rule(json!([for_a_while, for_good])).checked(at).unwrap();
        assert_eq!(stored.labels[0].start_at, "Mon Jan  1 00:00:00 UTC 2024");
        let left = |after: i64| {
            stored
                .clone()
                .current(at + after * NANOS_PER_SECOND)
                .unwrap()
                .labels
        };
        assert_eq!(left(90).len(), 2);
        assert_eq!(left(91), stored.labels[1..]);
        let alone = rule(json!([for_a_while])).checked(at).unwrap();
        assert_eq!(alone.clone().current(at + 91 * NANOS_PER_SECOND), None);
        assert!(alone.checked(at + 91 * NANOS_PER_SECOND).is_err());
    }
}

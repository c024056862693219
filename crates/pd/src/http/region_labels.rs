//! `/config/region-label`: rules that label key ranges. Regions are split at their boundaries, and
//! `schedule=deny` and `merge_option=deny` restrict the schedulers. Each is one document, under the
//! same key as in upstream PD.
//!
//! A label may have a TTL. It is omitted once it has expired; a rule without labels is removed when
//! the next rule is stored.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_etcd::EtcdState;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

use super::{Body, Http, HttpResult, Json, bad_request, documents, format};
use crate::Error;

/// The only kind of rule.
const KEY_RANGE: &str = "key-range";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Rule {
    id: String,
    /// Of several rules for a key the one with the highest counts.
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

/// Clients write a list without entries as `null`.
pub(super) fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

impl Label {
    /// Sets since when it holds, if that is missing.
    fn start(&mut self, unix_nanos: i64) -> Result<(), String> {
        if self.key.is_empty() || self.value.is_empty() {
            return Err("a region label needs a key and a value".to_owned());
        }
        if self.ttl.is_empty() {
            return Ok(());
        }
        if self.start_at.is_empty() {
            self.start_at = format::unix_date(unix_nanos / 1_000_000_000);
        }
        match self.ends_at() {
            Some(_) => Ok(()),
            None => Err(format!(
                "region label with invalid ttl info: {:?} since {:?}",
                self.ttl, self.start_at
            )),
        }
    }

    /// In nanoseconds since the epoch.
    fn ends_at(&self) -> Option<i128> {
        let ttl = i128::try_from(format::parse_duration(&self.ttl)?.as_nanos()).ok()?;
        let start = format::parse_unix_date(&self.start_at)?;
        Some(i128::from(start) * 1_000_000_000 + ttl)
    }

    fn holds(&self, unix_nanos: i64) -> bool {
        self.ttl.is_empty()
            || self
                .ends_at()
                .is_some_and(|end| end >= i128::from(unix_nanos))
    }
}

impl KeyRange {
    fn check(&self) -> Result<(), String> {
        let key = |text: &str| hex::decode(text).map_err(|error| format!("key {text:?}: {error}"));
        let (start, end) = (key(&self.start_key)?, key(&self.end_key)?);
        if !end.is_empty() && end <= start {
            return Err("end_key must be greater than start_key".to_owned());
        }
        Ok(())
    }
}

impl Rule {
    /// The rule as it is stored.
    fn checked(mut self, unix_nanos: i64) -> Result<Rule, String> {
        if self.id.is_empty() {
            return Err("empty rule id".to_owned());
        }
        if self.labels.is_empty() {
            return Err("no region labels".to_owned());
        }
        for label in &mut self.labels {
            label.start(unix_nanos)?;
        }
        if self.rule_type != KEY_RANGE {
            return Err(format!("invalid rule type: {:?}", self.rule_type));
        }
        if self.data.is_empty() {
            return Err("no key ranges".to_owned());
        }
        self.data.iter().try_for_each(KeyRange::check)?;
        self.current(unix_nanos)
            .ok_or_else(|| "region label with expired ttl".to_owned())
    }

    /// The rule with the labels that hold, if there is one.
    fn current(mut self, unix_nanos: i64) -> Option<Rule> {
        self.labels.retain(|label| label.holds(unix_nanos));
        (!self.labels.is_empty()).then_some(self)
    }
}

pub(super) fn topic(cluster_id: u64) -> String {
    format!("/pd/{cluster_id}/region_label/")
}

fn key_of(cluster_id: u64, id: &str) -> Vec<u8> {
    (topic(cluster_id) + id).into_bytes()
}

fn find(etcd: &EtcdState, cluster_id: u64, id: &str, unix_nanos: i64) -> crate::Result<Rule> {
    documents::read::<Rule>(etcd, &key_of(cluster_id, id))
        .and_then(|rule| rule.current(unix_nanos))
        .ok_or_else(|| Error::EntryNotFound(format!("region label rule {id:?} not found")))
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
pub(crate) fn ranges(
    etcd: &EtcdState,
    cluster_id: u64,
    unix_nanos: i64,
) -> crate::Result<Vec<LabeledRange>> {
    let rules: Vec<(String, Rule)> = documents::below(etcd, &topic(cluster_id))?;
    let mut ranges = Vec::new();
    for rule in rules
        .into_iter()
        .filter_map(|(_, it)| it.current(unix_nanos))
    {
        let denies = |key| {
            rule.labels
                .iter()
                .any(|it| it.key == key && it.value == "deny")
        };
        // The keys were checked when the rule was stored.
        ranges.extend(rule.data.iter().map(|range| LabeledRange {
            start: hex::decode(&range.start_key).unwrap_or_default(),
            end: hex::decode(&range.end_key).unwrap_or_default(),
            denies_merge: denies("merge_option") || denies("schedule"),
            denies_scheduling: denies("schedule"),
            expires_at: rule.labels.iter().filter_map(Label::ends_at).min(),
        }));
    }
    Ok(ranges)
}

async fn rules(http: &Http) -> HttpResult<Vec<Rule>> {
    let (cluster_id, now) = (http.shared().cluster_id, http.service.unix_nanos());
    let look = |state: &PdState| Ok(documents::below(state.etcd(), &topic(cluster_id))?);
    let rules: Vec<(String, Rule)> = http.read(look).await?;
    let rules = rules.into_iter();
    Ok(rules.filter_map(|(_, rule)| rule.current(now)).collect())
}

pub(super) async fn all(State(http): State<Http>) -> HttpResult<Json<Vec<Rule>>> {
    Ok(Json(rules(&http).await?))
}

/// Those of these ids; ids without a rule are passed over.
pub(super) async fn some(
    State(http): State<Http>,
    Body(ids): Body<Vec<String>>,
) -> HttpResult<Json<Vec<Rule>>> {
    let mut rules = rules(&http).await?;
    rules.retain(|rule| ids.contains(&rule.id));
    Ok(Json(rules))
}

pub(super) async fn one(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<Json<Rule>> {
    let (cluster_id, now) = (http.shared().cluster_id, http.service.unix_nanos());
    let look = |state: &PdState| find(state.etcd(), cluster_id, &id, now);
    Ok(Json(http.read(look).await?))
}

pub(super) async fn remove(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<&'static str> {
    let (cluster_id, now) = (http.shared().cluster_id, http.service.unix_nanos());
    let plan = move |state: &PdState| {
        state.check_bootstrapped()?;
        let etcd = state.etcd();
        find(etcd, cluster_id, &id, now)?;
        let ops = vec![documents::delete_op(key_of(cluster_id, &id))];
        let changes = documents::transaction(etcd, ops)?;
        Ok((changes.into_iter().map(Change::Etcd).collect(), ()))
    };
    http.shared().cluster.mutate(plan).await?;
    Ok("Delete rule successfully.")
}

pub(super) async fn set(
    State(http): State<Http>,
    Body(rule): Body<Rule>,
) -> HttpResult<Json<&'static str>> {
    let patch = Patch {
        sets: vec![rule],
        deletes: Vec::new(),
    };
    patch.apply(&http).await?;
    Ok(Json("Update region label rule successfully."))
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Patch {
    #[serde(deserialize_with = "or_empty")]
    sets: Vec<Rule>,
    #[serde(deserialize_with = "or_empty")]
    deletes: Vec<String>,
}

pub(super) async fn patch(
    State(http): State<Http>,
    Body(patch): Body<Patch>,
) -> HttpResult<Json<&'static str>> {
    patch.apply(&http).await?;
    Ok(Json("Update region label rules successfully."))
}

impl Patch {
    /// Everything is checked before anything is stored. What goes beyond the length of a
    /// transaction is stored in several.
    async fn apply(self, http: &Http) -> HttpResult<()> {
        let (cluster_id, now) = (http.shared().cluster_id, http.service.unix_nanos());
        // Setting wins over deleting, and of several rules with one id the last.
        let mut writes: BTreeMap<String, Option<Rule>> = BTreeMap::new();
        writes.extend(self.deletes.into_iter().map(|id| (id, None)));
        for rule in self.sets {
            let rule = rule.checked(now).map_err(bad_request)?;
            writes.insert(rule.id.clone(), Some(rule));
        }
        let look = |state: &PdState| Ok(state.etcd().limits().txn_operations_max);
        let operations_max = http.read(look).await?.max(1);
        let ops = writes.into_iter().map(|(id, rule)| {
            let key = key_of(cluster_id, &id);
            match rule {
                Some(rule) => documents::put_op(documents::put(key, &json!(rule))),
                None => documents::delete_op(key),
            }
        });
        let ops: Vec<_> = ops.collect();
        for ops in ops.chunks(operations_max) {
            let ops = ops.to_vec();
            documents::change(http, move |etcd| documents::transaction(etcd, ops)).await?;
        }
        documents::change(http, move |etcd| {
            let rules: Vec<(String, Rule)> = documents::below(etcd, &topic(cluster_id))?;
            let over = rules
                .into_iter()
                .filter(|(_, rule)| rule.clone().current(now).is_none());
            let ops = over.map(|(id, _)| documents::delete_op(key_of(cluster_id, &id)));
            let ops: Vec<_> = ops.take(operations_max).collect();
            match ops.is_empty() {
                true => Ok(Vec::new()),
                false => documents::transaction(etcd, ops),
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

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
        let at = 1_704_067_200 * SECOND;
        let stored = rule(json!([for_a_while, for_good])).checked(at).unwrap();
        assert_eq!(stored.labels[0].start_at, "Mon Jan  1 00:00:00 UTC 2024");
        let left = |after: i64| stored.clone().current(at + after * SECOND).unwrap().labels;
        assert_eq!(left(90).len(), 2);
        assert_eq!(left(91), stored.labels[1..]);
        let alone = rule(json!([for_a_while])).checked(at).unwrap();
        assert_eq!(alone.clone().current(at + 91 * SECOND), None);
        assert!(alone.checked(at + 91 * SECOND).is_err());
    }
}

//! The settings that programs read and set through `/config`: their names, defaults and valid
//! values. No IO.
//!
//! Some control the placement of replicas and leaders (`placement_settings`). The others have no
//! effect: they are stored and reported because tools change them before their work and restore
//! them afterwards. Permanent overrides are one document in the etcd store, under the same key as
//! in upstream PD; each temporary override is a key with a lease.

use std::collections::BTreeMap;

use pd_core::change::Change;
use pd_etcd::{EtcdState, requests};
use serde_json::{Map, Value, json};

pub use super::known_settings::MIN_RESOLVED_INTERVAL;
use super::known_settings::{self, Known};
use super::{documents, format};
use crate::error::{Error, Result};

/// The largest value of a numeric setting. An `f64` holds every integer up to it exactly.
const NUMBER_MAX: f64 = 1e15;
const TEXT_BYTES_MAX: usize = 4096;

/// One setting.
struct Setting {
    section: &'static str,
    name: &'static str,
    /// The default. An override must have the same JSON type.
    default: Value,
    /// Whether it accepts a TTL.
    ttl: bool,
}

/// Overrides, by `section.name`.
pub type Overrides = BTreeMap<String, Value>;

fn settings() -> Vec<Setting> {
    let section = |section: &'static str, settings: Vec<Known>| {
        settings
            .into_iter()
            .map(move |(name, default, ttl)| Setting {
                section,
                name,
                default,
                ttl,
            })
    };
    section("schedule", known_settings::schedule())
        .chain(section("replication", known_settings::replication()))
        .chain(section("pd-server", known_settings::pd_server()))
        .collect()
}

/// Validates the settings of a request. Names may omit their section. The error texts are upstream
/// PD's.
pub fn check(requested: Map<String, Value>, section: Option<&str>) -> Result<Overrides> {
    let known = settings();

    let mut overrides = Overrides::new();
    for (name, value) in requested {
        let setting = known
            .iter()
            .filter(|setting| section.is_none_or(|section| setting.section == section))
            .find(|setting| name == setting.name || name == setting.full_name())
            .ok_or_else(|| Error::InvalidArgument(format!("config item {name} not found")))?;
        overrides.insert(setting.full_name(), setting.accept(value)?);
    }
    Ok(overrides)
}

/// Rejects settings that do not accept a TTL.
pub fn check_ttl(overrides: &Overrides) -> Result<()> {
    for setting in settings() {
        let name = setting.full_name();
        if !setting.ttl && overrides.contains_key(&name) {
            return Err(Error::InvalidArgument(format!(
                "unsupported ttl config {name}"
            )));
        }
    }
    Ok(())
}

impl Setting {
    fn full_name(&self) -> String {
        format!("{}.{}", self.section, self.name)
    }

    /// Converts a value to the type of the default. Clients also send numbers and booleans as text.
    fn accept(&self, value: Value) -> Result<Value> {
        let reject = |reason: &str| {
            let text = format!("config item {}: {value} {reason}", self.full_name());
            Err(Error::InvalidArgument(text))
        };

        if self.name == "key-type" && !matches!(value.as_str(), Some("table" | "raw" | "txn")) {
            return reject("is not table, raw or txn");
        }

        match (&self.default, &value) {
            (Value::Bool(_), Value::Bool(_)) => Ok(value),
            (Value::Bool(_), Value::String(text)) if text == "true" => Ok(json!(true)),
            (Value::Bool(_), Value::String(text)) if text == "false" => Ok(json!(false)),
            (Value::Number(default), _) => {
                let from_text = value.as_str().and_then(|text| text.parse::<f64>().ok());
                let number = from_text.or(value.as_f64());

                match number.filter(|number| (0.0..=NUMBER_MAX).contains(number)) {
                    Some(0.0) if self.name == "max-replicas" => reject("is less than 1"),
                    Some(number) if default.is_u64() && number.fract() == 0.0 => {
                        Ok(json!(number as u64))
                    }
                    Some(number) if default.is_f64() => Ok(json!(number)),
                    _ => reject("is not a number in the allowed range"),
                }
            }
            // Labels also come as a list.
            (Value::String(_), Value::Array(parts)) if self.name == "location-labels" => {
                let parts: Option<Vec<&str>> = parts.iter().map(Value::as_str).collect();
                parts.map_or_else(
                    || reject("is not a list of labels"),
                    |parts| Ok(parts.join(",").into()),
                )
            }
            (Value::String(default), Value::String(text)) => {
                let is_duration =
                    default.ends_with('s') && default.starts_with(|c: char| c.is_ascii_digit());
                if is_duration && format::parse_duration(text).is_none() {
                    return reject("is not a duration");
                }
                if text.len() > TEXT_BYTES_MAX {
                    return reject("is too long");
                }
                Ok(value)
            }
            _ => reject("has the wrong type"),
        }
    }
}

/// Returns all settings by section, with overrides applied. Booleans are strings, as clients
/// expect.
pub fn effective(overrides: &Overrides) -> Map<String, Value> {
    let mut sections = Map::new();
    for setting in settings() {
        let section = sections
            .entry(setting.section)
            .or_insert_with(|| Map::new().into());
        let value = overrides.get(&setting.full_name()).cloned();
        section[setting.name] = match value.unwrap_or(setting.default) {
            Value::Bool(truth) => truth.to_string().into(),
            value => value,
        };
    }
    sections
}

/// Returns the etcd key of the permanent overrides.
pub(super) fn document_key(cluster_id: u64) -> Vec<u8> {
    format!("/pd/{cluster_id}/config").into_bytes()
}

fn ttl_prefix(cluster_id: u64) -> String {
    format!("/pd/{cluster_id}/config/ttl/")
}

/// Returns the etcd key of a temporary override.
fn ttl_key(cluster_id: u64, name: &str) -> Vec<u8> {
    (ttl_prefix(cluster_id) + name).into_bytes()
}

/// Returns the permanent overrides.
pub(super) fn stored(etcd: &EtcdState, cluster_id: u64) -> Result<Overrides> {
    let document: Option<Map<String, Value>> = documents::read(etcd, &document_key(cluster_id))?;
    Ok(keep_valid(document.unwrap_or_default()))
}

/// Returns the effective overrides: temporary ones take precedence over permanent ones.
pub fn in_force(etcd: &EtcdState, cluster_id: u64) -> Result<Overrides> {
    let mut overrides = stored(etcd, cluster_id)?;

    let temporary = documents::read_prefix(etcd, &ttl_prefix(cluster_id))?;
    overrides.extend(keep_valid(temporary));
    Ok(overrides)
}

/// Skips the entries that this version would reject. They are not corrupt: a later version may know
/// more settings, and an earlier one has accepted more values, such as `max-replicas = 0`.
fn keep_valid(entries: impl IntoIterator<Item = (String, Value)>) -> Overrides {
    let checked = |entry| check(Map::from_iter([entry]), None).ok();
    entries.into_iter().filter_map(checked).flatten().collect()
}

/// Plans merging these permanent overrides into the config document.
pub fn plan(etcd: &EtcdState, cluster_id: u64, requested: Overrides) -> Result<Vec<Change>> {
    let mut overrides = stored(etcd, cluster_id)?;
    overrides.extend(requested);
    documents::plan_put(etcd, document_key(cluster_id), &json!(overrides))
}

/// Plans storing temporary overrides, which expire with an etcd lease.
pub fn plan_temporary(
    etcd: &EtcdState,
    cluster_id: u64,
    overrides: &Overrides,
    lease_id: i64,
) -> Result<Vec<Change>> {
    let puts = overrides.iter().map(|(name, value)| {
        let mut put = documents::put(ttl_key(cluster_id, name), value);
        put.set_lease(lease_id);
        requests::put_op(put)
    });
    documents::plan_transaction(etcd, puts.collect())
}

/// Plans deleting the temporary overrides of these settings, whatever their values are.
pub fn plan_delete_temporary(
    etcd: &EtcdState,
    cluster_id: u64,
    overrides: &Overrides,
) -> Result<Vec<Change>> {
    let deletes = overrides
        .keys()
        .map(|name| documents::delete_op(ttl_key(cluster_id, name)));
    documents::plan_transaction(etcd, deletes.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: Value) -> Map<String, Value> {
        value.as_object().cloned().unwrap()
    }

    #[test]
    fn names_and_types_are_checked() {
        let set = check(
            object(json!({
                "merge-schedule-limit": 0,
                "schedule.leader-schedule-limit": "16",
                "location-labels": ["zone", "host"],
                "low-space-ratio": 0.9,
                "max-store-down-time": "1h30m",
                "pd-server.metric-storage": "http://p:9090",
                "halt-scheduling": "true",
            })),
            None,
        )
        .unwrap();
        assert_eq!(set["schedule.merge-schedule-limit"], json!(0));
        assert_eq!(set["schedule.leader-schedule-limit"], json!(16));
        assert_eq!(set["replication.location-labels"], json!("zone,host"));
        assert_eq!(set["schedule.halt-scheduling"], json!(true));
        for bad in [
            json!({"schedule.unknown": 1}),
            json!({"merge-schedule-limit": -1}),
            json!({"merge-schedule-limit": 1.5}),
            json!({"merge-schedule-limit": 1e300}),
            json!({"merge-schedule-limit": {}}),
            json!({"enable-one-way-merge": 1}),
            json!({"max-store-down-time": "soon"}),
            json!({"max-store-down-time": ""}),
            json!({"key-type": "row"}),
            json!({"max-replicas": 0}),
            json!({"location-labels": [1]}),
            json!({"metric-storage": "x".repeat(5000)}),
        ] {
            assert!(check(object(bad.clone()), None).is_err(), "{bad}");
        }
        let elsewhere = check(object(json!({"max-replicas": 1})), Some("schedule"));
        assert_eq!(
            elsewhere,
            Err(Error::InvalidArgument(
                "config item max-replicas not found".to_owned()
            ))
        );
        let lasting = check(object(json!({"max-replicas": 1})), None).unwrap();
        assert!(check_ttl(&lasting).is_err());
    }

    #[test]
    fn every_default_is_a_value_that_may_be_set() {
        for setting in settings() {
            let default = setting.default.clone();
            assert_eq!(setting.accept(default.clone()), Ok(default));
        }
    }
}

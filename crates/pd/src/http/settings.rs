//! The settings that programs read and set through `/config`: their names, defaults and valid
//! values. No IO.
//!
//! Some control the placement of replicas and leaders (`placement_settings`). The others have no
//! effect: they are stored and reported because tools change them before their work and restore
//! them afterwards. Permanent overrides are one document in the etcd store, under the same key as
//! in upstream PD; each temporary override is a key with a lease.

use std::collections::BTreeMap;

use pd_etcd::{EtcdChange, EtcdResult, EtcdState};
use serde_json::{Map, Value, json};

use super::known_settings::{self, Known};
use super::{documents, format};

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
pub(super) type Overrides = BTreeMap<String, Value>;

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
pub(super) fn check(
    wanted: Map<String, Value>,
    section: Option<&str>,
) -> Result<Overrides, String> {
    let known = settings();
    let mut overrides = Overrides::new();
    for (name, value) in wanted {
        let setting = known
            .iter()
            .filter(|setting| section.is_none_or(|section| setting.section == section))
            .find(|setting| name == setting.name || name == setting.full_name())
            .ok_or_else(|| format!("config item {name} not found"))?;
        overrides.insert(setting.full_name(), setting.accept(value)?);
    }
    Ok(overrides)
}

/// Rejects settings that do not accept a TTL.
pub(super) fn check_ttl(overrides: &Overrides) -> Result<(), String> {
    let known = settings();
    let lasting = known.iter().filter(|setting| !setting.ttl);
    match lasting
        .map(Setting::full_name)
        .find(|name| overrides.contains_key(name))
    {
        Some(name) => Err(format!("unsupported ttl config {name}")),
        None => Ok(()),
    }
}

impl Setting {
    fn full_name(&self) -> String {
        format!("{}.{}", self.section, self.name)
    }

    /// The value in the type of the default; numbers also come as text.
    fn accept(&self, value: Value) -> Result<Value, String> {
        let reject = |why: &str| Err(format!("config item {}: {value} {why}", self.full_name()));
        if self.name == "key-type" && !["table", "raw", "txn"].iter().any(|it| value == *it) {
            return reject("is not table, raw or txn");
        }
        let number = value.as_str().and_then(|text| text.parse::<f64>().ok());
        match (&self.default, &value) {
            (Value::Bool(_), Value::Bool(_)) => Ok(value),
            (Value::Bool(_), Value::String(text)) if text == "true" => Ok(json!(true)),
            (Value::Bool(_), Value::String(text)) if text == "false" => Ok(json!(false)),
            (Value::Number(default), given) => {
                let given = number.or(given.as_f64());
                match given {
                    Some(0.0) if self.name == "max-replicas" => reject("is less than 1"),
                    Some(given)
                        if default.is_u64()
                            && given >= 0.0
                            && given.fract() == 0.0
                            && given <= 1e15 =>
                    {
                        Ok(json!(given as u64))
                    }
                    Some(given) if default.is_f64() && (0.0..=1e15).contains(&given) => {
                        Ok(json!(given))
                    }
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
                if text.len() > 4096 {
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
pub(super) fn effective(overrides: &Overrides) -> Map<String, Value> {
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
pub(super) fn ttl_key(cluster_id: u64, name: &str) -> Vec<u8> {
    (ttl_prefix(cluster_id) + name).into_bytes()
}

/// Returns the permanent overrides. Invalid entries are ignored.
pub(super) fn stored(etcd: &EtcdState, cluster_id: u64) -> Overrides {
    match documents::read(etcd, &document_key(cluster_id)) {
        Some(Value::Object(document)) => keep_valid(document),
        _ => Overrides::new(),
    }
}

/// Returns the effective overrides: temporary ones take precedence over permanent ones.
pub(super) fn in_force(etcd: &EtcdState, cluster_id: u64) -> Overrides {
    let mut overrides = stored(etcd, cluster_id);
    let found = documents::below(etcd, &ttl_prefix(cluster_id));
    for entry in found.unwrap_or_default() {
        overrides.append(&mut keep_valid([entry].into_iter().collect()));
    }
    overrides
}

fn keep_valid(entries: Map<String, Value>) -> Overrides {
    let one = |entry| check([entry].into_iter().collect(), None).ok();
    entries.into_iter().filter_map(one).flatten().collect()
}

/// Plans merging these permanent overrides into the config document.
pub(super) fn plan(
    etcd: &EtcdState,
    cluster_id: u64,
    wanted: Overrides,
) -> EtcdResult<Vec<EtcdChange>> {
    let mut overrides = stored(etcd, cluster_id);
    overrides.extend(wanted);
    let document = documents::put(document_key(cluster_id), &json!(overrides));
    etcd.plan_put(&document).map(|(changes, _)| changes)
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
            Err("config item max-replicas not found".to_owned())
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

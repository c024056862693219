//! Converts the settings of `/config` and of individual stores for `placement`. Unset values take
//! the defaults of `placement`.

use std::collections::BTreeMap;
use std::time::Duration;

use pd_core::change::Change;
use pd_etcd::{EtcdChange, EtcdState};
use placement::{HotRegions, MergeSettings, Reason, Settings, Store};
use serde_json::{Map, Value};

use super::store_settings::StoreSettings;
use super::{format, settings};
use crate::Error;

/// Boolean settings, and the scheduling reason that each disables.
const SWITCHES: [(&str, Reason); 5] = [
    ("schedule.enable-remove-down-replica", Reason::ReplaceDown),
    (
        "schedule.enable-replace-offline-replica",
        Reason::ReplaceOffline,
    ),
    ("schedule.enable-make-up-replica", Reason::MakeUp),
    ("schedule.enable-remove-extra-replica", Reason::RemoveExtra),
    ("schedule.enable-location-replacement", Reason::Relocate),
];

/// The other settings that have an effect.
const USED: [&str; 26] = [
    "pd-server.key-type",
    "replication.enable-placement-rules",
    "replication.isolation-level",
    "replication.location-labels",
    "replication.max-replicas",
    "replication.strictly-match-label",
    "schedule.enable-cross-table-merge",
    "schedule.enable-joint-consensus",
    "schedule.enable-one-way-merge",
    "schedule.enable-tikv-split-region",
    "schedule.halt-scheduling",
    "schedule.hot-region-cache-hits-threshold",
    "schedule.hot-region-schedule-limit",
    "schedule.leader-schedule-limit",
    "schedule.low-space-ratio",
    "schedule.max-merge-region-keys",
    "schedule.max-merge-region-size",
    "schedule.max-movable-hot-peer-size",
    "schedule.max-pending-peer-count",
    "schedule.max-snapshot-count",
    "schedule.max-store-down-time",
    "schedule.merge-schedule-limit",
    "schedule.region-schedule-limit",
    "schedule.replica-schedule-limit",
    "schedule.split-merge-interval",
    "schedule.tolerant-size-ratio",
];

/// Returns whether the setting `section.name` has an effect.
pub(super) fn has_effect(name: &str) -> bool {
    USED.contains(&name) || SWITCHES.iter().any(|(switch, _)| *switch == name)
}

/// With `strictly-match-label`, fails if `changes` leave a store with other labels than
/// `location-labels`.
pub(crate) fn check_labels(
    etcd: &EtcdState,
    cluster_id: u64,
    changes: &[Change],
) -> crate::Result<()> {
    let set = settings::in_force(etcd, cluster_id);
    if set.get("replication.strictly-match-label") != Some(&Value::Bool(true)) {
        return Ok(());
    }
    let wanted = settings(etcd, cluster_id).location_labels;
    for change in changes {
        let Change::StorePut(store) = change else {
            continue;
        };
        let keys = store
            .get_labels()
            .iter()
            .filter(|it| !it.get_value().is_empty());
        let keys: Vec<&str> = keys
            .map(|it| it.get_key())
            .filter(|it| *it != "engine")
            .collect();
        if keys.len() != wanted.len() || !wanted.iter().all(|it| keys.contains(&it.as_str())) {
            return Err(Error::Refused(format!(
                "label configuration is incorrect: strictly-match-label requires exactly the labels {wanted:?}, and the store would have {keys:?}; set them with --labels"
            )));
        }
    }
    Ok(())
}

/// Returns the effective settings.
pub(crate) fn settings(etcd: &EtcdState, cluster_id: u64) -> Settings {
    let set = settings::in_force(etcd, cluster_id);
    let default = Settings::default();
    let count = |name: &str, default: usize| {
        let value = set.get(name).and_then(Value::as_u64);
        value.map_or(default, |value| {
            usize::try_from(value).unwrap_or(usize::MAX)
        })
    };
    let ratio = |name: &str, default: f64| set.get(name).and_then(Value::as_f64).unwrap_or(default);
    let text = |name: &str| set.get(name).and_then(Value::as_str).unwrap_or_default();
    let is = |name: &str, truth: bool| set.get(name) == Some(&Value::Bool(truth));
    let labels = text("replication.location-labels")
        .split(',')
        .map(str::trim);
    let off = SWITCHES.iter().filter(|(name, _)| is(name, false));
    let no_merges = (!merge_policy_of(&set).is_on()).then_some(Reason::Merge);
    Settings {
        max_replicas: count("replication.max-replicas", default.max_replicas).max(1),
        location_labels: labels
            .filter(|label| !label.is_empty())
            .map(str::to_owned)
            .collect(),
        isolation_level: text("replication.isolation-level").to_owned(),
        max_store_down_time: format::parse_duration(text("schedule.max-store-down-time"))
            .unwrap_or(default.max_store_down_time),
        leader_limit: count("schedule.leader-schedule-limit", default.leader_limit),
        region_limit: count("schedule.region-schedule-limit", default.region_limit),
        replica_limit: count("schedule.replica-schedule-limit", default.replica_limit),
        max_snapshots: count("schedule.max-snapshot-count", 64) as u64,
        max_pending_peers: count("schedule.max-pending-peer-count", default.max_pending_peers),
        low_space_ratio: ratio("schedule.low-space-ratio", default.low_space_ratio),
        tolerant_size_ratio: ratio("schedule.tolerant-size-ratio", default.tolerant_size_ratio),
        joint: !is("schedule.enable-joint-consensus", false),
        off: off.map(|(_, reason)| *reason).chain(no_merges).collect(),
        halted: is("schedule.halt-scheduling", true),
    }
}

/// The settings of the merge checker, with those that need keys or times.
pub(crate) struct MergePolicy {
    pub(crate) checker: MergeSettings,
    /// A region is not merged for this long after a split.
    pub(crate) split_interval: Duration,
    pub(crate) crosses_tables: bool,
}

impl MergePolicy {
    pub(crate) fn is_on(&self) -> bool {
        self.checker.size_mib_max > 0 && self.checker.limit > 0
    }
}

pub(crate) fn merge_policy(etcd: &EtcdState, cluster_id: u64) -> MergePolicy {
    merge_policy_of(&settings::in_force(etcd, cluster_id))
}

fn merge_policy_of(set: &BTreeMap<String, Value>) -> MergePolicy {
    let get = |name: &str| set.get(&format!("schedule.{name}"));
    let number = |name: &str| get(name).and_then(Value::as_u64);
    let mut checker = MergeSettings::default();
    checker.size_mib_max = number("max-merge-region-size").unwrap_or(checker.size_mib_max);
    checker.keys_max = match number("max-merge-region-keys") {
        None | Some(0) => checker.size_mib_max.saturating_mul(10_000),
        Some(keys) => keys,
    };
    checker.is_one_way = get("enable-one-way-merge") == Some(&Value::Bool(true));
    if let Some(limit) = number("merge-schedule-limit") {
        checker.limit = usize::try_from(limit).unwrap_or(usize::MAX);
    }
    let interval = get("split-merge-interval").and_then(Value::as_str);
    MergePolicy {
        checker,
        split_interval: interval
            .and_then(format::parse_duration)
            .unwrap_or(Duration::from_secs(3600)),
        crosses_tables: get("enable-cross-table-merge") != Some(&Value::Bool(false)),
    }
}

/// Returns the settings of the hot region scheduler, and the store heartbeats in a row in which a
/// region must be hot to count.
pub(crate) fn hot_policy(etcd: &EtcdState, cluster_id: u64) -> (HotRegions, u64) {
    let set = settings::effective(&settings::in_force(etcd, cluster_id));
    let number = |name: &str| set["schedule"][name].as_u64().unwrap_or_default();
    let mut hot = HotRegions::default();
    hot.limit = usize::try_from(number("hot-region-schedule-limit")).unwrap_or(usize::MAX);
    hot.size_mib_max = number("max-movable-hot-peer-size");
    (hot, number("hot-region-cache-hits-threshold"))
}

/// Plans permanent overrides, by their names under `/config`.
pub(crate) fn plan(
    etcd: &EtcdState,
    cluster_id: u64,
    wanted: Map<String, Value>,
) -> crate::Result<Vec<EtcdChange>> {
    let wanted = settings::check(wanted, None).map_err(Error::InvalidArgument)?;
    Ok(settings::plan(etcd, cluster_id, wanted)?)
}

/// Whether stores may split regions by themselves.
pub(crate) fn may_split(etcd: &EtcdState, cluster_id: u64) -> bool {
    let set = settings::in_force(etcd, cluster_id);
    let is = |name: &str, truth: bool| set.get(name) == Some(&Value::Bool(truth));
    !is("schedule.halt-scheduling", true) && !is("schedule.enable-tikv-split-region", false)
}

/// Applies the per-store weights and limits.
pub(crate) fn adjust<'a>(
    stores: impl Iterator<Item = &'a mut Store>,
    etcd: &EtcdState,
    cluster_id: u64,
) {
    let settings = StoreSettings::stored(etcd, cluster_id);
    let number = |number: &serde_json::Number| number.as_f64().unwrap_or(1.0);
    for store in stores {
        let weight = settings.weight(store.id);
        store.leader_weight = number(&weight.leader);
        store.region_weight = number(&weight.region);
        (store.add_limit, store.remove_limit) = settings.rates(store.id);
    }
}

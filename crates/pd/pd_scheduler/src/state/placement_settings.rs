//! Converts the settings of `/config` for `placement`. Unset values take the defaults of
//! `placement`.

use std::collections::BTreeSet;
use std::time::Duration;

use kvproto_messages::metapb::Store;
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_etcd::EtcdState;
use placement::{HotRegions, MergeSettings, Reason, Settings};
use serde_json::Value;

use super::format;
use super::settings::{self, Overrides};
use crate::error::{Error, Result};

const DEFAULT_MAX_SNAPSHOTS: u64 = 64;
const DEFAULT_SPLIT_MERGE_INTERVAL: Duration = Duration::from_secs(3600);
/// Without `max-merge-region-keys`, the limit follows from `max-merge-region-size`.
const MERGE_KEYS_PER_MIB: u64 = 10_000;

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
pub fn has_effect(name: &str) -> bool {
    USED.contains(&name) || SWITCHES.iter().any(|(switch, _)| *switch == name)
}

/// The overrides in force, by type. A getter returns `None` for a setting that has its default.
struct InForce(Overrides);

impl InForce {
    fn read(etcd: &EtcdState, cluster_id: u64) -> Result<InForce> {
        settings::in_force(etcd, cluster_id).map(InForce)
    }

    fn flag(&self, name: &str) -> Option<bool> {
        self.0.get(name).and_then(Value::as_bool)
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.0.get(name).and_then(Value::as_u64)
    }

    fn count(&self, name: &str) -> Option<usize> {
        let number = self.number(name)?;
        Some(usize::try_from(number).unwrap_or(usize::MAX))
    }

    fn ratio(&self, name: &str) -> Option<f64> {
        self.0.get(name).and_then(Value::as_f64)
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).and_then(Value::as_str)
    }

    fn duration(&self, name: &str) -> Option<Duration> {
        self.text(name).and_then(format::parse_duration)
    }

    fn location_labels(&self) -> Vec<String> {
        let list = self.text("replication.location-labels").unwrap_or_default();
        list.split(',')
            .map(str::trim)
            .filter(|label| !label.is_empty())
            .map(str::to_owned)
            .collect()
    }

    fn is_halted(&self) -> bool {
        self.flag("schedule.halt-scheduling").unwrap_or(false)
    }
}

/// With `strictly-match-label`, fails if `changes` leave a store with other labels than
/// `location-labels`.
pub fn check_labels(state: &PdState, cluster_id: u64, changes: &[Change]) -> Result<()> {
    for change in changes {
        let Change::StorePut(store) = change else {
            continue;
        };

        let overrides = match InForce::read(state.etcd(), cluster_id) {
            // A store must be able to restart: its server may embed the PD through which an
            // operator repairs the document.
            Err(Error::Corrupt(_)) if keeps_labels(state, store) => continue,
            overrides => overrides?,
        };
        if overrides.flag("replication.strictly-match-label") == Some(true) {
            check_label_keys(store, &overrides.location_labels())?;
        }
    }
    Ok(())
}

/// Returns whether PD already knows the store, with the same labels.
fn keeps_labels(state: &PdState, store: &Store) -> bool {
    fn labels(store: &Store) -> BTreeSet<(&str, &str)> {
        let labels = store.get_labels().iter();
        labels
            .map(|label| (label.get_key(), label.get_value()))
            .collect()
    }

    let known = state.stores().get(store.get_id());
    known.is_some_and(|info| labels(&info.store) == labels(store))
}

fn check_label_keys(store: &Store, required: &[String]) -> Result<()> {
    // `engine` names the kind of a store, not its location.
    let keys: Vec<&str> = store
        .get_labels()
        .iter()
        .filter(|label| !label.get_value().is_empty() && label.get_key() != "engine")
        .map(|label| label.get_key())
        .collect();

    let has_all = required.iter().all(|key| keys.contains(&key.as_str()));
    if has_all && keys.len() == required.len() {
        return Ok(());
    }
    Err(Error::Rejected(format!(
        "label configuration is incorrect: strictly-match-label requires exactly the labels {required:?}, and the store would have {keys:?}; set them with --labels"
    )))
}

/// Returns the effective settings.
pub fn settings(etcd: &EtcdState, cluster_id: u64) -> Result<Settings> {
    let overrides = InForce::read(etcd, cluster_id)?;
    let default = Settings::default();

    let mut off = BTreeSet::new();
    for (name, reason) in SWITCHES {
        if overrides.flag(name) == Some(false) {
            off.insert(reason);
        }
    }
    if !MergePolicy::of(&overrides).is_on() {
        off.insert(Reason::Merge);
    }

    Ok(Settings {
        max_replicas: overrides
            .count("replication.max-replicas")
            .unwrap_or(default.max_replicas)
            .max(1),
        location_labels: overrides.location_labels(),
        isolation_level: overrides
            .text("replication.isolation-level")
            .unwrap_or_default()
            .to_owned(),
        max_store_down_time: overrides
            .duration("schedule.max-store-down-time")
            .unwrap_or(default.max_store_down_time),
        leader_limit: overrides
            .count("schedule.leader-schedule-limit")
            .unwrap_or(default.leader_limit),
        region_limit: overrides
            .count("schedule.region-schedule-limit")
            .unwrap_or(default.region_limit),
        replica_limit: overrides
            .count("schedule.replica-schedule-limit")
            .unwrap_or(default.replica_limit),
        max_snapshots: overrides
            .number("schedule.max-snapshot-count")
            .unwrap_or(DEFAULT_MAX_SNAPSHOTS),
        max_pending_peers: overrides
            .count("schedule.max-pending-peer-count")
            .unwrap_or(default.max_pending_peers),
        low_space_ratio: overrides
            .ratio("schedule.low-space-ratio")
            .unwrap_or(default.low_space_ratio),
        tolerant_size_ratio: overrides
            .ratio("schedule.tolerant-size-ratio")
            .unwrap_or(default.tolerant_size_ratio),
        joint: overrides
            .flag("schedule.enable-joint-consensus")
            .unwrap_or(true),
        off,
        halted: overrides.is_halted(),
    })
}

/// The settings of the merge checker, with those that need keys or times.
pub(crate) struct MergePolicy {
    pub(crate) checker: MergeSettings,
    /// A region is not merged for this long after a split.
    pub(crate) split_interval: Duration,
    pub(crate) crosses_tables: bool,
}

impl MergePolicy {
    pub(crate) fn read(etcd: &EtcdState, cluster_id: u64) -> Result<MergePolicy> {
        Ok(MergePolicy::of(&InForce::read(etcd, cluster_id)?))
    }

    fn of(overrides: &InForce) -> MergePolicy {
        let mut checker = MergeSettings::default();
        if let Some(size_mib) = overrides.number("schedule.max-merge-region-size") {
            checker.size_mib_max = size_mib;
        }
        if let Some(limit) = overrides.count("schedule.merge-schedule-limit") {
            checker.limit = limit;
        }
        checker.keys_max = match overrides.number("schedule.max-merge-region-keys") {
            None | Some(0) => checker.size_mib_max.saturating_mul(MERGE_KEYS_PER_MIB),
            Some(keys) => keys,
        };
        checker.is_one_way = overrides
            .flag("schedule.enable-one-way-merge")
            .unwrap_or(false);

        MergePolicy {
            checker,
            split_interval: overrides
                .duration("schedule.split-merge-interval")
                .unwrap_or(DEFAULT_SPLIT_MERGE_INTERVAL),
            crosses_tables: overrides
                .flag("schedule.enable-cross-table-merge")
                .unwrap_or(true),
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.checker.size_mib_max > 0 && self.checker.limit > 0
    }
}

/// The settings of the hot region scheduler.
pub(crate) struct HotPolicy {
    /// The limits, without any loads.
    pub(crate) regions: HotRegions,
    /// A region counts once it was hot in this many store heartbeats in a row.
    pub(crate) degree_min: u64,
}

impl HotPolicy {
    pub(crate) fn read(etcd: &EtcdState, cluster_id: u64) -> Result<HotPolicy> {
        let sections = settings::effective(&settings::in_force(etcd, cluster_id)?);
        let number = |name: &str| sections["schedule"][name].as_u64().unwrap_or_default();

        let mut regions = HotRegions::default();
        regions.limit = usize::try_from(number("hot-region-schedule-limit")).unwrap_or(usize::MAX);
        regions.size_mib_max = number("max-movable-hot-peer-size");

        Ok(HotPolicy {
            regions,
            degree_min: number("hot-region-cache-hits-threshold"),
        })
    }
}

/// Returns whether stores may split regions by themselves.
pub fn may_split(etcd: &EtcdState, cluster_id: u64) -> Result<bool> {
    let overrides = InForce::read(etcd, cluster_id)?;
    let is_enabled = overrides
        .flag("schedule.enable-tikv-split-region")
        .unwrap_or(true);
    Ok(is_enabled && !overrides.is_halted())
}

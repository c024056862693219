//! The keys and documents of TiKV's PD 8.5. Data only.
//!
//! The names without a leading slash are below `/pd/{cluster id}/`.

use std::collections::BTreeMap;

use cluster_control::STORE_GENERATION_PREFIX;
use pd_scheduler::format::or_empty;
use pd_scheduler::store_settings::Limit;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// 8 bytes, big-endian.
pub(crate) const CLUSTER_ID: &str = "/pd/cluster_id";
/// PD's microservices register below it.
pub(crate) const MICROSERVICES: &str = "/ms/";
/// The keys with which PD encrypts its region records. This key is not below the root.
pub(crate) const ENCRYPTION_KEYS: &str = "encryption_keys";
/// The items of `StoreGlobalConfig` are below it.
const GLOBAL_CONFIG: &[u8] = b"/global/config/";
/// `tikv-ctl` keeps the progress of a move below it.
pub const RECORD_PREFIX: &str = "/tikv-server/takeover/";

/// 8 bytes, big-endian: the last id of the current window.
pub(crate) const ID_WINDOW: &str = "alloc_id";
/// 8 bytes, big-endian: the end of the TSO's window, in nanoseconds since the Unix epoch.
pub(crate) const TSO_WINDOW: &str = "timestamp";
/// A `metapb::Cluster`.
pub(crate) const CLUSTER: &str = "raft";
/// A `metapb::Store` for each id of 20 digits.
pub(crate) const STORES: &str = "raft/s/";
/// Hexadecimal text.
pub(crate) const EXTERNAL_TS: &str = "raft/external_timestamp";
/// Decimal text, under a store id of 20 digits and `/leader` or `/region`.
pub(crate) const WEIGHTS: &str = "schedule/store_weight/";
/// A [`Config`].
pub(crate) const CONFIG: &str = "config";
/// JSON for each scheduler's name.
pub(crate) const SCHEDULER_CONFIGS: &str = "scheduler_config/";
/// A rule under its group and its id, both in hexadecimal, with a dash between them.
pub(crate) const RULES: &str = "rules/";
/// A [`RuleGroup`] for each id.
pub(crate) const RULE_GROUPS: &str = "rule_group/";
/// A label rule for each id.
pub(crate) const REGION_LABELS: &str = "region_label/";
/// Hexadecimal text.
pub(crate) const GC_SAFE_POINT: &str = "gc/safe_point";
/// A [`SafePoint`] for each service.
pub(crate) const SERVICE_SAFE_POINTS: &str = "gc/safe_point/service/";
/// A `KeyspaceMeta` for each id of 8 digits.
pub(crate) const KEYSPACES: &str = "keyspaces/meta/";
/// The decimal id for each name.
pub(crate) const KEYSPACE_IDS: &str = "keyspaces/id/";
/// 8 bytes, big-endian.
pub(crate) const KEYSPACE_ID_WINDOW: &str = "keyspaces/alloc_id";
/// A [`SafePoint`] for each keyspace id of 8 digits.
pub(crate) const KEYSPACE_GC_SAFE_POINTS: &str = "keyspaces/gc_safe_point/";
/// A [`SafePoint`] under a keyspace id of 8 digits and a service.
pub(crate) const KEYSPACE_SERVICE_SAFE_POINTS: &str = "keyspaces/service_safe_point/";
/// A running restore has a key below it, in both kinds of PD.
pub(crate) const RESTORE_MARKERS: &str = "cluster/markers/";

/// The ids of the label rules with which PD keeps a keyspace in regions of its own.
pub(crate) const KEYSPACE_LABEL_IDS: &str = "keyspaces/";

/// A scheduler that both PDs have.
#[derive(Clone, Copy)]
pub(crate) struct Scheduler {
    /// Its type in [`Config`].
    pub(crate) kind: &'static str,
    /// Its name in the HTTP API, and below [`SCHEDULER_CONFIGS`].
    pub(crate) name: &'static str,
}

const fn scheduler(kind: &'static str, name: &'static str) -> Scheduler {
    Scheduler { kind, name }
}

/// The schedulers without arguments.
pub(crate) const PLAIN_SCHEDULERS: [Scheduler; 4] = [
    scheduler("balance-leader", "balance-leader-scheduler"),
    scheduler("balance-region", "balance-region-scheduler"),
    scheduler("evict-slow-store", "evict-slow-store-scheduler"),
    scheduler("hot-region", "balance-hot-region-scheduler"),
];
/// Its configuration is a [`StoreRanges`].
pub(crate) const EVICT_LEADER: Scheduler = scheduler("evict-leader", "evict-leader-scheduler");
/// Its configuration is a [`StoreRanges`].
pub(crate) const GRANT_LEADER: Scheduler = scheduler("grant-leader", "grant-leader-scheduler");

/// The only label property.
pub(crate) const REJECT_LEADER: &str = "reject-leader";

/// All settings. A round trip keeps those that have no field here.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Config {
    pub(crate) schedule: Schedule,
    pub(crate) replication: Map<String, Value>,
    pub(crate) pd_server: Map<String, Value>,
    pub(crate) label_property: Option<BTreeMap<String, Vec<Label>>>,
    #[serde(flatten)]
    pub(crate) others: Map<String, Value>,
}

impl Config {
    /// Returns the plain settings, each as `section.name` with its value.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (String, &Value)> {
        let sections = [
            ("schedule", &self.schedule.settings),
            ("replication", &self.replication),
            ("pd-server", &self.pd_server),
        ];

        sections.into_iter().flat_map(|(section, settings)| {
            settings
                .iter()
                .map(move |(name, value)| (format!("{section}.{name}"), value))
        })
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Schedule {
    /// By decimal store id.
    pub(crate) store_limit: Option<BTreeMap<String, Limit>>,
    #[serde(rename = "schedulers-v2", deserialize_with = "or_empty")]
    pub(crate) schedulers: Vec<SchedulerEntry>,
    #[serde(flatten)]
    pub(crate) settings: Map<String, Value>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct SchedulerEntry {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) args: Option<Vec<String>>,
    pub(crate) disable: bool,
    pub(crate) args_payload: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Label {
    pub(crate) key: String,
    pub(crate) value: String,
}

/// The stores to which a scheduler applies, each with key ranges.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct StoreRanges {
    pub(crate) store_id_ranges: BTreeMap<u64, Vec<KeyRange>>,
    /// The operators of one round. TiKV's PD schedules nothing with 0.
    pub(crate) batch: u64,
}

/// The default is all keys.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct KeyRange {
    start_key: String,
    end_key: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RuleGroup {
    pub(crate) id: String,
    pub(crate) index: i64,
    #[serde(rename = "override")]
    pub(crate) overrides: bool,
}

/// The safe point of a service, or the GC safe point of a keyspace.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SafePoint {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keyspace_id: Option<u32>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) service_id: String,
    /// In seconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expired_at: Option<i64>,
    pub(crate) safe_point: u64,
}

/// Returns the prefix of the keys that PD itself owns.
pub(crate) fn root(cluster_id: u64) -> String {
    format!("/pd/{cluster_id}/")
}

/// Returns whether a key belongs to a client, or is a resource group, which both PDs store alike.
pub(crate) fn is_copied(key: &[u8], root: &str) -> bool {
    let is_own_key = [CLUSTER_ID, ENCRYPTION_KEYS]
        .map(str::as_bytes)
        .contains(&key);
    let has_own_prefix = [root, MICROSERVICES, RECORD_PREFIX]
        .iter()
        .any(|prefix| key.starts_with(prefix.as_bytes()));

    !is_own_key && !has_own_prefix
}

/// Returns whether a key has the counter by which a store notices an old copy of its data.
///
/// TiKV's PD accepts these writes without a leader, so they go on behind its fence. A PD that has
/// an earlier value loses nothing, because the store reports the counter again.
#[must_use]
pub fn is_store_generation(key: &[u8]) -> bool {
    key.strip_prefix(GLOBAL_CONFIG)
        .is_some_and(|name| name.starts_with(STORE_GENERATION_PREFIX.as_bytes()))
}

//! The settings of upstream PD that are stored and reported: names, defaults, and whether they
//! accept a TTL. Data only.

use serde_json::{Value, json};

/// Name, default, and whether it accepts a TTL.
pub(super) type Known = (&'static str, Value, bool);

pub(super) fn schedule() -> Vec<Known> {
    vec![
        ("max-snapshot-count", json!(64), true),
        ("max-pending-peer-count", json!(64), true),
        ("max-merge-region-size", json!(54), true),
        ("max-merge-region-keys", json!(540_000), true),
        ("max-affinity-merge-region-size", json!(1024), false),
        ("split-merge-interval", json!("1h0m0s"), false),
        ("switch-witness-interval", json!("1h0m0s"), false),
        ("patrol-region-interval", json!("10ms"), false),
        ("patrol-region-worker-count", json!(1), false),
        ("max-store-down-time", json!("30m0s"), false),
        ("max-store-preparing-time", json!("48h0m0s"), false),
        ("leader-schedule-limit", json!(4), true),
        ("leader-schedule-policy", json!("count"), false),
        ("region-schedule-limit", json!(2048), true),
        ("witness-schedule-limit", json!(4), true),
        ("replica-schedule-limit", json!(64), true),
        ("merge-schedule-limit", json!(8), true),
        ("hot-region-schedule-limit", json!(4), true),
        ("hot-region-cache-hits-threshold", json!(2), false),
        ("hot-regions-write-interval", json!("10m0s"), false),
        ("hot-regions-reserved-days", json!(7), false),
        ("max-movable-hot-peer-size", json!(512), false),
        ("scheduler-max-waiting-operator", json!(5), true),
        ("store-limit-version", json!("v1"), false),
        ("tolerant-size-ratio", json!(0.0), false),
        ("low-space-ratio", json!(0.8), false),
        ("high-space-ratio", json!(0.7), false),
        (
            "slow-store-evicting-affected-store-ratio-threshold",
            json!(0.3),
            false,
        ),
        ("region-score-formula-version", json!("v2"), false),
        ("enable-one-way-merge", json!(false), false),
        ("enable-cross-table-merge", json!(true), false),
        ("enable-joint-consensus", json!(true), false),
        ("enable-tikv-split-region", json!(true), true),
        ("enable-remove-down-replica", json!(true), false),
        ("enable-replace-offline-replica", json!(true), false),
        ("enable-make-up-replica", json!(true), false),
        ("enable-remove-extra-replica", json!(true), false),
        ("enable-location-replacement", json!(true), true),
        ("enable-debug-metrics", json!(false), false),
        ("enable-heartbeat-breakdown-metrics", json!(true), false),
        ("enable-heartbeat-concurrent-runner", json!(true), false),
        ("enable-diagnostic", json!(true), false),
        ("enable-witness", json!(false), false),
        ("enable-affinity-scheduling", json!(true), false),
        ("halt-scheduling", json!(false), false),
    ]
}

pub(super) fn replication() -> Vec<Known> {
    vec![
        ("max-replicas", json!(3), false),
        ("location-labels", json!(""), false),
        ("strictly-match-label", json!(false), false),
        ("enable-placement-rules", json!(true), false),
        ("enable-placement-rules-cache", json!(false), false),
        ("isolation-level", json!(""), false),
    ]
}

pub(super) fn pd_server() -> Vec<Known> {
    vec![
        ("metric-storage", json!(""), false),
        // Tools would expect TiDB Dashboard at an address.
        ("dashboard-address", json!("none"), false),
        ("key-type", json!("table"), false),
        ("runtime-services", json!(""), false),
        ("use-region-storage", json!(true), false),
        ("max-gap-reset-ts", json!("24h0m0s"), false),
        ("flow-round-by-digit", json!(3), false),
        (MIN_RESOLVED_INTERVAL, json!("1s"), false),
        ("server-memory-limit", json!(0.0), false),
        ("server-memory-limit-gc-trigger", json!(0.7), false),
        ("enable-gogc-tuner", json!(false), false),
        ("gc-tuner-threshold", json!(0.6), false),
        ("block-safe-point-v1", json!(false), false),
    ]
}

/// How often upstream PD persists the min resolved ts; 0 disables the reports.
pub const MIN_RESOLVED_INTERVAL: &str = "min-resolved-ts-persistence-interval";

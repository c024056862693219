//! Publishes a health check as metrics, under PD's names where it has the same series.

use cluster_control::{SCOPED_BACKUP_PREFIX, last_backup};
use kvproto::metapb::StoreState;
use pd_etcd::EtcdState;
use pd_health::{Condition, Reach, Report, StoreHealth, Survey, Verdict};
use prometheus::GaugeVec;

use crate::metrics::{
    CLUSTER_STATUS, LAST_BACKUP, LAST_SCOPED_BACKUP, PROBLEMS, REGIONS_STATUS, VERDICT,
};
use crate::service::global_config::{value_of, values_under};

/// An unreachable store counts as unhealthy after this time without a heartbeat.
const UNHEALTHY_MS: u64 = 10 * 60 * 1000;

/// Bounds the series of scoped backups. Those of the latest backups are published.
const BACKUP_SCOPES_MAX: usize = 1000;

fn set(gauges: &GaugeVec, values: impl IntoIterator<Item = (&'static str, u64)>) {
    for (name, value) in values {
        gauges.with_label_values(&[name]).set(value as f64);
    }
}

pub(super) fn publish(survey: &Survey, report: &Report) {
    let found = |condition: &Condition| report.conditions.get(condition.name).copied();
    set(
        &PROBLEMS,
        Condition::ALL
            .iter()
            .map(|it| (it.name, found(it).unwrap_or(0))),
    );
    set(
        &VERDICT,
        Verdict::ALL.map(|it| (it.name(), u64::from(it == report.verdict))),
    );
    set(&CLUSTER_STATUS, stores(survey));
    set(
        &CLUSTER_STATUS,
        [
            (
                "store_low_space_count",
                found(&Condition::LOW_SPACE).unwrap_or(0),
            ),
            (
                "store_slow_count",
                found(&Condition::SLOW_STORE).unwrap_or(0),
            ),
            ("region_count", report.regions),
            ("leader_count", survey.count_led(|_| true)),
        ],
    );
    let is_offline = |id| {
        let store = survey.stores.get(&id);
        store.is_none_or(|it| it.store.get_state() == StoreState::Offline)
    };
    let (few, extra) = survey.with_few_and_extra_voters();
    set(
        &REGIONS_STATUS,
        [
            ("miss-peer-region-count", few),
            ("extra-peer-region-count", extra),
            (
                "down-peer-region-count",
                survey.count_led(|it| survey.has_down_voter(it)),
            ),
            (
                "pending-peer-region-count",
                survey.count_led(|it| !it.lagging.is_empty()),
            ),
            (
                "offline-peer-region-count",
                survey.count_led(|it| it.voter_stores().any(is_offline)),
            ),
            (
                "learner-peer-region-count",
                survey.count_led(|it| !it.learners.is_empty()),
            ),
        ],
    );
}

pub(super) fn publish_backups(etcd: &EtcdState) {
    let seconds_in = |value: Vec<u8>| String::from_utf8(value).ok()?.parse::<u64>().ok();

    let last_of = |kind| {
        let value = value_of(etcd, &last_backup::config_name(kind));
        (kind, value.and_then(seconds_in).unwrap_or(0))
    };
    set(&LAST_BACKUP, last_backup::KINDS.map(last_of));

    let mut scoped: Vec<(u64, String)> = values_under(etcd, SCOPED_BACKUP_PREFIX)
        .into_iter()
        .filter_map(|(name, value)| Some((seconds_in(value)?, name)))
        .collect();
    scoped.sort_unstable();

    LAST_SCOPED_BACKUP.reset();
    for (seconds, name) in scoped.iter().rev().take(BACKUP_SCOPES_MAX) {
        if let Some((kind, scope)) = name.split_once('/') {
            let gauge = LAST_SCOPED_BACKUP.with_label_values(&[kind, scope]);
            gauge.set(*seconds as f64);
        }
    }
}

fn stores(survey: &Survey) -> [(&'static str, u64); 8] {
    let down_ms =
        u64::try_from(survey.settings.max_store_down_time.as_millis()).unwrap_or(u64::MAX);
    let state = |store: &StoreHealth| {
        let heard_ms = store.store.get_last_heartbeat().unsigned_abs() / 1_000_000;
        match (&store.reach, survey.unix_ms.saturating_sub(heard_ms)) {
            _ if store.store.get_state() == StoreState::Offline => "store_offline_count",
            (Reach::Probed(..) | Reach::Running, _) => "store_up_count",
            (Reach::Unreachable, silent) if silent >= down_ms => "store_down_count",
            (Reach::Unreachable, UNHEALTHY_MS..) => "store_unhealth_count",
            (Reach::Unreachable, _) => "store_disconnected_count",
        }
    };
    let all = || survey.stores.values();
    let count = |name| (name, all().filter(|it| state(it) == name).count() as u64);
    let sum = |bytes: fn(&StoreHealth) -> u64| all().map(bytes).fold(0, u64::saturating_add);
    [
        count("store_up_count"),
        count("store_disconnected_count"),
        count("store_unhealth_count"),
        count("store_down_count"),
        count("store_offline_count"),
        ("store_tombstone_count", survey.tombstones as u64),
        ("storage_size", sum(|it| it.stats.get_used_size())),
        ("storage_capacity", sum(|it| it.space().1)),
    ]
}

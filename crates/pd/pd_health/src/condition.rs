//! The conditions that a health check can find, and the verdict that each leads to. Data only.

use serde::{Deserialize, Serialize};

/// The health of the cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// There is no problem, and any one server may be stopped now.
    #[serde(rename = "whole")]
    Healthy,
    /// There is a problem, but all data stays available if any one more server fails.
    Degraded,
    /// All data is available, but the failure of one more server can change that.
    AtRisk,
    /// Some data is unavailable, or clients may reach the wrong cluster.
    Down,
}

impl Verdict {
    /// All verdicts.
    pub const ALL: [Verdict; 4] = [
        Verdict::Healthy,
        Verdict::Degraded,
        Verdict::AtRisk,
        Verdict::Down,
    ];

    /// Returns the value of the `type` label of `pd_cluster_verdict`.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::Degraded => "degraded",
            Verdict::AtRisk => "at_risk",
            Verdict::Down => "down",
        }
    }
}

/// A kind of problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Condition {
    /// The value of the `type` label of `pd_cluster_problems`.
    pub name: &'static str,
    /// The best verdict that a cluster with this problem can have.
    pub verdict: Verdict,
    /// The problem in one sentence.
    pub summary: &'static str,
}

macro_rules! conditions {
    ($($constant:ident, $name:literal, $verdict:ident, $summary:literal;)*) => {
        impl Condition {
            $(
                #[doc = $summary]
                pub const $constant: Condition = Condition {
                    name: $name,
                    verdict: Verdict::$verdict,
                    summary: $summary,
                };
            )*

            /// All conditions, most severe first.
            pub const ALL: &[Condition] = &[$(Condition::$constant),*];
        }
    };
}

conditions! {
    TWO_CLUSTERS, "two_clusters", Down, "Two clusters use the same PD address.";
    NO_STORE, "no_store", Down, "No server has joined the cluster.";
    REGION_UNAVAILABLE, "region_unavailable", Down, "Regions have no leader.";
    MERGE_STUCK, "merge_stuck", Down, "A merge stays prepared, and its source serves nothing.";
    DATA_CORRUPT, "data_corrupt", Down, "Regions have a corrupt SST and no intact replica.";
    REGION_AT_RISK, "region_at_risk", AtRisk, "Regions lose their quorum if one server fails.";
    PD_AT_RISK, "pd_at_risk", AtRisk, "PD loses its quorum if one server fails.";
    RECOVERY, "unsafe_recovery", AtRisk, "An unsafe recovery is running.";
    WRITES_LOST, "writes_lost", AtRisk, "Regions have lost writes that one store still has.";
    STORE_UNREACHABLE, "store_unreachable", Degraded, "A server is unreachable or stopping.";
    MEMBER_UNHEALTHY, "member_unhealthy", Degraded, "A PD member is unreachable or lags.";
    REPLICA_DOWN, "replica_down", Degraded, "Regions have a replica that does not respond.";
    REPLICA_LAGGING, "replica_lagging", Degraded, "Regions have a voter that lags.";
    REPLICA_STUCK, "replica_stuck", Degraded, "A store has replicas that make no progress.";
    REPLICA_MISSING, "replica_missing", Degraded, "Regions have fewer voters than they should.";
    REPLICA_CORRUPT, "replica_corrupt", Degraded, "A store has corrupt replicas.";
    LOW_SPACE, "low_space", Degraded, "A store has less than 20 % of its disk free.";
    SLOW_STORE, "slow_store", Degraded, "A store writes its Raft log slowly.";
    CLOCK_SKEW, "clock_skew", Degraded, "A clock differs from the time of the cluster.";
    SETTINGS_DIFFER, "settings_differ", Degraded, "Stores differ in a setting they must share.";
    ZONE_AT_RISK, "zone_at_risk", Degraded, "The loss of one zone would cost a quorum.";
    RULE_UNMET, "rule_unmet", Degraded, "A placement rule cannot be met with these stores.";
    LABELS_UNUSED, "labels_unused", Degraded, "Stores have location labels that PD ignores.";
    CERTIFICATE_EXPIRING, "certificate_expiring", Degraded, "A certificate expires within 3 days.";
    GC_BLOCKED, "gc_blocked", Degraded, "A barrier keeps GC from advancing.";
    GC_PAUSED, "gc_paused", Degraded, "A store has GC switched off, as a restore leaves it.";
    FEED_LAGGING, "feed_lagging", Degraded, "A change feed is more than a minute behind.";
    LOG_BACKUP_PAUSED, "log_backup_paused", Degraded, "The log backup is paused.";
    LOG_BACKUP_LAGGING, "log_backup_lagging", Degraded, "The log backup is 10 minutes behind.";
    LOG_BACKUP_NEEDS_BASE, "log_backup_needs_base", Degraded, "The log backup needs a base.";
    LOG_BACKUP_DAMAGED, "log_backup_damaged", Degraded, "The stored log backup has a problem.";
    DOCUMENT_CORRUPT, "document_corrupt", Degraded, "A document that PD stores does not parse.";
    SCHEDULING_HALTED, "scheduling_halted", Degraded, "PD neither repairs nor splits regions.";
}

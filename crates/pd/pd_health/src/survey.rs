//! The input of a health check: the stores, the members of PD, the regions, and PD's own state.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_control::store_warnings::{ProcessUsage, StoreWarnings};
use cluster_control::{Probe, RegionGroup};
use kvproto::metapb::{Store, StoreState};
use kvproto::pdpb::StoreStats;
use pd_scheduler::{CorruptDocument, RuleStatus};
use placement::Settings;
use serde::{Deserialize, Serialize};

use crate::MemberHealth;

/// The outcome of a store's probe.
#[derive(Clone, Debug)]
pub enum Reach {
    /// The store's response, and by how many milliseconds its clock is ahead of the cluster's.
    Probed(Box<Probe>, i64),
    /// The store runs, but its version has no probe.
    Running,
    /// The store does not respond.
    Unreachable,
}

/// The state of a store, as the dashboard and its event log name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoreStatus {
    /// It runs and stays.
    Up,
    /// It runs, and its replicas are being moved away.
    Leaving,
    /// It is shutting down.
    Stopping,
    /// It does not respond.
    Unreachable,
    /// An operator has declared its data lost.
    Destroyed,
}

/// A store that is not a tombstone.
#[derive(Clone, Debug)]
pub struct StoreHealth {
    /// PD's record of the store.
    pub store: Store,
    /// The statistics of its last store heartbeat.
    pub stats: StoreStats,
    /// Whether it responds.
    pub reach: Reach,
}

impl StoreHealth {
    /// Returns the store's response, if it was probed.
    pub fn probe(&self) -> Option<&Probe> {
        match &self.reach {
            Reach::Probed(probe, _) => Some(probe),
            Reach::Running | Reach::Unreachable => None,
        }
    }

    /// Returns whether the store responds and is not shutting down.
    pub fn is_live(&self) -> bool {
        match &self.reach {
            Reach::Probed(probe, _) => !probe.is_stopping,
            Reach::Running => true,
            Reach::Unreachable => false,
        }
    }

    /// Returns the state that the dashboard shows.
    pub fn status(&self) -> StoreStatus {
        match self.reach {
            _ if self.store.get_physically_destroyed() => StoreStatus::Destroyed,
            Reach::Unreachable => StoreStatus::Unreachable,
            _ if !self.is_live() => StoreStatus::Stopping,
            _ if self.store.get_state() == StoreState::Offline => StoreStatus::Leaving,
            Reach::Probed(..) | Reach::Running => StoreStatus::Up,
        }
    }

    /// Returns the CPU and the memory of its last heartbeat, while it is live.
    pub fn usage(&self) -> Option<ProcessUsage> {
        let usage = StoreWarnings::of(&self.stats).usage;
        usage.filter(|_| self.is_live())
    }

    /// Returns the available space and the capacity in bytes.
    pub fn space(&self) -> (u64, u64) {
        let reported = (self.stats.get_available(), self.stats.get_capacity());
        self.probe()
            .map_or(reported, |probe| (probe.available, probe.capacity))
    }

    /// Returns whether the store has only its reserve left, and so takes no new data.
    pub(crate) fn is_full(&self) -> bool {
        let (available, capacity) = self.space();
        capacity > 0 && available == 0
    }

    /// Returns the value of one of its labels.
    pub fn label(&self, key: &str) -> Option<&str> {
        let mut labels = self.store.get_labels().iter();
        labels
            .find(|label| label.get_key() == key)
            .map(|label| label.get_value())
    }

    pub(crate) fn name(&self) -> String {
        format!(
            "server {} at {}",
            self.store.get_id(),
            self.store.get_address()
        )
    }
}

/// Everything that a verdict is based on.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The cluster's time when the check began.
    pub unix_ms: u64,
    /// By how much the TSO is ahead of the cluster's clock.
    pub tso_ahead_ms: u64,
    /// The settings of the scheduler.
    pub settings: Settings,
    /// The stores that are not tombstones, by id.
    pub stores: BTreeMap<u64, StoreHealth>,
    /// The number of the other stores.
    pub tombstones: usize,
    /// The members of PD.
    pub members: Vec<MemberHealth>,
    /// An older cluster that expects one of its PD members at the address of this leader.
    pub displaced_cluster: Option<u64>,
    /// The regions that have a leader.
    pub led: Vec<RegionGroup>,
    /// The regions that have none, as of their last heartbeats. A key range for which PD has no
    /// region counts as one without voters.
    pub leaderless: Vec<RegionGroup>,
    /// Whether an unsafe recovery is running.
    pub is_recovering: bool,
    /// What was begun and not ended.
    pub leftovers: Leftovers,
    /// By the last region heartbeats. `None` without placement rules.
    pub rules: Option<RuleStatus>,
    /// The stored documents that do not parse. `settings`, `rules` and `leftovers` have defaults in
    /// their place, because a check must still say which servers are down.
    pub corrupt_documents: Vec<CorruptDocument>,
}

/// A GC barrier that is older than the GC life time.
#[derive(Clone, Debug)]
pub struct BlockingBarrier {
    /// The id under which it was set.
    pub service_id: String,
    /// How far the safe point would advance without it.
    pub delay: Duration,
    /// Whether it has no TTL.
    pub never_expires: bool,
}

/// The task of the log backup.
#[derive(Clone, Debug)]
pub struct LogBackup {
    /// The name of the task.
    pub name: String,
    /// The timestamp up to which the log is complete.
    pub checkpoint: u64,
    /// Whether an operator or a store has paused it.
    pub is_paused: bool,
    /// Whether a restore of the present needs a new base backup.
    pub needs_base: bool,
    /// What the last check of the stored log has found.
    pub problem: Option<String>,
    /// What the stores have said when they paused it.
    pub errors: Vec<String>,
}

/// What operators and tools have begun in PD and not ended.
#[derive(Clone, Debug, Default)]
pub struct Leftovers {
    /// The barriers that hold GC back.
    pub barriers: Vec<BlockingBarrier>,
    /// The number of restores whose records remain.
    pub unfinished_restores: u64,
    /// The stores that are drained without a time limit.
    pub drained_stores: Vec<u64>,
    /// The log backup, if there is one.
    pub log_backup: Option<LogBackup>,
}

/// Counts regions by the stores and the states of their replicas.
#[derive(Default)]
pub struct RegionGroups(BTreeMap<RegionGroup, u64>);

impl RegionGroups {
    /// Counts one region. The count in `placement` must be 0.
    pub fn add(&mut self, placement: RegionGroup) {
        *self.0.entry(placement).or_default() += 1;
    }

    /// Returns the groups with their counts.
    pub fn finish(self) -> Vec<RegionGroup> {
        let groups = self.0.into_iter();
        groups
            .map(|(group, count)| RegionGroup { count, ..group })
            .collect()
    }
}

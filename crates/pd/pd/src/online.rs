//! Settings that can change while PD runs: the GC schedule, and the limits of the etcd store and of
//! split keys.
//!
//! The caller validates the values. The handle may outlive PD, so it must never keep the engine
//! open.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pd_core::Cluster;
use pd_etcd::EtcdLimits;
use pd_gc::{Schedule, SharedSchedule};

use crate::config::PdConfig;

/// A handle for changing settings at run time. Clones share it. See
/// [`PdInstance::online_settings`](crate::PdInstance::online_settings).
#[derive(Clone)]
pub struct OnlineSettings {
    schedule: SharedSchedule,
    cluster: Cluster,
}

impl OnlineSettings {
    pub(crate) fn new(config: &PdConfig, cluster: Cluster) -> OnlineSettings {
        let schedule = Schedule {
            life_time: config.gc_life_time,
            interval: config.gc_run_interval,
            reclaim: config.gc_reclaim,
        };
        OnlineSettings {
            schedule: Arc::new(Mutex::new(schedule)),
            cluster,
        }
    }

    pub(crate) fn schedule(&self) -> SharedSchedule {
        Arc::clone(&self.schedule)
    }

    /// Changes [`PdConfig::gc_life_time`] and [`PdConfig::gc_run_interval`]. Takes effect within 1
    /// minute.
    pub fn set_gc(&self, life_time: Duration, run_interval: Duration) {
        let mut schedule = self.schedule.lock();
        schedule.life_time = life_time;
        schedule.interval = run_interval;
    }

    /// Changes [`PdConfig::etcd`]. Data that already exceeds the limits stays until it is compacted
    /// or deleted.
    pub fn set_etcd_limits(&self, limits: EtcdLimits) {
        self.cluster.set_etcd_limits(limits);
    }

    /// Tells PD the stores' `storage.max-key-size`, so that it rejects longer split keys and
    /// boundaries of rules. Until then it assumes the largest value of that setting.
    pub fn set_max_key_size(&self, max_key_size: usize) {
        self.cluster.set_max_key_size(max_key_size);
    }
}

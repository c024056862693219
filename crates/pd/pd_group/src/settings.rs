//! A handle to the PD instance that currently serves here, for in-process setting changes and
//! queries. It must never keep the instance alive, because that would keep the engine open.

use std::sync::{Arc, Weak};
use std::time::Duration;

use kvproto::metapb::Region;
use parking_lot::Mutex;
use pd::PdInstance;
use pd_etcd::EtcdLimits;

/// Changes the settings of the current PD instance and of later ones. Clones share their state.
#[derive(Clone, Default)]
pub struct OnlineSettings {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    instance: Weak<PdInstance>,
    /// The GC life time and run interval.
    gc: Option<(Duration, Duration)>,
    etcd: Option<EtcdLimits>,
    max_key_size: Option<usize>,
}

impl State {
    fn apply(&self) {
        let Some(instance) = self.instance.upgrade() else {
            return;
        };
        let online = instance.online_settings();
        if let Some((life_time, run_interval)) = self.gc {
            online.set_gc(life_time, run_interval);
        }
        if let Some(limits) = self.etcd {
            online.set_etcd_limits(limits);
        }
        if let Some(max_key_size) = self.max_key_size {
            online.set_max_key_size(max_key_size);
        }
    }
}

impl OnlineSettings {
    /// Sets `PdConfig::gc_life_time` and `PdConfig::gc_run_interval`. Takes effect within 1 minute.
    pub fn set_gc(&self, life_time: Duration, run_interval: Duration) {
        let mut state = self.state.lock();
        state.gc = Some((life_time, run_interval));
        state.apply();
    }

    /// Sets `PdConfig::etcd`.
    pub fn set_etcd_limits(&self, limits: EtcdLimits) {
        let mut state = self.state.lock();
        state.etcd = Some(limits);
        state.apply();
    }

    /// Tells PD the stores' `storage.max-key-size`, which limits split keys.
    pub fn set_max_key_size(&self, max_key_size: usize) {
        let mut state = self.state.lock();
        state.max_key_size = Some(max_key_size);
        state.apply();
    }

    /// Returns the latest timestamp of the instance that serves here. It may have lost the
    /// leadership: its successor continues above all of its timestamps.
    #[must_use]
    pub fn latest_timestamp(&self) -> Option<u64> {
        let instance = self.state.lock().instance.upgrade()?;
        Some(instance.latest_timestamp())
    }

    /// Makes `instance` the current PD instance and applies the settings to it.
    pub(crate) fn set_instance(&self, instance: &Arc<PdInstance>) {
        let mut state = self.state.lock();
        state.instance = Arc::downgrade(instance);
        state.apply();
    }

    pub(crate) fn needs_split(&self, region: &Region) -> bool {
        let instance = self.state.lock().instance.upgrade();
        instance.is_some_and(|instance| instance.needs_split(region))
    }
}

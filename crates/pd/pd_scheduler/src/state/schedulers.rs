//! Which schedulers exist or are paused, and the label properties. All of that is one document,
//! except the leader evictions (`evictions`).
//!
//! Every scheduler other than the three balancers only decides which stores may have leaders, and
//! `placement` evicts the leaders from the others.

use std::collections::{BTreeMap, BTreeSet};

use pd_core::change::Change;
use pd_core::state::PdState;
use pd_etcd::EtcdState;
use placement::{ClusterView, Reason, Store, StoreState};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::documents;
use super::evictions::{self, Evictions};
use crate::error::{Error, Result};

/// Each balancer, and the reasons of its operators.
const BALANCERS: [(&str, &[Reason]); 3] = [
    (
        "balance-hot-region-scheduler",
        &[Reason::HotLeader, Reason::HotPeer],
    ),
    ("balance-leader-scheduler", &[Reason::BalanceLeader]),
    ("balance-region-scheduler", &[Reason::BalanceRegion]),
];

/// The scheduler that moves all leaders to some stores. With a dash and a store id appended, the
/// name stands for the grant to that store.
pub const GRANT_LEADER: &str = "grant-leader-scheduler";
const EVICT_SLOW_STORE: &str = "evict-slow-store-scheduler";

/// A store reports this slow score while its log writes are slow.
pub const SLOW_SCORE: u64 = 100;

/// The start and the end of a pause, in seconds since the Unix epoch.
pub type Pause = (u64, u64);

/// The key and the value of a store label.
pub type Label = (String, String);

/// How the schedulers differ from those of a new cluster.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Schedulers {
    /// The balancers that were removed.
    removed: BTreeSet<String>,
    paused: BTreeMap<String, Pause>,
    /// The stores that are to have all leaders.
    granted: BTreeSet<u64>,
    evicts_slow_store: bool,
    /// The labels of the stores that are to have no leaders.
    pub reject_leader: BTreeSet<Label>,
}

fn key(cluster_id: u64) -> Vec<u8> {
    format!("/pd/{cluster_id}/schedulers").into_bytes()
}

pub(super) fn not_found() -> Error {
    Error::NotFound("scheduler not found".to_owned())
}

fn is_balancer(name: &str) -> bool {
    BALANCERS.iter().any(|(balancer, _)| *balancer == name)
}

impl Schedulers {
    /// Reads the document.
    pub fn stored(etcd: &EtcdState, cluster_id: u64) -> Result<Schedulers> {
        Ok(documents::read(etcd, &key(cluster_id))?.unwrap_or_default())
    }

    /// Plans storing the result of `edit`.
    pub fn plan_edit(
        state: &PdState,
        cluster_id: u64,
        edit: impl FnOnce(&mut Schedulers) -> Result<()>,
    ) -> Result<Vec<Change>> {
        state.check_bootstrapped()?;

        let mut schedulers = Schedulers::stored(state.etcd(), cluster_id)?;
        edit(&mut schedulers)?;
        documents::plan_put(state.etcd(), key(cluster_id), &json!(schedulers))
    }

    /// Returns the schedulers that exist, paused or not.
    pub fn names(&self, evictions: &Evictions) -> Vec<&'static str> {
        let mut names: Vec<&str> = BALANCERS.iter().map(|(name, _)| *name).collect();
        names.retain(|name| !self.removed.contains(*name));

        if !evictions.is_empty() {
            names.push(evictions::NAME);
        }
        if self.evicts_slow_store {
            names.push(EVICT_SLOW_STORE);
        }
        if !self.granted.is_empty() {
            names.push(GRANT_LEADER);
        }
        names
    }

    /// Returns the balancers that were removed.
    pub fn removed(&self) -> &BTreeSet<String> {
        &self.removed
    }

    /// Returns the stores that are to have all leaders.
    pub fn granted(&self) -> &BTreeSet<u64> {
        &self.granted
    }

    /// Returns the pause of a scheduler, unless it has ended by `unix_seconds`.
    pub fn pause_of(&self, name: &str, unix_seconds: u64) -> Option<Pause> {
        let pause = self.paused.get(name).copied();
        pause.filter(|(_, end)| *end > unix_seconds)
    }

    /// Adds a scheduler that takes no arguments.
    pub fn add(&mut self, name: &str) -> Result<()> {
        if name == EVICT_SLOW_STORE {
            self.evicts_slow_store = true;
        } else if is_balancer(name) {
            self.removed.remove(name);
        } else {
            return Err(not_found());
        }
        Ok(())
    }

    /// Adds a store to those of the `grant-leader-scheduler`.
    pub fn grant(&mut self, store_id: u64) {
        self.granted.insert(store_id);
    }

    /// Removes a store from those of the `grant-leader-scheduler`.
    pub fn revoke(&mut self, store_id: u64) -> Result<()> {
        if !self.granted.remove(&store_id) {
            return Err(not_found());
        }
        Ok(())
    }

    /// Removes a scheduler other than the `evict-leader-scheduler`, together with its pause.
    pub fn remove(&mut self, name: &str) -> Result<()> {
        if !self.names(&Evictions::default()).contains(&name) {
            return Err(not_found());
        }

        match name {
            GRANT_LEADER => self.granted.clear(),
            EVICT_SLOW_STORE => self.evicts_slow_store = false,
            balancer => {
                self.removed.insert(balancer.to_owned());
            }
        }
        self.paused.remove(name);
        Ok(())
    }

    /// Removes all schedulers of this document. The label properties stay.
    pub fn remove_all(&mut self) {
        *self = Schedulers {
            removed: BALANCERS.map(|(name, _)| name.to_owned()).into(),
            reject_leader: std::mem::take(&mut self.reject_leader),
            ..Schedulers::default()
        };
    }

    /// Pauses a scheduler, or every scheduler if `name` is `all`. An empty pause resumes.
    pub fn pause(&mut self, name: &str, pause: Pause, evictions: &Evictions) -> Result<()> {
        let mut selected = self.names(evictions);
        selected.retain(|existing| name == "all" || *existing == name);
        if selected.is_empty() {
            return Err(not_found());
        }

        for name in selected {
            self.paused.insert(name.to_owned(), pause);
        }
        Ok(())
    }
}

/// Applies the schedulers and the label properties to a cluster view.
pub(crate) fn apply(
    view: &mut ClusterView,
    state: &PdState,
    cluster_id: u64,
    unix_seconds: u64,
) -> Result<()> {
    let schedulers = Schedulers::stored(state.etcd(), cluster_id)?;
    let evictions = Evictions::in_force(state.etcd(), cluster_id, unix_seconds)?;
    let is_running = |name: &str| {
        !schedulers.removed.contains(name) && schedulers.pause_of(name, unix_seconds).is_none()
    };

    for (name, reasons) in BALANCERS {
        if !is_running(name) {
            view.settings.off.extend(reasons);
        }
    }

    if is_running(evictions::NAME) {
        for store in view.stores.values_mut() {
            store.may_lead &= !evictions.contains(store.id);
        }
    }

    // Without a usable granted store, a grant would leave no store to transfer leaders to.
    let is_usable =
        |store: &Store| store.state == StoreState::Up && store.is_connected() && store.may_lead;
    let mut granted_stores = schedulers
        .granted
        .iter()
        .filter_map(|store_id| view.stores.get(store_id));
    let is_granting = is_running(GRANT_LEADER) && granted_stores.any(is_usable);

    let evicts_slow_store = schedulers.evicts_slow_store && is_running(EVICT_SLOW_STORE);
    let slow_store_id = only_slow_store(state);

    for store in view.stores.values_mut() {
        let is_slow = evicts_slow_store && slow_store_id == Some(store.id);
        let lacks_grant = is_granting && !schedulers.granted.contains(&store.id);
        let is_rejected = schedulers
            .reject_leader
            .iter()
            .any(|(key, value)| store.labels.get(key) == Some(value));

        store.may_lead &= !is_slow && !lacks_grant && !is_rejected;
    }
    Ok(())
}

/// Returns `None` if several stores are slow: then the load is the cause, and an eviction would add
/// to it.
fn only_slow_store(state: &PdState) -> Option<u64> {
    let mut slow_stores = state
        .stores()
        .iter()
        .filter(|info| info.stats.get_slow_score() >= SLOW_SCORE);

    let first = slow_stores.next()?;
    slow_stores.next().is_none().then(|| first.store.get_id())
}

//! The stores of the cluster: their metadata, their last heartbeats, and the cluster version. No
//! IO: planning reads the state, and applying writes it.

use std::collections::BTreeMap;

use cluster_control::extension::{Extension as _, StoreProfile};
use kvproto::metapb::{NodeState, Store, StoreLabel, StoreState};
use kvproto::pdpb::StoreStats;
use pd_etcd::{Error, Result};
use semver::Version;

use crate::change::Change;
use crate::version;

/// A store whose last heartbeat is this much older than that of another is disconnected.
const DISCONNECTED_NANOS: i64 = 20_000_000_000;

/// A cluster with fewer regions takes new stores into service at once.
const TINY_CLUSTER_REGIONS: usize = 100;
/// A store that has run this long serves, whatever it holds.
const SERVING_AFTER_SECONDS: i64 = 48 * 3600;
/// The time of the last heartbeat goes to disk this often.
const HEARTBEAT_PERSIST_NANOS: i64 = 5 * 60 * 1_000_000_000;

/// Without a heartbeat for so long, a store counts as disconnected.
const DISCONNECTED_SECONDS: i64 = 20;
/// Without a heartbeat for this long, a store counts as down.
const DOWN_SECONDS: i64 = 30 * 60;

/// The state of a store as it is shown to operators.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Condition {
    /// The store sends heartbeats.
    Up,
    /// The store is being removed.
    Offline,
    /// The store has been removed permanently.
    Tombstone,
    /// The store has sent no heartbeat for 20 s.
    Disconnected,
    /// The store has sent no heartbeat for 30 minutes.
    Down,
}

impl Condition {
    /// All states.
    pub const ALL: [Condition; 5] = [
        Condition::Up,
        Condition::Offline,
        Condition::Tombstone,
        Condition::Disconnected,
        Condition::Down,
    ];

    /// Returns the store's state at `unix_nanos`, in nanoseconds since the Unix epoch.
    pub fn of(store: &Store, unix_nanos: i64) -> Condition {
        let silent = unix_nanos.saturating_sub(store.get_last_heartbeat()) / 1_000_000_000;
        match store.get_state() {
            _ if is_removed(store) => Condition::Tombstone,
            StoreState::Offline => Condition::Offline,
            _ if silent >= DOWN_SECONDS => Condition::Down,
            _ if silent >= DISCONNECTED_SECONDS => Condition::Disconnected,
            _ => Condition::Up,
        }
    }

    /// Returns the state's name in upstream PD.
    pub fn name(self) -> &'static str {
        match self {
            Condition::Up => "Up",
            Condition::Offline => "Offline",
            Condition::Tombstone => "Tombstone",
            Condition::Disconnected => "Disconnected",
            Condition::Down => "Down",
        }
    }
}

/// A store and the contents of its last heartbeat.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoreInfo {
    /// Address, version, labels, states. `last_heartbeat` is current here, on disk it lags.
    pub store: Store,
    /// The statistics of its last heartbeat; empty until the first one after PD starts.
    pub stats: StoreStats,
    /// `last_heartbeat` as it is on disk.
    persisted_heartbeat: i64,
    /// The min resolved ts that it reported since PD started; 0 until then.
    min_resolved_ts: u64,
}

impl StoreInfo {
    /// Returns the store's min resolved ts; 0 if it has not reported one.
    pub fn min_resolved_ts(&self) -> u64 {
        self.min_resolved_ts
    }
}

/// All stores of the cluster, and the cluster version.
#[derive(Debug, Default)]
pub struct Stores {
    stores: BTreeMap<u64, StoreInfo>,
    cluster_version: Option<Version>,
    min_resolved_ts: u64,
}

impl Stores {
    /// Returns the store with this id, even if it is a tombstone.
    pub fn get(&self, store_id: u64) -> Option<&StoreInfo> {
        self.stores.get(&store_id)
    }

    /// Returns all stores, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &StoreInfo> {
        self.stores.values()
    }

    /// Returns the cluster version, by which stores gate features.
    pub fn cluster_version(&self) -> String {
        self.cluster_version
            .as_ref()
            .map_or_else(String::new, Version::to_string)
    }

    /// Returns the minimum resolved ts over all stores that are up; 0 until each has reported. It
    /// never decreases: a store that joins late only stops it from advancing.
    pub fn min_resolved_ts(&self) -> u64 {
        self.min_resolved_ts
    }

    /// Returns the store, or fails if it is unknown or a tombstone.
    pub fn check_alive(&self, store_id: u64) -> Result<&StoreInfo> {
        let info = self
            .get(store_id)
            .ok_or_else(|| Error::Refused(format!("store {store_id} not found")))?;
        if is_removed(&info.store) {
            return Err(Error::StoreTombstone(store_id));
        }
        Ok(info)
    }

    /// Plans registering a store or updating its metadata.
    pub fn plan_put(&self, request: Store) -> Result<Vec<Change>> {
        let store_id = request.get_id();
        if store_id == 0 {
            return Err(Error::Refused("store id must not be 0".to_owned()));
        }
        if request.get_address().is_empty() {
            return Err(Error::Refused(format!("store {store_id} has no address")));
        }
        let store_version = version::parse(request.get_version())?;
        if let Some(cluster) = &self.cluster_version
            && !version::is_compatible(cluster, &store_version)
        {
            return Err(Error::Refused(format!(
                "version should compatible with version {cluster}, got {store_version}"
            )));
        }
        if version::has_outdated_revision(&request) && !self.is_before_upgrade(store_id) {
            return Err(Error::Refused(format!(
                "store {store_id} at {} has version {store_version}, of a release before 0.1.4: {}",
                request.get_address(),
                version::UPGRADE_STEP
            )));
        }
        let store = match self.stores.get(&store_id) {
            Some(known) if is_gone(&known.store) => {
                return Err(Error::StoreTombstone(store_id));
            }
            Some(known) => merged(&known.store, request),
            None => request,
        };
        // Stores may exchange their addresses. A store with a profile has made sure that no other
        // store responds at its new one.
        if !self.stores.contains_key(&store_id) || StoreProfile::of(&store).is_none() {
            self.check_addresses(&store)?;
        }
        let mut changes = vec![Change::StorePut(Box::new(store))];
        changes.extend(self.plan_cluster_version(store_id, &store_version));
        Ok(changes)
    }

    /// Returns whether this store is known, and no store has been upgraded yet. It must be able to
    /// restart with its old release then, because the new one does not start beside the others.
    fn is_before_upgrade(&self, store_id: u64) -> bool {
        let stores = self.stores.values().map(|info| &info.store);
        let mut remaining = stores.filter(|store| !is_gone(store));

        self.stores.contains_key(&store_id) && remaining.all(version::is_outdated)
    }

    fn check_addresses(&self, store: &Store) -> Result<()> {
        let others = self.stores.values().map(|info| &info.store);
        for other in others.filter(|other| other.get_id() != store.get_id() && !is_gone(other)) {
            let same_peer_address = !store.get_peer_address().is_empty()
                && other.get_peer_address() == store.get_peer_address();
            if other.get_address() == store.get_address() || same_peer_address {
                return Err(Error::Refused(format!(
                    "duplicated store address: {} is already registered by store {id}; use another address, or if the data of that store is lost, run: tikv-ctl decommission --destroyed {id}",
                    store.get_address(),
                    id = other.get_id()
                )));
            }
        }
        Ok(())
    }

    /// The cluster's version once this store has this version, when that raises it.
    fn plan_cluster_version(&self, store_id: u64, store_version: &Version) -> Option<Change> {
        let others = self.stores.values().map(|info| &info.store);
        let lowest = others
            .filter(|other| other.get_id() != store_id && !is_removed(other))
            .filter_map(|other| version::parse(other.get_version()).ok())
            .chain([store_version.clone()])
            .min()?;
        let changes = self.cluster_version.as_ref().is_none_or(|current| {
            // The build metadata names a protocol revision, which follows the oldest store down
            // too.
            lowest > *current || (lowest < *current && lowest.cmp_precedence(current).is_eq())
        });
        changes.then_some(Change::ClusterVersion(lowest))
    }

    /// Plans setting the cluster version, which may lower it. Every store must be compatible with
    /// it, or the store could not register again.
    pub fn plan_set_version(&self, wanted: Version) -> Result<Vec<Change>> {
        for store in self.stores.values().map(|info| &info.store) {
            let version = version::parse(store.get_version())?;
            if !is_removed(store) && !version::is_compatible(&wanted, &version) {
                return Err(Error::Refused(format!(
                    "cluster version {wanted} is above that of store {}, which is {version}",
                    store.get_id()
                )));
            }
        }
        Ok(vec![Change::ClusterVersion(wanted)])
    }

    /// Plans adding labels to a store, replacing those with the same keys.
    pub fn plan_label(&self, store_id: u64, labels: Vec<StoreLabel>) -> Result<Vec<Change>> {
        let mut store = self.check_alive(store_id)?.store.clone();
        let merged = merged_labels(store.take_labels().into(), labels);
        store.set_labels(merged.into());
        Ok(vec![Change::StorePut(Box::new(store))])
    }

    /// Plans replacing all labels of a store.
    pub fn plan_replace_labels(
        &self,
        store_id: u64,
        labels: Vec<StoreLabel>,
    ) -> Result<Vec<Change>> {
        let mut store = self.check_alive(store_id)?.store.clone();
        store.set_labels(labels.into());
        Ok(vec![Change::StorePut(Box::new(store))])
    }

    /// Plans setting a store offline whose data is lost. Its addresses are free at once, and it can
    /// never register again.
    pub fn plan_destroy(&self, store_id: u64) -> Result<Vec<Change>> {
        let mut store = self.check_alive(store_id)?.store.clone();
        store.set_state(StoreState::Offline);
        store.set_node_state(NodeState::Removing);
        store.set_physically_destroyed(true);
        Ok(vec![Change::StorePut(Box::new(store))])
    }

    /// Plans marking a failed store as tombstone whatever it holds, even if it is unknown.
    pub fn plan_fail(&self, store_id: u64) -> Change {
        let mut store = self
            .get(store_id)
            .map(|info| info.store.clone())
            .unwrap_or_default();
        store.set_id(store_id);
        store.set_state(StoreState::Tombstone);
        store.set_node_state(NodeState::Removed);
        store.set_physically_destroyed(true);
        Change::StorePut(Box::new(store))
    }

    /// Plans purging all tombstones. Only their ids are kept, so that they cannot register again.
    pub fn plan_purge_tombstones(&self) -> Vec<Change> {
        let stores = self.iter().map(|info| &info.store);
        let purge = |known: &Store| {
            let mut store = Store::default();
            store.set_id(known.get_id());
            store.set_state(StoreState::Tombstone);
            store.set_node_state(NodeState::Removed);
            Change::StorePut(Box::new(store))
        };
        let listed = stores.filter(|store| is_removed(store) && !is_purged(store));
        listed.map(purge).collect()
    }

    /// Plans setting a store offline, so that its replicas move away.
    pub fn plan_leave(&self, store_id: u64) -> Result<Vec<Change>> {
        fail::fail_point!("pd_tombstone_before_empty", |_| self.plan_remove(store_id));
        let mut store = self.check_alive(store_id)?.store.clone();
        store.set_state(StoreState::Offline);
        store.set_node_state(NodeState::Removing);
        Ok(vec![Change::StorePut(Box::new(store))])
    }

    /// Plans marking a store as tombstone. The caller has checked that it has no replicas.
    pub(crate) fn plan_remove(&self, store_id: u64) -> Result<Vec<Change>> {
        let mut store = self.check_alive(store_id)?.store.clone();
        store.set_state(StoreState::Tombstone);
        store.set_node_state(NodeState::Removed);
        Ok(vec![Change::StorePut(Box::new(store))])
    }

    /// Plans handling a store heartbeat. `regions` is the number of regions in the cluster.
    pub(crate) fn plan_heartbeat(
        &self,
        stats: StoreStats,
        regions: usize,
        unix_nanos: i64,
    ) -> Result<Vec<Change>> {
        let info = self.check_alive(stats.get_store_id())?;
        if is_gone(&info.store) {
            return Err(Error::StoreTombstone(stats.get_store_id()));
        }
        let mut store = info.store.clone();
        store.set_last_heartbeat(unix_nanos);
        let mut persist = unix_nanos - info.persisted_heartbeat >= HEARTBEAT_PERSIST_NANOS;
        if store.get_node_state() == NodeState::Preparing {
            let uptime = unix_nanos / 1_000_000_000 - store.get_start_timestamp();
            if regions < TINY_CLUSTER_REGIONS || uptime >= SERVING_AFTER_SECONDS {
                store.set_node_state(NodeState::Serving);
                persist = true;
            }
        }
        let mut changes = Vec::new();
        if persist {
            changes.push(Change::StorePut(Box::new(store)));
        }
        changes.push(Change::StoreSeen {
            stats: Box::new(stats),
            unix_nanos,
        });
        Ok(changes)
    }

    /// Applies a store's persisted metadata.
    pub(crate) fn put(&mut self, store: Store) {
        let info = self.stores.entry(store.get_id()).or_default();
        info.persisted_heartbeat = store.get_last_heartbeat();
        info.store = store;
    }

    /// Applies a store heartbeat.
    pub(crate) fn see(&mut self, stats: StoreStats, unix_nanos: i64) {
        if let Some(info) = self.stores.get_mut(&stats.get_store_id()) {
            info.store.set_last_heartbeat(unix_nanos);
            info.stats = stats;
        }
    }

    /// Applies a store's min resolved ts. Stores that are empty or disconnected do not count for
    /// the cluster's.
    pub(crate) fn see_resolved(&mut self, store_id: u64, ts: u64) {
        let Some(info) = self.stores.get_mut(&store_id) else {
            return;
        };
        info.min_resolved_ts = ts;
        let since = info
            .store
            .get_last_heartbeat()
            .saturating_sub(DISCONNECTED_NANOS);
        let counts = |info: &&StoreInfo| {
            let is_empty = info.stats.get_store_id() != 0 && info.stats.get_region_count() == 0;
            !is_removed(&info.store) && !is_empty && info.store.get_last_heartbeat() >= since
        };
        let lowest = self
            .stores
            .values()
            .filter(counts)
            .map(|info| info.min_resolved_ts)
            .min();
        self.min_resolved_ts = self.min_resolved_ts.max(lowest.unwrap_or_default());
    }

    /// Applies the persisted cluster version.
    pub(crate) fn set_cluster_version(&mut self, version: Version) {
        self.cluster_version = Some(version);
    }

    /// Returns the store with this id, or fails if there is none.
    pub fn find(&self, store_id: u64) -> Result<&StoreInfo> {
        let missing = || Error::EntryNotFound(format!("store {store_id} not found"));
        let found = self.get(store_id).filter(|info| !is_purged(&info.store));
        found.ok_or_else(missing)
    }

    /// Plans cancelling the removal of a store.
    pub fn plan_up(&self, store_id: u64) -> Result<Vec<Change>> {
        let mut store = self.check_alive(store_id)?.store.clone();
        if store.get_state() == StoreState::Up {
            return Ok(Vec::new());
        }
        if store.get_physically_destroyed() {
            return Err(Error::Refused(format!(
                "store {store_id} was declared destroyed; start its server with an empty data directory"
            )));
        }
        store.set_state(StoreState::Up);
        store.set_node_state(NodeState::Serving);
        Ok(vec![Change::StorePut(Box::new(store))])
    }
}

/// Returns whether a store has been removed permanently.
pub fn is_removed(store: &Store) -> bool {
    store.get_state() == StoreState::Tombstone || store.get_node_state() == NodeState::Removed
}

/// Returns whether a store can never run again: it is removed, or its data is declared lost.
pub fn is_gone(store: &Store) -> bool {
    fail::fail_point!("pd_destroyed_store_returns", |_| is_removed(store));
    is_removed(store) || store.get_physically_destroyed()
}

/// Returns whether only the id of a removed store is left. Lists of stores leave it out.
pub fn is_purged(store: &Store) -> bool {
    is_removed(store) && store.get_address().is_empty()
}

/// Merges a registration into the known store. The request replaces everything except the states
/// and the heartbeat time, which PD owns, and the labels, which are merged.
fn merged(known: &Store, request: Store) -> Store {
    fail::fail_point!("pd_new_address_ignored", |_| known.clone());
    let mut store = request;
    store.set_state(known.get_state());
    store.set_node_state(known.get_node_state());
    store.set_last_heartbeat(known.get_last_heartbeat());
    store.set_physically_destroyed(known.get_physically_destroyed());
    let labels = merged_labels(known.get_labels().to_vec(), store.take_labels().into());
    store.set_labels(labels.into());
    store
}

fn merged_labels(mut labels: Vec<StoreLabel>, more: Vec<StoreLabel>) -> Vec<StoreLabel> {
    for label in more {
        match labels
            .iter_mut()
            .find(|old| old.get_key() == label.get_key())
        {
            Some(old) => *old = label,
            None => labels.push(label),
        }
    }
    labels
}

#[cfg(test)]
pub(crate) mod tests;

//! Keeps the cluster view that `placement` plans on up to date, from the journal of the region
//! tree.
//!
//! Regions are read page by page, so that heartbeats never wait long. A view may therefore be
//! inconsistent. Each operator step carries its region epoch, so at worst a store rejects the step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_control::encryption::{Protection, is_cluster_encrypted};
use cluster_control::extension::Extension as _;
use cluster_control::store_warnings::StoreWarnings;
use kvproto_messages::metapb::{self, NodeState, PeerRole, StoreState};
use kvproto_messages::pdpb::StoreHeartbeatResponse;
use parking_lot::MutexGuard;
use pd_core::Cluster;
use pd_core::regions::RegionInfo;
use pd_core::state::PdState;
use pd_core::stores::{StoreInfo, is_removed};
use placement::{ClusterView, IndexedView, Peer, Policy, Region, Role, Store};

use super::Scheduler;
use crate::error::{Error, Result};
use crate::state::rules::Layout;
use crate::state::store_settings::StoreSettings;
use crate::state::{placement_settings, schedulers};

/// Regions that are read under one lock.
const PAGE: usize = 4096;

/// The cluster view, and the position in the journal up to which it has all changes.
#[derive(Default)]
pub(super) struct CurrentView {
    pub(super) indexed: IndexedView,
    position: u64,
    /// The number of plans that were made.
    pub(super) round: u64,
    pub(super) layout: Layout,
    /// The regions that span a boundary of `layout`.
    pub(super) unsplit: BTreeSet<u64>,
    /// The stores from which the leader preferences were derived. `None` after `layout` changed.
    ranked_stores: Option<BTreeMap<u64, Store>>,
    /// Why the stored documents could not be read. While it is set, the settings, the stores and
    /// the layout lack some of what operators have configured, so nothing may be planned on them.
    document_error: Option<Error>,
}

/// What the layout means for one region.
#[derive(Default)]
struct Placing {
    policy: Option<Arc<Policy>>,
    needs_split: bool,
}

impl Placing {
    fn of(layout: &Layout, info: &RegionInfo) -> Placing {
        let start = info.region.get_start_key();
        let end = info.region.get_end_key();
        Placing {
            policy: layout.policy(start, end),
            needs_split: layout.boundaries_within(start, end).next().is_some(),
        }
    }
}

impl CurrentView {
    /// Applies the region changes up to now.
    pub(super) fn catch_up(&mut self, cluster: &Cluster) {
        let end = cluster.read(|state| state.regions().journal_end());
        while self.position < end {
            let page = cluster.read(|state| {
                let changed = state.regions().changed_since(self.position)?.take(PAGE);
                let page = changed.map(|region_id| {
                    // A region that has left the tree has neither.
                    let info = state.regions().get(region_id);
                    let placing = info.map(|info| Placing::of(&self.layout, info));
                    (region_id, info.map(region), placing.unwrap_or_default())
                });
                Some(page.collect::<Vec<_>>())
            });

            // The journal no longer reaches back to our position.
            let Some(page) = page else {
                self.reload(cluster);
                continue;
            };

            self.position += page.len() as u64;
            for (region_id, region, placing) in page {
                self.indexed.set_region(region_id, region);
                self.place(region_id, placing);
            }
        }
    }

    fn place(&mut self, region_id: u64, placing: Placing) {
        self.indexed.set_policy(region_id, placing.policy);
        if placing.needs_split {
            self.unsplit.insert(region_id);
        } else {
            self.unsplit.remove(&region_id);
        }
    }

    /// Gives new policies to the regions for which the layout differs from `old`.
    fn place_changed(&mut self, cluster: &Cluster, old: &Layout) {
        for [start, end] in self.layout.differences(old) {
            let changed: Vec<_> = cluster.read(|state| {
                let regions = state.regions().scan(&start, &end);
                regions
                    .map(|info| (info.region.get_id(), Placing::of(&self.layout, info)))
                    .collect()
            });
            for (region_id, placing) in changed {
                self.place(region_id, placing);
            }
        }
    }

    /// Follows the changes of placement rules and region labels.
    fn update_layout(&mut self, cluster: &Cluster, cluster_id: u64, unix_nanos: i64) -> Result<()> {
        match cluster.read(|state| self.layout.newer(state.etcd(), cluster_id, unix_nanos)) {
            Ok(Some(newer)) => {
                let old = std::mem::replace(&mut self.layout, newer);
                self.place_changed(cluster, &old);
                self.ranked_stores = None;
            }
            Ok(None) => {}
            Err(error @ Error::Corrupt(_)) => return Err(error),
            Err(error) => tracing::warn!(%error, "failed to read the placement rules"),
        }
        Ok(())
    }

    /// Records the outcome of reading the documents, and logs it if it has changed.
    fn set_document_error(&mut self, error: Option<Error>) {
        if error == self.document_error {
            return;
        }

        match &error {
            Some(Error::Corrupt(document)) => tracing::error!(
                key = %document.key,
                reason = %document.reason,
                remedy = %document.remedy(),
                "stored document does not parse, scheduling is halted"
            ),
            Some(error) => {
                tracing::error!(%error, "failed to read the settings, scheduling is halted")
            }
            None => tracing::info!("stored documents are readable again, scheduling resumes"),
        }
        self.document_error = error;
    }

    /// Fails if the stored documents could not be read for this view.
    pub(super) fn check_documents(&self) -> Result<()> {
        self.document_error.clone().map_or(Ok(()), Err)
    }

    fn reload(&mut self, cluster: &Cluster) {
        let old = self.indexed.view();
        let mut view = ClusterView {
            stores: old.stores.clone(),
            settings: old.settings.clone(),
            regions: BTreeMap::new(),
            ..*old
        };

        // Free the old regions first.
        self.indexed = IndexedView::default();
        self.position = cluster.read(|state| state.regions().journal_end());

        let mut start = Some(Vec::new());
        while let Some(from) = start {
            start = cluster.read(|state| {
                let mut page = state.regions().scan(&from, b"").take(PAGE).peekable();
                while let Some(info) = page.next() {
                    view.regions.insert(info.region.get_id(), region(info));
                    if page.peek().is_none() {
                        let end = info.region.get_end_key();
                        return (!end.is_empty()).then(|| end.to_vec());
                    }
                }
                None
            });
        }

        self.indexed = IndexedView::new(view);
        self.unsplit.clear();
        self.place_changed(cluster, &Layout::default());
    }
}

impl Scheduler {
    /// Updates and locks the cluster view, to plan operators on it or to explain a placement.
    pub(super) fn planning_view(&self, cluster: &Cluster) -> Result<MutexGuard<'_, CurrentView>> {
        let current = self.cluster_view(cluster);
        current.check_documents()?;
        Ok(current)
    }

    /// Updates and locks the cluster view, even if a document does not parse. That is enough to
    /// drive the operators that are already planned.
    pub(super) fn cluster_view(&self, cluster: &Cluster) -> MutexGuard<'_, CurrentView> {
        let mut current = self.shared.view.lock();
        let mut view = self.read_documents(cluster, &mut current);

        let paused = self.shared.pauses.reasons(self.shared.clock.now());
        view.settings.off.extend(paused);
        view.settings.halted |= self.is_suspended();
        self.apply_reachability(&mut view);
        view.round = current.round;

        current.indexed.update(view);
        current.catch_up(cluster);
        if current.document_error.is_none() {
            self.update_leader_preferences(&mut current);
        }
        current
    }

    /// Fails with the first stored document that keeps the scheduler from planning.
    pub fn check_documents(&self, cluster: &Cluster) -> Result<()> {
        let mut current = self.shared.view.lock();
        self.read_documents(cluster, &mut current);
        current.check_documents()
    }

    /// Updates the layout and the document error of `current`. Returns a view without regions.
    fn read_documents(&self, cluster: &Cluster, current: &mut CurrentView) -> ClusterView {
        let cluster_id = self.shared.cluster_id;
        let unix_nanos = self.unix_nanos();

        let mut view = ClusterView {
            now: self.now(),
            ..ClusterView::default()
        };
        let outcome = cluster
            .read(|state| {
                let is_encrypted =
                    is_cluster_encrypted(state.stores().iter().map(|info| &info.store));

                for info in state.stores().iter() {
                    let mut store = store(info, unix_nanos, view.now);
                    store.lacks_encryption = is_encrypted
                        && Protection::of_store(&info.store) == Some(Protection::Plain);
                    view.stores.insert(store.id, store);
                }
                apply_settings(&mut view, state, cluster_id, unix_nanos)
            })
            .and_then(|()| current.update_layout(cluster, cluster_id, unix_nanos));

        current.set_document_error(outcome.err());
        view
    }

    fn apply_reachability(&self, view: &mut ClusterView) {
        let mut reachability = self.shared.reachability.lock();
        for store in view.stores.values_mut() {
            if store.state == placement::StoreState::Tombstone {
                reachability.forget(store.id);
            }
            store.unreachable |= reachability.is_unreachable(store.id);
            store.warming_up = reachability.is_warming_up(store.id, view.now);
        }
    }

    fn update_leader_preferences(&self, current: &mut CurrentView) {
        fn labels(store: &Store) -> (u64, &BTreeMap<String, String>) {
            (store.id, &store.labels)
        }

        let stores = &current.indexed.view().stores;
        let is_current = current
            .ranked_stores
            .as_ref()
            .is_some_and(|ranked| ranked.values().map(labels).eq(stores.values().map(labels)));
        if is_current {
            return;
        }

        let preferences = current.layout.leader_preferences(stores);
        *self.shared.leader_preferences.lock() = Some(preferences);
        current.ranked_stores = Some(stores.clone());
    }

    /// Tells a store which stores should win elections, once this PD leader has read the rules.
    pub fn attach_leader_preferences(&self, response: &mut StoreHeartbeatResponse) {
        if let Some(preferences) = &*self.shared.leader_preferences.lock() {
            preferences.attach(response);
        }
    }
}

/// Applies the settings, the store settings and the schedulers to a view that has its stores.
fn apply_settings(
    view: &mut ClusterView,
    state: &PdState,
    cluster_id: u64,
    unix_nanos: i64,
) -> Result<()> {
    let etcd = state.etcd();

    view.settings = placement_settings::settings(etcd, cluster_id)?;
    if !placement_settings::may_split(etcd, cluster_id)? {
        view.settings.off.insert(placement::Reason::SplitAtRules);
    }

    let store_settings = StoreSettings::stored(etcd, cluster_id)?;
    for store in view.stores.values_mut() {
        store_settings.apply(store);
    }

    let unix_seconds = u64::try_from(unix_nanos).unwrap_or_default() / 1_000_000_000;
    schedulers::apply(view, state, cluster_id, unix_seconds)
}

/// `listening` is how long this PD leader has been receiving heartbeats.
fn store(info: &StoreInfo, unix_nanos: i64, listening: Duration) -> Store {
    let meta = &info.store;
    let stats = &info.stats;

    let silent = unix_nanos.saturating_sub(meta.get_last_heartbeat());
    let silent = Duration::from_nanos(u64::try_from(silent).unwrap_or_default());
    let snapshots = [
        stats.get_sending_snap_count(),
        stats.get_receiving_snap_count(),
        stats.get_applying_snap_count(),
    ];
    let labels = meta.get_labels().iter();

    // A stuck replica is replaced like a corrupt one.
    let mut damaged = StoreWarnings::of(stats).stuck_replicas;
    damaged.extend(stats.get_damaged_regions_id());

    Store {
        state: if is_removed(meta) {
            placement::StoreState::Tombstone
        } else if meta.get_state() == StoreState::Offline
            || meta.get_node_state() == NodeState::Removing
        {
            placement::StoreState::Offline
        } else {
            placement::StoreState::Up
        },
        silent: silent.min(listening),
        labels: labels
            .map(|label| (label.get_key().to_owned(), label.get_value().to_owned()))
            .collect(),
        capacity: stats.get_capacity(),
        available: stats.get_available(),
        reported_regions: stats.get_region_count().into(),
        snapshots: snapshots.into_iter().max().unwrap_or_default().into(),
        busy: stats.get_is_busy(),
        damaged,
        // A leader without free space rejects writes that the other peers could accept.
        may_lead: stats.get_capacity() == 0 || stats.get_available() > 0,
        unreachable: meta.get_physically_destroyed(),
        ..Store::new(meta.get_id())
    }
}

/// A region without its keys.
pub(super) fn region(info: &RegionInfo) -> Region {
    let peers = info.region.get_peers().iter().map(|peer| Peer {
        id: peer.get_id(),
        store_id: peer.get_store_id(),
        role: role(peer),
    });
    let epoch = info.region.get_region_epoch();
    let down = info
        .down_peers
        .iter()
        .map(|stats| stats.get_peer().get_id());
    Region {
        id: info.region.get_id(),
        version: epoch.get_version(),
        conf_ver: epoch.get_conf_ver(),
        peers: peers.collect(),
        leader: info.leader.as_ref().map(metapb::Peer::get_id),
        down: down.collect(),
        pending: info
            .pending_peers
            .iter()
            .map(metapb::Peer::get_id)
            .collect(),
        size_mib: info.approximate_size.div_ceil(1 << 20),
    }
}

fn role(peer: &metapb::Peer) -> Role {
    match peer.get_role() {
        PeerRole::Voter => Role::Voter,
        PeerRole::Learner => Role::Learner,
        PeerRole::IncomingVoter => Role::IncomingVoter,
        PeerRole::DemotingVoter => Role::DemotingVoter,
    }
}

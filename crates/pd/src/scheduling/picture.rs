//! The cluster as `placement` sees it.
//!
//! Regions are read page by page, so that heartbeats never wait long. A picture may hence be torn; orders name the
//! epoch that they are for, so the worst that comes of it is a refusal.

use std::collections::BTreeMap;
use std::time::Duration;

use kvproto::metapb::{self, NodeState, PeerRole, StoreState};
use placement::{Peer, Picture, Region, Role, Store};

use super::Scheduler;
use crate::cluster::Cluster;
use crate::http::{evictions, placement_settings};
use crate::regions::RegionInfo;
use crate::state::PdState;
use crate::stores::{StoreInfo, is_removed};

/// Regions that are read under one lock.
const PAGE: usize = 4096;

impl Scheduler {
    /// The present.
    pub(super) fn picture(&self, cluster: &Cluster) -> Picture {
        let unix_nanos = i64::try_from(self.shared.clock.unix_nanos()).unwrap_or(i64::MAX);
        let mut picture = cluster.read(|state| self.without_regions(state, unix_nanos));
        let off = self.shared.pauses.reasons(self.shared.clock.now());
        picture.settings.off.extend(off);
        let mut start = Some(Vec::new());
        while let Some(from) = start {
            start = cluster.read(|state| {
                let mut page = state.regions().scan(&from, b"").take(PAGE).peekable();
                while let Some(info) = page.next() {
                    picture.regions.insert(info.region.get_id(), region(info));
                    if page.peek().is_none() {
                        let end = info.region.get_end_key();
                        return (!end.is_empty()).then(|| end.to_vec());
                    }
                }
                None
            });
        }
        picture
    }

    fn without_regions(&self, state: &PdState, unix_nanos: i64) -> Picture {
        let (cluster_id, now) = (self.shared.cluster_id, self.now());
        let stores = state.stores().iter();
        let stores = stores.map(|info| (info.store.get_id(), store(info, unix_nanos, now)));
        let mut stores: BTreeMap<u64, Store> = stores.collect();
        placement_settings::adjust(stores.values_mut(), state.etcd(), cluster_id);
        let unix_seconds = u64::try_from(unix_nanos).unwrap_or_default() / 1_000_000_000;
        evictions::mark(stores.values_mut(), state.etcd(), cluster_id, unix_seconds);
        Picture {
            stores,
            settings: placement_settings::settings(state.etcd(), cluster_id),
            now,
            // Half a second apart, as rounds are at least.
            round: now.as_millis() as u64 / 500,
            ..Picture::default()
        }
    }
}

/// `listening` is for how long anybody could have heard the store.
fn store(info: &StoreInfo, unix_nanos: i64, listening: Duration) -> Store {
    let (meta, stats) = (&info.store, &info.stats);
    let silent = unix_nanos.saturating_sub(meta.get_last_heartbeat());
    let silent = Duration::from_nanos(u64::try_from(silent).unwrap_or_default());
    let snapshots = [
        stats.get_sending_snap_count(),
        stats.get_receiving_snap_count(),
        stats.get_applying_snap_count(),
    ];
    let labels = meta.get_labels().iter();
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
        // A leader without room refuses writes that the other members could take.
        may_lead: stats.get_capacity() == 0 || stats.get_available() > 0,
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

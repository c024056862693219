//! The true state of the replicas, read from the stores' disks. It depends on no heartbeat, probe
//! or report, so it can judge them.

use std::collections::BTreeMap;

use kvproto::metapb::{Peer, PeerRole, Region};
use kvproto::raft_serverpb::PeerState;
use raft_log_engine::RaftLog as _;
use raftstore::states;

use crate::cluster::Cluster;

/// The last entry of a region that any replica knows as committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Committed {
    index: u64,
    /// `None` if the entry is compacted.
    term: Option<u64>,
}

/// The region or the peer that has an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    region_id: u64,
    /// The store of the peer, or `None` for the region itself.
    store_id: Option<u64>,
}

/// Returns the regions of the initialized replicas of a store, as of their applied indexes.
pub(crate) fn replicas(cluster: &Cluster, store_id: u64) -> Vec<Region> {
    let states = states::region_states(&cluster.disk(store_id)).unwrap();
    let live = states
        .into_iter()
        .filter(|it| it.get_state() != PeerState::Tombstone);
    let regions = live.map(|mut it| it.take_region());
    regions.filter(|it| !it.get_peers().is_empty()).collect()
}

/// Returns the newest state of every region that has a replica, by id.
pub(crate) fn regions(cluster: &Cluster) -> BTreeMap<u64, Region> {
    let stores = cluster.stores().into_iter();
    let mut all: Vec<_> = stores.flat_map(|id| replicas(cluster, id)).collect();
    all.sort_by_key(|it| {
        let epoch = it.get_region_epoch();
        (epoch.get_version(), epoch.get_conf_ver())
    });
    all.into_iter().map(|it| (it.get_id(), it)).collect()
}

/// Returns the first gap or overlap between the regions on the stores' disks.
pub(crate) fn gap_or_overlap(cluster: &Cluster) -> Option<String> {
    let mut regions: Vec<_> = regions(cluster).into_values().collect();
    regions.sort_by(|one, other| one.get_start_key().cmp(other.get_start_key()));
    let mut next = Some(&b""[..]);
    for region in &regions {
        if next != Some(region.get_start_key()) {
            let (region_id, range) = (region.get_id(), range(region));
            return Some(format!(
                "a gap or an overlap precedes region {region_id} {range}"
            ));
        }
        next = Some(region.get_end_key()).filter(|end| !end.is_empty());
    }
    next.map(|key| format!("no region starts at {}", key.escape_ascii()))
}

pub(crate) fn range(region: &Region) -> String {
    let (start, end) = (region.get_start_key(), region.get_end_key());
    format!("[{}, {})", start.escape_ascii(), end.escape_ascii())
}

/// Returns the id of a region and those of its peers, each with its owner.
pub(crate) fn ids_of(region: &Region) -> impl Iterator<Item = (u64, Owner)> {
    let owner = |store_id| Owner {
        region_id: region.get_id(),
        store_id,
    };
    let peers = region.get_peers().iter();
    let peers = peers.map(move |it| (it.get_id(), owner(Some(it.get_store_id()))));
    peers.chain([(region.get_id(), owner(None))])
}

/// Adds the ids on the stores' disks, including those in tombstones, to [`Cluster::used_ids`], and
/// checks that no id has two owners.
pub(crate) fn record_ids(cluster: &Cluster) {
    for store_id in cluster.stores() {
        let states = states::region_states(&cluster.disk(store_id)).unwrap();
        for (id, owner) in states.iter().flat_map(|it| ids_of(it.get_region())) {
            let first = *cluster.used_ids.lock().entry(id).or_insert(owner);
            assert_eq!(first, owner, "id {id} is used twice");
        }
    }
}

fn applied_index(cluster: &Cluster, store_id: u64, region_id: u64) -> u64 {
    let state = states::apply_state(&cluster.disk(store_id), region_id).unwrap();
    state.map_or(0, |it| it.get_applied_index())
}

/// Returns the committed entry of every region, by id.
pub(crate) fn committed(cluster: &Cluster) -> BTreeMap<u64, Committed> {
    let mut all = BTreeMap::<u64, Committed>::new();
    for store_id in cluster.stores() {
        let log = cluster.raft_log(store_id);
        for region_id in replicas(cluster, store_id).iter().map(Region::get_id) {
            let state = log.raft_state(region_id).unwrap().unwrap_or_default();
            let applied = applied_index(cluster, store_id, region_id);
            let index = state.get_hard_state().commit.max(applied);
            let term = log.entry(region_id, index).unwrap().map(|it| it.term);
            let (known, found) = (all.get(&region_id), Committed { index, term });
            all.insert(region_id, known.map_or(found, |it| found.max(*it)));
        }
    }
    all
}

/// Returns whether the replica of `peer` has the committed entry, in its log or applied.
fn is_caught_up(cluster: &Cluster, region_id: u64, peer: &Peer, committed: Committed) -> bool {
    let store_id = peer.get_store_id();
    let state = states::region_state(&cluster.disk(store_id), region_id).unwrap();
    let exists = state.is_some_and(|it| {
        let mut peers = it.get_region().get_peers().iter();
        it.get_state() != PeerState::Tombstone && peers.any(|it| it.get_id() == peer.get_id())
    });
    let entry = cluster.raft_log(store_id).entry(region_id, committed.index);
    let is_same = |term| committed.term.is_none_or(|it| it == term);
    exists
        && (applied_index(cluster, store_id, region_id) >= committed.index
            || entry.unwrap().is_some_and(|it| is_same(it.term)))
}

/// Returns why a region would have no caught-up quorum without one of its stores, if so. Replicas
/// count only on running stores other than `partitioned`.
pub(crate) fn quorum_risk(
    cluster: &Cluster,
    region: &Region,
    committed: Committed,
    partitioned: Option<u64>,
) -> Option<String> {
    let counts = |peer: &&Peer| {
        let store_id = peer.get_store_id();
        cluster.running(store_id).is_some_and(|it| !it.is_paused())
            && partitioned != Some(store_id)
            && is_caught_up(cluster, region.get_id(), peer, committed)
    };
    // A joint state needs a quorum of both configurations.
    [PeerRole::IncomingVoter, PeerRole::DemotingVoter]
        .into_iter()
        .find_map(|role| {
            let peers = region.get_peers().iter();
            let voters = peers.filter(|it| [PeerRole::Voter, role].contains(&it.get_role()));
            let good: Vec<_> = voters.clone().filter(counts).map(Peer::get_store_id).collect();
            let all: Vec<_> = voters.map(Peer::get_store_id).collect();
            (good.len().saturating_sub(1) * 2 <= all.len()).then(|| {
                let (region_id, index) = (region.get_id(), committed.index);
                format!("of the voters {all:?} of region {region_id}, only {good:?} are reachable and have index {index}")
            })
        })
}

//! All metadata of a cluster, in memory. Plans the changes of requests and applies changes. No IO.
//!
//! Planning takes `&self`. Only [`PdState::apply`] modifies the state, and it cannot fail.

pub(crate) mod gc;
mod load;

pub use gc::saved_safe_point_key;

use std::collections::HashMap;

use cluster_control::encryption;
use kvproto::metapb::{Cluster, Peer, PeerRole, Region, Store, StoreState};
use kvproto::pdpb::{RegionHeartbeatRequest, SplitID, StoreStats};
use pd_etcd::{Error, EtcdState, Result};
use txn_types::split_keys;

pub use gc::Caller;

use crate::change::Change;
use crate::gc::{GcState, Moment};
use crate::ids::IdAllocator;
use crate::keyspaces::{Keyspaces, default_keyspace};
use crate::regions::{Coverage, RegionInfo, RegionTree, before_end};
use crate::stores::{Stores, is_removed};
use crate::version;

/// Replicas that a region gets by default.
pub(crate) const MAX_PEER_COUNT: u32 = 3;
/// The maximum number of region and peer ids for one split: the response lists them all.
const SPLIT_IDS_MAX: u32 = 1 << 16;

/// The cluster's metadata: stores, regions, ids, safe points, keyspaces and the etcd store.
#[derive(Debug)]
pub struct PdState {
    cluster: Option<Cluster>,
    ids: IdAllocator,
    stores: Stores,
    regions: RegionTree,
    gc: GcState,
    keyspaces: Keyspaces,
    etcd: EtcdState,
    /// 0 when it was never set.
    external_ts: u64,
    /// The key from which regions are not loaded yet.
    unloaded: Option<Vec<u8>>,
    /// The maximum bytes of an encoded split key. It is a setting, and is not stored.
    split_key_bytes_max: usize,
}

impl Default for PdState {
    fn default() -> Self {
        PdState {
            cluster: None,
            ids: IdAllocator::new(0),
            stores: Stores::default(),
            regions: RegionTree::default(),
            gc: GcState::default(),
            keyspaces: Keyspaces::default(),
            etcd: EtcdState::default(),
            external_ts: 0,
            unloaded: None,
            split_key_bytes_max: split_keys::KEY_BYTES_MAX,
        }
    }
}

impl PdState {
    /// Returns whether the cluster is bootstrapped.
    pub fn is_bootstrapped(&self) -> bool {
        self.cluster.is_some()
    }

    /// Fails if the cluster is not bootstrapped.
    pub fn check_bootstrapped(&self) -> Result<()> {
        if self.is_bootstrapped() {
            Ok(())
        } else {
            Err(Error::NotBootstrapped)
        }
    }

    /// Returns the stores.
    pub fn stores(&self) -> &Stores {
        &self.stores
    }

    /// Returns the regions.
    pub fn regions(&self) -> &RegionTree {
        &self.regions
    }

    /// Returns the safe points and barriers.
    pub fn gc(&self) -> &GcState {
        &self.gc
    }

    /// Returns the keyspaces.
    pub fn keyspaces(&self) -> &Keyspaces {
        &self.keyspaces
    }

    /// Returns the etcd store.
    pub fn etcd(&self) -> &EtcdState {
        &self.etcd
    }

    /// Returns the etcd store, to set its limits and start its leases.
    pub(crate) fn etcd_mut(&mut self) -> &mut EtcdState {
        &mut self.etcd
    }

    /// Limits split keys as a store with this `storage.max-key-size` does.
    pub(crate) fn set_max_key_size(&mut self, max_key_size: usize) {
        self.split_key_bytes_max = codec::bytes::encoded_len(max_key_size);
    }

    /// Rejects encoded keys at which a store would refuse to split in one request. A store does
    /// not report that refusal to PD, so the caller would only see a split that never happens.
    pub fn check_split_keys<'a>(&self, keys: impl IntoIterator<Item = &'a Vec<u8>>) -> Result<()> {
        let keys = keys.into_iter().map(Vec::as_slice);

        split_keys::check(keys, self.split_key_bytes_max)
            .map_err(|exceeded| Error::InvalidArgument(exceeded.to_string()))
    }

    /// Returns the external timestamp, which another cluster uses; 0 if it was never set.
    pub fn external_ts(&self) -> u64 {
        self.external_ts
    }

    /// Returns the cluster's id and replica count, or fails if it is not bootstrapped.
    pub fn cluster(&self) -> Result<&Cluster> {
        self.cluster.as_ref().ok_or(Error::NotBootstrapped)
    }

    /// Plans setting the number of replicas of a region.
    pub fn plan_put_cluster(&self, cluster: &Cluster) -> Result<Vec<Change>> {
        let mut known = self.cluster()?.clone();
        if cluster.get_id() != known.get_id() {
            return Err(Error::Refused(format!(
                "invalid cluster: its id is {}, expected {}",
                cluster.get_id(),
                known.get_id()
            )));
        }
        if cluster.get_max_peer_count() == 0 {
            let text = "invalid cluster: max peer count must not be 0";
            return Err(Error::Refused(text.to_owned()));
        }
        known.set_max_peer_count(cluster.get_max_peer_count());
        Ok(vec![Change::ClusterPut(known)])
    }

    /// Plans advancing the external timestamp, which only grows and never exceeds the TSO.
    pub fn plan_external_ts(&self, ts: u64, now: Moment) -> Result<Vec<Change>> {
        self.check_bootstrapped()?;
        if ts > now.ts {
            return Err(Error::Refused(format!(
                "external timestamp {ts} is above the newest timestamp {}",
                now.ts
            )));
        }
        if ts <= self.external_ts {
            return Err(Error::Refused(format!(
                "external timestamp {ts} is not above {}",
                self.external_ts
            )));
        }
        Ok(vec![Change::ExternalTs(ts)])
    }

    /// Plans recording a store's min resolved ts.
    pub fn plan_min_resolved(&self, store_id: u64, ts: u64) -> Result<Vec<Change>> {
        self.check_bootstrapped()?;
        self.stores.check_alive(store_id)?;
        Ok(vec![Change::MinResolvedSeen { store_id, ts }])
    }

    /// Plans bootstrapping the cluster with the first store and region.
    pub fn plan_bootstrap(
        &self,
        cluster_id: u64,
        store: Store,
        region: Region,
        unix_seconds: i64,
    ) -> Result<Vec<Change>> {
        if self.is_bootstrapped() {
            return Err(Error::AlreadyBootstrapped);
        }
        check_first_region(&store, &region)?;
        let version = version::parse(store.get_version())?;
        let mut cluster = Cluster::default();
        cluster.set_id(cluster_id);
        cluster.set_max_peer_count(MAX_PEER_COUNT);
        Ok(vec![
            Change::ClusterPut(cluster),
            Change::StorePut(Box::new(store)),
            Change::ClusterVersion(version),
            Change::RegionPut(Box::new(RegionInfo::new(region))),
            Change::KeyspacePut(Box::new(default_keyspace(unix_seconds))),
        ])
    }

    /// Plans allocating `count` ids, and returns the last.
    pub fn plan_ids(&self, count: u32) -> Result<(Vec<Change>, u64)> {
        let plan = self.ids.plan(count)?;
        let window = plan.new_end.map(Change::IdWindow);
        let changes = window.into_iter().chain([Change::IdsUsed(plan.last)]);
        Ok((changes.collect(), plan.last))
    }

    /// Plans raising the allocator, so that no id up to `base` is allocated from now on.
    pub fn plan_raise_ids(&self, base: u64) -> Result<Vec<Change>> {
        let window = self.ids.plan_raise(base)?;
        let changes = window.map(|end| [Change::IdWindow(end), Change::IdsUsed(base)]);
        Ok(changes.into_iter().flatten().collect())
    }

    /// Plans registering or updating a store.
    pub fn plan_put_store(&self, store: Store) -> Result<Vec<Change>> {
        self.check_bootstrapped()?;
        self.check_encryption(&store)?;
        self.stores.plan_put(store)
    }

    /// Fails if `store` would get the data of an encrypted cluster in plain text.
    fn check_encryption(&self, store: &Store) -> Result<()> {
        if let Some(known) = self.stores.get(store.get_id()) {
            return match encryption::rejection_of_restart(store, &known.store) {
                Some(reason) => Err(Error::Refused(reason)),
                None => Ok(()),
            };
        }

        let registered = self.stores.iter().map(|info| &info.store);
        let Some(reason) = encryption::rejection_of_new_store(store, registered) else {
            return Ok(());
        };

        // After a recovery of PD, an unknown store may have had replicas all along, and regions may
        // need it for a quorum. Only a region map without holes proves that it has none.
        self.check_regions_loaded()?;
        let all_keys: (&[u8], &[u8]) = (b"", b"");
        let whole_map =
            self.regions
                .scan_ranges([all_keys].into_iter(), usize::MAX, Coverage::Whole);
        if whole_map.is_err() || self.regions_on(store.get_id()).next().is_some() {
            return Ok(());
        }

        Err(Error::Refused(reason))
    }

    /// The regions that have a peer on this store.
    fn regions_on(&self, store_id: u64) -> impl Iterator<Item = &RegionInfo> {
        let holds = move |info: &&RegionInfo| {
            let peers = info.region.get_peers();
            peers.iter().any(|peer| peer.get_store_id() == store_id)
        };
        self.regions.scan(b"", b"").filter(holds)
    }

    /// Plans marking a store as tombstone immediately. Fails if the store has a replica.
    fn plan_remove_store(&self, store_id: u64) -> Result<Vec<Change>> {
        self.check_bootstrapped()?;
        self.check_regions_loaded()?;
        self.stores.check_alive(store_id)?;
        if let Some(info) = self.regions_on(store_id).next() {
            return Err(Error::Refused(format!(
                "store {store_id} cannot be removed: region {} is on it, and regions are not moved",
                info.region.get_id()
            )));
        }
        self.stores.plan_remove(store_id)
    }

    /// Plans handling a store heartbeat.
    pub fn plan_store_heartbeat(&self, stats: StoreStats, unix_nanos: i64) -> Result<Vec<Change>> {
        self.check_bootstrapped()?;
        self.stores
            .plan_heartbeat(stats, self.regions.len(), unix_nanos)
    }

    /// Plans handling a region heartbeat. Returns no changes if the leader's store has been
    /// removed.
    pub fn plan_region_heartbeat(&self, heartbeat: RegionHeartbeatRequest) -> Result<Vec<Change>> {
        self.check_bootstrapped()?;
        check_reported_region(heartbeat.get_region())?;
        let leader = heartbeat.get_leader();
        if leader.get_id() == 0 {
            let region_id = heartbeat.get_region().get_id();
            return Err(Error::Refused(format!("region {region_id} has no leader")));
        }
        match self.stores.get(leader.get_store_id()) {
            Some(info) if is_removed(&info.store) => return Ok(Vec::new()),
            Some(_) => {}
            None => {
                let store_id = leader.get_store_id();
                return Err(Error::Refused(format!("store {store_id} not found")));
            }
        }
        let info = Box::new(RegionInfo::from_heartbeat(heartbeat));
        let acceptance = self
            .regions
            .check_update(&info)
            .map_err(|stale| Error::Refused(stale.0))?;
        let replaced = acceptance.replaced.into_iter().map(Change::RegionDelete);
        Ok(replaced
            .chain([if acceptance.persist {
                Change::RegionPut(info)
            } else {
                Change::RegionSeen(info)
            }])
            .collect())
    }

    /// Plans recording a finished split into `parts`. They are applied together, because the
    /// heartbeat of one part alone would leave the keys of the others without a region. A part that
    /// has sent a heartbeat since is kept. Until an election says otherwise, the new regions'
    /// leaders are assumed to be on the parent leader's store.
    pub fn plan_split_done(&self, parts: &[Region]) -> Result<Vec<Change>> {
        self.check_bootstrapped()?;
        check_split_regions(parts)?;
        let version = |region: &Region| region.get_region_epoch().get_version();
        let known = |part: &Region| self.regions.get(part.get_id());
        let leader = parts.iter().find_map(|part| known(part)?.leader.as_ref());
        let part_versions: HashMap<u64, u64> = parts
            .iter()
            .map(|part| (part.get_id(), version(part)))
            .collect();
        let is_new = |part: &&Region| {
            let mut others = self.regions.scan(part.get_start_key(), part.get_end_key());
            let is_behind = |other: &Region| {
                let now = part_versions.get(&other.get_id());
                now.is_some_and(|now| version(other) < *now)
            };
            known(part).is_none_or(|known| version(&known.region) < version(part))
                && others.all(|other| is_behind(&other.region))
        };
        let (same, new): (Vec<_>, Vec<_>) = parts
            .iter()
            .filter(is_new)
            .partition(|part| known(part).is_some());
        // The parent region shrinks before the new regions are inserted.
        let changes = same.into_iter().chain(new).map(|part| {
            let mut info = known(part).cloned().unwrap_or_else(|| {
                let led_from = leader.map(Peer::get_store_id);
                let mut peers = part.get_peers().iter();
                RegionInfo {
                    leader: peers
                        .find(|peer| Some(peer.get_store_id()) == led_from)
                        .cloned(),
                    ..RegionInfo::default()
                }
            });
            info.region = part.clone();
            Change::RegionPut(Box::new(info))
        });
        Ok(changes.collect())
    }

    /// Plans allocating the region and peer ids of a split.
    pub fn plan_split(&self, region: &Region, count: u32) -> Result<(Vec<Change>, Vec<SplitID>)> {
        self.check_bootstrapped()?;
        if count == 0 {
            return Err(Error::Refused("split count must not be 0".to_owned()));
        }
        check_reported_region(region)?;
        // A region just created by a split may ask before its first heartbeat arrives. Nothing
        // newer is known then.
        if let Some(known) = self.regions.find(region.get_start_key()) {
            let requested = region.get_region_epoch();
            let current = known.region.get_region_epoch();
            if requested.get_version() < current.get_version()
                || requested.get_conf_ver() < current.get_conf_ver()
            {
                return Err(Error::Refused(format!(
                    "region {} with epoch {requested:?} is behind region {} with epoch {current:?}",
                    region.get_id(),
                    known.region.get_id()
                )));
            }
        }
        let per_region = u32::try_from(region.get_peers().len() + 1).unwrap_or(u32::MAX);
        let total = count
            .checked_mul(per_region)
            .filter(|total| *total <= SPLIT_IDS_MAX)
            .ok_or_else(|| {
                Error::Refused(format!(
                    "a split of region {} into {count} with {per_region} ids each needs more than {SPLIT_IDS_MAX}",
                    region.get_id()
                ))
            })?;
        let (changes, last) = self.plan_ids(total)?;
        let mut next = last - u64::from(total) + 1..;
        let ids = (0..count)
            .map(|_| {
                let mut id = SplitID::default();
                id.set_new_region_id(next.next().unwrap_or_default());
                let peers = next.by_ref().take(region.get_peers().len());
                id.set_new_peer_ids(peers.collect());
                id
            })
            .collect();
        Ok((changes, ids))
    }

    /// Applies a planned or stored change.
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::ClusterPut(cluster) => self.cluster = Some(cluster),
            Change::ClusterVersion(version) => self.stores.set_cluster_version(version),
            Change::IdWindow(end) => self.ids.set_end(end),
            Change::IdsUsed(last) => self.ids.use_up_to(last),
            Change::StorePut(store) => self.stores.put(*store),
            Change::StoreSeen { stats, unix_nanos } => self.stores.see(*stats, unix_nanos),
            Change::RegionPut(info) | Change::RegionSeen(info) => self.regions.put(*info),
            Change::RegionDelete(region_id) => self.regions.remove(region_id),
            Change::GcPoints(scope, points) => self.gc.set_points(scope, points),
            Change::GcClaimed(claimed) => self.gc.set_claimed(claimed),
            Change::BarrierPut(place, id, barrier) => self.gc.put_barrier(place, id, barrier),
            Change::BarrierDelete(place, id) => self.gc.delete_barrier(place, &id),
            Change::ExternalTs(ts) => self.external_ts = ts,
            Change::MinResolvedSeen { store_id, ts } => self.stores.see_resolved(store_id, ts),
            Change::Etcd(change) => self.etcd.apply(change),
            Change::KeyspacePut(meta) => self.keyspaces.put(*meta),
        }
    }

    /// Plans removing a store: immediately if it has no replicas, otherwise after they have moved.
    /// Moving them requires as many other stores as its regions have replicas.
    pub fn plan_leave_store(&self, store_id: u64) -> Result<Vec<Change>> {
        let others = self.stores.iter().map(|info| &info.store).filter(|other| {
            other.get_id() != store_id && other.get_state() == StoreState::Up && !is_removed(other)
        });
        // A replica that is moving to another store has no vote yet, and needs no store of its
        // own.
        let voters = |info: &RegionInfo| {
            let peers = info.region.get_peers().iter();
            let voting = [PeerRole::Voter, PeerRole::IncomingVoter];
            peers
                .filter(|peer| voting.contains(&peer.get_role()))
                .count()
        };
        self.check_regions_loaded()?;

        let others = others.count();
        let voters_max = self.regions_on(store_id).map(voters).max();
        match voters_max {
            Some(needed) if others >= needed => self.stores.plan_leave(store_id),
            Some(needed) if others > 0 => Err(Error::Refused(format!(
                "store {store_id} cannot be removed: its regions need {needed} other stores, and {others} are up"
            ))),
            _ => self.plan_remove_store(store_id),
        }
    }

    /// Plans marking an empty offline store as tombstone. Returns no changes unless the store is
    /// certainly empty: while some keys are in no known region, their replicas may be on any store.
    pub fn plan_bury_store(&self, store_id: u64) -> Result<Vec<Change>> {
        let info = self.stores.find(store_id)?;
        let leaves = info.store.get_state() == StoreState::Offline && !is_removed(&info.store);
        let all: (&[u8], &[u8]) = (b"", b"");
        let known = self
            .regions
            .scan_ranges([all].into_iter(), usize::MAX, Coverage::Whole);
        self.check_regions_loaded()?;
        if !leaves || known.is_err() || self.regions_on(store_id).next().is_some() {
            return Ok(Vec::new());
        }
        tracing::info!(store_id, "store is empty and removed");
        self.stores.plan_remove(store_id)
    }

    /// Returns whether a heartbeat would be accepted and change nothing, like that of a hibernated
    /// region.
    pub fn knows_already(&self, heartbeat: &RegionHeartbeatRequest) -> bool {
        let planned = self.plan_region_heartbeat(heartbeat.clone());
        let Ok([Change::RegionSeen(info)]) = planned.as_deref() else {
            return false;
        };
        self.regions.get(info.region.get_id()) == Some(info.as_ref())
    }
}

/// Checks that a region is valid enough to be recorded or split.
pub(crate) fn check_reported_region(region: &Region) -> Result<()> {
    let region_id = region.get_id();
    if region_id == 0 {
        return Err(Error::Refused("region id must not be 0".to_owned()));
    }
    if region.get_peers().is_empty() {
        return Err(Error::Refused(format!("region {region_id} has no peers")));
    }
    if !before_end(region.get_start_key(), region.get_end_key()) {
        return Err(Error::Refused(format!(
            "region {region_id} ends before it starts"
        )));
    }
    Ok(())
}

/// Checks that the regions of a finished split are in key order, without gaps.
pub(crate) fn check_split_regions(regions: &[Region]) -> Result<()> {
    if regions.len() < 2 {
        return Err(Error::Refused(
            "a split makes at least two regions".to_owned(),
        ));
    }
    for region in regions {
        check_reported_region(region)?;
    }
    for pair in regions.windows(2) {
        if pair[0].get_end_key().is_empty() || pair[0].get_end_key() != pair[1].get_start_key() {
            return Err(Error::Refused(format!(
                "regions {} and {} do not follow each other",
                pair[0].get_id(),
                pair[1].get_id()
            )));
        }
    }
    Ok(())
}

fn check_first_region(store: &Store, region: &Region) -> Result<()> {
    let reject = |text: &str| Err(Error::Refused(format!("bootstrap: {text}")));
    if store.get_id() == 0 {
        return reject("store id must not be 0");
    }
    if store.get_address().is_empty() {
        return reject("the store has no address");
    }
    if region.get_id() == 0 {
        return reject("region id must not be 0");
    }
    if !region.get_start_key().is_empty() || !region.get_end_key().is_empty() {
        return reject("the first region must span all keys");
    }
    match region.get_peers() {
        [peer] if peer.get_id() == 0 => reject("peer id must not be 0"),
        [peer] if peer.get_store_id() != store.get_id() => {
            reject("the peer must be on the first store")
        }
        [_] => Ok(()),
        peers => reject(&format!("one peer is needed, got {}", peers.len())),
    }
}

#[cfg(test)]
mod tests;

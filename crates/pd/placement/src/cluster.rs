//! The cluster view that scheduling decisions are based on: stores, regions, settings and the time.
//! It holds only data.
//!
//! The view may be inconsistent, because regions change while it is collected. That can cost a
//! rejected step but never data, because a store executes only steps that carry the region's
//! current epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::operator::Reason;
use crate::step::PeerRef;

/// A store without a heartbeat for this long is disconnected and gets no new peers or leaders.
const DISCONNECTED: Duration = Duration::from_secs(20);
/// A store with fewer than [`SMALL_STORE_REGIONS`] regions and more free space than this is never
/// low on space, whatever its ratio of free space.
const SMALL_STORE_FREE_BYTES: u64 = 8 << 30;
/// Below this region count, the ratio of free space says little about a store.
const SMALL_STORE_REGIONS: u64 = 100;

/// The role of a peer in its Raft group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// A voter.
    Voter,
    /// A learner, which replicates the log but does not vote.
    Learner,
    /// In a joint state, a voter of the incoming configuration only.
    IncomingVoter,
    /// In a joint state, a voter of the outgoing configuration only.
    DemotingVoter,
}

/// A replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The peer id, which is unique in the cluster and never reused.
    pub id: u64,
    /// The store that holds the peer.
    pub store_id: u64,
    /// The peer's role.
    pub role: Role,
}

impl Peer {
    /// Returns whether the peer is a voter once any joint state has been left.
    pub fn will_vote(&self) -> bool {
        matches!(self.role, Role::Voter | Role::IncomingVoter)
    }
}

/// A region as of its last region heartbeat.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Region {
    /// The region id.
    pub id: u64,
    /// The epoch version, which increases when the key range changes.
    pub version: u64,
    /// The epoch's conf version, which increases with each conf change.
    pub conf_ver: u64,
    /// The replicas, at most one per store.
    pub peers: Vec<Peer>,
    /// The leader's peer id, or `None` until a region heartbeat has arrived since PD started.
    pub leader: Option<u64>,
    /// Ids of peers that the leader cannot reach.
    pub down: Vec<u64>,
    /// Ids of peers that need a snapshot or lag far behind.
    pub pending: Vec<u64>,
    /// The approximate size in MiB, or 0 if it is not known yet.
    pub size_mib: u64,
}

impl Region {
    /// Returns the leader's peer.
    pub fn leading(&self) -> Option<&Peer> {
        self.leader.and_then(|id| self.peer(id))
    }

    /// Returns the peer with this id.
    pub fn peer(&self, id: u64) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// Returns the peer on this store.
    pub fn on_store(&self, store_id: u64) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.store_id == store_id)
    }

    /// Returns whether the region is in a joint state.
    pub fn is_joint(&self) -> bool {
        let mut peers = self.peers.iter();
        peers.any(|peer| matches!(peer.role, Role::IncomingVoter | Role::DemotingVoter))
    }

    /// Returns the peers with the role [`Role::Voter`].
    pub fn voters(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.role == Role::Voter)
    }

    /// Returns whether the leader reports the peer as neither down nor pending.
    pub fn is_healthy(&self, peer_id: u64) -> bool {
        !self.down.contains(&peer_id) && !self.pending.contains(&peer_id)
    }

    /// Returns the size used for scheduling. It is at least 1 MiB, because an empty region has a
    /// cost too.
    pub(crate) fn weight_mib(&self) -> u64 {
        self.size_mib.max(1)
    }
}

/// The administrative state of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StoreState {
    /// The store is in service.
    #[default]
    Up,
    /// The store is being decommissioned, and its peers are moved away.
    Offline,
    /// The store has been removed permanently.
    Tombstone,
}

/// A store as of its last store heartbeat.
#[derive(Clone, PartialEq, Debug)]
pub struct Store {
    /// The store id.
    pub id: u64,
    /// The administrative state.
    pub state: StoreState,
    /// The time since the last store heartbeat.
    pub silent: Duration,
    /// The labels that describe the store's location and purpose.
    pub labels: BTreeMap<String, String>,
    /// The capacity in bytes, or 0 if it has not been reported.
    pub capacity: u64,
    /// The free space in bytes.
    pub available: u64,
    /// The region count reported by the store.
    pub reported_regions: u64,
    /// The number of snapshots in flight, as the maximum over all kinds.
    pub snapshots: u64,
    /// Whether the store reports itself as busy.
    pub busy: bool,
    /// Whether the store may have leaders. If not, its leaders are evicted, and it gets a leader
    /// only if there is no other choice.
    pub may_lead: bool,
    /// Whether the cluster is encrypted and this store is not. It keeps its replicas, and gets no
    /// new one.
    pub lacks_encryption: bool,
    /// The store's relative share of leaders.
    pub leader_weight: f64,
    /// The store's relative share of data.
    pub region_weight: f64,
    /// Peers that may be added per minute. 0 means no limit.
    pub add_limit: f64,
    /// Peers that may be removed per minute. 0 means no limit.
    pub remove_limit: f64,
    /// The regions whose replica on this store is corrupt, or makes no progress.
    pub damaged: BTreeSet<u64>,
    /// Whether the other stores have lost contact with this one, which they notice within a second.
    pub unreachable: bool,
    /// Whether the store has returned so recently that clients may not have reconnected. Balancing
    /// gives it no leaders meanwhile.
    pub warming_up: bool,
}

impl Store {
    /// Returns a store with default values that has just sent a heartbeat.
    pub fn new(id: u64) -> Store {
        Store {
            id,
            state: StoreState::Up,
            silent: Duration::ZERO,
            labels: BTreeMap::new(),
            capacity: 0,
            available: 0,
            reported_regions: 0,
            snapshots: 0,
            busy: false,
            may_lead: true,
            lacks_encryption: false,
            leader_weight: 1.0,
            region_weight: 1.0,
            add_limit: 15.0,
            remove_limit: 15.0,
            damaged: BTreeSet::new(),
            unreachable: false,
            warming_up: false,
        }
    }

    /// Returns whether the store has sent a heartbeat in the last 20 s, and the other stores reach
    /// it.
    pub fn is_connected(&self) -> bool {
        self.silent < DISCONNECTED && !self.unreachable
    }

    /// Returns whether the store's labels reserve it for something other than ordinary data. Only
    /// placement rules that name such labels can use the store.
    pub fn is_reserved(&self) -> bool {
        self.labels.keys().any(|key| is_exclusive(key))
    }

    pub(crate) fn is_low_on_space(&self, settings: &Settings) -> bool {
        let is_small = self.reported_regions < SMALL_STORE_REGIONS;
        if self.capacity == 0 || (is_small && self.available > SMALL_STORE_FREE_BYTES) {
            return false;
        }
        (self.available as f64) < self.capacity as f64 * (1.0 - settings.low_space_ratio)
    }
}

/// Returns whether a label with this key reserves its store.
pub(crate) fn is_exclusive(key: &str) -> bool {
    key == "engine" || key == "exclusive" || key.starts_with('$')
}

/// The scheduling settings.
#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    /// The number of voters of each region.
    pub max_replicas: usize,
    /// The label keys that describe a store's location, from the widest to the narrowest.
    pub location_labels: Vec<String>,
    /// The location label whose value no two replicas may share, or empty for none.
    pub isolation_level: String,
    /// Peers on a store without a heartbeat for this long are replaced.
    pub max_store_down_time: Duration,
    /// Maximum number of concurrent balance-leader operators.
    pub leader_limit: usize,
    /// Maximum number of concurrent balance-region operators.
    pub region_limit: usize,
    /// Maximum number of concurrent replica repair operators.
    pub replica_limit: usize,
    /// A store with more snapshots in flight gets no new peers.
    pub max_snapshots: u64,
    /// A store with more pending peers gets no new peers. 0 means no limit.
    pub max_pending_peers: usize,
    /// A store whose ratio of used space exceeds this gets no new peers.
    pub low_space_ratio: f64,
    /// The tolerated difference in data between stores, in average region sizes. 0 selects it
    /// automatically.
    pub tolerant_size_ratio: f64,
    /// Whether several voters of a region may change at once, by joint consensus.
    pub joint: bool,
    /// The reasons for which no operator is planned.
    pub off: BTreeSet<Reason>,
    /// Whether all scheduling is halted.
    pub halted: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            max_replicas: 3,
            location_labels: Vec::new(),
            isolation_level: String::new(),
            max_store_down_time: Duration::from_secs(30 * 60),
            leader_limit: 4,
            region_limit: 2048,
            replica_limit: 64,
            max_snapshots: 64,
            max_pending_peers: 64,
            low_space_ratio: 0.8,
            tolerant_size_ratio: 0.0,
            joint: true,
            off: BTreeSet::new(),
            halted: false,
        }
    }
}

/// The input of every scheduling decision, other than the running operators.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ClusterView {
    /// The stores by id.
    pub stores: BTreeMap<u64, Store>,
    /// The regions by id.
    pub regions: BTreeMap<u64, Region>,
    /// The scheduling settings.
    pub settings: Settings,
    /// The current time, measured from any origin that is the same for all views.
    pub now: Duration,
    /// A number that differs between views. It selects where the search for movable regions starts.
    pub round: u64,
}

impl ClusterView {
    /// Returns whether a peer on this store must be replaced, because the store is down or leaving.
    pub(crate) fn is_lost(&self, store_id: u64) -> bool {
        self.is_leaving(store_id) || self.is_dead(store_id)
    }

    /// Returns whether this store is offline, a tombstone or unknown.
    pub(crate) fn is_leaving(&self, store_id: u64) -> bool {
        let store = self.stores.get(&store_id);
        store.is_none_or(|store| store.state != StoreState::Up)
    }

    /// Returns whether this store may have leaders.
    pub(crate) fn may_lead(&self, store_id: u64) -> bool {
        let store = self.stores.get(&store_id);
        store.is_none_or(|store| store.may_lead)
    }

    /// Returns whether this store is unknown or has sent no heartbeat for `max_store_down_time`.
    pub(crate) fn is_dead(&self, store_id: u64) -> bool {
        let store = self.stores.get(&store_id);
        store.is_none_or(|store| store.silent >= self.settings.max_store_down_time)
    }

    /// Returns whether this peer is healthy and its store is connected.
    pub(crate) fn is_alive(&self, region: &Region, peer: &Peer) -> bool {
        let store = self.stores.get(&peer.store_id);
        region.is_healthy(peer.id) && store.is_some_and(Store::is_connected)
    }

    /// Returns whether a peer is quarantined or stuck. Its store's report names only the region, so
    /// alone it may be about the peer's predecessor.
    pub(crate) fn is_corrupt(&self, region: &Region, peer: PeerRef) -> bool {
        let store = self.stores.get(&peer.store_id);
        region.down.contains(&peer.peer_id)
            && store.is_some_and(|it| it.damaged.contains(&region.id))
    }

    /// Returns whether the region has a leader, and every peer is live on a store that stays.
    pub(crate) fn is_live(&self, region: &Region) -> bool {
        let is_live = |it: &Peer| self.is_alive(region, it) && !self.is_leaving(it.store_id);
        region.leading().is_some() && region.peers.iter().all(is_live)
    }
}

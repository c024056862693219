//! The health probe of a store: the state of the regions that it leads, as of the request.

use kvproto::metapb::PeerRole;
use serde::{Deserialize, Serialize};

/// The request of a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ProbeRequest {
    /// How long a follower may take to reach the commit index that its leader had at the request.
    pub catch_up_ms: u64,
    /// Whether to fill [`Probe::led`].
    pub lists_regions: bool,
    /// Whether to fill [`Probe::lock_waits`].
    pub lists_lock_waits: bool,
    /// What PD has allocated so far. The store remembers it for a recovery of PD.
    pub floors: Option<Floors>,
}

/// Lower bounds for the ids and the timestamps that a recovered PD allocates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Floors {
    /// The highest id known to be allocated.
    pub id: u64,
    /// The physical part of the highest timestamp known to be allocated.
    pub tso_ms: u64,
}

impl Floors {
    /// Returns the higher of each bound.
    #[must_use]
    pub fn max(self, other: Floors) -> Floors {
        Floors {
            id: self.id.max(other.id),
            tso_ms: self.tso_ms.max(other.tso_ms),
        }
    }
}

/// The response to a probe.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Probe {
    /// The store's wall clock, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// Whether the store is shutting down.
    pub is_stopping: bool,
    /// The capacity in bytes, or 0 if it is unknown.
    pub capacity: u64,
    /// The bytes that are available for data.
    pub available: u64,
    /// The number of replicas on the store.
    pub replicas: u64,
    /// The number of replicas that are corrupt and wait to be replaced.
    pub quarantined: u64,
    /// The regions whose replicas on the store overlap a corrupt SST.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub corrupt_regions: Vec<CorruptRegion>,
    /// The regions that the store leads.
    pub groups: Vec<RegionGroup>,
    /// The [`id_digest`] of these regions.
    pub digest: u64,
    /// The ids of these regions, if they were requested.
    pub led: Vec<u64>,
    /// The client requests since the start of the process.
    pub traffic: Traffic,
    /// The longest lock waits, if they were requested.
    pub lock_waits: Vec<LockWait>,
}

/// A region whose replica on the probed store overlaps a corrupt SST.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct CorruptRegion {
    /// The id of the region.
    pub id: u64,
    /// The stores with a replica of it, including the probed one.
    pub stores: Vec<u64>,
}

/// Regions with the same placement and the same unhealthy replicas. All lists hold store ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct RegionGroup {
    /// The voter sets that each need a quorum: one, and in a joint state the outgoing one too.
    pub voters: Vec<Vec<u64>>,
    /// The learners.
    pub learners: Vec<u64>,
    /// The replicas that do not respond to the leader.
    pub down: Vec<u64>,
    /// The replicas that respond, but lack committed entries.
    pub lagging: Vec<u64>,
    /// The number of regions.
    pub count: u64,
}

impl RegionGroup {
    /// Returns the placement of a region whose peers have these stores and roles.
    pub fn of(peers: impl Iterator<Item = (u64, PeerRole)>) -> RegionGroup {
        let (mut incoming, mut outgoing, mut learners) = (Vec::new(), Vec::new(), Vec::new());
        let mut peers: Vec<_> = peers.collect();
        peers.sort_unstable_by_key(|(store_id, _)| *store_id);
        for (store_id, role) in peers {
            incoming.extend(
                matches!(role, PeerRole::Voter | PeerRole::IncomingVoter).then_some(store_id),
            );
            outgoing.extend(
                matches!(role, PeerRole::Voter | PeerRole::DemotingVoter).then_some(store_id),
            );
            learners.extend((role == PeerRole::Learner).then_some(store_id));
        }
        let mut voters = vec![incoming, outgoing];
        voters.dedup();
        RegionGroup {
            voters,
            learners,
            ..RegionGroup::default()
        }
    }

    /// Returns whether every voter set has a quorum on the stores for which `counts` holds.
    pub fn has_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        let has = |set: &Vec<u64>| set.iter().filter(|id| counts(**id)).count() * 2 > set.len();
        !self.voters.is_empty() && self.voters.iter().all(has)
    }

    /// Returns the stores of the voters. In a joint state, some come twice.
    pub fn voter_stores(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().flatten().copied()
    }
}

/// Cumulative counts of client requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Traffic {
    /// The number of reads.
    pub reads: u64,
    /// The number of writes.
    pub writes: u64,
    /// Upper bounds in seconds, each with the number of requests that took at most so long.
    pub latency: Vec<(f64, u64)>,
}

/// A transaction that waits for the lock of another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct LockWait {
    /// The locked key.
    pub key: Vec<u8>,
    /// The `start_ts` of the waiting transaction.
    pub waiter: u64,
    /// The `start_ts` of the transaction that holds the lock.
    pub holder: u64,
    /// The time waited so far.
    pub wait_ms: u64,
}

/// Returns a digest of a set of region ids. The digests of disjoint sets add up to that of their
/// union, with wrapping.
pub fn id_digest(ids: impl IntoIterator<Item = u64>) -> u64 {
    let mixed = ids.into_iter().map(|id| {
        let id = id.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (id ^ (id >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
    });
    mixed.fold(0, u64::wrapping_add)
}

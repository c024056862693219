//! The messages of an unsafe recovery: a store's replicas, and the steps that PD has planned.

use kvproto::metapb::Region;
use protobuf::Message as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

/// Region metadata, which travels as its protobuf encoding in hexadecimal digits.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WireRegion(pub Region);

impl Serialize for WireRegion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes = self.0.write_to_bytes().map_err(ser::Error::custom)?;
        serializer.serialize_str(&hex::encode(bytes))
    }
}

impl<'de> Deserialize<'de> for WireRegion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = hex::decode(String::deserialize(deserializer)?).map_err(de::Error::custom)?;
        let region = kvproto::bounded::parse(&bytes).map_err(de::Error::custom)?;
        Ok(WireRegion(region))
    }
}

/// All replicas of a store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Replicas {
    /// The replicas, in no particular order.
    pub replicas: Vec<Replica>,
    /// Whether a split, a snapshot or a removal is in progress, so that the list may be incomplete.
    pub is_changing: bool,
}

/// The state of one replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Replica {
    /// The region as of the applied index. It has no peers if the replica has no data.
    pub region: WireRegion,
    /// The term and the index of the last log entry.
    pub last_entry: (u64, u64),
    /// Whether the replica is the leader, and has committed an entry in its term.
    pub is_leader: bool,
    /// Whether the replica is corrupt.
    pub is_quarantined: bool,
    /// Whether [`Step::Fence`] has stopped the replica.
    pub is_fenced: bool,
    /// For a fenced replica, whether it has entries that [`Step::ApplyLog`] has yet to apply. For
    /// any other, whether it has a committed entry that it cannot apply.
    pub has_unapplied: bool,
}

impl Replica {
    /// Returns whether the replica votes, but cannot lead until a leader sends it a snapshot.
    #[must_use]
    pub fn needs_snapshot(&self) -> bool {
        self.has_unapplied && !self.is_fenced
    }
}

/// One step of a recovery. A store skips a step that does not apply at the moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// Stops the replica of this region from taking part in Raft.
    Fence(u64),
    /// Commits and applies the whole log of the fenced replica of this region.
    ApplyLog(u64),
    /// Creates new regions whose only peer is on this store.
    Rebuild {
        /// The fenced replica whose data the regions take over. Without one they are empty.
        source: Option<u64>,
        /// The new regions, in key order.
        regions: Vec<WireRegion>,
    },
    /// Destroys the fenced replica of this region.
    Destroy(u64),
}

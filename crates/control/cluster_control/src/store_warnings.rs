//! What a store heartbeat tells PD that kvproto has no field for, mostly faults.

use std::collections::{BTreeMap, BTreeSet};

use kvproto::pdpb::StoreStats;
use protobuf::Message as _;
use serde::{Deserialize, Serialize};

use crate::Floors;
use crate::feeds::FeedStatus;

/// A field that kvproto does not define. The one of [`crate::extension`] is taken in this message.
const FIELD: u32 = 20_170;

/// The part of a store heartbeat. TiKV and earlier versions send none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct StoreWarnings {
    /// When the store's TLS certificate expires, in seconds since the Unix epoch.
    pub certificate_expires_at: Option<u64>,
    /// The regions whose leader lacks entries that this store has committed.
    pub regions_with_lost_writes: Vec<u64>,
    /// Whether the store's server keeps committed changes of PD that the PD leader lacks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_lost_pd_writes: bool,
    /// The regions whose replica on this store makes no progress.
    pub stuck_replicas: BTreeSet<u64>,
    /// The sources of the merges that stay prepared, each with its target.
    pub prepared_merges: BTreeMap<u64, u64>,
    /// The slowest consumers of this store's changes, the slowest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub feeds: Vec<FeedStatus>,
    /// Whether a negative `gc.ratio-threshold` has stopped the store's GC.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_gc_paused: bool,
    /// Whether the store's server serves plain text beyond loopback.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_insecure: bool,
    /// `None` if the store has never encrypted its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionStatus>,
    /// `None` if the store has not measured it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<ProcessUsage>,
    /// How far PD's ids and timestamps have come, as far as the store has heard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub floors: Option<Floors>,
    /// The servers that get Raft messages over gRPC instead of a link, each with the reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub link_fallbacks: BTreeMap<String, String>,
    /// The memory quotas of the server that are at least half full.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub memory_quotas: Vec<QuotaUsage>,
}

/// How full a memory quota is, and who holds most of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct QuotaUsage {
    /// The name of the quota.
    pub name: String,
    /// The bytes in use, which can exceed the capacity.
    pub used_bytes: u64,
    /// The capacity.
    pub capacity_bytes: u64,
    /// The address of the connection that holds most, or the name of such a child quota.
    pub largest_holder: Option<String>,
    /// The bytes of that holder.
    pub largest_holder_bytes: u64,
}

/// What a store's process has used since its previous heartbeat, and what it may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ProcessUsage {
    /// 1,000 is one busy core.
    pub cpu_millicores: u64,
    /// The cores of the machine or of the container.
    pub cores: u64,
    /// The memory in use.
    pub resident_bytes: u64,
    /// The memory of the machine or of the container.
    pub memory_bytes: u64,
}

/// How much of a store's data is encrypted, in bytes on disk. It is also the body of
/// `GET /encryption`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct EncryptionStatus {
    /// Whether new files are encrypted.
    pub is_enabled: bool,
    /// Not encrypted.
    pub plain_bytes: u64,
    /// Encrypted with the data key of new files.
    pub current_key_bytes: u64,
    /// Encrypted with an earlier data key.
    pub old_key_bytes: u64,
}

impl EncryptionStatus {
    /// Returns the bytes that are plain although encryption is on, or the reverse.
    pub fn unconverted_bytes(&self) -> u64 {
        match self.is_enabled {
            true => self.plain_bytes,
            false => self.old_key_bytes,
        }
    }
}

impl StoreWarnings {
    /// Returns the warnings of a heartbeat.
    pub fn of(stats: &StoreStats) -> StoreWarnings {
        let values = stats.get_unknown_fields().get(FIELD);
        let document = values.and_then(|values| values.length_delimited.last());
        document
            .and_then(|bytes| serde_json::from_slice(bytes).ok())
            .unwrap_or_default()
    }

    /// Attaches the warnings to a heartbeat, if there are any.
    pub fn attach(&self, stats: &mut StoreStats) {
        if *self != StoreWarnings::default()
            && let Ok(bytes) = serde_json::to_vec(self)
        {
            stats
                .mut_unknown_fields()
                .add_length_delimited(FIELD, bytes);
        }
    }
}

//! Attaches a JSON document to a kvproto message, as a field that kvproto does not define.
//!
//! Protobuf decoders skip the field, so clients are unaffected. PD stores it with the message.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvproto::{metapb, pdpb};
use protobuf::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::encryption::Protection;

/// Far above the field numbers of kvproto.
const FIELD: u32 = 20_160;

/// A document that belongs to one type of message.
pub trait Extension: Serialize + DeserializeOwned {
    /// The message that carries the document.
    type Of: Message;

    /// Returns the document of `message`, or `None` if its sender has attached no valid one.
    fn of(message: &Self::Of) -> Option<Self> {
        let values = message.get_unknown_fields().get(FIELD)?;
        serde_json::from_slice(values.length_delimited.last()?).ok()
    }

    /// Attaches the document to `message`, in place of any earlier one.
    fn attach(&self, message: &mut Self::Of) {
        let fields = message.mut_unknown_fields();
        fields.remove(FIELD);
        if let Ok(bytes) = serde_json::to_vec(self) {
            fields.add_length_delimited(FIELD, bytes);
        }
    }
}

/// What a store registers with PD in addition to its `metapb::Store`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct StoreProfile {
    /// The values of the settings that all stores must share, by configuration key.
    pub settings: BTreeMap<String, String>,
    /// Whether the store's server can run an embedded PD member.
    pub can_host_pd: bool,
    /// The client URLs of that member, or of the proxy that the server runs in its place.
    pub pd_urls: Vec<String>,
    /// How the store writes its files. Earlier releases do not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protection: Option<Protection>,
    /// Whether the store rejects a backup or a log that has no key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub backups_need_key: bool,
}

impl Extension for StoreProfile {
    type Of = metapb::Store;
}

/// What a store heartbeat says about the other stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct UnreachableStores {
    /// The stores that do not respond to the sender's liveness heartbeats.
    pub ids: BTreeSet<u64>,
}

impl Extension for UnreachableStores {
    type Of = pdpb::StoreStats;
}

/// What the response to a store heartbeat says about the stores that should win an election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct LeaderPreferences {
    /// The distinct preferences. Each has groups of store ids, and the best group is first.
    pub orders: Vec<Vec<BTreeSet<u64>>>,
    /// The first key of each range, in hexadecimal and in key order, with an index into `orders`.
    pub ranges: Vec<(String, usize)>,
}

impl LeaderPreferences {
    /// Adds the range from `start` on, which must follow all earlier ones.
    pub fn push(&mut self, start: &[u8], order: Vec<BTreeSet<u64>>) {
        let last = self.ranges.last().map(|(_, at)| &self.orders[*at][..]);
        if last.unwrap_or_default() == order {
            return;
        }
        let at = self.orders.iter().position(|it| *it == order);
        let at = at.unwrap_or_else(|| {
            self.orders.push(order);
            self.orders.len() - 1
        });
        self.ranges.push((hex::encode(start), at));
    }

    /// Returns the order of each range by its first key. Malformed ranges are left out.
    pub fn into_ranges(self) -> BTreeMap<Vec<u8>, Arc<[BTreeSet<u64>]>> {
        let orders: Vec<Arc<[_]>> = self.orders.into_iter().map(Arc::from).collect();
        let decode = |(start, at): (String, usize)| {
            Some((hex::decode(start).ok()?, orders.get(at)?.clone()))
        };
        self.ranges.into_iter().filter_map(decode).collect()
    }
}

impl Extension for LeaderPreferences {
    type Of = pdpb::StoreHeartbeatResponse;
}

/// The server that embeds a PD member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct MemberHost {
    /// The id of the server's store.
    pub store_id: u64,
}

impl Extension for MemberHost {
    type Of = pdpb::Member;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_document_survives_encoding() {
        let mut member = pdpb::Member::default();
        assert_eq!(MemberHost::of(&member), None);
        for store_id in [4, 7] {
            MemberHost { store_id }.attach(&mut member);
        }
        let bytes = member.write_to_bytes().unwrap();
        let decoded: pdpb::Member = kvproto::bounded::parse(&bytes).unwrap();
        assert_eq!(MemberHost::of(&decoded), Some(MemberHost { store_id: 7 }));
        member
            .mut_unknown_fields()
            .add_length_delimited(FIELD, b"not JSON".to_vec());
        assert_eq!(MemberHost::of(&member), None);
    }
}

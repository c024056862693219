//! The etcd keys of a PD at one revision, and readers for the value formats of TiKV's PD.

use std::collections::{BTreeMap, BTreeSet};

use kvproto_messages::metapb::Store;
use kvproto_messages::mvccpb::KeyValue;
use protobuf::Message;
use serde::de::DeserializeOwned;

use crate::error::{Result, malformed};
use crate::layout;

/// All etcd keys of a PD at one revision.
#[derive(Clone, Debug)]
pub struct Dump {
    pub(crate) cluster_id: u64,
    pub(crate) revision: i64,
    pub(crate) root: String,
    keys: BTreeMap<Vec<u8>, KeyValue>,
}

impl Dump {
    /// Takes the result of a read of all keys.
    #[must_use]
    pub fn new(cluster_id: u64, revision: i64, keys: Vec<KeyValue>) -> Dump {
        let by_key = keys.into_iter().map(|entry| (entry.key.clone(), entry));

        Dump {
            cluster_id,
            revision,
            root: layout::root(cluster_id),
            keys: by_key.collect(),
        }
    }

    /// Returns the etcd revision of the read.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the copied keys whose values or revisions are not the same in `other`.
    #[must_use]
    pub fn differing_keys<'a>(&'a self, other: &'a Dump) -> BTreeSet<&'a [u8]> {
        let keys = self.copied().chain(other.copied()).map(KeyValue::get_key);

        keys.filter(|key| !layout::is_store_generation(key))
            .filter(|key| self.keys.get(*key) != other.keys.get(*key))
            .collect()
    }

    /// Returns the keys, with their values, that a move copies as they are.
    pub(crate) fn copied(&self) -> impl Iterator<Item = &KeyValue> {
        self.all()
            .filter(|entry| entry.lease == 0 && layout::is_copied(&entry.key, &self.root))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &KeyValue> {
        self.keys.values()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.keys.get(key).map(KeyValue::get_value)
    }

    /// Returns the value of a key below the root.
    pub(crate) fn own(&self, name: &str) -> Option<OwnValue<'_>> {
        let entry = self.keys.get(format!("{}{name}", self.root).as_bytes())?;

        Some(self.own_value(entry))
    }

    /// Returns the values below the root whose names begin with `prefix`.
    pub(crate) fn own_below(&self, prefix: &str) -> impl Iterator<Item = OwnValue<'_>> + use<'_> {
        let prefix = format!("{}{prefix}", self.root).into_bytes();

        self.keys
            .range(prefix.clone()..)
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, entry)| self.own_value(entry))
    }

    /// Like [`Dump::own`], for a key that every bootstrapped cluster has.
    pub(crate) fn required(&self, name: &str) -> Result<OwnValue<'_>> {
        self.own(name)
            .ok_or_else(|| malformed(&format!("{}{name}", self.root), "the key is missing"))
    }

    pub(crate) fn stores(&self) -> Result<Vec<Store>> {
        let values = self.own_below(layout::STORES);

        values.map(|value| value.message()).collect()
    }

    fn own_value<'a>(&self, entry: &'a KeyValue) -> OwnValue<'a> {
        OwnValue {
            name: String::from_utf8_lossy(&entry.key[self.root.len()..]).into_owned(),
            bytes: &entry.value,
        }
    }
}

/// The value of a key below the root.
pub(crate) struct OwnValue<'a> {
    /// The key without the root.
    pub(crate) name: String,
    bytes: &'a [u8],
}

impl OwnValue<'_> {
    pub(crate) fn big_endian(&self) -> Result<u64> {
        let bytes = self.bytes.try_into();

        bytes
            .map(u64::from_be_bytes)
            .map_err(|_| malformed(&self.name, "it does not have 8 bytes"))
    }

    pub(crate) fn hexadecimal(&self) -> Result<u64> {
        let text = String::from_utf8_lossy(self.bytes);

        u64::from_str_radix(&text, 16).map_err(|error| malformed(&self.name, error))
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(self.bytes).map_err(|error| malformed(&self.name, error))
    }

    pub(crate) fn message<M: Message>(&self) -> Result<M> {
        M::parse_from_bytes(self.bytes).map_err(|error| malformed(&self.name, error))
    }
}

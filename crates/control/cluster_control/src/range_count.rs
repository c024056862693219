//! The call with which a tool learns what `UnsafeDestroyRange` would delete on a store.

use serde::{Deserialize, Serialize};

/// A store's RPC that takes [`Bounds`], reads the range, and returns a [`RangeCount`].
pub const PATH: &str = "/cluster_control.Ranges/Count";

/// The user keys of an `UnsafeDestroyRange` request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// Inclusive.
    pub start: Vec<u8>,
    /// Exclusive.
    pub end: Vec<u8>,
}

/// What the request would delete. A key counts once, with all its versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct RangeCount {
    /// The keys with any write record, even if the newest one is a deletion.
    pub transactional_keys: u64,
    /// The stored locks.
    pub locks: u64,
    /// The raw keys.
    pub raw_keys: u64,
    /// The first of those raw keys that lies outside the bounds.
    pub raw_key_outside: Option<Vec<u8>>,
}

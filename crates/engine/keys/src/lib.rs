//! Crate root. The crate holds no state and never reads an engine: the key layout is a pure
//! function of ids and bytes.
#![doc = include_str!("../README.md")]

mod data;
mod local;

pub use data::{
    DATA_MAX_KEY, DATA_MIN_KEY, DATA_PREFIX, DATA_PREFIX_KEY, data_end_key, data_key,
    origin_end_key, origin_key,
};
pub use local::{
    GC_PROGRESS_KEY, LOCAL_PREFIX, LOST_WRITES_PREFIX, PREPARE_BOOTSTRAP_KEY, REGION_META_MAX_KEY,
    REGION_META_MIN_KEY, SHORT_VOTE_GUARD_KEY, STORE_IDENT_KEY, TRUSTED_PEER_ID_MIN_KEY,
    apply_state_key, decode_raft_log_key, decode_region_meta_key, decode_region_raft_key,
    raft_log_key, raft_state_key, region_meta_prefix, region_raft_prefix, region_state_key,
    restored_version_key, snapshot_raft_state_key, term_history_key,
};

const _: () = assert!(
    local::LOCAL_MAX_KEY[0] <= DATA_MIN_KEY[0],
    "a local key inside the data range would be shipped with snapshots"
);

/// Why a key could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A data key was expected and the prefix is missing.
    #[error("key of {len} bytes is not a data key")]
    NotDataKey {
        /// Length of the key.
        len: usize,
    },
    /// The key does not have the layout of the expected local key.
    #[error("local key of {len} bytes is not a {expected} key")]
    NotLocalKey {
        /// The expected kind of key.
        expected: &'static str,
        /// Length of the key.
        len: usize,
    },
}

/// Result of this crate.
pub type Result<T> = std::result::Result<T, Error>;

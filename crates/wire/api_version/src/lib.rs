//! Crate root. The crate holds no state and never accesses an engine or a socket: a format is a
//! pure function of bytes.
#![doc = include_str!("../README.md")]

mod check;
mod command_kind;
mod dynamic;
mod format;
mod raw_value;
mod version;

pub use check::{check_api_version, check_api_version_ranges};
pub use command_kind::CommandKind;
pub use format::{ApiV1, ApiV1Ttl, ApiV2, KeyMode, KvFormat};
pub use raw_value::RawValue;
pub use version::ApiVersion;

/// Why a request or a stored value does not fit the format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The store does not serve requests of this version, or not this command of it.
    #[error(
        "Api version in request does not match with TiKV storage, cmd: {cmd:?}, storage: \
         {storage:?}, request: {request:?}"
    )]
    ApiVersionNotMatched {
        /// The command.
        cmd: CommandKind,
        /// Version of the store.
        storage: ApiVersion,
        /// Version that the request names.
        request: ApiVersion,
    },
    /// The key mode does not match the command.
    #[error(
        "Key mode mismatched with the request mode, cmd: {cmd:?}, storage: {storage:?}, key: {key}"
    )]
    InvalidKeyMode {
        /// The command.
        cmd: CommandKind,
        /// Version of the store.
        storage: ApiVersion,
        /// The key in upper-case hexadecimal.
        key: String,
    },
    /// The range is unbounded, spans several key modes, or has a mode that does not match the
    /// command.
    #[error(
        "Key mode mismatched with the request mode, cmd: {cmd:?}, storage: {storage:?}, range: \
         {range:?}"
    )]
    InvalidKeyRangeMode {
        /// The command.
        cmd: CommandKind,
        /// Version of the store.
        storage: ApiVersion,
        /// The bounds in upper-case hexadecimal; absent where open.
        range: (Option<String>, Option<String>),
    },
    /// A stored value is malformed.
    #[error("invalid raw value: {0}")]
    InvalidRawValue(&'static str),
    /// A stored key is malformed.
    #[error("invalid raw key: {0}")]
    InvalidRawKey(#[from] txn_types::Error),
}

/// Result of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// The `Context.request_source` of an `UnsafeDestroyRange` that also destroys raw keys of API V1.
/// The request has no field for the kind of its keys.
pub const DESTROY_RAW_KEYS_SOURCE: &str = "internal_destroy_raw_keys";

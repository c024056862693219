//! Errors of the storage layer.
//!
//! There is one variant for each condition that a caller reacts to. The `service` crate maps them
//! to kvproto errors.
//! Must never: nest one of these errors in another, or carry data that cannot be shown to a client.

use std::time::Duration;

use concurrency_manager::{BelowSafePoint, InvalidMaxTsUpdate};
use txn_types::TimeStamp;

/// The result of a storage operation.
pub type Result<T> = std::result::Result<T, Error>;

/// A rejected or failed storage operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An MVCC error: a lock, a conflict or another protocol violation, or unreadable data.
    #[error(transparent)]
    Mvcc(mvcc::Error),
    /// A region error or an engine failure.
    #[error(transparent)]
    Kv(kv::Error),
    /// Too many write bytes are pending, or too many reads are queued.
    #[error("scheduler is busy")]
    SchedTooBusy,
    /// The estimated wait in the read pool exceeds the request's busy threshold or deadline.
    #[error("read pool is busy: estimated wait of {} ms", estimated_wait.as_millis())]
    ReadPoolBusy {
        /// The estimated wait.
        estimated_wait: Duration,
    },
    /// Too many commands are queued, or flushes or compactions are too far behind. Nothing was
    /// written.
    #[error("scheduler is busy: {reason}")]
    FlowControl {
        /// The cause of the backlog.
        reason: &'static str,
        /// The suggested delay before a retry.
        backoff: Duration,
    },
    /// In-flight requests have exhausted the memory quota.
    #[error("memory quota exceeded, capacity: {capacity}")]
    MemoryQuotaExceeded {
        /// The configured quota in bytes.
        capacity: usize,
    },
    /// The store is shutting down. Nothing was written.
    #[error("TiKV is Closing")]
    Closed,
    /// The request's deadline passed before the work was done; nothing was written.
    #[error("Deadline is exceeded")]
    DeadlineExceeded,
    /// A timestamp is larger than any that PD can have allocated.
    #[error(transparent)]
    InvalidMaxTsUpdate(#[from] InvalidMaxTsUpdate),
    /// Versions that the request needs may have been garbage collected. Nothing was written.
    #[error(transparent)]
    BelowSafePoint(#[from] BelowSafePoint),
    /// The request's API version or key mode does not match the store's.
    #[error(transparent)]
    ApiVersion(#[from] api_version::Error),
    /// A request that needs a non-empty key has an empty one. Reads and writes of the empty key are
    /// valid.
    #[error("key must not be empty")]
    EmptyKey,
    /// A key exceeds `max-key-size`.
    #[error("max key size exceeded, size: {size}, limit: {limit}")]
    KeyTooLarge {
        /// Bytes of the key, encoded for transactions.
        size: usize,
        /// The configured limit.
        limit: usize,
    },
    /// A single value exceeds `max-write-size`.
    #[error("max value size exceeded, size: {size}, limit: {limit}")]
    ValueTooLarge {
        /// Bytes of the value.
        size: usize,
        /// The configured limit.
        limit: usize,
    },
    /// The total size of a request's writes exceeds the limit. Nothing was written.
    #[error("max write size exceeded, size: {size}, limit: {limit}")]
    WriteTooLarge {
        /// Bytes of all keys and values.
        size: usize,
        /// The configured limit.
        limit: usize,
    },
    /// The result of a read exceeds `max-read-size`.
    #[error("max read size exceeded, limit: {limit}: ask for fewer keys")]
    ReadTooLarge {
        /// The configured limit.
        limit: usize,
    },
    /// A timestamp that no transaction can have: zero or `u64::MAX`.
    #[error("invalid timestamp, {field}: {ts}")]
    InvalidTimestamp {
        /// The field of the request.
        field: &'static str,
        /// Its value.
        ts: TimeStamp,
    },
    /// A range has a start greater than its end, or lacks a required bound.
    #[error("invalid range, start: {start}, end: {end}: {reason}")]
    InvalidRange {
        /// Start key in hexadecimal.
        start: String,
        /// End key in hexadecimal.
        end: String,
        /// The reason why the range is invalid.
        reason: &'static str,
    },
    /// A raw request names a column family that does not exist.
    #[error("invalid cf name: {0}")]
    InvalidCf(String),
    /// A raw request names a column family in API V2, which has only one.
    #[error("cf is deprecated in API V2, cf name: {0}")]
    CfDeprecated(String),
    /// A write needs a timestamp from PD, or a synced `max_ts`, and it is unavailable.
    #[error("no timestamp for the write: {reason}")]
    MaxTimestampNotSynced {
        /// The reason why it is unavailable.
        reason: String,
    },
    /// A raw request uses a TTL on a store without TTL support.
    #[error("ttl is not enabled, but get put request with ttl")]
    TtlNotEnabled,
    /// The number of TTLs in a batch put is neither zero, one, nor the number of pairs.
    #[error("The length of ttls does not equal to the length of pairs")]
    TtlCountMismatch,
    /// The request contradicts itself.
    #[error("invalid request: {0}")]
    InvalidRequest(String),
    /// The request uses a feature that this server does not support.
    #[error("not supported: {0}")]
    Unsupported(String),
}

impl Error {
    /// Returns the error for a command that was dropped after it submitted its write.
    pub(crate) fn undetermined() -> Self {
        let reason = "the command was dropped after it submitted its write";
        Error::Kv(kv::region_error::undetermined_result(reason).into())
    }

    /// Returns whether a memory-only read failed because it needs disk I/O.
    pub(crate) fn is_not_in_memory(&self) -> bool {
        matches!(
            self,
            Error::Kv(kv::Error::Engine(engine_traits::Error::NotCached))
        )
    }

    /// Logs the error if it indicates corrupt data, which needs an operator whatever the client
    /// does with the response.
    pub(crate) fn log_corruption(&self, command: &'static str) {
        let cause = match self {
            Error::Mvcc(mvcc::Error::Corruption {
                cf: cf @ engine_traits::Cf::Lock,
                key,
                ..
            }) => return log_invalid_lock(command, *cf, key),
            Error::Mvcc(mvcc::Error::DefaultNotFound { .. }) => "long value missing",
            Error::Mvcc(mvcc::Error::Corruption { .. }) => "entry unreadable",
            Error::Mvcc(mvcc::Error::Inconsistent { .. }) => "records contradict each other",
            Error::Kv(kv::Error::Engine(engine_traits::Error::Corruption(_))) => "engine corrupted",
            Error::ApiVersion(
                api_version::Error::InvalidRawKey(_) | api_version::Error::InvalidRawValue(_),
            ) => "raw entry unreadable",
            _ => return,
        };
        tracing::error!(command, cause, "stored data is corrupt");
    }
}

/// Under API V1, TiKV and release 0.1.4 accept a raw put into the lock CF even if its key is an
/// encoded one. No reader can tell that value from a corrupt lock. So it fails every lock scan that
/// reaches it, and thereby blocks GC, until it is deleted.
fn log_invalid_lock(command: &'static str, cf: engine_traits::Cf, key: &[u8]) {
    tracing::error!(
        command,
        %cf,
        key = %logger::Redacted(key.escape_ascii()),
        "invalid lock in the lock column family blocks GC; if a raw put wrote it, \
         remove it with a raw delete in the same column family"
    );
}

impl From<mvcc::Error> for Error {
    fn from(error: mvcc::Error) -> Self {
        match error {
            mvcc::Error::Kv(error) => error.into(),
            error => Error::Mvcc(error),
        }
    }
}

impl From<kv::Error> for Error {
    fn from(error: kv::Error) -> Self {
        match error {
            kv::Error::Closed => Error::Closed,
            kv::Error::KeyIsLocked(lock) => Error::Mvcc(mvcc::Error::KeyIsLocked(lock)),
            kv::Error::DeadlineExceeded => Error::DeadlineExceeded,
            error => Error::Kv(error),
        }
    }
}

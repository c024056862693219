//! Crate root. The crate holds no state and never decides whether a lock blocks a request; `mvcc`
//! does.
#![doc = include_str!("../README.md")]

mod boundary;
mod error;
mod key;
mod key_range;
mod key_span;
mod last_change;
mod lock;
mod lock_value;
mod mutation;
mod range_set;
mod read_limit;
pub mod reserved;
mod scan;
pub mod split_keys;
mod timestamp;
mod write;

pub use boundary::{first_key_from, hull, user_keys_in};
pub use error::{Error, Result};
pub use key::{Key, TS_LEN};
pub use key_range::{KeyRange, successor};
pub use key_span::{KeySpan, bounds_of, span_above};
pub use last_change::LastChange;
pub use lock::{Lock, LockType};
pub use lock_value::{LockValue, SharedLocks};
pub use mutation::{Assertion, Mutation, MutationOp};
pub use range_set::{RangeSet, index_containing, overlapping};
pub use read_limit::{read_limit_of, set_read_limit};
pub use scan::{Direction, Scan, ScanParts, parts_of};
pub use timestamp::{TimeStamp, TsSet};
pub use write::{Protected, Write, WriteRef, WriteType};

/// Stores cache the timestamps of raw writes. A write that begins this long after PD has
/// allocated a timestamp gets a higher one.
pub const RAW_TS_AGE_MAX: std::time::Duration = std::time::Duration::from_millis(25);

/// Bytes of one value.
pub type Value = Vec<u8>;

/// Longest value that is kept inside a lock or write record; longer ones go to the default column
/// family. Both formats store the length in one byte.
pub(crate) const SHORT_VALUE_MAX_LEN: usize = 255;
const _: () = assert!(SHORT_VALUE_MAX_LEN == u8::MAX as usize);

/// Returns whether `value` is stored inline in the lock and write records.
#[must_use]
pub fn is_short_value(value: &[u8]) -> bool {
    value.len() <= SHORT_VALUE_MAX_LEN
}

//! Crate root: modules and re-exports. It holds no logic, and must never determine whether a
//! transaction commits: `storage` does that.
#![doc = include_str!("../README.md")]

mod conflict;
mod cursor;
mod error;
mod mvcc_info;
mod point_getter;
mod reader;
mod scanner;
mod statistics;
mod txn;
mod txn_entries;
mod view;

pub use conflict::{IsolationLevel, ReplicaRead, check_lock_conflict};
pub use error::{Error, PessimisticLockLoss, Result, WriteConflictReason};
pub use mvcc_info::{MvccInfo, Search, StartTsSearch, mvcc_info, mvcc_records};
pub use point_getter::PointGetter;
pub use reader::{ChangedKeys, OverlappedWrite, ScannedLocks, SnapshotReader, TxnCommitRecord};
pub use scanner::ranges::{RangesScanner, ScanRange};
pub use scanner::{Direction, KvPair, Row, Scanner, Step, Stop};
pub use statistics::{CfStatistics, Statistics};
pub use txn::{MvccTxn, PendingLock};
pub use txn_entries::{TxnEntries, is_raw_key, user_key_in};
pub use view::{ReadView, ValueEntry};

/// From this distance on, a client's read follows the last-change pointer of a record.
pub const POINTER_DISTANCE_MIN: u64 = crate::SEEK_BOUND;

/// Number of steps that a cursor takes before it seeks, and the distance from which a reader
/// follows the last-change pointer of a record instead of stepping.
///
/// A step costs a fraction of a microsecond, a seek several.
const SEEK_BOUND: u64 = 8;

/// Number of versions of one key that a backward scan steps over before it seeks.
const REVERSE_SEEK_BOUND: u64 = 16;
const _: () = assert!(
    SEEK_BOUND > 0 && REVERSE_SEEK_BOUND > 0,
    "a bound of zero would never step"
);

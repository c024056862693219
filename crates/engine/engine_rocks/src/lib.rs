//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod batch;
mod blobs;
mod config;
mod corruption;
mod database;
mod directory;
mod disk_full;
mod disk_usage;
mod encrypted;
mod engine;
mod error;
mod estimate;
mod external;
mod ffi;
mod filter;
mod iterator;
mod live_log;
mod lock_tombstones;
mod newer_entries;
mod options;
mod owned;
mod prefix;
mod pressure;
mod range_tombstones;
mod read_errors;
mod reads;
mod records;
mod snapshot_cache;
mod sst_index;
mod sst_properties;
mod sst_totals;
mod thread_counters;
mod tombstones;
mod verify;
mod wal_bypass;
mod wal_recovery;

pub use batch::RocksWriteBatch;
pub use config::{CfConfig, Config};
pub use database::{BlockCache, Role};
pub use engine::{RocksEngine, RocksSnapshot};
pub use iterator::RocksIterator;
pub use verify::{LiveFile, verify_database};

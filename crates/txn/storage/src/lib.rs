//! Crate root: modules and re-exports. It must never hold logic.
#![doc = include_str!("../README.md")]

mod api;
mod client_scanner;
mod config;
mod deadline;
mod destroy_range;
mod error;
mod flow_control;
mod get;
mod get_runs;
mod leaders;
mod limits;
mod log_restore;
mod memory;
mod memory_locks;
pub mod metrics;
mod mvcc_debug;
mod own_thread;
mod pipelined;
mod range_budget;
mod range_deletion;
mod range_reads;
mod raw;
mod read_index;
mod read_pool;
mod reads;
mod split_keys;
mod statistics;
mod storage;
mod stored_ranges;
mod thread_metrics;
mod transactional_spans;
mod txn;

pub use config::{ActionOnInvalidUpdate, Config, ConfigProblem, FlowControlConfig, MaxTsConfig};
pub use destroy_range::RawKeys;
pub use error::{Error, Result};
pub use flow_control::FlowControl;
pub use get::{GetCommand, RawGetCommand};
pub use get_runs::{Readiness, RunConsumer};
pub use memory::MemoryQuota;
pub use range_reads::turns::{Next, PlanCost, Thread, TurnConsumer};
pub use range_reads::{Caching, RangeOptions};
pub use raw::{
    CasRequest, CasResult, CausalTs, Checksum, RawKvPair, RawScanRequest, TsoSource, expiry_filter,
};
pub use reads::{ScanOptions, ScanRows};
pub use storage::Storage;
pub use stored_ranges::destroyed_ranges;
pub use txn::command::TxnCommand;
pub use txn::commands::{
    AcquirePessimisticLock, BatchRollback, CheckSecondaryLocks, CheckTxnStatus, Cleanup,
    CleanupResult, Commit, Flashback, Flush, KeyLocked, PessimisticLocked, PessimisticRollback,
    PrepareFlashback, Prewrite, PrewriteResult, ResolveLock, SecondaryLocksStatus, TxnHeartBeat,
    TxnStatus,
};
pub use txn::ingest_gate::{IngestGate, IngestGatePass};
pub use txn::scheduler::Scheduler;

//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod applied_index;
mod apply;
mod command;
mod config;
mod epoch;
mod error;
mod log;
pub mod members;
mod meta;
mod observer;
pub mod old_copy;
mod output;
mod peer;
mod protocol;
mod raft_logger;
mod rejections;
pub mod round;
mod snapshot;
mod staged;
pub mod states;
mod store;
mod tasks;
mod term_history;
mod unapplied_puts;

pub use applied_index::SharedAppliedIndex;
pub use apply::{Applied, ApplyTask, Applying};
pub use command::{
    AdminCommand, Done, FollowerRead, IngestCommand, ReadCommand, ReadReply, ReadView, Rejection,
    Reply, RequestContext, WriteCommand,
};
pub use config::Config;
pub use error::{Error, Result};
pub use meta::{
    ClockJumpHook, MergeHook, ReadLockChecker, SpaceMeasurement, StalePeerCheck, StallReport,
    StoreHooks, StoreMeta, TermRenewalHook, shard_of,
};
pub use observer::{AppliedCommand, ApplyObserver};
pub use output::{Event, Output};
pub use peer::{
    ConsistencyReply, ConsistencyReport, LeaderProgress, MemberStatus, Peer, PeerStatus,
    ReplicaProgress, ReplicaReport, SharedLease, StoreContext, TakeLocks,
};
pub use protocol::store_version;
pub use snapshot::{MadeSnapshot, MakeSnapshot, Restore, Restored, SnapshotFiles};
pub use staged::{SstId, StagedSsts, TempFile};
pub use store::{MergeTask, NewPeer, Offload, RecoveryStep, Store, Work};
pub use tasks::{LogWrite, RegionHasher, Task, TaskKind, TaskResult};
pub use unapplied_puts::{PutVisitor, visit_unapplied_puts};

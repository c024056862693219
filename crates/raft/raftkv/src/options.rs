//! The optional settings of a [`RaftEngine`](crate::RaftEngine): its threads and its hooks.

use std::sync::Arc;
use std::time::Duration;

use concurrency_manager::ConcurrencyManager;
use data_files::DataFiles;
use engine_traits::KvEngine;
use raftstore::{ApplyObserver, MergeHook, RegionHasher, StagedSsts};

/// The threads of a store besides its Raft threads, of which there is one per shard of the
/// [`Inbox`](crate::Inbox).
///
/// The defaults suit a small machine: the Raft thread writes its log and applies small batches
/// itself, for as long as the disk is fast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pools {
    /// The threads that write and sync the Raft log. With 0, the Raft threads do that. Default 0.
    pub log_writers: usize,
    /// The threads that apply all committed entries. With 0, the Raft threads apply small batches,
    /// and 2 threads the large ones. Default 0.
    pub appliers: usize,
    /// The threads that generate snapshots, and as many that restore them. Default 1.
    pub snapshot_workers: usize,
}

impl Default for Pools {
    fn default() -> Self {
        Pools {
            log_writers: 0,
            appliers: 0,
            snapshot_workers: 1,
        }
    }
}

/// The options of [`RaftEngine::start_with`](crate::RaftEngine::start_with).
pub struct Options<E: KvEngine> {
    /// The sizes of the thread pools.
    pub pools: Pools,
    /// A Raft thread does the work of the pools itself while its rounds take at most this long.
    /// With zero, the default, it always uses them.
    pub inline_round_max: Duration,
    /// Hashes a replica for a consistency check. By default all of its data counts.
    pub hasher: Option<RegionHasher<E::Snapshot>>,
    /// Receives the commands that the regions apply.
    pub observer: Option<Arc<dyn ApplyObserver>>,
    /// The `max_ts` and the memory locks of the transaction layer. A store that runs transactions
    /// needs them for follower reads and for the resolved timestamp.
    pub concurrency: Option<ConcurrencyManager>,
    /// Runs before the store writes the state of a merge.
    pub merge_hook: Option<MergeHook>,
    /// The directory of the SSTs that clients stage. Without it the store cannot ingest.
    pub staged_ssts: Option<Arc<StagedSsts>>,
    /// Checks all invariants after every round, which is too slow for anything but tests.
    pub checks_invariants: bool,
    /// Opens the snapshot files. Without it, they have the keys that a node has lent, if any.
    pub data_files: Option<DataFiles>,
}

impl<E: KvEngine> Default for Options<E> {
    fn default() -> Self {
        Options {
            pools: Pools::default(),
            inline_round_max: Duration::ZERO,
            hasher: None,
            observer: None,
            concurrency: None,
            merge_hook: None,
            staged_ssts: None,
            checks_invariants: false,
            data_files: None,
        }
    }
}

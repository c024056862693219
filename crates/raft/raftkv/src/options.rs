//! What a [`RaftEngine`](crate::RaftEngine) starts with: its disks, its threads and its hooks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use concurrency_manager::ConcurrencyManager;
use data_files::DataFiles;
use engine_traits::KvEngine;
use kv::OnFatal;
use raftstore::{Config, MergeHook, RegionHasher, StagedSsts};

use crate::environment::{SplitIds, Transport};
use crate::inbox::Inbox;
use crate::split_check::SplitConfig;

/// The arguments of [`RaftEngine::start`](crate::RaftEngine::start).
pub struct Options<E: KvEngine, L> {
    /// The store's id.
    pub store_id: u64,
    /// The KV engine, which holds the data and the states of the store's regions.
    pub engine: E,
    /// The Raft logs.
    pub log: L,
    /// The Raft configuration of the regions.
    pub config: Config,
    /// Limit on the total bytes of writes in flight. Further writes are rejected with
    /// `ServerIsBusy`.
    pub max_pending_bytes: usize,
    /// Receives messages from other stores.
    pub inbox: Inbox,
    /// Sends messages to other stores.
    pub transport: Arc<dyn Transport>,
    /// Allocates the ids of regions created by splits.
    pub split_ids: Arc<dyn SplitIds>,
    /// The thresholds for automatic splits.
    pub split: SplitConfig,
    /// Directory for incoming and outgoing snapshots. The engine needs it exclusively, and it must
    /// be on the same file system as the data.
    pub snapshots: PathBuf,
    /// Opens the snapshot files.
    pub data_files: DataFiles,
    /// Called after a disk failure. The process must then exit.
    pub on_fatal: OnFatal,
    /// The sizes of the thread pools.
    pub pools: Pools,
    /// A Raft thread does the work of the pools itself while its rounds take at most this long.
    /// With zero, it always uses them.
    pub inline_round_max: Duration,
    /// The parts of a server that the regions call.
    pub hooks: Hooks<E>,
    /// Checks all invariants after every round, which is too slow for anything but tests.
    pub checks_invariants: bool,
}

/// The threads of a store besides its Raft threads, of which there is one per shard of the
/// [`Inbox`].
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

/// The parts of a server that its regions call. By default there are none.
pub struct Hooks<E: KvEngine> {
    /// Hashes a replica for a consistency check. Without it, all of the replica's data counts.
    pub hasher: Option<RegionHasher<E::Snapshot>>,
    /// The `max_ts` and the memory locks of the transaction layer. A store that runs transactions
    /// needs them for follower reads and for the resolved timestamp.
    pub concurrency: Option<ConcurrencyManager>,
    /// Runs before the store writes the state of a merge.
    pub merge: Option<MergeHook>,
    /// The directory of the SSTs that clients stage. Without it the store cannot ingest.
    pub staged_ssts: Option<Arc<StagedSsts>>,
}

impl<E: KvEngine> Default for Hooks<E> {
    fn default() -> Self {
        Hooks {
            hasher: None,
            concurrency: None,
            merge: None,
            staged_ssts: None,
        }
    }
}

//! The blocking work of a store, as tasks that any thread can run.
//!
//! A store with [workers](crate::Store::enable_workers) passes them to its caller. Otherwise it
//! runs the same tasks itself.

mod corrupt_files;
mod delete_entries;
mod destroy;
mod hash;
mod log_write;

use std::ops::Range;

use engine_traits::KvEngine;
use kvproto_messages::eraftpb::Entry;
use kvproto_messages::metapb::Region;
use raft_log_engine::RaftLog;

use crate::Result;
pub(crate) use corrupt_files::DeleteCorruptFiles;
pub(crate) use delete_entries::{EntryDeletion, FirstIndexes};
pub(crate) use destroy::{Destroy, destroy_all};
pub use hash::RegionHasher;
pub(crate) use hash::{ComputeHash, hash_all_data};
pub use log_write::LogWrite;
pub(crate) use log_write::write_log;

/// The kinds of tasks. Each kind should have its own thread, so that it delays no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskKind {
    /// Reads entries for a follower that catches up.
    Fetch,
    /// Deletes compacted entries or destroyed replicas.
    Delete,
    /// Reads a whole region for a consistency check.
    Hash,
    /// Deletes corrupt SSTs, which may wait for compactions.
    Heal,
}

/// Blocking work, whose result must be passed to [`Store::task_done`](crate::Store::task_done).
pub struct Task<E: KvEngine>(pub(crate) Job<E>);

pub(crate) enum Job<E: KvEngine> {
    Fetch(Fetch),
    DeleteEntries(EntryDeletion),
    Destroy(Vec<Destroy>),
    Hash(ComputeHash<E>),
    DeleteCorruptFiles(DeleteCorruptFiles),
}

/// The entries that a leader needs for a follower.
#[derive(Debug)]
pub(crate) struct Fetch {
    pub(crate) region_id: u64,
    pub(crate) follower: u64,
    /// The leader's term.
    pub(crate) term: u64,
    pub(crate) indexes: Range<u64>,
    pub(crate) max_bytes: u64,
}

/// The result of a [`Task`].
pub struct TaskResult(pub(crate) JobResult);

/// A job that is not done has hit a full disk, and is repeated later.
pub(crate) enum JobResult {
    Fetched(Fetch, raft_log_engine::Result<Vec<Entry>>),
    EntriesDeleted {
        firsts: FirstIndexes,
        is_done: bool,
    },
    Destroyed {
        replicas: Vec<Destroy>,
        is_done: bool,
    },
    Hashed {
        region_id: u64,
        index: u64,
        hash: Option<u32>,
    },
    CorruptFilesDeleted,
}

impl<E: KvEngine> Task<E> {
    /// Returns the kind of the task.
    pub fn kind(&self) -> TaskKind {
        match self.0 {
            Job::Fetch(_) => TaskKind::Fetch,
            Job::DeleteEntries(_) | Job::Destroy(_) => TaskKind::Delete,
            Job::Hash(_) => TaskKind::Hash,
            Job::DeleteCorruptFiles(_) => TaskKind::Heal,
        }
    }

    /// Returns the regions whose data the task deletes.
    pub fn deleted_regions(&self) -> Vec<&Region> {
        match &self.0 {
            Job::Destroy(replicas) => replicas.iter().filter_map(Destroy::data).collect(),
            Job::Fetch(_) | Job::DeleteEntries(_) | Job::Hash(_) | Job::DeleteCorruptFiles(_) => {
                Vec::new()
            }
        }
    }

    /// Runs the task on the store's engine and log.
    ///
    /// # Errors
    ///
    /// Fails if a write fails for another reason than a full disk. The process must then exit.
    pub fn run(self, engine: &E, log: &impl RaftLog) -> Result<TaskResult> {
        Ok(TaskResult(match self.0 {
            Job::Fetch(fetch) => {
                let entries = log.entries(fetch.region_id, fetch.indexes.clone(), fetch.max_bytes);
                JobResult::Fetched(fetch, entries)
            }
            Job::DeleteEntries(deletion) => {
                let is_done = unless_full(deletion.run(engine, log))?;
                let firsts = deletion.firsts();
                JobResult::EntriesDeleted { firsts, is_done }
            }
            Job::Destroy(replicas) => {
                let is_done = unless_full(destroy_all(&replicas, engine, log))?;
                JobResult::Destroyed { replicas, is_done }
            }
            Job::Hash(compute) => compute.run(),
            Job::DeleteCorruptFiles(deletion) => deletion.run(engine),
        }))
    }
}

/// Turns the error of a full disk into `false`.
pub(crate) fn unless_full(written: Result<()>) -> Result<bool> {
    match written {
        Err(error) if error.is_disk_full() => Ok(false),
        written => written.map(|()| true),
    }
}

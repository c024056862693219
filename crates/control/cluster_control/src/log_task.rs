//! The task of a log backup in PD's etcd store: its keys and its GC barriers, as BR names them.

use std::time::Duration;

use txn_types::{KeyRange, TimeStamp};

const PREFIX: &str = "/tidb/br-stream";

/// The GC barrier of the advancer of the global checkpoint: TiDB or PD.
pub const ADVANCER_BARRIER: &str = "log-backup-coordinator";
/// How long that barrier and those of a pause last.
pub const LONG_BARRIER_TTL: Duration = Duration::from_secs(24 * 60 * 60);

const STORE_BARRIER_PREFIX: &str = "backup-stream-";
const PAUSE_GUARD_SUFFIX: &str = "-pause-guard";

/// Returns whether `id` is that of a GC barrier that a store sets for any task.
#[must_use]
pub fn is_barrier_of_store(id: &str) -> bool {
    id.starts_with(STORE_BARRIER_PREFIX) || id.ends_with(PAUSE_GUARD_SUFFIX)
}

/// Returns the store of such a barrier.
#[must_use]
pub fn store_of_barrier(id: &str) -> Option<u64> {
    let (_, store_id) = id.trim_end_matches(PAUSE_GUARD_SUFFIX).rsplit_once('-')?;
    store_id.parse().ok()
}

fn below(directory: &str) -> KeyRange {
    KeyRange::with_prefix(format!("{PREFIX}/{directory}/").as_bytes())
}

/// Returns the keys whose values are a `StreamBackupTaskInfo`. A cluster has at most one.
#[must_use]
pub fn all_tasks() -> KeyRange {
    below("info")
}

/// Returns the keys of the election among TiDB's advancers.
#[must_use]
pub fn advancer_election() -> KeyRange {
    KeyRange::with_prefix(format!("{PREFIX}/owner").as_bytes())
}

/// Returns the keys of the commands that change the task now, or want to. Each ends in an encoded
/// timestamp.
#[must_use]
pub fn command_locks() -> KeyRange {
    KeyRange::with_prefix(b"/tikv-server/log-base/.lock/")
}

/// Encodes a checkpoint for a key of the task.
#[must_use]
pub fn encode_checkpoint(ts: TimeStamp) -> Vec<u8> {
    ts.into_inner().to_be_bytes().to_vec()
}

/// Returns the global checkpoint of a task, from the value of its key if that exists.
#[must_use]
pub fn decode_checkpoint(value: Option<&[u8]>, start_ts: u64) -> TimeStamp {
    let stored = value.and_then(|value| value.try_into().ok());

    // An earlier task of the same name may have left an older value.
    TimeStamp::new(stored.map_or(0, u64::from_be_bytes).max(start_ts))
}

/// The name of a task, from which its keys follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskName(pub String);

impl TaskName {
    fn key(&self, directory: &str, suffix: &str) -> Vec<u8> {
        format!("{PREFIX}/{directory}/{}{suffix}", self.0).into_bytes()
    }

    /// Returns the key of the task's description.
    #[must_use]
    pub fn info(&self) -> Vec<u8> {
        self.key("info", "")
    }

    /// Returns the keys of its ranges. Each ends in a start key, and has the end key as its value.
    #[must_use]
    pub fn ranges(&self) -> KeyRange {
        KeyRange::with_prefix(&self.key("ranges", "/"))
    }

    /// Decodes a pair of [`ranges`](Self::ranges) into user keys.
    #[must_use]
    pub fn range_of(&self, key: &[u8], value: &[u8]) -> KeyRange {
        let start = key.strip_prefix(&self.ranges().start[..]);
        KeyRange::new(start.unwrap_or_default(), value)
    }

    /// Returns the key that exists while the task is paused.
    #[must_use]
    pub fn pause(&self) -> Vec<u8> {
        self.key("pause", "")
    }

    /// Returns the keys whose values are a `StreamBackupError`. Each ends in a store id.
    #[must_use]
    pub fn last_errors(&self) -> KeyRange {
        KeyRange::with_prefix(&self.key("last-error", "/"))
    }

    /// Returns the one of them for a store.
    #[must_use]
    pub fn last_error(&self, store_id: u64) -> Vec<u8> {
        self.key("last-error", &format!("/{store_id}"))
    }

    /// Returns the key of the global checkpoint.
    #[must_use]
    pub fn global_checkpoint(&self) -> Vec<u8> {
        self.key("checkpoint", "/central_global")
    }

    /// Returns the key with the timestamp of the latest base backup, or 0 if no base can restore
    /// the present. BR does not know it.
    #[must_use]
    pub fn latest_base(&self) -> Vec<u8> {
        format!("/tikv-server/log-base/{}", self.0).into_bytes()
    }

    /// Returns the key with the intervals of its bases and of their retention.
    #[must_use]
    pub fn schedule(&self) -> Vec<u8> {
        [&self.latest_base()[..], b"/schedule"].concat()
    }

    /// Returns the key with the jumps of the cluster's time, which its retention does not count.
    #[must_use]
    pub fn clock_jumps(&self) -> Vec<u8> {
        [&self.latest_base()[..], b"/clock-jumps"].concat()
    }

    /// Returns the key that says what is wrong with the stored log, if anything is.
    #[must_use]
    pub fn problem(&self) -> Vec<u8> {
        [&self.latest_base()[..], b"/problem"].concat()
    }

    /// Returns the keys of the global checkpoints that the stores have written to the storage.
    #[must_use]
    pub fn storage_checkpoints(&self) -> KeyRange {
        KeyRange::with_prefix(&self.key("storage-checkpoint", "/"))
    }

    /// Returns the one of them for a store.
    #[must_use]
    pub fn storage_checkpoint(&self, store_id: u64) -> Vec<u8> {
        self.key("storage-checkpoint", &format!("/{store_id}"))
    }

    /// Returns the id of the barrier that a store holds while it records.
    #[must_use]
    pub fn store_barrier(&self, store_id: u64) -> String {
        format!("{STORE_BARRIER_PREFIX}{}-{store_id}", self.0)
    }

    /// Returns the id of the barrier that a store sets when it pauses the task after an error.
    #[must_use]
    pub fn pause_guard(&self, store_id: u64) -> String {
        format!("{}-{store_id}{PAUSE_GUARD_SUFFIX}", self.0)
    }

    /// Returns the id of the barrier that a tool sets when it pauses the task.
    #[must_use]
    pub fn pause_barrier(&self) -> String {
        format!("{}_pause_safepoint", self.0)
    }
}

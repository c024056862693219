//! The writer task: group commit.
//!
//! 1. The writer takes the queued writes, builds one engine batch and writes it with one sync.
//! 2. Meanwhile further writes collect in the queue and form the next group: the slower the disk,
//!    the larger the groups. There is no timer, and a single write never waits for others.
//! 3. No write is acknowledged before the sync has returned.
//! 4. If the write or its sync fails, the disk contents are unknown, and a later successful sync
//!    would prove nothing. The writer therefore stops accepting writes, reports an undetermined
//!    result, and calls `on_fatal`, which ends the process.
//! 5. A full disk is different. The engine rejects every write until there is free space, and
//!    before it accepts the next one it flushes its memtables and starts a new WAL file. Nothing
//!    depends on the rejected write, so the writer continues. The rejected group is not in effect,
//!    but a crash before the new WAL file exists may restore all of it from the old one. An engine
//!    that cannot resume despite free space returns another error, which is case 4.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine_traits::{Cf, KvEngine, WriteBatch, WriteOptions};
use futures::channel::oneshot;
use keys::DATA_PREFIX;
use runtime::Clock;

use super::flashback::{Change, Flashback};
use super::queue::{PendingWrite, Queue};
use crate::in_memory_locks::RegionLocks;
use crate::space::{Deleted, DestroyQueue, overtaken_by_put};
use crate::{Error, Modify, metrics, region_error};

/// Called once, with the reason, when durability is lost. In production it aborts the process,
/// because continuing would serve a state that a restart may not restore.
pub type OnFatal = Arc<dyn Fn(&str) + Send + Sync>;

/// Counters of the writer.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) writes: AtomicU64,
    pub(crate) groups: AtomicU64,
    pub(crate) expired: AtomicU64,
}

pub(crate) struct Writer<E> {
    pub(crate) engine: E,
    pub(crate) queue: WriterQueue,
    pub(crate) flashback: Arc<Flashback>,
    /// Stopped while the region is in flashback.
    pub(crate) memory_locks: RegionLocks,
    /// Receives the deleted ranges.
    pub(crate) destroy: Arc<DestroyQueue>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) clock: Clock,
    pub(crate) max_group_bytes: usize,
    pub(crate) on_fatal: OnFatal,
    /// Dropped with the writer, after its queue, to signal that the writer has stopped.
    pub(crate) _stopped: oneshot::Sender<()>,
}

/// The writer's end of the queue. It abandons the queue when the writer finishes or its runtime
/// stops, so that no write waits forever.
pub(crate) struct WriterQueue(pub(crate) Arc<Queue>);

impl Drop for WriterQueue {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

impl<E: KvEngine> Writer<E> {
    pub(crate) async fn run(self) {
        let queue = &self.queue.0;
        let mut full = false;
        while let Some(group) = poll_fn(|cx| queue.poll_take(cx, self.max_group_bytes)).await {
            let bytes = group.iter().map(|write| write.bytes).sum();
            let result = self.write_group(group);
            queue.release(bytes);
            match result {
                Ok(()) => {
                    if full {
                        self.destroy.set_out_of_space(false);
                    }
                    full = false;
                }
                Err(error @ engine_traits::Error::NoSpace(_)) => {
                    if !full {
                        tracing::warn!(error = %error, "failed to write, disk full");
                        self.destroy.set_out_of_space(true);
                    }
                    full = true;
                }
                Err(error) => {
                    queue.abandon();
                    let reason = format!("a synced write to the engine failed: {error}");
                    tracing::error!(error = %error, "synced write failed, durability is lost");
                    (self.on_fatal)(&reason);
                    break;
                }
            }
        }
    }

    fn write_group(&self, group: Vec<PendingWrite>) -> engine_traits::Result<()> {
        let group = self.still_valid(group)?;
        if group.is_empty() {
            return Ok(());
        }
        let mut batch = self.engine.write_batch();
        let mut scratch = (Vec::new(), Vec::new());
        for modify in group.iter().flat_map(|write| &write.modifies) {
            add_to_batch(&mut batch, modify, &mut scratch);
        }
        // The size of a deleted range can only be measured before the write.
        let modifies = group.iter().flat_map(|write| &write.modifies);
        let deleted: Vec<_> = modifies
            .filter_map(|modify| Deleted::by(&self.engine, modify))
            .collect();
        let result = self.commit(batch);
        if result.is_ok() {
            self.counters.groups.fetch_add(1, Ordering::Relaxed);
            metrics::WAL_SYNCS.inc();
            self.counters
                .writes
                .fetch_add(group.len() as u64, Ordering::Relaxed);
            for range in deleted {
                self.destroy.deleted(range);
            }
        }
        let response = result.as_ref().copied().map_err(|error| self.failed(error));
        for write in group {
            write.finish(response.clone());
        }
        result
    }

    /// Fails the writes that have expired or that the current flashback state rejects, applies
    /// state changes, and returns the remaining writes.
    fn still_valid(&self, group: Vec<PendingWrite>) -> engine_traits::Result<Vec<PendingWrite>> {
        let now = self.clock.now();
        let mut valid = Vec::with_capacity(group.len());
        for write in group {
            if let Some(change) = write.change {
                self.change_state(write, change)?;
            } else if write.deadline.is_some_and(|deadline| deadline <= now) {
                self.counters.expired.fetch_add(1, Ordering::Relaxed);
                write.finish(Err(Error::DeadlineExceeded));
            } else if let Err(error) = self.flashback.check_write(write.passage) {
                write.finish(Err(error));
            } else if would_destroy_new_key(&write, &valid) {
                write.finish(Err(overtaken_by_put()));
            } else {
                valid.push(write);
            }
        }
        Ok(valid)
    }

    fn change_state(&self, write: PendingWrite, change: Change) -> engine_traits::Result<()> {
        match self.flashback.check_change(change) {
            Ok(true) => {}
            unchanged => {
                write.finish(unchanged.map(drop));
                return Ok(());
            }
        }
        let (key, state) = self.flashback.stored(change)?;
        let mut batch = self.engine.write_batch();
        batch.put(Cf::Raft, &key, &state);
        let before = self.flashback.start_ts();
        if let Change::Begin(_) = change {
            // Stop the locks first: a lock taken after this would have to be rolled back.
            self.memory_locks.begin_flashback();
            self.flashback.set_after(change);
        }
        let result = self.commit(batch);
        let response = result.as_ref().copied().map_err(|error| self.failed(error));
        match (change, &result) {
            (Change::Begin(_), Ok(())) => {}
            (Change::Begin(_), Err(_)) => self.flashback.set(before),
            (Change::Finish(_), Ok(())) => self.flashback.set_after(change),
            (Change::Finish(_), Err(_)) => {}
        }
        if self.flashback.start_ts().is_zero() {
            self.memory_locks.thaw();
        }
        write.finish(response);
        result
    }

    /// Returns the error for the writes that the engine failed with `error`. If their outcome is
    /// unknown, the queue is abandoned first, so that no command can proceed once the callers see
    /// the error.
    fn failed(&self, error: &engine_traits::Error) -> Error {
        let response = region_error::undetermined_result(&error.to_string());
        if let engine_traits::Error::NoSpace(_) = error {
            return Error::NotInEffect(Box::new(response));
        }
        self.queue.0.close();
        response.into()
    }

    fn commit(&self, batch: E::WriteBatch) -> engine_traits::Result<()> {
        fail::fail_point!("local_engine_before_sync", |_| Err(
            engine_traits::Error::Io("injected before the sync".into())
        ));
        self.engine.write(batch, &WriteOptions::SYNCED)?;
        fail::fail_point!("local_engine_after_sync", |_| Err(
            engine_traits::Error::Io("injected after the sync".into())
        ));
        Ok(())
    }
}

/// Returns whether `write` is a watched destruction that a put has overtaken. This task writes all
/// puts, so such a put is either written already or `earlier` in the same group.
fn would_destroy_new_key(write: &PendingWrite, earlier: &[PendingWrite]) -> bool {
    let Some(watch) = &write.watch else {
        return false;
    };

    let mut modifies = earlier.iter().flat_map(|write| &write.modifies);
    let is_watched_put = |modify: &Modify| match modify {
        Modify::Put(_, key, _) => watch.covers(&keys::data_key(key.as_encoded())),
        Modify::Delete(..) | Modify::DeleteRange(..) => false,
    };

    watch.has_put() || modifies.any(is_watched_put)
}

fn add_to_batch(
    batch: &mut impl WriteBatch,
    modify: &Modify,
    (first, second): &mut (Vec<u8>, Vec<u8>),
) {
    match modify {
        Modify::Put(cf, key, value) => {
            set_data_key(first, key.as_encoded());
            batch.put(*cf, first, value);
        }
        Modify::Delete(cf, key) => {
            set_data_key(first, key.as_encoded());
            batch.delete(*cf, first);
        }
        Modify::DeleteRange(cf, start, end) => {
            set_data_key(first, start.as_encoded());
            set_data_key(second, end.as_encoded());
            if end.as_encoded().is_empty() {
                second.clear();
                second.extend_from_slice(keys::DATA_MAX_KEY);
            }
            batch.delete_range(*cf, first, second);
        }
    }
}

fn set_data_key(out: &mut Vec<u8>, key: &[u8]) {
    out.clear();
    out.push(DATA_PREFIX);
    out.extend_from_slice(key);
}

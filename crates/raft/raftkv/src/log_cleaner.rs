//! The log cleaner: deletes compacted entries and destroyed replicas, and frees their disk space.
//!
//! The log engine frees files only above its purge threshold. So when the store has become idle or
//! its disk is almost full, the cleaner rewrites the remaining entries, if those are few.
//! If the log takes more space than is left for new data, all regions compact their logs first.

use std::sync::Arc;
use std::time::Duration;

use engine_traits::{Cf, KvEngine};
use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use futures::channel::oneshot;
use kv::Modify;
use kv::space::{Deleted, DestroyQueue};
use kvproto::metapb::Region;
use raft_log_engine::RaftLog;
use raftstore::{Result, StoreMeta, Task};
use runtime::{Clock, Instant};
use txn_types::Key;

use crate::results::{Finished, Results};

/// The minimum interval between two purges. The log engine rewrites the entries of a region that it
/// has named a few times in vain, so the region must have time to compact them.
const PURGE_INTERVAL: Duration = Duration::from_millis(500);

/// Logs with more live data are not rewritten.
const REWRITTEN_BYTES_MAX: u64 = 64 << 20;
/// So much is rewritten however little space seems to be free.
const REWRITTEN_BYTES_MIN: u64 = 1 << 20;

/// A smaller log is not worth the snapshots that its compaction may cause, even on a full disk.
const SMALL_LOG_BYTES: u64 = 16 << 20;
/// The space of an entry or a Raft state besides its data.
const RECORD_BYTES: u64 = 64;

/// A store is idle after this many log GC intervals that each appended at most these bytes. By
/// then its last entries have been compacted and deleted.
const IDLE_INTERVALS: u32 = 3;
const IDLE_BYTES_MAX: u64 = 16 << 10;

/// An idle store frees space only if it has appended this much since it last did.
const WORTH_BYTES: u64 = 1 << 20;

pub(crate) enum Chore<E: KvEngine> {
    /// A task of this shard.
    Task(usize, Task<E>),
    /// A shard has run log GC, after it has appended these bytes. The flag marks the regular
    /// interval of the first shard.
    Purge(u64, bool),
    /// Frees all space that can be freed. The callers wait until their senders are dropped.
    Shrink(Vec<oneshot::Sender<()>>),
}

pub(crate) struct LogCleaner<E: KvEngine, L> {
    pub(crate) engine: E,
    pub(crate) log: L,
    pub(crate) meta: Arc<StoreMeta>,
    pub(crate) results: Results<E>,
    pub(crate) destroy: Arc<DestroyQueue>,
    pub(crate) clock: Clock,
}

/// Returns the ranges that are worth a compaction once the data of `region` is deleted. It must be
/// called before the deletion, because a deleted range has no size.
pub(crate) fn ranges_to_compact(engine: &impl KvEngine, region: &Region) -> Vec<Deleted> {
    let start = Key::from_encoded_slice(region.get_start_key());
    let end = Key::from_encoded_slice(region.get_end_key());

    let deletions = Cf::DATA.map(|cf| Modify::DeleteRange(cf, start.clone(), end.clone()));
    deletions
        .iter()
        .filter_map(|deletion| Deleted::by(engine, deletion))
        .collect()
}

/// Detects that a store has become idle.
#[derive(Default)]
struct Activity {
    in_interval: u64,
    since_shrink: u64,
    idle_intervals: u32,
}

impl Activity {
    /// Returns whether the store should free space now.
    fn record(&mut self, appended: u64, ends_interval: bool) -> bool {
        self.in_interval += appended;
        self.since_shrink += appended;
        if !ends_interval {
            return false;
        }
        self.idle_intervals = match std::mem::take(&mut self.in_interval) <= IDLE_BYTES_MAX {
            true => self.idle_intervals.saturating_add(1),
            false => 0,
        };
        let is_due = self.idle_intervals >= IDLE_INTERVALS && self.since_shrink >= WORTH_BYTES;
        if is_due {
            self.since_shrink = 0;
        }
        is_due
    }
}

impl<E: KvEngine, L: RaftLog> LogCleaner<E, L> {
    pub(crate) async fn run(self, mut chores: UnboundedReceiver<Chore<E>>) {
        let (mut activity, mut purged) = (Activity::default(), None);
        while let Some(chore) = chores.next().await
            && !self.results.is_closed()
        {
            let done = match chore {
                Chore::Task(shard, task) => self.run_task(shard, task),
                Chore::Shrink(_callers) => self.shrink(),
                Chore::Purge(appended, ends_interval)
                    if activity.record(appended, ends_interval) =>
                {
                    // The WAL of the KV engine has the same data until the memtables are flushed.
                    self.destroy.flush();
                    self.shrink()
                }
                Chore::Purge(..) => self.purge(&mut purged),
            };
            // Freeing space needs a write, which fails on a full disk. The next chore retries.
            if let Err(error) = done
                && !error.is_disk_full()
            {
                return self.results.fail(&error);
            }
        }
    }

    fn run_task(&self, shard: usize, task: Task<E>) -> Result<()> {
        let regions = task.deleted_regions().into_iter();
        let large: Vec<_> = regions
            .flat_map(|region| ranges_to_compact(&self.engine, region))
            .collect();

        let result = task.run(&self.engine, &self.log)?;
        self.results.push(shard, Finished::Task(result));
        large.into_iter().for_each(|it| self.destroy.deleted(it));
        Ok(())
    }

    fn purge(&self, last: &mut Option<Instant>) -> Result<()> {
        if last.is_some_and(|last| self.clock.now() < last + PURGE_INTERVAL) {
            return Ok(());
        }

        let too_old = if self.is_short_of_space() {
            self.reclaim_urgently()?
        } else {
            self.log.reclaim()?
        };
        *last = Some(self.clock.now());
        for shard in 0..self.results.shards() {
            let own = too_old
                .iter()
                .filter(|id| self.results.shard_of(**id) == shard);
            let own: Vec<u64> = own.copied().collect();
            if !own.is_empty() {
                self.results.push(shard, Finished::LogsTooOld(own));
            }
        }
        Ok(())
    }

    /// Returns whether the log takes more space than clients may still fill.
    fn is_short_of_space(&self) -> bool {
        self.log.disk_usage() > self.meta.disk_headroom().max(SMALL_LOG_BYTES)
    }

    /// Frees space regardless of the purge threshold. Returns the regions that must compact their
    /// logs to free more.
    fn reclaim_urgently(&self) -> Result<Vec<u64>> {
        self.shrink()?;
        if !self.is_short_of_space() {
            return Ok(Vec::new());
        }

        // The files before the oldest live entry can go without a rewrite of the whole log. The
        // regions must compact even if that fails for lack of space.
        match self.log.reclaim() {
            Ok(_) | Err(raft_log_engine::Error::Full(_)) => {}
            Err(error) => return Err(error.into()),
        }

        // A region always keeps its last entry.
        let mut regions = self.log.regions();
        regions.retain(|region_id| {
            let indexes = self.log.indexes(*region_id);
            indexes.is_some_and(|indexes| indexes.start() < indexes.end())
        });
        Ok(regions)
    }

    /// Rewrites the log if that at least halves its size. The copy needs space too, and must leave
    /// most of it to compactions.
    fn shrink(&self) -> Result<()> {
        let affordable_bytes =
            (self.meta.free_space() / 4).clamp(REWRITTEN_BYTES_MIN, REWRITTEN_BYTES_MAX);
        if self.has_less_live_data(affordable_bytes.min(self.log.disk_usage() / 2)) {
            self.log.reclaim_all()?;
        }
        Ok(())
    }

    fn has_less_live_data(&self, limit: u64) -> bool {
        let mut bytes = 0;
        self.log.regions().into_iter().all(|region_id| {
            bytes += RECORD_BYTES;
            if let Some(indexes) = self.log.indexes(region_id) {
                let (first, last) = indexes.into_inner();
                let left = limit.saturating_sub(bytes);
                // An error means that the region has compacted its log meanwhile.
                let entries = self.log.entries(region_id, first..last + 1, left);
                if entries
                    .as_ref()
                    .is_ok_and(|it| it.len() as u64 <= last - first)
                {
                    return false;
                }
                let sizes = entries
                    .iter()
                    .flatten()
                    .map(|it| it.data.len() as u64 + RECORD_BYTES);
                bytes += sizes.sum::<u64>();
            }
            bytes <= limit
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_freed_once_after_three_idle_intervals() {
        let mut activity = Activity::default();
        assert!(!activity.record(WORTH_BYTES, false));
        let due = [0, 0, 100, 0, 0, 0].map(|bytes| activity.record(bytes, true));
        assert_eq!(due, [false, false, false, true, false, false]);
    }
}

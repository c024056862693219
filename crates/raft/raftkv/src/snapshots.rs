//! Generates snapshots for other stores and restores received ones. Both block on disk IO, so they
//! run outside the event loops.
//!
//! Each has its own threads, so that generating a large snapshot does not delay incoming ones.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use data_files::Obsolete;
use engine_traits::{CfPressure, KvEngine};
use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use kv::space::DestroyQueue;
use raft_log_engine::RaftLog;
use raftstore::{MakeSnapshot, Restore};
use runtime::{Priority, Timer};

use crate::log_cleaner::ranges_to_compact;
use crate::results::{Finished, Results};
use crate::threads::{Pool, Threads};

/// Pause before a restore is retried on a full disk, or checks the engine's backlog again.
const PAUSE: Duration = Duration::from_millis(500);

/// The number of pauses after which a restore no longer waits for compactions.
const BACKLOG_PAUSES_MAX: usize = 120;

/// The handle of the snapshot workers. Dropping it stops them.
pub(crate) struct Snapshots<E: KvEngine> {
    makers: Pool<(usize, MakeSnapshot<E>, PathBuf)>,
    restorers: Pool<Restore>,
    dir: PathBuf,
    /// The numbers of the snapshots generated and restored so far.
    made: AtomicUsize,
    restored: AtomicUsize,
}

impl<E: KvEngine> Snapshots<E> {
    /// Starts `count` workers of each kind. Generated files are placed in `dir`, whose contents are
    /// removed first.
    pub(crate) fn start(
        (engine, log): (&E, &impl RaftLog),
        count: usize,
        dir: PathBuf,
        destroy: &Arc<DestroyQueue>,
        results: &Results<E>,
        threads: &Threads,
    ) -> Self {
        if let Err(error) = Obsolete::Snapshot.remove_tree(&dir) {
            tracing::warn!(dir = %dir.display(), %error, "failed to remove old snapshots");
        }

        let make = |wanted| {
            let making = make_all(engine.clone(), wanted, results.clone());
            Priority::Low.run(&threads.runtime.spawner, making)
        };
        let restore = |received| {
            let restorer = Restorer {
                engine: engine.clone(),
                log: log.clone(),
                destroy: destroy.clone(),
                results: results.clone(),
                timer: threads.runtime.timer.clone(),
            };
            restorer.run(received)
        };
        Snapshots {
            makers: threads.pool("snapshot-make", count, make),
            restorers: threads.pool("snapshot-take", count, restore),
            dir,
            made: AtomicUsize::new(1),
            restored: AtomicUsize::new(0),
        }
    }

    pub(crate) fn make(&self, shard: usize, make: MakeSnapshot<E>) {
        let number = self.made.fetch_add(1, Ordering::Relaxed);
        let dir = self.dir.join(number.to_string());
        self.makers.send(number, (shard, make, dir));
    }

    pub(crate) fn restore(&self, restore: Restore) {
        let number = self.restored.fetch_add(1, Ordering::Relaxed);
        self.restorers.send(number, restore);
    }
}

async fn make_all<E: KvEngine>(
    engine: E,
    mut wanted: UnboundedReceiver<(usize, MakeSnapshot<E>, PathBuf)>,
    results: Results<E>,
) {
    while let Some((shard, make, dir)) = wanted.next().await {
        results.push(shard, Finished::Made(make.run(&engine, dir)));
    }
}

struct Restorer<E: KvEngine, L> {
    engine: E,
    log: L,
    destroy: Arc<DestroyQueue>,
    results: Results<E>,
    timer: Timer,
}

impl<E: KvEngine, L: RaftLog> Restorer<E, L> {
    async fn run(self, mut received: UnboundedReceiver<Restore>) {
        while let Some(restore) = received.next().await {
            let region_id = restore.region_id();
            self.wait_for_compactions().await;

            // Without a compaction, the old data of an idle region would keep its space.
            let replaced = restore.replaced_region();
            let old_data = replaced.map(|region| ranges_to_compact(&self.engine, region));

            // An interrupted restore resumes after the next start.
            while !self.results.is_closed() {
                match restore.run(&self.engine, &self.log) {
                    Ok(restored) => {
                        let shard = self.results.shard_of(region_id);
                        self.results.push(shard, Finished::Restored(restored));

                        for range in old_data.into_iter().flatten() {
                            self.destroy.deleted(range);
                        }
                        break;
                    }
                    Err(error) if error.is_disk_full() => {
                        tracing::warn!(region_id, "disk full, snapshot restore stalled");
                        self.timer.sleep(PAUSE).await;
                    }
                    Err(error) => return self.results.fail(&error),
                }
            }
        }
    }

    /// An ingest adds files to level 0. At the engine's limit that would stall all writes.
    async fn wait_for_compactions(&self) {
        let is_behind = |cf: &CfPressure| cf.backlog.level0_files * 2 > cf.limit.level0_files;
        for _ in 0..BACKLOG_PAUSES_MAX {
            let pressure = self.engine.write_pressure();
            if self.results.is_closed() || !pressure.is_some_and(|it| it.cfs.iter().any(is_behind))
            {
                return;
            }
            self.timer.sleep(PAUSE).await;
        }
    }
}

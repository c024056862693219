//! KvResolveLock: commits or rolls back the locks of transactions whose status is known, on given
//! keys or in the whole region.
//!
//! Without keys the command alternates between two phases until the region has no more of these
//! locks:
//! 1. Read: scan at most [`SCAN_LOCKS`] locks on a snapshot, without latches.
//! 2. Write: run [`ResolveLockBatch`] under the latches of their keys, with at most about 32 KiB of
//!    changes.
//!
//! The next round starts where the write phase stopped early, or else where the read phase stopped.
//! Each write is self-contained: if a round fails, the work of earlier rounds remains valid.
//! Must never: hold latches while it scans.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;

use kv::{Engine, SnapshotContext};
use kvproto_core::kvrpcpb::{self, Context};
use lock_manager::LockManager;
use mvcc::{ScannedLocks, SnapshotReader};
use tracker::TrackerHandle;
use txn_types::TimeStamp;

use super::resolve_lock_batch::ResolveLockBatch;
use super::txn_keys::TxnKeys;
use super::{ResolveLockLite, encode_keys, reject_txn_file, take_context};
use crate::deadline::Deadline;
use crate::limits::check_ts;
use crate::reads::yield_now;
use crate::txn::command::TxnCommand;
use crate::txn::scheduler::Scheduler;
use crate::{Error, Result};

/// The label of a region-wide resolve; its rounds have their own.
const SERIES: &str = "resolve_region";

/// Locks that one read phase collects.
const SCAN_LOCKS: usize = 256;

/// The KvResolveLock command, which commits or rolls back the locks of finished transactions.
///
/// # Examples
///
/// The transaction with `start_ts` 10 has prewritten `k = v`. A request without keys resolves all
/// its locks in the region.
///
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::tracker;
/// # let store = setup::Store::new();
/// # let setup::Store { stepper, storage, ctx } = &store;
/// # store.prewrite(b"k", b"v", 10)?;
/// use kvproto_core::kvrpcpb::ResolveLockRequest;
/// use storage::ResolveLock;
///
/// // A commit timestamp of zero would roll the locks back.
/// let mut request = ResolveLockRequest::default();
/// request.set_context(ctx.clone());
/// request.set_start_version(10);
/// request.set_commit_version(20);
///
/// let command = ResolveLock::try_from(request)?;
/// stepper.block_on(storage.sched_txn_command(command, tracker()))?;
/// assert_eq!(store.get(b"k", 20)?, Some(b"v".to_vec()));
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Debug)]
pub enum ResolveLock {
    /// One transaction on given keys.
    Lite(ResolveLockLite),
    /// Some transactions in the whole region.
    Full {
        /// The request context.
        ctx: Context,
        /// Start timestamp to commit timestamp, zero for a rollback.
        status: HashMap<TimeStamp, TimeStamp>,
    },
}

impl TryFrom<kvrpcpb::ResolveLockRequest> for ResolveLock {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::ResolveLockRequest) -> Result<Self> {
        reject_txn_file(req.get_is_txn_file())?;
        let ctx = take_context(req.context.take());
        let start_ts = TimeStamp::from(req.get_start_version());
        let commit_ts = TimeStamp::from(req.get_commit_version());
        let keys = encode_keys(req.take_keys());
        if !keys.is_empty() {
            check_outcome(start_ts, commit_ts)?;
            if !commit_ts.is_zero() && commit_ts <= start_ts {
                // Its records would be older than what the transaction has read.
                return Err(mvcc::Error::InvalidTxnTso {
                    start_ts,
                    commit_ts,
                }
                .into());
            }

            let target = TxnKeys {
                ctx,
                start_ts,
                keys,
            };
            return Ok(Self::Lite(ResolveLockLite { target, commit_ts }));
        }
        let mut status = HashMap::new();
        for info in req.get_txn_infos() {
            reject_txn_file(info.get_is_txn_file())?;
            status.insert(
                TimeStamp::from(info.get_txn()),
                TimeStamp::from(info.get_status()),
            );
        }
        // The single-transaction fields apply only if they are set.
        if !start_ts.is_zero() {
            status.insert(start_ts, commit_ts);
        }
        for (start_ts, commit_ts) in &status {
            check_outcome(*start_ts, *commit_ts)?;
        }
        Ok(Self::Full { ctx, status })
    }
}

fn check_outcome(start_ts: TimeStamp, commit_ts: TimeStamp) -> Result<()> {
    check_ts("start_version", start_ts)?;
    if commit_ts.is_zero() {
        Ok(())
    } else {
        check_ts("commit_version", commit_ts)
    }
}

impl TxnCommand for ResolveLock {
    type Output = ();

    fn run<E: Engine, L: LockManager>(
        self,
        scheduler: &Scheduler<E, L>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L> {
        let scheduler = scheduler.clone();
        async move {
            match self {
                Self::Lite(command) => scheduler.run(command, tracker).await,
                Self::Full { ctx, status } => {
                    // Run as a separate task, so that a client that disconnects does not leave the
                    // region half done.
                    let series_ctx = ctx.clone();
                    let deadline = Deadline::of(&ctx, scheduler.clock());
                    let rounds = resolve_region(scheduler.clone(), ctx, status, deadline, tracker);
                    scheduler.run_series(SERIES, &series_ctx, rounds).await
                }
            }
        }
    }
}

async fn resolve_region<E: Engine, L: LockManager>(
    scheduler: Scheduler<E, L>,
    ctx: Context,
    status: HashMap<TimeStamp, TimeStamp>,
    deadline: Deadline,
    tracker: TrackerHandle,
) -> Result<()> {
    if status.is_empty() {
        return Ok(());
    }
    let status = Arc::new(status);
    let mut start = None;
    loop {
        deadline.check(scheduler.clock())?;
        let view = SnapshotContext::new(ctx.clone());
        let snapshot = scheduler.snapshot(view, &deadline).await?;
        let mut reader =
            SnapshotReader::new(TimeStamp::zero(), snapshot, !ctx.get_not_fill_cache());
        let known = Arc::clone(&status);
        let scanned = reader.scan_locks(
            start.as_ref(),
            None,
            move |_, lock| known.contains_key(&lock.ts),
            SCAN_LOCKS,
        );
        crate::statistics::record("resolve_lock", &reader.take_statistics(), &tracker);
        drop(reader);
        let ScannedLocks { locks, mut next } = scanned?;
        if locks.is_empty() {
            yield_now().await;
        } else {
            let batch = ResolveLockBatch {
                ctx: ctx.clone(),
                status: Arc::clone(&status),
                locks,
            };
            let round = scheduler.run_until(deadline, batch, tracker.clone());
            next = round.await?.or(next);
        }
        if next.is_none() {
            return Ok(());
        }
        start = next;
    }
}

//! KVPessimisticRollback: releases the pessimistic locks of a statement, on given keys or in the
//! whole region.
//!
//! Without keys it alternates between scanning the locks of the region, without latches, and
//! removing those of its transaction, under their latches.
//! Must never: touch a lock that a later statement has renewed, or fail because there is nothing to
//! release.

use std::future::Future;

use concurrency_manager::ConcurrencyManager;
use kv::{Engine, Snapshot, SnapshotContext};
use kvproto_core::kvrpcpb;
use lock_manager::LockManager;
use mvcc::{MvccTxn, ScannedLocks, SnapshotReader};
use tracker::TrackerHandle;
use txn_types::{Key, Lock, LockValue, TimeStamp};

use super::txn_keys::TxnKeys;
use crate::deadline::Deadline;
use crate::reads::yield_now;
use crate::txn::actions::current_lock;
use crate::txn::command::{KeyedCommand, TxnCommand, TxnTarget};
use crate::txn::scheduler::Scheduler;
use crate::{Error, Result};

/// The label of a region-wide rollback; its rounds have their own.
const SERIES: &str = "pessimistic_rollback_region";

/// Number of locks that one scan collects.
const SCAN_LOCKS: usize = 256;

/// The KVPessimisticRollback command, which releases a transaction's pessimistic locks on the given
/// keys or, without keys, in the whole region.
///
/// # Examples
///
/// The transaction with `start_ts` 30 holds a pessimistic lock on `k`.
///
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::tracker;
/// # let store = setup::Store::new();
/// # let setup::Store { stepper, storage, ctx } = &store;
/// # use kvproto_core::kvrpcpb::{Mutation, Op, PessimisticLockRequest};
/// # let mut mutation = Mutation::default();
/// # mutation.set_op(Op::PessimisticLock);
/// # mutation.set_key(b"k".to_vec());
/// # let mut request = PessimisticLockRequest::default();
/// # request.set_context(ctx.clone());
/// # request.set_start_version(30);
/// # request.set_for_update_ts(30);
/// # request.set_primary_lock(b"k".to_vec());
/// # request.set_lock_ttl(3000);
/// # request.mut_mutations().push(mutation);
/// # let command = storage::AcquirePessimisticLock::try_from(request)?;
/// # stepper.block_on(storage.sched_txn_command(command, tracker()))?;
/// use kvproto_core::kvrpcpb::PessimisticRollbackRequest;
/// use storage::PessimisticRollback;
/// use txn_types::TimeStamp;
///
/// let locks = || {
///     let scan = storage.scan_lock(ctx.clone(), TimeStamp::new(40), None, None, 0, tracker());
///     stepper.block_on(scan)
/// };
/// assert_eq!(locks()?.len(), 1);
///
/// let mut request = PessimisticRollbackRequest::default();
/// request.set_context(ctx.clone());
/// request.set_start_version(30);
/// request.set_for_update_ts(30);
/// request.mut_keys().push(b"k".to_vec());
///
/// let command = PessimisticRollback::try_from(request)?;
/// stepper.block_on(storage.sched_txn_command(command, tracker()))?;
/// assert!(locks()?.is_empty());
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Debug)]
pub struct PessimisticRollback {
    rollback: RollbackKeys,
}

/// The removal of the locks of one transaction on given keys.
#[derive(Clone, Debug)]
struct RollbackKeys {
    target: TxnKeys,
    for_update_ts: TimeStamp,
}

impl TryFrom<kvrpcpb::PessimisticRollbackRequest> for PessimisticRollback {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::PessimisticRollbackRequest) -> Result<Self> {
        let target =
            TxnKeys::from_request(req.context.take(), req.get_start_version(), req.take_keys())?;
        let rollback = RollbackKeys {
            target,
            for_update_ts: req.get_for_update_ts().into(),
        };

        Ok(Self { rollback })
    }
}

impl RollbackKeys {
    fn takes_back(&self, lock: &Lock) -> bool {
        lock.ts == self.target.start_ts
            && lock.is_pessimistic()
            && lock.for_update_ts <= self.for_update_ts
    }
}

impl KeyedCommand for RollbackKeys {
    type Output = ();

    const KIND: &'static str = "pessimistic_rollback";

    fn target(&self) -> TxnTarget<'_> {
        self.target.as_target()
    }

    fn decide<S: Snapshot>(
        &self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        _: &ConcurrencyManager,
    ) -> Result<()> {
        let start_ts = self.target.start_ts;

        for key in &self.target.keys {
            match current_lock(txn, reader, key)? {
                Some(LockValue::Exclusive(lock)) if self.takes_back(&lock) => {
                    txn.unlock(key.clone(), lock.ts, None);
                }
                Some(LockValue::Shared(mut locks)) => {
                    let own = locks.get(start_ts);
                    if own.is_some_and(|own| self.takes_back(own)) {
                        locks.remove(start_ts);
                        txn.put_shared_locks(key.clone(), &locks, Some((start_ts, None)));
                    }
                }
                Some(LockValue::Exclusive(_)) | None => {}
            }
        }
        Ok(())
    }
}

impl TxnCommand for PessimisticRollback {
    type Output = ();

    fn run<E: Engine, L: LockManager>(
        self,
        scheduler: &Scheduler<E, L>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L> {
        let scheduler = scheduler.clone();
        let rollback = self.rollback;
        async move {
            if !rollback.target.keys.is_empty() {
                return scheduler.run(rollback, tracker).await;
            }
            // Run as a separate task, so that a client that disconnects does not leave the region
            // half done.
            let series_ctx = rollback.target.ctx.clone();
            let work = rollback_region(scheduler.clone(), rollback, tracker);
            scheduler.run_series(SERIES, &series_ctx, work).await
        }
    }
}

async fn rollback_region<E: Engine, L: LockManager>(
    scheduler: Scheduler<E, L>,
    rollback: RollbackKeys,
    tracker: TrackerHandle,
) -> Result<()> {
    let deadline = Deadline::of(&rollback.target.ctx, scheduler.clock());
    let mut start = None;
    loop {
        deadline.check(scheduler.clock())?;
        let view = SnapshotContext::new(rollback.target.ctx.clone());
        let snapshot = scheduler.snapshot(view, &deadline).await?;
        let fill_cache = !rollback.target.ctx.get_not_fill_cache();
        let mut reader = SnapshotReader::new(rollback.target.start_ts, snapshot, fill_cache);
        let filter = |_: &Key, lock: &Lock| rollback.takes_back(lock);
        let scanned = reader.scan_all_locks(start.as_ref(), None, filter, SCAN_LOCKS);
        crate::statistics::record(RollbackKeys::KIND, &reader.take_statistics(), &tracker);
        drop(reader);
        let ScannedLocks { locks, next } = scanned?;
        if locks.is_empty() {
            yield_now().await;
        } else {
            let mut round = rollback.clone();
            round.target.keys = locks.into_iter().map(|(key, _)| key).collect();
            scheduler
                .run_until(deadline, round, tracker.clone())
                .await?;
        }
        if next.is_none() {
            return Ok(());
        }
        start = next;
    }
}

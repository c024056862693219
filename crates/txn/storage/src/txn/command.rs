//! The interface of a write command: the keys to latch, and a pure function that processes it.
//!
//! A command takes a snapshot and returns its modifications and its output. It owns no thread and
//! no clock; the scheduler handles latches, snapshot, write and response.
//! Must never: access the engine except through the snapshot that it is given.

use std::future::Future;

use api_version::ApiVersion;
use concurrency_manager::{ConcurrencyManager, LockGuard};
use kv::{Engine, Modify, Snapshot};
use kvproto_core::kvrpcpb::Context;
use lock_manager::{LockManager, ReleasedLock};
use mvcc::{MvccTxn, SnapshotReader, Statistics};
use runtime::Clock;
use tracker::TrackerHandle;
use txn_types::{Key, TimeStamp};

use super::scheduler::Scheduler;
use super::status_cache::TxnStatusCache;
use crate::limits::{Limits, ReadBudget};
use crate::{MemoryQuota, Result};

/// The resources that a command may use besides its snapshot.
pub struct WriteContext<'a> {
    /// Raises `max_ts` when the command reports the state at a timestamp.
    pub(crate) concurrency_manager: &'a ConcurrencyManager,
    /// The clock for TTL expiry.
    pub(crate) clock: &'a Clock,
    /// Recently committed transactions.
    pub(crate) txn_status: &'a TxnStatusCache,
    /// Receives the command's read statistics.
    pub(crate) statistics: &'a mut Statistics,
    /// The size limits, including that of the output.
    pub(crate) limits: &'a Limits,
    /// The quota that the output is charged to.
    pub(crate) memory: &'a MemoryQuota,
}

impl WriteContext<'_> {
    /// Returns a budget for the command's output, as for a read.
    pub(crate) fn budget(&self) -> ReadBudget {
        ReadBudget::new(self.limits, self.memory)
    }
}

/// Whether the keys of a command's puts get a version before they are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stamp {
    /// They are written as they are.
    None,
    /// They get one causal timestamp from PD, allocated under the latches, for all keys of the
    /// command.
    Causal,
}

/// The result of processing a command.
#[derive(Debug)]
pub struct WriteResult<T> {
    /// The modifications, applied atomically; empty if nothing is to be written.
    pub(crate) modifies: Vec<Modify>,
    /// The output, returned after the modifications are applied.
    pub(crate) output: T,
    /// Locks that the changes remove.
    pub(crate) released: Vec<ReleasedLock>,
    /// The changes commit a transaction that wrote no locks before.
    pub(crate) one_pc: bool,
    /// Start and commit timestamps of transactions that are known to be committed once the changes
    /// are applied.
    pub(crate) committed: Vec<(TimeStamp, TimeStamp)>,
    /// Whether the output may be returned once the write is committed, before it is applied.
    pub(crate) at_commit: bool,
    /// The memory locks that readers must see until the modifications are applied.
    pub(crate) memory_locks: Vec<LockGuard>,
}

impl<T> WriteResult<T> {
    /// Returns a result with `output` and no modifications.
    pub(crate) fn unchanged(output: T) -> Self {
        Self {
            modifies: Vec::new(),
            output,
            released: Vec::new(),
            one_pc: false,
            committed: Vec::new(),
            at_commit: false,
            memory_locks: Vec::new(),
        }
    }

    /// Returns a result with `output` and the modifications collected in `txn`.
    pub(crate) fn from_txn(mut txn: MvccTxn, output: T) -> Self {
        let released = txn.take_released();
        Self {
            modifies: txn.into_modifies(),
            released,
            ..Self::unchanged(output)
        }
    }
}

/// Runs `decision` with an `MvccTxn` and a reader at `start_ts`, and records the read statistics.
pub(crate) fn decide<S: Snapshot, T>(
    start_ts: TimeStamp,
    snapshot: S,
    request: &Context,
    ctx: &mut WriteContext<'_>,
    decision: impl FnOnce(&mut MvccTxn, &mut SnapshotReader<S>) -> Result<T>,
) -> Result<WriteResult<T>> {
    let mut txn = MvccTxn::new(start_ts);
    let mut reader = SnapshotReader::new(start_ts, snapshot, !request.get_not_fill_cache());

    // The reads count even if the command fails.
    let output = decision(&mut txn, &mut reader);
    ctx.statistics.add(&reader.take_statistics());

    Ok(WriteResult::from_txn(txn, output?))
}

/// The transaction and the keys that a command applies to.
#[derive(Clone, Copy, Debug)]
pub struct TxnTarget<'a> {
    /// The request context.
    pub(crate) ctx: &'a Context,
    /// The start timestamp of the transaction.
    pub(crate) start_ts: TimeStamp,
    /// The keys that the command may read and change.
    pub(crate) keys: &'a [Key],
}

/// A [`WriteCommand`] of one transaction over a list of keys, without values.
pub trait KeyedCommand: Clone + Send + Sync + 'static {
    /// The output of the command.
    type Output: Send + 'static;

    /// The label in metrics and logs.
    const KIND: &'static str;

    /// Returns the transaction and its keys.
    fn target(&self) -> TxnTarget<'_>;

    /// Processes the command: reads through `reader`, collects modifications in `txn`, and returns
    /// the output. Its only other side effect is raising `max_ts`.
    fn decide<S: Snapshot>(
        &self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        concurrency_manager: &ConcurrencyManager,
    ) -> Result<Self::Output>;

    /// Returns the newest timestamp of the request, as [`WriteCommand::newest_ts`] does.
    fn newest_ts(&self) -> TimeStamp {
        self.target().start_ts
    }

    /// Returns the transaction's commit timestamp, if the output shows that it is committed.
    fn committed_at(&self, _output: &Self::Output) -> Option<TimeStamp> {
        None
    }
}

impl<C: KeyedCommand> WriteCommand for C {
    type Output = C::Output;

    const KIND: &'static str = C::KIND;

    fn context(&self) -> &Context {
        self.target().ctx
    }

    fn keys(&self) -> Vec<&[u8]> {
        self.target().keys.iter().map(Key::as_encoded).collect()
    }

    fn task_id(&self) -> u64 {
        self.target().start_ts.into_inner()
    }

    fn newest_ts(&self) -> TimeStamp {
        KeyedCommand::newest_ts(self)
    }

    fn process_write<S: Snapshot>(
        self,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<C::Output>> {
        let target = self.target();
        let concurrency_manager = ctx.concurrency_manager;

        let mut result = decide(target.start_ts, snapshot, target.ctx, ctx, |txn, reader| {
            self.decide(txn, reader, concurrency_manager)
        })?;

        if let Some(commit_ts) = self.committed_at(&result.output) {
            result.committed.push((target.start_ts, commit_ts));
        }
        Ok(result)
    }
}

/// A command that is processed on one snapshot, under the latches of its keys, and writes once. A
/// small command is cloned before it is tried inline.
pub trait WriteCommand: Clone + Send + Sync + 'static {
    /// The output of the command.
    type Output: Send + 'static;

    /// The label in metrics and logs.
    const KIND: &'static str;

    /// Returns the request context.
    fn context(&self) -> &Context;

    /// Returns the encoded keys to latch.
    fn keys(&self) -> Vec<&[u8]>;

    /// Returns the bytes that count against the pending write threshold.
    fn write_bytes(&self) -> usize {
        self.keys().iter().map(|key| key.len()).sum()
    }

    /// Returns the task id for the pool's accounting; commands of one transaction share it.
    fn task_id(&self) -> u64 {
        0
    }

    /// Returns whether the response may be sent once the write is committed, if
    /// `enable-async-apply-prewrite` is set.
    fn may_answer_at_commit(&self) -> bool {
        false
    }

    /// Returns the `start_ts` of the transaction whose changes the command begins, to be checked
    /// against the GC safe point. If the records that it reads, above all the newest ones of its
    /// keys, may have been collected, it must not write. A command that finishes a transaction
    /// returns `None`: its locks have held back GC.
    fn begins(&self) -> Option<TimeStamp> {
        None
    }

    /// Returns the newest timestamp in the request that PD must have allocated. The command may
    /// raise `max_ts` to it. `u64::MAX` does not count.
    fn newest_ts(&self) -> TimeStamp {
        self.begins().unwrap_or_default()
    }

    /// Returns whether the command is a step of a flashback: it may access the region while other
    /// commands may not, and never runs inline.
    fn flashback(&self) -> bool {
        false
    }

    /// Returns whether the keys of its puts get a version.
    fn stamp(&self) -> Stamp {
        Stamp::None
    }

    /// Returns whether the command needs a server-chosen timestamp, which must be above all reads
    /// and writes of previous leaders. A new leader syncs `max_ts` shortly after its election.
    fn needs_synced_max_ts(&self) -> bool {
        self.stamp() == Stamp::Causal
    }

    /// Rejects a request that is invalid regardless of the stored data.
    fn validate(&self, _limits: &Limits) -> Result<()> {
        Ok(())
    }

    /// Rejects a request that does not match the store's API version.
    fn check_api(&self, _storage: ApiVersion) -> Result<()> {
        Ok(())
    }

    /// Processes the command on `snapshot`. Its only side effects are on the concurrency manager
    /// and the statistics in `ctx`.
    fn process_write<S: Snapshot>(
        self,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<Self::Output>>;
}

/// Anything that `Storage::sched_txn_command` runs: a command that writes once, or a series.
pub trait TxnCommand: Send + 'static {
    /// The output of the command.
    type Output: Send + 'static;

    /// Rejects a request that does not match the store's API version.
    fn check_api(&self, _storage: ApiVersion) -> Result<()> {
        Ok(())
    }

    /// Runs the command. It starts now, on the first poll, or when the future is dropped, and then
    /// runs to completion. The caller must either poll the future when it is woken, or drop it.
    fn run<E: Engine, L: LockManager>(
        self,
        scheduler: &Scheduler<E, L>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Self::Output>> + Send + 'static + use<Self, E, L>;
}

impl<C: WriteCommand> TxnCommand for C {
    type Output = C::Output;

    fn check_api(&self, storage: ApiVersion) -> Result<()> {
        WriteCommand::check_api(self, storage)
    }

    fn run<E: Engine, L: LockManager>(
        self,
        scheduler: &Scheduler<E, L>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Self::Output>> + Send + 'static + use<C, E, L> {
        scheduler.run(self, tracker)
    }
}

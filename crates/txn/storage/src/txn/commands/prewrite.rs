//! KvPrewrite: checks every key and locks all or none of them, or commits them all with 1PC.
//!
//! Errors of single keys are collected, so that the client can resolve all locks at once:
//! 1. Locks of other transactions are collected, and the loop continues while they fit into the
//!    response.
//! 2. A failed assertion is reported last, because it may only be the consequence of a real
//!    conflict.
//! 3. Any other error ends the request immediately.
//!
//! Before a lock or a conflict is reported, and before the request falls back to 2PC, the key is
//! searched for the transaction's own commit record: the request may be a delayed duplicate of one
//! that has succeeded.
//!
//! [`CommitMode`] computes the timestamps of async commit and 1PC, and handles the fallback to 2PC.
//!
//! Must never: write anything if a key is rejected.

use std::collections::HashSet;

use api_version::{ApiVersion, CommandKind};
use kv::Snapshot;
use kvproto_core::kvrpcpb::{Context, LockInfo};
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::{Key, TimeStamp};

use crate::Result;
use crate::api::check_txn_keys;
use crate::limits::{Limits, ReadBudget, lock_bytes};
use crate::txn::actions::assertion::AssertionLevel;
use crate::txn::actions::commit_mode::{CommitKind, CommitMode};
use crate::txn::actions::prewrite::{KeyPrewrite, PrewriteProps, check_key, prewrite_key};
use crate::txn::command::{WriteCommand, WriteContext, WriteResult};
use crate::txn::confirmation::ts_before;

/// Above this number of mutations, one probe of the whole range is cheaper than a check of each
/// key.
const RANGE_PROBE_MUTATIONS_MIN: usize = 12;

/// The KvPrewrite command, the first phase of a commit, which checks and locks the keys of a
/// transaction.
///
/// # Examples
///
/// A one-phase commit (1PC), in which the store chooses the commit timestamp.
/// [`Storage`](crate::Storage) shows a two-phase commit.
///
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::tracker;
/// # let store = setup::Store::new();
/// # let setup::Store { stepper, storage, ctx } = &store;
/// use kvproto_core::kvrpcpb::{Mutation, Op, PrewriteRequest};
/// use storage::Prewrite;
///
/// let mut mutation = Mutation::default();
/// mutation.set_op(Op::Put);
/// mutation.set_key(b"k".to_vec());
/// mutation.set_value(b"v".to_vec());
///
/// let mut request = PrewriteRequest::default();
/// request.set_context(ctx.clone());
/// request.set_start_version(10);
/// request.set_primary_lock(b"k".to_vec());
/// request.mut_mutations().push(mutation);
/// request.set_try_one_pc(true);
///
/// let command = Prewrite::try_from(request)?;
/// let result = stepper.block_on(storage.sched_txn_command(command, tracker()))?;
///
/// // A commit timestamp of zero would mean that the store has fallen back to two phases.
/// let commit_ts = result.one_pc_commit_ts.into_inner();
/// assert!(commit_ts > 10);
/// assert_eq!(store.get(b"k", commit_ts)?, Some(b"v".to_vec()));
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Prewrite {
    pub(super) ctx: Context,
    pub(super) keys: Vec<KeyPrewrite>,
    pub(super) primary: Vec<u8>,
    pub(super) start_ts: TimeStamp,
    pub(super) lock_ttl: u64,
    pub(super) txn_size: u64,
    /// Zero for an optimistic transaction.
    pub(super) for_update_ts: TimeStamp,
    pub(super) min_commit_ts: TimeStamp,
    pub(super) max_commit_ts: TimeStamp,
    pub(super) kind: CommitKind,
    pub(super) secondaries: Vec<Vec<u8>>,
    pub(super) assertion_level: AssertionLevel,
    pub(super) skip_constraint_check: bool,
}

/// The result of a prewrite.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PrewriteResult {
    /// The locks that blocked the prewrite. If there are any, nothing was written.
    pub locks: Vec<LockInfo>,
    /// The minimum commit timestamp of these keys for an async commit, or the commit timestamp if
    /// an earlier attempt of the request has already committed. Otherwise zero.
    pub min_commit_ts: TimeStamp,
    /// The commit timestamp if 1PC was requested and has succeeded; otherwise zero.
    pub one_pc_commit_ts: TimeStamp,
}

impl WriteCommand for Prewrite {
    type Output = PrewriteResult;

    const KIND: &'static str = "prewrite";

    fn context(&self) -> &Context {
        &self.ctx
    }

    fn keys(&self) -> Vec<&[u8]> {
        self.keys
            .iter()
            .map(|key| key.mutation.key.as_encoded())
            .collect()
    }

    fn write_bytes(&self) -> usize {
        let secondaries: usize = self.secondaries.iter().map(Vec::len).sum();
        let mutations = self.keys.iter().map(|key| &key.mutation);
        let mutations: usize = mutations
            .map(|mutation| mutation.key.as_encoded().len() + mutation.value.len())
            .sum();

        // Each lock stores the primary key.
        secondaries + mutations + self.primary.len() * self.keys.len()
    }

    fn task_id(&self) -> u64 {
        self.start_ts.into_inner()
    }

    fn begins(&self) -> Option<TimeStamp> {
        Some(self.start_ts)
    }

    fn newest_ts(&self) -> TimeStamp {
        self.start_ts
            .max(self.for_update_ts)
            .max(ts_before(self.min_commit_ts))
    }

    fn may_answer_at_commit(&self) -> bool {
        self.kind != CommitKind::TwoPhase
    }

    fn needs_synced_max_ts(&self) -> bool {
        self.kind != CommitKind::TwoPhase
    }

    fn validate(&self, limits: &Limits) -> Result<()> {
        limits.check_key(&Key::from_raw(&self.primary))?;
        for KeyPrewrite { mutation, .. } in &self.keys {
            limits.check_key(&mutation.key)?;
            limits.check_value(&mutation.value)?;
        }
        limits.check_locks(&self.primary, self.keys.len())
    }

    fn check_api(&self, storage: ApiVersion) -> Result<()> {
        let keys = self.keys.iter().map(|key| &key.mutation.key);
        check_txn_keys(storage, &self.ctx, CommandKind::Prewrite, keys)
    }

    fn process_write<S: Snapshot>(
        mut self,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<PrewriteResult>> {
        // The existence check reveals the state at `start_ts`, so nothing may commit below it
        // later.
        let start_ts = self.start_ts;
        let should_not_exist = |key: &KeyPrewrite| key.mutation.op.should_not_exist();
        if self.keys.iter().any(should_not_exist) {
            ctx.concurrency_manager
                .update_max_ts(start_ts, Self::KIND)?;
        }

        // A pessimistic prewrite skips the conflict check of the keys that it has not locked. If
        // its transaction has committed, it is a late copy, and must make that check like a retry.
        let is_pessimistic = !self.for_update_ts.is_zero();
        if is_pessimistic && ctx.txn_status.committed(start_ts).is_some() {
            self.ctx.set_is_retry_request(true);
        }

        let fill_cache = !self.ctx.get_not_fill_cache();
        let mut txn = MvccTxn::new(start_ts);
        let mut reader = SnapshotReader::new(start_ts, snapshot, fill_cache);
        let mut mode = CommitMode::new(
            self.kind,
            ctx.concurrency_manager,
            self.max_commit_ts,
            std::mem::take(&mut self.secondaries),
        );

        // The reads count even if the prewrite fails.
        let outcome = self.prewrite_all(&mut txn, &mut reader, &mut mode, ctx.budget());
        ctx.statistics.add(&reader.take_statistics());

        match outcome? {
            Outcome::AllLocked => Ok(finish(txn, mode)),
            // Dropping `mode` removes the memory locks of the keys that have passed.
            Outcome::NoWrite(output) => Ok(WriteResult::unchanged(output)),
        }
    }
}

/// How the checks of all keys of a prewrite have ended.
enum Outcome {
    /// Every key has passed, and the `MvccTxn` is to be written.
    AllLocked,
    /// Other transactions hold keys, or this one has committed already.
    NoWrite(PrewriteResult),
}

impl Prewrite {
    /// Checks and locks each key.
    fn prewrite_all<S: Snapshot>(
        self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        mode: &mut CommitMode<'_>,
        budget: ReadBudget,
    ) -> Result<Outcome> {
        let is_optimistic = self.for_update_ts.is_zero();
        let skip_constraint_check = self.skip_constraint_check
            || (is_optimistic && range_is_untouched(reader, &self.keys)?);

        let props = PrewriteProps {
            start_ts: self.start_ts,
            primary: &self.primary,
            lock_ttl: self.lock_ttl,
            txn_size: self.txn_size,
            for_update_ts: self.for_update_ts,
            min_commit_ts: self.min_commit_ts,
            assertion_level: self.assertion_level,
            skip_constraint_check,
            is_retry: self.ctx.get_is_retry_request(),
            txn_source: self.ctx.get_txn_source(),
            generation: 0,
        };

        let replaced = replaced(&self.keys);
        let mut locks = BlockingLocks::new(budget);
        let mut failed_assertion = None;

        for (index, request) in self.keys.into_iter().enumerate() {
            let key = request.mutation.key.clone();
            let prewritten = if replaced.contains(&index) {
                check_key(reader, &props, request, mode)
            } else {
                prewrite_key(txn, reader, &props, request, mode)
            };

            // A client must not be told of a conflict or a fallback if its transaction has
            // committed through an earlier copy of this request.
            let may_have_committed = match &prewritten {
                Ok(min_commit_ts) => mode.falls_back(*min_commit_ts),
                Err(error) => may_be_late_copy(error, props.start_ts),
            };
            if may_have_committed
                && let Some(commit_ts) = reader.get_txn_commit_record(&key)?.committed_at()
            {
                let output = already_committed(commit_ts, self.kind, mode.kind());
                return Ok(Outcome::NoWrite(output));
            }

            match prewritten {
                Ok(min_commit_ts) => mode.allow(txn, min_commit_ts),
                Err(mvcc::Error::KeyIsLocked(lock)) => {
                    let has_room = locks.push(*lock);
                    if !has_room {
                        break;
                    }
                }
                Err(error @ mvcc::Error::AssertionFailed { .. }) => {
                    failed_assertion.get_or_insert(error);
                }
                Err(error) => return Err(error.into()),
            }
        }

        match failed_assertion {
            Some(error) => Err(error.into()),
            None if locks.found.is_empty() => Ok(Outcome::AllLocked),
            None => Ok(Outcome::NoWrite(PrewriteResult {
                locks: locks.found,
                ..PrewriteResult::default()
            })),
        }
    }
}

/// Completes the modifications and the output of a prewrite whose keys have all passed.
fn finish(mut txn: MvccTxn, mode: CommitMode<'_>) -> WriteResult<PrewriteResult> {
    let start_ts = txn.start_ts;
    let kind = mode.kind();
    let (chosen_ts, memory_locks) = mode.finish(&mut txn);

    let mut result = WriteResult::from_txn(txn, PrewriteResult::default());
    result.memory_locks = memory_locks;

    match kind {
        CommitKind::TwoPhase => {}
        CommitKind::Async => {
            result.output.min_commit_ts = chosen_ts;
            result.at_commit = true;
        }
        CommitKind::OnePhase => {
            result.output.one_pc_commit_ts = chosen_ts;
            result.at_commit = true;
            result.one_pc = true;

            // A request without mutations has no timestamp, and commits nothing.
            if !chosen_ts.is_zero() {
                result.committed.push((start_ts, chosen_ts));
            }
        }
    }
    result
}

/// The locks that block a request, as many as fit into its response.
pub(super) struct BlockingLocks {
    pub(super) found: Vec<LockInfo>,
    budget: ReadBudget,
}

impl BlockingLocks {
    pub(super) fn new(budget: ReadBudget) -> Self {
        Self {
            found: Vec::new(),
            budget,
        }
    }

    /// Adds a lock, and returns whether to look for more. The client retries after it has resolved
    /// these.
    pub(super) fn push(&mut self, lock: LockInfo) -> bool {
        let fits = self.budget.take(lock_bytes(&lock)).is_ok();
        // Always report at least one lock, or the client could never make progress.
        if fits || self.found.is_empty() {
            self.found.push(lock);
        }
        fits
    }
}

/// Returns the response to a duplicate request of a committed transaction. A request that has
/// fallen back to 2PC has met a lock that its client must still commit, so it must not report the
/// transaction as complete.
fn already_committed(
    commit_ts: TimeStamp,
    requested: CommitKind,
    kind: CommitKind,
) -> PrewriteResult {
    if kind != requested {
        return PrewriteResult::default();
    }

    PrewriteResult {
        locks: Vec::new(),
        min_commit_ts: commit_ts,
        one_pc_commit_ts: match kind {
            CommitKind::OnePhase => commit_ts,
            CommitKind::TwoPhase | CommitKind::Async => TimeStamp::zero(),
        },
    }
}

/// Returns the indexes of mutations that a later mutation of the same key replaces.
pub(super) fn replaced(requests: &[KeyPrewrite]) -> HashSet<usize> {
    let mut replaced = HashSet::new();

    // Clients send sorted, unique keys, which need no set.
    if requests.is_sorted_by(|a, b| a.mutation.key < b.mutation.key) {
        return replaced;
    }

    let mut written = HashSet::with_capacity(requests.len());
    for (index, KeyPrewrite { mutation, .. }) in requests.iter().enumerate().rev() {
        if mutation.op.lock_type().is_some() && !written.insert(&mutation.key) {
            replaced.insert(index);
        }
    }
    replaced
}

/// Whether no record at all lies in the range of the keys, so that nothing can be newer.
pub(super) fn range_is_untouched<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    requests: &[KeyPrewrite],
) -> Result<bool> {
    if requests.len() <= RANGE_PROBE_MUTATIONS_MIN {
        return Ok(false);
    }

    let keys = || requests.iter().map(|request| &request.mutation.key);
    match (keys().min(), keys().max()) {
        (Some(first), Some(last)) => Ok(!reader.range_has_write(first, last)?),
        _ => Ok(false),
    }
}

/// Errors that an already committed transaction would meet when its prewrite arrives once more.
pub(super) fn may_be_late_copy(error: &mvcc::Error, start_ts: TimeStamp) -> bool {
    match error {
        mvcc::Error::KeyIsLocked(_) | mvcc::Error::PessimisticLockNotFound { .. } => true,
        mvcc::Error::WriteConflict {
            conflict_commit_ts, ..
        } => *conflict_commit_ts > start_ts,
        _ => false,
    }
}

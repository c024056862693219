//! KvFlush: writes part of a transaction that is too large for its client to buffer until the
//! commit (pipelined DML).
//!
//! The transaction is optimistic and commits in two phases. It arrives in generations, each with
//! the writes since the previous flush. A key that is written again is locked again by the newer
//! generation, with the newer value; an older generation that arrives late is ignored, key by key.
//!
//! Unlike a prewrite, a flush locks the keys that it can: the client retries those that other
//! transactions have locked, and there may be very many others. Any other error writes nothing.
//!
//! Must never: lower the TTL or `min_commit_ts` of a lock, or write anything after an error other
//! than `KeyIsLocked`.

use api_version::{ApiVersion, CommandKind};
use kv::Snapshot;
use kvproto_core::kvrpcpb::{self, Context, LockInfo};
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::{Key, MutationOp, TimeStamp};

use super::prewrite::{BlockingLocks, may_be_late_copy, range_is_untouched, replaced};
use super::prewrite_request::{invalid, mutation};
use super::take_context;
use crate::api::check_txn_keys;
use crate::limits::{Limits, ReadBudget, check_ts};
use crate::txn::actions::assertion::AssertionLevel;
use crate::txn::actions::commit_mode::{CommitKind, CommitMode};
use crate::txn::actions::prewrite::{
    KeyPrewrite, PessimisticAction, PrewriteProps, check_key, prewrite_key,
};
use crate::txn::command::{WriteCommand, WriteContext, WriteResult, decide};
use crate::{Error, Result};

/// A transaction size so large that lock resolvers never resolve its locks key by key.
const ANY_NUMBER_OF_KEYS: u64 = u64::MAX;

/// The KvFlush command, which prewrites one generation of a pipelined transaction.
///
/// # Examples
///
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::tracker;
/// # let store = setup::Store::new();
/// # let setup::Store { stepper, storage, ctx } = &store;
/// use kvproto_core::kvrpcpb::{FlushRequest, Mutation, Op};
/// use storage::Flush;
/// use txn_types::{Key, TimeStamp};
///
/// let mut mutation = Mutation::default();
/// mutation.set_op(Op::Put);
/// mutation.set_key(b"k".to_vec());
/// mutation.set_value(b"v".to_vec());
///
/// let mut request = FlushRequest::default();
/// request.set_context(ctx.clone());
/// request.set_start_ts(10);
/// request.set_primary_key(b"k".to_vec());
/// request.set_generation(1);
/// request.set_lock_ttl(3000);
/// request.mut_mutations().push(mutation);
///
/// let command = Flush::try_from(request)?;
/// let blocking_locks = stepper.block_on(storage.sched_txn_command(command, tracker()))?;
/// assert!(blocking_locks.is_empty());
///
/// // The transaction reads its own writes from the store.
/// let keys = vec![Key::from_raw(b"k")];
/// let get = storage.buffer_batch_get(ctx.clone(), keys, TimeStamp::new(10), tracker());
/// let (_key, entry) = stepper.block_on(get)?.remove(0);
/// assert_eq!(entry.value, b"v");
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Flush {
    ctx: Context,
    keys: Vec<KeyPrewrite>,
    primary: Vec<u8>,
    start_ts: TimeStamp,
    generation: u64,
    lock_ttl: u64,
    assertion_level: AssertionLevel,
}

impl TryFrom<kvrpcpb::FlushRequest> for Flush {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::FlushRequest) -> Result<Self> {
        let start_ts = TimeStamp::from(req.get_start_ts());
        check_ts("start_ts", start_ts)?;
        if req.get_generation() == 0 {
            return invalid("generation: 0; the first flush is 1");
        }
        let keys: Result<Vec<_>> = req
            .take_mutations()
            .into_iter()
            .map(|wire| {
                let mutation = mutation(wire)?;
                if mutation.op == MutationOp::SharedLock {
                    return invalid("flush with mutation type SharedLock");
                }
                Ok(KeyPrewrite {
                    mutation,
                    action: PessimisticAction::Skip,
                    expected_for_update_ts: None,
                })
            })
            .collect();
        Ok(Self {
            ctx: take_context(req.context.take()),
            keys: keys?,
            primary: req.take_primary_key(),
            start_ts,
            generation: req.get_generation(),
            lock_ttl: req.get_lock_ttl(),
            assertion_level: req.get_assertion_level().into(),
        })
    }
}

impl WriteCommand for Flush {
    /// The locks that blocked keys. The other keys were written.
    type Output = Vec<LockInfo>;

    const KIND: &'static str = "flush";

    fn context(&self) -> &Context {
        &self.ctx
    }

    fn keys(&self) -> Vec<&[u8]> {
        let keys = self.keys.iter();
        keys.map(|key| key.mutation.key.as_encoded()).collect()
    }

    fn write_bytes(&self) -> usize {
        let mutations = self.keys.iter().map(|key| &key.mutation);
        let mutations: usize = mutations
            .map(|m| m.key.as_encoded().len() + m.value.len())
            .sum();
        mutations + self.primary.len() * self.keys.len()
    }

    fn task_id(&self) -> u64 {
        self.start_ts.into_inner()
    }

    fn begins(&self) -> Option<TimeStamp> {
        Some(self.start_ts)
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
        check_txn_keys(storage, &self.ctx, CommandKind::Flush, keys)
    }

    fn process_write<S: Snapshot>(
        self,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<Vec<LockInfo>>> {
        let should_not_exist = |key: &KeyPrewrite| key.mutation.op.should_not_exist();
        if self.keys.iter().any(should_not_exist) {
            // The existence check reveals the state at `start_ts`, so nothing may commit below it
            // later.
            ctx.concurrency_manager
                .update_max_ts(self.start_ts, Self::KIND)?;
        }
        let two_phases = CommitMode::new(
            CommitKind::TwoPhase,
            ctx.concurrency_manager,
            TimeStamp::zero(),
            Vec::new(),
        );
        let (start_ts, request, budget) = (self.start_ts, self.ctx.clone(), ctx.budget());
        let processed = decide(start_ts, snapshot, &request, ctx, |txn, reader| {
            self.flush_all(txn, reader, two_phases, budget)
        })?;
        Ok(match processed.output {
            Flushed::Locked(locks) => WriteResult {
                modifies: processed.modifies,
                ..WriteResult::unchanged(locks)
            },
            Flushed::LateCopy => WriteResult::unchanged(Vec::new()),
        })
    }
}

/// The result of processing a flush.
enum Flushed {
    /// Write the modifications, except for the keys that these locks block.
    Locked(Vec<LockInfo>),
    /// The transaction has already committed, so write nothing.
    LateCopy,
}

impl Flush {
    fn flush_all<S: Snapshot>(
        self,
        txn: &mut MvccTxn,
        reader: &mut SnapshotReader<S>,
        mut mode: CommitMode<'_>,
        budget: ReadBudget,
    ) -> Result<Flushed> {
        let props = PrewriteProps {
            start_ts: self.start_ts,
            primary: &self.primary,
            lock_ttl: self.lock_ttl,
            txn_size: ANY_NUMBER_OF_KEYS,
            for_update_ts: TimeStamp::zero(),
            min_commit_ts: self.start_ts.next(),
            assertion_level: self.assertion_level,
            skip_constraint_check: range_is_untouched(reader, &self.keys)?,
            is_retry: self.ctx.get_is_retry_request(),
            txn_source: self.ctx.get_txn_source(),
            generation: self.generation,
        };
        let mut locks = BlockingLocks::new(budget);
        let mut failed_assertion = None;
        let replaced = replaced(&self.keys);
        for (index, request) in self.keys.into_iter().enumerate() {
            let key = request.mutation.key.clone();
            let flushed = if replaced.contains(&index) {
                check_key(reader, &props, request, &mode)
            } else {
                prewrite_key(txn, reader, &props, request, &mut mode)
            };
            let Err(error) = flushed else {
                continue;
            };
            if may_be_late_copy(&error, props.start_ts)
                && reader.get_txn_commit_record(&key)?.committed_at().is_some()
            {
                return Ok(Flushed::LateCopy);
            }
            match error {
                mvcc::Error::KeyIsLocked(lock) => {
                    // The response is full. The client retries the whole flush, including the
                    // remaining keys.
                    if !locks.push(*lock) {
                        break;
                    }
                }
                error @ mvcc::Error::AssertionFailed { .. } => {
                    failed_assertion.get_or_insert(error);
                }
                error => return Err(error.into()),
            }
        }
        match failed_assertion {
            Some(error) => Err(error.into()),
            None => Ok(Flushed::Locked(locks.found)),
        }
    }
}

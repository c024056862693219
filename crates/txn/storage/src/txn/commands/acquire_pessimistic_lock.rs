//! KvPessimisticLock: locks all keys of a statement or none, and returns their values or existence.
//!
//! The keys are checked in order. The first key that another transaction holds ends the check: the
//! locks prepared so far are discarded, and the request waits for that key alone, or fails on it.
//! [`crate::txn::acquire`] describes how it waits and resumes.
//!
//! Must never: keep a lock on one key while it waits for another.

use std::future::Future;

use api_version::{ApiVersion, CommandKind};
use kv::{Engine, Modify, Snapshot};
use kvproto_core::kvrpcpb::{self, Assertion, Context, Op, PessimisticLockWakeUpMode};
use lock_manager::{LockManager, WakeUpMode};
use mvcc::{MvccTxn, SnapshotReader};
use tracker::TrackerHandle;
use txn_types::{Key, Lock, LockValue, SharedLocks, TimeStamp};

use super::take_context;
use crate::api::check_txn_keys;
use crate::limits::{Limits, ReadBudget, check_ts};
use crate::txn::actions::acquire_pessimistic_lock::{
    Acquired, KeyLocked, LockProps, acquire_exclusive, acquire_shared,
};
use crate::txn::command::{TxnCommand, WriteContext};
use crate::txn::scheduler::Scheduler;
use crate::{Error, Result};

/// The label in metrics and logs.
pub(crate) const KIND: &str = CommandKind::AcquirePessimisticLock.name();

/// One key of a request.
#[derive(Clone, Debug)]
pub(crate) struct LockedKey {
    pub(crate) key: Key,
    /// It must not exist.
    pub(crate) should_not_exist: bool,
}

/// The KvPessimisticLock command, which acquires the pessimistic locks of one statement.
///
/// # Examples
///
/// A transaction has committed `k = v` at timestamp 20. Another reads it for update.
///
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::tracker;
/// # let store = setup::Store::new();
/// # let setup::Store { stepper, storage, ctx } = &store;
/// # store.put(b"k", b"v", 20)?;
/// use kvproto_core::kvrpcpb::{Mutation, Op, PessimisticLockRequest};
/// use storage::{AcquirePessimisticLock, KeyLocked};
///
/// let mut mutation = Mutation::default();
/// mutation.set_op(Op::PessimisticLock);
/// mutation.set_key(b"k".to_vec());
///
/// let mut request = PessimisticLockRequest::default();
/// request.set_context(ctx.clone());
/// request.set_start_version(30);
/// request.set_for_update_ts(30);
/// request.set_primary_lock(b"k".to_vec());
/// request.set_lock_ttl(3000);
/// request.mut_mutations().push(mutation);
/// request.set_return_values(true);
///
/// let command = AcquirePessimisticLock::try_from(request)?;
/// let locked = stepper.block_on(storage.sched_txn_command(command, tracker()))?;
/// assert_eq!(locked.keys, [KeyLocked::Value(Some(b"v".to_vec()))]);
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct AcquirePessimisticLock {
    pub(crate) ctx: Context,
    pub(crate) keys: Vec<LockedKey>,
    pub(crate) shared: bool,
    pub(crate) primary: Vec<u8>,
    pub(crate) start_ts: TimeStamp,
    pub(crate) ttl: u64,
    pub(crate) for_update_ts: TimeStamp,
    pub(crate) min_commit_ts: TimeStamp,
    pub(crate) is_first_lock: bool,
    /// In milliseconds. Zero means the server's default; a negative value means no waiting.
    pub(crate) wait_timeout: i64,
    pub(crate) return_values: bool,
    pub(crate) check_existence: bool,
    pub(crate) lock_only_if_exists: bool,
    pub(crate) mode: WakeUpMode,
}

/// The result of a pessimistic lock request.
#[derive(Debug, PartialEq)]
pub struct PessimisticLocked {
    /// The wake-up mode of the request, which determines the form of the response.
    pub mode: WakeUpMode,
    /// The result for each key, in the order of the request.
    pub keys: Vec<KeyLocked>,
}

impl TryFrom<kvrpcpb::PessimisticLockRequest> for AcquirePessimisticLock {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::PessimisticLockRequest) -> Result<Self> {
        let start_ts = TimeStamp::from(req.get_start_version());
        let for_update_ts = TimeStamp::from(req.get_for_update_ts());
        check_ts("start_version", start_ts)?;
        check_ts("for_update_ts", for_update_ts)?;
        let mutations = req.take_mutations();
        let shared = mutations
            .first()
            .is_some_and(|first| first.get_op() == Op::SharedPessimisticLock);
        let mut keys = Vec::with_capacity(mutations.len());
        for mutation in mutations {
            match (mutation.get_op(), shared) {
                (Op::PessimisticLock, false) | (Op::SharedPessimisticLock, true) => {}
                (Op::PessimisticLock, true) | (Op::SharedPessimisticLock, false) => {
                    return invalid("shared and exclusive locks in one request");
                }
                (op, _) => return invalid(&format!("a lock request with mutation type {op:?}")),
            }
            keys.push(LockedKey {
                key: Key::from_raw(mutation.get_key()),
                should_not_exist: mutation.get_assertion() == Assertion::NotExist,
            });
        }
        let mode = match req.get_wake_up_mode() {
            PessimisticLockWakeUpMode::WakeUpModeNormal => WakeUpMode::Retry,
            PessimisticLockWakeUpMode::WakeUpModeForceLock if keys.len() > 1 => {
                return invalid("force-lock mode with more than one key");
            }
            PessimisticLockWakeUpMode::WakeUpModeForceLock if shared => {
                return invalid("force-lock mode with a shared lock");
            }
            PessimisticLockWakeUpMode::WakeUpModeForceLock => WakeUpMode::Resume,
        };
        if req.get_lock_only_if_exists()
            && !req.get_return_values()
            && let Some(first) = keys.first()
        {
            let key = first.key.to_raw().map_err(mvcc::Error::InvalidKey)?;
            return Err(mvcc::Error::LockIfExistsFailed { start_ts, key }.into());
        }
        Ok(Self {
            ctx: take_context(req.context.take()),
            keys,
            shared,
            primary: req.take_primary_lock(),
            start_ts,
            ttl: req.get_lock_ttl(),
            for_update_ts,
            min_commit_ts: req.get_min_commit_ts().into(),
            is_first_lock: req.get_is_first_lock(),
            wait_timeout: req.get_wait_timeout(),
            return_values: req.get_return_values(),
            check_existence: req.get_check_existence(),
            lock_only_if_exists: req.get_lock_only_if_exists(),
            mode,
        })
    }
}

fn invalid<T>(why: &str) -> Result<T> {
    Err(Error::InvalidRequest(why.to_owned()))
}

/// The result of checking the keys.
#[derive(Debug)]
pub(crate) enum LockDecision {
    /// All of them can be locked, or are not to be.
    Granted(Granted),
    /// This key is locked by others: the request waits or fails.
    Blocked(Key, LockValue),
    /// Shared locks block this key: they are rewritten to accept no new members, and the request
    /// fails.
    Shrink(Key, SharedLocks),
}

/// The locks of a granted request.
#[derive(Debug)]
pub(crate) struct Granted {
    /// Exclusive locks, to be put in memory or written.
    pub(crate) locks: Vec<(Key, Lock)>,
    /// Shared locks, to be written.
    pub(crate) modifies: Vec<Modify>,
    /// The response to the client.
    pub(crate) output: PessimisticLocked,
}

impl AcquirePessimisticLock {
    /// Encodes the request again, so that it can be stored in the wait queue and resumed.
    pub(crate) fn to_wire(&self) -> kvrpcpb::PessimisticLockRequest {
        let mut req = kvrpcpb::PessimisticLockRequest::default();
        req.set_context(self.ctx.clone());
        for locked in &self.keys {
            let mut mutation = kvrpcpb::Mutation::default();
            mutation.set_op(if self.shared {
                Op::SharedPessimisticLock
            } else {
                Op::PessimisticLock
            });
            mutation.set_key(locked.key.to_raw().unwrap_or_default());
            if locked.should_not_exist {
                mutation.set_assertion(Assertion::NotExist);
            }
            req.mut_mutations().push(mutation);
        }
        req.set_primary_lock(self.primary.clone());
        req.set_start_version(self.start_ts.into_inner());
        req.set_lock_ttl(self.ttl);
        req.set_for_update_ts(self.for_update_ts.into_inner());
        req.set_min_commit_ts(self.min_commit_ts.into_inner());
        req.set_is_first_lock(self.is_first_lock);
        req.set_wait_timeout(self.wait_timeout);
        req.set_return_values(self.return_values);
        req.set_check_existence(self.check_existence);
        req.set_lock_only_if_exists(self.lock_only_if_exists);
        req.set_wake_up_mode(match self.mode {
            WakeUpMode::Retry => PessimisticLockWakeUpMode::WakeUpModeNormal,
            WakeUpMode::Resume => PessimisticLockWakeUpMode::WakeUpModeForceLock,
        });
        req
    }

    /// Checks the request against the size limits.
    pub(crate) fn validate(&self, limits: &Limits) -> Result<()> {
        limits.check_key(&Key::from_raw(&self.primary))?;
        self.keys
            .iter()
            .try_for_each(|locked| limits.check_key(&locked.key))?;
        limits.check_locks(&self.primary, self.keys.len())
    }

    /// Returns the bytes that count against the pending write threshold.
    pub(crate) fn bytes(&self) -> usize {
        let keys: usize = self.keys.iter().map(|locked| locked.key.len()).sum();
        keys + self.primary.len() * self.keys.len()
    }

    /// Checks the keys. Its only side effect is raising `max_ts`.
    pub(crate) fn decide<S: Snapshot>(
        &self,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<LockDecision> {
        let must_not = self.keys.iter().any(|locked| locked.should_not_exist);
        if must_not || self.return_values || self.check_existence {
            // The response reveals the state at this timestamp, so nothing may commit below it
            // later.
            ctx.concurrency_manager
                .update_max_ts(self.for_update_ts, KIND)?;
        }
        let fill_cache = !self.ctx.get_not_fill_cache();
        let mut reader = SnapshotReader::new(self.start_ts, snapshot, fill_cache);
        let decision = self.decide_all(&mut reader, ctx.budget());
        ctx.statistics.add(&reader.take_statistics());
        decision
    }

    fn decide_all<S: Snapshot>(
        &self,
        reader: &mut SnapshotReader<S>,
        mut budget: ReadBudget,
    ) -> Result<LockDecision> {
        let mut txn = MvccTxn::new(self.start_ts);
        let props = LockProps {
            start_ts: self.start_ts,
            primary: &self.primary,
            ttl: self.ttl,
            for_update_ts: self.for_update_ts,
            min_commit_ts: self.min_commit_ts,
            need_value: self.return_values,
            need_existence: self.check_existence,
            lock_only_if_exists: self.lock_only_if_exists,
            allow_conflict: self.mode == WakeUpMode::Resume,
        };
        let mut locks = Vec::with_capacity(self.keys.len());
        let mut results = Vec::with_capacity(self.keys.len());
        for locked in &self.keys {
            let (key, should_not_exist) = (&locked.key, locked.should_not_exist);
            let acquired = if self.shared {
                acquire_shared(&mut txn, reader, &props, key, should_not_exist)?
            } else {
                acquire_exclusive(&txn, reader, &props, key, should_not_exist)?
            };
            let key_result = match acquired {
                Acquired::Lock(lock, key_result) => {
                    locks.push((key.clone(), lock));
                    key_result
                }
                Acquired::Shared(key_result) | Acquired::AsItIs(key_result) => key_result,
                Acquired::Locked(lock) => return Ok(LockDecision::Blocked(key.clone(), lock)),
                Acquired::ShrinkOnly(locks) => {
                    return Ok(LockDecision::Shrink(key.clone(), locks));
                }
            };
            if let Some(value) = key_result.value() {
                budget.take(value.len())?;
            }
            results.push(key_result);
        }
        Ok(LockDecision::Granted(Granted {
            locks,
            modifies: txn.into_modifies(),
            output: PessimisticLocked {
                mode: self.mode,
                keys: results,
            },
        }))
    }
}

impl TxnCommand for AcquirePessimisticLock {
    type Output = PessimisticLocked;

    fn check_api(&self, storage: ApiVersion) -> Result<()> {
        let keys = self.keys.iter().map(|locked| &locked.key);
        let kind = CommandKind::AcquirePessimisticLock;
        check_txn_keys(storage, &self.ctx, kind, keys)
    }

    fn run<E: Engine, L: LockManager>(
        self,
        scheduler: &Scheduler<E, L>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<PessimisticLocked>> + Send + 'static + use<E, L> {
        scheduler.acquire(self, tracker)
    }
}

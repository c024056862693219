//! The commit mode of a prewrite (2PC, async commit or 1PC) and the calculation of its
//! `min_commit_ts`.
//!
//! With async commit and 1PC the server computes the commit timestamp. It must be above every read
//! so far, so it is derived from `max_ts` at the moment when the memory lock is published. If it
//! exceeds the client's `max_commit_ts`, may be ahead of PD or is reserved for ingests, or if an
//! earlier attempt of the request has left an ordinary lock, the request falls back to 2PC. Keys
//! that are already processed keep their locks, which satisfy 2PC as well.
//!
//! Shared locks require 2PC, because CheckSecondaryLocks would not find them.
//!
//! Must never: compute a timestamp before the lock is visible to readers.

use concurrency_manager::{ConcurrencyManager, LockGuard, MemoryLock, TsOrigin};
use mvcc::MvccTxn;
use txn_types::{Key, Lock, SharedLocks, TimeStamp, Write, WriteType};

/// How a transaction commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitKind {
    /// The client chooses the timestamp and sends it to every key.
    TwoPhase,
    /// Async commit: the transaction is committed once all its locks are written, at the largest
    /// `min_commit_ts`.
    Async,
    /// All its keys are in this request, and it is committed by it.
    OnePhase,
}

/// What the lock of a prewrite finds on its key.
#[derive(Debug)]
pub(super) enum LockSlot {
    /// No lock.
    Empty,
    /// An exclusive lock of the same transaction, which it replaces.
    Own,
    /// Shared locks, among which it replaces that of the same transaction.
    Shared(SharedLocks),
}

/// A lock that is not written yet because its transaction may commit in one phase.
#[derive(Debug)]
struct Deferred {
    key: Key,
    lock: Lock,
    /// Whether the key has a pessimistic lock, which the commit must remove.
    was_held: bool,
}

/// Tracks the commit mode of a prewrite, its `min_commit_ts` and its memory locks.
#[derive(Debug)]
pub(crate) struct CommitMode<'a> {
    kind: CommitKind,
    concurrency_manager: &'a ConcurrencyManager,
    /// Raw keys of the other locks, for the primary.
    secondaries: Vec<Vec<u8>>,
    /// The latest commit that the client allows; zero for any.
    max_commit_ts: TimeStamp,
    /// The largest `min_commit_ts` of the keys so far; zero for 2PC.
    final_min_commit_ts: TimeStamp,
    /// The memory locks of the keys so far; none for 2PC.
    guards: Vec<LockGuard>,
    /// Only 1PC defers its locks.
    deferred: Vec<Deferred>,
    /// The lock of the primary of an async commit.
    primary: Option<(Key, Lock)>,
}

impl<'a> CommitMode<'a> {
    /// Creates the state for a commit of `kind`. `secondaries` is stored in the primary lock of an
    /// async commit. A `max_commit_ts` of zero means no limit.
    pub(crate) fn new(
        kind: CommitKind,
        concurrency_manager: &'a ConcurrencyManager,
        max_commit_ts: TimeStamp,
        secondaries: Vec<Vec<u8>>,
    ) -> Self {
        Self {
            kind,
            concurrency_manager,
            secondaries,
            max_commit_ts,
            final_min_commit_ts: TimeStamp::zero(),
            guards: Vec::new(),
            deferred: Vec::new(),
            primary: None,
        }
    }

    /// Returns the current commit mode, which may still fall back to 2PC.
    pub(crate) fn kind(&self) -> CommitKind {
        self.kind
    }

    /// Returns a 2PC mode for mutations that are checked but not written.
    pub(super) fn unpublished(&self) -> Self {
        let max_commit_ts = TimeStamp::zero();
        Self::new(
            CommitKind::TwoPhase,
            self.concurrency_manager,
            max_commit_ts,
            Vec::new(),
        )
    }

    /// Computes the `min_commit_ts` of `lock`, above `for_update_ts`, and publishes the memory
    /// lock. Returns zero for 2PC or a fallback to it.
    pub(super) fn publish(
        &mut self,
        key: &Key,
        lock: &mut Lock,
        for_update_ts: TimeStamp,
    ) -> TimeStamp {
        if self.kind == CommitKind::TwoPhase {
            return TimeStamp::zero();
        }

        let is_async = self.kind == CommitKind::Async;
        let max_commit_ts = self.max_commit_ts;
        let tso_view = self.concurrency_manager.tso_view();

        let guard = self.concurrency_manager.publish(key, |max_ts| {
            let requested_ts = lock.ts.max(for_update_ts).next().max(lock.min_commit_ts);
            let (ts, origin) = if max_ts < requested_ts {
                (requested_ts, TsOrigin::Request)
            } else {
                (max_ts.next(), TsOrigin::MaxTs)
            };

            if ts.is_max() || (!max_commit_ts.is_zero() && ts > max_commit_ts) {
                return None;
            }
            if tso_view.is_some_and(|view| !view.allows_commit_after(ts.prev(), origin)) {
                return None;
            }

            // An ingest at this timestamp would replace the write record. A higher one is no way
            // out, because PD may still give this one to a reader that must see the commit. A
            // store without PD, such as an embedded one, has no ingests.
            if tso_view.is_some() && ts.is_reserved_for_ingest() {
                return None;
            }

            assert!(ts > max_ts, "a commit lies above every read so far");
            assert!(ts > lock.ts, "a transaction commits after its start");

            lock.min_commit_ts = ts;
            lock.use_async_commit = is_async;
            Some(MemoryLock::of(lock, !is_async))
        });
        let Some(guard) = guard else {
            return TimeStamp::zero();
        };
        self.guards.push(guard);

        // A lock resolver finds the other keys of an async commit through its primary.
        if is_async && key.is_encoded_from(&lock.primary) {
            lock.secondaries = std::mem::take(&mut self.secondaries);
        }
        lock.min_commit_ts
    }

    /// Writes `lock`, or defers it for 1PC.
    pub(super) fn lock(&mut self, txn: &mut MvccTxn, key: Key, lock: Lock, slot: LockSlot) {
        match slot {
            LockSlot::Shared(mut locks) => {
                assert_eq!(
                    self.kind,
                    CommitKind::TwoPhase,
                    "shared locks commit in two phases"
                );

                let rejected = locks.insert(lock).err();
                assert!(
                    rejected.is_none(),
                    "a shared lock changes no data: {rejected:?}"
                );
                txn.put_shared_locks(key, &locks, None);
            }
            _ if self.kind == CommitKind::OnePhase => self.deferred.push(Deferred {
                key,
                lock,
                was_held: matches!(slot, LockSlot::Own),
            }),
            _ => {
                // A later key may raise the `min_commit_ts` of the primary.
                if lock.use_async_commit && key.is_encoded_from(&lock.primary) {
                    self.primary = Some((key.clone(), lock.clone()));
                }
                txn.put_lock(key, &lock);
            }
        }
    }

    /// Whether a key that allows `min_commit_ts` makes the request fall back.
    pub(in crate::txn) fn falls_back(&self, min_commit_ts: TimeStamp) -> bool {
        self.kind != CommitKind::TwoPhase && min_commit_ts.is_zero()
    }

    /// Records the `min_commit_ts` of one key. Zero makes the whole request fall back to 2PC.
    pub(crate) fn allow(&mut self, txn: &mut MvccTxn, min_commit_ts: TimeStamp) {
        if self.falls_back(min_commit_ts) {
            self.fall_back(txn);
        } else if self.kind != CommitKind::TwoPhase {
            self.final_min_commit_ts = self.final_min_commit_ts.max(min_commit_ts);
        }
    }

    /// Switches to 2PC, whose stored locks alone block readers.
    fn fall_back(&mut self, txn: &mut MvccTxn) {
        self.kind = CommitKind::TwoPhase;
        self.final_min_commit_ts = TimeStamp::zero();
        self.secondaries = Vec::new();
        self.guards.clear();
        self.primary = None;

        for deferred in self.deferred.drain(..) {
            txn.put_lock(deferred.key, &deferred.lock);
        }
    }

    /// Completes the changes of the request. Returns the `min_commit_ts` of an async commit, the
    /// commit timestamp of a 1PC, or zero; and the guards of the memory locks, to be held until the
    /// changes are applied.
    pub(crate) fn finish(mut self, txn: &mut MvccTxn) -> (TimeStamp, Vec<LockGuard>) {
        let ts = self.final_min_commit_ts;

        match self.kind {
            CommitKind::TwoPhase => {
                assert!(ts.is_zero(), "the client chooses the timestamp of a 2PC");
                assert!(self.guards.is_empty(), "2PC has no memory locks");
            }
            CommitKind::Async => self.raise_primary(txn),
            CommitKind::OnePhase => {
                for deferred in self.deferred.drain(..) {
                    commit(txn, deferred, ts);
                }
            }
        }

        assert!(self.deferred.is_empty(), "only 1PC defers locks");
        (ts, self.guards)
    }

    /// Raises the primary's `min_commit_ts` to that of the secondaries, since a lock resolver reads
    /// the primary first.
    fn raise_primary(&mut self, txn: &mut MvccTxn) {
        let ts = self.final_min_commit_ts;
        let Some((key, mut lock)) = self.primary.take() else {
            return;
        };
        if lock.min_commit_ts >= ts {
            return;
        }

        lock.min_commit_ts = ts;
        for guard in self.guards.iter().filter(|guard| *guard.key() == key) {
            guard.raise_min_commit_ts(ts);
        }
        txn.put_lock(key, &lock);
    }
}

/// Writes the record of a key at once, in place of its lock.
fn commit(txn: &mut MvccTxn, deferred: Deferred, commit_ts: TimeStamp) {
    let Deferred {
        key,
        lock,
        was_held,
    } = deferred;
    assert!(
        commit_ts >= lock.min_commit_ts,
        "1PC commits above the reads of all its keys"
    );

    let write_type = WriteType::from_lock_type(lock.lock_type);
    let write_type = write_type.expect("a prewrite leaves no pessimistic lock");
    let mut write = Write::new(write_type, lock.ts, lock.short_value);
    write.last_change = lock.last_change;
    write.txn_source = lock.txn_source;
    txn.put_write(key.clone(), commit_ts, write.to_bytes());

    if was_held {
        txn.unlock(key, lock.ts, Some(commit_ts));
    }
}

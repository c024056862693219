//! The write steps of a flashback, which [`super::flashback`] runs in sequence.
//! Must never: run on a region that is not in this flashback. Each step checks its snapshot; if the
//! region leaves the flashback state before the write, the engine rejects it.

use kv::Snapshot;
use kvproto_core::kvrpcpb::{CommitRole, Context};
use mvcc::{MvccTxn, SnapshotReader};
use txn_types::{Key, Lock, LockType, LockValue, TimeStamp, Value, Write, WriteType};

use super::batch_rollback::rollback_unprotected;
use super::flashback::{Target, is_lock_of};
use crate::Result;
use crate::txn::actions::commit::commit_key;
use crate::txn::actions::{current_lock, key_is_locked};
use crate::txn::command::{WriteCommand, WriteContext, WriteResult};

/// Bytes of changes after which the rest is left to another round.
const WRITE_SIZE_MAX: usize = 32 * 1024;

/// A write step of a flashback, which the scheduler runs as a [`StepCommand`].
pub(super) trait Step: Clone + Send + Sync + 'static {
    /// The output of the step.
    type Output: Send + 'static;

    /// The label in metrics and logs.
    const KIND: &'static str;

    /// Whether the step must fail once the GC safe point has passed the version. That includes the
    /// commit: a key deleted after the version may have been garbage collected with its old value,
    /// and would then look unchanged.
    const NEEDS_OLD_VERSION: bool = true;

    /// Returns the encoded keys to latch.
    fn keys(&self) -> Vec<&[u8]>;

    /// Returns the bytes that count against the pending write threshold.
    fn write_bytes(&self) -> usize {
        self.keys().iter().map(|key| key.len()).sum()
    }

    /// Processes the step on a snapshot that shows the region in this flashback.
    fn process<S: Snapshot>(
        self,
        target: &Target,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<Self::Output>>;
}

/// A step, and the flashback that it belongs to.
#[derive(Clone, Debug)]
pub(super) struct StepCommand<T> {
    pub(super) target: Target,
    pub(super) step: T,
}

impl<T: Step> WriteCommand for StepCommand<T> {
    type Output = T::Output;

    const KIND: &'static str = T::KIND;

    fn context(&self) -> &Context {
        &self.target.ctx
    }

    fn keys(&self) -> Vec<&[u8]> {
        self.step.keys()
    }

    fn write_bytes(&self) -> usize {
        self.step.write_bytes()
    }

    fn flashback(&self) -> bool {
        true
    }

    fn begins(&self) -> Option<TimeStamp> {
        T::NEEDS_OLD_VERSION.then_some(self.target.version)
    }

    fn process_write<S: Snapshot>(
        self,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<T::Output>> {
        self.target.check_view(&snapshot)?;
        self.step.process(&self.target, snapshot, ctx)
    }
}

/// Rolls back the locks of other transactions.
#[derive(Clone, Debug)]
pub(super) struct RollbackLocks {
    pub(super) locks: Vec<(Key, LockValue)>,
}

impl Step for RollbackLocks {
    /// The first unprocessed key, if the round stopped early.
    type Output = Option<Key>;

    const KIND: &'static str = "flashback_rollback";
    const NEEDS_OLD_VERSION: bool = false;

    fn keys(&self) -> Vec<&[u8]> {
        self.locks.iter().map(|(key, _)| key.as_encoded()).collect()
    }

    fn process<S: Snapshot>(
        self,
        target: &Target,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<Option<Key>>> {
        let mut txn = MvccTxn::new(TimeStamp::zero());
        let mut stopped_at = None;
        for (key, found) in &self.locks {
            if txn.write_size() >= WRITE_SIZE_MAX {
                stopped_at = Some(key.clone());
                break;
            }
            let locks: Vec<&Lock> = match found {
                LockValue::Exclusive(lock) => vec![lock],
                LockValue::Shared(locks) => locks.iter().collect(),
            };
            for lock in locks {
                txn.start_ts = lock.ts;
                let mut reader = target.reader(lock.ts, snapshot.clone());
                let still_there =
                    current_lock(&txn, &mut reader, key)?.is_some_and(|now| match now {
                        LockValue::Exclusive(now) => now.ts == lock.ts,
                        LockValue::Shared(now) => now.contains(lock.ts),
                    });
                let done = if still_there {
                    rollback_unprotected(&mut txn, &mut reader, key, ctx.concurrency_manager)
                } else {
                    Ok(())
                };
                ctx.statistics.add(&reader.take_statistics());
                done?;
            }
        }
        Ok(WriteResult::from_txn(txn, stopped_at))
    }
}

/// The value of a key at the flashback version.
struct OldValue {
    /// `None` if the key was deleted or did not exist.
    put: Option<StoredValue>,
}

/// A value as a lock or a record carries it.
enum StoredValue {
    Inline(Value),
    /// A long value, stored in the default column family under the start timestamp.
    Long(Value),
}

impl OldValue {
    fn read<S: Snapshot>(reader: &mut SnapshotReader<S>, key: &Key) -> Result<OldValue> {
        let version = reader.start_ts();
        let put = match reader.get_write(key, version)? {
            Some((_, mut write)) if write.write_type == WriteType::Put => {
                Some(match write.short_value.take() {
                    Some(value) => StoredValue::Inline(value),
                    None => StoredValue::Long(reader.load_data(key, write)?),
                })
            }
            Some(_) | None => None,
        };
        Ok(OldValue { put })
    }

    /// Whether it is a value, and what goes into the lock or record; a long one is written.
    fn copy(self, txn: &mut MvccTxn, key: &Key) -> (bool, Option<Value>) {
        match self.put {
            None => (false, None),
            Some(StoredValue::Inline(value)) => (true, Some(value)),
            Some(StoredValue::Long(value)) => {
                txn.put_value(key.clone(), txn.start_ts, value);
                (true, None)
            }
        }
    }
}

/// Locks the first changed key; committing the lock restores its old value.
#[derive(Clone, Debug)]
pub(super) struct LockFirst {
    pub(super) key: Key,
}

impl Step for LockFirst {
    type Output = ();

    const KIND: &'static str = "flashback_lock";

    fn keys(&self) -> Vec<&[u8]> {
        vec![self.key.as_encoded()]
    }

    fn process<S: Snapshot>(
        self,
        target: &Target,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<()>> {
        let start_ts = target.start_ts;
        let mut txn = MvccTxn::new(start_ts);
        let mut own = target.reader(start_ts, snapshot.clone());
        let mut reader = target.reader(target.version, snapshot);
        let record = own.get_txn_commit_record(&self.key)?.status();
        ctx.statistics.add(&own.take_statistics());
        match reader.load_lock(&self.key)? {
            Some(lock) if is_lock_of(&lock, start_ts) => {}
            // The lock was written after the rollback phase, which has to run again.
            Some(lock) => return Err(key_is_locked(lock, &self.key).into()),
            // A late copy of a request: the flashback is complete, or was rolled back by another
            // one.
            None if record.is_some_and(|(_, kind)| kind != WriteType::Rollback) => {}
            None if record.is_some() => return Err(target.not_prepared()),
            None => {
                let old = OldValue::read(&mut reader, &self.key)?;
                let (is_put, short_value) = old.copy(&mut txn, &self.key);
                let lock_type = if is_put {
                    LockType::Put
                } else {
                    LockType::Delete
                };
                // The primary is the encoded key, as TiKV writes it.
                let primary = self.key.as_encoded().to_vec();
                let mut lock = Lock::new(lock_type, primary, start_ts, 0);
                lock.short_value = short_value;
                lock.txn_size = 1;
                txn.put_lock(self.key.clone(), &lock);
            }
        }
        ctx.statistics.add(&reader.take_statistics());
        Ok(WriteResult::from_txn(txn, ()))
    }
}

/// Rewrites changed keys with their old values.
#[derive(Clone, Debug)]
pub(super) struct RewriteKeys {
    /// The first changed key, whose lock shows that the flashback is still in progress.
    pub(super) first: Key,
    pub(super) keys: Vec<Key>,
    pub(super) commit_ts: TimeStamp,
}

impl Step for RewriteKeys {
    /// The first unprocessed key, if the round stopped early.
    type Output = Option<Key>;

    const KIND: &'static str = "flashback_rewrite";

    fn keys(&self) -> Vec<&[u8]> {
        let keys = self.keys.iter().chain([&self.first]);
        keys.map(Key::as_encoded).collect()
    }

    fn write_bytes(&self) -> usize {
        let key_bytes: usize = self.keys.iter().map(|key| key.as_encoded().len()).sum();
        WRITE_SIZE_MAX + key_bytes
    }

    fn process<S: Snapshot>(
        self,
        target: &Target,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<Option<Key>>> {
        let start_ts = target.start_ts;
        let mut now = target.reader(TimeStamp::max(), snapshot.clone());
        let mut old = target.reader(target.version, snapshot);
        let first = now.load_lock(&self.first)?;
        if !first.is_some_and(|lock| is_lock_of(&lock, start_ts)) {
            return Err(target.not_prepared());
        }
        let mut txn = MvccTxn::new(start_ts);
        let mut stopped_at = None;
        for key in &self.keys {
            if txn.write_size() >= WRITE_SIZE_MAX {
                stopped_at = Some(key.clone());
                break;
            }
            let newest = now.get_write(key, TimeStamp::max())?;
            if !newest.is_some_and(|(ts, _)| target.version < ts && ts < self.commit_ts) {
                continue;
            }
            let (is_put, short_value) = OldValue::read(&mut old, key)?.copy(&mut txn, key);
            let write_type = if is_put {
                WriteType::Put
            } else {
                WriteType::Delete
            };
            let write = Write::new(write_type, start_ts, short_value);
            txn.put_write(key.clone(), self.commit_ts, write.to_bytes());
        }
        ctx.statistics.add(&now.take_statistics());
        ctx.statistics.add(&old.take_statistics());
        Ok(WriteResult {
            one_pc: true,
            ..WriteResult::from_txn(txn, stopped_at)
        })
    }
}

/// Commits the first key: from then on the flashback is complete.
///
/// A repeated prepare may have locked a key that was written after the end of the flashback. That
/// lock is rolled back: change feeds have long passed `commit_ts`, and no commit may follow.
#[derive(Clone, Debug)]
pub(super) struct CommitFirst {
    pub(super) key: Key,
    pub(super) commit_ts: TimeStamp,
}

impl Step for CommitFirst {
    type Output = ();

    const KIND: &'static str = "flashback_commit";

    fn keys(&self) -> Vec<&[u8]> {
        vec![self.key.as_encoded()]
    }

    fn process<S: Snapshot>(
        self,
        target: &Target,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<()>> {
        let start_ts = target.start_ts;

        let mut now = target.reader(TimeStamp::max(), snapshot.clone());
        let newest = now.get_write(&self.key, TimeStamp::max())?;
        let is_written_later = newest.is_some_and(|(ts, _)| ts > self.commit_ts);
        ctx.statistics.add(&now.take_statistics());

        let mut txn = MvccTxn::new(start_ts);
        let mut reader = target.reader(start_ts, snapshot);
        let released = if is_written_later {
            rollback_unprotected(&mut txn, &mut reader, &self.key, ctx.concurrency_manager)
        } else {
            let role = CommitRole::Unknown;
            let committed = commit_key(&mut txn, &mut reader, &self.key, self.commit_ts, role);
            committed.map_err(Into::into)
        };
        ctx.statistics.add(&reader.take_statistics());
        released?;

        Ok(WriteResult::from_txn(txn, ()))
    }
}

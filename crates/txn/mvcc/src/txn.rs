//! The modifications of one command, collected until they are written atomically.
//!
//! There is at most one modification of the lock of a key: a later one replaces an earlier one,
//! because a write batch may contain each lock only once.

use std::collections::HashMap;

use engine_traits::Cf;
use kv::Modify;
use lock_manager::ReleasedLock;
use txn_types::{Key, Lock, LockValue, SharedLocks, TimeStamp, Value};

use crate::{Error, Result};

/// The effect of the collected modifications on the lock of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PendingLock {
    /// None; the snapshot has the current lock.
    Untouched,
    /// They remove it.
    Removed,
    /// They write this lock.
    Present(LockValue),
}

/// The changes of one command of one transaction.
#[derive(Debug)]
pub struct MvccTxn {
    /// The start timestamp of the transaction.
    pub start_ts: TimeStamp,
    modifies: Vec<Modify>,
    write_size: usize,
    released: Vec<ReleasedLock>,
    /// The index in `modifies` of each lock modification.
    locks: HashMap<Key, usize>,
}

impl MvccTxn {
    /// Creates an empty set of modifications.
    #[must_use]
    pub fn new(start_ts: TimeStamp) -> Self {
        Self {
            start_ts,
            modifies: Vec::new(),
            write_size: 0,
            released: Vec::new(),
            locks: HashMap::new(),
        }
    }

    /// Returns the bytes of the keys and values of the modifications.
    #[must_use]
    pub fn write_size(&self) -> usize {
        self.write_size
    }

    /// Returns whether there are no modifications.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.modifies.is_empty()
    }

    /// Returns the modifications.
    #[must_use]
    pub fn into_modifies(self) -> Vec<Modify> {
        self.modifies
    }

    /// Takes the locks that the modifications release.
    pub fn take_released(&mut self) -> Vec<ReleasedLock> {
        std::mem::take(&mut self.released)
    }

    fn push(&mut self, modify: Modify) {
        self.write_size += modify.size();
        self.modifies.push(modify);
    }

    /// Adds the modification of a lock, in the place of an earlier one of the same key.
    fn change_lock(&mut self, modify: Modify) {
        let Some(&index) = self.locks.get(modify.key()) else {
            self.locks.insert(modify.key().clone(), self.modifies.len());
            return self.push(modify);
        };

        let earlier = &mut self.modifies[index];
        assert!(
            earlier.key() == modify.key(),
            "the index of a lock is stable"
        );

        self.write_size = self.write_size - earlier.size() + modify.size();
        *earlier = modify;
    }

    /// Writes a lock.
    pub fn put_lock(&mut self, key: Key, lock: &Lock) {
        self.change_lock(Modify::Put(Cf::Lock, key, lock.to_bytes()));
    }

    /// Writes a container of shared locks, or removes the lock if the container is empty. Only the
    /// last member to leave wakes waiters: `left` holds its start timestamp and its commit
    /// timestamp, if any.
    pub fn put_shared_locks(
        &mut self,
        key: Key,
        locks: &SharedLocks,
        left: Option<(TimeStamp, Option<TimeStamp>)>,
    ) {
        if !locks.is_empty() {
            self.change_lock(Modify::Put(Cf::Lock, key, locks.to_bytes()));
            return;
        }

        match left {
            Some((start_ts, commit_ts)) => self.unlock(key, start_ts, commit_ts),
            None => self.change_lock(Modify::Delete(Cf::Lock, key)),
        }
    }

    /// Removes the lock of the transaction `start_ts`. `commit_ts` is its commit timestamp, if it
    /// committed.
    pub fn unlock(&mut self, key: Key, start_ts: TimeStamp, commit_ts: Option<TimeStamp>) {
        assert!(
            commit_ts.is_none_or(|commit_ts| commit_ts > start_ts),
            "a transaction commits after its start"
        );

        self.released.push(ReleasedLock {
            key: key.clone(),
            start_ts,
            commit_ts,
        });
        self.change_lock(Modify::Delete(Cf::Lock, key));
    }

    /// Writes a value that is too long for the lock.
    pub fn put_value(&mut self, key: Key, start_ts: TimeStamp, value: Value) {
        self.push(Modify::Put(Cf::Default, key.append_ts(start_ts), value));
    }

    /// Removes a value that was too long for the lock.
    pub fn delete_value(&mut self, key: Key, start_ts: TimeStamp) {
        self.push(Modify::Delete(Cf::Default, key.append_ts(start_ts)));
    }

    /// Writes a commit or rollback record in its stored form.
    pub fn put_write(&mut self, key: Key, commit_ts: TimeStamp, record: Vec<u8>) {
        self.push(Modify::Put(Cf::Write, key.append_ts(commit_ts), record));
    }

    /// Removes a record.
    pub fn delete_write(&mut self, key: Key, commit_ts: TimeStamp) {
        self.push(Modify::Delete(Cf::Write, key.append_ts(commit_ts)));
    }

    /// Returns the effect of the modifications so far on the lock of `key`. A command that handles
    /// several locks of one key must see its own earlier changes.
    pub fn pending_lock(&self, key: &Key) -> Result<PendingLock> {
        let Some(&index) = self.locks.get(key) else {
            return Ok(PendingLock::Untouched);
        };

        match &self.modifies[index] {
            Modify::Put(_, _, bytes) => LockValue::parse(bytes)
                .map(PendingLock::Present)
                .map_err(|error| Error::corruption(Cf::Lock, key.as_encoded(), error)),
            Modify::Delete(..) | Modify::DeleteRange(..) => Ok(PendingLock::Removed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use txn_types::LockType;

    fn key() -> Key {
        Key::from_raw(b"k")
    }

    fn lock(start: u64) -> Lock {
        Lock::new(LockType::Lock, b"p".to_vec(), start.into(), 3000)
    }

    fn size(txn: &MvccTxn) -> usize {
        txn.modifies.iter().map(Modify::size).sum()
    }

    #[test]
    fn changes_go_to_their_column_families() {
        let mut txn = MvccTxn::new(10.into());
        txn.put_value(key(), 10.into(), b"long".to_vec());
        txn.delete_value(key(), 5.into());
        txn.put_write(key(), 20.into(), b"record".to_vec());
        txn.delete_write(key(), 15.into());
        txn.put_lock(key(), &lock(10));
        assert_eq!(txn.write_size(), size(&txn));
        let expected = vec![
            Modify::Put(Cf::Default, key().append_ts(10.into()), b"long".to_vec()),
            Modify::Delete(Cf::Default, key().append_ts(5.into())),
            Modify::Put(Cf::Write, key().append_ts(20.into()), b"record".to_vec()),
            Modify::Delete(Cf::Write, key().append_ts(15.into())),
            Modify::Put(Cf::Lock, key(), lock(10).to_bytes()),
        ];
        assert_eq!(txn.into_modifies(), expected);
    }

    #[test]
    fn a_lock_is_changed_once_and_seen_by_later_steps() {
        let mut txn = MvccTxn::new(10.into());
        assert_eq!(txn.pending_lock(&key()).unwrap(), PendingLock::Untouched);
        txn.put_lock(key(), &lock(10));
        txn.put_write(key(), 20.into(), Vec::new());
        let present = PendingLock::Present(LockValue::Exclusive(lock(10)));
        assert_eq!(txn.pending_lock(&key()).unwrap(), present);
        txn.unlock(key(), 10.into(), Some(20.into()));
        assert_eq!(txn.pending_lock(&key()).unwrap(), PendingLock::Removed);
        assert_eq!(txn.write_size(), size(&txn));
        let released = txn.take_released();
        let modifies = txn.into_modifies();
        assert_eq!(modifies.len(), 2);
        assert_eq!(modifies[0], Modify::Delete(Cf::Lock, key()));
        let expected = ReleasedLock {
            key: key(),
            start_ts: 10.into(),
            commit_ts: Some(20.into()),
        };
        assert_eq!(released, [expected]);
    }

    #[test]
    fn only_the_last_member_releases_a_shared_lock() {
        let mut locks = SharedLocks::new();
        assert_eq!(locks.insert(lock(10)), Ok(None));
        assert_eq!(locks.insert(lock(11)), Ok(None));
        let mut txn = MvccTxn::new(10.into());
        locks.remove(10.into());
        txn.put_shared_locks(key(), &locks, Some((10.into(), None)));
        assert!(txn.take_released().is_empty());
        let present = PendingLock::Present(LockValue::Shared(locks.clone()));
        assert_eq!(txn.pending_lock(&key()).unwrap(), present);
        locks.remove(11.into());
        txn.put_shared_locks(key(), &locks, Some((11.into(), None)));
        assert_eq!(txn.take_released().len(), 1);
        assert_eq!(txn.into_modifies(), [Modify::Delete(Cf::Lock, key())]);
    }
}

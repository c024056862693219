//! Delayed duplicates of requests, which arrive after their transaction has ended.
//! Must never: be mistaken for a client that is still active.

use std::collections::BTreeSet;

use engine_traits::KvEngine;
use mvcc::Error as MvccError;
use storage::Error;

use super::client::{Clients, Died, Open};
use super::record::{CommitMode, RawKey, Reported};

impl<K: KvEngine> Clients<'_, K> {
    /// Now and then something arrives late.
    pub(super) async fn arrive_late(&self, open: &Open, reported: Reported) {
        if self.deaths.get() == 0 {
            return;
        }
        // A client that crashes here already knows the outcome of its transaction.
        if matches!(reported, Reported::Committed(_)) && self.rng.chance(1, 4) {
            let _ = self.prewrite_late(open).await;
        }
        if self.rng.chance(1, 8) {
            let _ = self.lock_late(open).await;
        }
    }

    /// After the commit a prewrite locks nothing any more.
    async fn prewrite_late(&self, open: &Open) -> Result<(), Died> {
        let mut part: Vec<RawKey> = open.keys().into_iter().collect();
        let Some(primary) = open.primary.clone().or_else(|| part.first().cloned()) else {
            return Ok(());
        };
        if part.len() > 1 && self.rng.chance(1, 2) {
            part.retain(|key| *key != primary);
        }
        let mut request = self.prewrite_request(open, &primary, &part);
        request.set_try_one_pc(open.txn.commit == CommitMode::OnePhase);
        let before = self.locks_of(open).await;
        match self.call(request).await? {
            Ok(_)
            | Err(Error::Mvcc(
                MvccError::WriteConflict { .. } | MvccError::PessimisticLockNotFound { .. },
            )) => {}
            Err(error) => panic!("a late prewrite of {:?}: {error}", open.txn),
        }
        let after = self.locks_of(open).await;
        assert!(
            after.is_subset(&before),
            "locked again: {after:?} of {:?}",
            open.txn
        );
        Ok(())
    }

    /// If this leaves a lock, another client has to resolve it.
    async fn lock_late(&self, open: &Open) -> Result<(), Died> {
        let Some(key) = open.txn.reads.iter().find(|read| read.locked) else {
            return Ok(());
        };
        let mut request = self.lock_request(open, &key.key, &key.key);
        request.set_primary_lock(open.primary.clone().unwrap_or_default());
        request.set_wait_timeout(-1);
        let _ = self.call(request).await?;
        Ok(())
    }

    async fn locks_of(&self, open: &Open) -> BTreeSet<RawKey> {
        let locks = self.scan_locks().await;
        let own = locks
            .into_iter()
            .filter(|lock| lock.get_lock_version() == open.txn.start);
        own.map(|mut lock| lock.take_key()).collect()
    }
}

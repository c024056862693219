//! Admission of writes as the disk fills up.
//!
//! A full disk stops an engine in the middle of an operation, and leaves no space for the work that
//! would free it. A higher layer therefore monitors the free space and reports it to the engine,
//! which rejects writes before the disk does:
//!
//! 1. While the disk is *almost full*, writes that add data or locks are rejected. Writes that only
//!    end transactions or remove data pass, and so do requests that ask for it with
//!    `disk_full_opt`.
//! 2. Once it is *full*, only requests that are allowed on a full disk may add data. Deletions
//!    continue: on a store that cannot move data elsewhere they are the only way out.
//! 3. Once it is *exhausted*, the remaining space is reserved for the engine's own writes.
//! 4. Reads continue.
//!
//! A fast writer could pass all these stages between two checks of the disk. The monitor therefore
//! also sets a budget of bytes that may be written before the next check, and is woken when it is
//! used up.
//!
//! This module must never check the disk itself.

use std::future::poll_fn;
use std::sync::atomic::{AtomicI64, AtomicU8, Ordering};
use std::task::Poll;

use api_version::ApiV2;
use engine_traits::Cf;
use futures::task::AtomicWaker;
use kvproto_core::kvrpcpb::DiskFullOpt;
use txn_types::{Lock, LockType, WriteRef, WriteType};

use crate::{Modify, Result, region_error};

/// How full the disk is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DiskStatus {
    /// There is enough free space.
    #[default]
    Normal,
    /// Free space is below the reserve.
    AlmostFull,
    /// Free space is below half of the reserve.
    Full,
    /// Only a small part of the reserve is left.
    Exhausted,
}

/// Admits or rejects writes according to the disk status.
pub struct DiskGate {
    status: AtomicU8,
    /// Bytes that may be written before the next check of the disk.
    budget: AtomicI64,
    watcher: AtomicWaker,
}

impl Default for DiskGate {
    fn default() -> Self {
        DiskGate {
            status: AtomicU8::default(),
            budget: AtomicI64::new(i64::MAX),
            watcher: AtomicWaker::new(),
        }
    }
}

impl DiskGate {
    /// Sets the status, and the `budget` of bytes after which [`DiskGate::used_up`] completes.
    pub fn set(&self, status: DiskStatus, budget: u64) {
        self.status.store(status as u8, Ordering::Relaxed);
        let budget = i64::try_from(budget).unwrap_or(i64::MAX);
        self.budget.store(budget, Ordering::Relaxed);
    }

    /// Returns the status that was set last.
    pub fn status(&self) -> DiskStatus {
        match self.status.load(Ordering::Relaxed) {
            0 => DiskStatus::Normal,
            1 => DiskStatus::AlmostFull,
            2 => DiskStatus::Full,
            _ => DiskStatus::Exhausted,
        }
    }

    /// Charges an admitted write to the budget.
    pub fn count(&self, bytes: usize) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let before = self.budget.fetch_sub(bytes, Ordering::Relaxed);
        if before > 0 && before <= bytes {
            self.watcher.wake();
        }
    }

    /// Waits until the budget is used up. Only one task may wait at a time.
    pub async fn used_up(&self) {
        poll_fn(|cx| {
            self.watcher.register(cx.waker());
            if self.budget.load(Ordering::Relaxed) > 0 {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }

    /// Rejects a write to `store_id` that the disk status does not allow.
    pub fn check(&self, store_id: u64, requested: DiskFullOpt, modifies: &[Modify]) -> Result<()> {
        let (reason, is_allowed_by_request) = match self.status() {
            DiskStatus::Normal => return Ok(()),
            DiskStatus::AlmostFull => (
                "the disk is almost full",
                requested != DiskFullOpt::NotAllowedOnFull,
            ),
            DiskStatus::Full => (
                "the disk is full",
                requested == DiskFullOpt::AllowedOnAlreadyFull,
            ),
            DiskStatus::Exhausted => {
                if requested == DiskFullOpt::AllowedOnAlreadyFull {
                    return Ok(());
                }
                let reason = "the disk is full, with no space left even for deletions";
                return Err(region_error::disk_full(store_id, reason).into());
            }
        };
        if is_allowed_by_request || !brings_data(modifies) {
            return Ok(());
        }
        Err(region_error::disk_full(store_id, reason).into())
    }
}

/// Returns whether the write adds values or locks. Commit and rollback records remove a lock or a
/// value, and so will a `Delete` lock.
fn brings_data(modifies: &[Modify]) -> bool {
    let unlocks = |modify: &Modify| matches!(modify, Modify::Delete(Cf::Lock, _));
    modifies.iter().any(|modify| match modify {
        // The tombstone of a raw key in API V2. As an API V1 value it is no larger than a deletion.
        Modify::Put(Cf::Default, _, value) => value != ApiV2::DELETED,
        Modify::Put(Cf::Lock, _, value) => {
            !Lock::parse(value).is_ok_and(|lock| lock.lock_type == LockType::Delete)
        }
        // Without a lock this is a one-phase commit, which adds data.
        Modify::Put(Cf::Write, _, value) => {
            WriteRef::parse(value).is_ok_and(|write| write.write_type == WriteType::Put)
                && !modifies.iter().any(unlocks)
        }
        Modify::Put(Cf::Raft, ..) | Modify::Delete(..) | Modify::DeleteRange(..) => false,
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use txn_types::{Key, TimeStamp, Write};

    use super::*;
    use crate::Error;

    #[test]
    fn writes_are_admitted_by_disk_status() {
        use DiskFullOpt::{AllowedOnAlmostFull, AllowedOnAlreadyFull, NotAllowedOnFull};
        use DiskStatus::{AlmostFull, Exhausted, Full, Normal};

        let key = || Key::from_raw(b"k");
        let put = |cf| vec![Modify::Put(cf, key(), Vec::new())];
        let commit = vec![
            Modify::Delete(Cf::Lock, key()),
            Modify::Put(Cf::Write, key(), Vec::new()),
        ];
        let prewrite = [put(Cf::Lock), commit.clone()].concat();
        let removal = vec![
            Modify::Delete(Cf::Default, key()),
            Modify::DeleteRange(Cf::Write, key(), key()),
        ];
        let lock = |lock_type| {
            let lock = Lock::new(lock_type, b"k".to_vec(), TimeStamp::new(1), 0);
            vec![Modify::Put(Cf::Lock, key(), lock.to_bytes())]
        };
        let one_step = |write_type| {
            let write = Write::new(write_type, TimeStamp::new(1), None);
            vec![Modify::Put(Cf::Write, key(), write.to_bytes())]
        };
        let raw_deletion = vec![Modify::Put(Cf::Default, key(), ApiV2::DELETED.to_vec())];
        let gate = DiskGate::default();
        for (status, requested, brings, ends) in [
            (Normal, NotAllowedOnFull, true, true),
            (AlmostFull, NotAllowedOnFull, false, true),
            (AlmostFull, AllowedOnAlmostFull, true, true),
            (AlmostFull, AllowedOnAlreadyFull, true, true),
            (Full, NotAllowedOnFull, false, true),
            (Full, AllowedOnAlmostFull, false, true),
            (Full, AllowedOnAlreadyFull, true, true),
            (Exhausted, NotAllowedOnFull, false, false),
            (Exhausted, AllowedOnAlmostFull, false, false),
            (Exhausted, AllowedOnAlreadyFull, true, true),
        ] {
            gate.set(status, 0);
            assert_eq!(gate.status(), status);
            for (modifies, allowed) in [
                (&put(Cf::Default), brings),
                (&prewrite, brings),
                (&one_step(WriteType::Put), brings),
                (&lock(LockType::Put), brings),
                (&commit, ends),
                (&removal, ends),
                // Deletions by transactions, and of raw keys in API V2.
                (&lock(LockType::Delete), ends),
                (&one_step(WriteType::Delete), ends),
                (&raw_deletion, ends),
            ] {
                let checked = gate.check(7, requested, modifies);
                assert_eq!(
                    checked.is_ok(),
                    allowed,
                    "{status:?} {requested:?} {modifies:?}"
                );
                if let Err(error) = checked {
                    let Error::Region(error) = error else {
                        panic!("{error}");
                    };
                    assert_eq!(error.get_disk_full().get_store_id(), [7]);
                    assert!(error.get_disk_full().get_reason().contains("full"));
                }
            }
        }
    }
    #[test]
    fn monitor_is_woken_when_the_budget_is_used_up() {
        let gate = DiskGate::default();
        gate.count(1 << 50);
        assert!(gate.used_up().now_or_never().is_none());
        gate.set(DiskStatus::Normal, 100);
        gate.count(99);
        assert!(gate.used_up().now_or_never().is_none());
        let used_up = gate.used_up();
        gate.count(1);
        assert!(used_up.now_or_never().is_some());
        gate.set(DiskStatus::Normal, 100);
        assert!(gate.used_up().now_or_never().is_none());
    }
}

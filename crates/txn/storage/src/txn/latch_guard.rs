//! A guard for the latches that a command holds or waits for.
//!
//! 1. Dropping the guard wakes the next waiters, in whatever state the command is.
//! 2. A submitted write may be applied at any time until its outcome is known. If its latches were
//!    released earlier, the next command would be processed on stale data, and both would report
//!    success. So a guard that is dropped between the submission of a write and a known outcome
//!    releases nothing until the process exits: it poisons its latches and leaks its memory locks.
//!    The reason does not matter: the engine may not know the outcome, or the task may have been
//!    dropped.
//! 3. No command waits for a poisoned latch. The wait would never end, would take memory from other
//!    requests, and would block shutdown. The command is rejected with an error that names the
//!    reason.
//!
//! Must never: be leaked.

use std::sync::Arc;

use concurrency_manager::LockGuard;
use futures::channel::oneshot;
use kv::{WriteOutcome, region_error};

use super::latch::{LatchSet, Latches};
use crate::raw::PendingTs;
use crate::{Error, Result};

/// Wakes a command that waits for latches.
pub(super) type Waker = oneshot::Sender<()>;

/// What shows a write to readers and to change feeds until it has finished.
pub(super) enum InFlight {
    Nothing,
    /// Those of an async commit or a 1PC.
    MemoryLocks(Vec<LockGuard>),
    /// The version of a raw write under API V2.
    RawVersion(PendingTs),
}

impl InFlight {
    /// Keeps showing the write until the process exits.
    fn keep(self) {
        match self {
            InFlight::Nothing => {}
            InFlight::MemoryLocks(locks) => locks.into_iter().for_each(LockGuard::keep),
            InFlight::RawVersion(ts) => std::mem::forget(ts),
        }
    }
}

/// Latches of one command.
pub(super) struct LatchGuard {
    latches: Arc<Latches<Waker>>,
    set: LatchSet,
    id: u64,
    /// It is released before the latches.
    pub(super) in_flight: InFlight,
    /// Whether the command has submitted a write whose outcome is not known.
    in_doubt: bool,
}

impl LatchGuard {
    pub(super) async fn acquire(
        latches: &Arc<Latches<Waker>>,
        set: LatchSet,
        id: u64,
    ) -> Result<Self> {
        let mut guard = Self {
            latches: Arc::clone(latches),
            set,
            id,
            in_flight: InFlight::Nothing,
            in_doubt: false,
        };
        loop {
            let (waker, woken) = oneshot::channel();
            let mut waker = Some(waker);
            let mut token = || waker.take().unwrap_or_else(|| oneshot::channel().0);
            if guard.latches.acquire(&mut guard.set, id, &mut token) {
                return Ok(guard);
            }
            if guard.set.is_poisoned() {
                return Err(poisoned_error());
            }
            // An error means that the waker was dropped unsent; retrying is correct in either case.
            let _ = woken.await;
        }
    }

    /// Transfers the latch of `key` to a new guard with `id`. Returns `None` if it is not held.
    pub(super) fn split_off(&mut self, key: &[u8], id: u64) -> Option<Self> {
        let set = self.latches.split_off(&mut self.set, self.id, key, id)?;
        Some(Self {
            latches: Arc::clone(&self.latches),
            set,
            id,
            in_flight: InFlight::Nothing,
            in_doubt: false,
        })
    }

    /// Whether the latch of `key` is held.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.latches.covers(&self.set, key)
    }

    /// Marks that the command is submitting a write.
    pub(super) fn write_begins(&mut self) {
        assert!(self.set.is_complete(), "a write needs all its latches");
        assert!(!self.in_doubt, "no write may follow one that is in doubt");

        self.in_doubt = true;
    }

    /// Records the result of the write, whose outcome may be unknown. A write that waits for disk
    /// space needs no latches: the engine rejects writes that are based on a snapshot without it.
    pub(super) fn write_ended(&mut self, result: &kv::Result<()>) {
        self.in_doubt = result.as_ref().is_err_and(|error| {
            let region_error = error.region_error();
            error.write_outcome() == WriteOutcome::Unknown
                && !region_error.is_some_and(region_error::is_undetermined_while_disk_full)
        });
        if self.in_doubt {
            tracing::warn!("write outcome unknown, its keys stay latched until a restart");
        }
    }

    /// Returns whether a write is in doubt, so that no command may be processed on the keys.
    pub(super) fn in_doubt(&self) -> bool {
        self.in_doubt
    }
}

/// Returns the error for a command that needs a poisoned latch.
pub(super) fn poisoned_error() -> Error {
    let reason = "the outcome of an earlier write of the key is unknown";
    Error::Kv(region_error::server_is_busy(reason).into())
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        let in_flight = std::mem::replace(&mut self.in_flight, InFlight::Nothing);

        if self.in_doubt {
            in_flight.keep();
            // Drop the wakers unsent: the waiters retry and find the latches poisoned.
            drop(self.latches.poison(&mut self.set, self.id));
            return;
        }
        drop(in_flight);
        for waker in self.latches.release(&mut self.set, self.id) {
            // A receiver that is gone belongs to a guard that was dropped, and its drop passes the
            // latch on.
            let _ = waker.send(());
        }
    }
}

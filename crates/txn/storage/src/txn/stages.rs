//! The stages that a write command ([`super::execute`]) and a lock request ([`super::acquire`])
//! share, each with its deadline checks and its metrics. [`super::leader_view`] has their snapshot.
//!
//! Must never: read a clock other than the injected one, or submit a write without latches.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use kv::{Engine, WriteData};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use mvcc::Statistics;
use runtime::Instant;
use tracker::TrackerHandle;

use super::command::WriteContext;
use super::early_response::write_and_notify;
use super::latch::LatchSet;
use super::latch_guard::LatchGuard;
use super::scheduler::Scheduler;
use crate::deadline::Deadline;
use crate::{Error, Result, metrics, statistics};

/// Latches that a command has just acquired.
pub(super) struct Latched {
    pub(super) guard: LatchGuard,
    /// When the command got the last of them.
    pub(super) at: Instant,
    /// How long it waited for them, which excludes its wait for a pool thread.
    pub(super) waited: Duration,
}

/// A write on its way to the engine.
pub(super) struct Submission {
    /// The label of the command in metrics.
    pub(super) kind: &'static str,
    pub(super) ctx: Context,
    pub(super) data: WriteData,
    pub(super) deadline: Deadline,
}

impl<E: Engine, L: LockManager> Scheduler<E, L> {
    /// Waits for latches, but only until the deadline: their holder may be waiting for the disk.
    pub(super) async fn latch(&self, latch_set: LatchSet, deadline: &Deadline) -> Result<Latched> {
        let shared = &self.shared;
        let requested_at = shared.clock.now();

        // An expired command must not block others on its keys.
        deadline.check(&shared.clock)?;

        let acquired = pin!(LatchGuard::acquire(
            &shared.latches,
            latch_set,
            self.next_id()
        ));
        let guard = deadline.wait_for(&shared.waits.timer, acquired).await??;
        deadline.check(&shared.clock)?;

        let at = shared.clock.now();
        Ok(Latched {
            guard,
            at,
            waited: at - requested_at,
        })
    }

    /// Calls `process`, which reads a snapshot, and records what the snapshot and the reads cost.
    pub(super) fn process<T>(
        &self,
        kind: &'static str,
        tracker: &TrackerHandle,
        snapshot_requested_at: Instant,
        process: impl FnOnce(&mut WriteContext<'_>) -> Result<T>,
    ) -> Result<T> {
        let shared = &self.shared;
        let started_at = shared.clock.now();

        let mut reads = Statistics::default();
        let result = process(&mut WriteContext {
            concurrency_manager: &shared.concurrency_manager,
            clock: &shared.clock,
            txn_status: &shared.txn_status,
            statistics: &mut reads,
            limits: &shared.limits,
            memory: &shared.memory,
        });

        // A command that restarts in the pool is counted there.
        if !result.as_ref().is_err_and(Error::is_not_in_memory) {
            statistics::record(kind, &reads, tracker);
            let ended_at = shared.clock.now();
            statistics::record_stages(tracker, snapshot_requested_at, started_at, ended_at);
        }
        result
    }

    /// Submits a write under `latches`, and returns the future of its result. That calls
    /// `on_commit` as soon as the write is committed.
    ///
    /// This is no `async fn`: the write is submitted before the first poll, so that the future does
    /// not store its data.
    pub(super) fn submit<'a, F: FnOnce() + 'a>(
        &'a self,
        mut write: Submission,
        latches: &'a mut LatchGuard,
        tracker: &'a TrackerHandle,
        on_commit: Option<F>,
    ) -> impl Future<Output = Result<()>> + use<'a, E, L, F> {
        let clock = &self.shared.clock;
        let submitted_at = clock.now();

        // The engine may still reject a write that it has not started by the deadline.
        write.data.deadline = write.deadline.at();

        let submitted = self.check_write(&write).map(|()| {
            latches.write_begins();
            write_and_notify(&self.shared.engine, write.ctx, write.data, on_commit)
        });

        async move {
            let written = submitted?.await;
            latches.write_ended(&written);

            let took = clock.now().saturating_duration_since(submitted_at);
            statistics::record_write(tracker, took);
            written.map_err(Error::from)
        }
    }

    /// Rejects a write that is too large or too late. After this the engine decides its outcome.
    fn check_write(&self, write: &Submission) -> Result<()> {
        let limit = self.shared.limits.max_write_size();
        let size = write.data.size();
        if size > limit {
            return Err(Error::WriteTooLarge { size, limit });
        }

        fail::fail_point!("storage_before_write", |_| Err(Error::Closed));
        write.deadline.check(&self.shared.clock)?;

        metrics::STAGES.add([write.kind, "write"], 1);
        Ok(())
    }

    /// Records the duration of a command that ends now.
    pub(super) fn record_duration(&self, kind: &'static str, admitted_at: Instant) {
        let now = self.shared.clock.now();
        let took = now.saturating_duration_since(admitted_at);
        metrics::COMMAND_DURATIONS.observe(kind, took.as_secs_f64());
    }
}

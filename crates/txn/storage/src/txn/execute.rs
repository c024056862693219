//! Executes an admitted command: latches, snapshot, processing, write and completion.
//!
//! The command runs in the pool or inline on its caller's thread: see [`super::inline_task`].
//! Inline it is processed on data in memory only. A command that needs disk I/O or a long scan
//! releases its latches and restarts in the pool.
//!
//! The engine may not know the outcome of a write that it has accepted. The client then gets an
//! undetermined result, no waiter is woken, and the keys stay latched: [`super::latch_guard`]
//! explains why.
//!
//! Must never: hold a lock across an await, read a clock other than the injected one, block a
//! caller's thread, or turn an unknown write outcome into a definite one.

use std::future::Future;
use std::num::NonZeroU64;
use std::pin::pin;
use std::time::Duration;

use concurrency_manager::{KeySpan, TsOrigin};
use engine_traits::Cf;
use futures::future::join;
use kv::{Engine, Modify, Snapshot, SnapshotContext, WriteData};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use mvcc::Statistics;
use runtime::Instant;
use tracker::TrackerHandle;
use txn_types::{Key, KeyRange, hull};

use super::command::{Stamp, WriteCommand, WriteContext, WriteResult};
use super::confirmation::{Claim, Confirmation, Effect};
use super::early_response::{Early, write_and_notify};
use super::inline_task::Place;
use super::latch::LatchSet;
use super::latch_guard::{InFlight, LatchGuard};
use super::range_deletions::{DELETE_RANGE, Generation};
use super::scheduler::Scheduler;
use crate::deadline::Deadline;
use crate::{Error, Result, metrics};

/// The per-request state that every command needs.
pub(super) struct CommandEnv {
    pub(super) kind: &'static str,
    pub(super) ctx: Context,
    pub(super) deadline: Deadline,
    pub(super) started: Instant,
    /// The range deletions that had finished when the command started.
    pub(super) generation: Generation,
    pub(super) tracker: TrackerHandle,
}

/// A processed command, and the term of its snapshot.
type Processed<T> = (WriteResult<T>, Option<NonZeroU64>);

/// A processed command with its latches, and the time at which processing began.
type Begun<T> = (LatchGuard, Instant, Processed<T>);

impl<E: Engine, L: LockManager> Scheduler<E, L> {
    /// Runs the command. Returns its output, or `None` if that was sent early.
    pub(super) async fn execute<C: WriteCommand>(
        self,
        mut env: Box<CommandEnv>,
        command: C,
        mut early: Early<C::Output>,
        place: Place,
    ) -> Result<Option<C::Output>> {
        let (stamp, flashback) = (command.stamp(), command.flashback());
        let concurrency_manager = &self.shared.concurrency_manager;

        let claim = Claim::of(&command);
        concurrency_manager.renew_limit_for(claim.ts).await;
        concurrency_manager.check_ts(claim.ts, C::KIND)?;

        let (mut guard, before_snapshot, (processed, term)) =
            self.begin(&env, command, &place).await?;

        // The task would keep the space of a value that is moved only in parts.
        let WriteResult {
            mut modifies,
            output,
            released,
            one_pc,
            committed,
            at_commit,
            memory_locks,
        } = std::convert::identity(processed);

        let effect = Effect::of(&memory_locks, &committed);
        guard.in_flight = InFlight::MemoryLocks(memory_locks);
        let mut output = Some(output);
        let awaited = self.awaited_locks(&modifies);

        if !modifies.is_empty() {
            // The waits are boxed, to keep the task small.
            let unconfirmed_ts = match claim.confirmation(effect, concurrency_manager) {
                Confirmation::Needless => None,
                Confirmation::BeforeWrite(ts, origin) => {
                    Box::pin(concurrency_manager.confirm_ts(ts, origin)).await;
                    None
                }
                Confirmation::BeforeResponse(ts) => Some(ts),
            };

            self.stamp(stamp, &mut modifies, &mut guard).await?;

            // The block submits the write, so the admission ends before the wait for its result.
            let write = {
                let deletions = &self.shared.range_deletions;
                let _admission = deletions.admit(env.generation, &modifies)?;

                let data = WriteData {
                    modifies,
                    term,
                    one_pc,
                    flashback,
                    deadline: env.deadline.at(),
                };
                let notify = || early.notify(&mut output);
                let notify = (at_commit && unconfirmed_ts.is_none()).then_some(notify);
                let ctx = std::mem::take(&mut env.ctx);
                let how = (&env.deadline, &env.tracker);
                place.begin_to_write();
                self.write(env.kind, ctx, data, how, (&mut guard, notify))
            };

            match unconfirmed_ts {
                Some(ts) => {
                    let confirmed = concurrency_manager.confirm_ts(ts, TsOrigin::Request);
                    let (written, ()) = Box::pin(join(write, confirmed)).await;
                    written?;
                }
                None => write.await?,
            }
        }
        for (start_ts, commit_ts) in committed {
            self.shared.txn_status.insert(start_ts, commit_ts);
        }
        guard.in_flight = InFlight::Nothing;
        self.update_holders(awaited);
        let woke = self.wake_waiters(&mut guard, &released);
        drop(guard);
        let ended = self.shared.clock.now();
        self.shared.service.record(ended, ended - before_snapshot);
        self.observe(env.kind, env.started);
        if woke {
            // Inline, the releasing client would get its response before the woken waiters get
            // theirs, return first with its next transaction, and starve them. From the pool the
            // responses arrive in the order in which they were sent.
            place.enter_pool().await;
        }
        Ok(output)
    }

    /// Takes the latches and a snapshot, and processes the command. One that cannot be processed
    /// inline restarts in the pool as if it had not been tried, so that higher-priority commands
    /// also get the latches first.
    async fn begin<C: WriteCommand>(
        &self,
        env: &CommandEnv,
        command: C,
        place: &Place,
    ) -> Result<Begun<C::Output>> {
        let CommandEnv {
            ctx,
            deadline,
            started,
            tracker,
            ..
        } = env;
        let mut waited = Duration::ZERO;
        if !place.is_pool() {
            let latches = self.shared.latches.set_for(command.keys());
            let latch_requested_at = self.shared.clock.now();
            let guard = self.latch(latches, deadline).await?;
            let begun = self.shared.clock.now();
            waited = begun - latch_requested_at;
            if let Some(processed) = self.decide_inline(&command, ctx, (begun, tracker)) {
                self.latched(C::KIND, waited, tracker);
                return Ok((guard, begun, processed?));
            }
            drop(guard);
            place.enter_pool().await;
        }
        let latches = self.shared.latches.set_for(command.keys());
        let latch_requested_at = self.shared.clock.now();
        let guard = self.latch(latches, deadline).await?;
        let begun = self.shared.clock.now();
        self.latched(C::KIND, waited + (begun - latch_requested_at), tracker);
        // Skip a command that has waited and would finish too late. Otherwise, under overload,
        // every command would start at the last moment and miss its deadline. Allow 25% more than
        // the mean, which many commands exceed.
        let usual = self.shared.service.mean() * 5 / 4;
        if begun - *started > usual && deadline.passes_within(usual, &self.shared.clock) {
            return Err(Error::DeadlineExceeded);
        }
        let view = SnapshotContext {
            flashback: command.flashback(),
            ..SnapshotContext::new(ctx.clone())
        };
        let mut snapshot = self.snapshot(view, deadline).await?;
        if command.needs_synced_max_ts() && !snapshot.max_ts_synced() {
            snapshot = Box::pin(self.synced_snapshot(ctx, deadline)).await?;
        }
        deadline.check(&self.shared.clock)?;
        let processed = self.decide(command, snapshot, begun, tracker);
        Ok((guard, begun, processed?))
    }

    /// Processes the command inline. Returns `None` if that needs waiting or disk I/O.
    fn decide_inline<C: WriteCommand>(
        &self,
        command: &C,
        ctx: &Context,
        (begun, tracker): (Instant, &TrackerHandle),
    ) -> Option<Result<Processed<C::Output>>> {
        let snapshot = self.memory_snapshot(ctx)?;
        let is_unsynced = |snapshot: &E::Snap| !snapshot.max_ts_synced();
        if command.needs_synced_max_ts() && snapshot.as_ref().is_ok_and(is_unsynced) {
            return None;
        }
        let processed =
            snapshot.and_then(|snapshot| self.decide(command.clone(), snapshot, begun, tracker));
        let needs_io = |error: &Error| error.is_not_in_memory();
        (!processed.as_ref().is_err_and(needs_io)).then_some(processed)
    }

    fn decide<C: WriteCommand>(
        &self,
        command: C,
        snapshot: E::Snap,
        before_snapshot: Instant,
        tracker: &TrackerHandle,
    ) -> Result<Processed<C::Output>> {
        let (term, begins) = (snapshot.term(), command.begins());
        let before_process = self.shared.clock.now();
        let mut statistics = Statistics::default();
        let mut ctx = WriteContext {
            concurrency_manager: &self.shared.concurrency_manager,
            clock: &self.shared.clock,
            txn_status: &self.shared.txn_status,
            statistics: &mut statistics,
            limits: &self.shared.limits,
            memory: &self.shared.memory,
        };
        let processed = command.process_write(snapshot, &mut ctx);
        if processed.as_ref().is_err_and(Error::is_not_in_memory) {
            return processed.map(|processed| (processed, term));
        }
        crate::statistics::record(C::KIND, &statistics, tracker);
        for stage in ["snapshot", "process"] {
            metrics::STAGES.add([C::KIND, stage], 1);
        }
        let before_write = self.shared.clock.now();
        crate::statistics::record_stages(tracker, before_snapshot, before_process, before_write);
        let processed = processed?;
        if let Some(start_ts) = begins
            && !processed.modifies.is_empty()
        {
            let span = KeySpan::of_keys(processed.modifies.iter().map(Modify::key));
            self.shared
                .concurrency_manager
                .safe_point()
                .check_within(span, start_ts)?;
        }
        Ok((processed, term))
    }

    pub(super) async fn execute_blind(
        self,
        mut env: Box<CommandEnv>,
        (mut modifies, stamp): (Vec<Modify>, Stamp),
        latches: LatchSet,
        place: Place,
    ) -> Result<()> {
        let latch_requested_at = self.shared.clock.now();
        let mut guard = self.latch(latches, &env.deadline).await?;
        let waited = self.shared.clock.now() - latch_requested_at;
        self.latched(env.kind, waited, &env.tracker);
        let term = match stamp {
            Stamp::None => None,
            Stamp::Causal => self.synced_term(&env.ctx, &env.deadline).await?,
        };
        self.stamp(stamp, &mut modifies, &mut guard).await?;

        let deleted_ranges = modifies.iter().filter_map(|modify| match modify {
            Modify::DeleteRange(Cf::Lock, start, end) if env.kind == DELETE_RANGE => {
                Some(KeyRange::new(start.as_encoded(), end.as_encoded()))
            }
            _ => None,
        });
        let deleted_range = deleted_ranges.reduce(hull);
        let _registration = deleted_range.map(|range| self.shared.range_deletions.register(range));

        let data = WriteData {
            modifies,
            term,
            deadline: env.deadline.at(),
            ..WriteData::default()
        };
        let ctx = std::mem::take(&mut env.ctx);
        let how = (&env.deadline, &env.tracker);
        place.begin_to_write();
        self.write(env.kind, ctx, data, how, (&mut guard, None::<fn()>))
            .await?;
        drop(guard);
        self.observe(env.kind, env.started);
        Ok(())
    }

    /// Waits for latches until the deadline: their holder may be waiting for the disk.
    pub(super) async fn latch(&self, set: LatchSet, deadline: &Deadline) -> Result<LatchGuard> {
        // An expired command must not block others on its keys.
        deadline.check(&self.shared.clock)?;
        let latches = &self.shared.latches;
        let acquired = pin!(LatchGuard::acquire(latches, set, self.next_id()));
        let timer = &self.shared.waits.timer;
        let guard = deadline.wait_for(timer, acquired).await??;
        deadline.check(&self.shared.clock)?;
        Ok(guard)
    }

    /// Records the latch wait of a command, which excludes the wait for a pool thread.
    pub(super) fn latched(&self, kind: &'static str, waited: Duration, tracker: &TrackerHandle) {
        metrics::LATCH_WAITS.observe(kind, waited.as_secs_f64());
        crate::statistics::record_latch_wait(tracker, waited);
    }

    /// Adds the version to the keys of the puts. The latches are held: see `raw::causal_ts`.
    async fn stamp(
        &self,
        stamp: Stamp,
        modifies: &mut [Modify],
        guard: &mut LatchGuard,
    ) -> Result<()> {
        if stamp == Stamp::None {
            return Ok(());
        }
        let no_source = || Error::MaxTimestampNotSynced {
            reason: "this store has no causal timestamp source".to_owned(),
        };
        let causal_ts = self.shared.causal_ts.get().ok_or_else(no_source)?;
        let ts = causal_ts.next_pending().await?;
        for modify in modifies {
            if let Modify::Put(_, key, _) = modify {
                let unstamped = std::mem::replace(key, Key::from_encoded(Vec::new()));
                *key = unstamped.append_ts(ts.get());
            }
        }

        guard.in_flight = InFlight::RawVersion(ts);
        Ok(())
    }

    /// Writes under the latches of `guard`, and calls `committed` as soon as the write is
    /// committed. The write is submitted immediately, so that the future does not store its data.
    pub(super) fn write<'a, F: FnOnce() + 'a>(
        &'a self,
        kind: &'static str,
        ctx: Context,
        data: WriteData,
        (deadline, tracker): (&'a Deadline, &'a TrackerHandle),
        (guard, committed): (&'a mut LatchGuard, Option<F>),
    ) -> impl Future<Output = Result<()>> + use<'a, E, L, F> {
        let before = self.shared.clock.now();
        let checked = self.check_write(kind, &data, deadline);
        let engine = &self.shared.engine;
        let begun = checked.map(|()| {
            guard.write_begins();
            write_and_notify(engine, ctx, data, committed)
        });
        async move {
            let written = begun?.await;
            guard.write_ended(&written);
            let took = self.shared.clock.now().saturating_duration_since(before);
            crate::statistics::record_write(tracker, took);
            written.map_err(Error::from)
        }
    }

    fn check_write(&self, kind: &'static str, data: &WriteData, deadline: &Deadline) -> Result<()> {
        let limit = self.shared.limits.max_write_size();
        let size = data.size();
        if size > limit {
            return Err(Error::WriteTooLarge { size, limit });
        }
        fail::fail_point!("storage_before_write", |_| Err(Error::Closed));
        deadline.check(&self.shared.clock)?;
        metrics::STAGES.add([kind, "write"], 1);
        Ok(())
    }

    /// Records the duration of a command.
    pub(super) fn observe(&self, kind: &'static str, started: Instant) {
        let took = self.shared.clock.now().saturating_duration_since(started);
        metrics::COMMAND_DURATIONS.observe(kind, took.as_secs_f64());
    }
}

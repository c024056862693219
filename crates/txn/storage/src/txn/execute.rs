//! Executes an admitted command. [`RunningCommand`] has a method for each step:
//!
//! 1. `latch` waits until no other command runs on the keys.
//! 2. `snapshot` follows the latches, so it contains every earlier write of the keys.
//! 3. `process` computes the modifications and the output from the snapshot.
//! 4. `write` submits the modifications to the engine, and waits until they are applied.
//! 5. `release` wakes the waiters of the locks that the write has removed, and frees the latches.
//!
//! The command runs in the pool or inline on its caller's thread: see [`super::inline_task`].
//! Inline it is processed on data in memory only. A command that needs disk I/O or a long scan
//! frees its latches and restarts in the pool.
//!
//! A step that fails ends the command, and dropping the [`RunningCommand`] frees its latches. The
//! exception is a write whose outcome the engine does not know. The client then gets an
//! undetermined result, no waiter is woken, and the keys stay latched: [`super::latch_guard`]
//! explains why.
//!
//! Must never: hold a lock across an await, read a clock other than the injected one, block a
//! caller's thread, or turn an unknown write outcome into a definite one.

use std::time::Duration;

use concurrency_manager::{KeySpan, TsOrigin};
use engine_traits::Cf;
use futures::future::join;
use kv::{Engine, Modify, Snapshot, SnapshotContext, WriteData};
use kvproto_core::kvrpcpb::Context;
use lock_manager::{LockManager, ReleasedLock};
use runtime::Instant;
use tracker::TrackerHandle;
use txn_types::{Key, LockValue, TimeStamp};

use super::command::{Stamp, WriteCommand};
use super::confirmation::{Claim, Confirmation, Effect};
use super::early_response::Early;
use super::inline_task::Place;
use super::latch::LatchSet;
use super::latch_guard::{InFlight, LatchGuard};
use super::range_deletions::{Generation, not_proposed, rejection_for};
use super::scheduler::Scheduler;
use super::stages::Submission;
use crate::deadline::Deadline;
use crate::range_deletion::{Layout, RangeDeletion};
use crate::{Error, Result, metrics};

/// Runs a command. Returns its output, or `None` if that was sent early.
///
/// `running` is the last parameter so that it is dropped first: a command that fails frees its
/// latches before `early` wakes its client.
pub(super) async fn execute<E, L, C>(
    command: C,
    mut early: Early<C::Output>,
    mut running: Box<RunningCommand<E, L>>,
) -> Result<Option<C::Output>>
where
    E: Engine,
    L: LockManager,
    C: WriteCommand,
{
    let claim = Claim::of(&command);
    running.check_claim(claim).await?;

    let processed_inline = running.try_inline(&command).await?;
    let mut processed = match processed_inline {
        Some(processed) => processed,
        None => {
            running.latch(running.latch_set(&command)).await?;
            let snapshot = running.snapshot(&command).await?;
            running.process(command, snapshot)?
        }
    };

    running.write(&mut processed, claim, &mut early).await?;
    running.release(&mut processed).await;

    Ok(processed.output)
}

/// Runs a blind write: it reads nothing, so it needs no snapshot and no processing, and it wakes no
/// lock waiter.
pub(super) async fn execute_blind<E, L>(
    mut modifies: Vec<Modify>,
    stamp: Stamp,
    latch_set: LatchSet,
    mut running: Box<RunningCommand<E, L>>,
) -> Result<()>
where
    E: Engine,
    L: LockManager,
{
    running.latch(latch_set).await?;

    // The term is read before the timestamp is taken: see `max_ts_sync`.
    let term = match stamp {
        Stamp::None => None,
        Stamp::Causal => {
            let scheduler = &running.scheduler;
            scheduler
                .synced_term(&running.ctx, &running.deadline)
                .await?
        }
    };
    running.stamp(stamp, &mut modifies).await?;

    running
        .write_blind(WriteData {
            modifies,
            term,
            ..WriteData::default()
        })
        .await
}

/// Runs a range deletion, in the steps of [`super::range_deletions`].
pub(super) async fn execute_range_deletion<E, L>(
    deletion: RangeDeletion,
    latch_set: LatchSet,
    mut running: Box<RunningCommand<E, L>>,
) -> Result<()>
where
    E: Engine,
    L: LockManager,
{
    running.latch(latch_set).await?;

    let scheduler = running.scheduler.clone();
    let _registration = scheduler
        .shared
        .range_deletions
        .register_deletion(&deletion);

    let region_id = running.ctx.get_region_id();
    let _pass = match deletion.layout {
        Layout::Separate => None,
        Layout::Mixed => {
            let pass = scheduler.ingest_gate().admit_range_deletion(region_id);
            Some(pass.ok_or_else(|| not_proposed(region_id, "an ingest is in progress"))?)
        }
    };

    let data = match deletion.layout {
        Layout::Separate => WriteData::new(deletion.tombstones()),
        Layout::Mixed => {
            // An empty write is applied after all that were submitted before the registration.
            running.write_for_deletion(WriteData::default()).await?;
            running.place.enter_pool().await;

            let log_restore = scheduler.ingest_gate().log_restore();
            let view = SnapshotContext::new(running.ctx.clone());
            let snapshot = scheduler.snapshot(view, &running.deadline).await?;

            WriteData {
                modifies: deletion.sparing_other_kind(&snapshot, log_restore).await?,
                term: snapshot.term(),
                ..WriteData::default()
            }
        }
    };
    running.write_for_deletion(data).await?;

    running.finish();
    Ok(())
}

/// A command from its admission to its end. It is boxed, because its task is moved as a whole.
pub(super) struct RunningCommand<E, L> {
    /// Held from `latch` to `release`. Declared first, so that a failed command frees them first.
    latches: Option<LatchGuard>,
    /// When the latches were acquired; valid while they are held.
    latched_at: Instant,
    /// The wait for latches, inline and in the pool together.
    latch_wait: Duration,

    /// The label in metrics and logs.
    kind: &'static str,
    /// The request context, until the write takes it.
    ctx: Context,
    deadline: Deadline,
    admitted_at: Instant,
    /// The range deletions that had finished when the command was admitted.
    generation: Generation,
    tracker: TrackerHandle,
    place: Place,
    scheduler: Scheduler<E, L>,
}

/// What `process` leaves for `write` and `release`.
struct Processed<T> {
    /// The modifications and the term of their snapshot, until `write` takes them.
    data: WriteData,
    stamp: Stamp,
    effect: Effect,
    /// `None` once it has been sent early.
    output: Option<T>,
    /// Whether the output may be sent once the write is committed, before it is applied.
    may_respond_at_commit: bool,

    /// The locks that the write sets on keys with waiters.
    awaited: Vec<(Key, LockValue)>,
    /// The locks that the write removes.
    released: Vec<ReleasedLock>,
    /// The start and commit timestamps of the transactions that are committed after the write.
    committed: Vec<(TimeStamp, TimeStamp)>,
}

impl<E: Engine, L: LockManager> RunningCommand<E, L> {
    pub(super) fn new(
        scheduler: &Scheduler<E, L>,
        kind: &'static str,
        ctx: Context,
        deadline: Deadline,
        tracker: TrackerHandle,
        place: Place,
    ) -> Box<Self> {
        let now = scheduler.shared.clock.now();

        Box::new(Self {
            latches: None,
            latched_at: now,
            latch_wait: Duration::ZERO,
            kind,
            ctx,
            deadline,
            admitted_at: now,
            generation: scheduler.shared.range_deletions.generation(),
            tracker,
            place,
            scheduler: scheduler.clone(),
        })
    }

    /// Rejects a timestamp above the `max_ts` limit. This precedes the latches, because it may wait
    /// for PD to refresh the limit.
    async fn check_claim(&self, claim: Claim) -> Result<()> {
        let concurrency_manager = &self.scheduler.shared.concurrency_manager;

        concurrency_manager.renew_limit_for(claim.ts).await;
        Ok(concurrency_manager.check_ts(claim.ts, self.kind)?)
    }

    /// Takes steps 1 to 3 on the caller's thread, if the command has started there. With `None`,
    /// the command is in the pool and holds no latches.
    async fn try_inline<C: WriteCommand>(
        &mut self,
        command: &C,
    ) -> Result<Option<Processed<C::Output>>> {
        if self.place.is_pool() {
            return Ok(None);
        }

        self.wait_for_latches(self.latch_set(command)).await?;
        if let Some(processed) = self.process_from_memory(command) {
            self.record_latch_wait();
            return processed.map(Some);
        }

        // The command restarts as if it had not been tried, so that the commands which the pool
        // prefers also get the latches first.
        self.latches = None;
        self.place.enter_pool().await;
        Ok(None)
    }

    /// Processes a copy of the command. Returns `None` if that needs waiting or disk I/O.
    fn process_from_memory<C: WriteCommand>(
        &mut self,
        command: &C,
    ) -> Option<Result<Processed<C::Output>>> {
        let processed = match self.scheduler.memory_snapshot(&self.ctx)? {
            Ok(snapshot) if command.needs_synced_max_ts() && !snapshot.max_ts_synced() => {
                return None;
            }
            Ok(snapshot) => self.process(command.clone(), snapshot),
            Err(error) => Err(error),
        };

        let needs_io = processed.as_ref().is_err_and(Error::is_not_in_memory);
        (!needs_io).then_some(processed)
    }

    fn latch_set(&self, command: &impl WriteCommand) -> LatchSet {
        self.scheduler.shared.latches.set_for(command.keys())
    }

    /// Step 1: waits for the latches.
    async fn latch(&mut self, latch_set: LatchSet) -> Result<()> {
        self.wait_for_latches(latch_set).await?;
        self.record_latch_wait();
        Ok(())
    }

    async fn wait_for_latches(&mut self, latch_set: LatchSet) -> Result<()> {
        // Only the order within one set prevents deadlocks.
        assert!(self.latches.is_none(), "a command holds one set of latches");

        let latched = self.scheduler.latch(latch_set, &self.deadline).await?;
        self.latches = Some(latched.guard);
        self.latched_at = latched.at;
        self.latch_wait += latched.waited;
        Ok(())
    }

    /// Records the wait for latches. A command does so once, even if it restarts in the pool.
    fn record_latch_wait(&self) {
        crate::statistics::record_latch_wait(self.kind, &self.tracker, self.latch_wait);
    }

    /// Step 2: takes the leader's snapshot.
    async fn snapshot(&self, command: &impl WriteCommand) -> Result<E::Snap> {
        assert!(self.latches.is_some(), "the snapshot follows the latches");
        assert!(self.place.is_pool(), "only the pool may read files");
        self.check_time_left()?;

        let scheduler = &self.scheduler;
        let view = SnapshotContext {
            flashback: command.flashback(),
            ..SnapshotContext::new(self.ctx.clone())
        };
        let mut snapshot = scheduler.snapshot(view, &self.deadline).await?;

        // Only a new leader waits here, so the wait is boxed to keep the task small.
        if command.needs_synced_max_ts() && !snapshot.max_ts_synced() {
            snapshot = Box::pin(scheduler.synced_snapshot(&self.ctx, &self.deadline)).await?;
        }

        self.deadline.check(&scheduler.shared.clock)?;
        Ok(snapshot)
    }

    /// Rejects a command that has waited and would finish too late. Otherwise, under overload,
    /// every command would start at the last moment and miss its deadline.
    fn check_time_left(&self) -> Result<()> {
        let shared = &self.scheduler.shared;

        // Allow 25% more than the mean, which many commands exceed.
        let service_time = shared.service.mean() * 5 / 4;
        let has_waited = self.latched_at - self.admitted_at > service_time;

        if has_waited && self.deadline.passes_within(service_time, &shared.clock) {
            return Err(Error::DeadlineExceeded);
        }
        Ok(())
    }

    /// Step 3: computes the modifications and the output.
    fn process<C: WriteCommand>(
        &mut self,
        command: C,
        snapshot: E::Snap,
    ) -> Result<Processed<C::Output>> {
        let scheduler = &self.scheduler;
        let latches = held(&mut self.latches);

        // Processing consumes the command and the snapshot.
        let term = snapshot.term();
        let stamp = command.stamp();
        let flashback = command.flashback();
        let begins_txn = command.begins();

        let result = scheduler.process(self.kind, &self.tracker, self.latched_at, |ctx| {
            command.process_write(snapshot, ctx)
        });
        if !result.as_ref().is_err_and(Error::is_not_in_memory) {
            metrics::STAGES.add([self.kind, "snapshot"], 1);
            metrics::STAGES.add([self.kind, "process"], 1);
        }
        let result = result?;

        if result.modifies.is_empty() {
            assert!(result.released.is_empty(), "only a write releases a lock");
            assert!(
                result.memory_locks.is_empty(),
                "a memory lock stands for a write"
            );
        } else if let Some(start_ts) = begins_txn {
            // GC may have removed the records that the command would have conflicted with.
            let span = KeySpan::of_keys(result.modifies.iter().map(Modify::key));
            let safe_point = scheduler.shared.concurrency_manager.safe_point();
            safe_point.check_within(span, start_ts)?;
        }
        debug_assert!(
            changed_locks(&result.modifies).all(|key| latches.covers(key.as_encoded())),
            "a command changes only the locks of keys that it has latched"
        );

        let effect = Effect::of(&result.memory_locks, &result.committed);
        let awaited = scheduler.awaited_locks(&result.modifies);
        latches.in_flight = InFlight::MemoryLocks(result.memory_locks);

        Ok(Processed {
            data: WriteData {
                modifies: result.modifies,
                term,
                one_pc: result.one_pc,
                flashback,
                ..WriteData::default()
            },
            stamp,
            effect,
            output: Some(result.output),
            may_respond_at_commit: result.at_commit,
            awaited,
            released: result.released,
            committed: result.committed,
        })
    }

    /// Step 4: writes the modifications, if there are any, and waits until they are applied.
    async fn write<T>(
        &mut self,
        processed: &mut Processed<T>,
        claim: Claim,
        early: &mut Early<T>,
    ) -> Result<()> {
        if processed.data.modifies.is_empty() {
            return Ok(());
        }

        let unconfirmed_ts = self.confirm_before_write(claim, processed.effect).await;
        self.stamp(processed.stamp, &mut processed.data.modifies)
            .await?;

        // An early response must not overtake PD's confirmation.
        let responds_early = processed.may_respond_at_commit && unconfirmed_ts.is_none();
        let respond = responds_early.then_some(|| early.notify(&mut processed.output));

        // No range deletion can register during this block, which submits the write. The wait for
        // the result lies outside.
        let write = {
            let submission = self.submission(std::mem::take(&mut processed.data));
            let deletions = &self.scheduler.shared.range_deletions;
            let region_id = submission.ctx.get_region_id();
            let _admission = deletions
                .admit(self.generation, &submission.data.modifies)
                .map_err(|error| rejection_for(self.kind, region_id, error))?;

            self.place.begin_to_write();
            self.scheduler
                .submit(submission, held(&mut self.latches), &self.tracker, respond)
        };

        let Some(ts) = unconfirmed_ts else {
            return write.await;
        };

        // The wait for PD overlaps the replication. It is boxed, to keep the task small.
        let concurrency_manager = &self.scheduler.shared.concurrency_manager;
        let confirmed = concurrency_manager.confirm_ts(ts, TsOrigin::Request);
        let (written, ()) = Box::pin(join(write, confirmed)).await;
        written
    }

    /// Waits for PD if it must reach a timestamp before the write. Returns the timestamp that PD
    /// must still reach before the response, if there is one.
    async fn confirm_before_write(&self, claim: Claim, effect: Effect) -> Option<TimeStamp> {
        let concurrency_manager = &self.scheduler.shared.concurrency_manager;

        match claim.confirmation(effect, concurrency_manager) {
            Confirmation::Needless => None,
            Confirmation::BeforeWrite(ts, origin) => {
                // The wait is boxed, to keep the task small.
                Box::pin(concurrency_manager.confirm_ts(ts, origin)).await;
                None
            }
            Confirmation::BeforeResponse(ts) => Some(ts),
        }
    }

    /// Adds a version to the keys of the puts, if `stamp` requires one.
    async fn stamp(&mut self, stamp: Stamp, modifies: &mut [Modify]) -> Result<()> {
        if stamp == Stamp::None {
            return Ok(());
        }

        // Under the latches, the versions of a key grow in the order in which they are applied: see
        // `raw::causal_ts`.
        let latches = held(&mut self.latches);
        let Some(causal_ts) = self.scheduler.shared.causal_ts.get() else {
            let reason = "this store has no causal timestamp source".to_owned();
            return Err(Error::MaxTimestampNotSynced { reason });
        };
        let version = causal_ts.next_pending().await?;

        for modify in modifies {
            if let Modify::Put(_, key, _) = modify {
                let unstamped = std::mem::replace(key, Key::from_encoded(Vec::new()));
                *key = unstamped.append_ts(version.get());
            }
        }

        latches.in_flight = InFlight::RawVersion(version);
        Ok(())
    }

    /// Builds the one write of the command, which takes the request context.
    fn submission(&mut self, data: WriteData) -> Submission {
        Submission {
            kind: self.kind,
            ctx: std::mem::take(&mut self.ctx),
            data,
            deadline: self.deadline,
        }
    }

    /// Step 5: publishes what the applied write has changed, and frees the latches.
    async fn release<T>(&mut self, processed: &mut Processed<T>) {
        let scheduler = &self.scheduler;
        let latches = held(&mut self.latches);
        assert!(!latches.in_doubt(), "a write in doubt keeps its latches");

        // The next command on these keys may be a late duplicate, which must find the commit.
        for &(start_ts, commit_ts) in &processed.committed {
            scheduler.shared.txn_status.insert(start_ts, commit_ts);
        }

        // Readers now find the write in their snapshots.
        latches.in_flight = InFlight::Nothing;

        // The wait queue of a key changes only under its latch, which a resumed waiter inherits.
        scheduler.update_holders(std::mem::take(&mut processed.awaited));
        let woke_waiters = scheduler.wake_waiters(latches, &processed.released);
        self.latches = None;

        let now = scheduler.shared.clock.now();
        scheduler.shared.service.record(now, now - self.latched_at);
        scheduler.record_duration(self.kind, self.admitted_at);

        // Inline, the releasing client would get its response before the woken waiters get theirs,
        // return first with its next transaction, and starve them. From the pool the responses
        // arrive in the order in which they were sent.
        if woke_waiters {
            self.place.enter_pool().await;
        }
    }

    /// Steps 4 and 5 of a blind write.
    async fn write_blind(&mut self, data: WriteData) -> Result<()> {
        let write = {
            let submission = self.submission(data);
            let deletions = &self.scheduler.shared.range_deletions;

            // The write rests on no snapshot, so only the deletions in flight matter.
            let since = deletions.generation();
            let region_id = submission.ctx.get_region_id();
            let _admission = deletions
                .admit(since, &submission.data.modifies)
                .map_err(|error| rejection_for(self.kind, region_id, error))?;

            self.place.begin_to_write();
            let latches = held(&mut self.latches);
            self.scheduler
                .submit(submission, latches, &self.tracker, None::<fn()>)
        };
        write.await?;

        self.finish();
        Ok(())
    }

    /// Step 4 of a range deletion, which may write twice and so keeps the request context.
    async fn write_for_deletion(&mut self, data: WriteData) -> Result<()> {
        let submission = Submission {
            kind: self.kind,
            ctx: self.ctx.clone(),
            data,
            deadline: self.deadline,
        };

        self.place.begin_to_write();
        let latches = held(&mut self.latches);
        self.scheduler
            .submit(submission, latches, &self.tracker, None::<fn()>)
            .await
    }

    /// Step 5 of a write that wakes no lock waiter.
    fn finish(&mut self) {
        self.latches = None;
        self.scheduler.record_duration(self.kind, self.admitted_at);
    }
}

/// Returns the latches of a command that is between `latch` and `release`.
fn held(latches: &mut Option<LatchGuard>) -> &mut LatchGuard {
    latches.as_mut().expect("the command holds its latches")
}

/// Returns the keys whose locks `modifies` set or remove.
fn changed_locks(modifies: &[Modify]) -> impl Iterator<Item = &Key> {
    modifies.iter().filter_map(|modify| match modify {
        Modify::Put(Cf::Lock, key, _) | Modify::Delete(Cf::Lock, key) => Some(key),
        _ => None,
    })
}

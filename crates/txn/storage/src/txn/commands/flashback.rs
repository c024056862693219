//! KvPrepareFlashbackToVersion and KvFlashbackToVersion: restore a range of a region to its state
//! at `version`, by writing new versions at one commit timestamp. Reserved keys stay as they are.
//!
//! *Prepare* excludes all other writers:
//! 1. The region enters the flashback state: commands that were processed earlier but are not
//!    written yet will be rejected, even after the flashback has ended (`range_deletions.rs`).
//! 2. All locks of other transactions are rolled back, including in-memory locks.
//! 3. The first changed key is locked. Its lock shows that the flashback is in progress, and its
//!    commit that it is complete.
//!
//! *Flashback* then does the rest:
//!
//! 4. It rewrites every other changed key with its old value, in batches, each under the latch of
//!    the first key and only while its lock exists. So a flashback that another one has superseded
//!    writes nothing more.
//! 5. It commits the first key, and only then does the region leave the flashback state.
//!
//! A client that has lost the response may retry either request after any step; completed steps are
//! skipped. If the first key has the lock, the flashback continues at step 4; if it has the commit,
//! the region only leaves the state; with neither, the client must prepare again. A key written
//! after the end of the flashback has a version above the flashback's commit, and is ignored.
//!
//! An earlier attempt of a request may still be running when its client has started the next
//! flashback. So each step that writes checks that the region is in its own flashback.
//!
//! Must never: leave the region in a state other than after one of these steps, or leave the
//! flashback state before step 5 is durable.

use std::future::Future;

use api_version::{ApiVersion, CommandKind};
use concurrency_manager::{KeySpan, TsOrigin};
use kv::{Engine, Snapshot, SnapshotContext, region_error};
use kvproto_core::kvrpcpb::{self, Context};
use lock_manager::LockManager;
use mvcc::{ChangedKeys, ScannedLocks, SnapshotReader};
use tracker::TrackerHandle;
use txn_types::reserved::{is_encoded_reserved, range_near};
use txn_types::{Key, KeyRange, LockValue, TimeStamp, Write};

use super::flashback_steps::{
    CommitFirst, LockFirst, RewriteKeys, RollbackLocks, Step, StepCommand,
};
use super::take_context;
use crate::api::check_txn_range;
use crate::deadline::Deadline;
use crate::limits::{check_key_range, check_ts, invalid_range};
use crate::reads::yield_now;
use crate::txn::command::TxnCommand;
use crate::txn::scheduler::Scheduler;
use crate::{Error, Result};

/// Locks, or changed keys, that one read phase collects.
const BATCH_KEYS: usize = 256;

/// Number of keys that one read phase scans before it yields.
const BATCH_PASSED: usize = 4096;

const PREPARE: &str = "prepare_flashback_to_version";
const FLASHBACK: &str = CommandKind::FlashbackToVersion.name();

/// The range to restore, and the version to restore it to.
#[derive(Clone, Debug)]
pub(super) struct Target {
    /// The request context.
    pub(super) ctx: Context,
    start: Option<Key>,
    end: Option<Key>,
    /// The timestamp whose state is restored.
    pub(super) version: TimeStamp,
    /// The start of the flashback as a transaction.
    pub(super) start_ts: TimeStamp,
}

impl Target {
    fn span(&self) -> KeySpan {
        KeySpan::of_range(self.start.as_ref(), self.end.as_ref())
    }

    fn encoded_range(&self) -> KeyRange {
        let start = self.start.as_ref().map(Key::as_encoded);
        let end = self.end.as_ref().map(Key::as_encoded);
        KeyRange::new(start.unwrap_or_default(), end.unwrap_or_default())
    }

    fn new(
        ctx: Option<Context>,
        start: &[u8],
        end: &[u8],
        version: u64,
        start_ts: u64,
    ) -> Result<Self> {
        let (version, start_ts) = (TimeStamp::from(version), TimeStamp::from(start_ts));
        check_ts("version", version)?;
        check_ts("start_ts", start_ts)?;
        if version >= start_ts {
            return Err(Error::InvalidRequest(format!(
                "version {version} must be less than start_ts {start_ts}"
            )));
        }
        let bound = |raw: &[u8]| (!raw.is_empty()).then(|| Key::from_raw(raw));
        let target = Target {
            ctx: take_context(ctx),
            start: bound(start),
            end: bound(end),
            version,
            start_ts,
        };
        if let Some(from) = &target.start {
            check_key_range(from, target.end.as_ref())?;
            if target.start == target.end {
                return Err(invalid_range(start, end, "the range is empty"));
            }
        }
        Ok(target)
    }

    /// Checks that the range contains only keys of one key mode.
    fn check_api(&self, storage: ApiVersion) -> Result<()> {
        check_txn_range(
            storage,
            &self.ctx,
            CommandKind::FlashbackToVersion,
            self.start.as_ref(),
            self.end.as_ref(),
        )
    }

    /// Rejects a step whose snapshot shows the region in another flashback, or in none. A stale
    /// attempt keeps running after its client has given up, and would undo the work of a newer
    /// flashback.
    pub(super) fn check_view(&self, view: &impl Snapshot) -> Result<()> {
        match view.flashback_start_ts() {
            None => Ok(()),
            Some(now) if now == self.start_ts => Ok(()),
            Some(now) if now.is_zero() => Err(self.not_prepared()),
            Some(now) => {
                let region_id = self.ctx.get_region_id();
                let error = region_error::flashback_in_progress(region_id, now.into_inner());
                Err(kv::Error::from(error).into())
            }
        }
    }

    /// Returns a reader at `ts`, which fills the block cache unless the request forbids it.
    pub(super) fn reader<S: Snapshot>(&self, ts: TimeStamp, snapshot: S) -> SnapshotReader<S> {
        SnapshotReader::new(ts, snapshot, !self.ctx.get_not_fill_cache())
    }

    /// Returns the `FlashbackNotPrepared` region error.
    pub(super) fn not_prepared(&self) -> Error {
        kv::Error::from(region_error::flashback_not_prepared(
            self.ctx.get_region_id(),
        ))
        .into()
    }
}

/// The KvPrepareFlashbackToVersion command, which puts a region into the flashback state.
#[derive(Debug)]
pub struct PrepareFlashback {
    target: Target,
}

impl TryFrom<kvrpcpb::PrepareFlashbackToVersionRequest> for PrepareFlashback {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::PrepareFlashbackToVersionRequest) -> Result<Self> {
        let ctx = req.context.take();
        let target = Target::new(ctx, &req.start_key, &req.end_key, req.version, req.start_ts)?;
        Ok(Self { target })
    }
}

/// The KvFlashbackToVersion command, which restores a prepared region to an earlier version.
///
/// # Examples
///
/// Transactions have committed `k = old` at timestamp 20, and `k = new` at 40. A flashback restores
/// the state at 30.
///
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::tracker;
/// # let store = setup::Store::new();
/// # let setup::Store { stepper, storage, ctx } = &store;
/// # store.put(b"k", b"old", 20)?;
/// # store.put(b"k", b"new", 40)?;
/// use kvproto_core::kvrpcpb::{FlashbackToVersionRequest, PrepareFlashbackToVersionRequest};
/// use storage::{Flashback, PrepareFlashback};
///
/// let mut prepare = PrepareFlashbackToVersionRequest::default();
/// prepare.set_context(ctx.clone());
/// prepare.set_start_key(b"a".to_vec());
/// prepare.set_end_key(b"z".to_vec());
/// prepare.set_version(30);
/// prepare.set_start_ts(50);
///
/// let command = PrepareFlashback::try_from(prepare)?;
/// stepper.block_on(storage.sched_txn_command(command, tracker()))?;
///
/// let mut flashback = FlashbackToVersionRequest::default();
/// flashback.set_context(ctx.clone());
/// flashback.set_start_key(b"a".to_vec());
/// flashback.set_end_key(b"z".to_vec());
/// flashback.set_version(30);
/// flashback.set_start_ts(50);
/// flashback.set_commit_ts(60);
///
/// let command = Flashback::try_from(flashback)?;
/// stepper.block_on(storage.sched_txn_command(command, tracker()))?;
///
/// // The flashback adds a version, and keeps the history.
/// assert_eq!(store.get(b"k", 60)?, Some(b"old".to_vec()));
/// assert_eq!(store.get(b"k", 45)?, Some(b"new".to_vec()));
/// # Ok::<(), storage::Error>(())
/// ```
#[derive(Debug)]
pub struct Flashback {
    target: Target,
    commit_ts: TimeStamp,
}

impl TryFrom<kvrpcpb::FlashbackToVersionRequest> for Flashback {
    type Error = Error;

    fn try_from(mut req: kvrpcpb::FlashbackToVersionRequest) -> Result<Self> {
        let ctx = req.context.take();
        let target = Target::new(ctx, &req.start_key, &req.end_key, req.version, req.start_ts)?;
        let (start_ts, commit_ts) = (target.start_ts, TimeStamp::from(req.get_commit_ts()));
        if commit_ts <= start_ts {
            return Err(mvcc::Error::InvalidTxnTso {
                start_ts,
                commit_ts,
            }
            .into());
        }
        check_ts("commit_ts", commit_ts)?;
        Ok(Self { target, commit_ts })
    }
}

impl TxnCommand for PrepareFlashback {
    type Output = ();

    fn check_api(&self, storage: ApiVersion) -> Result<()> {
        self.target.check_api(storage)
    }

    fn run<E: Engine, L: LockManager>(
        self,
        scheduler: &Scheduler<E, L>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L> {
        let work = Work::new(scheduler, self.target, tracker);
        scheduler.run_series(PREPARE, &work.target.ctx.clone(), work.prepare())
    }
}

impl TxnCommand for Flashback {
    type Output = ();

    fn check_api(&self, storage: ApiVersion) -> Result<()> {
        self.target.check_api(storage)
    }

    fn run<E: Engine, L: LockManager>(
        self,
        scheduler: &Scheduler<E, L>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L> {
        let work = Work::new(scheduler, self.target, tracker);
        let ctx = work.target.ctx.clone();
        scheduler.run_series(FLASHBACK, &ctx, work.flashback(self.commit_ts))
    }
}

/// Also moves the next key beyond the reserved ones, which may be millions.
fn without_reserved_keys(mut changed: ChangedKeys) -> Result<ChangedKeys> {
    let is_reserved = |key: &Key| is_encoded_reserved(key.as_encoded());
    changed.keys.retain(|(key, _)| !is_reserved(key));

    if let Some(next) = changed.next.as_mut().filter(|next| is_reserved(next)) {
        let reserved_key = next.to_raw().map_err(mvcc::Error::InvalidKey)?;
        *next = Key::from_raw(&range_near(&reserved_key).end);
    }
    Ok(changed)
}

/// How far a flashback has come.
enum Progress {
    /// The first key is locked for it.
    Prepared(Key),
    /// Nothing has to be written any more.
    Written,
}

/// The state of one running request.
struct Work<E, L> {
    scheduler: Scheduler<E, L>,
    target: Target,
    deadline: Deadline,
    tracker: TrackerHandle,
}

impl<E: Engine, L: LockManager> Work<E, L> {
    fn new(scheduler: &Scheduler<E, L>, target: Target, tracker: TrackerHandle) -> Self {
        let deadline = Deadline::of(&target.ctx, scheduler.clock());
        Self {
            scheduler: scheduler.clone(),
            target,
            deadline,
            tracker,
        }
    }

    async fn prepare(self) -> Result<()> {
        let target = &self.target;
        let concurrency_manager = &self.scheduler.shared.concurrency_manager;
        let safe_point = concurrency_manager.safe_point();
        safe_point.check_within(target.span(), target.version)?;
        concurrency_manager.renew_limit_for(target.start_ts).await;
        concurrency_manager.update_max_ts(target.start_ts, PREPARE)?;
        // A range that the region does not contain must not bring it into flashback.
        self.reader().await?;
        let engine = self.scheduler.engine();
        engine
            .prepare_flashback(target.ctx.clone(), target.start_ts)
            .await?;
        loop {
            self.roll_back_locks().await?;
            match self.lock_first().await {
                // A late copy of an older flashback was about to write its lock when this one
                // began.
                Err(Error::Mvcc(mvcc::Error::KeyIsLocked(_))) => {}
                Ok(true) => break,
                Ok(false) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        // An async commit or 1PC on this store may have used the timestamp that the client would
        // get next.
        if concurrency_manager.pass_timestamp().await {
            return Ok(());
        }
        let reason = "PD did not respond".to_owned();
        Err(Error::MaxTimestampNotSynced { reason })
    }

    async fn flashback(self, commit_ts: TimeStamp) -> Result<()> {
        let concurrency_manager = &self.scheduler.shared.concurrency_manager;
        concurrency_manager.renew_limit_for(commit_ts).await;
        concurrency_manager.update_max_ts(commit_ts, FLASHBACK)?;
        concurrency_manager
            .confirm_ts(commit_ts, TsOrigin::Request)
            .await;

        if let Progress::Prepared(first) = self.progress(commit_ts).await?
            && let Err(error) = self.write(first, commit_ts).await
        {
            // Another copy of the request may have come to the end first.
            let written = self.progress(commit_ts).await;
            if !matches!(written, Ok(Progress::Written)) {
                return Err(error);
            }
        }

        // The region's state is about to stop rejecting the commands from before the flashback.
        let deletions = &self.scheduler.shared.range_deletions;
        drop(deletions.register(self.target.encoded_range()));

        let Target { ctx, start_ts, .. } = self.target;
        let engine = self.scheduler.engine();
        Ok(engine.finish_flashback(ctx, start_ts).await?)
    }

    async fn write(&self, first: Key, commit_ts: TimeStamp) -> Result<()> {
        self.rewrite(&first, commit_ts).await?;
        let step = CommitFirst {
            key: first,
            commit_ts,
        };
        self.run_step(step).await
    }

    async fn run_step<T: Step>(&self, step: T) -> Result<T::Output> {
        let target = self.target.clone();
        let command = StepCommand { target, step };

        self.scheduler
            .run_until(self.deadline, command, self.tracker.clone())
            .await
    }

    /// A view of the region, which is taken whatever its state.
    async fn reader(&self) -> Result<SnapshotReader<E::Snap>> {
        self.deadline.check(self.scheduler.clock())?;
        let unbounded = || Key::from_encoded(Vec::new());
        let Target {
            ctx, start, end, ..
        } = &self.target;
        let bounds = [start, end].map(|bound| bound.clone().unwrap_or_else(unbounded));
        let view = SnapshotContext {
            key_ranges: vec![bounds.into()],
            flashback: true,
            ..SnapshotContext::new(ctx.clone())
        };
        let snapshot = self.scheduler.snapshot(view, &self.deadline).await?;
        Ok(self.target.reader(TimeStamp::zero(), snapshot))
    }

    async fn roll_back_locks(&self) -> Result<()> {
        let start_ts = self.target.start_ts;
        let mut from = self.target.start.clone();
        loop {
            let mut reader = self.reader().await?;
            let range = (from.as_ref(), self.target.end.as_ref());
            let foreign = |key: &Key, lock: &txn_types::Lock| {
                lock.ts != start_ts && !is_encoded_reserved(key.as_encoded())
            };
            let scanned = reader.scan_all_locks(range.0, range.1, foreign, BATCH_KEYS);
            crate::statistics::record(PREPARE, &reader.take_statistics(), &self.tracker);
            drop(reader);
            let ScannedLocks { locks, mut next } = scanned?;
            if locks.is_empty() {
                yield_now().await;
            } else {
                next = self.run_step(RollbackLocks { locks }).await?.or(next);
            }
            if next.is_none() {
                return Ok(());
            }
            from = next;
        }
    }

    /// The next changed keys of the range from `from` on, and a reader of the same view.
    async fn changed_keys(
        &self,
        kind: &'static str,
        from: Option<&Key>,
        limit: usize,
    ) -> Result<(SnapshotReader<E::Snap>, ChangedKeys)> {
        let mut reader = self.reader().await?;
        let Target { end, version, .. } = &self.target;
        let changed = reader.scan_changed_keys(from, end.as_ref(), *version, limit, BATCH_PASSED);
        crate::statistics::record(kind, &reader.take_statistics(), &self.tracker);

        Ok((reader, without_reserved_keys(changed?)?))
    }

    /// False if nothing has changed.
    async fn lock_first(&self) -> Result<bool> {
        let mut from = self.target.start.clone();
        loop {
            let (_, changed) = self.changed_keys(PREPARE, from.as_ref(), 1).await?;
            if let Some((key, _)) = changed.keys.into_iter().next() {
                self.run_step(LockFirst { key }).await?;
                return Ok(true);
            }
            if changed.next.is_none() {
                return Ok(false);
            }
            from = changed.next;
            yield_now().await;
        }
    }

    /// Determines the progress of the flashback from the first changed key.
    async fn progress(&self, commit_ts: TimeStamp) -> Result<Progress> {
        let start_ts = self.target.start_ts;
        let mut from = self.target.start.clone();
        loop {
            let changed = self.changed_keys(FLASHBACK, from.as_ref(), BATCH_KEYS);
            let (mut reader, changed) = changed.await?;
            for (key, newest) in changed.keys {
                let lock = reader.load_lock(&key)?;
                if lock.is_some_and(|lock| is_lock_of(&lock, start_ts)) {
                    check_free(newest, commit_ts)?;
                    return Ok(Progress::Prepared(key));
                }
                if newest > commit_ts {
                    continue;
                }
                let record = reader.seek_write(&key, newest)?;
                let committed = newest == commit_ts
                    && record.is_some_and(|(_, write)| write.start_ts == start_ts);
                return if committed {
                    Ok(Progress::Written)
                } else {
                    Err(self.target.not_prepared())
                };
            }
            if changed.next.is_none() {
                // A key deleted since `version` may have been garbage collected, and would then
                // look unchanged.
                let concurrency_manager = &self.scheduler.shared.concurrency_manager;
                concurrency_manager
                    .safe_point()
                    .check_within(self.target.span(), self.target.version)?;
                return Ok(Progress::Written);
            }
            from = changed.next;
            yield_now().await;
        }
    }

    /// All changed keys but the first.
    async fn rewrite(&self, first: &Key, commit_ts: TimeStamp) -> Result<()> {
        let mut from = self.target.start.clone();
        loop {
            let (mut reader, changed) = self
                .changed_keys(FLASHBACK, from.as_ref(), BATCH_KEYS)
                .await?;
            let ChangedKeys { keys, mut next } = changed;
            for (key, newest) in &keys {
                let is_own = |(_, write): (_, Write)| write.start_ts == self.target.start_ts;
                if *newest == commit_ts && !reader.seek_write(key, *newest)?.is_some_and(is_own) {
                    check_free(*newest, commit_ts)?;
                }
            }
            drop(reader);
            let keys: Vec<Key> = keys
                .into_iter()
                .filter(|(key, newest)| key != first && *newest < commit_ts)
                .map(|(key, _)| key)
                .collect();
            if keys.is_empty() {
                yield_now().await;
            } else {
                let step = RewriteKeys {
                    first: first.clone(),
                    keys,
                    commit_ts,
                };
                next = self.run_step(step).await?.or(next);
            }
            if next.is_none() {
                return Ok(());
            }
            from = next;
        }
    }
}

/// Rejects a commit timestamp that another transaction used before the region was prepared: it
/// would overwrite that record. Newer records were written after the flashback ended.
fn check_free(newest: TimeStamp, commit_ts: TimeStamp) -> Result<()> {
    match newest == commit_ts {
        false => Ok(()),
        true => Err(Error::InvalidRequest(format!(
            "another transaction has committed at commit_ts {commit_ts}: take a new timestamp"
        ))),
    }
}

/// Whether it is the lock of the flashback that started then.
pub(super) fn is_lock_of(lock: &LockValue, start_ts: TimeStamp) -> bool {
    matches!(lock, LockValue::Exclusive(lock) if lock.ts == start_ts)
}

//! Transactional reads of several keys: batch get, scan and scan lock. [`crate::get`] has the get.
//!
//! Every read at a timestamp follows this order: raise `max_ts`, check the memory locks
//! ([`crate::memory_locks`]), take the snapshot, check the locks, read the write records, and
//! finally check that the GC safe point has not passed the read.
//!
//! Follower reads and stale reads take the same steps. The engine decides whether a replica may
//! serve them.
//!
//! Must never: raise `max_ts` for a read of the latest version, or reserve memory according to a
//! client's limit.

use std::future::Future;
use std::ops::ControlFlow;
use std::task::Poll;

use api_version::{CommandKind, KvFormat};
use concurrency_manager::KeySpan;
use kv::{Engine, MeteredRead, Snapshot as _, SnapshotContext};
use kvproto_core::kvrpcpb::{Context, LockInfo};
use lock_manager::LockManager;
use mvcc::{
    Direction, KvPair, PointGetter, ReadView, ReplicaRead, Row, ScannedLocks, SnapshotReader,
    Statistics, Stop, ValueEntry,
};
use tracker::TrackerHandle;
use txn_types::{Key, TimeStamp, TsSet, read_limit_of};

use crate::api::check_txn_range;
use crate::client_scanner::{ClientScanner, ReservedKeys};
use crate::limits::{
    ReadBudget, check_key_range, error_bytes, lock_bytes, pair_bytes, request_bytes,
};
use crate::txn::leader_view::to_leader;
use crate::{Error, Result, Storage, statistics};

/// Number of keys, with or without a value, that a scan passes before it yields: 1 to 2 ms of work.
/// A scan that yields goes to the back of the queue. Typical scans must not yield, or in a full
/// pool all of them would be half done and late.
pub(crate) const SCAN_YIELD_KEYS: usize = 4096;

/// Number of point lookups, each with its own seeks, before a read yields.
const YIELD_LOOKUPS: usize = 256;

/// Number of locks that a lock scan collects per batch.
const LOCKS_AT_A_TIME: usize = 256;

/// The options of a transactional scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// The maximum number of results, including locked keys. Zero returns nothing.
    pub limit: usize,
    /// Whether to omit the values.
    pub key_only: bool,
    /// Whether to scan in descending key order.
    pub reverse: bool,
    /// Returns only every n-th pair, and every locked key. Zero and one return all pairs.
    pub sample_step: usize,
}

/// The request of a [`Storage::scan_lock`].
struct LockScan {
    ctx: Context,
    max_version: TimeStamp,
    start: Option<Key>,
    end: Option<Key>,
    limit: usize,
}

/// Collects the result of [`Storage::scan_into`].
pub trait ScanRows: Default + Send + 'static {
    /// Adds the next row.
    fn push_row(&mut self, row: Row<'_>);

    /// Adds the `KeyIsLocked` error of the next key.
    fn push_locked(&mut self, error: Error);
}

impl ScanRows for Vec<Result<KvPair>> {
    fn push_row(&mut self, row: Row<'_>) {
        self.push(Ok(row.to_pair()));
    }

    fn push_locked(&mut self, error: Error) {
        self.push(Err(error));
    }
}

/// Returns the read parameters of a request with `ctx` at `ts`.
pub(crate) fn read_view(ctx: &Context, ts: TimeStamp) -> ReadView {
    ReadView {
        isolation: ctx.get_isolation_level().into(),
        bypass: TsSet::from_u64s(ctx.get_resolved_locks()),
        access: TsSet::from_u64s(ctx.get_committed_locks()),
        // A replica's snapshot is as good as the leader's: a transaction that commits after the
        // snapshot also commits after the read. Memory locks are different: see `memory_locks`.
        replica_read: ReplicaRead::No,
        fill_cache: !ctx.get_not_fill_cache(),
        ..ReadView::new(ts)
    }
}

/// `[key, key‖00)` of encoded keys: that key alone.
pub(crate) fn point_range(key: &Key) -> (Key, Key) {
    let mut end = key.as_encoded().to_vec();
    end.push(0);
    (key.clone(), Key::from_encoded(end))
}

/// Returns a range bound in the form that snapshots use, where empty means unbounded.
fn open(bound: &Option<Key>) -> Key {
    let open = || Key::from_encoded(Vec::new());
    bound.clone().unwrap_or_else(open)
}

/// Above this number of keys a batch declares one covering range, instead of copying each key
/// twice.
const POINT_RANGES_MAX: usize = 256;

/// The ranges that a batch of `keys` reads.
fn key_ranges(keys: &[Key]) -> Vec<(Key, Key)> {
    if keys.len() <= POINT_RANGES_MAX {
        return keys.iter().map(point_range).collect();
    }
    let (first, last) = (keys.iter().min(), keys.iter().max());
    first
        .zip(last)
        .map(|(first, last)| (first.clone(), point_range(last).1))
        .into_iter()
        .collect()
}

/// Clears the commit timestamp unless the client requested it: a value read through a lock has
/// none.
pub(crate) fn with_requested_fields(entry: ValueEntry, need_commit_ts: bool) -> ValueEntry {
    let commit_ts = entry.commit_ts.filter(|_| need_commit_ts);
    ValueEntry { commit_ts, ..entry }
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Returns the pairs of those `keys` that have a value at `ts`, in the order of the request.
    ///
    /// The parameters are as in a [`GetCommand`](crate::GetCommand). Returned keys are raw user
    /// keys.
    ///
    /// # Errors
    ///
    /// A key that is locked in the snapshot, or that conflicts under `RcCheckTs`, has its
    /// `KeyIsLocked` or `WriteConflict` error in its place in the result. The whole request fails
    /// if a memory lock blocks any key, with `ReadTooLarge` if the result exceeds `max-read-size`,
    /// and with the other errors of [`Storage::get`].
    ///
    /// # Examples
    ///
    /// A transaction has committed `a = 1` at timestamp 20.
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// # store.put(b"a", b"1", 20)?;
    /// use txn_types::{Key, TimeStamp};
    ///
    /// let keys = vec![Key::from_raw(b"a"), Key::from_raw(b"missing")];
    /// let get = storage.batch_get(ctx.clone(), keys, TimeStamp::new(30), false, tracker());
    /// let mut pairs = stepper.block_on(get)?;
    ///
    /// // A key without a value has no result.
    /// assert_eq!(pairs.len(), 1);
    /// let (key, entry) = pairs.remove(0)?;
    /// assert_eq!(key, b"a");
    /// assert_eq!(entry.value, b"1");
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn batch_get(
        &self,
        ctx: Context,
        keys: Vec<Key>,
        ts: TimeStamp,
        need_commit_ts: bool,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Vec<Result<KvPair>>>> + Send + 'static + use<E, L, F> {
        const KIND: &str = CommandKind::BatchGet.name();
        let this = self.clone();
        let ticket = self.admit_read(
            KIND,
            &ctx,
            ts,
            request_bytes(keys.iter().map(|key| key.as_encoded().len())),
        );
        self.spawn_read(ticket, &tracker.clone(), async move {
            this.check_read_keys(CommandKind::BatchGet, &ctx, &keys)?;
            this.check_stale_read(&ctx, ts).await?;
            this.concurrency_manager.renew_limit_for(ts).await;
            let span = KeySpan::of_keys(&keys);
            this.begin_reading_at(span, ts, KIND)?;
            this.check_memory_locks(&ctx, ts, &keys)?;
            let view = ReadView {
                need_commit_ts,
                ..read_view(&ctx, ts)
            };
            let budget = this.read_budget().at_most(read_limit_of(&ctx));
            let ranges = key_ranges(&keys);
            let snapshot = this.read_snapshot(ctx, ts, ranges, &tracker).await?;
            let metered = MeteredRead::begin(&snapshot);
            let mut getter = PointGetter::new(snapshot, view);
            let pairs = Self::get_each(&mut getter, keys, need_commit_ts, budget, metered).await;
            statistics::record(KIND, &getter.take_statistics(), &tracker);
            this.end_reading_at(span, ts)?;
            pairs
        })
    }

    async fn get_each<S: kv::Snapshot>(
        getter: &mut PointGetter<S>,
        keys: Vec<Key>,
        need_commit_ts: bool,
        mut budget: ReadBudget,
        mut metered: MeteredRead,
    ) -> Result<Vec<Result<KvPair>>> {
        let mut pairs = Vec::new();
        for (at, key) in keys.iter().enumerate() {
            if at % YIELD_LOOKUPS == YIELD_LOOKUPS - 1 {
                yield_now().await;
            }
            let pair = match getter.get(key) {
                Ok(None) => continue,
                Ok(Some(entry)) => {
                    let raw = key.to_raw().map_err(mvcc::Error::InvalidKey)?;
                    Ok((raw, with_requested_fields(entry, need_commit_ts)))
                }
                // Under `RcCheckTs`, write conflicts are also reported per key.
                Err(error @ (mvcc::Error::KeyIsLocked(_) | mvcc::Error::WriteConflict { .. })) => {
                    Err(error.into())
                }
                Err(error) => return Err(error.into()),
            };
            budget.take(pair_bytes(&pair))?;
            metered.add(pair_bytes(&pair), || key.clone());
            pairs.push(pair);
        }
        metered.finish();
        Ok(pairs)
    }

    /// Returns up to `options.limit` pairs of a range at `ts`. Returned keys are raw user keys.
    ///
    /// A forward scan reads `[start, end)`. A reverse scan reads from `start` (exclusive) down to
    /// `end` (inclusive). An absent `end` is unbounded, and so is the empty `start` of a reverse
    /// scan. An inverted range is empty, and the scan stops at the region boundary.
    ///
    /// # Errors
    ///
    /// A key that is locked in the snapshot has its `KeyIsLocked` error in its place in the result,
    /// and counts towards the limit. The whole request fails if a memory lock blocks the range,
    /// with `ReadTooLarge` if the result exceeds `max-read-size`, and with the other errors of
    /// [`Storage::get`].
    ///
    /// # Examples
    ///
    /// A transaction has committed `a = 1` and `b = 2` at timestamp 20.
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// # store.put(b"a", b"1", 20)?;
    /// # store.put(b"b", b"2", 20)?;
    /// use storage::ScanOptions;
    /// use txn_types::{Key, TimeStamp};
    ///
    /// let start = Key::from_raw(b"a");
    /// let options = ScanOptions { limit: 10, ..ScanOptions::default() };
    /// let scan = storage.scan(ctx.clone(), start, None, options, TimeStamp::new(30), tracker());
    ///
    /// let mut keys = Vec::new();
    /// for pair in stepper.block_on(scan)? {
    ///     let (key, _entry) = pair?;
    ///     keys.push(key);
    /// }
    /// assert_eq!(keys, [b"a", b"b"]);
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn scan(
        &self,
        ctx: Context,
        start: Key,
        end: Option<Key>,
        options: ScanOptions,
        ts: TimeStamp,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Vec<Result<KvPair>>>> + Send + 'static + use<E, L, F> {
        self.scan_into(ctx, start, end, options, ts, tracker)
    }

    /// Like [`Storage::scan`], but lends each row to a new `R` instead of copying it.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Storage::scan`].
    pub fn scan_into<R: ScanRows>(
        &self,
        ctx: Context,
        start: Key,
        end: Option<Key>,
        options: ScanOptions,
        ts: TimeStamp,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<R>> + Send + 'static + use<R, E, L, F> {
        const KIND: &str = CommandKind::Scan.name();
        let this = self.clone();
        let keys = options.limit.saturating_mul(options.sample_step.max(1));
        let ticket = self.admit_scan(KIND, &ctx, ts, 0, keys);
        self.spawn_read(ticket, &tracker.clone(), async move {
            let (lower, upper) = this.scan_bounds(&ctx, start, end, options.reverse)?;
            this.check_stale_read(&ctx, ts).await?;
            this.concurrency_manager.renew_limit_for(ts).await;
            let span = KeySpan::of_range(lower.as_ref(), upper.as_ref());
            this.begin_reading_at(span, ts, KIND)?;
            this.check_memory_lock_range(&ctx, ts, lower.as_ref(), upper.as_ref())?;
            if options.limit == 0 {
                return Ok(R::default());
            }
            let view = ReadView {
                key_only: options.key_only,
                ..read_view(&ctx, ts)
            };
            // Only a replica read declares its range, so that the leader can check it for memory
            // locks. The snapshot is bounded by the region: a wider scan gets the part inside.
            let ranges = match ctx.get_replica_read() {
                true => vec![(open(&lower), open(&upper))],
                false => Vec::new(),
            };
            let reserved_keys = ReservedKeys::of(&ctx);
            let snapshot = this.read_snapshot(ctx, ts, ranges, &tracker).await?;
            let direction = if options.reverse {
                Direction::Backward
            } else {
                Direction::Forward
            };
            let metered = MeteredRead::begin(&snapshot);
            let mut scanner =
                ClientScanner::new(snapshot, view, direction, lower, upper, reserved_keys)?;
            let rows = this.collect_rows(&mut scanner, options, metered).await;
            statistics::record(KIND, &scanner.take_statistics(), &tracker);
            this.end_reading_at(span, ts)?;
            rows
        })
    }

    async fn collect_rows<S: kv::Snapshot, R: ScanRows>(
        &self,
        scanner: &mut ClientScanner<S>,
        options: ScanOptions,
        mut metered: MeteredRead,
    ) -> Result<R> {
        let step = options.sample_step.max(1);
        let mut budget = self.read_budget();
        let (mut rows, mut missing) = (R::default(), options.limit);
        // The rows to skip before the next sample.
        let mut skip = 0;
        let mut turn = SCAN_YIELD_KEYS;
        while missing > 0 {
            let stop = scanner.lend(&mut turn, |row| {
                if skip > 0 {
                    skip -= 1;
                    return ControlFlow::Continue(());
                }
                (skip, missing) = (step - 1, missing - 1);
                if let Err(error) = budget.take(row.key.len() + row.value.len()) {
                    return ControlFlow::Break(Err(error));
                }
                metered.add(row.key.len() + row.value.len(), || Key::from_raw(row.key));
                rows.push_row(row);
                match missing {
                    0 => ControlFlow::Break(Ok(())),
                    _ => ControlFlow::Continue(()),
                }
            });
            match stop {
                Ok(Stop::End) => break,
                Ok(Stop::Break(taken)) => taken?,
                Ok(Stop::Pause) => {
                    yield_now().await;
                    turn = SCAN_YIELD_KEYS;
                }
                // A locked key is always returned and does not count for sampling: the client must
                // resolve it to learn its value.
                Err(error) if error.is_key_locked() => {
                    let error = Error::from(error);
                    budget.take(error_bytes(&error))?;
                    rows.push_locked(error);
                    missing -= 1;
                }
                Err(error) => return Err(error.into()),
            }
        }
        metered.finish();
        Ok(rows)
    }

    fn scan_bounds(
        &self,
        ctx: &Context,
        start: Key,
        end: Option<Key>,
        reverse: bool,
    ) -> Result<(Option<Key>, Option<Key>)> {
        let (lower, upper) = if reverse {
            (end, Some(start).filter(|start| !start.is_encoded_from(b"")))
        } else {
            (Some(start), end)
        };
        check_txn_range(
            F::TAG,
            ctx,
            CommandKind::Scan,
            lower.as_ref(),
            upper.as_ref(),
        )?;

        // An inverted range is empty; regions and engines require ordered bounds.
        let upper = match (&lower, upper) {
            (Some(lower), Some(upper)) => Some(upper.max(lower.clone())),
            (_, upper) => upper,
        };
        Ok((lower, upper))
    }

    /// Returns the locks in `[start, end)` whose transactions started at or before `max_version`,
    /// in key order, including in-memory pessimistic locks.
    ///
    /// An absent bound is unbounded, and a `limit` of zero means no limit. The shared locks of a
    /// key are one entry. The scan raises `max_ts` to `max_version`, and is always served by the
    /// leader.
    ///
    /// # Errors
    ///
    /// - `Mvcc` with `KeyIsLocked` if the range has a matching memory lock, whose write is not
    ///   applied yet. Retry the scan.
    /// - `InvalidRange` if `start` is greater than `end`.
    /// - `ReadTooLarge`, `InvalidMaxTsUpdate`, and the [common errors](Storage#errors) of reads.
    ///
    /// # Examples
    ///
    /// The transaction with `start_ts` 10 has prewritten `k = v`.
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// # store.prewrite(b"k", b"v", 10)?;
    /// use txn_types::TimeStamp;
    ///
    /// let scan = storage.scan_lock(ctx.clone(), TimeStamp::new(30), None, None, 0, tracker());
    /// let locks = stepper.block_on(scan)?;
    ///
    /// assert_eq!(locks.len(), 1);
    /// assert_eq!(locks[0].get_key(), b"k");
    /// assert_eq!(locks[0].get_lock_version(), 10);
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn scan_lock(
        &self,
        ctx: Context,
        max_version: TimeStamp,
        start: Option<Key>,
        end: Option<Key>,
        limit: usize,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Vec<LockInfo>>> + Send + 'static + use<E, L, F> {
        const KIND: &str = CommandKind::ScanLock.name();
        let this = self.clone();
        let ctx = to_leader(ctx);
        let ticket = self.admit_read(KIND, &ctx, max_version, 0);
        self.spawn_read(ticket, &tracker.clone(), async move {
            if let Some(start) = &start {
                check_key_range(start, end.as_ref())?;
            }
            let concurrency_manager = &this.concurrency_manager;
            concurrency_manager.renew_limit_for(max_version).await;
            concurrency_manager.update_max_ts(max_version, KIND)?;
            this.check_no_memory_locks(max_version, start.as_ref(), end.as_ref())?;

            let mut cost = Statistics::default();
            let scan = LockScan {
                ctx,
                max_version,
                start,
                end,
                limit,
            };
            let locks = this.collect_locks(scan, &tracker, &mut cost).await;
            statistics::record(KIND, &cost, &tracker);
            locks
        })
    }

    /// Collects the locks of a range in batches. Clients treat a result shorter than their limit as
    /// the end of the range, and otherwise continue after the last key. So a container of shared
    /// locks is one entry and is never truncated.
    ///
    /// An in-memory lock may be written meanwhile. So each batch reads memory first and takes its
    /// snapshot afterwards: a lock that exists throughout is in one of the two.
    async fn collect_locks(
        &self,
        scan: LockScan,
        tracker: &TrackerHandle,
        cost: &mut Statistics,
    ) -> Result<Vec<LockInfo>> {
        let LockScan {
            ctx,
            max_version,
            mut start,
            end,
            limit,
        } = scan;

        let limit = if limit == 0 { usize::MAX } else { limit };
        let fill_cache = !ctx.get_not_fill_cache();
        let look = || self.read_snapshot(ctx.clone(), max_version, Vec::new(), tracker);
        let mut budget = self.read_budget();
        let mut found = Vec::new();
        let mut snapshot = look().await?;
        loop {
            let wanted = LOCKS_AT_A_TIME.min(limit - found.len());
            let filter = |_: &Key, lock: &txn_types::Lock| lock.ts <= max_version;

            let in_memory = match snapshot.memory_locks() {
                Some(locks) => locks.scan(start.as_ref(), end.as_ref(), filter, wanted)?,
                None => Vec::new(),
            };
            snapshot = look().await?;
            let mut reader = SnapshotReader::new(max_version, snapshot.clone(), fill_cache);
            let ScannedLocks {
                mut locks,
                mut next,
            } = reader.scan_locks_beside(
                in_memory,
                start.as_ref(),
                end.as_ref(),
                filter,
                wanted,
            )?;
            if let Some((key, _)) = locks.pop_if(|(key, _)| next.as_ref() == Some(&*key)) {
                // Some of its members were left out.
                let (key, behind) = point_range(&key);
                let whole = reader.scan_locks(Some(&key), Some(&behind), filter, 0)?;
                locks.extend(whole.locks);
                next = Some(behind);
            }
            cost.add(&reader.take_statistics());
            for (key, lock) in locks {
                let raw = key.to_raw().map_err(mvcc::Error::InvalidKey)?;
                let info = lock.into_lock_info(raw);
                budget.take(lock_bytes(&info))?;
                found.push(info);
            }
            if next.is_none() || found.len() >= limit {
                return Ok(found);
            }
            start = next;
            yield_now().await;
        }
    }

    /// Gives a stale read from the future a follower's `DataIsNotReady`, which tells the client the
    /// safe timestamp and needs no PD.
    pub(crate) async fn check_stale_read(&self, ctx: &Context, ts: TimeStamp) -> Result<()> {
        let has_no_fallback = ctx.get_stale_read() && !ctx.get_replica_read();

        if has_no_fallback && self.concurrency_manager.check_ts(ts, "stale read").is_err() {
            let snapshot = Box::pin(self.engine.async_snapshot(SnapshotContext {
                start_ts: ts,
                ..SnapshotContext::new(ctx.clone())
            }));
            snapshot.await?;
        }
        Ok(())
    }

    /// Checks the safe point and raises `max_ts` before a read at `ts`. A caller that can wait has
    /// refreshed the `max_ts` limit before.
    pub(crate) fn begin_reading_at(
        &self,
        span: KeySpan,
        ts: TimeStamp,
        kind: &'static str,
    ) -> Result<()> {
        self.end_reading_at(span, ts)?;
        fail::fail_point!("storage_read_skips_max_ts", |_| Ok(()));
        Ok(self.concurrency_manager.update_max_ts(ts, kind)?)
    }

    /// Fails if versions that a read at `ts` needed may have been garbage collected meanwhile.
    pub(crate) fn end_reading_at(&self, span: KeySpan, ts: TimeStamp) -> Result<()> {
        if ts.is_zero() {
            // No version exists at timestamp zero, whether or not GC has run.
            return Ok(());
        }
        let safe_point = self.concurrency_manager.safe_point();
        Ok(safe_point.check_within(span, ts)?)
    }

    pub(crate) async fn read_snapshot(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
        key_ranges: Vec<(Key, Key)>,
        tracker: &TrackerHandle,
    ) -> Result<E::Snap> {
        let clock = self.scheduler.clock();
        let before = clock.now();
        let snapshot = self
            .engine
            .async_snapshot(SnapshotContext {
                ctx,
                start_ts,
                key_ranges,
                flashback: false,
            })
            .await?;
        let took = clock.now().saturating_duration_since(before);
        statistics::record_snapshot(tracker, took);
        Ok(snapshot)
    }
}

/// Yields to the other tasks of the pool.
pub(crate) async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|cx| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

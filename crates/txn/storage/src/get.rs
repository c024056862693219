//! Point gets, transactional and raw.
//!
//! A get has three steps: `prepare` checks the request and raises `max_ts`, the engine takes a
//! snapshot, and `read` looks up the key in it. [`crate::reads`] explains the order.
//!
//! Sending a task to another thread and waiting for its result costs several times as much as
//! reading a cached key. So a get is first tried inline, on the caller's thread, with a snapshot
//! that neither reads files nor skips many entries. A get that needs more goes to the read pool as
//! if it had not been tried. A get that is served inline is never rejected because the pool is
//! full. A caller with many gets can send them to the pool together: see [`crate::get_runs`].
//!
//! Must never: block the caller's thread, or do an unbounded amount of work on it.

use std::future::{Future, ready};

use api_version::{CommandKind, KvFormat};
use concurrency_manager::KeySpan;
use futures::future::Either;
use kv::{Engine, MeteredRead};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use mvcc::{PointGetter, ReadView, ValueEntry};
use tracker::TrackerHandle;
use txn_types::{Key, TimeStamp};

use crate::reads::{point_range, read_view, with_requested_fields};
use crate::{Error, Result, Storage, metrics, statistics};

/// A transactional read of one key.
#[derive(Clone)]
pub struct GetCommand {
    /// The request context, with the isolation level and the sets of resolved and committed locks.
    pub ctx: Context,
    /// The encoded user key ([`Key::from_raw`]).
    pub key: Key,
    /// The read timestamp. `TimeStamp::max()` reads the latest version; any other raises `max_ts`.
    pub ts: TimeStamp,
    /// Whether to return the commit timestamp of the value.
    pub need_commit_ts: bool,
    /// Receives the execution details of the request.
    pub tracker: TrackerHandle,
}

impl GetCommand {
    /// Creates a get of the value of `key` at `ts`, without its commit timestamp.
    pub fn new(ctx: Context, key: Key, ts: TimeStamp, tracker: TrackerHandle) -> Self {
        Self {
            ctx,
            key,
            ts,
            need_commit_ts: false,
            tracker,
        }
    }
}

/// A read of one raw key.
#[derive(Clone)]
pub struct RawGetCommand {
    /// The request context.
    pub ctx: Context,
    /// The column family; empty for the default one.
    pub cf: String,
    /// The key.
    pub key: Vec<u8>,
    /// Receives the execution details of the request.
    pub tracker: TrackerHandle,
}

impl RawGetCommand {
    /// Creates a get of `key` in the default column family.
    pub fn new(ctx: Context, key: Vec<u8>, tracker: TrackerHandle) -> Self {
        Self {
            ctx,
            cf: String::new(),
            key,
            tracker,
        }
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Returns the value that a key has at the timestamp of `get`, or `None` if it has none then.
    ///
    /// # Errors
    ///
    /// - `Mvcc` with `KeyIsLocked` if a transaction that may commit at or below `ts` holds a lock
    ///   on the key. Resolve the lock or back off, and retry.
    /// - `Mvcc` with `WriteConflict` if the isolation level is `RcCheckTs` and the key has a newer
    ///   version or a lock.
    /// - `BelowSafePoint` if `ts` is below the GC safe point.
    /// - `InvalidMaxTsUpdate` if `ts` exceeds the `max_ts` limit.
    /// - The [common errors](Storage#errors) of reads.
    ///
    /// # Examples
    ///
    /// Transactions have committed `k = old` at timestamp 20, and `k = new` at 40.
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// # store.put(b"k", b"old", 20)?;
    /// # store.put(b"k", b"new", 40)?;
    /// use storage::GetCommand;
    /// use txn_types::{Key, TimeStamp};
    ///
    /// let get = storage.get(GetCommand {
    ///     ctx: ctx.clone(),
    ///     key: Key::from_raw(b"k"),
    ///     ts: TimeStamp::new(30),
    ///     need_commit_ts: true,
    ///     tracker: tracker(),
    /// });
    /// let entry = stepper.block_on(get)?.expect("a version below 30");
    ///
    /// assert_eq!(entry.value, b"old");
    /// assert_eq!(entry.commit_ts, Some(TimeStamp::new(20)));
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn get(
        &self,
        get: GetCommand,
    ) -> impl Future<Output = Result<Option<ValueEntry>>> + Send + 'static + use<E, L, F> {
        match self.get_inline(&get) {
            Some(result) => Either::Left(ready(result)),
            None => Either::Right(self.get_in_pool(get)),
        }
    }

    /// Returns the value of a raw key, or `None` if it does not exist or has expired.
    ///
    /// # Errors
    ///
    /// - `InvalidCf` if `cf` is unknown, and `CfDeprecated` if it is not empty in API V2.
    /// - The [common errors](Storage#errors) of reads.
    pub fn raw_get(
        &self,
        get: RawGetCommand,
    ) -> impl Future<Output = Result<Option<Vec<u8>>>> + Send + 'static + use<E, L, F> {
        match self.get_inline(&get) {
            Some(result) => Either::Left(ready(result)),
            None => Either::Right(self.get_in_pool(get)),
        }
    }

    /// Returns the result of a get if it needs neither waiting nor disk I/O.
    pub fn try_get(&self, get: &GetCommand) -> Option<Result<Option<ValueEntry>>> {
        self.get_inline(get)
    }

    /// Returns the result of a raw get if it needs neither waiting nor disk I/O.
    pub fn try_raw_get(&self, get: &RawGetCommand) -> Option<Result<Option<Vec<u8>>>> {
        self.get_inline(get)
    }

    /// Runs a get on the caller's thread. Returns `None` if it needs waiting or disk I/O.
    fn get_inline<R: PointRead<E, L, F>>(&self, get: &R) -> Option<Result<R::Output>> {
        let clock = self.scheduler.clock();
        let started_at = clock.now();

        let snapshot = match get.prepare(self) {
            Ok(()) => {
                let snapshot = self
                    .engine
                    .memory_snapshot(get.ctx(), get.ts(), get.key())?;
                snapshot.map_err(Error::from)
            }
            Err(error) => Err(error),
        };
        let result = snapshot.and_then(|snapshot| get.read(self, snapshot));

        match &result {
            Err(error) if error.is_not_in_memory() => return None,
            // The `max_ts` limit may be stale. A task in the pool can wait for PD to refresh it.
            Err(Error::InvalidMaxTsUpdate(_)) => return None,
            Err(error) => error.log_corruption(R::KIND),
            Ok(_) => {}
        }

        metrics::COMMANDS.add([R::KIND], 1);
        statistics::record_read(get.tracker(), started_at, started_at, clock.now());
        Some(result)
    }

    /// Runs a get in the read pool.
    fn get_in_pool<R: PointRead<E, L, F>>(
        &self,
        get: R,
    ) -> impl Future<Output = Result<R::Output>> + Send + 'static + use<E, L, F, R> {
        let storage = self.clone();
        let ticket = self.admit_read(R::KIND, get.ctx(), get.ts(), get.key_len());

        self.spawn_read(ticket, &get.tracker().clone(), async move {
            storage.check_stale_read(get.ctx(), get.ts()).await?;
            storage.concurrency_manager.renew_limit_for(get.ts()).await;
            get.prepare(&storage)?;

            let range = get.key().map(point_range);
            let snapshot = storage.snapshot_for(&get, get.ts(), range).await?;

            get.read(&storage, snapshot)
        })
    }

    /// Takes a snapshot in the region of `get` that can serve reads of `range` at `ts`.
    pub(crate) async fn snapshot_for<R: PointRead<E, L, F>>(
        &self,
        get: &R,
        ts: TimeStamp,
        range: Option<(Key, Key)>,
    ) -> Result<E::Snap> {
        let key_ranges = range.into_iter().collect();
        self.read_snapshot(get.ctx().clone(), ts, key_ranges, get.tracker())
            .await
    }
}

/// What differs between a transactional and a raw get.
pub(crate) trait PointRead<E: Engine, L, F>: Send + Sync + 'static {
    type Output: Send + 'static;

    /// The label in metrics and logs.
    const KIND: &'static str;

    fn ctx(&self) -> &Context;
    fn ts(&self) -> TimeStamp;
    fn key_len(&self) -> usize;
    fn tracker(&self) -> &TrackerHandle;

    /// Returns the key for the snapshot's key ranges, if this kind of get has one.
    fn key(&self) -> Option<&Key>;

    /// Does everything that must precede the snapshot. It runs again if the get moves to the pool.
    fn prepare(&self, storage: &Storage<E, L, F>) -> Result<()>;

    /// Looks up the key in a snapshot that was taken after `prepare`.
    fn read(&self, storage: &Storage<E, L, F>, snapshot: E::Snap) -> Result<Self::Output>;
}

impl<E: Engine, L: LockManager, F: KvFormat> PointRead<E, L, F> for GetCommand {
    type Output = Option<ValueEntry>;

    const KIND: &'static str = CommandKind::Get.name();

    fn ctx(&self) -> &Context {
        &self.ctx
    }

    fn ts(&self) -> TimeStamp {
        self.ts
    }

    fn key_len(&self) -> usize {
        self.key.as_encoded().len()
    }

    fn tracker(&self) -> &TrackerHandle {
        &self.tracker
    }

    fn key(&self) -> Option<&Key> {
        Some(&self.key)
    }

    fn prepare(&self, storage: &Storage<E, L, F>) -> Result<()> {
        let keys = std::slice::from_ref(&self.key);
        storage.check_read_keys(CommandKind::Get, &self.ctx, keys)?;

        // `max_ts` comes first. An async commit or 1PC either sees it and commits above this read,
        // or has set its memory lock already.
        storage.begin_reading_at(KeySpan::of_keys(keys), self.ts, CommandKind::Get.name())?;
        storage.check_memory_locks(&self.ctx, self.ts, keys)
    }

    fn read(&self, storage: &Storage<E, L, F>, snapshot: E::Snap) -> Result<Option<ValueEntry>> {
        let view = ReadView {
            need_commit_ts: self.need_commit_ts,
            ..read_view(&self.ctx, self.ts)
        };
        let mut metered = MeteredRead::begin(&snapshot);
        let mut getter = PointGetter::new(snapshot, view);
        let found = getter.get(&self.key);

        // A get that moves to the pool is counted there.
        if !found.as_ref().is_err_and(mvcc::Error::is_not_in_memory) {
            let cost = getter.take_statistics();
            statistics::record(CommandKind::Get.name(), &cost, &self.tracker);
        }

        // If GC has overtaken the read, neither its value nor its error can be trusted.
        storage.end_reading_at(KeySpan::of_keys([&self.key]), self.ts)?;
        let found = found?;

        let value_bytes = found.as_ref().map_or(0, |entry| entry.value.len());
        let read_bytes = self.key.as_encoded().len() + value_bytes;
        metered.add(read_bytes, || self.key.clone());
        metered.finish();

        Ok(found.map(|entry| with_requested_fields(entry, self.need_commit_ts)))
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> PointRead<E, L, F> for RawGetCommand {
    type Output = Option<Vec<u8>>;

    const KIND: &'static str = CommandKind::RawGet.name();

    fn ctx(&self) -> &Context {
        &self.ctx
    }

    fn ts(&self) -> TimeStamp {
        TimeStamp::zero()
    }

    fn key_len(&self) -> usize {
        self.key.len()
    }

    fn tracker(&self) -> &TrackerHandle {
        &self.tracker
    }

    fn key(&self) -> Option<&Key> {
        None
    }

    fn prepare(&self, storage: &Storage<E, L, F>) -> Result<()> {
        storage.check_raw_keys(CommandKind::RawGet, &self.ctx, [self.key.as_slice()])
    }

    fn read(&self, storage: &Storage<E, L, F>, snapshot: E::Snap) -> Result<Option<Vec<u8>>> {
        let found = storage.raw_value(&snapshot, &self.ctx, &self.cf, &self.key)?;

        let mut metered = MeteredRead::begin(&snapshot);
        let read_bytes = self.key.len() + found.as_ref().map_or(0, Vec::len);
        metered.add(read_bytes, || F::encode_raw_key(&self.key, None));
        metered.finish();

        Ok(found)
    }
}

//! The interface between the transaction layer and the engine that stores, and possibly replicates,
//! its writes.
//!
//! A write returns a stream of events, because a replicated write has stages that callers act on: a
//! caller that subscribed to `Committed` may respond to its client before the write is applied.

use std::num::NonZeroU64;
use std::sync::Arc;

use engine_traits::{Cf, EngineIterator, IterOptions, PutWatch, ReadOptions};
use futures::{Future, Stream, StreamExt as _};
use kvproto_core::{kvrpcpb, metapb};
use runtime::Instant;
use txn_types::{Key, KeyRange, TimeStamp, Value};

use crate::in_memory_locks::SnapshotLocks;
use crate::{ReadMeter, Result, region_error};

/// One modification of a region. Keys are encoded keys without the data prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Modify {
    /// Sets a key.
    Put(Cf, Key, Value),
    /// Removes a key, which need not exist.
    Delete(Cf, Key),
    /// Removes `[start, end)`; an empty end stands for the end of the region.
    DeleteRange(Cf, Key, Key),
}

impl Modify {
    /// Returns the column family that it modifies.
    pub fn cf(&self) -> Cf {
        match self {
            Modify::Put(cf, ..) | Modify::Delete(cf, _) | Modify::DeleteRange(cf, ..) => *cf,
        }
    }

    /// Returns the key that it modifies, or the start key of a range.
    pub fn key(&self) -> &Key {
        match self {
            Modify::Put(_, key, _) | Modify::Delete(_, key) | Modify::DeleteRange(_, key, _) => key,
        }
    }

    /// Returns the size of its keys and values in bytes.
    pub fn size(&self) -> usize {
        match self {
            Modify::Put(_, key, value) => key.as_encoded().len() + value.len(),
            Modify::Delete(_, key) => key.as_encoded().len(),
            Modify::DeleteRange(_, start, end) => start.as_encoded().len() + end.as_encoded().len(),
        }
    }
}

/// The parameters of a snapshot request.
#[derive(Clone, Debug)]
pub struct SnapshotContext {
    /// The request context: the target region, its epoch and term, and the peer.
    pub ctx: kvrpcpb::Context,
    /// The read timestamp, or zero if the read has none.
    pub start_ts: TimeStamp,
    /// The encoded key ranges that will be read, in which the leader checks for locks on a replica
    /// read. An empty end key is unbounded. A single key, `[key, key‖00)`, must lie in the region;
    /// other ranges are clamped to it, as for iterators. Empty if unknown.
    pub key_ranges: Vec<(Key, Key)>,
    /// Whether the read is part of a flashback, and so may read the region while other requests are
    /// rejected.
    pub flashback: bool,
}

impl SnapshotContext {
    /// Creates a context without a timestamp or key ranges.
    pub fn new(ctx: kvrpcpb::Context) -> Self {
        SnapshotContext {
            ctx,
            start_ts: TimeStamp::zero(),
            key_ranges: Vec::new(),
            flashback: false,
        }
    }
}

/// The leader's state, for a write that is not based on a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leadership {
    /// For [`WriteData::term`].
    pub term: NonZeroU64,
    /// See [`Snapshot::max_ts_synced`].
    pub max_ts_synced: bool,
}

/// A write that is applied atomically.
#[derive(Clone, Debug, Default)]
pub struct WriteData {
    /// Applied in this order.
    pub modifies: Vec<Modify>,
    /// The term of the snapshot that the write is based on. The write is rejected in a later term.
    pub term: Option<NonZeroU64>,
    /// Whether this is a one-phase commit, which writes no locks first.
    pub one_pc: bool,
    /// Whether the write is part of a flashback. The region accepts such a write only while it is
    /// in flashback.
    pub flashback: bool,
    /// The write is not started after this time.
    pub deadline: Option<Instant>,
}

impl WriteData {
    /// Creates an ordinary write without a term, one-phase commit or deadline.
    pub fn new(modifies: Vec<Modify>) -> Self {
        WriteData {
            modifies,
            ..Default::default()
        }
    }

    /// Returns the size of all keys and values in bytes.
    pub fn size(&self) -> usize {
        self.modifies.iter().map(Modify::size).sum()
    }
}

/// A stage of a write. The stream ends with exactly one `Finished`, or without it if the task that
/// processed the write is gone. The outcome is then [`Unknown`](crate::WriteOutcome::Unknown).
#[derive(Clone, Debug)]
pub enum WriteEvent {
    /// The write was accepted and ordered, but its outcome is still open. Sent only if subscribed.
    Proposed,
    /// The write is durable and will be applied. Sent only if subscribed.
    Committed,
    /// The write was applied and is visible to the next snapshot, or it failed and
    /// [`Error::write_outcome`](crate::Error::write_outcome) gives its outcome.
    Finished(Result<()>),
}

/// The events that a caller subscribes to, in addition to [`WriteEvent::Finished`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Subscribed {
    /// Whether to send [`WriteEvent::Proposed`].
    pub proposed: bool,
    /// Whether to send [`WriteEvent::Committed`].
    pub committed: bool,
}

/// An immutable view of one region. No other data of the store is visible through it.
///
/// # Examples
/// ```
/// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
/// # use setup::put;
/// # let stepper = runtime::Stepper::new(1);
/// # let (engine, ctx) = setup::engine(&stepper);
/// use engine_traits::{Cf, EngineIterator, IterOptions};
/// use kv::{Engine, Snapshot, SnapshotContext};
/// use txn_types::Key;
///
/// stepper.block_on(kv::write(&engine, ctx.clone(), put(b"a", b"1")))?;
/// let snapshot = stepper.block_on(engine.async_snapshot(SnapshotContext::new(ctx.clone())))?;
/// stepper.block_on(kv::write(&engine, ctx, put(b"b", b"2")))?;
///
/// // The snapshot has only the write that had finished before it.
/// let mut entries = snapshot.iter(Cf::Default, IterOptions::default())?;
/// assert!(entries.seek_to_first()?);
/// assert_eq!(entries.key(), Key::from_raw(b"a").as_encoded().to_vec());
/// assert!(!entries.next()?);
/// # Ok::<(), kv::Error>(())
/// ```
pub trait Snapshot: Clone + Send + Sync + 'static {
    /// The iterator type. Its keys are encoded keys without the data prefix.
    type Iter: EngineIterator;

    /// Looks up `key` and passes its value to `f` without copying it. Returns `None` if the key
    /// does not exist.
    ///
    /// # Errors
    /// [`key_not_in_region`](region_error::key_not_in_region) for a key outside the region;
    /// [`Error::Engine`](crate::Error::Engine) if the read fails.
    fn get_with<R>(
        &self,
        cf: Cf,
        key: &Key,
        opts: &ReadOptions,
        f: impl FnOnce(&[u8]) -> R,
    ) -> Result<Option<R>>;

    /// Returns a copy of the value of `key`, or `None` if the key does not exist.
    ///
    /// # Errors
    /// The errors of [`get_with`](Self::get_with).
    fn get(&self, cf: Cf, key: &Key) -> Result<Option<Value>> {
        self.get_with(cf, key, &ReadOptions::default(), <[u8]>::to_vec)
    }

    /// Returns an unpositioned iterator. Its bounds are encoded keys, and are clamped to the
    /// region.
    ///
    /// # Errors
    /// [`Error::Engine`](crate::Error::Engine) if the underlying engine rejects the options.
    fn iter(&self, cf: Cf, opts: IterOptions) -> Result<Self::Iter>;

    /// Returns the term in which the snapshot was taken, for [`WriteData::term`], or `None` if the
    /// engine has no terms.
    fn term(&self) -> Option<NonZeroU64>;

    /// Returns whether this store's `max_ts` is above every read that other stores served for the
    /// region. After an election or a merge this needs a timestamp from PD; until then no commit
    /// timestamp may be derived from `max_ts`. True if the region has never been led elsewhere.
    fn max_ts_synced(&self) -> bool {
        true
    }

    /// Returns the start timestamp of the flashback that the region was in, or zero if there was
    /// none. Returns `None` if the engine does not report it.
    fn flashback_start_ts(&self) -> Option<TimeStamp> {
        None
    }

    /// Returns the in-memory pessimistic locks of the region, if the engine keeps any. Commands
    /// that may modify a key treat them like persisted locks; readers ignore them.
    fn memory_locks(&self) -> Option<&SnapshotLocks> {
        None
    }

    /// Returns a number that changes with every replicated write to the region, or `None` if the
    /// engine has none.
    ///
    /// # Errors
    /// [`Error::Engine`](crate::Error::Engine) if the read fails.
    fn data_version(&self) -> Result<Option<NonZeroU64>> {
        Ok(None)
    }

    /// Returns what all reads of the calling thread have cost the engine so far.
    fn thread_read_counts() -> engine_traits::ReadCounts {
        engine_traits::ReadCounts::default()
    }

    /// Returns the spans that scans may skip, if the engine keeps track of its writes for that.
    fn empty_spans(&self) -> Option<crate::RegionSpans<'_>> {
        None
    }

    /// Returns the receiver of the region's client reads, if the engine counts them.
    fn read_meter(&self) -> Option<&Arc<dyn ReadMeter>> {
        None
    }
}

/// The regions of a store, as the transaction layer sees them.
///
/// The context of each request names a region, a peer, an epoch and a term. If the context is
/// stale, or the peer is not the leader, the request is rejected with the region error of the first
/// failing check in [`PeerState`](crate::region_check::PeerState). The methods below call these
/// *context errors*. Region errors are returned as [`Error::Region`](crate::Error::Region). No part
/// of a rejected write is written. The suite behind the `conformance` feature checks this contract.
///
/// # Examples
///
/// The other examples of this crate run on the same `stepper`, `engine` and `ctx`. In them,
/// `put(key, value)` abbreviates the [`WriteData`] below.
///
/// ```
/// use std::sync::Arc;
///
/// use engine_mem::MemEngine;
/// use engine_traits::Cf;
/// use kv::{
///     Config, Engine, LocalEngine, LocalRegion, Modify, Snapshot, SnapshotContext, WriteData,
///     WriteOutcome,
/// };
/// use runtime::Stepper;
/// use txn_types::Key;
///
/// let stepper = Stepper::new(1);
/// let runtime = stepper.runtime();
/// let region = LocalRegion::all_keys(2, 1, 3);
/// let ctx = region.context();
/// let on_fatal: kv::OnFatal = Arc::new(|reason: &str| panic!("{reason}"));
/// let engine = LocalEngine::new(MemEngine::new(), region, &runtime, Config::default(), on_fatal);
///
/// // A snapshot sees every finished write.
/// let key = Key::from_raw(b"key");
/// let put = WriteData::new(vec![Modify::Put(Cf::Default, key.clone(), b"value".to_vec())]);
/// stepper.block_on(kv::write(&engine, ctx.clone(), put.clone()))?;
/// let snapshot = stepper.block_on(engine.async_snapshot(SnapshotContext::new(ctx.clone())))?;
/// assert_eq!(snapshot.get(Cf::Default, &key)?, Some(b"value".to_vec()));
///
/// // A request for another region is rejected with a region error.
/// let mut wrong = ctx;
/// wrong.set_region_id(8);
/// let error = stepper.block_on(kv::write(&engine, wrong, put)).unwrap_err();
/// assert!(error.region_error().is_some_and(|error| error.has_region_not_found()));
/// assert_eq!(error.write_outcome(), WriteOutcome::NotWritten);
/// # Ok::<(), kv::Error>(())
/// ```
pub trait Engine: Clone + Send + Sync + 'static {
    /// The snapshot type of this engine.
    type Snap: Snapshot;

    /// Returns a snapshot that contains every write that had finished when this was called.
    ///
    /// # Errors
    /// - A context error.
    /// - [`key_not_in_region`](region_error::key_not_in_region) if `ctx.key_ranges` names a single
    ///   key outside the region.
    /// - [`flashback_in_progress`](region_error::flashback_in_progress) if the region is in
    ///   flashback and the read is neither part of it nor older than it.
    /// - [`Error::Closed`](crate::Error::Closed) if the engine is stopping.
    /// - With `replica_read`, a follower may serve the read. It fails with
    ///   [`Error::KeyIsLocked`](crate::Error::KeyIsLocked) or
    ///   [`read_index_not_ready`](region_error::read_index_not_ready).
    /// - With `stale_read`, any replica may return a snapshot that has only the transactions up to
    ///   `ctx.start_ts`, or fail with [`data_is_not_ready`](region_error::data_is_not_ready).
    fn async_snapshot(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = Result<Self::Snap>> + Send + 'static + use<Self>;

    /// Returns a snapshot immediately, for a read of the encoded `key` on a thread that must not
    /// block. Returns `None` if no snapshot is available without waiting.
    ///
    /// A read from this snapshot that needs a file or a long scan fails with
    /// [`engine_traits::Error::NotCached`]. The caller then retries on another thread with
    /// [`async_snapshot`](Self::async_snapshot).
    ///
    /// # Errors
    /// The errors of [`async_snapshot`](Self::async_snapshot), with `key` as the single key.
    ///
    /// # Examples
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::put;
    /// # let stepper = runtime::Stepper::new(1);
    /// # let (engine, ctx) = setup::engine(&stepper);
    /// use engine_traits::Cf;
    /// use kv::{Engine, Snapshot, SnapshotContext};
    /// use txn_types::{Key, TimeStamp};
    ///
    /// stepper.block_on(kv::write(&engine, ctx.clone(), put(b"k", b"v")))?;
    ///
    /// let key = Key::from_raw(b"k");
    /// let snapshot = match engine.memory_snapshot(&ctx, TimeStamp::zero(), Some(&key)) {
    ///     Some(snapshot) => snapshot?,
    ///     None => stepper.block_on(engine.async_snapshot(SnapshotContext::new(ctx)))?,
    /// };
    /// assert_eq!(snapshot.get(Cf::Default, &key)?, Some(b"v".to_vec()));
    /// # Ok::<(), kv::Error>(())
    /// ```
    fn memory_snapshot(
        &self,
        _ctx: &kvrpcpb::Context,
        _start_ts: TimeStamp,
        _key: Option<&Key>,
    ) -> Option<Result<Self::Snap>> {
        None
    }

    /// Checks without waiting that this store leads the region, before a command takes memory and
    /// latches. A request that passes may still be rejected later.
    ///
    /// # Errors
    /// A context error, such as [`not_leader`](region_error::not_leader), if it can be detected
    /// immediately.
    fn check_leader(&self, _ctx: &kvrpcpb::Context) -> Result<()> {
        Ok(())
    }

    /// Returns the leader's term and `max_ts` state, as a snapshot would, for callers that need no
    /// data. Returns `None` if the region has only ever had one leader, so that there is nothing to
    /// compare.
    ///
    /// # Errors
    /// The errors of [`async_snapshot`](Self::async_snapshot), unless the engine returns `None`
    /// without checking the context.
    fn leadership(
        &self,
        ctx: &kvrpcpb::Context,
    ) -> impl Future<Output = Result<Option<Leadership>>> + Send + 'static + use<Self> {
        let snapshot = self.async_snapshot(SnapshotContext::new(ctx.clone()));
        async move {
            let snapshot = snapshot.await?;
            Ok(snapshot.term().map(|term| Leadership {
                term,
                max_ts_synced: snapshot.max_ts_synced(),
            }))
        }
    }

    /// Returns the read index: the log index that another replica must have applied before it can
    /// serve this read. Returns 0 if the region is not replicated.
    ///
    /// # Errors
    /// The errors of [`async_snapshot`](Self::async_snapshot).
    fn read_index(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = Result<u64>> + Send + 'static + use<Self> {
        let snapshot = self.async_snapshot(ctx);
        async move { snapshot.await.map(|_| 0) }
    }

    /// Returns the ids of those regions in `leaders` whose leader peer, term and epoch match this
    /// store's state.
    fn regions_led_so(
        &self,
        _leaders: Vec<kvrpcpb::LeaderInfo>,
    ) -> impl Future<Output = Vec<u64>> + Send + 'static + use<Self> {
        std::future::ready(Vec::new())
    }

    /// Returns the lowest safe timestamp of this store's replicas in the encoded range
    /// `[start, end)`, where an empty end is unbounded. Replicas that have none yet do not count.
    /// Returns zero if none has one.
    fn safe_ts(&self, _start: &[u8], _end: &[u8]) -> TimeStamp {
        TimeStamp::zero()
    }

    /// Starts a write and returns the stream of its events. The write continues if the stream is
    /// dropped. Writes whose streams have not ended are unordered: a caller that needs an order
    /// waits, or holds latches.
    ///
    /// # Errors
    /// [`WriteEvent::Finished`] carries the result. The write is not written after:
    /// - a context error, or [`stale_command`](region_error::stale_command) if `data.term` is not
    ///   the current term;
    /// - [`key_not_in_region`](region_error::key_not_in_region) for a key outside the region;
    /// - [`flashback_in_progress`](region_error::flashback_in_progress) or
    ///   [`flashback_not_prepared`](region_error::flashback_not_prepared) if `data.flashback` does
    ///   not match the region's state;
    /// - [`disk_full`](region_error::disk_full),
    ///   [`raft_entry_too_large`](region_error::raft_entry_too_large) or
    ///   [`server_is_busy`](region_error::server_is_busy) if a limit is exceeded;
    /// - [`Error::DeadlineExceeded`](crate::Error::DeadlineExceeded) or
    ///   [`Error::Closed`](crate::Error::Closed).
    ///
    /// After [`undetermined_result`](region_error::undetermined_result),
    /// [`Error::NotInEffect`](crate::Error::NotInEffect) or
    /// [`Error::Engine`](crate::Error::Engine), the write may have been persisted.
    ///
    /// Callers rely on the [`WriteOutcome`](crate::WriteOutcome) of the error: once a write is
    /// reported as not written, other commands proceed immediately. An engine that stops, or has
    /// lost track of its disk, must therefore reject snapshots and writes before it reports an
    /// unknown outcome or ends a stream, so that no command acts on data that a write may still
    /// change.
    ///
    /// # Examples
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::put;
    /// # let stepper = runtime::Stepper::new(1);
    /// # let (engine, ctx) = setup::engine(&stepper);
    /// use futures::StreamExt;
    /// use kv::{Engine, Subscribed, WriteEvent};
    ///
    /// let subscribed = Subscribed { proposed: true, ..Subscribed::default() };
    /// let stream = engine.async_write(ctx, put(b"k", b"v"), subscribed);
    ///
    /// let events: Vec<WriteEvent> = stepper.block_on(stream.collect());
    /// assert!(matches!(events[..], [WriteEvent::Proposed, WriteEvent::Finished(Ok(()))]));
    /// # Ok::<(), kv::Error>(())
    /// ```
    fn async_write(
        &self,
        ctx: kvrpcpb::Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<Self>;

    /// Puts the region into flashback. From now on, and after a restart, it accepts only the writes
    /// and snapshots of a flashback, and reads at timestamps below `start_ts`, which must not be
    /// zero. When this returns, earlier ordinary writes have been applied or rejected. It replaces
    /// an older unfinished flashback, and has no effect if this flashback is already in progress.
    ///
    /// # Errors
    /// - [`flashback_in_progress`](region_error::flashback_in_progress) during a newer flashback,
    ///   and [`flashback_not_prepared`](region_error::flashback_not_prepared) after this or a newer
    ///   flashback has finished. Such a request must be a late duplicate.
    /// - A context error, or an error from persisting the state as in
    ///   [`async_write`](Self::async_write).
    ///
    /// # Examples
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::put;
    /// # let stepper = runtime::Stepper::new(1);
    /// # let (engine, ctx) = setup::engine(&stepper);
    /// use kv::Engine;
    /// use txn_types::TimeStamp;
    ///
    /// let write = || stepper.block_on(kv::write(&engine, ctx.clone(), put(b"k", b"v")));
    /// let start_ts = TimeStamp::new(10);
    ///
    /// stepper.block_on(engine.prepare_flashback(ctx.clone(), start_ts))?;
    /// let error = write().unwrap_err();
    /// assert!(error.region_error().is_some_and(|error| error.has_FlashbackInProgress()));
    ///
    /// stepper.block_on(engine.finish_flashback(ctx.clone(), start_ts))?;
    /// assert!(write().is_ok());
    /// # Ok::<(), kv::Error>(())
    /// ```
    fn prepare_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<Self>;

    /// Ends the flashback that started at `start_ts`, so that the region accepts ordinary requests
    /// again. Has no effect if the region is not in flashback.
    ///
    /// # Errors
    /// - [`flashback_in_progress`](region_error::flashback_in_progress) if the region is in another
    ///   flashback.
    /// - A context error, or an error from persisting the state as in
    ///   [`async_write`](Self::async_write).
    fn finish_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<Self>;

    /// Splits the region at the given encoded keys, if the engine splits regions. Returns the
    /// regions that cover its range afterwards, in key order: the region itself if nothing was
    /// split, and none if the engine does not report its regions.
    ///
    /// # Errors
    /// The errors of [`async_snapshot`](Self::async_snapshot). An engine that reports its regions
    /// also returns [`key_not_in_region`](region_error::key_not_in_region) for a split key outside
    /// the region.
    fn split_region(
        &self,
        ctx: kvrpcpb::Context,
        _keys: Vec<Key>,
    ) -> impl Future<Output = Result<Vec<metapb::Region>>> + Send + 'static + use<Self> {
        let snapshot = self.async_snapshot(SnapshotContext::new(ctx));
        async move { snapshot.await.map(|_| Vec::new()) }
    }

    /// Returns a snapshot of all data on this store, regardless of regions and leadership. It shows
    /// what [`destroy_range`](Self::destroy_range) would remove, and must serve no client's read.
    ///
    /// The watch notices every put into the stored keys of `range` that the snapshot lacks. The
    /// call blocks its thread until the store's writes in flight have ended.
    fn store_snapshot(&self, range: &KeyRange) -> (Self::Snap, PutWatch);

    /// Removes `[start, end)` from all data column families of this store and frees the space. It
    /// bypasses regions, latches and replication: the caller guarantees that the range will not be
    /// read again, and sends the request to every store. Until it completes, readers of the range
    /// may see inconsistent states. It continues if the future is dropped.
    ///
    /// With a `watch` over the range, it removes no key that was put after the watch began.
    ///
    /// # Errors
    /// - A region error if `watch` has seen a put, which [`PutWatch::has_put`] then confirms. The
    ///   older keys may be gone.
    /// - [`server_is_busy`](region_error::server_is_busy) if too many ranges are queued.
    /// - [`Error::Closed`](crate::Error::Closed) if the engine is stopping.
    /// - [`undetermined_result`](region_error::undetermined_result) or
    ///   [`Error::Engine`](crate::Error::Engine) if a step fails. Part of the range may be gone,
    ///   and the caller retries.
    ///
    /// # Examples
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::put;
    /// # let stepper = runtime::Stepper::new(1);
    /// # let (engine, ctx) = setup::engine(&stepper);
    /// use engine_traits::Cf;
    /// use kv::{Engine, Snapshot, SnapshotContext};
    /// use txn_types::Key;
    ///
    /// stepper.block_on(kv::write(&engine, ctx.clone(), put(b"k", b"v")))?;
    /// let destroyed = engine.destroy_range(Key::from_raw(b"a"), Key::from_raw(b"z"), None);
    /// stepper.block_on(destroyed)?;
    ///
    /// let snapshot = stepper.block_on(engine.async_snapshot(SnapshotContext::new(ctx)))?;
    /// assert_eq!(snapshot.get(Cf::Default, &Key::from_raw(b"k"))?, None);
    /// # Ok::<(), kv::Error>(())
    /// ```
    fn destroy_range(
        &self,
        start: Key,
        end: Key,
        watch: Option<PutWatch>,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<Self>;
}

/// Writes `data` and waits for the result, for callers that need no intermediate events.
///
/// # Errors
/// The errors of [`Engine::async_write`], and
/// [`undetermined_result`](region_error::undetermined_result) if its stream ends without a result.
pub async fn write<E: Engine>(engine: &E, ctx: kvrpcpb::Context, data: WriteData) -> Result<()> {
    end_of(engine.async_write(ctx, data, Subscribed::default())).await
}

async fn end_of(mut events: impl Stream<Item = WriteEvent> + Unpin) -> Result<()> {
    while let Some(event) = events.next().await {
        if let WriteEvent::Finished(result) = event {
            return result;
        }
    }
    Err(region_error::undetermined_result("the write ended without a result").into())
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use futures::stream;

    use super::*;
    use crate::WriteOutcome;

    #[test]
    fn write_without_a_result_is_undetermined() {
        for events in [
            Vec::new(),
            vec![WriteEvent::Proposed, WriteEvent::Committed],
        ] {
            let ended = block_on(end_of(stream::iter(events)));
            assert_eq!(ended.unwrap_err().write_outcome(), WriteOutcome::Unknown);
        }
        let finished = stream::iter([WriteEvent::Proposed, WriteEvent::Finished(Ok(()))]);
        assert!(block_on(end_of(finished)).is_ok());
    }
}

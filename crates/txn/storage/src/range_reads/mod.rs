//! Reads many ranges of one region from one snapshot, and lends the rows to a consumer such as the
//! coprocessor. It takes the same steps as the reads in [`crate::reads`].

pub(crate) mod turns;

use std::future::Future;
use std::num::NonZeroU64;

use api_version::{CommandKind, KvFormat, check_api_version_ranges};
use concurrency_manager::KeySpan;
use kv::{Engine, MeteredRead, Snapshot};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use mvcc::{Direction, IsolationLevel, RangesScanner, ReadView, ScanRange};
use tracker::TrackerHandle;
use turns::{Rows, TurnConsumer, Turns};
use txn_types::{Key, KeyRange, TimeStamp};

use crate::limits::request_bytes;
use crate::range_budget::RangeBudget;
use crate::reads::read_view;
use crate::{Result, Storage, statistics};

const KIND: &str = "coprocessor";

/// How [`Storage::read_ranges`] reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeOptions {
    /// Whether to start at the last key of the last range.
    pub reverse: bool,
    /// Whether to omit the values.
    pub key_only: bool,
    /// Whether every row needs its commit timestamp.
    pub need_commit_ts: bool,
    /// Whether a range that covers one prefix has no other key than that prefix.
    pub point_ranges: bool,
    /// The data version of the result in the client's cache, or 0 if it has no result. `None` if
    /// the client has no cache.
    pub cached_version: Option<u64>,
}

/// What a client's cache may do with the result of [`Storage::read_ranges`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    /// The result holds only at its own timestamp.
    Never,
    /// The read met no lock and no newer version. Its result holds at every later timestamp while
    /// the region has this data version.
    Allowed(NonZeroU64),
    /// The region still has the version of the cached result, so no row was read.
    Hit(NonZeroU64),
}

/// Returns whether the end of a range is its start plus one, as a number of the same length.
fn is_point(KeyRange { start, end }: &KeyRange) -> bool {
    let Some(raised) = start.iter().rposition(|byte| *byte != u8::MAX) else {
        return false;
    };

    start.len() == end.len()
        && start[..raised] == end[..raised]
        && start[raised] + 1 == end[raised]
        && end[raised + 1..].iter().all(|byte| *byte == 0)
}

/// Encodes the ranges that are not empty.
fn encode(ranges: Vec<KeyRange>, options: RangeOptions) -> Vec<ScanRange> {
    let encode_range = |range: KeyRange| ScanRange {
        lower: Key::from_raw(&range.start),
        upper: (!range.end.is_empty()).then(|| Key::from_raw(&range.end)),
        is_point: options.point_ranges && is_point(&range),
    };

    ranges
        .into_iter()
        .filter(|range| range.ends_after(&range.start))
        .map(encode_range)
        .collect()
}

/// Returns the bounds of all ranges. `None` is unbounded.
fn hull(ranges: &[ScanRange]) -> (Option<Key>, Option<Key>) {
    let lower = ranges.iter().map(|range| &range.lower).min();
    let uppers = ranges.iter().map(|range| range.upper.as_ref());
    let upper = uppers.max_by_key(|upper| (upper.is_none(), *upper));

    (lower.cloned(), upper.flatten().cloned())
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Lends the rows of `ranges` at `ts` to a consumer, which holds `bytes` at first.
    ///
    /// The ranges have raw user keys, and are read in their order. The consumer's memory counts
    /// against the memory quota. One consumer at a time may exceed the quota and `max-read-size`,
    /// in proportion to the rows that it has taken.
    ///
    /// # Errors
    ///
    /// Fails with `KeyIsLocked` at the first lock that blocks the read, and with the other errors
    /// of [`Storage::scan`].
    pub fn read_ranges<C: TurnConsumer>(
        &self,
        ctx: Context,
        ranges: Vec<KeyRange>,
        ts: TimeStamp,
        consumer: C,
        bytes: usize,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<C::Output>> + Send + 'static + use<C, E, L, F> {
        let range_sizes = ranges
            .iter()
            .map(|range| range.start.len() + range.end.len());
        let ticket = self.admit_read(KIND, &ctx, ts, bytes + request_bytes(range_sizes));

        let read = self
            .clone()
            .feed_ranges(ctx, ranges, ts, consumer, tracker.clone());
        self.spawn_read(ticket, &tracker, read)
    }

    /// Fails if a memory lock in one of the ranges blocks the read. They all lie in
    /// `[lower, upper)`.
    fn check_memory_locks_of(
        &self,
        ctx: &Context,
        ts: TimeStamp,
        ranges: &[ScanRange],
        lower: Option<&Key>,
        upper: Option<&Key>,
    ) -> Result<()> {
        // Usually one check suffices, but a lock between two ranges must not block the read.
        if ranges.len() > 1 && self.check_memory_lock_range(ctx, ts, lower, upper).is_ok() {
            return Ok(());
        }

        ranges.iter().try_for_each(|range| {
            self.check_memory_lock_range(ctx, ts, Some(&range.lower), range.upper.as_ref())
        })
    }

    async fn feed_ranges<C: TurnConsumer>(
        self,
        ctx: Context,
        ranges: Vec<KeyRange>,
        ts: TimeStamp,
        consumer: C,
        tracker: TrackerHandle,
    ) -> Result<C::Output> {
        let budget = RangeBudget::new(&self.limits, &self.memory);
        let own_threads = &self.reads.own_threads;
        let mut turns = Turns::new(budget, own_threads, &self.runtime().clock, &tracker);
        let (consumer, options) = turns.begin(consumer).await?;
        let Some(options) = options else {
            return Ok(consumer.finish(Caching::Never));
        };

        let raw = ranges
            .iter()
            .map(|range| (&range.start[..], &range.end[..]));
        check_api_version_ranges(F::TAG, ctx.get_api_version().into(), CommandKind::Scan, raw)?;
        let ranges = encode(ranges, options);
        let (lower, upper) = hull(&ranges);
        let span = KeySpan::of_range(lower.as_ref(), upper.as_ref());

        self.check_stale_read(&ctx, ts).await?;
        self.concurrency_manager.renew_limit_for(ts).await;
        self.begin_reading_at(span, ts, KIND)?;
        self.check_memory_locks_of(&ctx, ts, &ranges, lower.as_ref(), upper.as_ref())?;

        let view = ReadView {
            key_only: options.key_only,
            need_commit_ts: options.need_commit_ts,
            ..read_view(&ctx, ts)
        };

        // The leader checks the range of a replica read for memory locks.
        let declared = ctx.get_replica_read().then(|| {
            let [lower, upper] = [&lower, &upper].map(|bound| bound.clone().unwrap_or_default());
            (lower, upper)
        });
        let snapshot = self
            .read_snapshot(ctx, ts, Vec::from_iter(declared), &tracker)
            .await?;

        let version = match (options.cached_version, view.isolation) {
            (Some(_), IsolationLevel::Si) => snapshot.data_version()?,
            _ => None,
        };
        if let Some(version) = version
            && Some(version.get()) == options.cached_version
        {
            self.end_reading_at(span, ts)?;
            return Ok(consumer.finish(Caching::Hit(version)));
        }

        let direction = match options.reverse {
            true => Direction::Backward,
            false => Direction::Forward,
        };
        let mut rows = Rows {
            metered: MeteredRead::begin(&snapshot),
            scanner: RangesScanner::new(snapshot, view, direction, ranges)?,
        };
        if version.is_some() {
            rows.scanner.detect_newer_versions();
        }

        let fed = turns.feed(&mut rows, consumer).await;
        let cost = rows.scanner.take_statistics();
        statistics::record(KIND, &cost, &tracker);
        let consumer = self.end_reading_at(span, ts).and(fed)?;
        rows.metered.finish();

        let holds_later = !rows.scanner.met_newer_version() && cost.lock.processed_keys == 0;
        let caching = match version {
            Some(version) if holds_later => Caching::Allowed(version),
            _ => Caching::Never,
        };
        turns.finish(consumer, caching).await
    }
}

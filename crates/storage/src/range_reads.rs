//! Reads many ranges of one region from one snapshot, and lends the rows to a consumer such as the
//! coprocessor. It takes the same steps as the reads in [`crate::reads`].

use std::future::{Future, poll_fn};
use std::num::NonZeroU64;
use std::ops::ControlFlow;
use std::task::{self, Poll};

use api_version::{CommandKind, KvFormat, check_api_version_ranges};
use concurrency_manager::KeySpan;
use kv::{Engine, MeteredRead, Snapshot};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use mvcc::{Direction, IsolationLevel, PointGetter, ReadView, Scanner, Statistics, Stop};
use tracker::TrackerHandle;
use txn_types::{Key, KeyRange, TimeStamp};

use crate::limits::request_bytes;
use crate::range_budget::RangeBudget;
use crate::reads::{read_view, yield_now};
use crate::{Result, Storage, statistics};

const KIND: &str = "coprocessor";
/// The keys between two yields: well below 1 ms of work, with that of the consumer.
const TURN_KEYS: usize = 1024;
/// A seek takes about as long as this many steps.
const SEEK_KEYS: usize = 8;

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

/// Takes the rows of [`Storage::read_ranges`] in batches, on a thread of the read pool.
pub trait RangeConsumer: Send + 'static {
    /// Its result.
    type Output: Send + 'static;

    /// Prepares for the rows. Returns `None` if it wants none.
    fn begin(&mut self) -> Option<RangeOptions>;

    /// Takes a row with its raw key. Returns whether the batch is full.
    fn push(&mut self, key: &[u8], value: &[u8], commit_ts: Option<TimeStamp>) -> bool;

    /// Processes a batch. Continues with the memory that it holds, or ends the read.
    fn process(&mut self) -> ControlFlow<(), usize>;

    /// Waits until it can take another batch.
    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Processes the last rows.
    fn finish(self, caching: Caching) -> Self::Output;
}

struct RangeRead<S: Snapshot, C> {
    snapshot: S,
    view: ReadView,
    options: RangeOptions,
    getter: Option<PointGetter<S>>,
    consumer: C,
    metered: MeteredRead,
    cost: Statistics,
    budget: RangeBudget,
    /// The keys until the next yield.
    turn: usize,
    /// The data version, while the result may be cached.
    version: Option<NonZeroU64>,
}

/// Returns whether the end of a range is its start plus one, as a number of the same length.
fn is_point(KeyRange { start, end }: &KeyRange) -> bool {
    let Some(at) = start.iter().rposition(|it| *it != u8::MAX) else {
        return false;
    };
    start.len() == end.len()
        && start[..at] == end[..at]
        && start[at] + 1 == end[at]
        && end[at + 1..].iter().all(|it| *it == 0)
}

impl<S: Snapshot, C: RangeConsumer> RangeRead<S, C> {
    /// Returns whether the consumer wants more rows, as the following methods do.
    fn process(&mut self) -> Result<bool> {
        let ControlFlow::Continue(memory) = self.consumer.process() else {
            return Ok(false);
        };
        self.budget.hold(memory)?;
        Ok(true)
    }

    fn get(&mut self, raw: &[u8], key: &Key) -> Result<bool> {
        let getter = self
            .getter
            .get_or_insert_with(|| PointGetter::new(self.snapshot.clone(), self.view.clone()));
        if self.version.is_some() {
            getter.detect_newer_versions();
        }
        let found = getter.get(key);
        self.version.take_if(|_| getter.met_newer_version());
        self.cost.add(&getter.take_statistics());
        let Some(entry) = found? else { return Ok(true) };
        self.budget.add_scanned(raw.len() + entry.value.len());
        self.metered
            .add(raw.len() + entry.value.len(), || key.clone());
        Ok(!self.consumer.push(raw, &entry.value, entry.commit_ts) || self.process()?)
    }

    async fn scan(&mut self, (lower, upper): (Key, Option<Key>)) -> Result<bool> {
        let direction = if self.options.reverse {
            Direction::Backward
        } else {
            Direction::Forward
        };
        let mut scanner = Scanner::new(
            self.snapshot.clone(),
            self.view.clone(),
            direction,
            (Some(lower), upper),
        )?;
        loop {
            let stop = scanner.lend(&mut self.turn, |row| {
                self.budget.add_scanned(row.key.len() + row.value.len());
                self.metered
                    .add_scanned(row.key.len() + row.value.len(), || Key::from_raw(row.key));
                match self.consumer.push(row.key, row.value, row.commit_ts) {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            });
            self.cost.add(&scanner.take_statistics());
            self.version.take_if(|_| scanner.met_newer_version());
            match stop? {
                Stop::End => return Ok(true),
                Stop::Break(()) if !self.process()? => return Ok(false),
                // A batch of a few large rows counts too.
                Stop::Break(()) | Stop::Pause => self.spend(TURN_KEYS / 8).await,
            }
        }
    }

    async fn spend(&mut self, keys: usize) {
        poll_fn(|cx| self.consumer.poll_ready(cx)).await;
        self.turn = self.turn.saturating_sub(keys);
        if self.turn == 0 {
            yield_now().await;
            self.turn = TURN_KEYS;
        }
    }

    async fn run(&mut self, mut ranges: Vec<(KeyRange, (Key, Option<Key>))>) -> Result<()> {
        if self.options.reverse {
            ranges.reverse();
        }
        for (raw, bounds) in ranges {
            let wants_more = match self.options.point_ranges && is_point(&raw) {
                true => self.get(&raw.start, &bounds.0)?,
                false => self.scan(bounds).await?,
            };
            if !wants_more {
                break;
            }
            self.spend(SEEK_KEYS).await;
        }
        Ok(())
    }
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
    pub fn read_ranges<C: RangeConsumer>(
        &self,
        ctx: Context,
        ranges: Vec<KeyRange>,
        ts: TimeStamp,
        (mut consumer, bytes): (C, usize),
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<C::Output>> + Send + 'static + use<C, E, L, F> {
        let (this, sizes) = (
            self.clone(),
            ranges.iter().map(|it| it.start.len() + it.end.len()),
        );
        let ticket = self.admit_read(KIND, &ctx, ts, bytes + request_bytes(sizes));
        self.spawn_read(ticket, &tracker.clone(), async move {
            let Some(options) = consumer.begin() else {
                return Ok(consumer.finish(Caching::Never));
            };
            let raw = ranges.iter().map(|it| (&it.start[..], &it.end[..]));
            check_api_version_ranges(F::TAG, ctx.get_api_version().into(), CommandKind::Scan, raw)?;
            let ranges = Vec::from_iter(
                ranges
                    .into_iter()
                    .filter(|it| it.ends_after(&it.start))
                    .map(|it| {
                        let bounds = (
                            Key::from_raw(&it.start),
                            (!it.end.is_empty()).then(|| Key::from_raw(&it.end)),
                        );
                        (it, bounds)
                    }),
            );
            let lower = ranges.iter().map(|(_, it)| &it.0).min();
            let upper = ranges
                .iter()
                .map(|(_, it)| it.1.as_ref())
                .max_by_key(|it| (it.is_none(), *it))
                .flatten();
            let span = KeySpan::of_range(lower, upper);
            this.concurrency_manager.renew_limit_for(ts).await;
            this.begin_reading_at(span, ts, KIND)?;
            for (_, (lower, upper)) in &ranges {
                this.check_memory_lock_range(&ctx, ts, (Some(lower), upper.as_ref()))?;
            }
            let view = ReadView {
                key_only: options.key_only,
                need_commit_ts: options.need_commit_ts,
                ..read_view(&ctx, ts)
            };
            // The leader checks the range of a replica read for memory locks.
            let declared = ctx.get_replica_read().then(|| {
                [lower, upper]
                    .map(|it| it.cloned().unwrap_or_default())
                    .into()
            });
            let snapshot = this
                .read_snapshot(ctx, ts, Vec::from_iter(declared), &tracker)
                .await?;
            let version = match (options.cached_version, view.isolation) {
                (Some(_), IsolationLevel::Si) => snapshot.data_version()?,
                _ => None,
            };
            if let Some(version) = version.filter(|it| Some(it.get()) == options.cached_version) {
                this.end_reading_at(span, ts)?;
                return Ok(consumer.finish(Caching::Hit(version)));
            }
            let mut read = RangeRead {
                version,
                metered: MeteredRead::begin(&snapshot),
                snapshot,
                view,
                options,
                getter: None,
                consumer,
                cost: Statistics::default(),
                budget: RangeBudget::new(&this.limits, &this.memory),
                turn: TURN_KEYS,
            };
            let result = read.run(ranges).await;
            statistics::record(KIND, &read.cost, &tracker);
            this.end_reading_at(span, ts).and(result)?;
            read.metered.finish();
            let version = read.version.filter(|_| read.cost.lock.processed_keys == 0);
            Ok(read
                .consumer
                .finish(version.map_or(Caching::Never, Caching::Allowed)))
        })
    }
}

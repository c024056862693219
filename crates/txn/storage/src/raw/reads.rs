//! Raw reads: batch get, scans, and the remaining TTL of a key. [`crate::get`] has the get.
//! Must never: return more than the configured bytes, or read a column family that is not open to
//! clients.

use std::future::{Future, ready};

use api_version::{CommandKind, KvFormat};
use engine_traits::Cf;
use futures::FutureExt as _;
use futures::future::Either;
use kv::{Engine, MeteredRead, Snapshot};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use mvcc::Direction;
use tracker::TrackerHandle;
use txn_types::TimeStamp;

use super::view::RawView;
use super::{RawKvPair, format, raw_cf};
use crate::limits::{ReadBudget, request_bytes};
use crate::reads::yield_now;
use crate::{Error, Result, Storage, metrics, statistics};

/// Number of keys or ranges to look up before yielding to other tasks of the pool.
const YIELD_LOOKUPS: usize = 256;

/// A scan with at most this limit is first tried inline, like a get: see [`crate::get`].
const INLINE_PAIRS_MAX: usize = 16;
/// It moves to the read pool once it has copied this much.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The range and options of a raw scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawScanRequest {
    /// The inclusive lower bound, or with `reverse` the exclusive upper bound, which is unbounded
    /// if empty.
    pub start: Vec<u8>,
    /// The exclusive upper bound, or with `reverse` the inclusive lower bound. `None` is unbounded.
    pub end: Option<Vec<u8>>,
    /// The maximum number of pairs; zero returns nothing.
    pub limit: usize,
    /// Whether to omit the values.
    pub key_only: bool,
    /// Whether to scan in descending key order.
    pub reverse: bool,
}

impl RawScanRequest {
    fn direction(&self) -> Direction {
        if self.reverse {
            Direction::Backward
        } else {
            Direction::Forward
        }
    }

    /// Returns the inclusive lower and the exclusive upper bound; `None` is unbounded.
    fn bounds(&self) -> (Option<&[u8]>, Option<&[u8]>) {
        let (start, end) = (self.start.as_slice(), self.end.as_deref());
        if self.reverse {
            (end, Some(start).filter(|start| !start.is_empty()))
        } else {
            (Some(start), end)
        }
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Returns the value of `key` in a snapshot.
    pub(crate) fn raw_value(
        &self,
        snapshot: &E::Snap,
        ctx: &Context,
        cf: &str,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>> {
        let cf = raw_cf::<F>(cf)?;
        let fill_cache = !ctx.get_not_fill_cache();
        self.raw_view(snapshot, cf, fill_cache).get(key)
    }

    /// Returns the remaining TTL of `key` in seconds: zero if it never expires, `None` if it does
    /// not exist.
    ///
    /// # Errors
    ///
    /// `TtlNotEnabled` if the store's format has no TTL, and the errors of [`Storage::raw_get`].
    pub fn raw_get_key_ttl(
        &self,
        ctx: Context,
        cf: String,
        key: Vec<u8>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Option<u64>>> + Send + 'static + use<E, L, F> {
        const KIND: CommandKind = CommandKind::RawGetKeyTtl;
        let this = self.clone();
        let ticket = self.admit_read(KIND.name(), &ctx, TimeStamp::zero(), key.len());
        self.spawn_read(ticket, &tracker.clone(), async move {
            this.check_raw_keys(KIND, &ctx, [key.as_slice()])?;
            let cf = raw_cf::<F>(&cf)?;
            let fill_cache = !ctx.get_not_fill_cache();
            let snapshot = this.raw_snapshot(ctx, &tracker).await?;
            if !F::IS_TTL_ENABLED {
                return Err(Error::TtlNotEnabled);
            }
            let view = this.raw_view(&snapshot, cf, fill_cache);
            // A visible value expires after `now_secs`, so the subtraction cannot underflow.
            let rest = |expire_ts: Option<u64>| expire_ts.map_or(0, |at| at - view.now_secs);
            view.get_with(&key, |value| rest(value.expire_ts))
        })
    }

    /// Returns the pairs of those `keys` that exist, in the order of the request.
    ///
    /// # Errors
    ///
    /// `ReadTooLarge` if the result exceeds `max-read-size`, and the errors of
    /// [`Storage::raw_get`].
    pub fn raw_batch_get(
        &self,
        ctx: Context,
        cf: String,
        keys: Vec<Vec<u8>>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Vec<RawKvPair>>> + Send + 'static + use<E, L, F> {
        const KIND: CommandKind = CommandKind::RawBatchGet;
        let this = self.clone();
        let bytes = request_bytes(keys.iter().map(Vec::len));
        let ticket = self.admit_read(KIND.name(), &ctx, TimeStamp::zero(), bytes);
        self.spawn_read(ticket, &tracker.clone(), async move {
            this.check_raw_keys(KIND, &ctx, keys.iter().map(Vec::as_slice))?;
            let cf = raw_cf::<F>(&cf)?;
            let fill_cache = !ctx.get_not_fill_cache();
            let snapshot = this.raw_snapshot(ctx, &tracker).await?;
            let view = this.raw_view(&snapshot, cf, fill_cache);
            let mut budget = this.read_budget();
            let mut pairs = Vec::new();
            for (at, key) in keys.into_iter().enumerate() {
                if at % YIELD_LOOKUPS == YIELD_LOOKUPS - 1 {
                    yield_now().await;
                }
                if let Some(value) = view.get(&key)? {
                    budget.take(key.len() + value.len())?;
                    pairs.push((key, value));
                }
            }
            report::<F>(&snapshot, &pairs);
            Ok(pairs)
        })
    }

    /// Returns up to `request.limit` pairs of a range, in scan order. A range whose lower bound is
    /// greater than its upper bound is empty.
    ///
    /// # Errors
    ///
    /// `ReadTooLarge` if the result exceeds `max-read-size`, and the errors of
    /// [`Storage::raw_get`].
    ///
    /// # Examples
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// use storage::RawScanRequest;
    ///
    /// let cf = || "default".to_owned();
    /// let pairs = vec![(b"a".to_vec(), b"1".to_vec()), (b"b".to_vec(), b"2".to_vec())];
    /// stepper.block_on(storage.raw_batch_put(ctx.clone(), cf(), pairs, Vec::new(), tracker()))?;
    ///
    /// // A reverse scan without bounds starts at the last key.
    /// let request = RawScanRequest { limit: 1, reverse: true, ..RawScanRequest::default() };
    /// let last = stepper.block_on(storage.raw_scan(ctx.clone(), cf(), request, tracker()))?;
    /// assert_eq!(last, [(b"b".to_vec(), b"2".to_vec())]);
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn raw_scan(
        &self,
        ctx: Context,
        cf: String,
        request: RawScanRequest,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Vec<RawKvPair>>> + Send + 'static + use<E, L, F> {
        match self.raw_scan_from_memory(&ctx, &cf, &request, &tracker) {
            Some(pairs) => Either::Left(ready(Ok(pairs))),
            None => {
                Either::Right(self.raw_scans(CommandKind::RawScan, ctx, cf, vec![request], tracker))
            }
        }
    }

    /// Returns the pairs of a short scan that needs neither waiting nor disk I/O. It leaves any
    /// error to the read pool, which finds it again.
    fn raw_scan_from_memory(
        &self,
        ctx: &Context,
        cf: &str,
        request: &RawScanRequest,
        tracker: &TrackerHandle,
    ) -> Option<Vec<RawKvPair>> {
        const KIND: CommandKind = CommandKind::RawScan;

        if !(1..=INLINE_PAIRS_MAX).contains(&request.limit) {
            return None;
        }

        let clock = self.scheduler.clock();
        let begun = clock.now();

        let (lower, upper) = request.bounds();
        self.check_raw_range(KIND, ctx, lower, upper).ok()?;
        let cf = raw_cf::<F>(cf).ok()?;

        let snapshot = self
            .engine
            .memory_snapshot(ctx, TimeStamp::zero(), None)?
            .ok()?;

        let view = self.raw_view(&snapshot, cf, !ctx.get_not_fill_cache());

        let mut pairs = Vec::new();
        let mut budget = self.read_budget().at_most(Some(INLINE_BYTES_MAX));
        collect(&view, request, &mut budget, &mut pairs)
            .now_or_never()?
            .ok()?;

        report::<F>(&snapshot, &pairs);
        metrics::COMMANDS.add([KIND.name()], 1);
        statistics::record_read(tracker, begun, begun, clock.now());
        Some(pairs)
    }

    /// Scans several ranges on one snapshot and returns their pairs, concatenated in the order of
    /// `requests`. Each range has its own limit.
    ///
    /// # Errors
    ///
    /// The same as for [`Storage::raw_scan`]. `max-read-size` applies to the whole result.
    pub fn raw_batch_scan(
        &self,
        ctx: Context,
        cf: String,
        requests: Vec<RawScanRequest>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Vec<RawKvPair>>> + Send + 'static + use<E, L, F> {
        self.raw_scans(CommandKind::RawBatchScan, ctx, cf, requests, tracker)
    }

    fn raw_scans(
        &self,
        kind: CommandKind,
        ctx: Context,
        cf: String,
        requests: Vec<RawScanRequest>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Vec<RawKvPair>>> + Send + 'static + use<E, L, F> {
        let this = self.clone();
        let bound_bytes =
            |scan: &RawScanRequest| scan.start.len() + scan.end.as_ref().map_or(0, Vec::len);
        let bytes = request_bytes(requests.iter().map(bound_bytes));
        let limits = requests.iter().map(|request| request.limit);
        let keys = limits.fold(0, usize::saturating_add);
        let ticket = self.admit_scan(kind.name(), &ctx, TimeStamp::zero(), bytes, keys);
        self.spawn_read(ticket, &tracker.clone(), async move {
            for request in &requests {
                let (lower, upper) = request.bounds();
                this.check_raw_range(kind, &ctx, lower, upper)?;
            }
            let cf = raw_cf::<F>(&cf)?;
            let mut pairs = Vec::new();
            if requests.iter().all(|request| request.limit == 0) {
                return Ok(pairs);
            }
            let fill_cache = !ctx.get_not_fill_cache();
            let snapshot = this.raw_snapshot(ctx, &tracker).await?;

            let view = this.raw_view(&snapshot, cf, fill_cache);
            let mut budget = this.read_budget();
            for (at, request) in requests.iter().enumerate() {
                if at % YIELD_LOOKUPS == YIELD_LOOKUPS - 1 {
                    yield_now().await;
                }
                collect(&view, request, &mut budget, &mut pairs).await?;
            }

            report::<F>(&snapshot, &pairs);
            Ok(pairs)
        })
    }

    /// A snapshot for a read without a timestamp.
    pub(super) async fn raw_snapshot(
        &self,
        ctx: Context,
        tracker: &TrackerHandle,
    ) -> Result<E::Snap> {
        self.read_snapshot(ctx, TimeStamp::zero(), Vec::new(), tracker)
            .await
    }

    /// Returns the view of a snapshot for a read that starts now.
    pub(super) fn raw_view<'s>(
        &self,
        snapshot: &'s E::Snap,
        cf: Cf,
        fill_cache: bool,
    ) -> RawView<'s, E::Snap, F> {
        let now_secs = format::now_secs::<F>(self.scheduler.clock());
        let log_restore = self.scheduler.ingest_gate().log_restore();

        RawView::new(snapshot, cf, now_secs, fill_cache).with_log_restore(log_restore)
    }
}

/// Adds the pairs of one range.
async fn collect<S: Snapshot, F: KvFormat>(
    view: &RawView<'_, S, F>,
    request: &RawScanRequest,
    budget: &mut ReadBudget,
    pairs: &mut Vec<RawKvPair>,
) -> Result<()> {
    let (lower, upper) = request.bounds();
    if request.limit == 0 {
        return Ok(());
    }
    let mut scanner = view.scan(lower, upper, request.direction(), request.key_only)?;
    let mut found = 0;
    while found < request.limit
        && let Some((key, value)) = scanner.next().await?
    {
        budget.take(key.len() + value.len())?;
        pairs.push((key, value));
        found += 1;
    }
    Ok(())
}

/// Reports a read that has returned `pairs` to its region.
fn report<F: KvFormat>(snapshot: &impl Snapshot, pairs: &[RawKvPair]) {
    let mut metered = MeteredRead::begin(snapshot);
    for (key, value) in pairs {
        metered.add(key.len() + value.len(), || F::encode_raw_key(key, None));
    }
    metered.finish();
}

//! UnsafeDestroyRange: deletes a key range on this store and reclaims its disk space.
//!
//! This is the last step of garbage collection for whole tables. It is not replicated and takes no
//! latches: the caller guarantees that the range is never read or written again, and sends the
//! request to every store.
//!
//! That guarantee is about transactional keys. Under API V1, other clients may put raw keys into
//! the range at any time, and a follower cannot hold those puts back. So the store destroys a span
//! only if no put has reached it since the scan that found it free of raw keys. Otherwise it scans
//! that span again.
//!
//! Must never: be reachable through a request that a client could mistake for an ordinary deletion.

use std::future::Future;

use api_version::KvFormat;
use engine_traits::PutWatch;
use futures::future::{Either, ready, try_join_all};
use kv::Engine;
use lock_manager::LockManager;
use txn_types::{Key, KeyRange};

use crate::limits::{check_range, invalid_range};
use crate::range_deletion::Layout;
use crate::stored_ranges::destroyed_ranges;
use crate::transactional_spans::transactional_spans;
use crate::{Error, Result, Storage, metrics};

const KIND: &str = "unsafe_destroy_range";

/// The request fails if a put overtakes this many scans of one span.
const SCANS_MAX: usize = 8;

/// What `UnsafeDestroyRange` does with the raw keys of API V1. In the other formats, the bounds
/// already say which kind is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RawKeys {
    /// They stay. The store reads the keys of the range to find them.
    Spare,
    /// They are destroyed with the transactional keys.
    Destroy,
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Deletes the data in `[start, end)` on this store, bypassing Raft, and reclaims its disk
    /// space. The deletion continues if the future is dropped.
    ///
    /// The bounds are user keys, for transactional and raw data alike. Under API V1 there is one
    /// exception: a raw key that shares its first eight bytes with a bound, and has a ninth of
    /// `0xF7` or more, may be compared with the encoded bound.
    ///
    /// # Errors
    ///
    /// - `InvalidRange` if a bound is empty or `start` is greater than `end`.
    /// - `KeyTooLarge` if a bound exceeds `max-key-size`.
    /// - `InvalidRequest` if raw keys must be spared, and cannot be separated from the others, or
    ///   if clients keep writing into the range.
    /// - `Kv` if the engine fails, and `Closed` if it is shutting down.
    ///
    /// # Examples
    ///
    /// A transaction has committed `a = 1` and `b = 2` at timestamp 20.
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// # store.put(b"a", b"1", 20)?;
    /// # store.put(b"b", b"2", 20)?;
    /// use storage::RawKeys;
    ///
    /// let destroyed = storage.unsafe_destroy_range(b"a".to_vec(), b"b".to_vec(), RawKeys::Spare);
    /// stepper.block_on(destroyed)?;
    ///
    /// assert_eq!(store.get(b"a", 30)?, None);
    /// assert_eq!(store.get(b"b", 30)?, Some(b"2".to_vec()));
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn unsafe_destroy_range(
        &self,
        start: Vec<u8>,
        end: Vec<u8>,
        raw_keys: RawKeys,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, F> {
        metrics::COMMANDS.add([KIND], 1);
        if let Err(error) = self.check_destroy_range(&start, &end) {
            return Either::Left(ready(Err(error)));
        }
        if start == end {
            return Either::Left(ready(Ok(())));
        }

        tracing::info!("destroying range");
        let ranges = destroyed_ranges(F::TAG, &start, &end);

        if raw_keys == RawKeys::Spare && Layout::of(F::TAG) == Layout::Mixed {
            // The scan of a large table blocks for long, so it gets a thread of its own.
            let destruction = destroy_between_raw_keys(self.engine.clone(), ranges);
            let task = self
                .runtime()
                .spawner
                .spawn_dedicated("destroy-scan", destruction);

            let result = async move { task.await.unwrap_or(Err(Error::Closed)) };
            return Either::Right(Either::Left(result));
        }

        let destructions = ranges
            .into_iter()
            .map(|range| destroy(&self.engine, range, None));
        let destroyed = try_join_all(destructions);

        Either::Right(Either::Right(async move { Ok(destroyed.await.map(drop)?) }))
    }

    /// Requires both bounds: an empty one would destroy everything on that side.
    fn check_destroy_range(&self, start: &[u8], end: &[u8]) -> Result<()> {
        if start.is_empty() || end.is_empty() {
            return Err(invalid_range(start, end, "both bounds must be given"));
        }
        self.limits.check_raw_bound(start)?;
        self.limits.check_raw_bound(end)?;
        check_range(start, Some(end))
    }
}

/// A span in which a scan has found no raw key.
struct Span {
    range: KeyRange,
    /// Covers all that this scan has read, which may be more than the span.
    watch: PutWatch,
    /// The number of scans that have read the span, with this one.
    scan_count: usize,
}

async fn destroy_between_raw_keys<E: Engine>(engine: E, ranges: Vec<KeyRange>) -> Result<()> {
    let mut spans = Vec::new();
    for range in &ranges {
        spans.extend(scan_for_spans(&engine, range, 1)?);
    }

    // A long value sorts after its lock and its write record, and counts as a raw pair without
    // them. So the last span goes first, in case the store crashes between two spans.
    while let Some(span) = spans.pop() {
        // The engine would reject the span too, but only after it has announced a gap to PD.
        if !span.watch.has_put() {
            match destroy(&engine, span.range.clone(), Some(span.watch.clone())).await {
                Ok(()) => continue,
                Err(error) if !is_overtaken(&error, &span.watch) => return Err(error.into()),
                Err(_) => {}
            }
        }

        if span.scan_count == SCANS_MAX {
            // This is no region error, because TiDB's GC takes a response with one for a success.
            return Err(Error::InvalidRequest(
                "clients keep writing into this range, so this store has not destroyed all of it; \
                 repeat the request, or delete the transactional keys with KvDeleteRange"
                    .to_owned(),
            ));
        }
        spans.extend(scan_for_spans(&engine, &span.range, span.scan_count + 1)?);
    }
    Ok(())
}

/// Reads `range`. Its snapshot ends here, because it would keep the space from being reclaimed.
fn scan_for_spans<E: Engine>(engine: &E, range: &KeyRange, scan_count: usize) -> Result<Vec<Span>> {
    let (snapshot, watch) = engine.store_snapshot(range);
    let ranges = transactional_spans(&snapshot, range)?;

    let span_of = |range| Span {
        range,
        watch: watch.clone(),
        scan_count,
    };
    Ok(ranges.into_iter().map(span_of).collect())
}

/// Returns whether a destruction has failed because of a put.
fn is_overtaken(error: &kv::Error, watch: &PutWatch) -> bool {
    error.region_error().is_some() && watch.has_put()
}

fn destroy<E: Engine>(
    engine: &E,
    range: KeyRange,
    watch: Option<PutWatch>,
) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
    let start = Key::from_encoded(range.start);
    let end = Key::from_encoded(range.end);

    engine.destroy_range(start, end, watch)
}

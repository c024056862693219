//! UnsafeDestroyRange: deletes a key range on this store and reclaims its disk space.
//!
//! This is the last step of garbage collection for whole tables. It is not replicated and takes no
//! latches: the caller guarantees that the range is never read or written again, and sends the
//! request to every store.
//! Must never: be reachable through a request that a client could mistake for an ordinary deletion.

use std::future::Future;

use api_version::KvFormat;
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
    /// - `InvalidRequest` if raw keys must be spared, and cannot be separated from the others.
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

        let destructions = ranges.into_iter().map(|range| destroy(&self.engine, range));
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

async fn destroy_between_raw_keys<E: Engine>(engine: E, ranges: Vec<KeyRange>) -> Result<()> {
    let mut spans = Vec::new();

    // The snapshot ends with this block, because it would keep the space from being reclaimed.
    {
        let snapshot = engine.store_snapshot();
        for range in &ranges {
            spans.extend(transactional_spans(&snapshot, range)?);
        }
    }

    // A long value sorts after its lock and its write record, and counts as a raw pair without
    // them. So it goes first, in case the store crashes between two spans.
    for span in spans.into_iter().rev() {
        destroy(&engine, span).await?;
    }
    Ok(())
}

fn destroy<E: Engine>(
    engine: &E,
    range: KeyRange,
) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
    engine.destroy_range(Key::from_encoded(range.start), Key::from_encoded(range.end))
}

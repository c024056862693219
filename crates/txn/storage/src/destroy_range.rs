//! UnsafeDestroyRange: deletes all data in a key range on this store and reclaims its disk space.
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
use txn_types::Key;

use crate::limits::{check_range, invalid_range};
use crate::stored_ranges::destroyed_ranges;
use crate::{Result, Storage, metrics};

const KIND: &str = "unsafe_destroy_range";

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Deletes all data in `[start, end)` on this store, bypassing Raft, and reclaims its disk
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
    /// stepper.block_on(storage.unsafe_destroy_range(b"a".to_vec(), b"b".to_vec()))?;
    ///
    /// assert_eq!(store.get(b"a", 30)?, None);
    /// assert_eq!(store.get(b"b", 30)?, Some(b"2".to_vec()));
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn unsafe_destroy_range(
        &self,
        start: Vec<u8>,
        end: Vec<u8>,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, F> {
        metrics::COMMANDS.add([KIND], 1);
        if let Err(error) = self.check_destroy_range(&start, &end) {
            return Either::Left(ready(Err(error)));
        }
        if start == end {
            return Either::Left(ready(Ok(())));
        }

        tracing::info!("destroying range");
        let ranges = destroyed_ranges(F::TAG, &start, &end).into_iter();
        let destroyed = try_join_all(ranges.map(|range| {
            self.engine
                .destroy_range(Key::from_encoded(range.start), Key::from_encoded(range.end))
        }));

        Either::Right(async move { Ok(destroyed.await.map(drop)?) })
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

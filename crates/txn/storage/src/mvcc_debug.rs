//! MvccGetByKey and MvccGetByStartTs: all MVCC state of a key, for debugging.
//!
//! The result includes the stored data and the in-memory pessimistic lock, which may be written to
//! the engine at any time. So memory is read first and the snapshot is taken afterwards: a lock
//! that exists throughout is in one of the two.
//! Must never: return a partial result as if it were complete.

use std::future::Future;

use api_version::{CommandKind, KvFormat};
use kv::{Engine, Snapshot};
use kvproto_core::kvrpcpb::{self, Context};
use lock_manager::LockManager;
use mvcc::{Search, StartTsSearch, Statistics};
use tracker::TrackerHandle;
use txn_types::{Key, LockValue, TimeStamp};

use crate::reads::{SCAN_YIELD_KEYS, point_range, yield_now};
use crate::{Result, Storage, statistics};

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Returns the lock, the write records and the long values of `key`, for debugging.
    ///
    /// # Errors
    ///
    /// `ReadTooLarge` if the history of the key exceeds `max-read-size`, and the [common
    /// errors](Storage#errors) of reads.
    ///
    /// # Examples
    ///
    /// One transaction has committed `k` at timestamp 20. Another, with `start_ts` 30, has locked
    /// it.
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// # store.put(b"k", b"old", 20)?;
    /// # store.prewrite(b"k", b"new", 30)?;
    /// use txn_types::Key;
    ///
    /// let read = storage.mvcc_by_key(ctx.clone(), Key::from_raw(b"k"), tracker());
    /// let history = stepper.block_on(read)?;
    ///
    /// assert_eq!(history.get_writes()[0].get_commit_ts(), 20);
    /// assert_eq!(history.get_lock().get_start_ts(), 30);
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn mvcc_by_key(
        &self,
        ctx: Context,
        key: Key,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<kvrpcpb::MvccInfo>> + Send + 'static + use<E, L, F> {
        const KIND: &str = CommandKind::KeyMvcc.name();
        let this = self.clone();
        let ticket = self.admit_read(KIND, &ctx, TimeStamp::zero(), 0);
        self.spawn_read(ticket, &tracker.clone(), async move {
            let mut cost = Statistics::default();
            let info = this.everything_about(&ctx, &key, &mut cost, &tracker).await;
            statistics::record(KIND, &cost, &tracker);
            info
        })
    }

    /// Returns the first key with a write record, or else a lock, of the transaction `start_ts`,
    /// together with the result of [`Storage::mvcc_by_key`] for it. Returns `None` if there is no
    /// such key.
    ///
    /// This may scan the whole region.
    ///
    /// # Errors
    ///
    /// The same as for [`Storage::mvcc_by_key`].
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
    /// use txn_types::{Key, TimeStamp};
    ///
    /// let search = storage.mvcc_by_start_ts(ctx.clone(), TimeStamp::new(10), tracker());
    /// let (key, _history) = stepper.block_on(search)?.expect("the locked key");
    ///
    /// assert_eq!(key, Key::from_raw(b"k"));
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn mvcc_by_start_ts(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Option<(Key, kvrpcpb::MvccInfo)>>> + Send + 'static + use<E, L, F>
    {
        const KIND: &str = CommandKind::StartTsMvcc.name();
        let this = self.clone();
        let ticket = self.admit_read(KIND, &ctx, TimeStamp::zero(), 0);
        self.spawn_read(ticket, &tracker.clone(), async move {
            let mut cost = Statistics::default();
            let found = this.find(&ctx, start_ts, &mut cost, &tracker).await;
            let known = match found {
                Ok(Some(key)) => {
                    let info = this.everything_about(&ctx, &key, &mut cost, &tracker).await;
                    info.map(|info| Some((key, info)))
                }
                Ok(None) => Ok(None),
                Err(error) => Err(error),
            };
            statistics::record(KIND, &cost, &tracker);
            known
        })
    }

    /// Returns the first key with a write record of the transaction, or else with its lock.
    async fn find(
        &self,
        ctx: &Context,
        start_ts: TimeStamp,
        cost: &mut Statistics,
        tracker: &TrackerHandle,
    ) -> Result<Option<Key>> {
        let look = || self.read_snapshot(ctx.clone(), TimeStamp::zero(), Vec::new(), tracker);
        let before = look().await?;
        if start_ts.is_zero() {
            // No transaction starts at zero, so skip the scan.
            return Ok(None);
        }
        let mut in_memory = match before.memory_locks() {
            Some(locks) => locks.scan(None, None, |_, lock| lock.ts == start_ts, 1)?,
            None => Vec::new(),
        };
        drop(before);
        let mut search = StartTsSearch::new(look().await?, start_ts)?;
        loop {
            match search.step(SCAN_YIELD_KEYS, cost)? {
                Search::Pause => yield_now().await,
                Search::Found(key) => return Ok(Some(key)),
                Search::End => return Ok(in_memory.pop().map(|(key, _)| key)),
            }
        }
    }

    /// Returns the complete state or an error. A written lock takes precedence over an in-memory
    /// one.
    async fn everything_about(
        &self,
        ctx: &Context,
        key: &Key,
        cost: &mut Statistics,
        tracker: &TrackerHandle,
    ) -> Result<kvrpcpb::MvccInfo> {
        let look = || {
            let ranges = vec![point_range(key)];
            self.read_snapshot(ctx.clone(), TimeStamp::zero(), ranges, tracker)
        };
        let in_memory = match look().await?.memory_locks() {
            Some(locks) => locks.get(key)?,
            None => None,
        };
        let snapshot = look().await?;
        let mut budget = self.read_budget();
        let mut fits = Ok(());
        let info = mvcc::mvcc_info(&snapshot, key, cost, |bytes| {
            if fits.is_ok() {
                fits = budget.take(bytes);
            }
            fits.is_ok()
        });
        let mut info = info?;
        fits?;
        info.lock = info.lock.or(in_memory.map(LockValue::Exclusive));
        Ok(info.into_proto())
    }
}

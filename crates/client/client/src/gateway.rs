//! The client as a server uses it that acts for other callers, such as the HTTP API. That needs the
//! versions of values, and the keys as the access policy names them.

use std::collections::BTreeMap;
use std::time::Duration;

use txn_types::{KeyRange, TimeStamp};

use crate::passed_locks::PassedLocks;
use crate::snapshot::Versioned;
use crate::{
    Client, Error, KeySpan, Pair, Result, Snapshot, Transaction, TransactionOptions, Watch,
    WatchOptions,
};

/// A read waits for a time that is at most this far ahead of PD. Clocks differ, and "now" is meant.
const LEAD_MAX: Duration = Duration::from_millis(250);

/// A client of the transactional keys of one keyspace. All keys are user keys, unless a method says
/// otherwise.
#[derive(Clone, Debug)]
pub struct Gateway(pub Client);

impl Gateway {
    /// Reads a key at `ts`, which is not in the future.
    pub async fn get(&self, key: &[u8], ts: TimeStamp) -> Result<Option<Versioned>> {
        let snapshot = Snapshot::new(self.0.clone(), ts);
        snapshot.get_versioned(&self.request_key(key)).await
    }

    /// Returns those of `keys` that have a value at `ts`, which is not in the future. Returns
    /// `None` instead of pairs that exceed `pair_bytes_max` on average.
    pub async fn batch_get(
        &self,
        keys: &[&[u8]],
        ts: TimeStamp,
        pair_bytes_max: Option<usize>,
    ) -> Result<Option<BTreeMap<Vec<u8>, Versioned>>> {
        let snapshot = Snapshot::new(self.0.clone(), ts);
        snapshot.batch_get_within(keys, pair_bytes_max).await
    }

    /// A transaction of a gateway begins and ends within one request of its caller.
    pub(crate) fn transaction_options() -> TransactionOptions {
        TransactionOptions::optimistic().ordered_by_start()
    }

    /// Like [`Client::transact`]. Also returns the commit timestamp, unless `body` has written and
    /// locked nothing.
    pub async fn transact<T, E: From<Error>>(
        &self,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<(T, Option<TimeStamp>), E> {
        let options = Gateway::transaction_options();
        self.0.transact_with_commit_ts(options, body).await
    }

    /// Begins a transaction whose commit fails at any lock, instead of waiting for it.
    pub async fn begin_giving_way(&self) -> Result<Transaction> {
        let options = Gateway::transaction_options().giving_way_to_locks();
        self.0.begin_with(options).await
    }

    /// Returns a snapshot whose scans also return reserved keys. `ts` is not in the future.
    #[must_use]
    pub fn snapshot_with_reserved_keys(&self, ts: TimeStamp) -> Snapshot {
        let mut snapshot = Snapshot::new(self.0.clone(), ts);
        snapshot.scans_reserved_keys = true;
        snapshot
    }

    /// Like [`Gateway::snapshot_with_reserved_keys`], but its scans leave out each locked key,
    /// and add its lock to `passed_locks`.
    #[must_use]
    pub fn snapshot_passing_locks(&self, ts: TimeStamp, passed_locks: &PassedLocks) -> Snapshot {
        let mut snapshot = self.snapshot_with_reserved_keys(ts);
        snapshot.passed_locks = Some(passed_locks.clone());
        snapshot
    }

    /// Like [`Client::snapshot_at`], but waits for a time that PD is about to reach.
    pub async fn snapshot_at(&self, ts: TimeStamp) -> Result<Snapshot> {
        let now = self.0.timestamp().await?;
        if ts <= now {
            return Ok(Snapshot::new(self.0.clone(), ts));
        }

        // Two more milliseconds end the one that `ts` is in.
        let lead = Duration::from_millis(ts.physical() - now.physical() + 2);
        if lead <= LEAD_MAX {
            self.runtime().timer.sleep(lead).await;
        }
        self.0.snapshot_at(ts).await
    }

    /// Returns the clock and the timer of the client.
    #[must_use]
    pub fn runtime(&self) -> &runtime::Runtime {
        self.0.router().runtime()
    }

    /// Returns the pairs in bounded ranges of PD's etcd store.
    pub async fn scan_metadata(&self, ranges: &[KeyRange]) -> Result<Vec<Pair>> {
        let router = self.0.router();
        let mut pairs = Vec::new();

        for keys in ranges {
            let request = || router.cluster().pd.scan_metadata(keys.clone());
            pairs.extend(router.ask_pd(&mut router.attempts(), request).await?);
        }
        Ok(pairs)
    }

    /// Like [`Client::watch`], but reports a stall as soon as it has found a lock to blame.
    pub async fn watch(&self, span: KeySpan, mut options: WatchOptions) -> Result<Watch> {
        options.reports_locks_at_once = true;
        self.0.watch(span, options).await
    }

    /// Returns the user keys in a range of request keys.
    #[must_use]
    pub fn user_range(&self, range: &KeyRange) -> Option<KeyRange> {
        let keyspace = self.0.keyspace();
        let within = range.intersection(&keyspace.whole_range())?;

        let (start, end) = keyspace.user_bounds(&within.encoded());
        Some(KeyRange::new(&start, &end.unwrap_or_default()))
    }

    /// Returns the GC safe point.
    pub async fn gc_safe_point(&self) -> Result<TimeStamp> {
        self.0.router().gc_safe_point().await
    }

    /// Returns `key` as a request names it.
    #[must_use]
    pub fn request_key(&self, key: &[u8]) -> Vec<u8> {
        self.0.keyspace().request_key(key)
    }

    /// Returns `range` as a request names it.
    #[must_use]
    pub fn request_range(&self, range: &KeyRange) -> KeyRange {
        let end = match range.end.as_slice() {
            [] => self.0.keyspace().whole_range().end,
            end => self.request_key(end),
        };

        KeyRange {
            start: self.request_key(&range.start),
            end,
        }
    }

    /// Widens `range`, which is not empty, to the boundaries of its regions as they are cached.
    pub async fn widen_to_regions(&self, range: &KeyRange) -> Result<KeyRange> {
        let router = self.0.router();
        let keyspace = router.keyspace();
        let all_keys = keyspace.whole_range();
        let requested = self.request_range(range);
        let mut attempts = router.attempts();

        let first_region = router.locate(&requested.start, &mut attempts).await?;
        let mut widened = KeyRange {
            start: keyspace.user_key(router.part_in(&all_keys, &first_region).start),
            end: Vec::new(),
        };

        if !range.end.is_empty() {
            let last_region = router.locate_below(&requested.end, &mut attempts).await?;
            let end = router.part_in(&all_keys, &last_region).end;

            if end != all_keys.end {
                widened.end = keyspace.user_key(end);
            }
        }
        Ok(widened)
    }
}

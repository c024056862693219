//! Pipelined DML besides Flush: a transaction's reads of its own flushed writes, and the status
//! that its client broadcasts.
//! Must never: read anything but the transaction's own locks.

use std::future::Future;

use api_version::{CommandKind, KvFormat};
use kv::{Engine, Snapshot};
use kvproto_core::kvrpcpb::{self, Context};
use lock_manager::LockManager;
use mvcc::{KvPair, SnapshotReader, ValueEntry};
use tracker::TrackerHandle;
use txn_types::{Key, Lock, LockType, LockValue, TimeStamp, Write, WriteType};

use crate::limits::request_bytes;
use crate::reads::yield_now;
use crate::txn::large_txns::LargeTxnStatus;
use crate::{Result, Storage, statistics};

/// Number of keys to look up before yielding to other tasks of the pool.
const YIELD_LOOKUPS: usize = 256;

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Returns the values that the pipelined transaction `start_ts` has flushed for `keys`.
    ///
    /// The pairs are sorted by key, without duplicates. A key that the transaction deleted has an
    /// empty value. A key that it has not written is omitted, even if another transaction has
    /// written it.
    ///
    /// # Errors
    ///
    /// `ReadTooLarge`, `InvalidMaxTsUpdate`, and the [common errors](Storage#errors) of reads.
    /// Locks of other transactions cause no error.
    pub fn buffer_batch_get(
        &self,
        ctx: Context,
        mut keys: Vec<Key>,
        start_ts: TimeStamp,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<Vec<KvPair>>> + Send + 'static + use<E, L, F> {
        const KIND: &str = CommandKind::BufferBatchGet.name();
        let this = self.clone();
        let bytes = request_bytes(keys.iter().map(|key| key.as_encoded().len()));
        let ticket = self.admit_read(KIND, &ctx, start_ts, bytes);
        self.spawn_read(ticket, &tracker.clone(), async move {
            this.check_read_keys(CommandKind::BufferBatchGet, &ctx, &keys)?;
            keys.sort_unstable();
            keys.dedup();
            let fill_cache = !ctx.get_not_fill_cache();
            // No other read depends on this. It keeps the timestamps that the server computes the
            // same as in TiKV.
            let concurrency_manager = &this.concurrency_manager;
            concurrency_manager.renew_limit_for(start_ts).await;
            concurrency_manager.update_max_ts(start_ts, KIND)?;
            let snapshot = this
                .read_snapshot(ctx, TimeStamp::zero(), Vec::new(), &tracker)
                .await?;
            let mut reader = SnapshotReader::new(start_ts, snapshot, fill_cache);
            let pairs = this.flushed_values(&mut reader, keys).await;
            statistics::record(KIND, &reader.take_statistics(), &tracker);
            pairs
        })
    }

    async fn flushed_values<S: Snapshot>(
        &self,
        reader: &mut SnapshotReader<S>,
        keys: Vec<Key>,
    ) -> Result<Vec<KvPair>> {
        let mut budget = self.read_budget();
        let mut pairs = Vec::new();
        for (at, key) in keys.into_iter().enumerate() {
            if at % YIELD_LOOKUPS == YIELD_LOOKUPS - 1 {
                yield_now().await;
            }
            let own = match reader.load_persisted_lock(&key)? {
                Some(LockValue::Exclusive(lock)) if lock.ts == reader.start_ts() => lock,
                _ => continue,
            };
            let Some(value) = flushed_value(reader, &key, own)? else {
                continue;
            };
            let raw = key.to_raw().map_err(mvcc::Error::InvalidKey)?;
            budget.take(raw.len() + value.len())?;
            let entry = ValueEntry {
                value,
                commit_ts: None,
            };
            pairs.push((raw, entry));
        }
        Ok(pairs)
    }

    /// Records the statuses that the clients of large transactions broadcast. They are hints for
    /// the resolved timestamp only. Invalid entries are ignored.
    pub fn broadcast_txn_status(&self, statuses: &[kvrpcpb::TxnStatus]) {
        let large = self.scheduler.large_txns();
        statuses
            .iter()
            .for_each(|status| large.record_message(status));
    }

    /// Returns the timestamp below which a large transaction does not commit, if its client has
    /// broadcast one recently.
    pub fn broadcast_min_commit_ts(&self, start_ts: TimeStamp) -> Option<TimeStamp> {
        match self.scheduler.large_txns().status(start_ts)? {
            LargeTxnStatus::Ongoing(ts) | LargeTxnStatus::Committed(ts) => Some(ts),
            LargeTxnStatus::RolledBack => Some(TimeStamp::max()),
        }
    }
}

/// Returns the value of a lock of the transaction, or `None` if the lock changes no data.
fn flushed_value<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    key: &Key,
    own: Lock,
) -> Result<Option<Vec<u8>>> {
    Ok(match own.lock_type {
        LockType::Put => {
            let put = Write::new(WriteType::Put, own.ts, own.short_value);
            Some(reader.load_data(key, put)?)
        }
        LockType::Delete => Some(Vec::new()),
        LockType::Lock | LockType::Pessimistic => None,
    })
}

//! Reads on any replica: stale reads at or below its safe timestamp, and follower reads by read
//! index.

use concurrency_manager::{ConcurrencyManager, MemoryLock};
use engine_traits::KvEngine;
use futures::FutureExt as _;
use futures::channel::oneshot;
use kv::region_check::check_ranges;
use kv::{Error, RegionSnapshot, Result, SnapshotContext, region_error};
use kvproto::kvrpcpb::{Context, IsolationLevel, KeyRange, LockInfo};
use kvproto::metapb::Region;
use raftstore::{FollowerRead, ReadLockChecker};
use txn_types::{Key, LockType, TimeStamp};

use crate::commands::Command;
use crate::engine::RaftEngine;
use crate::metrics;

/// Checks the follower reads of other stores against this store's transactions.
pub(crate) struct MemoryLocks(pub(crate) ConcurrencyManager);

impl ReadLockChecker for MemoryLocks {
    fn raise_max_ts(&self, start_ts: u64) -> bool {
        self.0
            .update_max_ts_for_peer(start_ts.into(), "follower_read")
            .is_ok()
    }

    fn blocking_lock(&self, start_ts: u64, start: &[u8], end: &[u8]) -> Option<LockInfo> {
        if self.0.memory_lock_count() == 0 {
            return None;
        }
        let ts = TimeStamp::new(start_ts);
        let check = |key: &Key, MemoryLock { lock, .. }: &MemoryLock| {
            let writes = matches!(lock.lock_type, LockType::Put | LockType::Delete);
            if !writes || lock.ts > ts || lock.min_commit_ts > ts {
                return Ok(());
            }
            let raw = key.to_raw().unwrap_or_default();
            Err(Box::new(lock.clone().into_lock_info(raw)))
        };
        let [start, end] = [start, end].map(Key::from_encoded_slice);
        let end = (!end.is_empty()).then_some(&end);
        self.0
            .check_range(Some(&start), end, check)
            .err()
            .map(|it| *it)
    }
}

impl<E: KvEngine> RaftEngine<E> {
    /// Tries to serve a read at `ts` from the local replica, on the caller's thread. Returns `None`
    /// if the read must take the way of a leader read or a follower read.
    pub(crate) fn try_stale_read(
        &self,
        ctx: &Context,
        ts: TimeStamp,
        check: impl FnOnce(&Region) -> Result<()>,
    ) -> Option<Result<RegionSnapshot<E::Snapshot>>> {
        // The other isolation levels also depend on what is newer than `ts`.
        let is_snapshot_read =
            ctx.get_replica_read() && ctx.get_isolation_level() == IsolationLevel::SI;
        if !(ctx.get_stale_read() || is_snapshot_read) || ts.is_zero() {
            return None;
        }
        let inner = &*self.inner;
        let view = inner.regions.get(ctx.get_region_id())?;
        let has_fallback = view.leads || ctx.get_replica_read();
        if let Err(error) = view.check_replica(ctx).and_then(|()| check(view.region())) {
            return (!has_fallback).then_some(Err(error));
        }
        let safe_ts = inner.regions.safe_ts.of(&view);
        if ts.into_inner() <= safe_ts {
            let snapshot = inner.engine.snapshot();
            // A replica revokes the index before its data is replaced or deleted.
            if view.applied.get().is_some() {
                metrics::STALE_READS.inc();
                let locks = inner.regions.no_locks(view.stamp());
                return Some(Ok(RegionSnapshot::new(
                    snapshot,
                    view.bounds.clone(),
                    view.term(),
                    locks,
                )));
            }
        }
        let (region_id, peer_id) = (ctx.get_region_id(), ctx.get_peer().get_id());
        (!has_fallback)
            .then(|| Err(region_error::data_is_not_ready(region_id, peer_id, safe_ts).into()))
    }

    /// Takes a snapshot once the local replica has caught up with its leader.
    pub(crate) fn follower_read(
        &self,
        mut ctx: SnapshotContext,
    ) -> impl Future<Output = Result<RegionSnapshot<E::Snapshot>>> + Send + 'static + use<E> {
        let keys = std::mem::take(&mut ctx.key_ranges);
        let ranges = keys.iter().map(|(start, end)| {
            let mut range = KeyRange::default();
            range.set_start_key(start.as_encoded().to_vec());
            range.set_end_key(end.as_encoded().to_vec());
            range
        });
        let (ranges, region_id) = (ranges.collect(), ctx.ctx.get_region_id());
        let (read, response) = self.read_command(ctx, move |inner, view| {
            check_ranges(&view.region, &keys)?;
            if inner.regions.get(region_id).is_some_and(|it| !it.leads) {
                metrics::FOLLOWER_READS.inc();
            }
            Ok(inner.snapshot(view))
        });
        let (report_lock, lock) = oneshot::channel();
        let locked = Box::new(move |lock| drop(report_lock.send(Box::new(lock))));
        let command = FollowerRead {
            read,
            ranges,
            locked,
        };
        let command = Command::FollowerRead(region_id, Box::new(command));
        self.inner.commands.submit(command, 0);
        response.then(async |response| match response {
            Ok(result) => result,
            Err(_) => Err(lock.await.map_or(Error::Closed, Error::KeyIsLocked)),
        })
    }
}

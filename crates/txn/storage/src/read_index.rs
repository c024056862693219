//! ReadIndex for a replica read: the log index that the replica must apply before it reads, and the
//! guarantee that no transaction can still commit below its timestamp.
//!
//! It follows the order of a leader read, without reading data: raise `max_ts`, check the memory
//! locks, and only then get the read index.

use std::future::Future;

use api_version::KvFormat;
use kv::{Engine, SnapshotContext};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use txn_types::{Key, TimeStamp};

use crate::txn::leader_view::to_leader;
use crate::{Result, Storage};

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Returns the Raft log index that a replica must have applied before it reads `ranges` at
    /// `ts`.
    ///
    /// Each range is `[start, end)`, unbounded if `end` is `None`. Unless `ts` is zero, this raises
    /// `max_ts` and checks the memory locks in the ranges first.
    ///
    /// # Errors
    ///
    /// - `Mvcc` with `KeyIsLocked` if a memory lock blocks the read.
    /// - `InvalidMaxTsUpdate` if `ts` exceeds the `max_ts` limit.
    /// - `Kv` with a region error, for example if this peer is not the leader.
    pub fn read_index(
        &self,
        ctx: Context,
        ts: TimeStamp,
        ranges: Vec<(Key, Option<Key>)>,
    ) -> impl Future<Output = Result<u64>> + Send + 'static + use<E, L, F> {
        let this = self.clone();
        async move {
            let mut of_replica = ctx;
            of_replica.set_replica_read(true);
            if !ts.is_zero() {
                let concurrency_manager = &this.concurrency_manager;
                concurrency_manager.renew_limit_for(ts).await;
                concurrency_manager.update_max_ts(ts, "read_index")?;
                for (start, end) in &ranges {
                    this.check_memory_lock_range(&of_replica, ts, Some(start), end.as_ref())?;
                }
            }
            let leader_ctx = SnapshotContext {
                start_ts: ts,
                ..SnapshotContext::new(to_leader(of_replica))
            };
            Ok(this.engine.read_index(leader_ctx).await?)
        }
    }
}

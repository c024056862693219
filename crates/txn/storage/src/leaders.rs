//! Leadership changes, which the replication layer reports to the storage.
//!
//! A new leader serves reads and commands immediately. It must not compute a timestamp before it
//! knows an upper bound on the reads and writes of previous leaders, which takes a timestamp from
//! PD. Until then the region's snapshots report that `max_ts` is not synced, and commands that need
//! a timestamp wait (`txn/max_ts_sync.rs`).
//! Must never: be notified of a lost leadership while the region still serves snapshots.

use api_version::KvFormat;
use kv::Engine;
use kvproto_core::{errorpb, metapb};
use lock_manager::LockManager;
use txn_types::TimeStamp;

use crate::{Result, Storage};

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Syncs `max_ts` after this store has become the leader of regions, or after a merge.
    ///
    /// `ts` must have been fetched from PD after the election or merge, so that it is above every
    /// read and write of previous leaders. On success, the caller may mark the `max_ts` of these
    /// regions as synced.
    ///
    /// # Errors
    ///
    /// `InvalidMaxTsUpdate` if `ts` exceeds the `max_ts` limit even after the limit was refreshed.
    pub async fn leader_elected(&self, ts: TimeStamp) -> Result<()> {
        self.concurrency_manager.renew_limit_for(ts).await;
        self.concurrency_manager.update_max_ts(ts, "election")?;
        self.scheduler.flush_causal_ts();
        Ok(())
    }

    /// Notifies the storage that this store no longer leads `region`.
    ///
    /// Requests that wait for locks in the region fail with `reason`, the region error that new
    /// requests get from now on.
    pub fn leader_left(&self, region: &metapb::Region, reason: &errorpb::Error) {
        self.scheduler.leader_left(region, reason);
    }
}

//! Snapshots for commands: always from the region's leader, and bounded by the deadline.
//!
//! Any request context may allow a replica read, and reads may honour that. But a follower may lack
//! the newest locks and write records, so a write or a transaction status derived from its data may
//! be permanently wrong.
//!
//! A region gives no snapshot while it has no leader. A command holds latches and memory meanwhile,
//! which other commands need, so it waits no longer than its client does.
//!
//! Must never: be bypassed by a command.

use std::pin::pin;

use kv::{Engine, SnapshotContext};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use txn_types::TimeStamp;

use super::scheduler::Scheduler;
use crate::Result;
use crate::deadline::Deadline;

/// Returns a request context that only the leader may serve.
pub(crate) fn to_leader(mut ctx: Context) -> Context {
    ctx.set_replica_read(false);
    ctx.set_stale_read(false);
    ctx
}

impl<E: Engine, L: LockManager> Scheduler<E, L> {
    /// Rejects a request for a region that this store does not lead. This runs before admission and
    /// latches, because earlier commands on the same keys may wait a long time for the results of
    /// their writes.
    pub(super) fn check_leader(&self, ctx: &Context) -> Result<()> {
        Ok(self.shared.engine.check_leader(ctx)?)
    }

    /// Takes the leader snapshot on which a command is processed.
    pub(crate) async fn snapshot(
        &self,
        view: SnapshotContext,
        deadline: &Deadline,
    ) -> Result<E::Snap> {
        let view = SnapshotContext {
            ctx: to_leader(view.ctx),
            ..view
        };
        let snapshot = pin!(self.shared.engine.async_snapshot(view));
        let timer = &self.shared.waits.timer;
        Ok(deadline.wait_for(timer, snapshot).await??)
    }

    /// Takes a memory-only leader snapshot without waiting. Returns `None` if that is not possible.
    pub(super) fn memory_snapshot(&self, ctx: &Context) -> Option<Result<E::Snap>> {
        if ctx.get_replica_read() || ctx.get_stale_read() {
            // This is rare for commands. Clearing the flags would cost every command a copy of the
            // context.
            return None;
        }
        let engine = &self.shared.engine;
        let snapshot = engine.memory_snapshot(ctx, TimeStamp::zero(), None)?;
        Some(snapshot.map_err(Into::into))
    }
}

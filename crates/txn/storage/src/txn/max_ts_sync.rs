//! Waiting for a new leader to sync `max_ts` above the reads and writes of previous leaders.
//!
//! A timestamp that this store chooses must be above those. After an election the leader fetches a
//! timestamp from PD, which usually takes milliseconds. A client that is rejected meanwhile backs
//! off much longer, or shows the error to its user. So a command that needs such a timestamp waits
//! briefly, under its latches: other commands on the same keys need one too.
//!
//! A blind write reads the term before it takes its timestamp, and carries that term. If the region
//! has had another leader by the time the write arrives, that leader may have used later
//! timestamps, and the write is rejected.
//! Must never: let a timestamp be taken before the sync has completed.

use std::num::NonZeroU64;
use std::pin::pin;
use std::time::Duration;

use kv::{Engine, Snapshot as _, SnapshotContext};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;

use super::scheduler::Scheduler;
use crate::deadline::Deadline;
use crate::{Error, Result};

/// The first backoff of a waiting write; it doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(5);

/// The last backoff, after which a write has waited for more than 1 s.
const LAST_PAUSE: Duration = Duration::from_millis(640);

impl<E: Engine, L: LockManager> Scheduler<E, L> {
    /// Waits for the sync and returns the term for a blind write with a timestamp, or `None` if the
    /// engine has no terms.
    pub(super) async fn synced_term(
        &self,
        ctx: &Context,
        deadline: &Deadline,
    ) -> Result<Option<NonZeroU64>> {
        let mut pause = FIRST_PAUSE;
        loop {
            let led = pin!(self.shared.engine.leadership(ctx));
            match deadline.wait_for(&self.shared.waits.timer, led).await?? {
                None => return Ok(None),
                Some(led) if led.max_ts_synced => return Ok(Some(led.term)),
                Some(_) => self.wait_for_sync(&mut pause, deadline).await?,
            }
        }
    }

    /// Waits for a snapshot with a synced `max_ts`, after one that was not synced.
    pub(super) async fn synced_snapshot(
        &self,
        ctx: &Context,
        deadline: &Deadline,
    ) -> Result<E::Snap> {
        let mut pause = FIRST_PAUSE;
        loop {
            self.wait_for_sync(&mut pause, deadline).await?;
            let view = SnapshotContext::new(ctx.clone());
            let snapshot = self.snapshot(view, deadline).await?;
            if snapshot.max_ts_synced() {
                return Ok(snapshot);
            }
        }
    }

    /// Backs off once, or fails if the backoffs are used up.
    async fn wait_for_sync(&self, pause: &mut Duration, deadline: &Deadline) -> Result<()> {
        if *pause > LAST_PAUSE {
            return Err(Error::MaxTimestampNotSynced {
                reason: "the new leader has not synced max_ts with PD yet".to_owned(),
            });
        }
        let timer = &self.shared.waits.timer;
        deadline.wait_for(timer, pin!(timer.sleep(*pause))).await?;
        *pause *= 2;
        Ok(())
    }
}

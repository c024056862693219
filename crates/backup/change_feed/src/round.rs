//! The first half of a round, which is the same for all regions of a store.
//!
//! A resolved timestamp promises that no commit at or below it follows. A round gets there in six
//! steps, and each order between two of them matters:
//!
//! 1. It takes a timestamp `t` from PD. A prewrite that is acknowledged later commits above `t`,
//!    because its client takes the commit timestamp later still.
//! 2. It raises `max_ts` to `t`. A later async commit or 1PC chooses its timestamp above that.
//! 3. It lowers `t` to the oldest memory lock. Those commits have chosen, but are not applied yet.
//!    For raw keys it lowers `t` below the versions that writes have taken or may still take.
//! 4. It confirms the lease of each region. Another leader may have taken prewrites by now.
//! 5. It handles all commands that are queued at this point. A write is queued before it is
//!    acknowledged and before its memory lock goes, so the tracker has every lock that matters.
//! 6. It lowers `t` to the oldest tracked lock, whose commit will be above its start timestamp.
//!
//! This file has steps 1 to 3, and `subscriber` the others.

use concurrency_manager::ConcurrencyManager;
use fail::fail_point;
use pd_client::PdClient;
use storage::CausalTs;
use txn_types::TimeStamp;

/// The result of step 3: writes that are not applied yet commit above these timestamps, unless they
/// have a lock in the engine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Closed {
    pub(crate) transactional: TimeStamp,
    pub(crate) raw: TimeStamp,
}

/// Returns `None` if PD is unavailable. The heartbeats log that.
pub(crate) async fn close(
    pd: &dyn PdClient,
    concurrency: &ConcurrencyManager,
    causal_ts: Option<&CausalTs>,
) -> Option<Closed> {
    let now = allocated(pd.get_tso(1).await.ok()?);

    concurrency.renew_limit_for(now).await;
    raise_max_ts(concurrency, now)?;

    let oldest_memory_lock = oldest_memory_lock(concurrency);
    Some(Closed {
        transactional: oldest_memory_lock.map_or(now, |start_ts| start_ts.min(now)),
        raw: causal_ts.map_or(now, |causal_ts| causal_ts.resolved(now)),
    })
}

fn allocated(ts: TimeStamp) -> TimeStamp {
    fail_point!("change_feed_ts_ahead_of_pd", |_| {
        let clock_error_ms = 50;
        TimeStamp::compose(ts.physical() + clock_error_ms, 0)
    });
    ts
}

fn raise_max_ts(concurrency: &ConcurrencyManager, ts: TimeStamp) -> Option<()> {
    fail_point!("change_feed_max_ts_not_raised", |_| Some(()));
    concurrency.update_max_ts(ts, "change_feed").ok()
}

fn oldest_memory_lock(concurrency: &ConcurrencyManager) -> Option<TimeStamp> {
    fail_point!("change_feed_memory_locks_ignored", |_| None);
    concurrency.min_start_ts()
}

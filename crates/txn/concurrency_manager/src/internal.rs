//! What only the workspace uses: the checks of timestamps against PD. They pass everything on a
//! manager without a [`TsoView`].

use std::sync::Arc;

use txn_types::TimeStamp;

pub use crate::commit_floor::CommitFloor;
pub use crate::tso_view::{LocalTso, TsOrigin, TsoView};
use crate::{ConcurrencyManager, InvalidMaxTsUpdate, LockGuard};

/// Turns the checks on. The manager's limit source must report each timestamp to `view`.
pub fn set_tso_view(manager: &ConcurrencyManager, view: Arc<TsoView>) {
    manager.shared.tso_view.get_or_init(|| view);
}

/// Returns that view.
#[must_use]
pub fn tso_view(manager: &ConcurrencyManager) -> Option<&TsoView> {
    manager.shared.tso_view.get().map(Arc::as_ref)
}

/// Rejects an implausible timestamp like [`ConcurrencyManager::update_max_ts`], but raises nothing.
pub fn check_ts(
    manager: &ConcurrencyManager,
    ts: TimeStamp,
    source: &'static str,
) -> Result<(), InvalidMaxTsUpdate> {
    manager.check(ts, manager.plausible_limit_below(ts), source)
}

/// Waits until PD has reached a plausible timestamp.
pub async fn confirm_ts(manager: &ConcurrencyManager, ts: TimeStamp, origin: TsOrigin) {
    if let Some(view) = tso_view(manager) {
        view.confirm(&manager.shared.oracle, ts, origin).await;
    }
}

/// Raises `max_ts` to a timestamp that another store has checked. That store may have heard from
/// PD more recently, so only the allowed drift applies.
pub fn update_max_ts_for_peer(
    manager: &ConcurrencyManager,
    ts: TimeStamp,
    source: &'static str,
) -> Result<(), InvalidMaxTsUpdate> {
    manager.check(ts, manager.drift_limit_below(ts), source)?;
    manager.raise_max_ts(ts);
    Ok(())
}

/// Returns the `min_commit_ts` with which a memory lock was published.
#[must_use]
pub fn published_commit_ts(guard: &LockGuard) -> TimeStamp {
    guard.min_commit_ts
}

/// Returns the lower bound of the store's commit timestamps.
#[must_use]
pub fn commit_floor(manager: &ConcurrencyManager) -> &CommitFloor {
    &manager.shared.commit_floor
}

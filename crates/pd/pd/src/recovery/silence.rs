//! Confirms that a store which PD cannot reach sends no heartbeats either.
//!
//! A failed call does not prove that a store is lost. The store may be slow, or a firewall may
//! block one direction, and it may have the last copy of a region.

use std::collections::BTreeSet;
use std::time::Duration;

use kvproto::metapb::Store;
use pd_core::stores::is_gone;
use runtime::Instant;

use crate::service::Shared;
use crate::{Error, Result};

/// The default interval of store heartbeats, and a margin.
const SILENCE_MIN: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the next heartbeat of a store is overdue, and fails if it arrives. `store` is PD's
/// record as of `read_at`.
pub(super) async fn confirm(shared: &Shared, store: &Store, read_at: Instant) -> Result<()> {
    if is_gone(store) {
        return Ok(());
    }

    let clock = &shared.runtime.clock;
    let store_id = store.get_id();
    let last_heartbeat = store.get_last_heartbeat();
    loop {
        let has_new_heartbeat = shared.cluster.read(|state| {
            let current = state.stores().get(store_id);
            current.is_some_and(|info| info.store.get_last_heartbeat() != last_heartbeat)
        });
        if has_new_heartbeat {
            return Err(Error::Refused(format!(
                "store {store_id} at {} is running: it sends heartbeats, but does not respond to PD; check its disk and the network to that address, and try again",
                store.get_address()
            )));
        }

        // PD persists few heartbeats, so a new leader starts with an old one for every store.
        let age_nanos = clock
            .unix_nanos()
            .saturating_sub(last_heartbeat.unsigned_abs());
        let leading_for = shared.scheduler.now();
        let age = Duration::from_nanos(age_nanos).min(leading_for);

        // The monotonic clock ends the wait if the wall clock has jumped back.
        let silence = age.max(clock.now() - read_at);
        if silence >= SILENCE_MIN {
            return Ok(());
        }
        shared.runtime.timer.sleep(POLL_INTERVAL).await;
    }
}

/// Waits until running stores have had the time to register with this leader, and fails if one of
/// `store_ids` does. A PD that has just been recovered without its data knows no store yet.
pub(super) async fn confirm_unregistered(shared: &Shared, store_ids: &BTreeSet<u64>) -> Result<()> {
    loop {
        let registered = shared.cluster.read(|state| {
            let mut store_ids = store_ids.iter();
            store_ids.find(|store_id| state.stores().get(**store_id).is_some())
        });
        if let Some(store_id) = registered {
            return Err(Error::Refused(format!(
                "store {store_id} has only just registered; try again"
            )));
        }

        let leading_for = shared.scheduler.now();
        if store_ids.is_empty() || leading_for >= SILENCE_MIN {
            return Ok(());
        }
        shared.runtime.timer.sleep(POLL_INTERVAL).await;
    }
}

//! Decides whether enough regions have sent a heartbeat to start scheduling.
//!
//! After PD starts, region metadata is loaded from disk without leaders and sizes. With half of the
//! regions reported, every store looks either empty or overloaded, and thousands of pointless moves
//! would start. So nothing is planned until 90% of the regions have sent a heartbeat, in the
//! cluster and on every store, by both the store's region count and PD's, or until a timeout has
//! passed.

use std::time::Duration;

use crate::cluster::{ClusterView, StoreState};
use crate::index::RegionIndex;

/// Scheduling starts after this time in any case: a region that has lost its quorum never sends a
/// heartbeat.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// A store may have this many replicas that PD does not know. They can be stale, and then no
/// heartbeat ever lists them. On a small store, one of them would hold back all repairs.
const UNKNOWN_REPLICAS_MAX: u64 = 5;

/// The reason why scheduling cannot start yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unready {
    /// Too few regions of the cluster have sent a heartbeat.
    Regions {
        /// The number of regions that have sent one.
        reported: u64,
        /// The number of known regions.
        known: u64,
    },
    /// Too few regions of a store have sent a heartbeat.
    Store {
        /// The store id.
        store_id: u64,
        /// The number of its regions that have sent one.
        reported: u64,
        /// The number of its known regions.
        known: u64,
    },
}

/// Checks whether scheduling may start, for a view collected `since_start` after PD started.
///
/// # Errors
///
/// Returns [`Unready`] during the first 5 minutes if fewer than 90% of the regions of the cluster,
/// or of a connected store, have sent a heartbeat. Up to 5 replicas of a store that PD does not
/// know are not counted.
pub fn ready(view: &ClusterView, since_start: Duration) -> Result<(), Unready> {
    check(view, &RegionIndex::of(view), since_start)
}

pub(crate) fn check(
    view: &ClusterView,
    index: &RegionIndex,
    since_start: Duration,
) -> Result<(), Unready> {
    if since_start >= WAIT_MAX {
        return Ok(());
    }
    let (reported, known) = (index.reported, view.regions.len() as u64);
    if known == 0 || !is_most(reported, known) {
        return Err(Unready::Regions { reported, known });
    }
    let up = view.stores.values();
    for store in up.filter(|store| store.state == StoreState::Up && store.is_connected()) {
        let regions = index.by_store.get(&store.id);
        let (reported, known) = regions.map_or((0, 0), |it| (it.reported, it.peers.len() as u64));
        let known = known.max(store.reported_regions.saturating_sub(UNKNOWN_REPLICAS_MAX));
        if !is_most(reported, known) {
            return Err(Unready::Store {
                store_id: store.id,
                reported,
                known,
            });
        }
    }
    Ok(())
}

fn is_most(part: u64, total: u64) -> bool {
    part.saturating_mul(10) >= total.saturating_mul(9)
}

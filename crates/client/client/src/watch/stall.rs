//! Examines a subscription whose resolved timestamp stands still, and removes what it can.
//!
//! There are two usual causes. Its store may hang while another one leads the region by now. Or a
//! client has crashed and left locks, which no store resolves by itself, and GC does not either
//! while the watch's barrier stands below them.

use std::sync::Arc;

use kvproto::kvrpcpb::LockInfo;
use txn_types::{KeyRange, TimeStamp};

use crate::region_cache::Route;
use crate::tool::blocking_locks;
use crate::{Client, Result};

/// A subscription that holds the watch back.
pub(super) struct Suspect {
    pub(super) route: Arc<Route>,
    pub(super) range: KeyRange,
    pub(super) resolved_ts: TimeStamp,
}

pub(super) enum Finding {
    /// PD names a leader on another store than this one.
    LeaderLeft {
        store_id: u64,
    },
    /// A live transaction has this lock.
    Locked(Box<LockInfo>),
    /// Locks were resolved, and there may be more.
    LocksResolved,
    Nothing,
}

/// Finds out whether the suspect's store still leads its region.
pub(super) async fn check_leader(client: &Client, suspect: &Suspect) -> Finding {
    let route = &suspect.route;
    let store_id = route.leader.get_store_id();

    let lookups = &client.router().cluster().lookups;
    let found = lookups.region(route.start().to_vec()).await.ok();

    match found.as_ref().and_then(|found| found.leader.as_ref()) {
        Some(leader) if leader.get_store_id() != store_id => Finding::LeaderLeft { store_id },
        _ => Finding::Nothing,
    }
}

/// Resolves the expired locks that hold the suspect back. It never pushes or aborts a live
/// transaction.
pub(super) async fn check_locks(client: &Client, suspect: &Suspect) -> Result<Finding> {
    let locks = blocking_locks(client.router(), &suspect.range, suspect.resolved_ts).await?;
    if locks.is_empty() {
        return Ok(Finding::Nothing);
    }

    let remaining = client.resolver().resolve(locks, None).await?;
    let alive = remaining.alive.into_iter();
    if let Some(oldest) = alive.min_by_key(|lock| lock.lock_version) {
        return Ok(Finding::Locked(Box::new(oldest)));
    }

    // A client that has left one transaction has often left many.
    let now = client.timestamp().await?;
    let later_locks = blocking_locks(client.router(), &suspect.range, now).await?;
    let has_expired = |lock: &LockInfo| {
        let started_ms = TimeStamp::new(lock.lock_version).physical();
        now.physical().saturating_sub(started_ms) > lock.lock_ttl
    };

    let expired = later_locks.into_iter().filter(has_expired).collect();
    client.resolver().resolve(expired, None).await?;
    Ok(Finding::LocksResolved)
}

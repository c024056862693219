//! What one name with a scoped role may use of the server's limits, so that others get the rest.

use std::collections::HashMap;
use std::sync::Arc;

use access::Role;
use parking_lot::Mutex;
use runtime::quota::Quota;
use security::Caller;
use tokio::sync::Semaphore;

use crate::limits::{Limits, Quotas, SHARES, share_of};
use crate::watch::FeedQuota;

/// The feeds and the catch-ups of a name's watches. Each has a buffer.
const FEEDS_MAX: usize = 3;
const CATCH_UPS_MAX: usize = 4;

/// The permits of one name. It takes them before those of the server.
pub(crate) struct Share {
    pub(crate) request_memory: Quota,
    pub(crate) catch_up_memory: Quota,
    pub(crate) lists: Semaphore,
    pub(crate) catch_ups: Semaphore,
    pub(crate) feeds: FeedQuota,
    pub(crate) watches: Arc<Semaphore>,
    pub(crate) connections: Semaphore,
}

pub(crate) struct Shares {
    limits: Limits,
    quotas: Quotas,
    /// Only the CA can add names.
    by_name: Mutex<HashMap<String, Arc<Share>>>,
}

impl Shares {
    pub(crate) fn new(limits: Limits, quotas: Quotas) -> Shares {
        Shares {
            limits,
            quotas,
            by_name: Mutex::default(),
        }
    }

    /// Returns `None` for a caller that may read all keys.
    pub(crate) fn of(&self, caller: &Caller) -> Option<Arc<Share>> {
        if !caller.is_enforced() || caller.rights().roles().keys(Role::Read).is_everything() {
            return None;
        }

        let part_of = |limit: usize| Semaphore::new(limit.div_ceil(SHARES));
        let new_share = || {
            // The prefix keeps a caller that is named `watches` apart from the quota of that name.
            let holder = format!("caller {}", caller.name());

            Arc::new(Share {
                request_memory: share_of(&self.quotas.api, &holder),
                catch_up_memory: share_of(&self.quotas.watches, &holder),
                lists: part_of(self.quotas.lists_max()),
                catch_ups: Semaphore::new(CATCH_UPS_MAX),
                feeds: FeedQuota::new(FEEDS_MAX),
                watches: part_of(self.limits.watches_max).into(),
                connections: part_of(self.limits.connections_max),
            })
        };

        let mut by_name = self.by_name.lock();
        let share = by_name.entry(caller.name().to_owned());
        Some(share.or_insert_with(new_share).clone())
    }
}

/// Waits for a turn of the caller's share, and then for one of the server.
pub(crate) async fn take_turn<'a>(
    own_turns: Option<&'a Semaphore>,
    turns: &'a Semaphore,
) -> impl Send + 'a {
    let own_turn = match own_turns {
        Some(own_turns) => Some(own_turns.acquire().await),
        None => None,
    };

    (own_turn, turns.acquire().await)
}

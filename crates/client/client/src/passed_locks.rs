//! The locks that a scan has passed instead of waiting for them, and their later resolution.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::join_all;
use kvproto::kvrpcpb::{KvPair, LockInfo};
use parking_lot::Mutex;

use crate::Client;
use crate::lock_resolver::LockGroup;

/// It keeps the last ones. In a queue, those at the head may be stuck for a long time.
const LOCKS_MAX: usize = 1024;

/// Clones share their locks.
#[derive(Clone, Debug, Default)]
pub struct PassedLocks(Arc<Mutex<VecDeque<LockInfo>>>);

impl PassedLocks {
    /// Returns whether no lock awaits its resolution.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Copies the locks of a page, and gives their pairs the key. Returns whether all errors of the
    /// page are locks.
    pub(crate) fn collect(&self, pairs: &mut [KvPair]) -> bool {
        let mut locks = self.0.lock();

        for pair in pairs.iter_mut().filter(|pair| pair.has_error()) {
            let Some(lock) = pair.get_error().locked.as_ref().cloned() else {
                return false;
            };
            pair.key.clone_from(&lock.key);

            if locks.len() == LOCKS_MAX {
                locks.pop_front();
            }
            locks.push_back(lock);
        }
        true
    }

    /// Releases the locks of the transactions that have ended, and forgets all. A transaction whose
    /// primary key is unavailable holds up no other.
    pub async fn resolve(&self, client: &Client) {
        let locks = Vec::from_iter(self.0.lock().drain(..));
        let groups = LockGroup::all_of(locks);

        // After a failure, the next scan passes the lock again.
        let resolver = client.resolver();
        let resolve = |group| resolver.resolve_group(group, None);
        join_all(groups.iter().map(resolve)).await;
    }
}

//! The ongoing waits of this store, kept so that they can be reported again.
//! Must never: keep a wait for longer than the lock wait timeout, or more waits than its limit.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Instant;
use txn_types::TimeStamp;

use crate::WaitFor;

/// A bounded set of ongoing waits. Keys and tags are shared with the waiting requests, whose bytes
/// are bounded.
pub(super) struct OpenWaits {
    /// Each wait with its start time.
    waits: BTreeMap<(TimeStamp, TimeStamp, u64), (WaitFor, Instant)>,
    count_max: usize,
    pub(super) ttl: Duration,
}

impl OpenWaits {
    pub(super) fn new(count_max: usize, ttl: Duration) -> Self {
        OpenWaits {
            waits: BTreeMap::new(),
            count_max,
            ttl,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    pub(super) fn begin(&mut self, wait: &WaitFor, now: Instant) {
        if self.waits.len() < self.count_max {
            let name = (wait.txn, wait.holder, wait.key_hash);
            self.waits.insert(name, (wait.clone(), now));
        }
    }

    pub(super) fn end(&mut self, wait: &WaitFor) {
        self.waits.remove(&(wait.txn, wait.holder, wait.key_hash));
    }

    /// Returns the waits that have lasted for `age` and have not expired.
    pub(super) fn older_than(&mut self, age: Duration, now: Instant) -> Vec<WaitFor> {
        self.waits.retain(|_, (_, began)| now < *began + self.ttl);
        let old = self.waits.values().filter(|(_, began)| *began + age <= now);
        old.map(|(wait, _)| wait.clone()).collect()
    }
}

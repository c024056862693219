//! The waits of this store that go on, kept so that they can be reported again.
//! Must never: keep one for longer than a request may wait, or more than its limits allow.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Instant;
use txn_types::TimeStamp;

use crate::WaitFor;

/// See the module. Keys and tags are shared with the requests that wait, whose bytes are bounded.
pub(super) struct OpenWaits {
    /// Each with its beginning.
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

    /// Those that have lasted for `age` and are not out of time.
    pub(super) fn older_than(&mut self, age: Duration, now: Instant) -> Vec<WaitFor> {
        self.waits.retain(|_, (_, began)| now < *began + self.ttl);
        let old = self.waits.values().filter(|(_, began)| *began + age <= now);
        old.map(|(wait, _)| wait.clone()).collect()
    }
}

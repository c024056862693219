//! The newest heartbeat of each region, and which of them are still to be sent. No IO.
//!
//! If a region produces heartbeats faster than the stream drains, only its newest is sent. The
//! outbox holds at most one message per region of the store.

use std::collections::{HashMap, HashSet, VecDeque};

use kvproto::pdpb::RegionHeartbeatRequest;
use protobuf::Message as _;

/// The newest heartbeat of each region, and the queue of regions whose heartbeat is still to be
/// sent.
#[derive(Default)]
pub struct HeartbeatOutbox {
    /// Stored encoded, which takes a tenth of the memory.
    newest: HashMap<u64, Vec<u8>>,
    order: VecDeque<u64>,
    unsent: HashSet<u64>,
}

impl HeartbeatOutbox {
    /// Replaces the region's heartbeat.
    pub fn put(&mut self, heartbeat: RegionHeartbeatRequest) {
        let region_id = heartbeat.get_region().get_id();
        let encoded = heartbeat.write_to_bytes().expect("no field is required");
        self.newest.insert(region_id, encoded);
        self.mark(region_id);
    }

    /// Drops a region.
    pub fn forget(&mut self, region_id: u64) {
        self.newest.remove(&region_id);
    }

    /// Returns the regions that have a heartbeat, in ascending order.
    pub fn regions(&self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.newest.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Returns the next heartbeat to send.
    pub fn pop(&mut self) -> Option<RegionHeartbeatRequest> {
        loop {
            let region_id = self.order.pop_front()?;
            self.unsent.remove(&region_id);
            // The region may have been dropped since it was queued.
            if let Some(encoded) = self.newest.get(&region_id) {
                let decoded = RegionHeartbeatRequest::parse_from_bytes(encoded);
                return Some(decoded.expect("it was encoded here"));
            }
        }
    }

    /// Queues all heartbeats again for a new stream, whose PD may have received none.
    pub fn restart(&mut self) {
        for id in self.regions() {
            self.mark(id);
        }
    }

    fn mark(&mut self, region_id: u64) {
        if self.unsent.insert(region_id) {
            self.order.push_back(region_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat(region_id: u64, term: u64) -> RegionHeartbeatRequest {
        let mut heartbeat = RegionHeartbeatRequest::default();
        heartbeat.mut_region().set_id(region_id);
        heartbeat.set_term(term);
        heartbeat
    }

    fn drain(outbox: &mut HeartbeatOutbox) -> Vec<(u64, u64)> {
        std::iter::from_fn(|| outbox.pop())
            .map(|heartbeat| (heartbeat.get_region().get_id(), heartbeat.get_term()))
            .collect()
    }

    #[test]
    fn newest_heartbeat_of_each_region_is_sent_once_and_resent_after_a_restart() {
        let mut outbox = HeartbeatOutbox::default();
        for (region_id, term) in [(3, 1), (1, 1), (3, 2)] {
            outbox.put(heartbeat(region_id, term));
        }
        assert_eq!(drain(&mut outbox), [(3, 2), (1, 1)]);
        assert_eq!(drain(&mut outbox), []);
        outbox.put(heartbeat(1, 4));
        outbox.restart();
        assert_eq!(drain(&mut outbox), [(1, 4), (3, 2)]);
        outbox.put(heartbeat(3, 5));
        outbox.forget(3);
        outbox.restart();
        assert_eq!(drain(&mut outbox), [(1, 4)]);
    }
}

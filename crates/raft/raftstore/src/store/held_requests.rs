//! Holds requests for regions that are about to elect a leader.
//!
//! A client that keeps getting `NotLeader` without a leader hint gives up before the election ends.
//! So its requests wait briefly until the leader is known, and are then served or redirected.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{Failover, PeerTable, Shard};
use crate::command::{ReadCommand, WriteCommand};

/// Longer than most elections, and shorter than client timeouts.
const HOLD_TIMEOUT: Duration = Duration::from_millis(700);

/// Maximum number of held requests. Further requests get `NotLeader` at once.
const HELD_MAX: usize = 10_000;

pub(super) enum Request {
    Read(ReadCommand),
    Write(WriteCommand),
}

struct Waiting {
    until: Instant,
    requests: Vec<Request>,
}

pub(super) struct HeldRequests {
    shard: Shard,
    by_region: BTreeMap<u64, Waiting>,
    count: usize,
}

impl HeldRequests {
    pub(super) fn new(shard: &Shard) -> Self {
        HeldRequests {
            shard: shard.clone(),
            by_region: BTreeMap::new(),
            count: 0,
        }
    }

    /// Returns whether a request for the region should wait for its leader.
    pub(super) fn should_hold(
        &self,
        region_id: u64,
        peers: &PeerTable<impl RaftLog>,
        failover: &Failover,
    ) -> bool {
        if self.count >= HELD_MAX {
            return false;
        }

        match peers.get(region_id) {
            Some(peer) => failover.expects_leader(peer),
            // The client can learn of a split before the new region's shard does.
            None => self.shard.meta().is_splitting(region_id),
        }
    }

    pub(super) fn hold(&mut self, region_id: u64, request: Request, now: Instant) {
        let waiting = self.by_region.entry(region_id).or_insert(Waiting {
            until: now + HOLD_TIMEOUT,
            requests: Vec::new(),
        });

        waiting.requests.push(request);
        self.count += 1;
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.by_region.values().map(|waiting| waiting.until).min()
    }

    /// Returns the requests whose region has a leader or whose timeout has expired, each with the
    /// id of its region.
    pub(super) fn release(
        &mut self,
        peers: &PeerTable<impl RaftLog>,
        now: Instant,
    ) -> Vec<(u64, Request)> {
        let is_over = |region_id: &u64, waiting: &mut Waiting| {
            let is_settled = match peers.get(*region_id) {
                Some(peer) => peer.has_leader(),
                None => !self.shard.meta().is_splitting(*region_id),
            };
            is_settled || waiting.until <= now
        };

        let mut released = Vec::new();
        for (region_id, waiting) in self.by_region.extract_if(.., is_over) {
            let requests = waiting.requests.into_iter();
            released.extend(requests.map(|request| (region_id, request)));
        }

        self.count -= released.len();
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::fixture::{Fixture, start};

    #[test]
    fn request_for_a_pending_split_is_held_until_its_timeout() {
        let store = Fixture::new();
        let failover = Failover::new(&store.shard, start());
        let mut held = HeldRequests::new(&store.shard);
        assert!(!held.should_hold(7, &store.peers, &failover));

        store.shard.meta().reserve_for_split(7, 1);
        assert!(held.should_hold(7, &store.peers, &failover));

        let read = ReadCommand {
            request_ctx: Default::default(),
            start_ts: 0,
            reply: Box::new(drop),
        };
        held.hold(7, Request::Read(read), start());

        assert_eq!(
            held.release(&store.peers, start() + HOLD_TIMEOUT / 2).len(),
            0
        );
        assert_eq!(held.release(&store.peers, start() + HOLD_TIMEOUT).len(), 1);
        assert_eq!(held.next_timeout(), None);
    }
}

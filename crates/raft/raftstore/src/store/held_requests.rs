//! Holds requests for regions that are about to elect a leader.
//!
//! A client that keeps getting `NotLeader` without a leader hint gives up before the election ends.
//! So its requests wait briefly until the leader is known, and are then served or redirected.

use std::collections::BTreeMap;
use std::time::Duration;

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::command::{ReadCommand, WriteCommand};
use crate::peer::Peer;

/// Longer than most elections, and shorter than client timeouts.
const HOLD_TIMEOUT: Duration = Duration::from_millis(700);

/// Maximum number of held requests. Further requests get `NotLeader` at once.
const HELD_MAX: usize = 10_000;

enum Request {
    Read(ReadCommand),
    Write(WriteCommand),
}

struct Waiting {
    until: Instant,
    requests: Vec<Request>,
}

/// The held requests, by region.
#[derive(Default)]
pub(super) struct Held {
    by_region: BTreeMap<u64, Waiting>,
    count: usize,
}

impl Held {
    fn add(&mut self, region_id: u64, request: Request, now: Instant) {
        self.count += 1;
        let waiting = self.by_region.entry(region_id).or_insert(Waiting {
            until: now + HOLD_TIMEOUT,
            requests: Vec::new(),
        });
        waiting.requests.push(request);
    }

    pub(super) fn next_end(&self) -> Option<Instant> {
        self.by_region.values().map(|it| it.until).min()
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Returns whether a request for the region should wait for its leader.
    fn holds(&self, region_id: u64) -> bool {
        let has_election = |peer: &Peer<L>| {
            self.failover.has_pending_election(region_id)
                && !peer.has_leader()
                && !peer.is_quarantined()
                && !self.failover.partition.leaves_no_quorum(peer.region())
        };
        // The client can learn of a split before the new region's shard does.
        let is_new = || self.meta.is_splitting(region_id);
        self.held.count < HELD_MAX
            && self
                .peers
                .get(&region_id)
                .map(|it| &**it)
                .map_or_else(is_new, has_election)
    }

    /// Holds a write if it has to wait, and returns it otherwise.
    pub(super) fn hold_write(
        &mut self,
        region_id: u64,
        command: WriteCommand,
        now: Instant,
    ) -> Option<WriteCommand> {
        if !self.holds(region_id) {
            return Some(command);
        }
        self.held.add(region_id, Request::Write(command), now);
        None
    }

    /// Holds a read if it has to wait, and returns it otherwise.
    pub(super) fn hold_read(
        &mut self,
        region_id: u64,
        command: ReadCommand,
        now: Instant,
    ) -> Option<ReadCommand> {
        if !self.holds(region_id) {
            return Some(command);
        }
        self.held.add(region_id, Request::Read(command), now);
        None
    }

    /// Passes on the requests whose region has a leader or whose timeout has expired.
    pub(super) fn release_held(&mut self, now: Instant) {
        let (peers, meta) = (&self.peers, &self.meta);
        let is_over = |region_id: &u64, waiting: &mut Waiting| {
            let peer = peers.get(region_id);
            let is_missing = || !meta.is_splitting(*region_id);
            waiting.until <= now || peer.map_or_else(is_missing, |peer| peer.has_leader())
        };
        let released = self.held.by_region.extract_if(.., is_over);
        for (region_id, waiting) in released.collect::<Vec<_>>() {
            self.held.count -= waiting.requests.len();
            for request in waiting.requests {
                match request {
                    Request::Read(command) => self.read_now(region_id, command, now),
                    Request::Write(command) => self.write_now(region_id, command, now),
                }
            }
        }
    }
}

//! The follower's side of the snapshot precheck: admits a limited number of incoming snapshots.
//!
//! A request that finds no free slot waits for one. The leader repeats it in every tick until the
//! transfer has ended, so a request or an admission that is not repeated has been abandoned.

use std::collections::{BTreeMap, VecDeque};

use engine_traits::KvEngine;
use kvproto_messages::disk_usage::DiskUsage;
use kvproto_messages::raft_serverpb::{ExtraMessageType, RaftMessage};
use raft_log_engine::RaftLog;
use txn_types::KeyRange;

use super::peer_table::is_receiver;
use super::{PeerTable, Shard, claims, corrupt_files};
use crate::peer::{Peer, approximate_size, extra_message};

/// A request or an admission expires after this many ticks.
const TICKS_MAX: u64 = 3;

pub(super) struct Admissions {
    shard: Shard,
    /// The requests that wait for a slot, the oldest first.
    waiting: VecDeque<Waiting>,
    /// The admitted snapshots, by region id.
    admitted: BTreeMap<u64, Admission>,
}

struct Waiting {
    request: RaftMessage,
    /// The tick of its last repetition.
    tick: u64,
}

struct Admission {
    /// The tick of the last request.
    tick: u64,
    bytes: u64,
}

/// The response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Rejected,
}

impl Admissions {
    pub(super) fn new(shard: &Shard) -> Self {
        Admissions {
            shard: shard.clone(),
            waiting: VecDeque::new(),
            admitted: BTreeMap::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.admitted.len()
    }

    /// Handles a leader's request. Returns `None` if it gets no response now.
    pub(super) fn receive(
        &mut self,
        request: &RaftMessage,
        peers: &PeerTable<impl RaftLog>,
        engine: &impl KvEngine,
        tick: u64,
    ) -> Option<Verdict> {
        let region_id = request.get_region_id();
        if let Some(admission) = self.admitted.get_mut(&region_id) {
            admission.tick = tick;
        }

        // During the transfer, the leader repeats its request only to keep the admission.
        if request.get_extra_msg().get_wait_data() {
            return None;
        }

        let verdict = self.judge(request, peers, engine);
        if verdict == Verdict::Rejected || self.admitted.contains_key(&region_id) {
            return Some(verdict);
        }

        let repeated = Waiting {
            request: request.clone(),
            tick,
        };
        let is_earlier = |waiting: &&mut Waiting| waiting.request.get_region_id() == region_id;
        match self.waiting.iter_mut().find(is_earlier) {
            Some(earlier) => *earlier = repeated,
            None => self.waiting.push_back(repeated),
        }
        None
    }

    /// Gives the free slots to the requests that have waited longest. Returns the responses.
    pub(super) fn admit_waiting(
        &mut self,
        peers: &PeerTable<impl RaftLog>,
        engine: &impl KvEngine,
        tick: u64,
    ) -> Vec<RaftMessage> {
        let mut responses = Vec::new();

        while self.len() < self.shard.snapshots_max()
            && let Some(Waiting { request, .. }) = self.waiting.pop_front()
        {
            let verdict = self.judge(&request, peers, engine);
            if verdict == Verdict::Passed {
                let bytes = snapshot_bytes(&request);
                let admission = Admission { tick, bytes };
                self.admitted.insert(request.get_region_id(), admission);
            }

            responses.extend(response(&request, verdict, peers));
        }
        responses
    }

    /// Drops what leaders have stopped repeating, unless the snapshot has arrived.
    pub(super) fn expire(&mut self, peers: &PeerTable<impl RaftLog>, tick: u64) {
        let is_recent = |last_tick: u64| tick - last_tick <= TICKS_MAX;
        let has_arrived = |region_id| {
            peers
                .get(region_id)
                .and_then(Peer::incoming_region)
                .is_some()
        };

        self.waiting.retain(|waiting| is_recent(waiting.tick));
        self.admitted
            .retain(|region_id, admission| is_recent(admission.tick) || has_arrived(*region_id));
    }

    /// Frees the slot of a region whose restore has ended.
    pub(super) fn end(&mut self, region_id: u64) {
        self.admitted.remove(&region_id);
    }

    fn judge(
        &self,
        request: &RaftMessage,
        peers: &PeerTable<impl RaftLog>,
        engine: &impl KvEngine,
    ) -> Verdict {
        let meta = self.shard.meta();
        let region_id = request.get_region_id();
        let range = snapshot_range(request);

        if let Some(range) = &range
            && corrupt_files::delays_snapshot(meta, peers.replica(region_id), range)
        {
            return Verdict::Rejected;
        }

        let peer = peers.get(region_id);
        let Some(peer) = peer.filter(|peer| is_receiver(peer, request)) else {
            return Verdict::Rejected;
        };

        if let Some(range) = &range
            && meta.conflicts(region_id, range)
        {
            claims::log_overlap(&self.shard, region_id, range);
            return Verdict::Rejected;
        }

        if peer.takes_snapshot() && self.has_space(snapshot_bytes(request), peer, engine) {
            Verdict::Passed
        } else {
            Verdict::Rejected
        }
    }

    /// Returns whether the disk has space for a snapshot for `peer`, beside the admitted ones.
    fn has_space(&self, bytes: u64, peer: &Peer<impl RaftLog>, engine: &impl KvEngine) -> bool {
        let meta = self.shard.meta();
        let all_bytes = self
            .admitted
            .iter()
            .filter(|(region_id, _)| **region_id != peer.region().get_id())
            .map(|(_, admission)| admission.bytes)
            .fold(bytes, u64::saturating_add);

        if meta.disk_usage() != DiskUsage::AlreadyFull && all_bytes <= meta.space_until_full() {
            return true;
        }

        // A snapshot may use the reserve only if it replaces much more data.
        let replaced_bytes = if peer.is_initialized() {
            approximate_size(engine, peer.region())
        } else {
            0
        };
        (1..=replaced_bytes / 2).contains(&bytes) && all_bytes <= meta.free_space()
    }
}

/// Returns the approximate size of the snapshot, or 0 if the leader has not sent it.
fn snapshot_bytes(request: &RaftMessage) -> u64 {
    request.get_extra_msg().get_index()
}

/// Returns the range of the snapshot. TiKV sends none, which looks like the range of all keys.
pub(super) fn snapshot_range(request: &RaftMessage) -> Option<KeyRange> {
    let range = KeyRange::new(request.get_start_key(), request.get_end_key());

    (range != KeyRange::default()).then_some(range)
}

/// Builds the response to `request`. Without a peer there is none, and the request times out.
pub(super) fn response(
    request: &RaftMessage,
    verdict: Verdict,
    peers: &PeerTable<impl RaftLog>,
) -> Option<RaftMessage> {
    let region = peers.get(request.get_region_id())?.region();
    let kind = ExtraMessageType::MsgSnapGenPrecheckResponse;

    let mut response = extra_message(region, request.get_to_peer(), request.get_from_peer(), kind);
    response
        .mut_extra_msg()
        .set_snap_gen_precheck_passed(verdict == Verdict::Passed);
    Some(response)
}

#[cfg(test)]
mod tests {
    use kvproto_messages::eraftpb::MessageType;

    use super::*;
    use crate::store::fixture::{self, Fixture};

    /// Sends a request for each region, and returns the regions that are admitted.
    fn request(
        admissions: &mut Admissions,
        store: &Fixture,
        regions: &[u64],
        tick: u64,
    ) -> Vec<u64> {
        for region_id in regions {
            let request = fixture::message(*region_id, MessageType::MsgHup);
            assert_eq!(
                admissions.receive(&request, &store.peers, &store.engine, tick),
                None
            );
        }

        let responses = admissions.admit_waiting(&store.peers, &store.engine, tick);
        responses.iter().map(RaftMessage::get_region_id).collect()
    }

    #[test]
    fn request_waits_for_a_free_slot() {
        let regions: Vec<u64> = (1..=9).collect();
        let store = Fixture::with_regions(&regions);
        let mut admissions = Admissions::new(&store.shard);

        assert_eq!(request(&mut admissions, &store, &regions, 0), regions[..8]);

        admissions.end(3);
        assert_eq!(request(&mut admissions, &store, &[], 0), [9]);
    }

    #[test]
    fn admission_expires_unless_it_is_repeated() {
        let store = Fixture::with_regions(&[7]);
        let mut admissions = Admissions::new(&store.shard);
        request(&mut admissions, &store, &[7], 0);

        admissions.expire(&store.peers, TICKS_MAX);
        assert_eq!(admissions.len(), 1);

        admissions.expire(&store.peers, TICKS_MAX + 1);
        assert_eq!(admissions.len(), 0);
    }
}

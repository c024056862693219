//! The follower's side of the snapshot precheck: admits a limited number of incoming snapshots.
//!
//! A request that finds no free slot waits for one. The leader repeats it in every tick until the
//! transfer has ended, so a request or an admission that is not repeated has been abandoned.

use std::collections::{BTreeMap, VecDeque};

use engine_traits::KvEngine;
use kvproto_messages::disk_usage::DiskUsage;
use kvproto_messages::raft_serverpb::{ExtraMessageType, RaftMessage};
use raft_log_engine::RaftLog;

use super::Store;
use crate::meta::KeyRange;
use crate::peer::{approximate_size, extra_message};

/// A request or an admission expires after this many ticks.
const TICKS_MAX: u64 = 3;

#[derive(Default)]
pub(super) struct Admissions {
    /// The requests that wait for a slot, each with the tick of its last repetition.
    waiting: VecDeque<(RaftMessage, u64)>,
    /// The admitted snapshots, by region id.
    admitted: BTreeMap<u64, Admission>,
}

struct Admission {
    /// The tick of the last request.
    tick: u64,
    bytes: u64,
}

impl Admissions {
    pub(super) fn len(&self) -> usize {
        self.admitted.len()
    }

    /// Returns the size of the admitted snapshots of all regions but one.
    fn bytes_without(&self, region_id: u64) -> u64 {
        let others = self.admitted.iter().filter(|(id, _)| **id != region_id);
        others
            .map(|(_, admission)| admission.bytes)
            .fold(0, u64::saturating_add)
    }

    pub(super) fn end(&mut self, region_id: u64) {
        self.admitted.remove(&region_id);
    }
}

/// Returns the approximate size of the snapshot, or 0 if the leader has not sent it.
fn bytes_of(request: &RaftMessage) -> u64 {
    request.get_extra_msg().get_index()
}

/// Returns the range of the snapshot. TiKV sends none, which looks like the range of all keys.
fn range_of(request: &RaftMessage) -> Option<KeyRange> {
    let range = KeyRange::new(request.get_start_key(), request.get_end_key());
    (range != KeyRange::new(b"", b"")).then_some(range)
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    pub(super) fn receive_precheck(&mut self, request: &RaftMessage) {
        let region_id = request.get_region_id();
        let admitted = self.admissions.admitted.get_mut(&region_id);
        let is_admitted = admitted
            .map(|admission| admission.tick = self.ticks)
            .is_some();
        if request.get_extra_msg().get_wait_data() {
            return;
        }
        let can_take = self.can_take_snapshot(request);
        if let Some(range) = range_of(request).filter(|_| !can_take) {
            self.notify_overlapped(request, &range, true);
        }
        if is_admitted || !can_take {
            return self.respond_to_precheck(request, can_take);
        }
        let repeated = (request.clone(), self.ticks);
        let waiting = &mut self.admissions.waiting;
        match waiting
            .iter_mut()
            .find(|(it, _)| it.get_region_id() == region_id)
        {
            Some(earlier) => *earlier = repeated,
            None => waiting.push_back(repeated),
        }
    }

    pub(super) fn admit_incoming_snapshots(&mut self) {
        while self.admissions.len() < self.snapshots_max()
            && let Some((request, _)) = self.admissions.waiting.pop_front()
        {
            let can_take = self.can_take_snapshot(&request);
            if can_take {
                let admission = Admission {
                    tick: self.ticks,
                    bytes: bytes_of(&request),
                };
                self.admissions
                    .admitted
                    .insert(request.get_region_id(), admission);
            }
            self.respond_to_precheck(&request, can_take);
        }
    }

    pub(super) fn expire_admissions(&mut self) {
        let is_recent = |tick: u64| self.ticks - tick <= TICKS_MAX;
        let has_arrived = |id: &u64| {
            self.peers
                .get(id)
                .is_some_and(|it| it.incoming_region().is_some())
        };
        let Admissions { waiting, admitted } = &mut self.admissions;
        waiting.retain(|(_, tick)| is_recent(*tick));
        admitted.retain(|id, admission| is_recent(admission.tick) || has_arrived(id));
    }

    fn can_take_snapshot(&self, request: &RaftMessage) -> bool {
        let region_id = request.get_region_id();
        if range_of(request).is_some_and(|range| self.snapshot_waits_for_healing(region_id, &range))
        {
            return false;
        }

        let peer = self.peers.get(&region_id);
        let Some(peer) = peer.filter(|it| it.me().get_id() == request.get_to_peer().get_id())
        else {
            return false;
        };

        if let Some(range) = range_of(request)
            && self.meta.conflicts(region_id, &range)
        {
            let overlapping = self.meta.overlapping(region_id, &range);
            tracing::info!(
                region_id,
                ?overlapping,
                "snapshot rejected, its range is in use"
            );
            return false;
        }

        let bytes = bytes_of(request);
        let all_bytes = bytes.saturating_add(self.admissions.bytes_without(region_id));
        let fits = self.meta.disk_usage() != DiskUsage::AlreadyFull
            && all_bytes <= self.meta.space_until_full();

        // A snapshot may use the reserve only if it replaces much more data.
        let frees_space = || {
            let local = peer
                .is_initialized()
                .then(|| approximate_size(&self.engine, peer.region()));
            (1..=local.unwrap_or(0) / 2).contains(&bytes) && all_bytes <= self.meta.free_space()
        };
        peer.takes_snapshot() && (fits || frees_space())
    }

    fn respond_to_precheck(&mut self, request: &RaftMessage, has_passed: bool) {
        // Without a peer, the leader's request times out.
        let Some(peer) = self.peers.get(&request.get_region_id()) else {
            return;
        };
        let (from, to) = (request.get_to_peer(), request.get_from_peer());
        let kind = ExtraMessageType::MsgSnapGenPrecheckResponse;
        let mut response = extra_message(peer.region(), from, to, kind);
        response
            .mut_extra_msg()
            .set_snap_gen_precheck_passed(has_passed);
        self.output.messages.push(response);
    }
}

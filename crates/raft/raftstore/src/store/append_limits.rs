//! Decides whether a store has the resources for the entries that a leader sends.
//!
//! If not, it drops the `MsgAppend`. The leader notices the gap and probes the follower, with one
//! message for each Raft heartbeat.

use engine_traits::KvEngine;
use kvproto_messages::disk_usage::DiskUsage;
use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;

use super::Store;
use crate::peer::Peer;

/// No further entries are accepted while the log writes in flight have this many bytes.
const UNPERSISTED_BYTES_MAX: u64 = 128 << 20;

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Returns `false` if `message` has entries that the store cannot take now.
    pub(super) fn admits_entries(&mut self, message: &RaftMessage) -> bool {
        let region_id = message.get_region_id();
        let append = message.get_message();
        let bytes: u64 = append
            .entries
            .iter()
            .map(|entry| entry.data.len() as u64)
            .sum();

        // The empty entry of a new leader passes, because it serves no read before its commit.
        if append.get_msg_type() != MessageType::MsgAppend || bytes == 0 {
            return true;
        }

        if self.is_out_of_entry_memory() {
            // The whole store is slow, so a new replica would only add to its work.
            self.stuck_notices.forget(region_id);
            return false;
        }

        if self.interrupts_appends(region_id, bytes) {
            return false;
        }

        // A full disk takes one append at a time.
        if self.meta.is_tight_for(bytes) && self.has_pending_entries(region_id) {
            return false;
        }

        let is_stopped = self
            .peer(region_id)
            .is_some_and(Peer::is_stopped_with_backlog);
        !is_stopped && self.meta.take_space_for_entries(bytes)
    }

    /// Returns `true` for the first large append to a region after the disk has become low on
    /// space. The gap voids all appends that the leader has sent before it knew of that, and it
    /// sends them again only if the quorum needs this follower.
    fn interrupts_appends(&mut self, region_id: u64, bytes: u64) -> bool {
        if self.meta.disk_usage() == DiskUsage::Normal {
            self.interrupted_appends.clear();
            return false;
        }

        self.meta.is_tight_for(bytes) && self.interrupted_appends.insert(region_id)
    }

    fn has_pending_entries(&self, region_id: u64) -> bool {
        self.pipeline.log_bytes > 0
            || self.meta.backlog_bytes() > 0
            || self.peer(region_id).is_some_and(Peer::has_work)
    }

    fn is_out_of_entry_memory(&self) -> bool {
        let budget_left = self.meta.backlog_budget_left();
        let log_bytes = self.pipeline.log_bytes as u64;

        budget_left <= log_bytes || self.meta.share_of(UNPERSISTED_BYTES_MAX) <= log_bytes
    }
}

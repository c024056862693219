//! Decides whether a store has the resources for the entries that a leader sends.
//!
//! If not, it drops the `MsgAppend`. The leader notices the gap and probes the follower, with one
//! message for each Raft heartbeat.

use std::collections::BTreeSet;

use kvproto_messages::disk_usage::DiskUsage;
use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;

use super::Shard;
use crate::peer::Peer;

/// No further entries are accepted while the log writes in flight have this many bytes.
const UNPERSISTED_BYTES_MAX: u64 = 128 << 20;

/// Why a store cannot take entries now.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Shortage {
    /// The store as a whole is behind with writing or applying its entries.
    Memory,
    DiskSpace,
    /// The region has stopped applying, and its backlog must not grow.
    StoppedApply,
}

pub(super) struct AppendLimits {
    shard: Shard,
    /// The regions of which an append was dropped since the disk became low on space.
    interrupted: BTreeSet<u64>,
}

impl AppendLimits {
    pub(super) fn new(shard: &Shard) -> Self {
        AppendLimits {
            shard: shard.clone(),
            interrupted: BTreeSet::new(),
        }
    }

    /// Takes the space for the entries of `message`, if it has any. `peer` is its receiver, and
    /// `unpersisted_bytes` is the size of the shard's log writes in flight.
    pub(super) fn admit(
        &mut self,
        message: &RaftMessage,
        peer: Option<&Peer<impl RaftLog>>,
        unpersisted_bytes: u64,
    ) -> Result<(), Shortage> {
        let append = message.get_message();
        let entry_sizes = append.entries.iter().map(|entry| entry.data.len() as u64);
        let bytes: u64 = entry_sizes.sum();

        // The empty entry of a new leader passes, because it serves no read before its commit.
        if append.get_msg_type() != MessageType::MsgAppend || bytes == 0 {
            return Ok(());
        }

        if self.is_out_of_memory(unpersisted_bytes) {
            return Err(Shortage::Memory);
        }
        if self.interrupts(message.get_region_id(), bytes) {
            return Err(Shortage::DiskSpace);
        }

        // A full disk takes one append at a time.
        let meta = self.shard.meta();
        let has_pending_entries = || {
            unpersisted_bytes > 0 || meta.backlog_bytes() > 0 || peer.is_some_and(Peer::has_work)
        };
        if meta.is_tight_for(bytes) && has_pending_entries() {
            return Err(Shortage::DiskSpace);
        }

        if peer.is_some_and(Peer::is_stopped_with_backlog) {
            return Err(Shortage::StoppedApply);
        }
        if !meta.take_space_for_entries(bytes) {
            return Err(Shortage::DiskSpace);
        }
        Ok(())
    }

    /// Returns `true` for the first large append to a region after the disk has become low on
    /// space. The gap voids all appends that the leader has sent before it knew of that, and it
    /// sends them again only if the quorum needs this follower.
    fn interrupts(&mut self, region_id: u64, bytes: u64) -> bool {
        let meta = self.shard.meta();

        if meta.disk_usage() == DiskUsage::Normal {
            self.interrupted.clear();
            return false;
        }

        meta.is_tight_for(bytes) && self.interrupted.insert(region_id)
    }

    fn is_out_of_memory(&self, unpersisted_bytes: u64) -> bool {
        let meta = self.shard.meta();

        meta.backlog_budget_left() <= unpersisted_bytes
            || meta.share_of(UNPERSISTED_BYTES_MAX) <= unpersisted_bytes
    }
}

#[cfg(test)]
mod tests {
    use kvproto_messages::eraftpb::Entry;
    use test_case::test_case;

    use super::*;
    use crate::store::fixture::{self, Fixture};

    #[test_case(100, UNPERSISTED_BYTES_MAX - 1 => Ok(()); "below the limit")]
    #[test_case(100, UNPERSISTED_BYTES_MAX => Err(Shortage::Memory); "at the limit")]
    #[test_case(0, UNPERSISTED_BYTES_MAX => Ok(()); "empty entry of a new leader")]
    fn log_writes_in_flight_limit_appends(bytes: usize, in_flight: u64) -> Result<(), Shortage> {
        let store = Fixture::with_regions(&[7]);

        let mut entry = Entry::default();
        entry.set_data(vec![0; bytes].into());
        let mut append = fixture::message(7, MessageType::MsgAppend);
        append.mut_message().entries.push(entry);

        AppendLimits::new(&store.shard).admit(&append, store.peers.get(7), in_flight)
    }
}

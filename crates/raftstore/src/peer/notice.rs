//! Notices: messages between peers that concern neither Raft nor store liveness.
//!
//! Like a liveness tag, a notice is one type byte and big-endian numbers in the `extra_ctx` of a
//! `MsgRegionWakeUp`. A store that does not know the type ignores it.

use kvproto::metapb;
use kvproto::raft_serverpb::{ExtraMessageType, RaftMessage};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{Peer, extra_message};

const CORRUPT_DATA: u8 = 40;
const QUARANTINE_GRANTED: u8 = 41;
const CANCEL_MERGE: u8 = 24;
const APPLY_LAG: u8 = 25;
const STUCK: u8 = 26;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// The sender is quarantined and must be replaced.
    Quarantined,
    /// The leader asks for the hash at this index.
    HashRequest(u64),
    /// The sender's hash at this index, if it has one that can be compared.
    Hash(u64, Option<u32>),
    /// The sender's replica overlaps a corrupt SST.
    CorruptData,
    /// The leader's region can do without the receiver, which has reported corrupt data.
    QuarantineGranted,
    /// The leader should cancel the merges into the region that have named the message's epoch.
    CancelMerge,
    /// The sender is slow to apply committed entries, and has this applied index.
    ApplyLag(u64),
    /// The leader has seen no progress of the receiver for long.
    Stuck,
}

impl Notice {
    fn to_bytes(self) -> Vec<u8> {
        match self {
            Notice::Quarantined => vec![16],
            Notice::CancelMerge => vec![CANCEL_MERGE],
            Notice::ApplyLag(index) => [&[APPLY_LAG][..], &index.to_be_bytes()].concat(),
            Notice::Stuck => vec![STUCK],
            Notice::HashRequest(index) => [&[17][..], &index.to_be_bytes()].concat(),
            Notice::Hash(index, hash) => {
                let mut bytes = [&[18][..], &index.to_be_bytes()].concat();
                bytes.extend(hash.into_iter().flat_map(u32::to_be_bytes));
                bytes
            }
            Notice::CorruptData => vec![CORRUPT_DATA],
            Notice::QuarantineGranted => vec![QUARANTINE_GRANTED],
        }
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        let index = || rest.first_chunk().copied().map(u64::from_be_bytes);
        let hash = || {
            rest.get(8..)?
                .first_chunk()
                .copied()
                .map(u32::from_be_bytes)
        };
        match *kind {
            16 => Some(Notice::Quarantined),
            17 => Some(Notice::HashRequest(index()?)),
            18 => Some(Notice::Hash(index()?, hash())),
            CORRUPT_DATA => Some(Notice::CorruptData),
            QUARANTINE_GRANTED => Some(Notice::QuarantineGranted),
            CANCEL_MERGE => Some(Notice::CancelMerge),
            APPLY_LAG => Some(Notice::ApplyLag(index()?)),
            STUCK => Some(Notice::Stuck),
            _ => None,
        }
    }
}

impl<L: RaftLog> Peer<L> {
    pub(super) fn send_notice(&mut self, to: &metapb::Peer, notice: Notice) {
        let kind = ExtraMessageType::MsgRegionWakeUp;
        let mut message = extra_message(self.region(), &self.me, to, kind);
        message.set_extra_ctx(notice.to_bytes());
        self.outbox.push(message);
    }

    pub(crate) fn receive_notice(&mut self, message: &RaftMessage, notice: Notice, now: Instant) {
        let from = message.get_from_peer();
        match notice {
            Notice::Quarantined => self.mark_down(from.get_id()),
            Notice::HashRequest(index) => self.send_hash(from, index),
            Notice::Hash(index, hash) => self.record_hash(from.get_id(), index, hash, now),
            Notice::CorruptData => self.receive_corruption_report(from, now),
            Notice::QuarantineGranted => self.receive_quarantine_grant(from, now),
            Notice::CancelMerge if self.is_leader() => {
                self.cancel_merge(message.get_region_epoch(), now)
            }
            // The sender repeats it when it knows the new leader.
            Notice::CancelMerge => {}
            Notice::ApplyLag(applied) => self.record_apply_lag(from.get_id(), applied),
            // The store handles it, because it may have been unable to create the peer.
            Notice::Stuck => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::LivenessTag;

    #[test]
    fn notices_round_trip_and_are_no_liveness_tags() {
        let notices = [
            Notice::Quarantined,
            Notice::HashRequest(u64::MAX),
            Notice::Hash(7, None),
            Notice::Hash(7, Some(0)),
            Notice::CorruptData,
            Notice::QuarantineGranted,
        ];
        for notice in notices {
            assert_eq!(Notice::from_bytes(&notice.to_bytes()), Some(notice));
            assert_eq!(LivenessTag::from_bytes(&notice.to_bytes()), None);
        }
        assert_eq!(Notice::from_bytes(&[18, 0, 0]), None);
    }
}

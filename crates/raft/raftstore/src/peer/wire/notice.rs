//! Notices: messages between peers that concern neither Raft nor store liveness.
//!
//! A notice is carried in the `extra_ctx` of a `MsgRegionWakeUp`.

use super::{ExtraCtxType, take_number};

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
    pub(in crate::peer) fn to_bytes(self) -> Vec<u8> {
        match self {
            Notice::Quarantined => ExtraCtxType::Quarantined.encode(&[]),
            Notice::HashRequest(index) => ExtraCtxType::HashRequest.encode(&[index]),
            Notice::Hash(index, hash) => {
                let mut bytes = ExtraCtxType::Hash.encode(&[index]);
                bytes.extend(hash.into_iter().flat_map(u32::to_be_bytes));
                bytes
            }
            Notice::CorruptData => ExtraCtxType::CorruptData.encode(&[]),
            Notice::QuarantineGranted => ExtraCtxType::QuarantineGranted.encode(&[]),
            Notice::CancelMerge => ExtraCtxType::CancelMerge.encode(&[]),
            Notice::ApplyLag(index) => ExtraCtxType::ApplyLag.encode(&[index]),
            Notice::Stuck => ExtraCtxType::Stuck.encode(&[]),
        }
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (kind, mut payload) = ExtraCtxType::split(bytes)?;

        match kind {
            ExtraCtxType::Quarantined => Some(Notice::Quarantined),
            ExtraCtxType::HashRequest => Some(Notice::HashRequest(take_number(&mut payload)?)),
            ExtraCtxType::Hash => {
                let index = take_number(&mut payload)?;
                let hash = payload.first_chunk().copied().map(u32::from_be_bytes);
                Some(Notice::Hash(index, hash))
            }
            ExtraCtxType::CorruptData => Some(Notice::CorruptData),
            ExtraCtxType::QuarantineGranted => Some(Notice::QuarantineGranted),
            ExtraCtxType::CancelMerge => Some(Notice::CancelMerge),
            ExtraCtxType::ApplyLag => Some(Notice::ApplyLag(take_number(&mut payload)?)),
            ExtraCtxType::Stuck => Some(Notice::Stuck),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::LivenessTag;

    #[test]
    fn notices_keep_their_format_and_are_no_liveness_tags() {
        let formats: [(Notice, &[u8]); 9] = [
            (Notice::Quarantined, &[16]),
            (Notice::HashRequest(7), &[17, 0, 0, 0, 0, 0, 0, 0, 7]),
            (Notice::Hash(7, None), &[18, 0, 0, 0, 0, 0, 0, 0, 7]),
            (
                Notice::Hash(7, Some(1)),
                &[18, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1],
            ),
            (Notice::CancelMerge, &[24]),
            (Notice::ApplyLag(7), &[25, 0, 0, 0, 0, 0, 0, 0, 7]),
            (Notice::Stuck, &[26]),
            (Notice::CorruptData, &[40]),
            (Notice::QuarantineGranted, &[41]),
        ];

        for (notice, bytes) in formats {
            assert_eq!(notice.to_bytes(), bytes);
            assert_eq!(Notice::from_bytes(bytes), Some(notice));
            assert_eq!(LivenessTag::from_bytes(bytes), None);
        }
        assert_eq!(Notice::from_bytes(&[18, 0, 0]), None);
    }
}

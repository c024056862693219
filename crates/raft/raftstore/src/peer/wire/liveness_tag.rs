//! The tag that peers with store liveness attach to their Raft messages.
//!
//! It is carried in `extra_ctx`. A tag that cannot be decoded is ignored.

use liveness::HeartbeatResponse;

use super::{ExtraCtxType, take_number};

/// The store liveness information on a Raft message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LivenessTag {
    /// From a leader, with its store's incarnation: in this term its lease is based only on
    /// support.
    UsesSupport(u64),
    /// Like `UsesSupport`, and the leader does not yet know which support binds the receiver.
    RequestsBinding(u64),
    /// From a follower: it will not vote for another peer while its store honours this support.
    Bound(HeartbeatResponse),
    /// From a follower that has long had no message from the leader of this term, or was asked to
    /// vote for another peer.
    LeaderProbe(u64),
    /// The response to a probe: the sender is not leader in this term or any earlier one.
    Released(u64),
}

impl LivenessTag {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        match self {
            Self::UsesSupport(incarnation) => ExtraCtxType::UsesSupport.encode(&[incarnation]),
            Self::RequestsBinding(incarnation) => {
                ExtraCtxType::RequestsBinding.encode(&[incarnation])
            }
            Self::Bound(support) => {
                ExtraCtxType::Bound.encode(&[support.incarnation, support.generation])
            }
            Self::LeaderProbe(term) => ExtraCtxType::LeaderProbe.encode(&[term]),
            Self::Released(term) => ExtraCtxType::Released.encode(&[term]),
        }
    }

    /// Returns whether `bytes` is the tag of a leader with a support-based lease.
    pub(crate) fn leader_uses_support(bytes: &[u8]) -> bool {
        let tag = LivenessTag::from_bytes(bytes);

        tag.and_then(LivenessTag::leader_incarnation).is_some()
    }

    /// Returns the incarnation of the sender's store, if the sender declares a support-based lease.
    pub(in crate::peer) fn leader_incarnation(self) -> Option<u64> {
        match self {
            Self::UsesSupport(incarnation) | Self::RequestsBinding(incarnation) => {
                Some(incarnation)
            }
            _ => None,
        }
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (kind, mut payload) = ExtraCtxType::split(bytes)?;
        let first_number = take_number(&mut payload)?;

        match kind {
            ExtraCtxType::UsesSupport => Some(Self::UsesSupport(first_number)),
            ExtraCtxType::RequestsBinding => Some(Self::RequestsBinding(first_number)),
            ExtraCtxType::Bound => Some(Self::Bound(HeartbeatResponse {
                incarnation: first_number,
                generation: take_number(&mut payload)?,
            })),
            ExtraCtxType::LeaderProbe => Some(Self::LeaderProbe(first_number)),
            ExtraCtxType::Released => Some(Self::Released(first_number)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_or_unknown_tags_are_ignored() {
        let support = HeartbeatResponse {
            incarnation: 1 << 60,
            generation: 2,
        };
        let tags = [
            LivenessTag::UsesSupport(3),
            LivenessTag::RequestsBinding(4),
            LivenessTag::Bound(support),
            LivenessTag::LeaderProbe(7),
            LivenessTag::Released(u64::MAX),
        ];
        for tag in tags {
            let mut bytes = tag.to_bytes();
            assert_eq!(LivenessTag::from_bytes(&bytes), Some(tag));
            bytes.push(0);
            assert_eq!(LivenessTag::from_bytes(&bytes), Some(tag));
            bytes.truncate(bytes.len() - 2);
            assert_eq!(LivenessTag::from_bytes(&bytes), None);
        }
        assert_eq!(LivenessTag::from_bytes(&[6, 0, 0, 0, 0, 0, 0, 0, 0]), None);
    }
}

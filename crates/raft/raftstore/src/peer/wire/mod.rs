//! The formats in which a peer talks to other peers and writes its log: the envelope of a message,
//! the payloads beside those of raft-rs, and the commands. Nothing here has state.

pub(super) mod commands;
mod liveness_tag;
mod notice;
mod read_context;

use kvproto_messages::eraftpb::{Message, MessageType};
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::{ExtraMessageType, RaftMessage};

use super::Facts;
pub(crate) use liveness_tag::LivenessTag;
pub(crate) use notice::Notice;
pub(super) use read_context::{ReadContext, ReadId};

/// The first byte of `RaftMessage.extra_ctx`, a field that TiKV neither reads nor writes. Numbers
/// in big-endian order may follow. A store ignores a type that it does not know.
///
/// Stores of different versions exchange these values, so a number is never changed or reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExtraCtxType {
    UsesSupport = 1,
    RequestsBinding = 2,
    Bound = 3,
    LeaderProbe = 4,
    Released = 5,
    Quarantined = 16,
    HashRequest = 17,
    Hash = 18,
    /// On a `MsgWantRollbackMerge` whose sender knows that the merge cannot commit.
    RollbackIsCertain = 19,
    CancelMerge = 24,
    ApplyLag = 25,
    Stuck = 26,
    CorruptData = 40,
    QuarantineGranted = 41,
}

impl ExtraCtxType {
    const ALL: [ExtraCtxType; 14] = [
        Self::UsesSupport,
        Self::RequestsBinding,
        Self::Bound,
        Self::LeaderProbe,
        Self::Released,
        Self::Quarantined,
        Self::HashRequest,
        Self::Hash,
        Self::RollbackIsCertain,
        Self::CancelMerge,
        Self::ApplyLag,
        Self::Stuck,
        Self::CorruptData,
        Self::QuarantineGranted,
    ];

    /// Returns an `extra_ctx` of this type.
    pub(super) fn encode(self, numbers: &[u64]) -> Vec<u8> {
        let numbers = numbers.iter().flat_map(|number| number.to_be_bytes());

        std::iter::once(self as u8).chain(numbers).collect()
    }

    /// Splits an `extra_ctx` into its type and its payload.
    fn split(extra_ctx: &[u8]) -> Option<(ExtraCtxType, &[u8])> {
        let (first_byte, payload) = extra_ctx.split_first()?;
        let mut known = Self::ALL.into_iter();
        let kind = known.find(|kind| *kind as u8 == *first_byte)?;

        Some((kind, payload))
    }
}

/// Removes the first number from the payload of an `extra_ctx`.
fn take_number(payload: &mut &[u8]) -> Option<u64> {
    let (number, rest) = payload.split_first_chunk()?;
    *payload = rest;

    Some(u64::from_be_bytes(*number))
}

/// Returns whether a message can create a peer. Such messages carry the region's range.
pub(crate) fn is_initial(message: &Message) -> bool {
    match message.get_msg_type() {
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => true,
        MessageType::MsgHeartbeat => message.commit == 0,
        _ => false,
    }
}

/// Returns whether only a leader sends this type of message.
pub(crate) fn is_from_leader(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
    )
}

/// Returns whether a vote request results from a leader transfer. The old leader has ended its
/// lease by then.
pub(crate) fn is_transfer_vote(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgRequestVote
        && message.context == raft::CAMPAIGN_TRANSFER
}

/// Adds the metadata that the receiver needs to a message of raft-rs.
pub(super) fn wrap(
    facts: &Facts<'_>,
    to: &metapb::Peer,
    message: Message,
    tag: Option<LivenessTag>,
) -> RaftMessage {
    let mut wrapped = addressed_message(facts.region, facts.me, to);

    if facts.is_initialized() && is_initial(&message) {
        wrapped.set_start_key(facts.region.get_start_key().to_vec());
        wrapped.set_end_key(facts.region.get_end_key().to_vec());
    }
    if let Some(tag) = tag {
        wrapped.set_extra_ctx(tag.to_bytes());
    }

    wrapped.set_message(message);
    wrapped
}

/// Builds a message that is not for raft-rs.
pub(crate) fn extra_message(
    region: &metapb::Region,
    from: &metapb::Peer,
    to: &metapb::Peer,
    kind: ExtraMessageType,
) -> RaftMessage {
    let mut message = addressed_message(region, from, to);
    message.mut_extra_msg().set_field_type(kind);
    message
}

/// Builds an extra message that carries only a tag. A store that does not know tags sees a plain
/// `MsgRegionWakeUp`.
pub(crate) fn tagged_message(
    region: &metapb::Region,
    from: &metapb::Peer,
    to: &metapb::Peer,
    tag: LivenessTag,
) -> RaftMessage {
    let mut message = extra_message(region, from, to, ExtraMessageType::MsgRegionWakeUp);
    message.set_extra_ctx(tag.to_bytes());
    message
}

pub(super) fn notice(facts: &Facts<'_>, to: &metapb::Peer, notice: Notice) -> RaftMessage {
    let kind = ExtraMessageType::MsgRegionWakeUp;

    let mut message = extra_message(facts.region, facts.me, to, kind);
    message.set_extra_ctx(notice.to_bytes());
    message
}

/// Builds the message that tells a peer that it was removed from the region.
pub(super) fn tombstone_message(facts: &Facts<'_>, to: &metapb::Peer) -> RaftMessage {
    let mut message = addressed_message(facts.region, facts.me, to);
    message.set_is_tombstone(true);
    message
}

fn addressed_message(
    region: &metapb::Region,
    from: &metapb::Peer,
    to: &metapb::Peer,
) -> RaftMessage {
    let mut message = RaftMessage::default();
    message.set_region_id(region.get_id());
    message.set_from_peer(from.clone());
    message.set_to_peer(to.clone());
    message.set_region_epoch(region.get_region_epoch().clone());
    message
}

//! Stale peer checks: a peer without a leader asks whether it is still a member.
//!
//! A peer that is removed while its store is down gets no further messages. Its former co-members,
//! including removed ones, have a newer epoch. They respond with a tombstone message, or with the
//! current peers, which the stale peer can ask next. All their stores may be gone, so it asks PD
//! too.
//!
//! A member adds its term history to a tombstone message, so that the stale peer keeps its data if
//! the region has lost writes that it has.

use engine_traits::KvEngine;
use kvproto_messages::metapb::{self, Region};
use kvproto_messages::raft_serverpb::{ExtraMessageType, PeerState, RaftMessage};
use raft_log_engine::RaftLog;

use super::merge::merge_notice;
use crate::epoch::is_older;
use crate::log::Position;
use crate::peer::{Peer, extra_message};
use crate::term_history::TermHistory;
use crate::{Result, members, states};

/// What the epoch of a message says about its receiver and its sender.
pub(super) enum Staleness {
    /// Both are members, as far as either knows.
    None,
    /// The receiver was removed from its region.
    Receiver,
    /// The sender was removed from its region.
    Sender,
    /// It is a tombstone message that the receiver's epoch has overtaken.
    Message,
}

pub(super) fn staleness(peer: &Peer<impl RaftLog>, message: &RaftMessage) -> Staleness {
    let own_epoch = peer.region().get_region_epoch();
    let sender_epoch = message.get_region_epoch();

    if message.get_is_tombstone() {
        return if is_older(own_epoch, sender_epoch) {
            Staleness::Receiver
        } else {
            Staleness::Message
        };
    }

    let sender_store_id = message.get_from_peer().get_store_id();
    let is_member = members::on_store(peer.region(), sender_store_id).is_some();
    if peer.is_initialized() && !is_member && is_older(sender_epoch, own_epoch) {
        return Staleness::Sender;
    }
    Staleness::None
}

/// Returns a peer's `MsgCheckStalePeer` without a recipient.
pub(super) fn check_for_pd<L: RaftLog>(peer: &Peer<L>) -> RaftMessage {
    check_for(peer, &metapb::Peer::default())
}

/// Returns a peer's `MsgCheckStalePeer` for every other peer that it knows.
pub(super) fn checks_for_peers<L: RaftLog>(peer: &Peer<L>) -> Vec<RaftMessage> {
    let others = peer.known_peers();

    others.iter().map(|to| check_for(peer, to)).collect()
}

fn check_for<L: RaftLog>(peer: &Peer<L>, to: &metapb::Peer) -> RaftMessage {
    let kind = ExtraMessageType::MsgCheckStalePeer;

    extra_message(peer.region(), peer.me(), to, kind)
}

/// Compares the sender of `check` with the local peer or, without one, with its tombstone.
pub(super) fn respond_to_check(
    check: &RaftMessage,
    peer: Option<&Peer<impl RaftLog>>,
    engine: &impl KvEngine,
) -> Result<Option<RaftMessage>> {
    if let Some(peer) = peer {
        let region = peer.is_initialized().then(|| peer.region());
        let mut response = region.and_then(|region| stale_peer_response(check, region));

        if let Some(response) = &mut response
            && response.get_is_tombstone()
        {
            attach_history(response, peer, engine);
        }
        return Ok(response);
    }

    let state = states::region_state(engine, check.get_region_id())?;
    let Some(tombstone) = state.filter(|state| state.get_state() == PeerState::Tombstone) else {
        return Ok(None);
    };

    let notice = merge_notice(check, &tombstone);
    Ok(notice.or_else(|| stale_peer_response(check, tombstone.get_region())))
}

/// Adds the term history of `peer` to the tombstone message that it sends.
pub(super) fn attach_history(
    notice: &mut RaftMessage,
    peer: &Peer<impl RaftLog>,
    engine: &impl KvEngine,
) {
    // A fenced peer applies entries that no quorum has committed.
    if peer.is_fenced() {
        return;
    }

    let (index, term) = peer.applied();
    let applied = Position { index, term };

    TermHistory::for_sending(engine, peer.region().get_id(), applied).attach(notice);
}

/// Builds the response to a peer with a stale epoch: a tombstone message, or the current peers.
pub(crate) fn stale_peer_response(check: &RaftMessage, region: &Region) -> Option<RaftMessage> {
    if !is_older(check.get_region_epoch(), region.get_region_epoch()) {
        return None;
    }

    let mut response = tombstone_message(check, region);
    if members::by_id(region, check.get_from_peer().get_id()).is_some() {
        response.set_is_tombstone(false);

        let extra = response.mut_extra_msg();
        extra.set_field_type(ExtraMessageType::MsgCheckStalePeerResponse);
        extra.set_check_peers(region.get_peers().into());
    }
    Some(response)
}

/// Builds the tombstone message that notifies the sender of its removal from the region.
pub(super) fn tombstone_message(message: &RaftMessage, region: &Region) -> RaftMessage {
    let mut notice = RaftMessage::default();
    notice.set_region_id(region.get_id());
    notice.set_from_peer(message.get_to_peer().clone());
    notice.set_to_peer(message.get_from_peer().clone());
    notice.set_region_epoch(region.get_region_epoch().clone());
    notice.set_is_tombstone(true);
    notice
}

//! Decides what a Raft message means for a region that has no peer on this store.
//!
//! A peer id is never reused, and the tombstone of a removed peer records the id up to which all
//! messages are stale. A message for a higher id may create a peer.

use engine_traits::KvEngine;
use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::{PeerState, RaftMessage, RegionLocalState};
use raft_log_engine::RaftLog;
use txn_types::KeyRange;

use super::merge::merge_notice;
use super::stale_peer::stale_peer_response;
use crate::epoch::is_older;
use crate::peer::{Peer, StoreContext, is_initial};
use crate::{Error, Result, StoreMeta, members, old_copy, states};

/// What the store does with such a message.
pub(super) enum Reaction<L: RaftLog> {
    /// Drops it, and sends the response if there is one.
    Drop(Option<Box<RaftMessage>>),
    /// Keeps it for the peer that a split is about to create. Dropping it would cost the new region
    /// an election timeout.
    Keep,
    /// Keeps it, and tells the local regions in this range that a leader claims their keys.
    KeepAndNotify(KeyRange),
    /// Adds this peer, and delivers the message to it.
    Create(Box<Peer<L>>),
}

pub(super) fn react<L: RaftLog>(
    message: &RaftMessage,
    context: &StoreContext<L>,
    engine: &impl KvEngine,
    meta: &StoreMeta,
) -> Result<Reaction<L>> {
    let region_id = message.get_region_id();
    let is_initial = is_initial(message.get_message());
    let is_heartbeat = message.get_message().get_msg_type() == MessageType::MsgHeartbeat;

    if message.get_is_tombstone() {
        return Ok(Reaction::Drop(None));
    }
    if meta.is_reserved(region_id) {
        return Ok(if is_initial {
            Reaction::Keep
        } else {
            Reaction::Drop(None)
        });
    }

    let state = states::region_state(engine, region_id)?;
    if let Some(refusal) = refuse_former_peer(message, state.as_ref(), context.store_id) {
        return Ok(refusal);
    }

    if !is_initial {
        if !is_heartbeat {
            return Ok(Reaction::Drop(None));
        }

        // Only a follower that has acknowledged entries gets a commit index in a heartbeat.
        let what = "it has acknowledged entries, but the store has no state of it";
        return create_stand_in(message, context, what.to_owned());
    }

    let me = message.get_to_peer();
    if old_copy::is_distrusted(engine, me.get_id())? {
        return create_stand_in(message, context, old_copy::DISTRUSTED.to_owned());
    }

    // Most likely the region was split from the overlapping one, and the split is not applied here
    // yet.
    let range = KeyRange::new(message.get_start_key(), message.get_end_key());
    if meta.conflicts(region_id, &range) {
        return Ok(if is_heartbeat {
            Reaction::KeepAndNotify(range)
        } else {
            Reaction::Keep
        });
    }

    let epoch = message.get_region_epoch().clone();
    match Peer::uninitialized(context.clone(), region_id, me.clone(), epoch) {
        Err(Error::Corrupt { what, .. }) => create_stand_in(message, context, what),
        created => Ok(Reaction::Create(Box::new(created?))),
    }
}

/// Returns `None` if the store has no `state` that makes the receiver of `message` a former peer.
fn refuse_former_peer<L: RaftLog>(
    message: &RaftMessage,
    state: Option<&RegionLocalState>,
    store_id: u64,
) -> Option<Reaction<L>> {
    let respond = |response: Option<RaftMessage>| Some(Reaction::Drop(response.map(Box::new)));
    let receiver_id = message.get_to_peer().get_id();

    let Some(state) = state else {
        let has_ids = message.get_region_id() != 0 && receiver_id != 0;
        return if has_ids { None } else { respond(None) };
    };
    if state.get_state() != PeerState::Tombstone {
        return respond(None);
    }

    let region = state.get_region();
    if state.has_merge_state() {
        let notice = merge_notice(message, state);
        return respond(notice.or_else(|| stale_peer_response(message, region)));
    }

    let last_peer_id = members::on_store(region, store_id).map_or(0, metapb::Peer::get_id);
    if receiver_id <= last_peer_id {
        return respond(None);
    }

    // The sender has not learned of the removal. A vote for it would come from a peer that does not
    // exist.
    if is_older(message.get_region_epoch(), region.get_region_epoch()) {
        return respond(stale_peer_response(message, region));
    }
    None
}

fn create_stand_in<L: RaftLog>(
    message: &RaftMessage,
    context: &StoreContext<L>,
    what: String,
) -> Result<Reaction<L>> {
    let mut state = RegionLocalState::default();
    let region = state.mut_region();
    region.set_id(message.get_region_id());
    region.set_region_epoch(message.get_region_epoch().clone());

    let stand_in = Peer::stand_in(context.clone(), state, message.get_to_peer().clone(), what)?;
    Ok(Reaction::Create(Box::new(stand_in)))
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::store::fixture::{self, Fixture};

    fn reaction_of(store: &Fixture, message: &RaftMessage) -> &'static str {
        match react(message, &store.context, &store.engine, store.shard.meta()).unwrap() {
            Reaction::Drop(_) => "drop",
            Reaction::Keep => "keep",
            Reaction::KeepAndNotify(_) => "keep and notify",
            Reaction::Create(peer) if peer.is_quarantined() => "stand-in",
            Reaction::Create(_) => "create",
        }
    }

    #[test_case(MessageType::MsgRequestVote, 0 => "create")]
    #[test_case(MessageType::MsgHeartbeat, 0 => "create")]
    #[test_case(MessageType::MsgHeartbeat, 9 => "stand-in")]
    #[test_case(MessageType::MsgAppend, 9 => "drop")]
    fn message_for_a_free_range(kind: MessageType, commit: u64) -> &'static str {
        let mut message = fixture::message(7, kind);
        message.mut_message().commit = commit;

        reaction_of(&Fixture::new(), &message)
    }

    #[test_case(MessageType::MsgRequestVote => "keep")]
    #[test_case(MessageType::MsgHeartbeat => "keep and notify")]
    fn message_for_the_range_of_another_region(kind: MessageType) -> &'static str {
        // A message without keys stands for all keys.
        reaction_of(&Fixture::with_regions(&[8]), &fixture::message(7, kind))
    }
}

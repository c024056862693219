//! Routes messages from other stores to peers, and creates or destroys peers as the messages
//! require.
//!
//! A peer id is never reused. So a message for a higher id than the local peer's means that this
//! peer was removed and another one added. The tombstone of a removed peer records the id up to
//! which all messages are stale.

use engine_traits::KvEngine;
use fail::fail_point;
use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::metapb::{Peer as PeerMeta, Region};
use kvproto_messages::raft_serverpb::{PeerState, RaftMessage, RegionLocalState};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use super::merge::merge_notice;
use super::stale_peer::stale_peer_response;
use crate::epoch::is_older;
use crate::meta::KeyRange;
use crate::peer::{LivenessTag, Peer, is_from_leader, is_initial, is_transfer_vote};
use crate::{Error, Result, SnapshotFiles, members, old_copy, states};

/// Maximum number of initial messages that are kept for regions which a pending split will create.
const MAX_INITIAL_MESSAGES: usize = 10_000;

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Handles a message from another store.
    pub fn receive(&mut self, message: RaftMessage, now: Instant) -> Result<()> {
        if message.get_to_peer().get_store_id() != self.context.store_id {
            return Ok(());
        }
        let from = message.get_from_peer().get_store_id();
        self.meta.record_disk_usage(from, message.get_disk_usage());
        if message.has_merge_target() {
            self.receive_merge_notice(&message);
            return Ok(());
        }
        if message.has_extra_msg() {
            return self.receive_extra_message(&message, now);
        }
        let kind = message.get_message().get_msg_type();
        let votes = matches!(
            kind,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if votes && !self.may_vote(now) && !is_transfer_vote(message.get_message()) {
            return Ok(());
        }
        if is_from_leader(message.get_message())
            && !LivenessTag::leader_uses_support(message.get_extra_ctx())
            && !self.allow_timed_guard(now)?
        {
            // The disk is full. The leader will resend the message.
            return Ok(());
        }
        let region_id = message.get_region_id();
        if self.peer(region_id).is_some_and(Peer::is_restoring) || !self.admits_entries(&message) {
            // The sender will retry.
            return Ok(());
        }
        let to = message.get_to_peer().get_id();
        match self.peers.get(&region_id).map(|peer| peer.me().get_id()) {
            Some(here) if to < here => return Ok(()),
            Some(here) if to > here => {
                self.destroy_stale_peer(region_id)?;
                if self.peers.contains_key(&region_id) {
                    // The sender will retry.
                    return Ok(());
                }
            }
            Some(_) => {
                self.deliver(message);
                return Ok(());
            }
            None => {}
        }
        if !message.get_is_tombstone()
            && let Some(peer) = self.peer_for(&message)?
        {
            self.add(region_id, peer);
            self.deliver(message);
        }
        Ok(())
    }

    /// Handles a snapshot from another store: the message and its files. Returns `false` if it was
    /// not accepted; the sender may then retry.
    pub fn receive_snapshot(
        &mut self,
        message: RaftMessage,
        files: SnapshotFiles,
        now: Instant,
    ) -> Result<bool> {
        let region_id = message.get_region_id();
        let snapshot = message.get_message().get_snapshot();
        let Ok(data) = crate::snapshot::describe(region_id, snapshot) else {
            return Ok(false);
        };
        if self.snapshot_waits_for_healing(region_id, &KeyRange::of(data.get_region())) {
            return Ok(false);
        }

        let to = message.get_to_peer().get_id();
        let peer = self.peers.get_mut(&region_id);
        let Some(peer) = peer.filter(|peer| peer.me().get_id() == to && peer.takes_snapshot())
        else {
            return Ok(false);
        };
        let range = KeyRange::of(data.get_region());
        if !self.meta.try_claim(region_id, range.clone()) {
            // A split or merge of an overlapping region is not applied here yet.
            let overlapping = self.meta.overlapping(region_id, &range);
            tracing::info!(
                region_id,
                ?overlapping,
                "snapshot rejected, its range is in use"
            );
            self.notify_overlapped(&message, &range, true);
            return Ok(false);
        }
        self.lifecycle.claimed_for_snapshot.insert(region_id);
        self.awake.insert(region_id);
        if let Err(error) = peer.expect_snapshot(snapshot, files) {
            tracing::warn!(region_id, error = %error, "snapshot rejected");
            return Ok(false);
        }
        self.receive(message, now)?;
        Ok(true)
    }

    /// Returns whether every lease that this store may have acknowledged before its restart has
    /// expired.
    pub(super) fn may_vote(&self, now: Instant) -> bool {
        fail_point!("raftstore_votes_after_start", |_| true);
        now >= self.failover.votes_from
    }

    fn deliver(&mut self, message: RaftMessage) {
        let region_id = message.get_region_id();
        let store_id = message.get_from_peer().get_store_id();
        let Some(peer) = self.peers.get(&region_id) else {
            return;
        };
        let region = peer.region();
        let theirs = message.get_region_epoch();
        if message.get_is_tombstone() {
            if is_older(region.get_region_epoch(), theirs) {
                self.lifecycle.stale_peers.insert(region_id);
            }
            return;
        }
        let knows_it = members::on_store(region, store_id).is_some();
        if peer.is_initialized() && !knows_it && is_older(theirs, region.get_region_epoch()) {
            let notice = tombstone_message(&message, region);
            self.output.messages.push(notice);
            return;
        }
        if let Some(peer) = self.wake(region_id) {
            peer.step(message);
        }
    }

    /// Returns the peer that a message for an unknown region creates, if any.
    fn peer_for(&mut self, message: &RaftMessage) -> Result<Option<Peer<L>>> {
        let region_id = message.get_region_id();
        let range = KeyRange::new(message.get_start_key(), message.get_end_key());
        let is_initial = is_initial(message.get_message());
        if self.meta.is_reserved(region_id) {
            if is_initial {
                self.keep_initial_message(message);
            }
            return Ok(None);
        }
        let is_heartbeat = message.get_message().get_msg_type() == MessageType::MsgHeartbeat;
        if !self.is_for_new_peer(message)? {
            return Ok(None);
        }
        let (context, me) = (self.context.clone(), message.get_to_peer().clone());
        let epoch = message.get_region_epoch().clone();
        let what = if !is_initial {
            // Only a follower that has acknowledged entries gets a commit index in a heartbeat.
            match is_heartbeat {
                true => "it has acknowledged entries, but the store has no state of it".to_owned(),
                false => return Ok(None),
            }
        } else if old_copy::is_distrusted(&self.engine, me.get_id())? {
            old_copy::DISTRUSTED.to_owned()
        } else if self.meta.conflicts(region_id, &range) {
            // Most likely the region was split from the overlapping one, and the split is not
            // applied here yet. Dropping the message would cost the new region an election timeout.
            self.keep_initial_message(message);
            if is_heartbeat {
                self.notify_overlapped(message, &range, false);
            }
            return Ok(None);
        } else {
            match Peer::uninitialized(context.clone(), region_id, me.clone(), epoch.clone()) {
                Err(Error::Corrupt { what, .. }) => what,
                created => return created.map(Some),
            }
        };
        let mut state = RegionLocalState::default();
        state.mut_region().set_id(region_id);
        state.mut_region().set_region_epoch(epoch);
        Peer::stand_in(context, state, me, what).map(Some)
    }

    /// Returns whether the store has no state that makes the receiver of `message` a former peer.
    fn is_for_new_peer(&mut self, message: &RaftMessage) -> Result<bool> {
        let (region_id, to) = (message.get_region_id(), message.get_to_peer().get_id());
        let Some(state) = states::region_state(&self.engine, region_id)? else {
            return Ok(region_id != 0 && to != 0);
        };
        let region = state.get_region();
        if state.get_state() == PeerState::Tombstone && state.has_merge_state() {
            let notice = merge_notice(message, &state);
            let response = notice.or_else(|| stale_peer_response(message, region));
            self.output.messages.extend(response);
            return Ok(false);
        }
        let last = members::on_store(region, self.context.store_id).map_or(0, PeerMeta::get_id);
        if state.get_state() != PeerState::Tombstone || to <= last {
            return Ok(false);
        }
        // The sender has not learned of the removal. A vote for it would come from a peer that does
        // not exist.
        let is_stale = is_older(message.get_region_epoch(), region.get_region_epoch());
        if is_stale {
            let response = stale_peer_response(message, region);
            self.output.messages.extend(response);
        }
        Ok(!is_stale)
    }

    fn keep_initial_message(&mut self, message: &RaftMessage) {
        let kept = &mut self.lifecycle.initial_messages;
        if kept.len() < MAX_INITIAL_MESSAGES {
            kept.insert(message.get_region_id(), message.clone());
        }
    }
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

//! Stale peer checks: a peer without a leader asks whether it is still a member.
//!
//! A peer that is removed while its store is down gets no further messages. Its former co-members,
//! including removed ones, have a newer epoch. They respond with a tombstone message, or with the
//! current peers, which the stale peer can ask next. All their stores may be gone, so it asks PD
//! too.

use kvproto_messages::metapb::{self, Region};
use kvproto_messages::raft_serverpb::{ExtraMessageType, PeerState, RaftMessage};
use raft_log_engine::RaftLog;
use runtime::Instant;

use engine_traits::KvEngine;

use super::Store;
use super::incoming::tombstone_message;
use super::merge::merge_notice;
use crate::epoch::is_older;
use crate::peer::{Notice, Peer, extra_message};
use crate::{Result, members, states};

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

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Handles an extra message, which is not for raft-rs.
    pub(super) fn receive_extra_message(
        &mut self,
        message: &RaftMessage,
        now: Instant,
    ) -> Result<()> {
        self.receive_tag(message, now);
        let (region_id, from) = (message.get_region_id(), message.get_from_peer());

        let notice = Notice::from_bytes(message.get_extra_ctx());
        if notice == Some(Notice::Stuck) {
            self.receive_stuck_notice(message);
        }
        if let Some(notice) = notice
            && let Some(peer) = self.wake_receiver(message)
        {
            peer.receive_notice(message, notice, now);
        }
        match message.get_extra_msg().get_field_type() {
            // A peer that tries to wake up its leader has none.
            ExtraMessageType::MsgCheckStalePeer | ExtraMessageType::MsgRegionWakeUp => {
                let response = self.respond_to_stale_check(message)?;
                self.output.messages.extend(response);
            }
            ExtraMessageType::MsgWantRollbackMerge => {
                if let Some(peer) = self.wake_receiver(message) {
                    peer.receive_rollback_request(message, now);
                }
            }
            ExtraMessageType::MsgCheckStalePeerResponse => {
                let peer = self.peers.get_mut(&region_id);
                if let Some(peer) = peer.filter(|peer| peer.me() == message.get_to_peer()) {
                    peer.cache_peers(message.get_extra_msg().get_check_peers());
                }
            }
            ExtraMessageType::MsgSnapGenPrecheckRequest => self.receive_precheck(message),
            ExtraMessageType::MsgSnapGenPrecheckResponse => {
                let has_passed = message.get_extra_msg().get_snap_gen_precheck_passed();
                if let Some(peer) = self.wake_receiver(message) {
                    peer.precheck_responded(from.get_id(), has_passed);
                }
            }
            // The other types belong to features that this store lacks, and need no response.
            _ => {}
        }
        Ok(())
    }

    /// Returns the peer to which a message is addressed, and schedules it for the next round.
    pub(super) fn wake_receiver(&mut self, message: &RaftMessage) -> Option<&mut Peer<L>> {
        let peer = self.wake(message.get_region_id());
        peer.filter(|peer| peer.me().get_id() == message.get_to_peer().get_id())
    }

    /// Compares the sender with the local peer or its tombstone.
    fn respond_to_stale_check(&self, check: &RaftMessage) -> Result<Option<RaftMessage>> {
        if let Some(peer) = self.peers.get(&check.get_region_id()) {
            let region = peer.is_initialized().then(|| peer.region());
            return Ok(region.and_then(|region| stale_peer_response(check, region)));
        }
        let state = states::region_state(&self.engine, check.get_region_id())?;
        let state = state.filter(|state| state.get_state() == PeerState::Tombstone);
        Ok(state.and_then(|state| {
            merge_notice(check, &state).or_else(|| stale_peer_response(check, state.get_region()))
        }))
    }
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

//! Passes messages from other stores to peers, and creates or destroys peers as they require.
//!
//! A peer id is never reused. So a message for a higher id than the local peer's means that this
//! peer was removed and another one added. The sender of a message that is dropped repeats it.

use std::cmp::Ordering;

use engine_traits::KvEngine;
use kvproto_messages::raft_serverpb::{ExtraMessageType, RaftMessage};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::Result;
use crate::peer::{Notice, Peer};
use crate::store::append_limits::Shortage;
use crate::store::merge::Need;
use crate::store::stale_peer::{self, Staleness};
use crate::store::unknown_region::{self, Reaction};
use crate::term_history::TermHistory;

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Handles a message from another store.
    pub fn receive(&mut self, message: RaftMessage, now: Instant) -> Result<()> {
        if message.get_to_peer().get_store_id() != self.context.store_id {
            return Ok(());
        }

        let sender_store_id = message.get_from_peer().get_store_id();
        self.meta()
            .record_disk_usage(sender_store_id, message.get_disk_usage());

        if message.has_merge_target() {
            if let Some(peer) = self.peers.wake_receiver(&message) {
                peer.set_merged_into(message.get_merge_target().clone());
            }
        } else if message.has_extra_msg() {
            self.receive_extra_message(&message, now)?;
        } else if self.vote_delay.admits(&message, &self.engine, now)? && self.can_take(&message) {
            self.route(message)?;
        }
        Ok(())
    }

    /// Returns whether the receiver of a Raft message, and the store, can take it now.
    fn can_take(&mut self, message: &RaftMessage) -> bool {
        let region_id = message.get_region_id();
        let peer = self.peers.replica(region_id);
        if peer.is_some_and(Peer::is_restoring) {
            return false;
        }

        let admitted = self
            .append_limits
            .admit(message, peer, self.pipeline.log_bytes());
        if admitted == Err(Shortage::Memory) {
            // The whole store is slow, so a new replica would only add to its work.
            self.stuck_notices.forget(region_id);
        }
        admitted.is_ok()
    }

    fn route(&mut self, message: RaftMessage) -> Result<()> {
        let region_id = message.get_region_id();

        if let Some(peer) = self.peers.get(region_id) {
            match message.get_to_peer().get_id().cmp(&peer.me().get_id()) {
                Ordering::Less => {}
                Ordering::Equal => self.deliver(message),
                Ordering::Greater => {
                    self.destroy_stale_peer(region_id)?;

                    if self.peers.get(region_id).is_none() {
                        return self.route(message);
                    }
                }
            }
            return Ok(());
        }

        match unknown_region::react(&message, &self.context, &self.engine, self.meta())? {
            Reaction::Drop(response) => self.output.messages.extend(response.map(|boxed| *boxed)),
            Reaction::Keep => self.new_peers.keep_initial_message(message),
            Reaction::KeepAndNotify(range) => {
                self.merges
                    .notify_overlapped(&message, &range, Need::NewPeer);
                self.new_peers.keep_initial_message(message);
            }
            Reaction::Create(peer) => {
                self.add(peer);
                self.deliver(message);
            }
        }
        Ok(())
    }

    fn deliver(&mut self, message: RaftMessage) {
        let region_id = message.get_region_id();
        let peer = self
            .peers
            .get(region_id)
            .expect("the message has a receiver");

        match stale_peer::staleness(peer, &message) {
            Staleness::None => {
                if let Some(peer) = self.peers.wake(region_id) {
                    peer.step(message);
                }
            }
            Staleness::Receiver => {
                let history = TermHistory::of(&message);

                if let Some(index) = peer.commit_missing_from(&history)
                    && let Some(peer) = self.peers.wake(region_id)
                {
                    peer.quarantine_for_lost_writes(index);
                } else {
                    self.removals.mark_stale(region_id);
                }
            }
            Staleness::Sender => {
                let mut notice = stale_peer::tombstone_message(&message, peer.region());
                stale_peer::attach_history(&mut notice, peer, &self.engine);
                self.output.messages.push(notice);
            }
            Staleness::Message => {}
        }
    }

    /// Handles an extra message, which is not for raft-rs.
    fn receive_extra_message(&mut self, message: &RaftMessage, now: Instant) -> Result<()> {
        let response = self.failover.receive_tag(message, &mut self.peers, now);
        self.output.messages.extend(response);

        if let Some(notice) = Notice::from_bytes(message.get_extra_ctx()) {
            if notice == Notice::Stuck {
                self.stuck_notices.receive(message, &self.peers, self.ticks);
            }
            if let Some(peer) = self.peers.wake_receiver(message) {
                peer.receive_notice(message, notice, now);
            }
        }

        let region_id = message.get_region_id();
        let extra = message.get_extra_msg();
        match extra.get_field_type() {
            // A peer that tries to wake up its leader has none.
            ExtraMessageType::MsgCheckStalePeer | ExtraMessageType::MsgRegionWakeUp => {
                let peer = self.peers.get(region_id);
                let response = stale_peer::respond_to_check(message, peer, &self.engine)?;
                self.output.messages.extend(response);
            }
            ExtraMessageType::MsgCheckStalePeerResponse => {
                let peer = self.peers.get_mut(region_id);
                if let Some(peer) = peer.filter(|peer| peer.me() == message.get_to_peer()) {
                    peer.cache_peers(extra.get_check_peers());
                }
            }
            ExtraMessageType::MsgWantRollbackMerge => {
                if let Some(peer) = self.peers.wake_receiver(message) {
                    peer.receive_rollback_request(message, now);
                }
            }
            ExtraMessageType::MsgSnapGenPrecheckRequest => self.receive_precheck(message),
            ExtraMessageType::MsgSnapGenPrecheckResponse => {
                if let Some(peer) = self.peers.wake_receiver(message) {
                    let follower_id = message.get_from_peer().get_id();
                    peer.precheck_responded(follower_id, extra.get_snap_gen_precheck_passed());
                }
            }
            // The other types belong to features that this store lacks, and need no response.
            _ => {}
        }
        Ok(())
    }
}

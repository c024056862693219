//! Messages of other stores: for whom they are, and replicas that they create or end.
//!
//! A peer's id is never used again. So a message for a higher id than the one that is here says that this one was
//! removed and another added; and what the store remembers of a removed replica says up to which id all messages are
//! late.

use engine_traits::{KvEngine, WriteOptions};
use fail::fail_point;
use kvproto::eraftpb::MessageType;
use kvproto::metapb::{Peer as PeerMeta, Region};
use kvproto::raft_serverpb::{PeerState, RaftMessage, RegionLocalState};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use super::lost::answer;
use crate::epoch::is_older;
use crate::peer::{Note, Peer, is_initial, is_of_leader, was_told_to_lead};
use crate::{Result, SnapshotFiles, members, states};

/// First messages that are kept for regions which a split will bring.
const MAX_EARLY: usize = 10_000;

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Takes a message of another store.
    pub fn receive(&mut self, message: RaftMessage, now: Instant) -> Result<()> {
        if message.get_to_peer().get_store_id() != self.context.store_id {
            return Ok(());
        }
        if message.has_extra_msg() {
            return self.receive_question(&message, now);
        }
        let kind = message.get_message().get_msg_type();
        let votes = matches!(
            kind,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if votes && !self.may_vote(now) && !was_told_to_lead(message.get_message()) {
            return Ok(());
        }
        if is_of_leader(message.get_message())
            && !Note::is_of_resting_leader(message.get_extra_ctx())
            && !self.may_promise_long(now)?
        {
            // There is no room on the disk. It comes again.
            return Ok(());
        }
        let region_id = message.get_region_id();
        if self.peer(region_id).is_some_and(Peer::is_restoring) {
            // It comes again when the region can do something with it.
            return Ok(());
        }
        let to = message.get_to_peer().get_id();
        match self.peers.get(&region_id).map(|peer| peer.me().get_id()) {
            Some(here) if to < here => return Ok(()),
            Some(here) if to > here => {
                if self.peer(region_id).is_some_and(Peer::is_away) {
                    // Its data must not come back after it. The message will.
                    self.buried.insert(region_id);
                    return Ok(());
                }
                self.bury(region_id)?;
            }
            Some(_) => {
                self.deliver(message);
                return Ok(());
            }
            None => {}
        }
        if !message.get_is_tombstone() && self.may_create(&message)? {
            let me = message.get_to_peer().clone();
            let epoch = message.get_region_epoch().clone();
            let peer = Peer::awaiting(self.context.clone(), region_id, me, epoch)?;
            self.add(region_id, peer);
            self.deliver(message);
        }
        Ok(())
    }

    /// Takes a snapshot of another store: the message, and the data that belong to it. False if it was of no use; then
    /// the sender may try again.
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
        if self.overlapped(region_id, data.get_region()).is_some() {
            // A split or a merge of that region has not come here yet.
            return Ok(false);
        }
        let to = message.get_to_peer().get_id();
        let peer = self.peers.get_mut(&region_id);
        let Some(peer) = peer.filter(|peer| peer.me().get_id() == to && peer.takes_snapshot())
        else {
            return Ok(false);
        };
        if let Err(error) = peer.expect_snapshot(snapshot, files) {
            tracing::warn!(region_id, error = %error, "snapshot refused");
            return Ok(false);
        }
        self.receive(message, now)?;
        Ok(true)
    }

    /// Whether it has forgotten nobody who may still have a lease.
    pub(super) fn may_vote(&self, now: Instant) -> bool {
        fail_point!("raftstore_votes_after_start", |_| true);
        now >= self.votes_from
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
                self.buried.insert(region_id);
            }
            return;
        }
        let knows_it = members::on_store(region, store_id).is_some();
        if peer.is_initialized() && !knows_it && is_older(theirs, region.get_region_epoch()) {
            let notice = removal_notice(&message, region);
            self.output.messages.push(notice);
            return;
        }
        if let Some(peer) = self.wake(region_id) {
            peer.step(message);
        }
    }

    /// Whether a message for a region that is not here may bring it.
    fn may_create(&mut self, message: &RaftMessage) -> Result<bool> {
        let region_id = message.get_region_id();
        if let Some(state) = states::region_state(&self.engine, region_id)? {
            let region = state.get_region();
            let last = members::on_store(region, self.context.store_id).map_or(0, PeerMeta::get_id);
            if state.get_state() != PeerState::Tombstone || message.get_to_peer().get_id() <= last {
                return Ok(false);
            }
            // The sender has not heard of the removal. A vote for it would come from nobody.
            if is_older(message.get_region_epoch(), region.get_region_epoch()) {
                self.output.messages.extend(answer(message, region));
                return Ok(false);
            }
        }
        if !is_initial(message.get_message()) {
            return Ok(false);
        }
        let mut range = Region::default();
        range.set_start_key(message.get_start_key().to_vec());
        range.set_end_key(message.get_end_key().to_vec());
        if self.overlapped(region_id, &range).is_some() {
            // Most likely it was cut off from that one, and the split has not come here yet. Answering late would cost
            // the new region a whole election.
            if self.early.len() < MAX_EARLY {
                self.early.insert(region_id, message.clone());
            }
            return Ok(false);
        }
        Ok(true)
    }

    /// A region that has keys of this range here, or is about to have them, other than the region itself.
    fn overlapped(&self, region_id: u64, range: &Region) -> Option<&Region> {
        fail_point!("raftstore_overlap_unnoticed", |_| None);
        let (start, end) = (range.get_start_key(), range.get_end_key());
        let peers = self.peers.values();
        let mut regions = peers.flat_map(|peer| [Some(peer.region()), peer.incoming_region()]);
        let mut regions = regions.by_ref().flatten();
        regions.find(|other| {
            other.get_id() != region_id
                && !other.get_peers().is_empty()
                && (end.is_empty() || other.get_start_key() < end)
                && (other.get_end_key().is_empty() || start < other.get_end_key())
        })
    }

    /// Removes a replica that was removed from its region without having heard of it.
    pub(super) fn bury(&mut self, region_id: u64) -> Result<()> {
        let Some(peer) = self.peers.get(&region_id) else {
            return Ok(());
        };
        let mut state = RegionLocalState::default();
        state.set_state(PeerState::Tombstone);
        state.set_region(peer.region().clone());
        if !peer.is_initialized() {
            // Or nothing would tell up to which id its messages are late.
            state.mut_region().mut_peers().push(peer.me().clone());
            // Those are not the region's members, and nobody may be told so.
            state.mut_region().clear_region_epoch();
        }
        let mut batch = self.engine.write_batch();
        states::put_region_state(&mut batch, &state)?;
        states::delete_apply_state(&mut batch, region_id);
        self.engine.write(batch, &WriteOptions::default())?;
        self.forget(region_id)
    }
}

/// Tells the sender that it is no member of the region any more.
pub(super) fn removal_notice(message: &RaftMessage, region: &Region) -> RaftMessage {
    let mut notice = RaftMessage::default();
    notice.set_region_id(region.get_id());
    notice.set_from_peer(message.get_to_peer().clone());
    notice.set_to_peer(message.get_from_peer().clone());
    notice.set_region_epoch(region.get_region_epoch().clone());
    notice.set_is_tombstone(true);
    notice
}

//! Messages of other peers, and what is wrong with some of them.
//!
//! The Raft library trusts its peers and stops the process when they contradict what it knows. A message can come from
//! a store that has lost its disk, from another program, or from a fault: what the library could not bear is dropped
//! here, and told.

use kvproto::eraftpb::{Message, MessageType};
use kvproto::metapb;
use kvproto::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;

use super::Peer;
use super::notes::Note;

/// Nobody lives to see so many elections.
const MAX_TERM: u64 = 1 << 56;

/// The messages by which a replica can be created: they tell the region's range.
pub(crate) fn is_initial(message: &Message) -> bool {
    match message.get_msg_type() {
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => true,
        MessageType::MsgHeartbeat => message.commit == 0,
        _ => false,
    }
}

/// Only a leader sends it.
pub(crate) fn is_of_leader(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
    )
}

impl<L: RaftLog> Peer<L> {
    /// Takes a message of another peer. The store has made sure that it is meant for this one.
    pub fn step(&mut self, mut message: RaftMessage) {
        if self.corrupt || self.is_restoring() {
            return;
        }
        let from = message.take_from_peer();
        let note = Note::from_bytes(message.get_extra_ctx());
        let message = message.take_message();
        if let Err(what) = self.check_message(&message) {
            if is_of_leader(&message) && message.term < self.term() {
                // What a former leader has sent into a cut arrives afterwards, and need not fit the log any more.
                return;
            }
            tracing::warn!(
                region_id = self.region().get_id(),
                peer_id = self.me.get_id(),
                from = from.get_id(),
                kind = ?message.get_msg_type(),
                error = what,
                "raft message dropped"
            );
            return;
        }
        if crate::members::by_id(self.region(), from.get_id()).is_none() {
            self.correspondents.insert(from.get_id(), from.clone());
        }
        if self.is_leader() {
            self.has_returned |= self.is_silent(message.from);
            self.silence.insert(message.from, 0);
        }
        if is_of_leader(&message) {
            self.leaderless = 0;
        }
        if message.get_msg_type() == MessageType::MsgTransferLeader {
            // The library would take it for a request to lead.
            self.answer_offer(&message);
            return;
        }
        if self.breaks_allegiance(&message) {
            return;
        }
        if let Some(Note::Bound(promise)) = note
            && self.is_leader()
            && message.term == self.term()
        {
            self.heed_bond(&from, promise);
        }
        let leader = is_of_leader(&message).then_some((message.from, message.term));
        // An error says that the message is of no use: from a peer that is none of ours, or too late.
        let _ = self.raft.step(message);
        if leader == Some((self.raft.raft.leader_id, self.term())) {
            self.confirm(&from, note);
        }
        self.set_election_timeout();
    }

    /// Whether it has been so long without a leader that it should ask about itself now.
    pub(crate) fn misses_leader(&self) -> bool {
        let after = self.context.config.missing_leader_ticks;
        !self.corrupt
            && !self.is_restoring()
            && self.leaderless > 0
            && self.leaderless.is_multiple_of(after)
    }

    /// The other members, and who else has ever spoken for the region.
    pub(crate) fn acquaintances(&self) -> Vec<metapb::Peer> {
        let members = self.region().get_peers().iter();
        let all = members.chain(self.correspondents.values());
        let others = all.filter(|other| other.get_store_id() != self.context.store_id);
        others.cloned().collect()
    }

    /// Others who may know more of the region.
    pub(crate) fn meet(&mut self, peers: &[metapb::Peer]) {
        let unknown = peers.iter().map(|peer| (peer.get_id(), peer.clone()));
        self.correspondents.extend(unknown);
    }

    /// The other store could not be reached.
    pub fn unreachable(&mut self, peer_id: u64) {
        self.raft.report_unreachable(peer_id);
    }

    fn check_message(&self, message: &Message) -> Result<(), String> {
        if message.term > MAX_TERM {
            return Err(format!("its term {} cannot be", message.term));
        }
        let log = &self.raft.raft.raft_log;
        let (committed, last) = (log.committed, log.last_index());
        match message.get_msg_type() {
            // Proposals and reads are not forwarded: clients ask the leader themselves.
            MessageType::MsgPropose | MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => {
                Err("it is not sent between stores".into())
            }
            MessageType::MsgSnapshot => {
                let metadata = message.get_snapshot().get_metadata();
                let incoming = self.incoming.as_ref();
                let expected = incoming.map(|it| (it.at.index, it.at.term));
                match expected == Some((metadata.index, metadata.term)) {
                    true => Ok(()),
                    false => Err("its data did not come before it".into()),
                }
            }
            MessageType::MsgHeartbeat if message.commit > last => Err(format!(
                "it says that entry {} is committed here, but the log ends at {last}: has this store lost a part of it?",
                message.commit
            )),
            MessageType::MsgAppend => {
                let mut index = message.index;
                for entry in &message.entries {
                    index = index.checked_add(1).ok_or("its indexes end")?;
                    if entry.index != index {
                        return Err(format!("entry {} stands at {index}", entry.index));
                    }
                    let settled = index <= committed && index >= log.first_index();
                    if settled && !log.match_term(index, entry.term) {
                        return Err(format!(
                            "entry {index} of term {} contradicts what is committed",
                            entry.term
                        ));
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

//! Wraps outgoing raft-rs messages in `RaftMessage`, and releases them at the end of a round.
//!
//! No follower may apply an entry that readers on the leader's store do not see yet: a follower
//! read would be ahead of a later lease read, and a new region could have a leader while the old
//! one still serves. So the leader advertises at most its applied index as the commit index. After
//! a region change it broadcasts the real one at once.

use fail::fail_point;
use kvproto::eraftpb::{Message, MessageType};
use kvproto::metapb;
use kvproto::raft_serverpb::{ExtraMessageType, RaftMessage};
use raft_log_engine::RaftLog;

use super::{Peer, messages};
use crate::members;
use crate::output::Output;

/// The messages that leave the peer at the end of the round.
#[derive(Default)]
pub(super) struct Outbox {
    messages: Vec<RaftMessage>,
    /// The followers from which the commit index was withheld.
    withheld_from: Vec<metapb::Peer>,
    /// The applied index that they were sent instead.
    withheld_at: u64,
    /// The peers that this leader has removed, and that have not got a tombstone message yet.
    removed: Vec<metapb::Peer>,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn push(&mut self, message: RaftMessage) {
        self.messages.push(message);
    }

    pub(super) fn push_all(&mut self, messages: Vec<RaftMessage>) {
        match self.messages.is_empty() {
            true => self.messages = messages,
            false => self.messages.extend(messages),
        }
    }
}

/// Builds a message that is not for raft-rs.
pub(crate) fn extra_message(
    region: &metapb::Region,
    from: &metapb::Peer,
    to: &metapb::Peer,
    kind: ExtraMessageType,
) -> RaftMessage {
    let mut message = envelope(region, from, to);
    message.mut_extra_msg().set_field_type(kind);
    message
}

fn envelope(region: &metapb::Region, from: &metapb::Peer, to: &metapb::Peer) -> RaftMessage {
    let mut message = RaftMessage::default();
    message.set_region_id(region.get_id());
    message.set_from_peer(from.clone());
    message.set_to_peer(to.clone());
    message.set_region_epoch(region.get_region_epoch().clone());
    message
}

impl<L: RaftLog> Peer<L> {
    /// Adds the metadata that the receivers need, and accounts for the messages as sent.
    pub(super) fn wrap_all(&mut self, messages: Vec<Message>) -> Vec<RaftMessage> {
        let mut wrapped = Vec::with_capacity(messages.len());
        for message in messages {
            match message.get_msg_type() {
                // From now on the transferee may become leader at any time.
                MessageType::MsgTimeoutNow => self.lease.end(),
                MessageType::MsgAppend => self.charge_new_entries(&message),
                _ => {}
            }
            if let Some(message) = self.wrap_message(message) {
                self.tag_sent(&message);
                wrapped.push(message);
            }
        }
        wrapped
    }

    fn wrap_message(&self, message: Message) -> Option<RaftMessage> {
        let to = members::by_id(self.region(), message.to)
            .or_else(|| self.membership.peer_cache.get(&message.to))?;
        let mut wrapped = envelope(self.region(), &self.me, to);
        if self.is_initialized() && messages::is_initial(&message) {
            wrapped.set_start_key(self.region().get_start_key().to_vec());
            wrapped.set_end_key(self.region().get_end_key().to_vec());
        }
        if let Some(tag) = self.tag(&message) {
            wrapped.set_extra_ctx(tag.to_bytes());
        }
        wrapped.set_message(message);
        Some(wrapped)
    }

    /// Moves the messages of this round to `output`.
    pub(super) fn flush_outbox(&mut self, output: &mut Output) {
        let (is_changing, applied) = (self.has_unapplied_change(), self.apply.applied().index);
        // A broadcast at the same applied index would only be withheld again.
        let has_news = applied > self.outbox.withheld_at || !self.is_leader();
        if !is_changing && has_news && !self.outbox.withheld_from.is_empty() {
            self.send_withheld_commit();
        }
        for mut message in std::mem::take(&mut self.outbox.messages) {
            let inner = message.get_message();
            match inner.get_msg_type() {
                MessageType::MsgSnapshot => {
                    self.send_snapshot(message, output);
                    continue;
                }
                MessageType::MsgAppend | MessageType::MsgHeartbeat
                    if inner.commit > applied && (is_changing || withholds_every_commit()) =>
                {
                    message.mut_message().commit = applied;
                    let is_urgent = is_changing || self.is_checking_consistency();
                    if is_urgent && !self.outbox.withheld_from.contains(message.get_to_peer()) {
                        let to = message.get_to_peer().clone();
                        self.outbox.withheld_from.push(to);
                        self.outbox.withheld_at = applied;
                    }
                }
                _ => {}
            }
            output.messages.push(message);
        }

        if !is_changing {
            self.send_tombstones(output);
        }
    }

    fn has_unapplied_change(&self) -> bool {
        fail_point!("raftstore_lease_while_splitting", |_| false);
        self.is_leader() && (self.proposals.changing.is_some() || self.raft.raft.has_pending_conf())
    }

    /// Makes a leader queue tombstone messages. A removed peer that lacks the entry of its removal
    /// may hibernate, and would keep its data until the next check of hibernated regions.
    pub(super) fn notify_removed_peers(&mut self, removed: Vec<metapb::Peer>) {
        if self.is_leader() {
            self.outbox.removed.extend(removed);
        }
    }

    fn send_tombstones(&mut self, output: &mut Output) {
        for peer in std::mem::take(&mut self.outbox.removed) {
            if peer.get_id() != self.me.get_id() {
                let mut tombstone = envelope(self.region(), &self.me, &peer);
                tombstone.set_is_tombstone(true);
                output.messages.push(tombstone);
            }
        }
    }

    fn send_withheld_commit(&mut self) {
        self.raft.ping();

        for follower in std::mem::take(&mut self.outbox.withheld_from) {
            // A removed peer gets no further Raft messages, also if another leader has removed it.
            let is_removed = members::by_id(self.region(), follower.get_id()).is_none();
            if is_removed && !self.outbox.removed.contains(&follower) {
                self.outbox.removed.push(follower);
            }
        }
    }
}

/// Returns true, except in the mutant with which the simulator proves its check.
fn withholds_every_commit() -> bool {
    fail_point!("raftstore_lease_while_splitting", |_| false);
    !advertises_unapplied()
}

/// Returns false, except in the mutant with which the simulator proves its check.
pub(super) fn advertises_unapplied() -> bool {
    fail_point!("raftstore_follower_ahead_of_leader", |_| true);
    false
}

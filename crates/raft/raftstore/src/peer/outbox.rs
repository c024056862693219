//! The messages of a peer between their creation and the moment at which they may leave it.
//!
//! Most leave at the end of the round. A leader's entries leave earlier, while it is still
//! persisting its own log: an entry is committed when any quorum has persisted it. So the followers
//! write it in parallel with the leader, and a write waits for one fsync instead of two.
//!
//! No follower may apply an entry that readers on the leader's store do not see yet: a follower
//! read would be ahead of a later lease read, and a new region could have a leader while the old
//! one still serves. So the leader advertises at most its applied index as the commit index. After
//! a region change it broadcasts the real one at once.

use fail::fail_point;
use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::RaftMessage;

use super::wire::{self, Notice};
use super::{Facts, Proposals};

/// What the followers are waiting to apply, which decides how soon they learn of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    /// They learn of it with the next entry or Raft heartbeat.
    Nothing,
    /// A consistency check waits for them.
    Hash,
    /// A split, a merge or a conf change, which this leader has not applied yet.
    RegionChange,
}

impl Awaited {
    pub(super) fn of(facts: &Facts<'_>, proposals: &Proposals, is_hash_awaited: bool) -> Self {
        let is_region_changing = proposals.is_changing_range() || facts.has_pending_conf_change;

        if facts.is_leader() && is_region_changing && guards_region_changes() {
            Awaited::RegionChange
        } else if is_hash_awaited {
            Awaited::Hash
        } else {
            Awaited::Nothing
        }
    }
}

#[derive(Default)]
pub(super) struct Outbox {
    messages: Vec<RaftMessage>,
    /// The followers from which an awaited commit index was withheld.
    withheld_from: Vec<metapb::Peer>,
    /// The applied index that they were sent instead.
    withheld_at: u64,
    /// The removed peers that have not got a tombstone message yet.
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
        // Taking over the vector saves a copy of each message.
        match self.messages.is_empty() {
            true => self.messages = messages,
            false => self.messages.extend(messages),
        }
    }

    pub(super) fn notify(&mut self, facts: &Facts<'_>, to: &metapb::Peer, notice: Notice) {
        self.messages.push(wire::notice(facts, to, notice));
    }

    pub(super) fn notify_leader(&mut self, facts: &Facts<'_>, notice: Notice) {
        if let Some(leader) = facts.leader() {
            self.notify(facts, leader, notice);
        }
    }

    /// Makes a leader queue tombstone messages. A removed peer that lacks the entry of its removal
    /// may hibernate, and would keep its data until the next check of hibernated regions.
    pub(super) fn notify_removed(&mut self, facts: &Facts<'_>, removed: Vec<metapb::Peer>) {
        if facts.is_leader() {
            self.removed.extend(removed);
        }
    }

    /// Queues the messages of a `Ready`, except those that can be sent `early`.
    pub(super) fn push_or_send_early(
        &mut self,
        facts: &Facts<'_>,
        mut messages: Vec<RaftMessage>,
        early: &mut Vec<RaftMessage>,
    ) {
        // The commit of a conf change is broadcast at once, before it is applied here. And messages
        // that are still in the outbox must not be overtaken.
        if facts.has_pending_conf_change || !self.is_empty() {
            return self.push_all(messages);
        }

        let applied = facts.applied.index;
        let is_early = |message: &mut RaftMessage| {
            let message = message.get_message();
            match message.get_msg_type() {
                MessageType::MsgAppend if !message.entries.is_empty() => true,
                MessageType::MsgAppend | MessageType::MsgHeartbeat => message.commit <= applied,
                _ => false,
            }
        };

        for mut message in messages.extract_if(.., is_early) {
            if withholds_commits() {
                let commit = &mut message.mut_message().commit;
                *commit = applied.min(*commit);
            }
            early.push(message);
        }
        self.push_all(messages);
    }

    /// Returns whether the followers must now be sent the commit index that was withheld.
    pub(super) fn release_withheld_commit(&mut self, facts: &Facts<'_>, awaited: Awaited) -> bool {
        // A broadcast at the same applied index would only be withheld again.
        let has_news = facts.applied.index > self.withheld_at || !facts.is_leader();
        if awaited == Awaited::RegionChange || !has_news || self.withheld_from.is_empty() {
            return false;
        }

        // A removed peer gets no further Raft messages, also if another leader has removed it.
        for follower in std::mem::take(&mut self.withheld_from) {
            if facts.member(follower.get_id()).is_none() && !self.removed.contains(&follower) {
                self.removed.push(follower);
            }
        }
        true
    }

    /// Moves the messages of this round to `sent`. Returns those of snapshots, which need files.
    pub(super) fn flush(
        &mut self,
        facts: &Facts<'_>,
        awaited: Awaited,
        sent: &mut Vec<RaftMessage>,
    ) -> Vec<RaftMessage> {
        let mut snapshots = Vec::new();

        for mut message in std::mem::take(&mut self.messages) {
            match message.get_message().get_msg_type() {
                MessageType::MsgSnapshot => snapshots.push(message),
                MessageType::MsgAppend | MessageType::MsgHeartbeat => {
                    self.withhold_commit(facts.applied.index, awaited, &mut message);
                    sent.push(message);
                }
                _ => sent.push(message),
            }
        }

        if awaited != Awaited::RegionChange {
            let removed = std::mem::take(&mut self.removed).into_iter();
            let others = removed.filter(|peer| peer.get_id() != facts.peer_id());
            sent.extend(others.map(|peer| wire::tombstone_message(facts, &peer)));
        }
        snapshots
    }

    fn withhold_commit(&mut self, applied: u64, awaited: Awaited, message: &mut RaftMessage) {
        if message.get_message().commit <= applied {
            return;
        }
        if awaited != Awaited::RegionChange && !(guards_region_changes() && withholds_commits()) {
            return;
        }
        message.mut_message().commit = applied;

        let follower = message.get_to_peer();
        if awaited != Awaited::Nothing && !self.withheld_from.contains(follower) {
            self.withheld_from.push(follower.clone());
            self.withheld_at = applied;
        }
    }
}

/// Returns true, except in the mutant with which the simulator proves its check.
fn guards_region_changes() -> bool {
    fail_point!("raftstore_lease_while_splitting", |_| false);
    true
}

/// Returns true, except in the mutant with which the simulator proves its check.
fn withholds_commits() -> bool {
    fail_point!("raftstore_follower_ahead_of_leader", |_| false);
    true
}

#[cfg(test)]
mod tests {
    use kvproto_messages::eraftpb::Message;

    use super::*;
    use crate::peer::facts::fixture::{Fixture, LAST_INDEX, peer, position};

    /// Returns a `MsgAppend` that advertises a commit index which the leader has not applied.
    fn append(facts: &Facts<'_>, to: u64, entries: usize) -> RaftMessage {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        message.commit = LAST_INDEX + 1;
        message.set_entries(vec![Default::default(); entries].into());

        wire::wrap(facts, &peer(to), message, None)
    }

    #[test]
    fn entries_are_sent_early_without_the_unapplied_commit_and_overtake_nothing() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let mut outbox = Outbox::default();
        let mut early = Vec::new();

        let messages = vec![append(&facts, 2, 1), append(&facts, 3, 0)];
        outbox.push_or_send_early(&facts, messages, &mut early);
        outbox.push_or_send_early(&facts, vec![append(&facts, 3, 1)], &mut early);

        assert_eq!(early.len(), 1);
        assert_eq!(early[0].get_to_peer(), &peer(2));
        assert_eq!(early[0].get_message().commit, LAST_INDEX);
    }

    #[test]
    fn commit_of_a_region_change_and_tombstones_wait_until_the_leader_has_applied_it() {
        let fixture = Fixture::new();
        let mut facts = fixture.leader();
        let mut outbox = Outbox::default();
        let mut sent = Vec::new();

        // The change removes peer 4.
        outbox.push_all(vec![append(&facts, 2, 0), append(&facts, 4, 0)]);
        outbox.flush(&facts, Awaited::RegionChange, &mut sent);
        let commits = sent.drain(..).map(|message| message.get_message().commit);
        assert_eq!(commits.collect::<Vec<_>>(), [LAST_INDEX; 2]);
        assert!(!outbox.release_withheld_commit(&facts, Awaited::Nothing));

        facts.applied = position(LAST_INDEX + 1);
        assert!(!outbox.release_withheld_commit(&facts, Awaited::RegionChange));
        assert!(outbox.release_withheld_commit(&facts, Awaited::Nothing));

        outbox.flush(&facts, Awaited::Nothing, &mut sent);
        assert_eq!(sent, [wire::tombstone_message(&facts, &peer(4))]);
    }
}

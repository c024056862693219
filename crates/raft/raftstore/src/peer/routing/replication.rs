//! Routes the store's work on the log: catching followers up, and compaction.

use kvproto_messages::eraftpb::Entry;
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::log::Position;
use crate::output::{Event, Output};
use crate::peer::wire::commands;
use crate::peer::{Peer, compaction, flow};
use crate::tasks::Fetch;

impl<L: RaftLog> Peer<L> {
    /// Passes the store id and peer id of each follower that has fallen behind to `enqueue`.
    pub(crate) fn queue_followers_behind(&mut self, enqueue: impl FnMut(u64, u64)) {
        if self.is_leader() && !self.is_paused() {
            let facts = self.group.facts();
            self.flow
                .queue_followers_behind(&facts, &self.membership, enqueue);
        }
    }

    fn next_index_if_behind(&self, peer_id: u64) -> Option<u64> {
        let facts = self.group.facts();

        flow::next_index_if_behind(&facts, &self.membership, peer_id).filter(|_| !self.is_paused())
    }

    /// Sends one message to a queued follower, or returns the task that reads its entries.
    pub(crate) fn catch_up(&mut self, peer_id: u64) -> Option<Fetch> {
        if !self.flow.take_turn(peer_id) {
            return None;
        }

        let next_index = self.next_index_if_behind(peer_id)?;
        let facts = self.group.facts();
        let max_bytes = facts.config.message_max_bytes;
        if let Some(entries) = self.group.log().entries_in_memory(next_index, max_bytes) {
            self.send_granted(peer_id, entries);
            return None;
        }

        let persisted = next_index..self.group.log().first_unpersisted();
        Some(self.flow.begin_fetch(&facts, peer_id, persisted))
    }

    /// Takes the result of a fetch. Meanwhile the log may have been compacted or overwritten.
    pub(crate) fn fetched(&mut self, fetch: &Fetch, entries: raft_log_engine::Result<Vec<Entry>>) {
        if !self.is_leader() || self.term() != fetch.term {
            return;
        }
        self.flow.end_fetch(&self.group.facts(), fetch.follower);

        if self.next_index_if_behind(fetch.follower) == Some(fetch.indexes.start) {
            match entries {
                Ok(entries) => self.send_granted(fetch.follower, entries),
                Err(error) => self.quarantine(error.to_string()),
            }
        }
    }

    fn send_granted(&mut self, peer_id: u64, entries: Vec<Entry>) {
        self.flow
            .charge_granted(&self.group.facts(), peer_id, &entries);
        self.group.send_granted(peer_id, entries);
    }

    /// Proposes `CompactLog` if it would remove at least `entries_min`, or much of an idle log.
    pub(crate) fn propose_compaction(&mut self, entries_min: u64, now: Instant) -> bool {
        let facts = self.group.facts();
        let index = self
            .compaction
            .next_index(&facts, &self.membership, entries_min);
        let Some(to) = index.and_then(|index| self.group.position_of(index)) else {
            return false;
        };

        let command = commands::compact_log(&facts, to);
        self.propose(&command, Vec::new(), now).is_some()
    }

    pub(crate) fn may_need_compaction(&self) -> bool {
        self.compaction.may_be_needed(&self.group.facts())
    }

    /// Compacts at least half of the applied entries, because the store's logs are too large. A
    /// replica can do that on its own, and needs neither a leader nor a quorum.
    pub(crate) fn force_compaction(&mut self) {
        // A peer that has given up on its log would never apply the compaction, and its snapshot
        // would wait for that.
        let awaits_snapshot = self.has_given_up_log() || self.group.has_pending_snapshot();
        if awaits_snapshot || self.is_in_merge() || self.is_paused() {
            return;
        }

        let index = compaction::forced_index(&self.group.facts());
        if let Some(to) = index.and_then(|index| self.group.position_of(index)) {
            self.unapplied.compact_to(to);
        }
    }

    pub(super) fn log_compacted(&mut self, to: Position, output: &mut Output) {
        // The compaction changes which followers are pending.
        self.report_followers(output);
        self.compaction.compacted(&self.group.facts(), to.index);
        self.group.truncate_log(to);
        self.membership.count_pending_peers(&self.group.facts());

        output.events.push(Event::LogCompacted {
            region_id: self.region().get_id(),
            first: to.index + 1,
        });
    }
}

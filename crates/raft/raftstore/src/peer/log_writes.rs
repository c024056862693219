//! A peer's writes to the Raft log, until they are synced.
//!
//! Several writes can be pending. They complete in order, and each releases the messages of its own
//! `Ready` and of the following ones that wrote nothing.

use std::collections::VecDeque;

use fail::fail_point;
use kvproto_messages::eraftpb::{Entry, HardState};
use kvproto_messages::raft_serverpb::{RaftLocalState, RaftMessage};
use raft_log_engine::LogChange;

use super::Facts;
use crate::apply::persists_conf_changes;
use crate::round::Begun;

pub(super) struct LogWrites {
    /// The hard state of the last `Ready`.
    hard_state: HardState,
    /// The term or the vote has changed in a `Ready` that is not added yet. Other peers rely on
    /// both, so they must be synced.
    has_new_vote: bool,
    pending: VecDeque<PendingWrite>,
    /// A task is deleting compacted entries.
    is_deleting: bool,
}

struct PendingWrite {
    persisted: Persisted,
    changes_vote: bool,
}

/// What follows once a `Ready` is in the log engine.
#[derive(Debug, PartialEq)]
pub(super) struct Persisted {
    pub(super) ready_number: u64,
    /// The messages that must not be sent earlier.
    pub(super) messages: Vec<RaftMessage>,
}

impl LogWrites {
    pub(super) fn new(hard_state: HardState) -> Self {
        LogWrites {
            hard_state,
            has_new_vote: false,
            pending: VecDeque::new(),
            is_deleting: false,
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns the number of writes and deletions in flight. The log must not be replaced or
    /// removed before they complete.
    pub(super) fn pending_changes(&self) -> usize {
        self.pending.len() + usize::from(self.is_deleting)
    }

    pub(super) fn set_deleting(&mut self, is_deleting: bool) {
        self.is_deleting = is_deleting;
    }

    /// Takes the hard state of a `Ready`, if that has one.
    pub(super) fn set_hard_state(&mut self, facts: &Facts<'_>, state: Option<&HardState>) {
        let Some(state) = state else {
            return;
        };

        let before = std::mem::replace(&mut self.hard_state, state.clone());
        assert!(
            before.term <= state.term && before.commit <= state.commit,
            "region {} goes back from {before:?} to {state:?}",
            facts.region_id()
        );
        if !persists_conf_changes() && facts.is_singleton() {
            self.hard_state.commit = before.commit;
        }

        fail_point!("raftstore_vote_forgotten", |_| ());
        self.has_new_vote = state.term != before.term || state.vote != before.vote;
    }

    /// Returns the hard state for a snapshot restore, which syncs it.
    pub(super) fn take_hard_state_for_restore(&mut self) -> HardState {
        assert!(!self.is_writing(), "a restore begins during a log write");
        self.has_new_vote = false;

        self.hard_state.clone()
    }

    /// Returns whether all messages must wait for a sync. A leader whose term is not persisted
    /// could, after a crash, send different entries for the same indexes.
    pub(super) fn is_vote_unsynced(&self) -> bool {
        self.has_new_vote || self.pending.iter().any(|write| write.changes_vote)
    }

    /// Adds the `entries` of a `Ready` to the round's log batch. Returns `persisted` if there is
    /// nothing to wait for.
    pub(super) fn add(
        &mut self,
        facts: &Facts<'_>,
        entries: Vec<Entry>,
        mut persisted: Persisted,
        begun: &mut Begun,
    ) -> Option<Persisted> {
        // A higher commit index alone need not be written: the apply state has it too.
        let changes_vote = std::mem::take(&mut self.has_new_vote);
        if !changes_vote && entries.is_empty() {
            let Some(last_write) = self.pending.back_mut() else {
                return Some(persisted);
            };

            last_write.persisted.ready_number = persisted.ready_number;
            last_write
                .persisted
                .messages
                .append(&mut persisted.messages);
            return None;
        }

        let region_id = facts.region_id();
        let state = raft_state(self.hard_state.clone(), facts.appended_index);
        begun.log.push(region_id, LogChange::Append(entries));
        begun.log.push(region_id, LogChange::State(state));
        begun.writers.push(region_id);

        self.pending.push_back(PendingWrite {
            persisted,
            changes_vote,
        });
        None
    }

    /// Completes the oldest pending write, which is synced.
    pub(super) fn complete(&mut self) -> Persisted {
        let write = self.pending.pop_front();

        write.expect("a log write completes once").persisted
    }

    pub(super) fn shrink(&mut self) {
        self.pending.shrink_to_fit();
    }
}

pub(super) fn raft_state(hard_state: HardState, last_index: u64) -> RaftLocalState {
    let mut state = RaftLocalState::default();
    state.set_hard_state(hard_state);
    state.set_last_index(last_index);
    state
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::Fixture;

    fn ready(ready_number: u64, messages: usize) -> Persisted {
        Persisted {
            ready_number,
            messages: vec![RaftMessage::default(); messages],
        }
    }

    #[test]
    fn new_vote_is_written_and_holds_later_messages_but_a_commit_index_is_not() {
        let fixture = Fixture::new();
        let facts = fixture.follower();
        let mut writes = LogWrites::new(HardState::default());
        let mut begun = Begun::default();

        let mut state = HardState::default();
        state.commit = 5;
        writes.set_hard_state(&facts, Some(&state));
        let persisted = writes.add(&facts, Vec::new(), ready(1, 1), &mut begun);
        assert_eq!(persisted, Some(ready(1, 1)));
        assert!(begun.writers.is_empty());

        state.vote = 2;
        writes.set_hard_state(&facts, Some(&state));
        for ready_number in [2, 3] {
            assert!(writes.is_vote_unsynced());
            let persisted = writes.add(&facts, Vec::new(), ready(ready_number, 1), &mut begun);
            assert_eq!(persisted, None);
        }
        assert_eq!(begun.writers, [facts.region_id()]);

        assert_eq!(writes.complete(), ready(3, 2));
        assert!(!writes.is_vote_unsynced());
    }
}

//! Pending proposals: the entries that this peer has appended, and their callbacks.
//!
//! A proposal is identified by its index and term. If an entry of another term is applied at its
//! index, the proposal is lost. If its own entry is applied, it has succeeded, whichever peer leads
//! by then. If neither is observed, because a snapshot replaced the data or the peer was removed or
//! partitioned, the outcome is unknown here. Later writes to the same keys are still safe: before
//! this store serves the region again, its data reflects the outcome.

use std::collections::VecDeque;

use fail::fail_point;
use kv::region_error;
use runtime::Instant;

use super::Facts;
use super::proposal_batch::{ProposalBatch, Unproposed};
use crate::command::{Done, Rejection, Reply, WriteCommand};
use crate::log::Position;

/// An appended entry whose outcome is open.
pub(super) struct Proposal {
    at: Position,
    /// When the entry was appended. A quorum that has the entry has acknowledged this leader since
    /// then.
    began: Instant,
    /// No earlier entry in the log can cause it to be rejected.
    is_certain: bool,
    replies: Vec<Box<dyn Reply>>,
}

impl Proposal {
    pub(super) fn began(&self) -> Instant {
        self.began
    }

    pub(super) fn finish(self, outcome: &Result<Done, Rejection>) {
        finish_all(self.replies, outcome);
    }

    fn abandon(self) {
        self.replies.into_iter().for_each(|reply| reply.overtaken());
    }
}

fn finish_all(replies: Vec<Box<dyn Reply>>, outcome: &Result<Done, Rejection>) {
    for reply in replies {
        reply.finish(outcome.clone());
    }
}

/// The writes and admin commands of a leader, from their admission to their outcome.
#[derive(Default)]
pub(super) struct Proposals {
    /// The writes for the next entry.
    batch: ProposalBatch,
    /// The appended entries, in log order.
    pending: VecDeque<Proposal>,
    /// The unapplied proposal that changes the region's range, if any.
    range_change: Option<Position>,
    /// Writes that wait for a range change, and are not checked yet.
    held: Vec<WriteCommand>,
    /// The last proposal with a write that failed although it may still be applied.
    last_undetermined: Option<Position>,
}

impl Proposals {
    pub(super) fn has_batch(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Adds an admitted write to the batch. Returns the earlier writes if they must be proposed
    /// first.
    pub(super) fn add_to_batch(
        &mut self,
        facts: &Facts<'_>,
        write: WriteCommand,
    ) -> Option<Unproposed> {
        self.batch.add(facts, write)
    }

    pub(super) fn take_batch(&mut self) -> Option<Unproposed> {
        self.batch.take()
    }

    pub(super) fn hold(&mut self, write: WriteCommand) {
        self.held.push(write);
    }

    pub(super) fn take_held(&mut self) -> Vec<WriteCommand> {
        std::mem::take(&mut self.held)
    }

    pub(super) fn is_changing_range(&self) -> bool {
        self.range_change.is_some()
    }

    pub(super) fn begin_range_change(&mut self, at: Position) {
        let earlier = self.range_change.replace(at);

        assert_eq!(earlier, None, "{at:?} is the second range change in flight");
    }

    /// Returns whether a range change is applied or can no longer be applied.
    pub(super) fn is_range_change_settled(&self, facts: &Facts<'_>) -> bool {
        self.range_change
            .is_some_and(|change| facts.applied.index >= change.index || facts.term != change.term)
    }

    /// Returns whether a range change was in flight.
    pub(super) fn end_range_change(&mut self) -> bool {
        self.range_change.take().is_some()
    }

    /// Records that the last entry of the log is the proposal of `replies`. Returns its position.
    pub(super) fn appended(
        &mut self,
        facts: &Facts<'_>,
        mut replies: Vec<Box<dyn Reply>>,
        now: Instant,
    ) -> Option<Position> {
        fail_point!("raftstore_reply_before_commit", |_| {
            finish_all(std::mem::take(&mut replies), &Ok(Done::Written));
            None
        });
        assert!(facts.is_leader(), "only a leader's proposal has an index");

        let at = Position {
            index: facts.last_index,
            term: facts.term,
        };
        let previous = self.pending.back().map(|proposal| proposal.at);
        assert!(
            previous.is_none_or(|previous| previous.term < at.term || previous.index < at.index),
            "proposal {at:?} after {previous:?}"
        );

        let is_certain = facts.has_own_entry_applied();
        if is_certain {
            replies.iter_mut().for_each(|reply| reply.proposed());
        }

        self.pending.push_back(Proposal {
            at,
            began: now,
            is_certain,
            replies,
        });
        Some(at)
    }

    /// Notifies the proposal at `at`, if any, that its entry is committed.
    pub(super) fn committed(&mut self, at: Position) {
        let order = |at: Position| (at.term, at.index);
        let found = self
            .pending
            .binary_search_by_key(&order(at), |proposal| order(proposal.at));

        if let Ok(place) = found
            && self.pending[place].is_certain
        {
            let replies = &mut self.pending[place].replies;
            replies.iter_mut().for_each(|reply| reply.committed());
        }
    }

    /// Handles the applied entry at `at`: fails the proposals that it makes stale, and returns its
    /// own proposal. Terms never decrease along a log, so no proposal of an older term can follow
    /// this entry.
    pub(super) fn applied(&mut self, at: Position) -> Option<Proposal> {
        let is_decided =
            |proposal: &mut Proposal| proposal.at.index <= at.index || proposal.at.term < at.term;

        while let Some(proposal) = self.pending.pop_front_if(is_decided) {
            if proposal.at == at {
                return Some(proposal);
            }
            proposal.finish(&Err(region_error::stale_command().into()));
        }
        None
    }

    /// Abandons the proposals up to `index`, which a snapshot covers.
    pub(super) fn skip_to(&mut self, index: u64) {
        let is_covered = |proposal: &mut Proposal| proposal.at.index <= index;

        while let Some(proposal) = self.pending.pop_front_if(is_covered) {
            proposal.abandon();
        }
    }

    /// Fails the callbacks that can do without the outcome of their writes, which may still be
    /// applied once space is freed. If other peers can serve the clients meanwhile, the responses
    /// wait until the outcome is known.
    pub(super) fn disk_filled(&mut self, facts: &Facts<'_>) {
        if !facts.is_singleton() {
            return;
        }

        let error: Rejection = region_error::undetermined_while_disk_full().into();
        for proposal in &mut self.pending {
            let blind_writes = proposal
                .replies
                .extract_if(.., |reply| !reply.needs_outcome());

            for reply in blind_writes {
                self.last_undetermined = Some(proposal.at);
                reply.finish(Err(error.clone()));
            }
        }
    }

    /// Returns the index of the last write of `term` that failed as undetermined. A snapshot of
    /// that term may lack a write that precedes every new proposal.
    pub(super) fn undetermined_in(&self, term: u64) -> Option<u64> {
        let last = self.last_undetermined.filter(|at| at.term == term)?;

        Some(last.index)
    }

    /// Abandons the appended proposals of a removed or partitioned peer. They may still be applied
    /// on other peers.
    pub(super) fn abandon(&mut self) {
        self.pending.drain(..).for_each(Proposal::abandon);
    }

    /// Rejects the writes that are not in the log.
    pub(super) fn reject_unproposed(&mut self, error: &Rejection) {
        for write in self.take_held() {
            write.reply.finish(Err(error.clone()));
        }

        if let Some((_, replies)) = self.batch.take() {
            finish_all(replies, &Err(error.clone()));
        }
    }

    pub(super) fn shrink(&mut self) {
        self.pending.shrink_to_fit();
    }
}

/// Rejects a proposal that did not enter the log. raft-rs drops proposals during a leader transfer,
/// and the client retries with the next leader.
pub(super) fn reject_dropped(facts: &Facts<'_>, replies: Vec<Box<dyn Reply>>, error: &str) {
    tracing::debug!(region_id = facts.region_id(), error, "proposal dropped");

    finish_all(replies, &Err(facts.no_leader()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Calls, Fixture, LAST_INDEX, TERM, position, second};

    /// Returns proposals "a" and "b" at the two indexes after the fixture's log.
    fn two_proposals(facts: Facts<'_>, calls: &Calls) -> Proposals {
        let mut proposals = Proposals::default();
        for (name, last_index) in [("a", LAST_INDEX + 1), ("b", LAST_INDEX + 2)] {
            let facts = Facts {
                last_index,
                ..facts
            };
            proposals.appended(&facts, vec![calls.reply(name)], second(0));
        }
        proposals
    }

    #[test]
    fn entry_of_a_later_term_makes_all_earlier_proposals_stale() {
        let calls = Calls::default();
        let mut proposals = two_proposals(Fixture::new().leader(), &calls);
        assert_eq!(calls.take(), ["a proposed", "b proposed"]);

        let other_entry = Position {
            index: LAST_INDEX + 1,
            term: TERM + 1,
        };
        proposals.committed(other_entry);
        assert!(proposals.applied(other_entry).is_none());
        assert_eq!(calls.take(), ["a rejected", "b rejected"]);
    }

    #[test]
    fn new_leader_calls_no_early_callbacks() {
        let fixture = Fixture::new();
        let mut facts = fixture.leader();
        facts.applied.term = TERM - 1;

        let calls = Calls::default();
        let mut proposals = two_proposals(facts, &calls);
        proposals.committed(position(LAST_INDEX + 1));

        let proposal = proposals.applied(position(LAST_INDEX + 1)).unwrap();
        proposal.finish(&Ok(Done::Written));
        assert_eq!(calls.take(), ["a done"]);
    }

    #[test]
    fn snapshot_abandons_only_the_proposals_that_it_covers() {
        let calls = Calls::default();
        let mut proposals = two_proposals(Fixture::new().leader(), &calls);
        calls.take();

        proposals.skip_to(LAST_INDEX + 1);
        proposals.committed(position(LAST_INDEX + 2));
        assert_eq!(calls.take(), ["a overtaken", "b committed"]);
    }

    #[test]
    fn range_change_is_settled_by_its_apply_or_by_a_new_term() {
        let fixture = Fixture::new();
        let mut proposals = Proposals::default();
        proposals.begin_range_change(position(LAST_INDEX + 1));
        assert!(!proposals.is_range_change_settled(&fixture.leader()));

        let applied = Facts {
            applied: position(LAST_INDEX + 1),
            ..fixture.leader()
        };
        assert!(proposals.is_range_change_settled(&applied));

        let deposed = Facts {
            term: TERM + 1,
            ..fixture.follower()
        };
        assert!(proposals.is_range_change_settled(&deposed));
    }
}

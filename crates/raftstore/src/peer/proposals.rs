//! Pending proposals: the entries that this peer has appended, and their callbacks.
//!
//! A proposal is identified by its index and term. If an entry of another term is applied at its
//! index, the proposal is lost. If its own entry is applied, it has succeeded, whichever peer leads
//! by then. If neither is observed, because a snapshot replaced the data or the peer was removed or
//! partitioned, the outcome is unknown here. Later writes to the same keys are still safe: before
//! this store serves the region again, its data reflects the outcome.

use std::collections::VecDeque;

use kv::region_error;
use runtime::Instant;

use super::proposal_batch::ProposalBatch;
use crate::command::{Done, Rejection, Reply, WriteCommand};
use crate::log::Position;

pub(super) struct Proposal {
    pub(super) at: Position,
    /// When the entry was appended. A quorum that has the entry has acknowledged this leader since
    /// then.
    pub(super) began: Instant,
    /// No earlier entry in the log can cause it to be rejected.
    pub(super) certain: bool,
    pub(super) replies: Vec<Box<dyn Reply>>,
}

#[derive(Default)]
pub(super) struct Proposals {
    /// The writes for the next entry.
    pub(super) batch: ProposalBatch,
    /// The appended entries, in log order.
    pending: VecDeque<Proposal>,
    /// The unapplied proposal that changes the region's range, if any.
    pub(super) changing: Option<Position>,
    /// Writes that wait for that proposal.
    pub(super) held: Vec<WriteCommand>,
    /// The last proposal with a write that failed although it may still be applied.
    last_undetermined: Option<Position>,
}

impl Proposals {
    pub(super) fn push(&mut self, proposal: Proposal) {
        let last = self.pending.back().map(|last| last.at);
        assert!(
            last.is_none_or(|last| last.term < proposal.at.term || last.index < proposal.at.index),
            "proposal {:?} after {last:?}",
            proposal.at
        );
        self.pending.push_back(proposal);
    }

    pub(super) fn shrink(&mut self) {
        self.pending.shrink_to_fit();
    }

    /// Notifies the proposal at `at`, if any, that its entry is committed.
    pub(super) fn committed(&mut self, at: Position) {
        let order = |at: Position| (at.term, at.index);
        let found = self
            .pending
            .binary_search_by_key(&order(at), |it| order(it.at));
        if let Some(proposal) = found.ok().map(|place| &mut self.pending[place])
            && proposal.certain
        {
            proposal
                .replies
                .iter_mut()
                .for_each(|reply| reply.committed());
        }
    }

    /// Handles the applied entry at `at`: fails the proposals that it makes stale, and returns its
    /// own proposal. Terms never decrease along a log, so no proposal of an older term can follow
    /// this entry.
    pub(super) fn applied(&mut self, at: Position) -> Option<Proposal> {
        while let Some(first) = self.pending.front()
            && (first.at.index <= at.index || first.at.term < at.term)
        {
            let first = self.pending.pop_front()?;
            if first.at == at {
                return Some(first);
            }
            first.finish(&Err(region_error::stale_command().into()));
        }
        None
    }

    /// Abandons the proposals up to `index`, which a snapshot covers.
    pub(super) fn skip_to(&mut self, index: u64) {
        while let Some(first) = self.pending.pop_front_if(|first| first.at.index <= index) {
            first.overtaken();
        }
    }

    /// Fails the callbacks that can do without the outcome of their writes, which is still open.
    pub(super) fn fail_blind_writes(&mut self, error: &Rejection) {
        for proposal in &mut self.pending {
            for reply in proposal.replies.extract_if(.., |it| !it.needs_outcome()) {
                self.last_undetermined = Some(proposal.at);
                reply.finish(Err(error.clone()));
            }
        }
    }

    /// Returns the index of the last write of `term` that failed as undetermined. A snapshot of
    /// that term may lack a write that precedes every new proposal.
    pub(super) fn undetermined_in(&self, term: u64) -> Option<u64> {
        let last = self.last_undetermined.filter(|at| at.term == term);
        last.map(|at| at.index)
    }

    /// Abandons all proposals of a removed or partitioned peer. They may still be applied on other
    /// peers.
    pub(super) fn abandon(&mut self) {
        self.pending.drain(..).for_each(Proposal::overtaken);
    }
}

impl Proposal {
    fn overtaken(self) {
        self.replies.into_iter().for_each(|reply| reply.overtaken());
    }

    pub(super) fn finish(self, outcome: &Result<Done, Rejection>) {
        for reply in self.replies {
            reply.finish(outcome.clone());
        }
    }
}

//! Proposals on their way: what was put into the log by this peer, and who waits for it.
//!
//! Every proposal is known by its place, index and term. When an entry of another term is applied at its index, it can
//! never be; when this one is, it has happened, whoever leads by then. Where neither is seen, because the data came by
//! a snapshot or the replica was removed or is cut off, nobody here knows. Still nothing stands in the way of later writes of the
//! same keys: before this store can serve the region again, it has data in which the proposal is decided.

use std::collections::VecDeque;

use kv::region_error;
use runtime::Instant;

use crate::command::{Done, Refusal, Reply};
use crate::log::Position;

pub(super) struct Proposal {
    pub(super) at: Position,
    /// When it was put into the log: a quorum that has it has heard of this leader since.
    pub(super) began: Instant,
    /// Nothing before it in the log can make it be refused.
    pub(super) certain: bool,
    pub(super) replies: Vec<Box<dyn Reply>>,
}

#[derive(Default)]
pub(super) struct Proposals(VecDeque<Proposal>);

impl Proposals {
    pub(super) fn push(&mut self, proposal: Proposal) {
        let last = self.0.back().map(|last| last.at);
        assert!(
            last.is_none_or(|last| last.term < proposal.at.term || last.index < proposal.at.index),
            "proposal {:?} after {last:?}",
            proposal.at
        );
        self.0.push_back(proposal);
    }

    pub(super) fn shrink(&mut self) {
        self.0.shrink_to_fit();
    }

    /// The entry at this place is committed.
    pub(super) fn committed(&mut self, at: Position) {
        let mut waiting = self.0.iter_mut();
        if let Some(proposal) = waiting.find(|proposal| proposal.at == at)
            && proposal.certain
        {
            proposal
                .replies
                .iter_mut()
                .for_each(|reply| reply.committed());
        }
    }

    /// The entry at this place is applied: answers those who can no longer be, and gives back who waits for it. Terms only
    /// grow along a log, so an older one has no place behind this entry.
    pub(super) fn applied(&mut self, at: Position) -> Option<Proposal> {
        while let Some(first) = self.0.front()
            && (first.at.index <= at.index || first.at.term < at.term)
        {
            let first = self.0.pop_front()?;
            if first.at == at {
                return Some(first);
            }
            first.finish(&Err(region_error::stale_command().into()));
        }
        None
    }

    /// A snapshot has replaced the data up to this index.
    pub(super) fn skip_to(&mut self, index: u64) {
        while let Some(first) = self.0.pop_front_if(|first| first.at.index <= index) {
            first.overtaken();
        }
    }

    /// Answers everybody although nothing is decided.
    pub(super) fn answer_all(&mut self, error: &Refusal) {
        for reply in self.0.iter_mut().flat_map(|it| it.replies.drain(..)) {
            reply.finish(Err(error.clone()));
        }
    }

    /// The peer is removed or cut off: what it proposed may be applied elsewhere.
    pub(super) fn abandon(&mut self) {
        self.0.drain(..).for_each(Proposal::overtaken);
    }
}

impl Proposal {
    fn overtaken(self) {
        self.replies.into_iter().for_each(|reply| reply.overtaken());
    }

    pub(super) fn finish(self, outcome: &Result<Done, Refusal>) {
        for reply in self.replies {
            reply.finish(outcome.clone());
        }
    }
}

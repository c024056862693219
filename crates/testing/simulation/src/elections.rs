//! Election safety: a replica votes for at most one candidate per term, and a term has at most one
//! leader.
//!
//! Votes are observed in outgoing messages. A replica that loses its vote in a crash is therefore
//! caught when it votes again, even if no harm results.

use std::collections::BTreeMap;

use kvproto::eraftpb::MessageType;
use kvproto::raft_serverpb::RaftMessage;

#[derive(Default)]
pub(crate) struct Elections {
    /// The candidate voted for, by region, replica and term.
    votes: BTreeMap<(u64, u64, u64), u64>,
    /// The leader's store, by region and term.
    leaders: BTreeMap<(u64, u64), u64>,
}

impl Elections {
    /// Records the vote in an outgoing message, if it has one.
    pub(crate) fn voted(&mut self, message: &RaftMessage) {
        let (region_id, raft) = (message.get_region_id(), message.get_message());
        let candidate = match raft.get_msg_type() {
            // A candidate has voted for itself.
            MessageType::MsgRequestVote => raft.from,
            MessageType::MsgRequestVoteResponse if !raft.reject => raft.to,
            _ => return,
        };
        let vote = (region_id, raft.from, raft.term);
        let first = *self.votes.entry(vote).or_insert(candidate);
        assert_eq!(
            first, candidate,
            "replica {} of region {region_id} votes twice in term {}",
            raft.from, raft.term
        );
    }

    /// Records that a store has won an election.
    pub(crate) fn won(&mut self, region_id: u64, term: u64, store_id: u64) {
        let first = *self.leaders.entry((region_id, term)).or_insert(store_id);
        assert_eq!(
            first, store_id,
            "two stores lead region {region_id} in term {term}"
        );
    }

    /// Returns the last term in which a region has had a leader.
    pub(crate) fn last_won(&self, region_id: u64) -> Option<u64> {
        let mut terms = self.leaders.range((region_id, 0)..=(region_id, u64::MAX));
        terms.next_back().map(|((_, term), _)| *term)
    }
}

//! Read index: reads that must first confirm leadership with a quorum.
//!
//! 1. The reads of one round share one request. They must see everything that was committed when
//!    the request was made, which is the index in its `ReadState`.
//! 2. They are served once that index and an entry of the leader's own term are applied.
//! 3. If the peer steps down they are rejected: the confirmation belongs to a past term.

use std::collections::VecDeque;

use fail::fail_point;
use kvproto_messages::eraftpb::{Message, MessageType};
use kvproto_messages::kvrpcpb::LockInfo;
use kvproto_messages::raft_cmdpb::ReadIndexRequest;
use runtime::Instant;

use crate::command::{ReadCommand, Rejection};
use crate::peer::wire::{ReadContext, ReadId};
use crate::peer::{Facts, Lease};

/// The reads that share one confirmation of the leadership.
struct Request {
    id: Vec<u8>,
    began: Instant,
    /// The read index, known once a quorum has responded.
    index: Option<u64>,
    reads: Vec<ReadCommand>,
    remote_reads: Vec<RemoteRead>,
}

/// The read index request of a follower.
struct RemoteRead {
    peer_id: u64,
    id: ReadId,
}

/// The result of the lock check for a follower's reads.
enum LockCheck {
    Passed,
    Blocked(Box<LockInfo>),
    /// The reads have a timestamp that PD cannot have issued.
    InvalidTimestamp,
}

/// The reads that wait on a leader: its own, and the read index requests of its followers.
#[derive(Default)]
pub(in crate::peer) struct LeaderReads {
    queued: Vec<ReadCommand>,
    /// The requests of followers that have passed the lock check.
    queued_remote: Vec<RemoteRead>,
    /// In the order in which they began.
    pending: VecDeque<Request>,
    /// A lease renewal is requested without a read.
    needs_renewal: bool,
    /// A request has started since the last call of `take_has_asked_quorum`.
    has_asked_quorum: bool,
    last_id: u64,
}

impl LeaderReads {
    pub(in crate::peer) fn is_empty(&self) -> bool {
        !self.has_queued() && self.pending.is_empty()
    }

    /// Returns whether reads wait for a read index request to start.
    pub(in crate::peer) fn has_queued(&self) -> bool {
        !self.queued.is_empty() || !self.queued_remote.is_empty()
    }

    pub(in crate::peer) fn enqueue(&mut self, read: ReadCommand) {
        self.queued.push(read);
    }

    /// Takes a follower's `MsgReadIndex`. Returns the response if a lock blocks its reads.
    ///
    /// A peer that is not the leader does not respond: the follower asks the next leader.
    pub(in crate::peer) fn receive_request(
        &mut self,
        facts: &Facts<'_>,
        peer_id: u64,
        context: ReadContext,
    ) -> Option<Message> {
        if !facts.is_leader() {
            return None;
        }

        let read = RemoteRead {
            peer_id,
            id: context.id,
        };
        match check_locks(facts, &context.request.unwrap_or_default()) {
            LockCheck::Passed => self.queued_remote.push(read),
            LockCheck::Blocked(lock) => return Some(read.response(facts, Some(*lock))),
            LockCheck::InvalidTimestamp => {}
        }
        None
    }

    /// Requests a quorum round without a read, so that later reads find a valid lease.
    pub(in crate::peer) fn request_renewal(&mut self) {
        self.needs_renewal = self.pending.is_empty();
    }

    /// Starts a request for the queued reads if they need one, and returns its id for raft-rs.
    pub(in crate::peer) fn start_request(
        &mut self,
        facts: &Facts<'_>,
        lease: &Lease,
        now: Instant,
    ) -> Option<Vec<u8>> {
        if !facts.has_own_entry_applied() {
            return None;
        }

        // Under the lease, the requests of followers need no quorum round.
        if !self.queued_remote.is_empty() && lease.allows_read(facts, now) {
            self.pending.push_back(Request {
                id: Vec::new(),
                began: now,
                index: Some(facts.commit_index),
                reads: Vec::new(),
                remote_reads: std::mem::take(&mut self.queued_remote),
            });
        }

        if !self.has_queued() && !std::mem::take(&mut self.needs_renewal) {
            return None;
        }

        self.has_asked_quorum = true;
        self.last_id += 1;
        let id = [facts.peer_id().to_be_bytes(), self.last_id.to_be_bytes()].concat();
        self.pending.push_back(Request {
            id: id.clone(),
            began: now,
            index: None,
            reads: std::mem::take(&mut self.queued),
            remote_reads: std::mem::take(&mut self.queued_remote),
        });
        Some(id)
    }

    /// Returns whether reads have needed a quorum round since the last call.
    pub(in crate::peer) fn take_has_asked_quorum(&mut self) -> bool {
        std::mem::take(&mut self.has_asked_quorum)
    }

    /// Records the read index that a quorum has confirmed. Returns when the request began.
    pub(in crate::peer) fn confirmed(&mut self, id: &[u8], index: u64) -> Option<Instant> {
        let place = self.place_of(id)?;

        // Earlier requests can use the same index: it is at least as recent as their own.
        for request in self.pending.iter_mut().take(place + 1) {
            request.index.get_or_insert(index);
        }
        Some(self.pending[place].began)
    }

    fn place_of(&self, id: &[u8]) -> Option<usize> {
        fail_point!("raftstore_read_state_of_another_request", |_| {
            self.pending.len().checked_sub(1)
        });

        self.pending.iter().position(|request| request.id == id)
    }

    /// Serves the reads whose read index is applied. Returns the responses for the followers.
    pub(in crate::peer) fn serve(&mut self, facts: &Facts<'_>) -> Vec<Message> {
        let mut responses = Vec::new();
        if !facts.has_own_entry_applied() {
            return responses;
        }

        let applied = facts.applied.index;
        let is_applied =
            |request: &mut Request| request.index.is_some_and(|index| index <= applied);
        while let Some(request) = self.pending.pop_front_if(is_applied) {
            let remote_reads = request.remote_reads.iter();
            responses.extend(remote_reads.map(|read| read.response(facts, None)));

            for read in request.reads {
                super::serve(facts, read);
            }
        }
        responses
    }

    pub(in crate::peer) fn reject_all(&mut self, error: &Rejection) {
        fail_point!("raftstore_reads_kept_after_step_down", |_| ());

        let pending = self.pending.drain(..).flat_map(|request| request.reads);
        for read in pending.chain(self.queued.drain(..)) {
            (read.reply)(Err(error.clone()));
        }

        self.queued_remote.clear();
        self.needs_renewal = false;
    }
}

impl RemoteRead {
    fn response(&self, facts: &Facts<'_>, lock: Option<LockInfo>) -> Message {
        let context = ReadContext {
            id: self.id,
            request: None,
            lock,
        };

        let kind = MessageType::MsgReadIndexResp;
        let mut response = context.to_message(kind, facts.peer_id(), self.peer_id);
        response.term = facts.term;
        response.index = facts.applied.index;
        response
    }
}

/// Raises `max_ts` and checks the memory locks, as for a read on the leader itself.
fn check_locks(facts: &Facts<'_>, request: &ReadIndexRequest) -> LockCheck {
    fail_point!("raftstore_follower_read_ignores_locks", |_| {
        LockCheck::Passed
    });

    let start_ts = request.get_start_ts();
    let checker = facts.meta.and_then(|meta| meta.hooks.lock_checker.as_ref());
    let Some(checker) = checker.filter(|_| start_ts != 0) else {
        return LockCheck::Passed;
    };
    if !checker.raise_max_ts(start_ts) {
        return LockCheck::InvalidTimestamp;
    }

    for range in request.get_key_ranges() {
        // Only the part within the region is checked. An empty end key is unbounded.
        let start = range.get_start_key().max(facts.region.get_start_key());
        let ends = [range.get_end_key(), facts.region.get_end_key()].into_iter();
        let end = ends.filter(|end| !end.is_empty()).min().unwrap_or_default();
        if !end.is_empty() && end <= start {
            continue;
        }

        if let Some(lock) = checker.blocking_lock(start_ts, start, end) {
            return LockCheck::Blocked(Box::new(lock));
        }
    }
    LockCheck::Passed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Calls, Fixture, LAST_INDEX, TERM, position, second};

    #[test]
    fn confirmation_counts_for_earlier_requests_but_not_for_later_ones() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let lease = Lease::new(facts.config.lease());
        let calls = Calls::default();

        let mut reads = LeaderReads::default();
        let ids = [("a", 1), ("b", 2), ("c", 3)].map(|(name, seconds)| {
            reads.enqueue(calls.read(name, &facts));
            reads.start_request(&facts, &lease, second(seconds))
        });

        let began = reads.confirmed(ids[1].as_ref().unwrap(), LAST_INDEX + 1);
        assert_eq!(began, Some(second(2)));
        reads.serve(&facts);
        assert!(calls.take().is_empty(), "the read index is not applied");

        reads.serve(&Facts {
            applied: position(LAST_INDEX + 1),
            ..facts
        });
        assert_eq!(calls.take(), ["a served at 101", "b served at 101"]);

        reads.reject_all(&facts.no_leader());
        assert_eq!(calls.take(), ["c rejected"]);
        assert!(reads.is_empty());
    }

    #[test]
    fn request_of_a_follower_needs_no_quorum_round_under_the_lease() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let mut lease = Lease::new(facts.config.lease());
        lease.begin_term(&facts);
        lease.renew(second(0));

        let mut reads = LeaderReads::default();
        reads.receive_request(&facts, 2, ReadContext::default());
        assert_eq!(reads.start_request(&facts, &lease, second(1)), None);

        let responses = reads.serve(&facts);
        assert_eq!(responses.len(), 1);
        assert_eq!(responses[0].to, 2);
        assert_eq!((responses[0].index, responses[0].term), (LAST_INDEX, TERM));

        reads.receive_request(&facts, 2, ReadContext::default());
        assert!(reads.start_request(&facts, &lease, second(60)).is_some());
        assert!(reads.serve(&facts).is_empty());
    }
}

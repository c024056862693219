//! Follower reads: linearizable reads on a replica that is not the leader.
//!
//! 1. The follower sends `MsgReadIndex` with a new id, one for all queued reads. It names their
//!    highest timestamp and their key ranges. While it awaits a nearby leader, new reads
//!    stay queued, so a busy follower has one request in flight instead of one for each round.
//! 2. The leader raises `max_ts` and checks its memory locks, as for a read of its own. It confirms
//!    its leadership, applies what was committed until then, and responds with its applied index.
//! 3. The follower serves the reads once it has applied that index.
//!
//! Any response with the id was produced after the reads began, so a request can be repeated, also
//! to a later leader. A response never counts for another id: that request may have another
//! timestamp or other ranges.
//!
//! A leader advertises no commit index beyond its applied index (`outbox`). So what a follower has
//! served is visible to every later read on the leader.

use std::time::Duration;

use fail::fail_point;
use kvproto_messages::eraftpb::{Message, MessageType};
use kvproto_messages::raft_cmdpb::ReadIndexRequest;
use runtime::Instant;

use crate::command::{FollowerRead, Rejection};
use crate::log::Position;
use crate::peer::wire::{ReadContext, ReadId};
use crate::peer::{Facts, admission, mix};
use crate::rejections;

/// A read fails after this many ticks, so that its client can try another replica.
const TICKS_MAX: usize = 3;
/// With more ranges than this, the leader checks the whole region for locks.
const RANGES_MAX: usize = 256;
/// New reads wait for the response to an earlier request only if it should take less than this. On
/// a longer link, the added latency would matter more than the saved messages.
const SHORT_ROUND_TRIP: Duration = Duration::from_millis(5);
/// The upper half of a request's id is a salt, and the lower half a counter.
const SALT_SHIFT: u32 = u64::BITS;

struct Request {
    id: ReadId,
    reads: Vec<FollowerRead>,
    state: State,
    /// When it was last sent. `None` before that, and once its round trip has been measured.
    sent_at: Option<Instant>,
    ticks: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unsent,
    Sent {
        leader_id: u64,
    },
    /// The leader has responded with this read index, and its term.
    Confirmed(Position),
}

impl Request {
    fn needs_sending(&self, facts: &Facts<'_>) -> bool {
        facts.knows_leader()
            && match self.state {
                State::Unsent => true,
                State::Sent { leader_id } => leader_id != facts.leader_id,
                State::Confirmed(_) => false,
            }
    }

    /// Returns whether the current leader has had less than a short round trip to respond.
    fn is_awaiting_response(&self, facts: &Facts<'_>, now: Instant) -> bool {
        let leader_id = facts.leader_id;
        let is_recent = |sent_at| now < sent_at + SHORT_ROUND_TRIP;

        self.state == State::Sent { leader_id } && self.sent_at.is_some_and(is_recent)
    }

    fn read_index(&self) -> Option<Position> {
        match self.state {
            State::Confirmed(read_index) => Some(read_index),
            _ => None,
        }
    }

    fn is_applied(&self, applied: Position) -> bool {
        let Some(read_index) = self.read_index() else {
            return false;
        };
        fail_point!("raftstore_follower_read_unapplied", |_| true);

        // The entry at a read index has the leader's term. A follower that has reached the index in
        // an earlier term has applied another history.
        read_index.index <= applied.index && read_index.term <= applied.term
    }
}

/// What the next round does with the queued reads.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum QueueState {
    /// It decides whether to send a request for them.
    #[default]
    Undecided,
    /// Nothing: they wait for the response to an earlier request. A read, a response or a tick
    /// ends this state. So if a response is lost, they may wait for a tick, as its own reads do.
    Held,
}

/// The reads that wait on a follower.
#[derive(Default)]
pub(in crate::peer) struct FollowerReads {
    queued: Vec<FollowerRead>,
    queue_state: QueueState,
    pending: Vec<Request>,
    /// The round-trip time of the last confirmed request.
    round_trip: Duration,
    last_id: u64,
}

impl FollowerReads {
    pub(in crate::peer) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.pending.is_empty()
    }

    /// Checks a read and queues it. A replica that `is_rebuilding` rejects it.
    pub(in crate::peer) fn enqueue(
        &mut self,
        facts: &Facts<'_>,
        read: FollowerRead,
        is_rebuilding: bool,
    ) {
        let checked = facts
            .peer_state()
            .check_peer(&read.read.request_ctx.ctx)
            .map_err(rejections::of)
            .and_then(|()| admission::check_region_for_read(facts, &read.read));

        match checked {
            Err(error) => reject([read], &error),
            Ok(()) if is_rebuilding => {
                reject([read], &facts.not_ready("the replica is being rebuilt"));
            }
            Ok(()) => {
                self.queued.push(read);
                self.queue_state = QueueState::Undecided;
            }
        }
    }

    /// Returns whether [`take_requests`](Self::take_requests) has work.
    pub(in crate::peer) fn has_requests(&self, facts: &Facts<'_>) -> bool {
        let has_new_reads = !self.queued.is_empty() && self.queue_state != QueueState::Held;
        let mut pending = self.pending.iter();

        has_new_reads || pending.any(|request| request.needs_sending(facts))
    }

    /// Returns the new requests, and those whose leader has changed or has not responded.
    pub(in crate::peer) fn take_requests(
        &mut self,
        facts: &Facts<'_>,
        now: Instant,
    ) -> Vec<Message> {
        let mut messages = Vec::new();
        if self.is_empty() {
            return messages;
        }
        if facts.is_leader() {
            self.reject_all(facts, "the replica has become the leader");
            return messages;
        }

        self.measure_round_trip(now);

        let mut pending = self.pending.iter();
        let expects_response_soon = self.round_trip < SHORT_ROUND_TRIP
            && pending.any(|request| request.is_awaiting_response(facts, now));
        if expects_response_soon {
            self.queue_state = QueueState::Held;
        } else {
            self.queue_state = QueueState::Undecided;
            self.add_queued_reads(facts, now);
        }

        let leader_id = facts.leader_id;
        for request in &mut self.pending {
            if request.needs_sending(facts) {
                request.state = State::Sent { leader_id };
                request.sent_at = Some(now);

                let context = ReadContext {
                    id: request.id,
                    request: lock_check(facts, &request.reads),
                    lock: None,
                };
                let kind = MessageType::MsgReadIndex;
                messages.push(context.to_message(kind, facts.peer_id(), leader_id));
            }
        }
        messages
    }

    /// A response wakes the peer, so the round after it marks its arrival.
    fn measure_round_trip(&mut self, now: Instant) {
        for request in &mut self.pending {
            if request.read_index().is_some()
                && let Some(sent_at) = request.sent_at.take()
            {
                self.round_trip = now.saturating_duration_since(sent_at);
            }
        }
    }

    fn add_queued_reads(&mut self, facts: &Facts<'_>, now: Instant) {
        // The maximum timestamp raises no `max_ts`, so it cannot stand for lower ones.
        let queued = std::mem::take(&mut self.queued).into_iter();
        let (latest, others): (Vec<_>, Vec<_>) =
            queued.partition(|read| read.read.start_ts == u64::MAX);

        let salt = mix(facts.seed ^ mix(facts.peer_id()) ^ now.as_nanos());
        for reads in [latest, others] {
            if !reads.is_empty() {
                self.add_request(reads, salt);
            }
        }
    }

    /// `salt` keeps the ids apart from those of an earlier run of the peer.
    fn add_request(&mut self, reads: Vec<FollowerRead>, salt: u64) {
        self.last_id += 1;
        let id = u128::from(salt) << SALT_SHIFT | u128::from(self.last_id);

        self.pending.push(Request {
            id: id.to_be_bytes(),
            reads,
            state: State::Unsent,
            sent_at: None,
            ticks: 0,
        });
    }

    fn place_of(&self, id: ReadId) -> Option<usize> {
        fail_point!("raftstore_read_index_of_another_request", |_| {
            self.pending.len().checked_sub(1)
        });

        self.pending.iter().position(|request| request.id == id)
    }

    /// Takes the leader's response. Returns its read index, which is committed.
    pub(in crate::peer) fn receive_response(
        &mut self,
        response: &Message,
        context: ReadContext,
    ) -> Option<Position> {
        let place = self.place_of(context.id)?;
        if self.pending[place].read_index().is_some() {
            return None;
        }
        self.queue_state = QueueState::Undecided;

        let Some(lock) = context.lock else {
            let read_index = Position {
                index: response.index,
                term: response.term,
            };
            self.pending[place].state = State::Confirmed(read_index);
            return Some(read_index);
        };

        let mut request = self.pending.remove(place);
        if request.reads.len() > 1 {
            // The lock may block only some of the reads, so each asks on its own.
            let previous_salt = (u128::from_be_bytes(request.id) >> SALT_SHIFT) as u64;
            for read in request.reads {
                self.add_request(vec![read], mix(previous_salt));
            }
        } else if let Some(read) = request.reads.pop() {
            (read.locked)(lock);
        }
        None
    }

    /// Serves the reads whose read index is applied. Returns the read indexes of the others.
    pub(in crate::peer) fn serve(&mut self, facts: &Facts<'_>) -> Vec<Position> {
        let applied = self
            .pending
            .extract_if(.., |request| request.is_applied(facts.applied));
        for read in applied.flat_map(|request| request.reads) {
            super::serve(facts, read.read);
        }

        self.pending
            .iter()
            .filter_map(Request::read_index)
            .collect()
    }

    /// Repeats the requests that have no response, and fails the reads that have waited too long.
    pub(in crate::peer) fn tick(&mut self, facts: &Facts<'_>) {
        self.queue_state = QueueState::Undecided;

        for request in &mut self.pending {
            request.ticks += 1;
            if let State::Sent { .. } = request.state {
                request.state = State::Unsent;
            }
        }

        let expired = self
            .pending
            .extract_if(.., |request| request.ticks > TICKS_MAX);
        for request in expired {
            let error = match request.state {
                State::Confirmed(_) => facts.not_ready("the replica lags behind its leader"),
                _ => facts.not_leader(),
            };
            reject(request.reads, &error);
        }
    }

    /// Rejects all reads as not ready, for `reason`.
    pub(in crate::peer) fn reject_all(&mut self, facts: &Facts<'_>, reason: &str) {
        if !self.is_empty() {
            self.fail_all(&facts.not_ready(reason));
        }
    }

    pub(in crate::peer) fn fail_all(&mut self, error: &Rejection) {
        let pending = std::mem::take(&mut self.pending).into_iter();
        let reads = pending.flat_map(|request| request.reads);

        reject(reads.chain(std::mem::take(&mut self.queued)), error);
    }
}

fn reject(reads: impl IntoIterator<Item = FollowerRead>, error: &Rejection) {
    for read in reads {
        (read.read.reply)(Err(error.clone()));
    }
}

/// Returns the lock check that covers all `reads`, unless none of them has a timestamp.
fn lock_check(facts: &Facts<'_>, reads: &[FollowerRead]) -> Option<ReadIndexRequest> {
    let timed_reads = || reads.iter().filter(|read| read.read.start_ts != 0);

    let mut request = ReadIndexRequest::default();
    request.set_start_ts(timed_reads().map(|read| read.read.start_ts).max()?);

    let range_count: usize = timed_reads().map(|read| read.ranges.len()).sum();
    if range_count <= RANGES_MAX && timed_reads().all(|read| !read.ranges.is_empty()) {
        request.set_key_ranges(timed_reads().flat_map(|read| read.ranges.clone()).collect());
    } else {
        // The leader checks no locks without a range.
        let whole_region = request.mut_key_ranges().push_default();
        whole_region.set_start_key(facts.region.get_start_key().to_vec());
        whole_region.set_end_key(facts.region.get_end_key().to_vec());
    }
    Some(request)
}

#[cfg(test)]
mod tests {
    use kvproto_messages::kvrpcpb::LockInfo;

    use super::*;
    use crate::peer::facts::fixture::{Calls, Fixture, LAST_INDEX, TERM, position, second};

    /// Queues reads with these names and timestamps.
    fn queued(facts: &Facts<'_>, calls: &Calls, reads: &[(&'static str, u64)]) -> FollowerReads {
        let mut queue = FollowerReads::default();
        enqueue(&mut queue, facts, calls, reads);
        queue
    }

    fn enqueue(
        queue: &mut FollowerReads,
        facts: &Facts<'_>,
        calls: &Calls,
        reads: &[(&'static str, u64)],
    ) {
        for &(name, start_ts) in reads {
            let mut read = calls.read(name, facts);
            read.start_ts = start_ts;

            let calls = calls.clone();
            let read = FollowerRead {
                read,
                ranges: Vec::new(),
                locked: Box::new(move |_| calls.record(name, "locked")),
            };
            queue.enqueue(facts, read, false);
        }
    }

    fn respond(reads: &mut FollowerReads, request: &Message, lock: Option<LockInfo>) {
        let mut response = Message::default();
        response.index = LAST_INDEX + 1;
        response.term = TERM;

        let context = ReadContext {
            lock,
            ..ReadContext::of(request).unwrap()
        };
        reads.receive_response(&response, context);
    }

    #[test]
    fn read_waits_until_its_read_index_is_applied_in_the_term_of_the_leader() {
        let fixture = Fixture::new();
        let mut facts = fixture.follower();
        let calls = Calls::default();
        let mut reads = queued(&facts, &calls, &[("a", 5), ("b", 8)]);

        let requests = reads.take_requests(&facts, second(0));
        assert_eq!(requests.len(), 1);
        let lock_check = ReadContext::of(&requests[0]).unwrap().request.unwrap();
        assert_eq!(lock_check.get_start_ts(), 8);
        assert_eq!(lock_check.get_key_ranges()[0].get_end_key(), b"m");

        respond(&mut reads, &requests[0], None);
        facts.applied = Position {
            index: LAST_INDEX + 1,
            term: TERM - 1,
        };
        assert_eq!(reads.serve(&facts), [position(LAST_INDEX + 1)]);
        assert!(calls.take().is_empty());

        facts.applied.term = TERM;
        reads.serve(&facts);
        assert_eq!(calls.take(), ["a served at 101", "b served at 101"]);
    }

    #[test]
    fn reads_that_arrive_while_a_response_is_awaited_share_the_next_request() {
        let fixture = Fixture::new();
        let mut facts = fixture.follower();
        let calls = Calls::default();
        let mut reads = queued(&facts, &calls, &[("a", 5)]);
        let first = reads.take_requests(&facts, second(0));

        for read in [("b", 6), ("c", 7)] {
            enqueue(&mut reads, &facts, &calls, &[read]);
            assert_eq!(reads.take_requests(&facts, second(0)), []);
            assert!(!reads.has_requests(&facts));
        }

        respond(&mut reads, &first[0], None);
        assert!(reads.has_requests(&facts));
        let next = reads.take_requests(&facts, second(0));
        assert_eq!(next.len(), 1);

        // The first response is older than the later reads, and must not serve them.
        facts.applied = position(LAST_INDEX + 1);
        reads.serve(&facts);
        assert_eq!(calls.take(), ["a served at 101"]);

        respond(&mut reads, &next[0], None);
        reads.serve(&facts);
        assert_eq!(calls.take(), ["b served at 101", "c served at 101"]);
    }

    #[test]
    fn reads_wait_neither_for_an_overdue_response_nor_for_a_distant_leader() {
        let fixture = Fixture::new();
        let facts = fixture.follower();
        let calls = Calls::default();
        let mut reads = queued(&facts, &calls, &[("a", 5)]);
        let first = reads.take_requests(&facts, second(0));
        let late = second(0) + SHORT_ROUND_TRIP;

        enqueue(&mut reads, &facts, &calls, &[("b", 6)]);
        assert_eq!(reads.take_requests(&facts, late).len(), 1);

        // The second request is recent, but the first has shown that the link is long.
        respond(&mut reads, &first[0], None);
        enqueue(&mut reads, &facts, &calls, &[("c", 7)]);
        assert_eq!(reads.take_requests(&facts, late).len(), 1);
    }

    #[test]
    fn lock_blocks_only_the_read_that_meets_it_on_its_own() {
        let fixture = Fixture::new();
        let facts = fixture.follower();
        let calls = Calls::default();
        let mut reads = queued(&facts, &calls, &[("a", 5), ("b", 8)]);

        let shared = reads.take_requests(&facts, second(0));
        respond(&mut reads, &shared[0], Some(LockInfo::default()));
        assert!(calls.take().is_empty());

        let separate = reads.take_requests(&facts, second(0));
        respond(&mut reads, &separate[1], Some(LockInfo::default()));
        assert_eq!(calls.take(), ["b locked"]);
    }

    #[test]
    fn request_is_repeated_to_a_new_leader_and_after_a_tick_until_it_expires() {
        let fixture = Fixture::new();
        let mut facts = fixture.follower();
        let calls = Calls::default();
        let mut reads = queued(&facts, &calls, &[("a", 5)]);

        assert_eq!(reads.take_requests(&facts, second(0))[0].to, 2);
        assert!(!reads.has_requests(&facts));

        facts.leader_id = 3;
        for _ in 0..=TICKS_MAX {
            assert_eq!(reads.take_requests(&facts, second(0))[0].to, 3);
            reads.tick(&facts);
        }
        assert_eq!(calls.take(), ["a rejected"]);
    }
}

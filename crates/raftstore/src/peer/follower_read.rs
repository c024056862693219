//! Follower reads: linearizable reads on a replica that is not the leader.
//!
//! 1. The follower sends `MsgReadIndex` with a new id, one for the reads of a round. It names their
//!    highest timestamp and their key ranges.
//! 2. The leader raises `max_ts` and checks its memory locks, as for a read of its own. It confirms
//!    its leadership, applies what was committed until then, and responds with its applied index.
//! 3. The follower serves the reads once it has applied that index.
//!
//! Any response with the id was produced after the reads began, so a request can be repeated, also
//! to a later leader. A response never counts for another id: that request may have another
//! timestamp or other ranges.
//!
//! A leader advertises no commit index beyond its applied index (`sending`). So what a follower has
//! served is visible to every later read on the leader.

use fail::fail_point;
use kv::region_error;
use kvproto::eraftpb::{Entry, Message, MessageType};
use kvproto::kvrpcpb::LockInfo;
use kvproto::raft_cmdpb::ReadIndexRequest;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::read_context::{ReadContext, ReadId};
use super::{Peer, mix};
use crate::command::{FollowerRead, Rejection};
use crate::log::Position;
use crate::{Feature, rejections};

/// A read fails after this many ticks, so that its client can try another replica.
const TICKS_MAX: usize = 3;
/// With more ranges than this, the leader checks the whole region for locks.
const RANGES_MAX: usize = 256;

struct Request {
    id: ReadId,
    reads: Vec<FollowerRead>,
    /// The leader that was asked last; `None` if the request must be sent.
    sent_to: Option<u64>,
    /// The read index, with the leader's term.
    index: Option<Position>,
    ticks: usize,
}

/// The reads that wait on a follower.
#[derive(Default)]
pub(super) struct FollowerReads {
    queued: Vec<FollowerRead>,
    pending: Vec<Request>,
    last_id: u64,
}

/// The read index request of a follower, on the leader.
pub(super) struct RemoteRead {
    peer_id: u64,
    id: ReadId,
}

impl FollowerReads {
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.pending.is_empty()
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(super) fn reject_all(&mut self, error: &Rejection) {
        let pending = std::mem::take(&mut self.pending).into_iter();
        let reads = pending.flat_map(|request| request.reads);
        reject(reads.chain(std::mem::take(&mut self.queued)), error);
    }

    /// `salt` keeps the ids apart from those of an earlier run of the peer.
    fn add_request(&mut self, reads: Vec<FollowerRead>, salt: u64) {
        self.last_id += 1;
        self.pending.push(Request {
            id: (u128::from(salt) << 64 | u128::from(self.last_id)).to_be_bytes(),
            reads,
            sent_to: None,
            index: None,
            ticks: 0,
        });
    }

    fn place(&self, id: ReadId) -> Option<usize> {
        fail_point!("raftstore_read_index_of_another_request", |_| {
            self.pending.len().checked_sub(1)
        });
        self.pending.iter().position(|request| request.id == id)
    }
}

fn reject(reads: impl IntoIterator<Item = FollowerRead>, error: &Rejection) {
    for read in reads {
        (read.read.reply)(Err(error.clone()));
    }
}

/// Returns the lock check that covers all `reads`, unless none of them has a timestamp.
fn lock_check(reads: &[FollowerRead]) -> Option<ReadIndexRequest> {
    let timed = reads.iter().filter(|it| it.read.start_ts != 0);
    let mut request = ReadIndexRequest::default();
    request.set_start_ts(timed.clone().map(|it| it.read.start_ts).max()?);
    let count: usize = timed.clone().map(|it| it.ranges.len()).sum();
    if count <= RANGES_MAX && timed.clone().all(|it| !it.ranges.is_empty()) {
        request.set_key_ranges(timed.flat_map(|it| it.ranges.clone()).collect());
    }
    Some(request)
}

/// The follower's side.
impl<L: RaftLog> Peer<L> {
    /// Serves a linearizable read, whether or not this peer is the leader.
    pub fn follower_read(&mut self, read: FollowerRead, now: Instant) {
        let can_ask = self.supports(Feature::ReplicaRead) && self.is_initialized();
        if self.is_leader() || !can_ask {
            return self.read(read.read, now);
        }
        let peer = self.state().check_peer(&read.read.envelope.ctx);
        let checked = peer.map_err(rejections::of);
        if let Err(error) = checked.and_then(|()| self.check_read(&read.read)) {
            return reject([read], &error);
        }
        if self.is_restoring() || self.role.is_fenced {
            return reject([read], &self.not_ready("the replica is being rebuilt"));
        }
        self.reads.on_follower.queued.push(read);
    }

    pub(super) fn not_ready(&self, reason: &str) -> Rejection {
        region_error::read_index_not_ready(self.region().get_id(), reason).into()
    }

    /// Sends the new requests, and those whose leader has changed or has not responded.
    pub(super) fn request_read_indexes(&mut self, now: Instant) {
        if self.reads.on_follower.is_empty() {
            return;
        }
        if self.is_leader() {
            let error = self.not_ready("the replica has become the leader");
            return self.reads.on_follower.reject_all(&error);
        }
        let salt = mix(self.context.seed ^ mix(self.me.get_id()) ^ now.as_nanos());
        let reads = &mut self.reads.on_follower;
        // The maximum timestamp raises no `max_ts`, so it cannot stand for lower ones.
        let queued = std::mem::take(&mut reads.queued).into_iter();
        let (latest, others) = queued.partition(|it| it.read.start_ts == u64::MAX);
        for group in [latest, others].into_iter().filter(|it| !Vec::is_empty(it)) {
            reads.add_request(group, salt);
        }
        let leader = self.raft.raft.leader_id;
        let mut contexts = Vec::new();
        for request in reads.pending.iter_mut().filter(|it| it.index.is_none()) {
            if leader != raft::INVALID_ID && request.sent_to.replace(leader) != Some(leader) {
                contexts.push(ReadContext {
                    id: request.id,
                    request: lock_check(&request.reads),
                    lock: None,
                });
            }
        }
        for mut context in contexts {
            // The leader checks no locks without a range.
            if let Some(check) = context
                .request
                .as_mut()
                .filter(|it| it.key_ranges.is_empty())
            {
                let whole = check.mut_key_ranges().push_default();
                whole.set_start_key(self.region().get_start_key().to_vec());
                whole.set_end_key(self.region().get_end_key().to_vec());
            }
            self.send_read_message(MessageType::MsgReadIndex, leader, &context);
        }
    }

    pub(super) fn receive_read_index(&mut self, response: &Message, context: ReadContext) {
        let reads = &mut self.reads.on_follower;
        let place = reads.place(context.id);
        let Some(place) = place.filter(|it| reads.pending[*it].index.is_none()) else {
            return;
        };
        let Some(lock) = context.lock else {
            let (index, term) = (response.index, response.term);
            reads.pending[place].index = Some(Position { index, term });
            return self.learn_commit(index, term);
        };
        let mut request = reads.pending.remove(place);
        if let [_, _, ..] = request.reads[..] {
            // The lock may block only some of the reads.
            let salt = mix(u128::from_be_bytes(request.id).rotate_left(64) as u64);
            for read in request.reads {
                reads.add_request(vec![read], salt);
            }
        } else if let Some(read) = request.reads.pop() {
            (read.locked)(lock);
        }
    }

    /// Commits the log up to an entry that the leader of `term` has appended and committed, if this
    /// follower has it. Otherwise it would learn of the commit with the next entry or heartbeat.
    pub fn learn_commit(&mut self, index: u64, term: u64) {
        let takes_part = !self.is_paused() && !self.role.is_fenced && !self.is_frozen();
        if takes_part && !self.is_leader() && term != 0 {
            self.raft.raft.raft_log.maybe_commit(index, term);
        }
    }

    pub(super) fn serve_follower_reads(&mut self) {
        if self.reads.on_follower.pending.is_empty() {
            return;
        }
        let applied = self.apply.applied();
        let is_reached = |request: &mut Request| {
            fail_point!("raftstore_follower_read_unapplied", |_| request
                .index
                .is_some());
            // The entry at a read index has the leader's term. A follower that has reached the
            // index in an earlier term has applied another history.
            request.index.is_some_and(|read_index| {
                read_index.index <= applied.index && read_index.term <= applied.term
            })
        };
        let pending = &mut self.reads.on_follower.pending;
        let served: Vec<_> = pending.extract_if(.., is_reached).collect();
        // The entry at the read index may have arrived after the response.
        let newest = pending.iter().filter_map(|it| it.index);
        for at in newest.collect::<Vec<_>>() {
            self.learn_commit(at.index, at.term);
        }
        for read in served.into_iter().flat_map(|it| it.reads) {
            let checked = self.check_read(&read.read);
            (read.read.reply)(checked.map(|()| self.view()));
        }
    }

    /// Repeats the requests that have no response, and fails the reads that have waited too long.
    pub(super) fn tick_follower_reads(&mut self) {
        let pending = &mut self.reads.on_follower.pending;
        let expired = pending.extract_if(.., |request| {
            request.ticks += 1;
            request.sent_to = None;
            request.ticks > TICKS_MAX
        });
        for request in expired.collect::<Vec<_>>() {
            let error = match request.index {
                Some(_) => self.not_ready("the replica lags behind its leader"),
                None => region_error::not_leader(self.region().get_id(), self.leader()).into(),
            };
            reject(request.reads, &error);
        }
    }

    /// Returns whether a round would send a read index request.
    pub(super) fn has_read_index_to_request(&self) -> bool {
        let (reads, leader) = (&self.reads.on_follower, self.raft.raft.leader_id);
        let is_unsent = |it: &Request| it.index.is_none() && it.sent_to != Some(leader);
        reads.has_queued() || (leader != raft::INVALID_ID && reads.pending.iter().any(is_unsent))
    }

    fn send_read_message(&mut self, kind: MessageType, to: u64, context: &ReadContext) {
        let mut message = Message::default();
        message.set_msg_type(kind);
        (message.from, message.to) = (self.me.get_id(), to);
        if kind == MessageType::MsgReadIndexResp {
            (message.term, message.index) = (self.term(), self.apply.applied().index);
        }
        let mut entry = Entry::default();
        entry.data = context.to_bytes().into();
        message.entries.push(entry);
        let wrapped = self.wrap_all(vec![message]);
        self.outbox.push_all(wrapped);
    }
}

/// The leader's side.
impl<L: RaftLog> Peer<L> {
    /// A peer that is not the leader does not respond: the follower asks the next leader.
    pub(super) fn receive_read_request(&mut self, peer_id: u64, context: ReadContext) {
        if !self.is_leader() {
            return;
        }
        let id = context.id;
        match context.request.map_or(Ok(()), |it| self.check_locks(&it)) {
            Ok(()) => self.reads.enqueue_remote(RemoteRead { peer_id, id }),
            Err(None) => {}
            Err(Some(lock)) => {
                let (request, lock) = (None, Some(*lock));
                let response = ReadContext { id, request, lock };
                self.send_read_message(MessageType::MsgReadIndexResp, peer_id, &response);
            }
        }
    }

    /// Fails with the lock that blocks the read, or with `None` if its timestamp is invalid.
    fn check_locks(&self, request: &ReadIndexRequest) -> Result<(), Option<Box<LockInfo>>> {
        fail_point!("raftstore_follower_read_ignores_locks", |_| Ok(()));
        let start_ts = request.get_start_ts();
        let checker = self.meta().and_then(|meta| meta.lock_checker.get());
        let Some(checker) = checker.filter(|_| start_ts != 0) else {
            return Ok(());
        };
        if !checker.raise_max_ts(start_ts) {
            return Err(None);
        }
        let (first, last) = (self.region().get_start_key(), self.region().get_end_key());
        let lock = request.get_key_ranges().iter().find_map(|range| {
            let start = range.get_start_key().max(first);
            let ends = [range.get_end_key(), last].into_iter();
            let end = ends.filter(|end| !end.is_empty()).min().unwrap_or_default();
            let is_empty = !end.is_empty() && end <= start;
            (!is_empty).then(|| checker.blocking_lock(start_ts, start, end))?
        });
        lock.map_or(Ok(()), |lock| Err(Some(Box::new(lock))))
    }

    pub(super) fn respond_with_read_index(&mut self, read: &RemoteRead) {
        let context = ReadContext {
            id: read.id,
            ..ReadContext::default()
        };
        self.send_read_message(MessageType::MsgReadIndexResp, read.peer_id, &context);
    }
}

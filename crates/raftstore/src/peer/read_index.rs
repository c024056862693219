//! Read index: reads that must first confirm leadership with a quorum.
//!
//! 1. The reads of one round share one request. They must see everything that was committed when
//!    the request was made, which is the index in its `ReadState`.
//! 2. They are served once that index and an entry of the leader's own term are applied.
//! 3. If the peer steps down they are rejected: the confirmation belongs to a past term.

use std::collections::VecDeque;

use fail::fail_point;
use runtime::Instant;

use super::follower_read::{FollowerReads, RemoteRead};
use crate::SharedAppliedIndex;
use crate::command::{ReadCommand, Rejection};

struct ReadIndexRequest {
    id: Vec<u8>,
    began: Instant,
    /// The read index, known once a quorum has responded.
    index: Option<u64>,
    reads: Vec<ReadCommand>,
    remote: Vec<RemoteRead>,
}

#[derive(Default)]
pub(super) struct Reads {
    /// The reads that wait for the leader's read index.
    pub(super) on_follower: FollowerReads,
    /// The applied index for stale reads.
    pub(super) applied: SharedAppliedIndex,
    queued: Vec<ReadCommand>,
    /// The requests of followers that have passed the lock check.
    queued_remote: Vec<RemoteRead>,
    pending: VecDeque<ReadIndexRequest>,
    /// A lease renewal is requested without a read.
    renew: bool,
    last_id: u64,
}

impl Reads {
    pub(super) fn enqueue(&mut self, read: ReadCommand) {
        self.queued.push(read);
    }

    pub(super) fn enqueue_remote(&mut self, read: RemoteRead) {
        self.queued_remote.push(read);
    }

    /// Confirms the requests of followers without a quorum round, because the lease holds.
    pub(super) fn confirm_remote(&mut self, committed: u64, now: Instant) {
        self.pending.push_back(ReadIndexRequest {
            id: Vec::new(),
            began: now,
            index: Some(committed),
            reads: Vec::new(),
            remote: std::mem::take(&mut self.queued_remote),
        });
    }

    pub(super) fn has_queued_remote(&self) -> bool {
        !self.queued_remote.is_empty()
    }

    /// Returns whether no read is pending on the leader.
    pub(super) fn is_empty(&self) -> bool {
        !self.has_queued() && self.pending.is_empty()
    }

    /// Returns whether reads wait for a read index request to start.
    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty() || self.has_queued_remote()
    }

    /// Requests a quorum round without a read, so that later reads find a valid lease.
    pub(super) fn renew_lease(&mut self) {
        self.renew = self.pending.is_empty();
    }

    /// Starts a read index request if one is needed, and returns its context.
    pub(super) fn start_request(&mut self, peer_id: u64, now: Instant) -> Option<Vec<u8>> {
        if !self.has_queued() && !std::mem::take(&mut self.renew) {
            return None;
        }
        self.last_id += 1;
        let id = [peer_id.to_be_bytes(), self.last_id.to_be_bytes()].concat();
        self.pending.push_back(ReadIndexRequest {
            id: id.clone(),
            began: now,
            index: None,
            reads: std::mem::take(&mut self.queued),
            remote: std::mem::take(&mut self.queued_remote),
        });
        Some(id)
    }

    /// Records the read index that a quorum has confirmed. Returns when the request began.
    pub(super) fn confirmed(&mut self, id: &[u8], index: u64) -> Option<Instant> {
        let place = self.place(id)?;
        // Earlier requests can use the same index: it is at least as recent as their own.
        for pending in self.pending.iter_mut().take(place + 1) {
            pending.index.get_or_insert(index);
        }
        self.pending.get(place).map(|pending| pending.began)
    }

    fn place(&self, id: &[u8]) -> Option<usize> {
        fail_point!("raftstore_answer_to_another_question", |_| {
            self.pending.len().checked_sub(1)
        });
        self.pending.iter().position(|pending| pending.id == id)
    }

    /// Removes and returns the reads that can be served at index `applied`.
    pub(super) fn served(&mut self, applied: u64) -> (Vec<ReadCommand>, Vec<RemoteRead>) {
        let (mut reads, mut remote) = (Vec::new(), Vec::new());
        let is_reached = |it: &mut ReadIndexRequest| it.index.is_some_and(|index| index <= applied);
        while let Some(first) = self.pending.pop_front_if(is_reached) {
            reads.extend(first.reads);
            remote.extend(first.remote);
        }
        (reads, remote)
    }

    pub(super) fn reject_all(&mut self, error: &Rejection) {
        fail_point!("raftstore_readers_left", |_| ());
        let pending = self.pending.drain(..).flat_map(|pending| pending.reads);
        for read in pending.chain(self.queued.drain(..)) {
            (read.reply)(Err(error.clone()));
        }
        self.queued_remote.clear();
        self.renew = false;
    }
}

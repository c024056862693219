//! Limits the concurrency of bulk reads, whose responses may be large; the excess is queued here.
//!
//! The queue is separate from the stream, so later requests, such as a commit that other
//! transactions wait for, start at once. Queued reads start in arrival order.

use std::collections::VecDeque;

use kvproto::tikvpb::BatchCommandsRequest_Request_oneof_cmd as Request;
use runtime::Instant;

use super::dispatch::Slot;

/// Maximum number of bulk reads in flight per stream.
pub(super) const IN_FLIGHT_MAX: usize = 16;

/// The queued and in-flight bulk reads of one stream.
#[derive(Default)]
pub(super) struct BulkReads {
    in_flight: usize,
    waiting: VecDeque<(Slot, Request)>,
}

impl BulkReads {
    /// Queues a read; [`BulkReads::next`] dequeues it.
    pub(super) fn push(&mut self, slot: Slot, read: Request) {
        self.waiting.push_back((slot, read));
    }

    /// Returns the next read to start, if the concurrency limit allows one.
    pub(super) fn next(&mut self, now: Instant) -> Option<(Slot, Request)> {
        if self.in_flight >= IN_FLIGHT_MAX {
            return None;
        }
        let (mut slot, mut read) = self.waiting.pop_front()?;
        slot.spend(&mut read, now);
        self.in_flight += 1;
        Some((slot, read))
    }

    /// Records that a started read has completed.
    pub(super) fn completed(&mut self) {
        self.in_flight -= 1;
    }

    /// Drops the queued reads and returns their number.
    pub(super) fn abandon(&mut self) -> usize {
        std::mem::take(&mut self.waiting).len()
    }
}

//! The backlog of a stream: the requests of its last message that have not started yet.
//!
//! Most messages start at once. But a client may pack the largest requests of a hundred callers
//! into one message, and some of those wait here for capacity. The backlog is limited across the
//! whole store. Above the limit the last requests are rejected with `ServerIsBusy`, so an
//! overloaded store slows its clients down and serves the rest. The requests of a large message
//! stay encoded while they wait, and are decoded one by one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::vec::IntoIter;

use kvproto::bounded;
use kvproto::tikvpb::{
    BatchCommandsRequest, BatchCommandsRequest_Request,
    BatchCommandsRequest_Request_oneof_cmd as Request,
};
use protobuf::Message as _;

/// The total size of the backlogs of all streams of a store; clones share the counter.
#[derive(Clone, Default)]
pub(crate) struct WaitingBytes(Arc<AtomicUsize>);

impl WaitingBytes {
    /// Returns the total in bytes.
    pub(super) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// The elements of a message.
enum Requests {
    Decoded(IntoIter<BatchCommandsRequest_Request>),
    Bytes(IntoIter<Vec<u8>>),
}

/// A request taken from the backlog.
pub(super) struct Entry {
    pub(super) id: u64,
    /// Its size in memory.
    pub(super) bytes: usize,
    /// `None` for an unknown or undecodable command.
    pub(super) cmd: Option<Request>,
    /// The request was still encoded when the message arrived, so it has not been checked yet.
    pub(super) is_new: bool,
}

/// The requests of a stream's last message that have not started.
pub(super) struct Backlog {
    ids: IntoIter<u64>,
    requests: Requests,
    waiting: WaitingBytes,
    /// This stream's share of the store's total.
    counted: usize,
}

impl Backlog {
    /// Creates the backlog of a message with one id per request. Either all requests are in
    /// `undecoded`, or none.
    pub(super) fn new(
        mut message: BatchCommandsRequest,
        undecoded: Vec<Vec<u8>>,
        waiting: &WaitingBytes,
    ) -> Self {
        Backlog {
            ids: message.take_request_ids().into_iter(),
            requests: if undecoded.is_empty() {
                Requests::Decoded(message.take_requests().into_vec().into_iter())
            } else {
                Requests::Bytes(undecoded.into_iter())
            },
            waiting: waiting.clone(),
            counted: 0,
        }
    }

    /// Returns whether every request has been taken.
    pub(super) fn is_empty(&self) -> bool {
        self.ids.len() == 0
    }

    /// Takes the next request.
    pub(super) fn next(&mut self) -> Option<Entry> {
        let id = self.ids.next()?;
        let (entry, len) = match &mut self.requests {
            Requests::Decoded(requests) => decoded(id, requests.next()?),
            Requests::Bytes(requests) => decode(id, &requests.next()?),
        };
        self.give_back(len);
        Some(entry)
    }

    /// Adds the remaining requests to the store's total.
    pub(super) fn wait(&mut self) {
        let left = match &self.requests {
            Requests::Decoded(requests) => requests.as_slice().iter().map(size).sum(),
            Requests::Bytes(requests) => requests.as_slice().iter().map(Vec::len).sum(),
        };
        self.give_back(self.counted);
        self.waiting.0.fetch_add(left, Ordering::Relaxed);
        self.counted = left;
    }

    /// Removes the last request if the store's total exceeds `max` bytes.
    pub(super) fn give_up(&mut self, max: usize) -> Option<Entry> {
        if self.waiting.get() <= max {
            return None;
        }
        let id = self.ids.next_back()?;
        let (entry, len) = match &mut self.requests {
            Requests::Decoded(requests) => decoded(id, requests.next_back()?),
            Requests::Bytes(requests) => decode(id, &requests.next_back()?),
        };
        self.give_back(len);
        Some(entry)
    }

    fn give_back(&mut self, bytes: usize) {
        let bytes = bytes.min(self.counted);
        if bytes > 0 {
            self.waiting.0.fetch_sub(bytes, Ordering::Relaxed);
            self.counted -= bytes;
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.give_back(self.counted);
    }
}

fn size(request: &BatchCommandsRequest_Request) -> usize {
    usize::try_from(request.compute_size()).unwrap_or(usize::MAX)
}

/// Returns the entry and the bytes that it counted for in the backlog.
fn decoded(id: u64, request: BatchCommandsRequest_Request) -> (Entry, usize) {
    let bytes = size(&request);
    let entry = Entry {
        id,
        bytes,
        cmd: request.cmd,
        is_new: false,
    };
    (entry, bytes)
}

fn decode(id: u64, bytes: &[u8]) -> (Entry, usize) {
    let name = BatchCommandsRequest_Request::descriptor_static().full_name();
    let request = bounded::parse::<BatchCommandsRequest_Request>(bytes);
    let entry = Entry {
        id,
        bytes: usize::try_from(bounded::cost(name, bytes)).unwrap_or(usize::MAX),
        cmd: request.ok().and_then(|request| request.cmd),
        is_new: true,
    };
    (entry, bytes.len())
}

//! Resuming snapshots whose stream broke.

use std::sync::Arc;

use grpcio::RpcStatusCode;
use kvproto::raft_serverpb::RaftMessage;
use raft_transport::SnapshotPart;
use tempfile::TempDir;

use crate::broken_connection::bytes_below;
use crate::fixture::{Fixture, STORE};
use crate::snapshot::{
    Inbox, assert_empty, begin, begin_part, finish, huge_message, message, send,
};

const CONTENTS: [&[u8]; 3] = [b"default", b"", b"write"];

struct Receiver {
    dir: TempDir,
    inbox: Arc<Inbox>,
    fixture: Fixture,
}

impl Receiver {
    fn new() -> Receiver {
        let dir = tempfile::tempdir().unwrap();
        let inbox = Arc::new(Inbox::default());
        Receiver {
            fixture: Fixture::with_snapshot_inbox(inbox.clone(), dir.path()),
            inbox,
            dir,
        }
    }

    /// Returns the resume offset of a snapshot, or the status code if there is none.
    fn query_offset(&self, message: &RaftMessage) -> Result<u64, RpcStatusCode> {
        let querying = begin_part(&self.fixture, message.clone(), SnapshotPart::Ask);
        let status = finish(querying, &[]).unwrap_err();
        SnapshotPart::resume_offset(&status).ok_or(status.code())
    }

    /// Sends `bytes` from the start or from an offset, and breaks the stream once they are written.
    fn send_and_break(&self, message: &RaftMessage, from: Option<u64>, bytes: &[u8]) {
        let (mut sender, end) = match from {
            None => begin(&self.fixture, message.clone()),
            Some(byte) => begin_part(&self.fixture, message.clone(), SnapshotPart::From(byte)),
        };
        send(&mut sender, bytes).unwrap();
        let expected = from.unwrap_or(0) + bytes.len() as u64;
        while bytes_below(self.dir.path()) != expected {
            std::thread::yield_now();
        }
        assert_eq!(self.query_offset(message), Err(RpcStatusCode::UNAVAILABLE));
        drop((sender, end));
        // Wait until the receiver has noticed the broken stream.
        while self.query_offset(message) == Err(RpcStatusCode::UNAVAILABLE) {}
    }

    /// Sends the rest of the snapshot.
    fn resume(&self, message: &RaftMessage, from: u64, bytes: &[u8]) -> Result<(), RpcStatusCode> {
        let part = SnapshotPart::From(from);
        let sending = begin_part(&self.fixture, message.clone(), part);
        finish(sending, &[bytes]).map_err(|status| status.code())
    }
}

/// Returns the same snapshot message in another term.
fn newer(message: &RaftMessage) -> RaftMessage {
    let mut newer = message.clone();
    newer.mut_message().set_term(9);
    newer
}

#[test]
fn snapshot_resumes_where_its_stream_broke() {
    let receiver = Receiver::new();
    let ours = message(STORE, &CONTENTS);
    assert_eq!(receiver.query_offset(&ours), Ok(0));
    receiver.send_and_break(&ours, None, b"defa");
    assert_eq!(receiver.query_offset(&ours), Ok(4));
    receiver.send_and_break(&ours, Some(4), b"ultwr");
    assert_eq!(receiver.query_offset(&ours), Ok(9));
    assert_eq!(receiver.query_offset(&newer(&ours)), Ok(0));
    // A wrong offset or message is rejected and leaves the partial snapshot intact.
    for (message, from) in [(&ours, 8), (&newer(&ours), 9)] {
        let result = receiver.resume(message, from, b"ite");
        assert_eq!(result, Err(RpcStatusCode::OUT_OF_RANGE));
    }
    assert_eq!(receiver.resume(&ours, 9, b"ite"), Ok(()));
    let complete = CONTENTS.map(|content| (!content.is_empty()).then(|| content.to_vec()));
    assert_eq!(*receiver.inbox.received.lock().unwrap(), [complete]);
    assert_eq!(receiver.query_offset(&ours), Ok(0));
    assert_empty(receiver.dir.path());
}

#[test]
fn corrupt_part_is_detected_at_the_end_of_its_file() {
    let receiver = Receiver::new();
    let ours = message(STORE, &CONTENTS);
    for (first, rest) in [(b"dEfa", b"ultwrite"), (b"defa", b"uLtwrite")] {
        receiver.send_and_break(&ours, None, first);
        let result = receiver.resume(&ours, 4, rest);
        assert_eq!(result, Err(RpcStatusCode::UNKNOWN));
        assert_eq!(receiver.query_offset(&ours), Ok(0));
        assert_empty(receiver.dir.path());
    }
    assert!(receiver.inbox.received.lock().unwrap().is_empty());
}

#[test]
fn newer_snapshot_supersedes_partial_snapshot() {
    let receiver = Receiver::new();
    let ours = message(STORE, &CONTENTS);
    receiver.send_and_break(&ours, None, b"defa");
    let sending = begin(&receiver.fixture, newer(&ours));
    finish(sending, &[b"defaultwrite"]).unwrap();
    assert_eq!(receiver.query_offset(&ours), Ok(0));
    assert_empty(receiver.dir.path());
}

/// A snapshot must not be rejected because a disconnected sender holds a slot.
#[test]
fn partial_snapshot_is_evicted_when_its_slot_is_needed() {
    let receiver = Receiver::new();
    receiver.send_and_break(&huge_message(1), None, b"some");
    receiver.send_and_break(&huge_message(2), None, b"other");
    assert_eq!(receiver.query_offset(&huge_message(1)), Ok(0));
    assert_eq!(receiver.query_offset(&huge_message(2)), Ok(5));
}

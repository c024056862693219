//! Receiving snapshots from other stores.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use futures::SinkExt as _;
use futures::executor::block_on;
use grpcio::{
    CallOption, ClientCStreamReceiver, ClientCStreamSender, RpcStatus, RpcStatusCode, WriteFlags,
};
use kvproto::raft_serverpb::{Done, RaftMessage, RaftSnapshotData, SnapshotCFFile, SnapshotChunk};
use protobuf::Message as _;
use raft_transport::{InboxFull, SnapshotFiles, SnapshotInbox, SnapshotPart};

use crate::fixture::{Fixture, STORE, close, message_to, with_header};

/// Records the contents of the received snapshots.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) received: Mutex<Vec<Vec<Option<Vec<u8>>>>>,
    is_full: bool,
}

impl SnapshotInbox for Inbox {
    fn receive_snapshot(&self, _: RaftMessage, files: SnapshotFiles) -> Result<(), InboxFull> {
        if self.is_full {
            return Err(InboxFull);
        }
        let paths = files.paths().iter();
        let read = paths.map(|path| path.as_ref().map(|path| fs::read(path).unwrap()));
        self.received.lock().unwrap().push(read.collect());
        Ok(())
    }
}

/// Returns a message that describes files with these contents.
pub(crate) fn message(store_id: u64, contents: &[&[u8]]) -> RaftMessage {
    let mut data = RaftSnapshotData::default();
    for content in contents {
        let mut file = SnapshotCFFile::default();
        file.set_size(content.len() as u64);
        file.set_checksum(crc32fast::hash(content));
        data.mut_meta().mut_cf_files().push(file);
    }
    describing(store_id, &data)
}

/// Returns a message that announces a file of 1 TiB.
pub(crate) fn huge_message(region_id: u64) -> RaftMessage {
    let mut data = RaftSnapshotData::default();
    data.mut_meta()
        .mut_cf_files()
        .push_default()
        .set_size(1 << 40);

    let mut message = describing(STORE, &data);
    message.set_region_id(region_id);
    message
}

fn describing(store_id: u64, data: &RaftSnapshotData) -> RaftMessage {
    let mut message = message_to(0, store_id);
    message.mut_message().mut_snapshot().data = data.write_to_bytes().unwrap().into();
    message
}

pub(crate) type Sending = (
    ClientCStreamSender<SnapshotChunk>,
    ClientCStreamReceiver<Done>,
);

/// Sends the first chunk.
pub(crate) fn begin(fixture: &Fixture, message: RaftMessage) -> Sending {
    begin_with(fixture, message, CallOption::default())
}

/// Sends the first chunk on a stream with a `snapshot_part` header.
pub(crate) fn begin_part(fixture: &Fixture, message: RaftMessage, part: SnapshotPart) -> Sending {
    let option = with_header(SnapshotPart::HEADER, &part.to_header());
    begin_with(fixture, message, option)
}

fn begin_with(fixture: &Fixture, message: RaftMessage, option: CallOption) -> Sending {
    let (mut sender, end) = fixture.client.snapshot_opt(option).unwrap();
    let mut first = SnapshotChunk::default();
    first.set_message(message);
    // If the receiver has already ended the stream, its status reports the error.
    let _ = block_on(sender.send((first, WriteFlags::default())));
    (sender, end)
}

pub(crate) fn send(
    sender: &mut ClientCStreamSender<SnapshotChunk>,
    data: &[u8],
) -> grpcio::Result<()> {
    let mut chunk = SnapshotChunk::default();
    chunk.set_data(data.to_vec());
    block_on(sender.send((chunk, WriteFlags::default())))
}

/// Sends the remaining chunks and returns the final status of the stream.
pub(crate) fn finish((mut sender, end): Sending, chunks: &[&[u8]]) -> Result<(), RpcStatus> {
    for data in chunks {
        if send(&mut sender, data).is_err() {
            break;
        }
    }
    close(sender, end)
}

pub(crate) fn assert_empty(snap_dir: &Path) {
    let left = fs::read_dir(snap_dir).map_or(0, Iterator::count);
    assert_eq!(left, 0);
}

#[test]
fn complete_snapshot_is_delivered_and_its_files_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let snap_dir = dir.path().join("snap");
    fs::create_dir_all(snap_dir.join("7")).unwrap();
    let inbox = Arc::new(Inbox::default());
    let fixture = Fixture::with_snapshot_inbox(inbox.clone(), &snap_dir);
    assert_empty(&snap_dir);

    let begun = begin(&fixture, message(STORE, &[b"default", b"", b"write"]));
    finish(begun, &[b"def", b"aultwr", b"ite"]).unwrap();
    // A snapshot for a witness has no files.
    finish(begin(&fixture, message(STORE, &[])), &[]).unwrap();
    let complete = vec![Some(b"default".to_vec()), None, Some(b"write".to_vec())];
    assert_eq!(*inbox.received.lock().unwrap(), [complete, vec![]]);
    assert_empty(&snap_dir);
}

#[test]
fn invalid_snapshot_is_rejected_and_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let inbox = Arc::new(Inbox::default());
    let fixture = Fixture::with_snapshot_inbox(inbox.clone(), dir.path());
    let ours = || message(STORE, &[b"default"]);
    let mut unreadable = ours();
    unreadable.mut_message().mut_snapshot().data = b"\xff".to_vec().into();
    let cases: [(_, &[&[u8]], _); 6] = [
        (ours(), &[b"defaults"], (RpcStatusCode::UNKNOWN, "longer")),
        (ours(), &[b"def"], (RpcStatusCode::UNKNOWN, "shorter")),
        (ours(), &[b"def", b""], (RpcStatusCode::UNKNOWN, "empty")),
        (ours(), &[b"DEFAULT"], (RpcStatusCode::UNKNOWN, "checksum")),
        (
            message(STORE + 1, &[]),
            &[],
            (RpcStatusCode::INVALID_ARGUMENT, "for store"),
        ),
        (unreadable, &[], (RpcStatusCode::INVALID_ARGUMENT, "")),
    ];
    for (message, chunks, (code, reason)) in cases {
        let status = finish(begin(&fixture, message), chunks).unwrap_err();
        assert_eq!(status.code(), code, "{status:?}");
        assert!(status.message().contains(reason), "{status:?}");
    }
    let (sender, end) = fixture.client.snapshot().unwrap();
    let status = finish((sender, end), &[b"default"]).unwrap_err();
    assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT);
    assert!(inbox.received.lock().unwrap().is_empty());
    assert_empty(dir.path());
}

#[test]
fn snapshot_is_rejected_if_inbox_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let inbox = Inbox {
        is_full: true,
        ..Inbox::default()
    };
    let fixture = Fixture::with_snapshot_inbox(Arc::new(inbox), dir.path());
    let begun = begin(&fixture, message(STORE, &[b"default"]));
    let status = finish(begun, &[b"default"]).unwrap_err();
    assert_eq!(status.code(), RpcStatusCode::UNKNOWN);
    assert_empty(dir.path());
}

/// The announced size counts against the limit before the data arrives.
#[test]
fn total_size_of_incoming_snapshots_is_limited() {
    let dir = tempfile::tempdir().unwrap();
    let inbox = Arc::new(Inbox::default());
    let fixture = Fixture::with_snapshot_inbox(inbox, dir.path());
    let huge = huge_message(0);

    let mut first = begin(&fixture, huge.clone());
    send(&mut first.0, b"some").unwrap();
    while !dir.path().join("0").exists() {
        std::thread::yield_now();
    }
    let status = finish(begin(&fixture, huge), &[]).unwrap_err();
    assert_eq!(status.code(), RpcStatusCode::RESOURCE_EXHAUSTED);
    let status = finish(first, &[]).unwrap_err();
    assert!(status.message().contains("shorter"), "{status:?}");
    finish(begin(&fixture, message(STORE, &[b"x"])), &[b"x"]).unwrap();
}

//! Receiving Raft messages from other stores.

use std::sync::{Arc, Mutex};

use futures::SinkExt as _;
use futures::executor::block_on;
use grpcio::{CallOption, RpcStatus, RpcStatusCode, WriteFlags};
use kvproto::raft_serverpb::RaftMessage;
use kvproto::tikvpb::BatchRaftMessage;
use raft_transport::{CLUSTER_HEADER, InboxFull, RaftInbox, queued_bytes};
use runtime::ByteQueue;

use crate::fixture::{CLUSTER, Fixture, STORE, close, message_to, with_header};

/// Records the region ids of the received messages.
#[derive(Default)]
struct Inbox(Mutex<Vec<u64>>);

impl RaftInbox for Inbox {
    fn receive(&self, message: RaftMessage) -> Result<(), InboxFull> {
        self.0.lock().unwrap().push(message.get_region_id());
        Ok(())
    }
}

fn of_cluster(cluster_id: u64) -> CallOption {
    with_header(CLUSTER_HEADER, &cluster_id.to_string())
}

/// Sends batches and returns the final status of the stream.
fn send_batches(
    fixture: &Fixture,
    option: CallOption,
    batches: Vec<Vec<RaftMessage>>,
) -> Result<(), RpcStatus> {
    let (mut sender, end) = fixture.client.batch_raft_opt(option).unwrap();
    for messages in batches {
        let mut batch = BatchRaftMessage::default();
        batch.set_msgs(messages.into());
        if block_on(sender.send((batch, WriteFlags::default()))).is_err() {
            break;
        }
    }
    close(sender, end)
}

#[test]
fn messages_for_this_store_are_delivered_in_order() {
    let inbox = Arc::new(Inbox::default());
    let fixture = Fixture::with_raft_inbox(inbox.clone());
    let batches = vec![
        vec![message_to(1, STORE), message_to(2, STORE)],
        vec![],
        vec![message_to(3, STORE)],
    ];
    send_batches(&fixture, of_cluster(CLUSTER), batches).unwrap();

    let (mut sender, end) = fixture.client.raft().unwrap();
    block_on(sender.send((message_to(4, STORE), WriteFlags::default()))).unwrap();
    block_on(sender.close()).unwrap();
    block_on(end).unwrap();
    assert_eq!(*inbox.0.lock().unwrap(), [1, 2, 3, 4]);
}

#[test]
fn a_message_for_another_store_ends_the_stream() {
    let inbox = Arc::new(Inbox::default());
    let fixture = Fixture::with_raft_inbox(inbox.clone());
    let batches = vec![vec![
        message_to(1, STORE),
        message_to(2, STORE + 1),
        message_to(3, STORE),
    ]];
    let status = send_batches(&fixture, CallOption::default(), batches).unwrap_err();
    assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT);
    assert!(
        status.message().contains(&format!("store {}", STORE + 1)),
        "{status:?}"
    );
    assert_eq!(*inbox.0.lock().unwrap(), [1]);
}

#[test]
fn stream_from_another_cluster_is_rejected() {
    let inbox = Arc::new(Inbox::default());
    let fixture = Fixture::with_raft_inbox(inbox.clone());
    let batches = vec![vec![message_to(1, STORE)]];
    let status = send_batches(&fixture, of_cluster(CLUSTER + 1), batches).unwrap_err();
    assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT);
    assert!(status.message().contains("cluster"), "{status:?}");
    assert!(inbox.0.lock().unwrap().is_empty());
}

#[test]
fn full_inbox_drops_messages_and_keeps_the_stream() {
    let first = message_to(1, STORE);
    let queue = ByteQueue::new(queued_bytes(&first));
    let fixture = Fixture::with_raft_inbox(Arc::new(queue.clone()));
    let take = || {
        let mut taken = Vec::new();
        block_on(queue.pop_all(&mut taken)).unwrap();
        taken
    };
    let (mut sender, end) = fixture.client.raft().unwrap();
    let mut send = |message| block_on(sender.send((message, WriteFlags::default()))).unwrap();
    send(first.clone());
    send(message_to(2, STORE));
    block_on(sender.close()).unwrap();
    block_on(end).unwrap();
    assert_eq!(take(), [first]);
    let batches = vec![vec![message_to(3, STORE)]];
    send_batches(&fixture, of_cluster(CLUSTER), batches).unwrap();
    assert_eq!(take(), [message_to(3, STORE)]);
}

//! Calls every row of the RPC table over the wire: live RPCs respond, the others return
//! UNIMPLEMENTED.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::executor::block_on;
use grpcio::RpcStatusCode;
use kvproto::raft_serverpb::RaftMessage;
use raft_transport::{InboxFull, RaftInbox, SnapshotFiles, SnapshotInbox};
use service::rpc_table::{RPCS, Shape, State};

use crate::fixture::Fixture;

/// An inbox that discards Raft messages and snapshots.
struct DiscardInbox;

impl RaftInbox for DiscardInbox {
    fn receive(&self, _: RaftMessage) -> Result<(), InboxFull> {
        Ok(())
    }
}

impl SnapshotInbox for DiscardInbox {
    fn receive_snapshot(&self, _: RaftMessage, _: SnapshotFiles) -> Result<(), InboxFull> {
        Ok(())
    }
}

#[test]
fn every_rpc_is_what_the_table_says() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = Fixture::with_inboxes(Arc::new(DiscardInbox), dir.path());
    // An empty message is valid for every request, and an unimplemented streaming method rejects a
    // unary call just as well.
    for rpc in RPCS {
        if (rpc.state, rpc.shape) == (State::Live, Shape::Duplex) {
            let (mut sender, mut receiver) = fixture.open_bytes(rpc.name);
            block_on(test_support::streams::close(&mut sender)).unwrap();
            assert!(block_on(receiver.next()).is_none(), "{}", rpc.name);
            continue;
        }
        let outcome = fixture.call_bytes(rpc.name, &[]);
        match (rpc.state, outcome) {
            (State::Live, Ok(_)) => {
                let shapes = [Shape::Unary, Shape::ClientStream, Shape::ServerStream];
                assert!(shapes.contains(&rpc.shape), "{}", rpc.name);
            }
            // The empty message addresses no store and starts no snapshot.
            (State::Live, Err(grpcio::Error::RpcFailure(status)))
                if rpc.shape == Shape::ClientStream =>
            {
                assert_eq!(
                    status.code(),
                    RpcStatusCode::INVALID_ARGUMENT,
                    "{}",
                    rpc.name
                );
            }
            (State::Unimplemented, Err(grpcio::Error::RpcFailure(status))) => {
                assert_eq!(status.code(), RpcStatusCode::UNIMPLEMENTED, "{}", rpc.name);
            }
            (state, outcome) => panic!("{} is {state:?} but {outcome:?}", rpc.name),
        }
    }
}

#[test]
fn unknown_method_is_unimplemented() {
    let fixture = Fixture::new();
    match fixture.call_bytes("KvTeleport", &[]) {
        Err(grpcio::Error::RpcFailure(status)) => {
            assert_eq!(status.code(), RpcStatusCode::UNIMPLEMENTED);
        }
        other => panic!("{other:?}"),
    }
}

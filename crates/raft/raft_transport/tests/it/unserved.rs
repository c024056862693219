//! RPCs that the service does not serve respond with `UNIMPLEMENTED`.

use std::sync::Arc;

use futures::executor::block_on;
use futures::{SinkExt as _, StreamExt as _};
use grpcio::{CallOption, Client, MethodType, RpcStatusCode, WriteFlags};
use kvproto::tikvpb;
use test_support::{bytes_rpc, streams};

use crate::fixture::Fixture;
use crate::snapshot::Inbox;

/// Returns the RPCs of the schema that are not served.
fn unserved(fixture: &Fixture) -> Vec<&'static str> {
    let client = Client::new(fixture.channel.clone());
    let file = tikvpb::file_descriptor_proto();
    let services = file.get_service().iter();
    let tikv = services.filter(|service| service.get_name() == "Tikv");
    let methods = tikv.flat_map(|service| service.get_method());
    let rejected = methods.filter(|method| {
        let path = format!("/tikvpb.Tikv/{}", method.get_name());
        let method = bytes_rpc::method(MethodType::Duplex, &path);
        let call = client.duplex_streaming(&method, CallOption::default());
        let (mut sender, mut receiver) = call.unwrap();
        // The call may already have been rejected.
        let _ = block_on(sender.send((Vec::new(), WriteFlags::default())));
        let _ = block_on(streams::close(&mut sender));
        let end = block_on(receiver.next());
        matches!(end, Some(Err(grpcio::Error::RpcFailure(status)))
            if status.code() == RpcStatusCode::UNIMPLEMENTED)
    });
    rejected.map(|method| method.get_name()).collect()
}

#[test]
fn only_rpcs_with_an_inbox_are_served() {
    let all = unserved(&Fixture::new());
    assert!(all.len() > 40, "{all:?}");
    let dir = tempfile::tempdir().unwrap();
    let fixture = Fixture::with_snapshot_inbox(Arc::new(Inbox::default()), dir.path());
    let without_messages = unserved(&fixture);
    let served = |left: &[&str]| {
        let served = all.iter().filter(|name| !left.contains(name));
        served.copied().collect::<Vec<_>>()
    };
    assert_eq!(served(&without_messages), ["Snapshot"]);
    let queue = runtime::ByteQueue::new(1 << 20);
    let without_snapshots = unserved(&Fixture::with_raft_inbox(Arc::new(queue)));
    assert_eq!(served(&without_snapshots), ["Raft", "BatchRaft"]);
}

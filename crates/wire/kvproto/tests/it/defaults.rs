//! An RPC that a service does not implement responds with `UNIMPLEMENTED`.

use std::sync::Arc;

use futures::TryStreamExt as _;
use futures::executor::block_on;
use grpcio::{ChannelBuilder, Environment, RpcStatusCode, ServerBuilder, ServerCredentials};
use kvproto::brpb::{Backup, BackupClient, create_backup};

/// A cancellation overtakes the status only while the connection is busy with other calls.
const CONCURRENT_CALLS: usize = 5_000;

#[derive(Clone)]
struct EmptyService;

impl Backup for EmptyService {}

#[test]
fn unimplemented_request_stream_is_not_cancelled() {
    let mut server = ServerBuilder::new(Arc::new(Environment::new(2)))
        .register_service(create_backup(EmptyService))
        .build()
        .unwrap();
    let port = server
        .add_listening_port("127.0.0.1:0", ServerCredentials::insecure())
        .unwrap();
    server.start();

    let environment = Arc::new(Environment::new(1));
    let channel = ChannelBuilder::new(environment).connect(&format!("127.0.0.1:{port}"));
    let client = BackupClient::new(channel);

    let calls = (0..CONCURRENT_CALLS).map(|_| client.prepare_snapshot_backup().unwrap());

    for (_requests, mut responses) in Vec::from_iter(calls) {
        let response = block_on(responses.try_next());
        let Err(grpcio::Error::RpcFailure(status)) = response else {
            panic!("the call has no error status: {response:?}");
        };

        assert_eq!(status.code(), RpcStatusCode::UNIMPLEMENTED, "{status}");
    }
}

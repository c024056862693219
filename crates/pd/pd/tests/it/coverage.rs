//! `rpc_table` against the wire: every RPC is called, and responds as the table says.

use futures::executor::block_on;
use futures::{SinkExt as _, StreamExt as _};
use grpcio::{CallOption, Client, MethodType, RpcStatusCode, WriteFlags};
use test_support::bytes_rpc;

use crate::world::World;

/// On the wire all shapes are alike: messages there, messages back, a status.
fn call(client: &Client, path: &str) -> Option<RpcStatusCode> {
    let method = bytes_rpc::method(MethodType::Duplex, path);
    let (mut sink, mut responses) = client
        .duplex_streaming(&method, CallOption::default())
        .unwrap();
    block_on(async {
        // A server that does not know the method may close before the message is sent.
        let _ = sink.send((Vec::new(), WriteFlags::default())).await;
        let _ = sink.close().await;
        match responses.next().await {
            Some(Err(grpcio::Error::RpcFailure(status))) => Some(status.code()),
            Some(Ok(_)) | None => None,
            Some(Err(error)) => panic!("{path}: {error}"),
        }
    })
}

#[test]
fn every_rpc_responds_as_the_table_says() {
    let world = World::bootstrapped();
    let client = Client::new(world.channel());
    for service in pd::rpc_table::services() {
        for rpc in &service.rpcs {
            // It follows everything from the present on, so it has nothing to say here.
            if rpc.name == "WatchGlobalConfig" {
                assert!(rpc.live);
                continue;
            }
            let path = format!("/{}/{}", service.name, rpc.name);
            let status = call(&client, &path);
            let live = status != Some(RpcStatusCode::UNIMPLEMENTED);
            assert_eq!(live, rpc.live, "{path}");
        }
    }
}

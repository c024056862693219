//! Requests for another cluster, region, epoch, peer or store, and undecodable bytes.

use grpcio::RpcStatusCode;
use kvproto::kvrpcpb::*;
use protobuf::Message;

use super::requests::{live_unary, requests};
use super::stays_up;
use crate::fixture::{CLUSTER, Fixture, REGION, STORE};
use crate::stream::{self, Stream};

/// These RPCs concern the whole store, so their region is not checked.
const OF_THE_STORE: [&str; 4] = [
    "UnsafeDestroyRange",
    "GetHealthFeedback",
    "GetLockWaitInfo",
    "BroadcastTxnStatus",
];

/// The region error of any response: it is the first field of all but the coprocessor's.
fn region_error(rpc: &str, response: &[u8]) -> kvproto::errorpb::Error {
    if rpc == "Coprocessor" {
        let mut response = kvproto::coprocessor::Response::parse_from_bytes(response).unwrap();
        assert_eq!(response.other_error, "");
        return response.take_region_error();
    }
    let response =
        RawPutResponse::parse_from_bytes(response).unwrap_or_else(|error| panic!("{rpc}: {error}"));
    assert!(response.has_region_error(), "{rpc}: {response:?}");
    assert!(
        response.get_error().is_empty(),
        "{rpc} has both kinds of error: {response:?}"
    );
    assert!(
        !response.get_region_error().get_message().is_empty(),
        "{rpc}: {response:?}"
    );
    response.get_region_error().clone()
}

#[test]
fn wrong_cluster_id_is_rejected_first() {
    let fixture = Fixture::new();
    let mut context = fixture.context();
    context.set_cluster_id(CLUSTER + 1);
    for (rpc, bytes) in requests(&context) {
        match fixture.call_bytes(rpc, &bytes) {
            Err(grpcio::Error::RpcFailure(status)) => {
                assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT, "{rpc}");
                assert_eq!(
                    status.message(),
                    "the request is for cluster 8, this store belongs to cluster 7"
                );
            }
            other => panic!("{rpc}: {other:?}"),
        }
    }
    context.set_cluster_id(CLUSTER);
    for (rpc, bytes) in requests(&context) {
        assert!(fixture.call_bytes(rpc, &bytes).is_ok(), "{rpc}");
    }
}

#[test]
fn another_region_epoch_peer_or_store_gets_its_region_error() {
    type Spoil = fn(&mut Context);
    type Found = fn(&kvproto::errorpb::Error) -> bool;
    let cases: [(Spoil, Found); 5] = [
        (
            |context| context.mut_peer().set_store_id(STORE + 1),
            |error| error.get_store_not_match().get_actual_store_id() == STORE,
        ),
        (
            |context| context.set_region_id(REGION + 1),
            |error| error.get_region_not_found().get_region_id() == REGION + 1,
        ),
        (
            |context| context.mut_peer().set_id(99),
            |error| error.get_mismatch_peer_id().get_request_peer_id() == 99,
        ),
        (
            |context| context.mut_region_epoch().set_version(99),
            |error| {
                let current = error.get_epoch_not_match().get_current_regions();
                current.len() == 1 && current[0].has_region_epoch()
            },
        ),
        (
            Context::clear_region_epoch,
            kvproto::errorpb::Error::has_epoch_not_match,
        ),
    ];
    let fixture = Fixture::new();
    for (spoil, found) in cases {
        let mut context = fixture.context();
        spoil(&mut context);
        for (rpc, bytes) in requests(&context) {
            if OF_THE_STORE.contains(&rpc) {
                continue;
            }
            let response = fixture.call_bytes(rpc, &bytes).unwrap();
            let error = region_error(rpc, &response);
            assert!(found(&error), "{rpc}: {error:?}");
            if let Some(cmd) = stream::command(rpc, &bytes) {
                let reply = Stream::open(&fixture).ask(Some(cmd));
                let response = stream::response_bytes(reply);
                assert_eq!(region_error(rpc, &response), error, "{rpc}");
            }
        }
    }
    stays_up(&fixture);
}

#[test]
fn undecodable_bytes_are_an_internal_error() {
    let fixture = Fixture::new();
    for rpc in live_unary() {
        // An endless tag, a context that is a number, and a text that is longer than the message.
        for bytes in [
            &[0xff; 16][..],
            &[0x08, 0x01],
            &[0x0a, 0x03, 0xc2, 0x01, 0x7f],
        ] {
            match fixture.call_bytes(rpc.name, bytes) {
                Err(grpcio::Error::RpcFailure(status)) => {
                    assert_eq!(status.code(), RpcStatusCode::INTERNAL, "{}", rpc.name);
                    assert!(
                        status.message().contains("deserialize"),
                        "{}",
                        status.message()
                    );
                }
                other => panic!("{} took {bytes:02x?}: {other:?}", rpc.name),
            }
        }
    }
    stays_up(&fixture);
}

//! Stream termination: by the client, by the server, or by an invalid request.

use super::*;

#[test]
fn client_gets_all_responses_after_half_close() {
    let world = World::new();
    world.put(b"k", b"v");
    world.received.change(|received| received.reads = false);
    world.send((1..=10).map(|id| (id, world.raw_put(b"p", b"q"))));
    world.send((11..=20).map(|id| (id, world.raw_get(b"k"))));
    world.requests.close_channel();
    assert!(
        world.end().is_none(),
        "ended before the responses were sent"
    );
    world.received.change(|received| received.reads = true);
    assert!(matches!(world.end(), Some(End::AfterResponses)));
    assert_eq!(world.received.ids(), (1..=20).collect::<Vec<_>>());
    assert_eq!(world.in_flight(), 0);
}

#[test]
fn shutdown_completes_started_requests_and_accepts_no_more() {
    let world = World::new();
    world.received.change(|received| received.reads = false);
    world.send((1..=10).map(|id| (id, world.raw_put(b"k", b"v"))));
    world.service.in_flight().close();
    world.send([(11, world.raw_put(b"k", b"v"))]);
    assert!(world.end().is_none());
    assert_eq!(world.in_flight(), 10);
    world.received.change(|received| received.reads = true);
    assert!(matches!(world.end(), Some(End::AfterResponses)));
    assert_eq!(world.received.ids(), (1..=10).collect::<Vec<_>>());
    assert_eq!(world.in_flight(), 0);
}

#[test]
fn started_requests_complete_after_the_client_disconnects() {
    let world = World::new();
    world.put(b"k", &vec![b'v'; 1 << 20]);
    world.received.change(|received| received.reads = false);
    world.send((1..=100).map(|id| (id, world.raw_get(b"k"))));
    world.send((101..=200).map(|id| (id, world.raw_put(b"p", b"q"))));
    assert!(world.in_flight() >= 100);
    world.received.change(|received| received.gone = true);
    assert!(matches!(world.end(), Some(End::Gone)));
    assert_eq!(world.in_flight(), 0);
}

#[test]
fn invalid_message_starts_no_request() {
    let world = World::new();
    let mut foreign = kvrpcpb::RawPutRequest::default();
    foreign.set_context(world.region.context());
    foreign.mut_context().set_cluster_id(8);
    world.send([
        (1, world.raw_put(b"k", b"v")),
        (2, Request::RawPut(foreign)),
    ]);
    match world.end() {
        Some(End::Now(status)) => {
            assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT);
            assert_eq!(
                status.message(),
                "the request is for cluster 8, this store belongs to cluster 7"
            );
        }
        end => panic!("{end:?}"),
    }
    assert!(world.received.ids().is_empty());
    let found = kv::Snapshot::get(
        &world
            .stepper
            .block_on(kv::Engine::async_snapshot(
                world.service.storage.engine(),
                kv::SnapshotContext::new(world.region.context()),
            ))
            .unwrap(),
        Cf::Default,
        &txn_types::Key::from_encoded(b"k".to_vec()),
    );
    assert_eq!(found.unwrap(), None);
}

#[test]
fn every_request_gets_a_response_when_the_pool_stops() {
    let world = World::new();
    world.put(b"k", &vec![b'v'; 1 << 20]);
    world.received.change(|received| received.reads = false);
    // These wait in the pool for capacity.
    world.send((1..=100).map(|id| (id, world.raw_get(b"k"))));
    world.read_pool.shutdown();
    world.received.change(|received| received.reads = true);
    world.stepper.run_until_stalled();
    assert_eq!(world.received.ids(), (1..=100).collect::<Vec<_>>());
    let received = world.received.0.lock();
    let closed = received
        .messages
        .iter()
        .flat_map(|(message, _)| message.get_responses())
        .filter(|response| {
            let error = response.get_RawGet().get_region_error();
            error.get_message() == "TiKV is Closing"
        });
    assert!(closed.count() > 0);
}

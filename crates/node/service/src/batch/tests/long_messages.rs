//! Messages that exceed the store's memory limits.

use super::*;

/// The message as a handler gets it.
fn received(message: &BatchCommandsRequest) -> BatchCommandsRequest {
    bounded::parse(&message.write_to_bytes().unwrap()).unwrap()
}

/// Returns the region error of each put, by request id.
fn region_errors(world: &World) -> std::collections::BTreeMap<u64, kvproto::errorpb::Error> {
    let received = world.received.0.lock();
    let messages = received.messages.iter().map(|(message, _)| message);
    let replies = messages.flat_map(|message| {
        message
            .get_request_ids()
            .iter()
            .zip(message.get_responses())
    });
    replies
        .map(|(id, reply)| (*id, reply.get_RawPut().get_region_error().clone()))
        .collect()
}

#[test]
fn large_message_is_served_except_for_oversized_requests() {
    const VALUE: usize = 7 << 20;
    let world = World::new();
    let keys: Vec<Vec<u8>> = (0..8_u8).map(|key| vec![key]).collect();
    let size = |id: usize| if id == 3 { 9 << 20 } else { VALUE };
    let puts = keys.iter().enumerate().map(|(id, key)| {
        let value = vec![b'v'; size(id)];
        (id as u64, world.raw_put(key, &value))
    });
    let mut message = message(puts);
    // An undecodable request gets an empty response.
    message.mut_request_ids().push(8);
    let mut bytes = message.write_to_bytes().unwrap();
    bytes.extend([0x0a, 0x02, 0x0a, 0x05]);
    let message: BatchCommandsRequest = bounded::parse(&bytes).unwrap();
    assert!(message.get_requests().is_empty(), "too long to be decoded");
    world.requests.unbounded_send(Ok(message)).unwrap();
    world.stepper.run_until_stalled();
    world.send([(9, world.raw_put(b"k", b"v"))]);
    assert!(world.end().is_none());
    let region_errors = region_errors(&world);
    assert_eq!(region_errors.len(), 10);
    for (id, error) in region_errors {
        let is_rejected = error.has_raft_entry_too_large();
        assert_eq!(is_rejected, id == 3, "{id}: {error:?}");
        assert_eq!(error.get_message().is_empty(), id != 3, "{id}: {error:?}");
    }
    assert_eq!(world.service.waiting_bytes.get(), 0);
}

#[test]
fn backlog_overflow_is_rejected_as_busy() {
    const VALUE: usize = 1 << 20;
    const PUTS: u64 = 40;
    let world = World::new();
    let mut limits = storage::Config::default();
    limits.max_write_size.0 = 2 << 20;
    limits.memory_quota.0 = 16 << 20;
    world.service.storage.reconfigure(&limits);
    let mut rollback = requests::rollback(["k"], 7);
    rollback.set_context(world.region.context());
    let puts = (0..PUTS).map(|id| (id, world.raw_put(&id.to_be_bytes(), &vec![b'v'; VALUE])));
    let message = message(puts.chain([(PUTS, Request::BatchRollback(rollback))]));
    world
        .requests
        .unbounded_send(Ok(received(&message)))
        .unwrap();
    let mut most = 0;
    while world.stepper.step() {
        most = most.max(world.service.waiting_bytes.get());
    }
    assert!((1..=16 << 20).contains(&most), "{most}");
    assert_eq!(world.service.waiting_bytes.get(), 0);
    let region_errors = region_errors(&world);
    assert_eq!(region_errors.len() as u64, PUTS + 1);
    let busy = region_errors
        .values()
        .filter(|error| error.has_server_is_busy());
    let served = region_errors
        .values()
        .filter(|error| error.get_message().is_empty());
    let (busy, served) = (busy.count() as u64, served.count() as u64);
    assert!(
        busy > 0 && served > PUTS / 3,
        "{busy} rejected, {served} served"
    );
    assert_eq!(busy + served, PUTS + 1);
    // A request that finishes a transaction is not rejected, although it came last.
    assert!(region_errors[&PUTS].get_message().is_empty());
}

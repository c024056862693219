//! A connection that does not read, beside one that does.

use super::*;
use crate::connection::SEND_TIMEOUT;

const VALUE_BYTES: usize = 1 << 20;
const QUOTA_BYTES: usize = 32 << 20;

/// A further stream of a world, whose client reads nothing.
struct StalledStream {
    /// Keeps the stream open.
    _requests: mpsc::UnboundedSender<grpcio::Result<BatchCommandsRequest>>,
    end: Arc<Mutex<Option<End>>>,
}

impl StalledStream {
    /// Opens the stream on the connection from `peer`, and sends 24 gets of `key`.
    fn open(world: &World, peer: &str, key: &[u8]) -> StalledStream {
        let mut session = Session::new(world.service.clone(), peer.to_owned(), None);
        let (requests, mut taken) = mpsc::unbounded();
        let mut sink = Receiver::default();
        let end = Arc::new(Mutex::new(None));

        let reported = end.clone();
        let spawner = &world.service.storage.runtime().spawner;
        drop(spawner.spawn(async move {
            let how = poll_fn(|cx| session.poll(cx, &mut taken, &mut sink)).await;
            *reported.lock() = Some(how);
            session.drain().await;
        }));

        let gets = message((0..24).map(|id| (id, world.raw_get(key))));
        requests.unbounded_send(Ok(gets)).unwrap();
        world.stepper.run_until_stalled();

        StalledStream {
            _requests: requests,
            end,
        }
    }

    fn is_cancelled(&self) -> bool {
        matches!(*self.end.lock(), Some(End::Gone))
    }
}

fn small_world() -> World {
    let world = World::new();
    let mut config = storage::Config::default();
    config.memory_quota.0 = QUOTA_BYTES as u64;
    world.service.storage.reconfigure(&config);

    world.put(b"large", &vec![b'v'; VALUE_BYTES]);
    world
}

fn unread_bytes(world: &World) -> usize {
    let memory = world.service.storage.memory_quota();
    memory.unread_responses().used()
}

fn advance(world: &World, time: Duration) {
    world.stepper.advance(time);
    world.stepper.run_until_stalled();
}

#[test]
fn stalled_connection_holds_half_of_the_quota_and_others_are_served() {
    let world = small_world();
    let _streams: Vec<_> = (0..32)
        .map(|_| StalledStream::open(&world, "stalled", b"large"))
        .collect();

    let held = unread_bytes(&world);
    assert!(held >= QUOTA_BYTES / 2, "{held}");
    assert!(held <= QUOTA_BYTES / 2 + 2 * VALUE_BYTES, "{held}");

    world.send([(1, world.raw_get(b"large"))]);
    let received = world.received.0.lock();
    let (message, _) = &received.messages[0];
    let response = message.get_responses()[0].get_RawGet();
    assert_eq!(response.get_value().len(), VALUE_BYTES);
}

#[test]
fn stalled_stream_is_cancelled_and_releases_its_share() {
    let world = small_world();
    let stream = StalledStream::open(&world, "stalled", b"large");

    advance(&world, SEND_TIMEOUT - Duration::from_secs(1));
    assert!(!stream.is_cancelled());
    assert!(unread_bytes(&world) > 0);

    advance(&world, Duration::from_secs(4));
    assert!(stream.is_cancelled());
    assert_eq!((unread_bytes(&world), world.in_flight()), (0, 0));
}

#[test]
fn slow_reader_keeps_its_stream() {
    let world = small_world();
    world.received.change(|received| received.reads = false);
    world.send((0..4).map(|id| (id, world.raw_get(b"large"))));

    // Each message has one response, and the client reads one message at a time.
    for _ in 0..4 {
        advance(&world, SEND_TIMEOUT - Duration::from_secs(1));
        world.received.change(|received| received.unread = false);
        assert!(world.end().is_none());
    }

    assert_eq!(world.received.ids(), [0, 1, 2, 3]);
    assert_eq!(unread_bytes(&world), 0);
}

//! Responses wait for the end of a burst of messages. The tests play gRPC's completion queue.

use futures::channel::oneshot;

use super::super::burst::{EMPTY_YIELDS_MAX, HELD_BYTES_MAX, YIELDS_MAX};
use super::*;

/// A stream whose yields end when the test says so.
struct YieldingWorld {
    world: World,
    pending_yield: Arc<Mutex<Option<oneshot::Sender<()>>>>,
}

impl YieldingWorld {
    fn new() -> YieldingWorld {
        let pending_yield = Arc::new(Mutex::new(None));

        let slot = pending_yield.clone();
        let grpc_yield: GrpcYield = Arc::new(move || {
            let (sender, receiver) = oneshot::channel();
            *slot.lock() = Some(sender);
            receiver.map(drop).boxed()
        });

        let world = World::start(MESSAGE_BYTES_MAX, Some(grpc_yield));
        world.put(b"small", b"v");
        world.put(b"large", &vec![b'v'; HELD_BYTES_MAX]);

        YieldingWorld {
            world,
            pending_yield,
        }
    }

    /// Returns a stream that has seen a message arrive during a send, and has sent everything.
    fn busy() -> YieldingWorld {
        let stream = YieldingWorld::new();

        stream
            .world
            .received
            .change(|received| received.reads = false);
        stream.get(b"small");
        stream.get(b"small");
        stream
            .world
            .received
            .change(|received| received.reads = true);
        stream.world.stepper.run_until_stalled();

        assert!(stream.end_yield());
        assert_eq!(stream.take_sizes(), [1, 1]);
        stream
    }

    fn get(&self, key: &[u8]) {
        self.world.send([(1, self.world.raw_get(key))]);
    }

    /// Returns whether the stream was yielding.
    fn end_yield(&self) -> bool {
        let sender = self.pending_yield.lock().take();
        let was_yielding = sender.is_some_and(|sender| sender.send(()).is_ok());

        self.world.stepper.run_until_stalled();
        was_yielding
    }

    /// Returns the number of responses in each message since the last call.
    fn take_sizes(&self) -> Vec<usize> {
        let messages = std::mem::take(&mut self.world.received.0.lock().messages);

        let sizes = messages
            .iter()
            .map(|(message, _)| message.get_responses().len());
        sizes.collect()
    }
}

#[test]
fn stream_with_one_message_at_a_time_never_yields() {
    let stream = YieldingWorld::new();

    for _ in 0..3 {
        stream.get(b"small");

        assert_eq!(stream.take_sizes(), [1]);
        assert!(!stream.end_yield());
    }
}

#[test]
fn burst_gets_one_message() {
    let stream = YieldingWorld::busy();

    stream.get(b"small");
    for _ in 0..4 {
        stream.get(b"small");
        assert!(stream.end_yield());
    }
    assert!(stream.take_sizes().is_empty());

    assert!(stream.end_yield());
    assert_eq!(stream.take_sizes(), [5]);
}

#[test]
fn endless_burst_delays_a_response_by_a_bounded_number_of_yields() {
    let stream = YieldingWorld::busy();

    stream.get(b"small");
    for _ in 0..YIELDS_MAX {
        stream.get(b"small");
        assert!(stream.end_yield());
    }

    assert_eq!(stream.take_sizes(), [YIELDS_MAX as usize + 1]);
}

#[test]
fn large_response_ends_the_wait() {
    let stream = YieldingWorld::busy();

    stream.get(b"small");
    stream.get(b"large");

    assert_eq!(stream.take_sizes(), [2]);
}

#[test]
fn stream_stops_yielding_when_that_finds_no_messages() {
    let stream = YieldingWorld::busy();

    // The first empty yield was that of the set-up.
    for _ in 1..EMPTY_YIELDS_MAX {
        stream.get(b"small");
        assert!(stream.end_yield());
    }
    stream.take_sizes();

    stream.get(b"small");
    assert_eq!(stream.take_sizes(), [1]);
}

#[test]
fn held_responses_are_sent_before_the_stream_ends() {
    let stream = YieldingWorld::busy();

    stream.get(b"small");
    stream.world.requests.close_channel();

    assert!(matches!(stream.world.end(), Some(End::AfterResponses)));
    assert_eq!(stream.take_sizes(), [1]);
}

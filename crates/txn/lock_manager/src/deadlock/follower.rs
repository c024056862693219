//! Forwards a follower's waits to the detector leader.
//!
//! 1. Waits are sent in order on one stream to the leader. The only responses are deadlocks.
//! 2. Without a stream, the follower looks up in PD the leader of the region with the empty key,
//!    and opens a stream to that store.
//! 3. A stream that ends may have lost its last messages: the store may have rejected them because
//!    it is no longer the leader. So the last few messages sent on it are resent on a new stream.
//!    That is the second and last attempt; after it the waits continue without detection, and the
//!    follower backs off before it looks up the leader again.
//! 4. A slow leader applies backpressure. Messages that do not fit into the queue meanwhile are
//!    dropped, new waits before cleanups: without its cleanup a wait stays in the leader's graph
//!    and causes false deadlocks.
//! 5. A leader that hangs or is partitioned does not end the stream. The follower drops the stream
//!    once the detector finds that another store leads.
//!
//! Must never: delay a newer wait behind an older one for longer than the two attempts take.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Fuse};
use futures::{FutureExt as _, StreamExt as _};
use kvproto_core::deadlock::{DeadlockRequest, DeadlockRequestType, DeadlockResponse};
use runtime::{Clock, Instant};

/// Number of messages that are resent when their stream ends; earlier ones were received.
const RESENT_MAX: usize = 16;

/// How often a message is sent.
const ATTEMPTS: u32 = 2;

/// Backoff after a failed connection to the leader. Otherwise each wait of a busy store would
/// trigger a lookup.
pub(super) const BACKOFF: Duration = Duration::from_millis(100);

/// The reason why a stream could not be opened or has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamEnd(pub String);

/// A stream of waits to a leader.
pub struct DetectStream {
    /// Sends the waits. A failed send means that the stream has ended or cannot keep up.
    pub requests: mpsc::Sender<DeadlockRequest>,
    /// The deadlocks. Ends when the stream does, with the reason.
    pub deadlocks: BoxStream<'static, Result<DeadlockResponse, StreamEnd>>,
}

/// The interface to other stores: finds the detector leader and opens a stream to it.
pub trait DetectorPeers: Send + Sync + 'static {
    /// Opens a stream to the currently known leader of the region with the empty key.
    fn connect(&self) -> BoxFuture<'static, Result<DetectStream, StreamEnd>>;

    /// Returns whether that region's leader is known to differ from the store of the last stream.
    fn has_moved(&self) -> BoxFuture<'static, bool> {
        std::future::ready(false).boxed()
    }
}

/// The sending end of the queue to the leader.
pub(super) struct Outbox {
    messages: mpsc::UnboundedSender<DeadlockRequest>,
    queued: Arc<AtomicUsize>,
    max_queued: usize,
}

/// The receiving end of the queue to the leader.
type Queued = Fuse<BoxStream<'static, DeadlockRequest>>;

impl Outbox {
    /// Creates a queue with capacity for `max_queued` new waits, and as many cleanups.
    pub(super) fn new(max_queued: usize) -> (Self, Queued) {
        let (messages, queue) = mpsc::unbounded();
        let queued = Arc::new(AtomicUsize::new(0));
        let left = queued.clone();
        let taken = queue.inspect(move |_| {
            left.fetch_sub(1, Ordering::Relaxed);
        });
        let outbox = Outbox {
            messages,
            queued,
            max_queued,
        };
        (outbox, taken.boxed().fuse())
    }

    /// Enqueues a message, or drops it if the queue is full.
    pub(super) fn push(&self, message: DeadlockRequest) {
        let capacity = match message.get_tp() {
            DeadlockRequestType::Detect => self.max_queued,
            DeadlockRequestType::CleanUpWaitFor | DeadlockRequestType::CleanUp => {
                self.max_queued.saturating_mul(2)
            }
        };
        // Two concurrent pushes may both take the last slot, which is harmless.
        if self.queued.load(Ordering::Relaxed) < capacity {
            self.queued.fetch_add(1, Ordering::Relaxed);
            // An error means that the detector ends.
            let _ = self.messages.unbounded_send(message);
        }
    }
}

type OnDeadlock = Box<dyn Fn(DeadlockResponse) + Send>;

/// The task that forwards queued waits to the leader and receives deadlocks.
pub(super) struct Follower {
    queued: Queued,
    /// Signals that the stream goes to a store that is no longer the leader.
    moved: mpsc::Receiver<()>,
    peers: Arc<dyn DetectorPeers>,
    on_deadlock: OnDeadlock,
    clock: Clock,
    stream: Option<OpenStream>,
    /// The end of the backoff before the next leader lookup.
    backoff_until: Option<Instant>,
}

struct OpenStream {
    requests: mpsc::Sender<DeadlockRequest>,
    deadlocks: Fuse<BoxStream<'static, Result<DeadlockResponse, StreamEnd>>>,
    /// The last messages sent on the stream with their attempt counts, oldest first.
    sent: VecDeque<(DeadlockRequest, u32)>,
}

impl OpenStream {
    fn new(stream: DetectStream) -> Self {
        OpenStream {
            requests: stream.requests,
            deadlocks: stream.deadlocks.fuse(),
            sent: VecDeque::new(),
        }
    }

    /// Sends a message; `false` when the stream does not take it.
    fn send(&mut self, message: DeadlockRequest, attempts: u32) -> bool {
        if self.requests.try_send(message.clone()).is_err() {
            return false;
        }
        if self.sent.len() == RESENT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((message, attempts));
        true
    }
}

enum Event {
    Queued(Option<DeadlockRequest>),
    Deadlock(DeadlockResponse),
    Ended(StreamEnd),
}

impl Follower {
    pub(super) fn new(
        queued: Queued,
        moved: mpsc::Receiver<()>,
        peers: Arc<dyn DetectorPeers>,
        on_deadlock: OnDeadlock,
        clock: Clock,
    ) -> Self {
        Follower {
            queued,
            moved,
            peers,
            on_deadlock,
            clock,
            stream: None,
            backoff_until: None,
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            match self.next().await {
                Event::Queued(None) => return,
                Event::Queued(Some(_)) if self.is_backing_off() => continue,
                Event::Queued(Some(message)) => self.send(message, 0).await,
                Event::Deadlock(found) => {
                    (self.on_deadlock)(found);
                    continue;
                }
                Event::Ended(end) => {
                    tracing::info!(reason = %end.0, "stream to the deadlock detector ended");
                    let lost = self.stream.take().map(|stream| stream.sent);
                    for (message, attempts) in lost.into_iter().flatten() {
                        self.send(message, attempts).await;
                    }
                }
            }
            if self.stream.is_none() {
                tracing::warn!(
                    "failed to reach the deadlock detector, lock waits continue without detection"
                );
                self.backoff_until = Some(self.clock.now() + BACKOFF);
            }
        }
    }

    fn is_backing_off(&self) -> bool {
        let now = self.clock.now();
        self.stream.is_none() && self.backoff_until.is_some_and(|until| now < until)
    }

    async fn next(&mut self) -> Event {
        let Some(stream) = &mut self.stream else {
            return Event::Queued(self.queued.next().await);
        };
        let (requests, queued) = (&mut stream.requests, &mut self.queued);
        let message = async {
            match poll_fn(|cx| requests.poll_ready(cx)).await {
                Ok(()) => Event::Queued(queued.next().await),
                Err(_) => Event::Ended(StreamEnd("the stream accepts no more requests".to_owned())),
            }
        };
        let mut message = pin!(message.fuse());
        futures::select_biased! {
            found = stream.deadlocks.next() => match found {
                Some(Ok(found)) => Event::Deadlock(found),
                Some(Err(end)) => Event::Ended(end),
                None => Event::Ended(StreamEnd("the leader closed the stream".to_owned())),
            },
            () = self.moved.select_next_some() => Event::Ended(StreamEnd("another store leads".to_owned())),
            event = message => event,
        }
    }

    /// Sends a message that was sent `attempts` times before, unless these were too many.
    async fn send(&mut self, message: DeadlockRequest, mut attempts: u32) {
        while attempts < ATTEMPTS {
            attempts += 1;
            if self.stream.is_none() {
                self.stream = self.connect().await;
            }
            if let Some(stream) = &mut self.stream
                && stream.send(message.clone(), attempts)
            {
                return;
            }
            self.stream = None;
        }
    }

    async fn connect(&mut self) -> Option<OpenStream> {
        // Discard a move signal that refers to an earlier stream.
        self.moved.next().now_or_never();
        match self.peers.connect().await {
            Ok(stream) => Some(OpenStream::new(stream)),
            Err(end) => {
                tracing::debug!(reason = %end.0, "failed to connect to the deadlock detector");
                None
            }
        }
    }
}

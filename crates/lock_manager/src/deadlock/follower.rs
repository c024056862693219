//! The way of a follower's waits to the leader.
//!
//! 1. Waits go out on one stream to the store that leads, in order. They have no answers but deadlocks.
//! 2. Without a stream, the placement driver is asked who holds the region with the empty key, and a stream is
//!    opened to that store.
//! 3. A stream that ends took its last messages with it: the store may have refused them because it leads no more.
//!    So what was sent since the stream was opened, a few messages at most, is sent once more on a new one. That is
//!    the second and last attempt; then the waits go on without detection, and for a moment nobody is asked again.
//! 4. A leader that takes its messages slowly is waited for. What finds no room meanwhile is dropped, the beginnings
//!    of waits first: without its end a wait goes on for the leader, and closes circles that there are not.
//! 5. A leader that hangs or is cut off ends no stream. It is left when the detector has found out that another one leads.
//!
//! Must never: hold back a newer wait for an older one for longer than the two attempts take.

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
use kvproto::deadlock::{DeadlockRequest, DeadlockRequestType, DeadlockResponse};
use runtime::{Clock, Instant};

/// Messages that are sent once more when their stream ends; those before them were taken.
const RESENT_MAX: usize = 16;

/// How often a message is sent.
const ATTEMPTS: u32 = 2;

/// For how long nobody is asked who leads, after it was asked in vain: each wait of a busy store would ask again.
pub(super) const REST: Duration = Duration::from_millis(100);

/// Why a stream could not be had or has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamEnd(pub String);

/// A stream of waits to a leader.
pub struct DetectStream {
    /// Takes the waits. When it does not take one, the stream has ended or cannot follow.
    pub requests: mpsc::Sender<DeadlockRequest>,
    /// The deadlocks. Ends when the stream does, with the reason.
    pub deadlocks: BoxStream<'static, Result<DeadlockResponse, StreamEnd>>,
}

/// The seam to the other stores: who leads, and a stream to it.
pub trait DetectorPeers: Send + Sync + 'static {
    /// Opens a stream to the store that holds the region with the empty key, as it is known now.
    fn connect(&self) -> BoxFuture<'static, Result<DetectStream, StreamEnd>>;

    /// Whether another store is known to hold that region than the one to which the last stream was opened.
    fn has_moved(&self) -> BoxFuture<'static, bool> {
        std::future::ready(false).boxed()
    }
}

/// The end of the queue to the leader that waits are put into.
pub(super) struct Outbox {
    messages: mpsc::UnboundedSender<DeadlockRequest>,
    queued: Arc<AtomicUsize>,
    max_queued: usize,
}

/// The other end.
type Queued = Fuse<BoxStream<'static, DeadlockRequest>>;

impl Outbox {
    /// A queue in which `max_queued` beginnings of waits have room, and as many ends.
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

    /// Puts a message in, if there is room.
    pub(super) fn push(&self, message: DeadlockRequest) {
        let room = match message.get_tp() {
            DeadlockRequestType::Detect => self.max_queued,
            DeadlockRequestType::CleanUpWaitFor | DeadlockRequestType::CleanUp => {
                self.max_queued.saturating_mul(2)
            }
        };
        // Two that come at once may both find the last place, which does not matter.
        if self.queued.load(Ordering::Relaxed) < room {
            self.queued.fetch_add(1, Ordering::Relaxed);
            // An error means that the detector ends.
            let _ = self.messages.unbounded_send(message);
        }
    }
}

type Tell = Box<dyn Fn(DeadlockResponse) + Send>;

/// See the module.
pub(super) struct Follower {
    queued: Queued,
    /// Tells that the stream leads to the wrong store.
    moved: mpsc::Receiver<()>,
    peers: Arc<dyn DetectorPeers>,
    tell: Tell,
    clock: Clock,
    stream: Option<OpenStream>,
    /// Nobody is asked who leads before this.
    rests_until: Option<Instant>,
}

struct OpenStream {
    requests: mpsc::Sender<DeadlockRequest>,
    deadlocks: Fuse<BoxStream<'static, Result<DeadlockResponse, StreamEnd>>>,
    /// What was sent since it was opened; the oldest go first.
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
        tell: Tell,
        clock: Clock,
    ) -> Self {
        Follower {
            queued,
            moved,
            peers,
            tell,
            clock,
            stream: None,
            rests_until: None,
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            match self.next().await {
                Event::Queued(None) => return,
                Event::Queued(Some(_)) if self.rests() => continue,
                Event::Queued(Some(message)) => self.send(message, 0).await,
                Event::Deadlock(found) => {
                    (self.tell)(found);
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
                tracing::warn!("locks are waited for without deadlock detection");
                self.rests_until = Some(self.clock.now() + REST);
            }
        }
    }

    fn rests(&self) -> bool {
        let now = self.clock.now();
        self.stream.is_none() && self.rests_until.is_some_and(|until| now < until)
    }

    async fn next(&mut self) -> Event {
        let Some(stream) = &mut self.stream else {
            return Event::Queued(self.queued.next().await);
        };
        let (requests, queued) = (&mut stream.requests, &mut self.queued);
        let message = async {
            match poll_fn(|cx| requests.poll_ready(cx)).await {
                Ok(()) => Event::Queued(queued.next().await),
                Err(_) => Event::Ended(StreamEnd("it takes no more".to_owned())),
            }
        };
        let mut message = pin!(message.fuse());
        futures::select_biased! {
            found = stream.deadlocks.next() => match found {
                Some(Ok(found)) => Event::Deadlock(found),
                Some(Err(end)) => Event::Ended(end),
                None => Event::Ended(StreamEnd("the leader closed it".to_owned())),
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
        // That was said of an earlier stream.
        self.moved.next().now_or_never();
        match self.peers.connect().await {
            Ok(stream) => Some(OpenStream::new(stream)),
            Err(end) => {
                tracing::debug!(reason = %end.0, "no stream to the deadlock detector");
                None
            }
        }
    }
}

//! One stream of Raft messages to another store, across reconnects.
//!
//! Each connection begins as a `BatchRaft` call. When a link is open, the stream ends that call and
//! waits for its response. The receiver has then delivered all earlier messages, so those on the
//! link cannot overtake them.
//!
//! A second call stays open beside the link, and each ends with the other. It carries the messages
//! while no liveness heartbeat shows that gRPC works. At those changes a message may overtake
//! another, as after a reconnect.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::SinkExt as _;
use futures::channel::oneshot;
use futures::future::{Either, FutureExt as _, select};
use grpcio::{ClientCStreamSender, WriteFlags};
use kvproto::raft_serverpb::RaftMessage;
use kvproto::tikvpb::{BatchRaftMessage, TikvClient};
use protobuf::Message as _;

use super::outbox::Outbox;
use super::target::Target;
use super::{NoAddress, Sockets};
use crate::link::{Dialer, Frame, GrpcRoute, Link, OpenLink};

/// Maximum number of messages in a batch.
const BATCH_MAX: usize = 256;
/// Maximum bytes of a batch, because the receiver's decoder bounds the memory that many short
/// entries take. A larger message is sent alone.
const BATCH_BYTES_MAX: u32 = 4 << 20;
/// The backoff after the first failure. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The maximum backoff, for which a restarted store may miss messages. If another store fails
/// meanwhile, writes stall.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// After a link has failed, gRPC must respond within this time to count as working.
const GRPC_CHECK_MAX: Duration = Duration::from_secs(1);

/// The reason why a stream cannot send.
#[derive(Debug)]
pub(super) enum StreamError {
    /// A retry may succeed.
    Broken(String),
    /// The store was removed from the cluster.
    Removed,
}

impl StreamError {
    fn ended() -> StreamError {
        StreamError::Broken("the other store has ended the stream".to_owned())
    }
}

impl From<grpcio::Error> for StreamError {
    fn from(error: grpcio::Error) -> Self {
        StreamError::Broken(error.to_string())
    }
}

impl From<NoAddress> for StreamError {
    fn from(none: NoAddress) -> Self {
        match none {
            NoAddress::Removed => StreamError::Removed,
            NoAddress::Unknown(reason) => StreamError::Broken(reason),
        }
    }
}

/// The task that sends the messages of one queue, and reconnects after failures.
pub(super) struct Stream {
    target: Arc<Target>,
    outbox: Arc<Outbox>,
    /// `None` if the stream stays on gRPC.
    dialer: Option<Arc<Dialer>>,
    /// Messages taken from the queue but not sent yet.
    waiting: VecDeque<RaftMessage>,
}

impl Stream {
    pub(super) fn new(
        target: Arc<Target>,
        outbox: Arc<Outbox>,
        dialer: Option<Arc<Dialer>>,
    ) -> Self {
        Stream {
            target,
            outbox,
            dialer,
            waiting: VecDeque::new(),
        }
    }

    /// Sends the queued messages until the queue is closed.
    pub(super) async fn run(mut self) {
        let mut pause = Duration::ZERO;
        while self.take().await.is_some() {
            let clock = self.target.runtime().clock.clone();
            let begun = clock.now();
            let Err(error) = match self.target.sockets.clone() {
                None => self.connect_and_send().await,
                Some(sockets) => self.send_over(&*sockets).await.map_err(StreamError::Broken),
            };
            let reason = match error {
                StreamError::Broken(reason) => reason,
                StreamError::Removed => {
                    self.target.close();
                    "the store was removed from the cluster".to_owned()
                }
            };
            // Messages queued in the meantime are reported as lost too.
            let _ = self.take().now_or_never();
            for message in self.waiting.drain(..) {
                self.target.lost("unreachable", &message);
            }
            self.target.unreachable(reason);
            pause = next_pause(pause, clock.now().saturating_duration_since(begun));
            self.target.runtime().timer.sleep(pause).await;
        }
    }

    /// Waits for messages. Returns `None` when the queue is closed.
    async fn take(&mut self) -> Option<()> {
        let mut taken = Vec::new();
        self.outbox.queue.pop_all(&mut taken).await.ok()?;
        match self.waiting.is_empty() {
            // Replacing the buffer frees the capacity of an earlier burst.
            true => self.waiting = taken.into(),
            false => self.waiting.extend(taken),
        }
        Some(())
    }

    /// Connects, and sends until the connection fails.
    async fn connect_and_send(&mut self) -> Result<Infallible, StreamError> {
        let route = self.target.connect().await?;
        self.target.outage.lock().end();

        self.send_on_grpc_thread(route).await
    }

    /// Sends over `link` until it fails, or the gRPC connection does.
    async fn send_beside_grpc_call(
        &mut self,
        link: &Arc<Link>,
        route: GrpcRoute,
    ) -> Result<Infallible, StreamError> {
        let client = TikvClient::new(route.channel);
        let (mut grpc_call, end) = client.batch_raft_opt(self.target.call_option(None)?)?;

        *self.outbox.link.lock() = Arc::downgrade(link);

        let sending = self.send_over_link(link, &mut grpc_call);
        let (reason, end) = match select(end, Box::pin(sending)).await {
            Either::Left((Ok(_), _)) => return Err(StreamError::ended()),
            Either::Left((Err(error), _)) => return Err(error.into()),
            Either::Right((Err(reason), end)) => (reason, end),
        };

        // A partition is no fault of the link, even if it ends in a moment.
        if !self.target.may_use_links() {
            return Err(StreamError::Broken(reason));
        }

        // After a crash of the other store, this call fails too.
        let ending = async {
            grpc_call.close().await?;
            end.await
        };
        let timer = &self.target.runtime().timer;
        if let Ok(Ok(_)) = timer.timeout(GRPC_CHECK_MAX, ending).await
            && let Some(dialer) = &self.dialer
        {
            dialer.suspend(&reason);
        }

        Err(StreamError::Broken(reason))
    }

    /// Sends over gRPC and then over a link, until either fails.
    ///
    /// The sending runs on the gRPC thread of the connection, which receives the completion of each
    /// write anyway. On another thread, each batch would cost three wake-ups instead of one.
    async fn send_on_grpc_thread(&mut self, route: GrpcRoute) -> Result<Infallible, StreamError> {
        // The task takes the place of this one as the consumer of the queue, until it has ended.
        let mut stream = Stream::new(
            self.target.clone(),
            self.outbox.clone(),
            self.dialer.clone(),
        );
        stream.waiting = std::mem::take(&mut self.waiting);

        let (result_sender, result) = oneshot::channel();
        let executor = TikvClient::new(route.channel.clone());
        let task = async move {
            let outcome = match stream.call(route.clone()).await {
                Ok(open) => stream.send_beside_grpc_call(&open.link, route).await,
                Err(error) => Err(error),
            };
            let _ = result_sender.send((outcome, stream.waiting));
        };
        executor.spawn(self.target.until_stop(task));

        let stopped = |_| StreamError::Broken("the node is stopping".to_owned());
        let (outcome, unsent) = result.await.map_err(stopped)?;

        self.waiting = unsent;
        outcome
    }

    /// Makes a `BatchRaft` call, and sends messages until it ends.
    async fn call(&mut self, route: GrpcRoute) -> Result<OpenLink, StreamError> {
        let client = TikvClient::new(route.channel.clone());
        let (sender, end) = client.batch_raft_opt(self.target.call_option(None)?)?;

        // The status of the call is more informative than the error of sending a message.
        let mut link = None;
        match select(end, pin!(self.send(sender, route, &mut link))).await {
            Either::Left((status, _)) => status?,
            Either::Right(((), end)) => end.await?,
        };

        link.ok_or_else(StreamError::ended)
    }

    /// Writes the messages that senders have queued. While there are none, they write their own.
    async fn send_over_link(
        &mut self,
        link: &Arc<Link>,
        grpc_call: &mut ClientCStreamSender<BatchRaftMessage>,
    ) -> Result<Infallible, String> {
        loop {
            while !self.waiting.is_empty() {
                if self.target.may_use_links() {
                    link.writable().await?;
                    link.send(std::iter::from_fn(|| self.waiting.pop_front()).map(Frame::Raft));
                } else if let Some(batch) = next_batch(&mut self.waiting) {
                    let sent = grpc_call.send((batch, WriteFlags::default())).await;
                    sent.map_err(|error| error.to_string())?;
                }
            }
            self.outbox.bypass_queue(link);

            match select(pin!(link.closed()), pin!(self.take())).await {
                Either::Left((reason, _)) => return Err(reason),
                Either::Right((taken, _)) => taken.ok_or("the queue is closed")?,
            }
        }
    }

    async fn send_over(&mut self, sockets: &dyn Sockets) -> Result<Infallible, String> {
        let mut socket = sockets.connect(self.target.store_id).await?;
        self.target.outage.lock().end();
        loop {
            while let Some(batch) = next_batch(&mut self.waiting) {
                socket.send(batch).await?;
            }
            self.take().await.ok_or("the queue is closed")?;
        }
    }

    /// Sends pending and new messages until sending fails, or until it has opened `link`.
    async fn send(
        &mut self,
        mut sender: ClientCStreamSender<BatchRaftMessage>,
        route: GrpcRoute,
        link: &mut Option<OpenLink>,
    ) {
        let mut opening = pin!(open_link(self.dialer.clone(), self.target.clone(), route));

        while link.is_none() {
            while let Some(batch) = next_batch(&mut self.waiting) {
                if sender.send((batch, WriteFlags::default())).await.is_err() {
                    return;
                }
            }

            match select(opening.as_mut(), pin!(self.take())).await {
                Either::Left((opened, _)) => *link = Some(opened),
                Either::Right((Some(()), _)) => {}
                Either::Right((None, _)) => return,
            }
        }

        // The status of the call reports a failure.
        let _ = sender.close().await;
    }
}

/// Completes when a link is open, which may be never.
async fn open_link(dialer: Option<Arc<Dialer>>, target: Arc<Target>, route: GrpcRoute) -> OpenLink {
    let Some(dialer) = dialer else {
        return pending().await;
    };

    loop {
        match dialer.dial(route.clone()).await {
            Some(open) => return open,
            None => target.runtime().timer.sleep(PAUSE_MAX).await,
        }
    }
}

/// Returns the backoff after a stream that `lasted` this long. It grows until a stream lasts at
/// least [`PAUSE_MAX`].
pub(super) fn next_pause(last: Duration, lasted: Duration) -> Duration {
    if lasted >= PAUSE_MAX {
        PAUSE_MIN
    } else {
        (last * 2).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// Takes the next batch, or returns `None` if no message is pending.
fn next_batch(waiting: &mut VecDeque<RaftMessage>) -> Option<BatchRaftMessage> {
    let mut batch = BatchRaftMessage::default();
    let mut remaining = BATCH_BYTES_MAX;
    while let Some(next) = waiting.front() {
        let bytes = next.compute_size();
        let is_first = batch.get_msgs().is_empty();
        if !is_first && (bytes > remaining || batch.get_msgs().len() == BATCH_MAX) {
            break;
        }
        remaining = remaining.saturating_sub(bytes);
        batch.mut_msgs().extend(waiting.pop_front());
    }
    (!batch.get_msgs().is_empty()).then_some(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a message of slightly more than `bytes` bytes.
    fn message(region_id: u64, bytes: u32) -> RaftMessage {
        let mut message = RaftMessage::default();
        message.set_region_id(region_id);
        message.set_start_key(vec![0; bytes as usize]);
        message
    }

    #[test]
    fn batches_are_bounded_and_keep_their_order() {
        let small = (1..=600).map(|id| message(id, 10));
        let half = BATCH_BYTES_MAX / 2;
        let large = [BATCH_BYTES_MAX, half, half, 1, 1];
        let large = (601..).zip(large).map(|(id, bytes)| message(id, bytes));
        let mut waiting: VecDeque<_> = small.chain(large).collect();
        let (mut sizes, mut order) = (Vec::new(), Vec::new());
        while let Some(batch) = next_batch(&mut waiting) {
            sizes.push(batch.get_msgs().len());
            order.extend(batch.get_msgs().iter().map(RaftMessage::get_region_id));
        }
        assert_eq!(sizes, [256, 256, 88, 1, 1, 3]);
        assert!(order.into_iter().eq(1..=605));
    }

    #[test]
    fn backoff_grows_until_a_stream_lasts() {
        let mut pause = Duration::ZERO;
        let pauses = [0, 0, 0, 0, 0, 0, 60, 0].map(|lasted| {
            pause = next_pause(pause, Duration::from_secs(lasted));
            pause.as_millis()
        });
        assert_eq!(pauses, [100, 200, 400, 800, 1000, 1000, 100, 200]);
    }
}

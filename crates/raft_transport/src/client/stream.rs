//! One stream of messages to another store, from one connection to the next.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::SinkExt as _;
use futures::future::{Either, FutureExt as _, select};
use grpcio::{ClientCStreamSender, WriteFlags};
use kvproto::raft_serverpb::RaftMessage;
use kvproto::tikvpb::{BatchRaftMessage, TikvClient};
use protobuf::Message as _;
use runtime::ByteQueue;

use super::NoAddress;
use super::target::Target;

/// Messages that travel together, at most.
const BATCH_MAX: usize = 256;
/// Their bytes, at most: whoever decodes them bounds what many short entries take. A longer message travels alone.
const BATCH_BYTES_MAX: u32 = 4 << 20;
/// The pause after the first failure. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// So long a store that has come back may miss what others say. When the next one goes away meanwhile, nothing is written.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Why nothing can be sent.
#[derive(Debug)]
pub(super) enum Trouble {
    /// Worth another try.
    Broken(String),
    /// The store has left the cluster.
    Removed,
}

impl From<grpcio::Error> for Trouble {
    fn from(error: grpcio::Error) -> Self {
        Trouble::Broken(error.to_string())
    }
}

impl From<NoAddress> for Trouble {
    fn from(none: NoAddress) -> Self {
        match none {
            NoAddress::Removed => Trouble::Removed,
            NoAddress::Unknown(reason) => Trouble::Broken(reason),
        }
    }
}

/// See the module.
pub(super) struct Stream {
    target: Arc<Target>,
    queue: ByteQueue<RaftMessage>,
    /// Taken from the queue, and not sent yet.
    waiting: VecDeque<RaftMessage>,
}

impl Stream {
    pub(super) fn new(target: Arc<Target>, queue: ByteQueue<RaftMessage>) -> Self {
        Stream {
            target,
            queue,
            waiting: VecDeque::new(),
        }
    }

    /// Sends what comes into the queue until that is closed.
    pub(super) async fn run(mut self) {
        let mut pause = Duration::ZERO;
        while self.take().await.is_some() {
            let clock = self.target.runtime().clock.clone();
            let begun = clock.now();
            let Err(trouble) = self.connect_and_send().await;
            let reason = match trouble {
                Trouble::Broken(reason) => reason,
                Trouble::Removed => {
                    self.target.give_up();
                    "it was removed from the cluster".to_owned()
                }
            };
            // What has come in the meantime is as late.
            let _ = self.take().now_or_never();
            for message in self.waiting.drain(..) {
                self.target.lost("unreachable", &message);
            }
            self.target.unreachable(reason);
            pause = next_pause(pause, clock.now().saturating_duration_since(begun));
            self.target.runtime().timer.sleep(pause).await;
        }
    }

    /// Waits for messages. `None`: there will be no more.
    async fn take(&mut self) -> Option<()> {
        let mut taken = Vec::new();
        self.queue.pop_all(&mut taken).await.ok()?;
        match self.waiting.is_empty() {
            // The room that an earlier burst has needed goes with it.
            true => self.waiting = taken.into(),
            false => self.waiting.extend(taken),
        }
        Some(())
    }

    async fn connect_and_send(&mut self) -> Result<Infallible, Trouble> {
        // A channel that is dropped ends its calls: it lives as long as the stream.
        let client = TikvClient::new(self.target.connect().await?);
        let (sender, end) = client.batch_raft_opt(self.target.call_option(None)?)?;
        let ended = match select(end, pin!(self.send(sender))).await {
            Either::Left((ended, _)) => ended,
            // The status of the call says more than that a message could not be sent.
            Either::Right(((), end)) => end.await,
        };
        ended?;
        let reason = "the other store has ended the stream".to_owned();
        Err(Trouble::Broken(reason))
    }

    /// Sends what waits and what comes, until that fails.
    async fn send(&mut self, mut sender: ClientCStreamSender<BatchRaftMessage>) {
        loop {
            while let Some(batch) = next_batch(&mut self.waiting) {
                if sender.send((batch, WriteFlags::default())).await.is_err() {
                    return;
                }
            }
            if self.take().await.is_none() {
                return;
            }
        }
    }
}

/// The pause after a stream that lasted so long. Each is longer than the one before, until a stream was of use.
pub(super) fn next_pause(last: Duration, lasted: Duration) -> Duration {
    if lasted >= PAUSE_MAX {
        PAUSE_MIN
    } else {
        (last * 2).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// Takes what travels next; `None` when there is nothing.
fn next_batch(waiting: &mut VecDeque<RaftMessage>) -> Option<BatchRaftMessage> {
    let mut batch = BatchRaftMessage::default();
    let mut room = BATCH_BYTES_MAX;
    while let Some(next) = waiting.front() {
        let bytes = next.compute_size();
        let is_first = batch.get_msgs().is_empty();
        if !is_first && (bytes > room || batch.get_msgs().len() == BATCH_MAX) {
            break;
        }
        room = room.saturating_sub(bytes);
        batch.mut_msgs().extend(waiting.pop_front());
    }
    (!batch.get_msgs().is_empty()).then_some(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A message of so many bytes, and of some more.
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
    fn pauses_grow_until_a_stream_was_of_use() {
        let mut pause = Duration::ZERO;
        let pauses = [0, 0, 0, 0, 0, 0, 60, 0].map(|lasted| {
            pause = next_pause(pause, Duration::from_secs(lasted));
            pause.as_millis()
        });
        assert_eq!(pauses, [100, 200, 400, 800, 1000, 1000, 100, 200]);
    }
}

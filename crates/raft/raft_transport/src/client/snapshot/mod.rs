//! Sends a snapshot to another store, with a dedicated connection and thread for the transfer.
//!
//! 1. A snapshot is sent if a slot is free, within the bandwidth that all snapshots share
//!    (`limits.rs`).
//! 2. If its connection breaks, it resumes on a new one at the first byte that the other store
//!    lacks (`call.rs`). A store that keeps no partial snapshots, such as TiKV, gets the same files
//!    from the start.
//! 3. If the transfer makes no progress for a while or the other store rejects the snapshot, the
//!    failure is reported to the region. The region then generates a new snapshot, which is closer
//!    to its log. A source that cannot seek fails with its first connection.
//!
//! The outcome is reported to the sender exactly once, unless the node stops first.

mod call;
mod limits;

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;
use std::time::Duration;

use futures::SinkExt as _;
use grpcio::{ClientCStreamSender, WriteFlags};
use kvproto::bounded;
use kvproto::raft_serverpb::{RaftMessage, RaftSnapshotData, SnapshotChunk};
use kvproto::tikvpb::TikvClient;
use runtime::{Instant, Priority};

use self::call::{Failure, Received};
pub use self::limits::SnapshotLimits;
use super::SnapshotEnd;
use super::stream::next_pause;
use super::target::Target;
use crate::metrics;
use crate::receiver::{SnapshotPart, snapshot_time_max};

/// The size of a chunk in bytes.
const CHUNK: u64 = 1 << 20;
/// How long a transfer without progress keeps reconnecting. Its region waits meanwhile.
const STUCK_MAX: Duration = Duration::from_secs(20);

/// A source that can be read only once.
pub(super) struct Once<R>(pub(super) R);

impl<R: Read> Read for Once<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl<R> Seek for Once<R> {
    fn seek(&mut self, _: SeekFrom) -> io::Result<u64> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Sends `message`, followed by the content of `files`.
pub(super) fn send(
    target: Arc<Target>,
    message: RaftMessage,
    files: impl Read + Seek + Send + 'static,
) {
    let Some(slot) = target.snapshot_limits().begin() else {
        return target.snapshot_ended(&message, SnapshotEnd::Failed);
    };
    let (spawner, on) = (target.runtime().spawner.clone(), target.clone());
    let sending = target.until_stop(async move {
        let end = match transfer(&on, &message, files).await {
            Ok(()) => SnapshotEnd::Arrived,
            Err(reason) => {
                let region_id = message.get_region_id();
                tracing::warn!(region_id, reason, "failed to send snapshot");
                SnapshotEnd::Failed
            }
        };
        drop(slot);
        on.snapshot_ended(&message, end);
    });
    drop(Priority::Low.spawn(&spawner, "snapshot", sending));
}

async fn transfer(
    target: &Target,
    message: &RaftMessage,
    files: impl Read + Seek + Send,
) -> Result<(), String> {
    let described: Result<RaftSnapshotData, _> =
        bounded::parse(&message.get_message().get_snapshot().data);
    let described = described.map_err(|error| error.to_string())?;
    let limit = snapshot_time_max(described.get_file_size());
    let sending = Transfer {
        target,
        message,
        files,
        furthest: 0,
    };
    let arrived = target.runtime().timer.timeout(limit, sending.run()).await;
    arrived.unwrap_or_else(|_| Err(format!("snapshot transfer timed out after {limit:?}")))
}

/// A snapshot transfer, possibly over several successive connections.
struct Transfer<'a, R> {
    target: &'a Target,
    message: &'a RaftMessage,
    files: R,
    /// The highest offset sent so far.
    furthest: u64,
}

impl<R: Read + Seek + Send> Transfer<'_, R> {
    async fn run(mut self) -> Result<(), String> {
        let runtime = self.target.runtime();
        let mut retries = RetryPolicy::new(runtime.clock.now());
        let mut ended = self.begin().await;
        loop {
            let reason = match ended {
                Ok(()) => return Ok(()),
                Err(Failure::Final(reason)) => return Err(reason),
                Err(Failure::Broken(reason)) => reason,
            };
            let next = retries.next(self.furthest, runtime.clock.now());
            let (Some(Next { pause, left }), Ok(())) = (next, self.files.rewind()) else {
                return Err(reason);
            };
            let region_id = self.message.get_region_id();
            tracing::info!(region_id, reason, "snapshot connection broke, reconnecting");
            runtime.timer.sleep(pause).await;
            let querying = call::query_received(self.target, self.message);
            ended = match runtime.timer.timeout(left, querying).await {
                Ok(Ok((_, Received::All))) => Ok(()),
                Ok(Ok((client, Received::Bytes(bytes)))) => self.send(&client, bytes).await,
                Ok(Err(failure)) => Err(failure),
                Err(_) => Err(Failure::Final(reason)),
            };
        }
    }

    async fn begin(&mut self) -> Result<(), Failure> {
        let client = TikvClient::new(self.target.connect().await?.channel);
        self.send(&client, 0).await
    }

    /// Sends the files from the offset `bytes`.
    async fn send(&mut self, client: &TikvClient, bytes: u64) -> Result<(), Failure> {
        let mut part = None;
        if bytes > 0 {
            self.files
                .seek(SeekFrom::Start(bytes))
                .map_err(read_failed)?;
            part = Some(SnapshotPart::From(bytes));
            metrics::snapshot_resumed();
        }
        let (sender, end) = call::open(self.target, client, part)?;
        // `send_chunks` drops the sender when it returns, which cancels the call unless everything
        // was sent.
        let sent = self.send_chunks(sender, bytes).await;
        // The status of a failed call is more informative than the error of sending a chunk.
        let ended = end.await;
        if let Err(Unsent::ReadFailed(error)) = sent {
            return Err(read_failed(error));
        }
        ended?;
        Ok(())
    }

    async fn send_chunks(
        &mut self,
        mut sender: ClientCStreamSender<SnapshotChunk>,
        mut position: u64,
    ) -> Result<(), Unsent> {
        let mut chunk = SnapshotChunk::default();
        chunk.set_message(self.message.clone());
        loop {
            let sent = sender.send((chunk, WriteFlags::default())).await;
            sent.map_err(|_| Unsent::Ended)?;
            self.furthest = self.furthest.max(position);
            let mut data = Vec::new();
            let read = self.files.by_ref().take(CHUNK).read_to_end(&mut data);
            let read = read.map_err(Unsent::ReadFailed)? as u64;
            if read == 0 {
                return sender.close().await.map_err(|_| Unsent::Ended);
            }
            self.target.snapshot_limits().wait_for(read).await;
            position += read;
            chunk = SnapshotChunk::default();
            chunk.set_data(data);
        }
    }
}

/// Decides whether and when to reconnect.
struct RetryPolicy {
    /// The highest offset that any connection has reached.
    reached: u64,
    stuck_since: Instant,
    pause: Duration,
}

#[derive(Debug, PartialEq, Eq)]
struct Next {
    /// The backoff before the next attempt to connect.
    pause: Duration,
    /// The timeout of that attempt.
    left: Duration,
}

impl RetryPolicy {
    fn new(now: Instant) -> Self {
        RetryPolicy {
            reached: 0,
            stuck_since: now,
            pause: Duration::ZERO,
        }
    }

    /// Called when a connection has broken or failed, after `furthest` bytes were sent. Returns
    /// `None` to give up.
    fn next(&mut self, furthest: u64, now: Instant) -> Option<Next> {
        if furthest > self.reached {
            self.reached = furthest;
            self.stuck_since = now;
            self.pause = Duration::ZERO;
        }
        let left = STUCK_MAX.saturating_sub(now.saturating_duration_since(self.stuck_since));
        // If no byte was sent yet, no progress is lost by reporting the failure to the region at
        // once.
        if self.reached == 0 || left.is_zero() {
            return None;
        }
        self.pause = next_pause(self.pause, Duration::ZERO);
        Some(Next {
            pause: self.pause,
            left,
        })
    }
}

/// The reason why not all chunks were sent.
enum Unsent {
    ReadFailed(io::Error),
    /// The call has ended.
    Ended,
}

fn read_failed(error: io::Error) -> Failure {
    Failure::Final(format!("failed to read snapshot files: {error}"))
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    #[test]
    fn snapshot_without_progress_times_out() {
        let time = VirtualClock::new();
        let mut retries = RetryPolicy::new(time.now());
        assert_eq!(retries.next(0, time.now()), None);
        for furthest in [5, 7] {
            // The timeout counts from the failure, however long the connection made progress.
            time.advance(STUCK_MAX * 3);
            let begun = time.now();
            let mut pauses = Vec::new();
            while let Some(Next { pause, left }) = retries.next(furthest, time.now()) {
                pauses.push(pause.as_millis());
                assert!(left <= STUCK_MAX);
                time.advance(pause);
            }
            assert_eq!(pauses[..5], [100, 200, 400, 800, 1000]);
            let stuck = time.now().saturating_duration_since(begun);
            assert!(stuck >= STUCK_MAX && stuck <= STUCK_MAX + Duration::from_secs(1));
        }
    }
}

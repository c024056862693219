//! A destination store: its queues, its connections, and the reports that it is unreachable.

use std::future::Future;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures::future::{FutureExt as _, select};
use grpcio::{CallOption, Channel, MetadataBuilder};
use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use protobuf::Message as _;
use runtime::{ByteQueue, Instant, PushError, Runtime};
use security::internal::{Dial, Recipient, becomes_ready};

use super::executor::StreamExecutor;
use super::stream::{Stream, StreamError};
use super::{Links, Outage, SnapshotEnd, SnapshotLimits, Sockets};
use crate::identity::{CLUSTER_HEADER, STORE_HEADER, ServiceIdentity};
use crate::metrics;
use crate::receiver::queued_bytes;

/// Limit on the bytes queued for a store. The same amount again may be in flight.
const QUEUED_MAX: usize = 64 << 20;
/// Maximum number of streams to a store. There is one per `CPUS_PER_STREAM` CPUs.
const STREAMS_MAX: usize = 4;
const CPUS_PER_STREAM: usize = 4;
/// Upper bound on the framing overhead of a batch with a single message.
const FRAME: usize = 64;
/// Timeout for establishing a connection.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between reports that a store is unreachable.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The state of a destination store, shared by its streams.
pub(super) struct Target {
    pub(super) store_id: u64,
    links: Arc<Links>,
    /// `None` for gRPC.
    pub(super) sockets: Option<Arc<dyn Sockets>>,
    pub(super) outage: Mutex<Outage>,
    /// One queue per stream.
    queues: Vec<ByteQueue<RaftMessage>>,
    reported: Mutex<Reported>,
}

/// The last reports that the store is unreachable.
#[derive(Default)]
struct Reported {
    /// The time of the last report to the regions.
    at: Option<Instant>,
    /// The reason that was logged last.
    reason: String,
}

impl Target {
    /// Starts the streams to a store. They connect when they have a message to send.
    pub(super) fn open(
        store_id: u64,
        links: Arc<Links>,
        sockets: Option<Arc<dyn Sockets>>,
        executor: &StreamExecutor,
    ) -> Arc<Target> {
        let of_machine = || {
            let cpus = thread::available_parallelism().map_or(1, usize::from);
            ((cpus / CPUS_PER_STREAM).clamp(1, STREAMS_MAX), QUEUED_MAX)
        };
        let (streams, bytes) = sockets.as_ref().map_or_else(of_machine, |it| it.limits());
        let queue = |_| ByteQueue::new(bytes / streams);
        let target = Arc::new(Target {
            store_id,
            links,
            sockets,
            outage: Mutex::default(),
            queues: (0..streams).map(queue).collect(),
            reported: Mutex::default(),
        });
        for queue in &target.queues {
            let stream = Stream::new(target.clone(), queue.clone());
            executor.spawn(&target.links, stream.run().boxed());
        }
        target
    }

    /// Adds a message to the queue of its region.
    pub(super) fn send(&self, message: RaftMessage) {
        // All stores are assumed to have the same limit, so the receiver would reject a larger
        // message.
        let limit = self.links.settings.message_bytes_max.saturating_sub(FRAME);
        let region_id = message.get_region_id();
        let bytes = message.compute_size();
        if usize::try_from(bytes).is_ok_and(|bytes| bytes > limit) {
            let store_id = self.store_id;
            tracing::warn!(
                region_id,
                store_id,
                bytes,
                limit,
                "raft message too large, dropped"
            );
            return self.lost("too_long", &message);
        }
        let index = usize::try_from(region_id).unwrap_or(0) % self.queues.len();
        let queued = queued_bytes(&message);
        if let Err(PushError::Full(message) | PushError::Closed(message)) =
            self.queues[index].push(message, queued)
        {
            self.lost("full", &message);
        }
    }

    /// Closes the queues, so that further messages are rejected.
    pub(super) fn close(&self) {
        self.queues.iter().for_each(ByteQueue::close);
    }

    /// Runs `future` until it completes or the node stops.
    pub(super) fn until_stop<F>(
        &self,
        future: F,
    ) -> impl Future<Output = ()> + Send + 'static + use<F>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        select(Box::pin(future), self.links.shutdown.wait()).map(drop)
    }

    pub(super) fn runtime(&self) -> &Runtime {
        &self.links.runtime
    }

    /// Opens a dedicated connection: streams that shared one would block each other.
    pub(super) async fn connect(&self) -> Result<Channel, StreamError> {
        let address = self.links.addresses.address(self.store_id).await?;
        let Some(env) = self.links.env.upgrade() else {
            return Err(StreamError::Broken("the node is stopping".to_owned()));
        };

        // The headers of each call name the cluster, and each message its store.
        let settings = &self.links.settings;
        let channel = Dial::new(env, Recipient::ANY)
            .keepalive(settings.keepalive_time, settings.keepalive_timeout)
            .open(&self.links.security, &address);

        if becomes_ready(&channel, CONNECT_MAX).await {
            return Ok(channel);
        }
        Err(StreamError::Broken(format!(
            "failed to connect to {address}"
        )))
    }

    /// Returns the limits shared by all outgoing snapshots of this store.
    pub(super) fn snapshot_limits(&self) -> &SnapshotLimits {
        &self.links.snapshots
    }

    /// Returns call options with this store's identity headers and the optional header `more`.
    pub(super) fn call_option(&self, more: Option<(&str, &str)>) -> grpcio::Result<CallOption> {
        call_option(self.links.identity, more)
    }

    /// Reports a message that was not sent.
    pub(super) fn lost(&self, kind: &str, message: &RaftMessage) {
        metrics::raft_message_lost(kind, self.store_id);
        self.links.reports.message_lost(message);
    }

    /// Reports the outcome of a snapshot transfer.
    pub(super) fn snapshot_ended(&self, message: &RaftMessage, end: SnapshotEnd) {
        if end == SnapshotEnd::Failed {
            metrics::raft_message_lost("snapshot", self.store_id);
        }
        self.links.reports.snapshot_ended(message, end);
    }

    /// Reports that a stream failed to connect or has ended.
    pub(super) fn unreachable(&self, reason: String) {
        let (store_id, now) = (self.store_id, self.links.runtime.clock.now());
        self.outage.lock().stream_failed(now);
        let is_due = {
            let mut reported = self.reported.lock();
            if reason != reported.reason {
                let kind = self.links.addresses.kind();
                tracing::warn!(store_id, reason, "{kind} is unreachable");
                reported.reason = reason;
            }
            is_due(&mut reported.at, now)
        };
        if is_due {
            self.links.reports.store_unreachable(store_id);
        }
    }
}

/// Returns call options with the sender's identity headers and the optional header `more`.
pub(crate) fn call_option(
    identity: ServiceIdentity,
    more: Option<(&str, &str)>,
) -> grpcio::Result<CallOption> {
    let mut headers = MetadataBuilder::new();
    if let Some((name, value)) = more {
        headers.add_str(name, value)?;
    }
    headers.add_str(STORE_HEADER, &identity.store_id.to_string())?;
    headers.add_str(CLUSTER_HEADER, &identity.cluster_id.to_string())?;
    Ok(CallOption::default().headers(headers.build()))
}

/// Returns whether the next report is due at `now`, and if so records it in `last`.
fn is_due(last: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = last.is_none_or(|at| now.saturating_duration_since(at) >= REPORT_INTERVAL);
    if is_due {
        *last = Some(now);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    #[test]
    fn unreachable_reports_are_rate_limited() {
        let clock = VirtualClock::new();
        let mut last = None;
        let reported = [0, 1, 8, 1, 9, 1].map(|seconds| {
            clock.advance(Duration::from_secs(seconds));
            is_due(&mut last, clock.now())
        });
        assert_eq!(reported, [true, false, false, true, false, true]);
    }
}

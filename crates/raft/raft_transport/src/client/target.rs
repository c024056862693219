//! A destination store: its queues, its connections, and the reports that it is unreachable.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use futures::future::{FutureExt as _, select};
use grpcio::{CallOption, MetadataBuilder};
use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use protobuf::Message as _;
use runtime::{Instant, Runtime};
use security::{Dial, Recipient, becomes_ready};

use super::outbox::Outbox;
use super::stream::{Stream, StreamError};
use super::{Links, Outage, RaftClient, SnapshotEnd, SnapshotLimits, Sockets};
use crate::identity::{CLUSTER_HEADER, STORE_HEADER, ServiceIdentity};
use crate::link::GrpcRoute;
use crate::metrics;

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

/// Returns the index of a region's stream, given its id and the number of streams.
pub(super) type StreamOf = fn(u64, usize) -> usize;

/// Returns the number of Raft streams from this machine to each other store.
pub(crate) fn streams_per_store() -> usize {
    let cpus = thread::available_parallelism().map_or(1, usize::from);

    (cpus / CPUS_PER_STREAM).clamp(1, STREAMS_MAX)
}

/// The state of a destination store, shared by its streams.
pub(super) struct Target {
    pub(super) store_id: u64,
    links: Arc<Links>,
    /// `None` for gRPC.
    pub(super) sockets: Option<Arc<dyn Sockets>>,
    pub(super) outage: Mutex<Outage>,
    /// One for each stream.
    outboxes: Vec<Arc<Outbox>>,
    stream_of: StreamOf,
    /// In nanoseconds of the clock. See [`may_use_links`](Self::may_use_links).
    links_allowed_until: AtomicU64,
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
    pub(super) fn open(store_id: u64, client: &RaftClient) -> Arc<Target> {
        let (streams, bytes) = match &client.sockets {
            Some(sockets) => sockets.limits(),
            None => (streams_per_store(), QUEUED_MAX),
        };
        let outbox = |_| Arc::new(Outbox::new(bytes / streams));

        let target = Arc::new(Target {
            store_id,
            links: client.links.clone(),
            sockets: client.sockets.clone(),
            outage: Mutex::default(),
            outboxes: (0..streams).map(outbox).collect(),
            stream_of: client.stream_of,
            links_allowed_until: AtomicU64::new(0),
            reported: Mutex::default(),
        });

        for outbox in &target.outboxes {
            let stream = Stream::new(target.clone(), outbox.clone(), client.dialer(store_id));
            client.executor.spawn(&target.links, stream.run().boxed());
        }
        target
    }

    /// Passes each message to the stream of its region.
    pub(super) fn send(&self, mut messages: Vec<RaftMessage>) {
        messages.retain(|message| self.check_size(message));

        let stream_of =
            |message: &RaftMessage| (self.stream_of)(message.get_region_id(), self.outboxes.len());

        while let Some((index, group)) = take_group(&mut messages, stream_of) {
            let outbox = &self.outboxes[index];
            let rejected = match self.may_use_links() {
                true => outbox.send(group),
                false => outbox.enqueue(group),
            };

            for message in rejected {
                self.lost("full", &message);
            }
        }
    }

    /// Records the response to a liveness heartbeat, and closes the links that have stalled.
    pub(super) fn allow_links(&self, sent_at: Instant, support: Duration) {
        let now = self.links.runtime.clock.now();
        let has_grpc_worked = self.may_use_links();

        let until = (sent_at + support).as_nanos();
        self.links_allowed_until.store(until, Ordering::Relaxed);

        for outbox in &self.outboxes {
            let Some(link) = outbox.link.lock().upgrade() else {
                continue;
            };

            match has_grpc_worked {
                true => link.check_progress(sent_at, now),
                false => link.restart_probe(),
            }
        }
    }

    /// Returns whether a liveness heartbeat has just shown that gRPC works between the two stores.
    ///
    /// Otherwise the messages take gRPC too. On a link, a store that serves no client would go on
    /// to disturb the elections that replace its leaders, or even win them.
    pub(super) fn may_use_links(&self) -> bool {
        let now = self.links.runtime.clock.now();

        now.as_nanos() < self.links_allowed_until.load(Ordering::Relaxed)
    }

    /// Returns whether the receiver accepts a message of this size, and reports it as lost if not.
    /// All stores are assumed to have the same limit.
    fn check_size(&self, message: &RaftMessage) -> bool {
        let limit = self.links.settings.message_bytes_max.saturating_sub(FRAME);
        let bytes = message.compute_size() as usize;
        if bytes <= limit {
            return true;
        }

        tracing::warn!(
            region_id = message.get_region_id(),
            store_id = self.store_id,
            bytes,
            limit,
            "raft message too large, dropped"
        );
        self.lost("too_long", message);
        false
    }

    /// Closes the queues, so that further messages are rejected.
    pub(super) fn close(&self) {
        for outbox in &self.outboxes {
            outbox.queue.close();
        }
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
    pub(super) async fn connect(&self) -> Result<GrpcRoute, StreamError> {
        let address = self.links.addresses.address(self.store_id).await?;
        let Some(env) = self.links.env.upgrade() else {
            return Err(StreamError::Broken("the node is stopping".to_owned()));
        };

        // The headers of each call name the cluster, and each message its store.
        let settings = &self.links.settings;
        let channel = Dial::new(env, Recipient::ANY)
            .keepalive(settings.keepalive_time, settings.keepalive_timeout)
            .ping_without_data()
            .open(&self.links.security, &address);

        if becomes_ready(&channel, CONNECT_MAX).await {
            return Ok(GrpcRoute { address, channel });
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

/// Removes the messages that have the same key as the first one, and keeps their order.
pub(super) fn take_group<K: PartialEq>(
    messages: &mut Vec<RaftMessage>,
    key_of: impl Fn(&RaftMessage) -> K,
) -> Option<(K, Vec<RaftMessage>)> {
    let key = key_of(messages.first()?);

    let group = match messages.iter().all(|message| key_of(message) == key) {
        true => std::mem::take(messages),
        false => messages
            .extract_if(.., |message| key_of(message) == key)
            .collect(),
    };
    Some((key, group))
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

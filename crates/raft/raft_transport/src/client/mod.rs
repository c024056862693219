//! Sends Raft messages to other stores.
//!
//! Raft tolerates lost messages, but it must learn of the loss: otherwise a leader keeps sending
//! entries to a store that receives nothing. So the client never waits for queue capacity and never
//! resends a message, but it reports each loss.
//!
//! 1. A store gets 1 to 4 streams, created with the first message to it. A region always uses the
//!    same stream, so that its messages stay in order. The streams connect on one dedicated thread,
//!    and each then sends on the gRPC thread of its connection. Once a stream has moved to a link,
//!    the Raft threads write to that themselves (`outbox.rs`).
//! 2. Each stream has a queue that is bounded in bytes. A message that does not fit is reported to
//!    [`RaftReports`] and dropped. So is a message above the size limit, which would end the stream
//!    for all other regions.
//! 3. A stream connects when it has a message to send (`stream.rs`). If it cannot connect or
//!    breaks, all queued messages are reported as lost. The next attempt follows a backoff and
//!    resolves the address again.
//! 4. Nothing more is sent to a store that was removed from the cluster.
//!
//! Snapshots are large, so each has its own connection (`snapshot`) and delays no other message.
//!
//! This module must never block the sender or interpret Raft messages.

mod addresses;
mod executor;
mod outage;
mod outbox;
mod snapshot;
mod sockets;
mod stream;
mod target;

use std::collections::HashMap;
use std::io::{Read, Seek};
use std::sync::{Arc, Weak};
use std::time::Duration;

use grpcio::Environment;
use kvproto::raft_serverpb::RaftMessage;
use liveness::Transport;
use parking_lot::{Mutex, RwLock};
use runtime::{Instant, Runtime, Shutdown};
use security::Security;

pub use self::addresses::{Addresses, NoAddress};
use self::executor::StreamExecutor;
pub(crate) use self::outage::Outage;
use self::snapshot::Once;
pub use self::snapshot::SnapshotLimits;
pub use self::sockets::{Socket, Sockets};
use self::target::{StreamOf, Target, take_group};
pub(crate) use self::target::{call_option, streams_per_store};
use crate::identity::ServiceIdentity;
use crate::link::{Dialer, LinkThreads, Suspension};
use crate::store_liveness::LivenessClient;

/// Receives delivery reports, on the thread that detected the outcome. No method may block.
pub trait RaftReports: Send + Sync {
    /// Reports that `message` was lost. Its target peer counts as unreachable until it responds
    /// again.
    fn message_lost(&self, message: &RaftMessage);

    /// Reports that a store is unreachable and messages in flight to it may be lost. Called at most
    /// once in 10 s for each store.
    fn store_unreachable(&self, store_id: u64);

    /// Reports the outcome of the snapshot transfer for `message`. The target peer gets no entries
    /// until then.
    fn snapshot_ended(&self, message: &RaftMessage, end: SnapshotEnd);
}

/// The outcome of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotEnd {
    /// The other store has received the complete snapshot.
    Arrived,
    /// The other store is not known to have the snapshot. Another one may be sent.
    Failed,
}

/// The dependencies and settings of a [`RaftClient`].
pub struct Links {
    /// The identity of the sending store.
    pub identity: ServiceIdentity,
    /// Resolves the addresses of other stores.
    pub addresses: Arc<dyn Addresses>,
    /// Encrypts the connections if TLS is configured.
    pub security: Security,
    /// The gRPC threads. A weak reference, because stopping them waits until the environment has no
    /// other owner.
    pub env: Weak<Environment>,
    /// The settings of each connection.
    pub settings: ConnectionSettings,
    /// Clock, timers and tasks.
    pub runtime: Runtime,
    /// Ends all streams when triggered.
    pub shutdown: Shutdown,
    /// Receives the delivery reports.
    pub reports: Arc<dyn RaftReports>,
    /// The snapshot limits, shared with all other senders of this store.
    pub snapshots: Arc<SnapshotLimits>,
}

/// The settings of each connection to another store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionSettings {
    /// The largest message that other stores accept, in bytes. A larger one is dropped.
    pub message_bytes_max: usize,
    /// Idle time after which a keepalive ping is sent.
    pub keepalive_time: Duration,
    /// The connection is closed if a keepalive ping gets no response within this time.
    pub keepalive_timeout: Duration,
}

/// What carries the Raft messages of a [`RaftClient`].
pub enum Carrier {
    /// gRPC streams only.
    Grpc,
    /// Links wherever the other store offers them, and gRPC elsewhere. The client uses a link only
    /// while the heartbeats of its [`RaftClient::liveness_transport`] get responses.
    Links {
        /// Assigns the regions to the Raft threads. The streams follow it, so that one thread's
        /// messages to a store share a write.
        shard_of: fn(u64, usize) -> usize,
    },
    /// The caller's sockets, as in a simulation.
    Sockets(Arc<dyn Sockets>),
}

/// Sends Raft messages to other stores. Clones share their streams, which end with
/// [`Links::shutdown`].
#[derive(Clone)]
pub struct RaftClient {
    links: Arc<Links>,
    stores: Arc<RwLock<HashMap<u64, Arc<Target>>>>,
    executor: Arc<StreamExecutor>,
    /// `None` for gRPC.
    sockets: Option<Arc<dyn Sockets>>,
    /// `None` if the streams stay on gRPC.
    link_threads: Option<Arc<LinkThreads>>,
    /// By store id.
    suspensions: Arc<Mutex<HashMap<u64, Arc<Mutex<Suspension>>>>>,
    stream_of: StreamOf,
}

fn recipient_of(message: &RaftMessage) -> u64 {
    message.get_to_peer().get_store_id()
}

impl RaftClient {
    /// Creates a client. It connects to a store on the first message for it.
    #[must_use]
    pub fn new(links: Links, carrier: Carrier) -> Self {
        let mut client = RaftClient {
            links: Arc::new(links),
            stores: Arc::default(),
            executor: Arc::default(),
            sockets: None,
            link_threads: None,
            suspensions: Arc::default(),
            stream_of: |region_id, streams| (region_id % streams as u64) as usize,
        };

        match carrier {
            Carrier::Grpc => {}
            Carrier::Links { shard_of } => {
                let links = &client.links;
                let threads = LinkThreads::new("link-out", 1, &links.runtime, &links.shutdown);

                client.link_threads = Some(Arc::new(threads));
                client.stream_of = shard_of;
            }
            Carrier::Sockets(sockets) => client.sockets = Some(sockets),
        }
        client
    }

    /// Queues `message` for the target peer's store, after earlier messages of the same region.
    /// Never blocks.
    pub fn send(&self, message: RaftMessage) {
        self.send_all(vec![message]);
    }

    /// Queues all `messages` as [`RaftClient::send`] does, but with one write for each link.
    pub fn send_all(&self, mut messages: Vec<RaftMessage>) {
        while let Some((store_id, group)) = take_group(&mut messages, recipient_of) {
            self.target(store_id).send(group);
        }
    }

    /// Sends a snapshot to the target peer's store: `message`, followed by the bytes of the files
    /// that it describes, in order. The files are read on a thread that may block. The transfer
    /// fails if the connection breaks; [`RaftClient::send_resumable_snapshot`] resumes it instead.
    pub fn send_snapshot(&self, message: RaftMessage, files: impl Read + Send + 'static) {
        snapshot::send(self.target(recipient_of(&message)), message, Once(files));
    }

    /// Like [`RaftClient::send_snapshot`], but if the connection breaks, sends the missing bytes
    /// over a new one. `files` must support seeking to an offset in the concatenated files.
    pub fn send_resumable_snapshot(
        &self,
        message: RaftMessage,
        files: impl Read + Seek + Send + 'static,
    ) {
        snapshot::send(self.target(recipient_of(&message)), message, files);
    }

    /// Returns the transport for this store's liveness heartbeats. The other stores respond with
    /// [`liveness_service`](crate::liveness_service).
    #[must_use]
    pub fn liveness_transport(&self) -> Arc<dyn Transport> {
        Arc::new(LivenessClient::new(self.links.clone(), self.clone()))
    }

    /// Passes the failures of the streams to a store to `visit`, if there are such streams.
    pub(crate) fn with_outage<T>(
        &self,
        store_id: u64,
        visit: impl FnOnce(&mut Outage) -> T,
    ) -> Option<T> {
        let stores = self.stores.read();
        Some(visit(&mut stores.get(&store_id)?.outage.lock()))
    }

    /// Records that a store has responded to a liveness heartbeat that requested `support`.
    pub(crate) fn allow_links(&self, store_id: u64, sent_at: Instant, support: Duration) {
        if self.link_threads.is_some() {
            self.target(store_id).allow_links(sent_at, support);
        }
    }

    /// Returns a new dialer, unless this client stays on gRPC.
    pub(crate) fn dialer(&self, store_id: u64) -> Option<Arc<Dialer>> {
        let threads = self.link_threads.as_ref()?;
        let suspension = self.suspensions.lock().entry(store_id).or_default().clone();

        Some(Dialer::new(store_id, &self.links, threads, suspension))
    }

    /// Returns a store, creating its streams on first use.
    fn target(&self, store_id: u64) -> Arc<Target> {
        if let Some(known) = self.stores.read().get(&store_id) {
            return known.clone();
        }

        let open = || Target::open(store_id, self);
        self.stores
            .write()
            .entry(store_id)
            .or_insert_with(open)
            .clone()
    }
}

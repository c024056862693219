//! What a sender delivers, and what it reports as lost, among stores that come and go.

use std::collections::HashMap;
use std::io::Cursor;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use data_files::DataFiles;
use futures::channel::mpsc;
use futures::executor::block_on;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt as _, StreamExt as _};
use grpcio::{ChannelBuilder, Environment, ServerBuilder, ServerCredentials};
use kvproto::raft_serverpb::RaftMessage;
use kvproto::tikvpb::create_tikv;
use raft_transport::{
    Addresses, Carrier, ConnectionSettings, InboxFull, Links, NoAddress, RaftClient, RaftInbox,
    RaftReports, RaftService, ServiceIdentity, SnapshotEnd, SnapshotFiles, SnapshotInbox,
    SnapshotLimits,
};
use runtime::{Runtime, ShutdownTrigger, shutdown_pair};
use security::Security;
use tempfile::TempDir;
use test_tools::tier::time_limit;

use crate::fixture::message_to;

/// How long a test waits for an expected event.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Records received messages and failed sends.
struct Recorder {
    received: mpsc::UnboundedSender<RaftMessage>,
    lost: mpsc::UnboundedSender<RaftMessage>,
    unreachable: mpsc::UnboundedSender<u64>,
    /// The contents of each snapshot's first file.
    snapshots: mpsc::UnboundedSender<Vec<u8>>,
    ended: mpsc::UnboundedSender<SnapshotEnd>,
    /// Holding this lock blocks the delivery of messages.
    gate: Arc<Mutex<()>>,
}

impl RaftInbox for Recorder {
    fn receive(&self, message: RaftMessage) -> Result<(), InboxFull> {
        drop(self.gate.lock().unwrap());
        // The test may have ended.
        let _ = self.received.unbounded_send(message);
        Ok(())
    }
}

impl RaftReports for Recorder {
    fn message_lost(&self, message: &RaftMessage) {
        let _ = self.lost.unbounded_send(message.clone());
    }

    fn store_unreachable(&self, store_id: u64) {
        let _ = self.unreachable.unbounded_send(store_id);
    }

    fn snapshot_ended(&self, _: &RaftMessage, end: SnapshotEnd) {
        let _ = self.ended.unbounded_send(end);
    }
}

impl SnapshotInbox for Recorder {
    fn receive_snapshot(&self, _: RaftMessage, files: SnapshotFiles) -> Result<(), InboxFull> {
        let first = std::fs::read(files.paths()[0].as_ref().unwrap()).unwrap();
        let _ = self.snapshots.unbounded_send(first);
        Ok(())
    }
}

/// The addresses of a cluster's stores, as PD would list them.
#[derive(Default)]
struct AddressBook(Mutex<HashMap<u64, SocketAddr>>);

impl Addresses for AddressBook {
    fn address(&self, store_id: u64) -> BoxFuture<'static, Result<String, NoAddress>> {
        let address = match self.0.lock().unwrap().get(&store_id) {
            Some(address) => Ok(address.to_string()),
            None => Err(NoAddress::Unknown("unknown store".to_owned())),
        };
        ready(address).boxed()
    }
}

/// A store without regions that exchanges Raft messages with other stores.
pub(crate) struct Member {
    pub(crate) store_id: u64,
    pub(crate) addr: SocketAddr,
    /// Holds the snapshots that are being received.
    pub(crate) dir: TempDir,
    pub(crate) client: RaftClient,
    received: mpsc::UnboundedReceiver<RaftMessage>,
    lost: mpsc::UnboundedReceiver<RaftMessage>,
    unreachable: mpsc::UnboundedReceiver<u64>,
    pub(crate) snapshots: mpsc::UnboundedReceiver<Vec<u8>>,
    pub(crate) ended: mpsc::UnboundedReceiver<SnapshotEnd>,
    gate: Arc<Mutex<()>>,
    server: grpcio::Server,
    runtime: Runtime,
    _stop_client: ShutdownTrigger,
    /// The client holds its threads only weakly.
    _client_env: Arc<Environment>,
}

impl Member {
    fn receive(&mut self) -> RaftMessage {
        block_on(self.received.next()).unwrap()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let closed = self.server.shutdown();
        self.server.cancel_all_calls();
        block_on(closed).unwrap();

        self.runtime.shutdown();
    }
}

pub(crate) struct Cluster {
    id: u64,
    addresses: Arc<AddressBook>,
    /// The limit of the stores that start from now on.
    message_bytes_max: usize,
}

impl Cluster {
    pub(crate) fn new() -> Cluster {
        Cluster {
            id: 7,
            addresses: Arc::default(),
            message_bytes_max: 64 << 20,
        }
    }

    pub(crate) fn register(&self, store_id: u64, addr: SocketAddr) {
        self.addresses.0.lock().unwrap().insert(store_id, addr);
    }

    /// Starts a store on a port that the OS chooses, and registers it.
    pub(crate) fn start_store(&self, store_id: u64) -> Member {
        let runtime = Runtime::system("transport-test", 1).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let identity = ServiceIdentity {
            cluster_id: self.id,
            store_id,
        };

        let (received_by, received) = mpsc::unbounded();
        let (lost_by, lost) = mpsc::unbounded();
        let (unreachable_by, unreachable) = mpsc::unbounded();
        let (snapshots_by, snapshots) = mpsc::unbounded();
        let (ended_by, ended) = mpsc::unbounded();
        let gate = Arc::new(Mutex::new(()));
        let recorder = Arc::new(Recorder {
            received: received_by,
            lost: lost_by,
            unreachable: unreachable_by,
            snapshots: snapshots_by,
            ended: ended_by,
            gate: gate.clone(),
        });

        let service = RaftService::new(identity, security::Gate::default())
            .with_raft_inbox(recorder.clone())
            .with_snapshot_inbox(
                recorder.clone(),
                dir.path().join("snap"),
                DataFiles::plain(),
                &runtime,
            )
            .unwrap();
        let (server, addr) = serve(create_tikv(service));
        self.register(store_id, addr);

        let client_env = Arc::new(Environment::new(1));
        let (stop_client, shutdown) = shutdown_pair();
        let links = Links {
            identity,
            addresses: self.addresses.clone(),
            security: Security::disabled(),
            env: Arc::downgrade(&client_env),
            settings: ConnectionSettings {
                message_bytes_max: self.message_bytes_max,
                keepalive_time: Duration::from_secs(10),
                keepalive_timeout: TIMEOUT,
            },
            runtime: runtime.clone(),
            shutdown,
            reports: recorder,
            snapshots: Arc::new(SnapshotLimits::new(32, 0, runtime.clone())),
        };
        let client = RaftClient::new(links, Carrier::Grpc);

        Member {
            store_id,
            addr,
            dir,
            client,
            received,
            lost,
            unreachable,
            snapshots,
            ended,
            gate,
            server,
            runtime,
            _stop_client: stop_client,
            _client_env: client_env,
        }
    }
}

/// Serves `service` on loopback. Like a store, it accepts messages of any size and frequent pings.
pub(crate) fn serve(service: grpcio::Service) -> (grpcio::Server, SocketAddr) {
    let env = Arc::new(Environment::new(1));
    let args = ChannelBuilder::new(env.clone())
        .max_receive_message_len(i32::MAX)
        .stream_initial_window_size(2 << 20)
        .http2_max_ping_strikes(i32::MAX)
        .build_args();
    let mut server = ServerBuilder::new(env)
        .channel_args(args)
        .register_service(service)
        .build()
        .unwrap();

    let insecure = ServerCredentials::insecure();
    let port = server.add_listening_port("127.0.0.1:0", insecure).unwrap();
    server.start();
    (server, SocketAddr::from(([127, 0, 0, 1], port)))
}

fn message(region_id: u64, store_id: u64, index: u64) -> RaftMessage {
    let mut message = message_to(region_id, store_id);
    message.mut_message().set_index(index);
    message
}

fn long_message(store_id: u64, index: u64, bytes: usize) -> RaftMessage {
    let mut message = message(1, store_id, index);
    message.set_start_key(vec![b'k'; bytes]);
    message
}

#[test]
fn messages_of_a_region_arrive_in_their_order() {
    const REGIONS: u64 = 7;
    const EACH: u64 = 1000;
    let cluster = Cluster::new();
    let from = cluster.start_store(1);
    let mut to = cluster.start_store(2);

    for index in 0..EACH {
        for region_id in 0..REGIONS {
            from.client.send(message(region_id, to.store_id, index));
        }
    }
    let mut next = HashMap::new();
    for _ in 0..REGIONS * EACH {
        let came = to.receive();
        let next = next.entry(came.get_region_id()).or_insert(0);
        assert_eq!(came.get_message().get_index(), *next);
        *next += 1;
    }
}

#[test]
fn unreachable_store_is_reported_and_found_at_its_new_address() {
    let runtime = Runtime::system("transport-test", 1).unwrap();
    let cluster = Cluster::new();
    let mut from = cluster.start_store(1);
    let mut to = cluster.start_store(2);
    let store_id = to.store_id;
    from.client.send(message(1, store_id, 1));
    assert_eq!(to.receive().get_region_id(), 1);

    drop(to);
    assert_eq!(block_on(from.unreachable.next()), Some(store_id));
    from.client.send(message(2, store_id, 1));
    let lost = block_on(from.lost.next()).unwrap();
    assert_eq!(lost.get_region_id(), 2);

    // The OS chooses another port.
    let mut to = cluster.start_store(2);
    let arrives = async {
        loop {
            from.client.send(message(3, store_id, 1));
            let next = to.received.next();
            let soon = runtime.timer.timeout(Duration::from_millis(100), next);
            if let Ok(Some(came)) = soon.await {
                return came.get_region_id();
            }
        }
    };
    let arrived = block_on(runtime.timer.timeout(time_limit(TIMEOUT), arrives));
    assert_eq!(arrived.ok(), Some(3));
    runtime.shutdown();
}

/// While the receiver is blocked, every message is either reported as lost or delivered in order.
#[test]
fn full_queue_reports_every_dropped_message() {
    const SENT: u64 = 20_000;
    let cluster = Cluster::new();
    let mut from = cluster.start_store(1);
    let mut to = cluster.start_store(2);

    let gate = to.gate.clone();
    let closed = gate.lock().unwrap();
    for index in 0..SENT {
        from.client.send(long_message(to.store_id, index, 4 << 10));
    }
    let index = |message: RaftMessage| message.get_message().get_index();
    let mut lost = Vec::new();
    while let Ok(message) = from.lost.try_recv() {
        lost.push(index(message));
    }
    drop(closed);
    assert!(!lost.is_empty(), "the queue has no bound");
    let arriving = (0..SENT).filter(|index| lost.binary_search(index).is_err());
    for expected in arriving {
        assert_eq!(index(to.receive()), expected);
    }
}

#[test]
fn large_message_is_sent_unbatched_and_oversized_one_is_dropped() {
    let cluster = Cluster {
        message_bytes_max: 7 << 20,
        ..Cluster::new()
    };
    let mut from = cluster.start_store(1);
    let mut to = cluster.start_store(2);

    for (index, bytes) in (0..).zip([0, 6 << 20, 7 << 20, 0]) {
        from.client.send(long_message(to.store_id, index, bytes));
    }
    let arrived = [(); 3].map(|()| to.receive().get_message().get_index());
    assert_eq!(arrived, [0, 1, 3]);
    let lost = block_on(from.lost.next()).unwrap();
    assert_eq!(lost.get_message().get_index(), 2);
}

#[test]
fn message_to_an_unknown_store_is_reported_as_lost() {
    let cluster = Cluster::new();
    let mut from = cluster.start_store(1);
    from.client.send(message(5, 4711, 1));
    assert_eq!(block_on(from.lost.next()).unwrap().get_region_id(), 5);
    assert_eq!(block_on(from.unreachable.next()), Some(4711));
}

/// A store of another cluster has taken over the address, and even has the same store id.
#[test]
fn store_of_another_cluster_rejects_messages() {
    let ours = Cluster::new();
    let theirs = Cluster {
        id: ours.id + 1,
        ..Cluster::new()
    };
    let mut from = ours.start_store(1);
    let mut foreign = theirs.start_store(2);
    ours.register(foreign.store_id, foreign.addr);

    from.client.send(message(1, foreign.store_id, 1));
    let recorder = block_on(from.unreachable.next());
    assert_eq!(recorder, Some(foreign.store_id));
    assert!(
        foreign.received.try_recv().is_err(),
        "the message was accepted"
    );
}

/// Builds the message of a snapshot with one file.
pub(crate) fn snapshot(store_id: u64, content: &[u8]) -> RaftMessage {
    let mut message = crate::snapshot::message(store_id, &[content]);
    message.set_region_id(1);
    message
}

#[test]
fn snapshot_arrives_complete_or_is_reported_as_failed() {
    let cluster = Cluster::new();
    let mut from = cluster.start_store(1);
    let mut to = cluster.start_store(2);

    let content: Vec<u8> = (0..3_500_000_u32).map(|number| number as u8).collect();
    let snapshot = |store_id| snapshot(store_id, &content);
    let mut ended = || block_on(from.ended.next()).unwrap();

    from.client
        .send_snapshot(snapshot(to.store_id), Cursor::new(content.clone()));
    assert_eq!(ended(), SnapshotEnd::Arrived);
    assert_eq!(block_on(to.snapshots.next()).unwrap(), content);

    let mut wrong = content.clone();
    wrong[3_000_000] ^= 1;
    from.client
        .send_snapshot(snapshot(to.store_id), Cursor::new(wrong));
    assert_eq!(ended(), SnapshotEnd::Failed);
    from.client
        .send_snapshot(snapshot(4711), Cursor::new(content));
    assert_eq!(ended(), SnapshotEnd::Failed);
    assert!(
        to.snapshots.try_recv().is_err(),
        "the snapshot was accepted"
    );
}

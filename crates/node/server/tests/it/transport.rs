//! Raft messages from one node to another.

use std::collections::HashMap;
use std::io::Cursor;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::channel::{mpsc, oneshot};
use futures::executor::block_on;
use futures::{FutureExt as _, StreamExt as _};
use grpcio::Environment;
use kvproto::metapb::Store;
use kvproto::raft_serverpb::{RaftMessage, RaftSnapshotData, SnapshotCFFile};
use online_config::ReadableSize;
use pd_client::{PdClient as _, RpcClient};
use protobuf::Message as _;
use raft_transport::{
    InboxFull, RaftClient, RaftInbox, RaftReports, SnapshotEnd, SnapshotFiles, SnapshotInbox,
};
use runtime::Runtime;
use security::Security;
use server::config::Config;
use server::{Node, NodeBuilder};
use tempfile::TempDir;
use test_tools::tier::time_limit;

use crate::fixture::{MemEngines, config, start, stop};
use crate::regions::TestRegions;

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
    /// Triggered by the first received message.
    first_received: Mutex<Option<oneshot::Sender<()>>>,
}

impl RaftInbox for Recorder {
    fn receive(&self, message: RaftMessage) -> Result<(), InboxFull> {
        drop(self.gate.lock().unwrap());
        // The test may have ended.
        let _ = self.received.unbounded_send(message);
        drop(self.first_received.lock().unwrap().take());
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

/// A node without regions that exchanges Raft messages with other stores.
pub(crate) struct Member {
    pub(crate) node: Node,
    pub(crate) client: RaftClient,
    received: mpsc::UnboundedReceiver<RaftMessage>,
    lost: mpsc::UnboundedReceiver<RaftMessage>,
    unreachable: mpsc::UnboundedReceiver<u64>,
    pub(crate) snapshots: mpsc::UnboundedReceiver<Vec<u8>>,
    pub(crate) ended: mpsc::UnboundedReceiver<SnapshotEnd>,
    gate: Arc<Mutex<()>>,
}

impl Member {
    pub(crate) fn start(config: Config, engines: &MemEngines) -> Member {
        Member::start_with(config, engines, |regions, _| regions)
    }

    /// `with` may modify the regions; it receives a future that resolves on the first message.
    fn start_with(
        config: Config,
        engines: &MemEngines,
        with: impl FnOnce(TestRegions, oneshot::Receiver<()>) -> TestRegions,
    ) -> Member {
        let (received_by, received) = mpsc::unbounded();
        let (lost_by, lost) = mpsc::unbounded();
        let (unreachable_by, unreachable) = mpsc::unbounded();
        let (snapshots_by, snapshots) = mpsc::unbounded();
        let (ended_by, ended) = mpsc::unbounded();
        let (on_first, first_received) = oneshot::channel();
        let gate = Arc::new(Mutex::new(()));
        let recorder = Arc::new(Recorder {
            received: received_by,
            lost: lost_by,
            unreachable: unreachable_by,
            snapshots: snapshots_by,
            ended: ended_by,
            gate: gate.clone(),
            first_received: Mutex::new(Some(on_first)),
        });
        let (_, elected) = oneshot::channel();
        let mut client = None;
        let node = NodeBuilder::new(config)
            .start_with(engines.clone(), |on| {
                client = Some(on.raft_client(recorder.clone()));
                let regions = TestRegions::open(on, elected.shared(), mpsc::unbounded().0)?;
                Ok(with(regions.with_inbox(recorder), first_received))
            })
            .unwrap();
        Member {
            node,
            client: client.unwrap(),
            received,
            lost,
            unreachable,
            snapshots,
            ended,
            gate,
        }
    }

    pub(crate) fn store_id(&self) -> u64 {
        self.node.identity().store_id
    }

    fn receive(&mut self) -> RaftMessage {
        block_on(self.received.next()).unwrap()
    }
}

/// A cluster whose first store has no Raft inbox.
pub(crate) struct Cluster {
    pub(crate) pd: Node,
    dirs: Vec<TempDir>,
}

impl Cluster {
    pub(crate) fn start() -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        Cluster {
            pd: start(dir.path()),
            dirs: vec![dir],
        }
    }

    fn config(&self, dir: &Path) -> Config {
        let mut config = config(dir);
        config.pd.endpoints.clone_from(&self.pd.addrs().pd);
        config
    }

    /// Returns the configuration for a joining store.
    pub(crate) fn joining(&mut self) -> Config {
        let dir = tempfile::tempdir().unwrap();
        let config = self.config(dir.path());
        self.dirs.push(dir);
        config
    }

    pub(crate) fn join(&mut self) -> Member {
        Member::start(self.joining(), &MemEngines::new())
    }

    pub(crate) fn stop(self, members: impl IntoIterator<Item = Member>) {
        members.into_iter().for_each(|member| stop(member.node));
        stop(self.pd);
    }
}

fn message(region_id: u64, store_id: u64, index: u64) -> RaftMessage {
    let mut message = RaftMessage::default();
    message.set_region_id(region_id);
    message.mut_to_peer().set_store_id(store_id);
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
    let mut cluster = Cluster::start();
    let (from, mut to) = (cluster.join(), cluster.join());
    for index in 0..EACH {
        for region_id in 0..REGIONS {
            from.client.send(message(region_id, to.store_id(), index));
        }
    }
    let mut next = HashMap::new();
    for _ in 0..REGIONS * EACH {
        let came = to.receive();
        let next = next.entry(came.get_region_id()).or_insert(0);
        assert_eq!(came.get_message().get_index(), *next);
        *next += 1;
    }
    cluster.stop([from, to]);
}

#[test]
fn unreachable_store_is_reported_and_found_at_its_new_address() {
    let runtime = Runtime::system("transport-test", 1).unwrap();
    let mut cluster = Cluster::start();
    let mut from = cluster.join();
    let (dir, engines) = (tempfile::tempdir().unwrap(), MemEngines::new());
    let mut to = Member::start(cluster.config(dir.path()), &engines);
    let store_id = to.store_id();
    from.client.send(message(1, store_id, 1));
    assert_eq!(to.receive().get_region_id(), 1);

    stop(to.node);
    assert_eq!(block_on(from.unreachable.next()), Some(store_id));
    from.client.send(message(2, store_id, 1));
    let lost = block_on(from.lost.next()).unwrap();
    assert_eq!(lost.get_region_id(), 2);

    // The OS chooses another port.
    let mut to = Member::start(cluster.config(dir.path()), &engines);
    assert_eq!(to.store_id(), store_id);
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
    cluster.stop([from, to]);
    runtime.shutdown();
}

/// While the receiver is blocked, every message is either reported as lost or delivered in order.
#[test]
fn full_queue_reports_every_dropped_message() {
    const SENT: u64 = 20_000;
    let mut cluster = Cluster::start();
    let (mut from, mut to) = (cluster.join(), cluster.join());
    let gate = to.gate.clone();
    let closed = gate.lock().unwrap();
    for index in 0..SENT {
        from.client
            .send(long_message(to.store_id(), index, 4 << 10));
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
    cluster.stop([from, to]);
}

#[test]
fn large_message_is_sent_unbatched_and_oversized_one_is_dropped() {
    let mut cluster = Cluster::start();
    let mut narrow = cluster.joining();
    narrow.storage.storage.max_write_size = ReadableSize::mb(5);
    narrow.server.max_grpc_recv_msg_len = ReadableSize::mb(7);
    let mut from = Member::start(narrow, &MemEngines::new());
    let mut to = cluster.join();
    for (index, bytes) in (0..).zip([0, 6 << 20, 7 << 20, 0]) {
        from.client.send(long_message(to.store_id(), index, bytes));
    }
    let arrived = [(); 3].map(|()| to.receive().get_message().get_index());
    assert_eq!(arrived, [0, 1, 3]);
    let lost = block_on(from.lost.next()).unwrap();
    assert_eq!(lost.get_message().get_index(), 2);
    cluster.stop([from, to]);
}

#[test]
fn message_to_an_unknown_store_is_reported_as_lost() {
    let mut cluster = Cluster::start();
    let mut from = cluster.join();
    from.client.send(message(5, 4711, 1));
    assert_eq!(block_on(from.lost.next()).unwrap().get_region_id(), 5);
    assert_eq!(block_on(from.unreachable.next()), Some(4711));
    cluster.stop([from]);
}

/// A store of another cluster has taken over the address, and even has the same store id.
#[test]
fn store_of_another_cluster_rejects_messages() {
    let (mut ours, mut theirs) = (Cluster::start(), Cluster::start());
    let mut from = ours.join();
    let mut foreign = theirs.join();
    while foreign.store_id() <= from.store_id() {
        stop(std::mem::replace(&mut foreign, theirs.join()).node);
    }
    register(&ours, foreign.store_id(), &foreign.node.addrs().advertised);

    from.client.send(message(1, foreign.store_id(), 1));
    let recorder = block_on(from.unreachable.next());
    assert_eq!(recorder, Some(foreign.store_id()));
    assert!(
        foreign.received.try_recv().is_err(),
        "the message was accepted"
    );
    ours.stop([from]);
    theirs.stop([foreign]);
}

/// After a full cluster restart, each node must receive messages before its own startup has
/// finished.
#[test]
fn other_stores_reach_a_node_that_waits_for_its_regions() {
    let runtime = Runtime::system("transport-test", 1).unwrap();
    let mut cluster = Cluster::start();
    let from = cluster.join();
    let (dir, engines) = (tempfile::tempdir().unwrap(), MemEngines::new());
    let config = cluster.config(dir.path());
    let to = Member::start(config.clone(), &engines);
    let store_id = to.store_id();
    stop(to.node);

    let (end, mut ended) = oneshot::channel::<()>();
    let (client, timer) = (from.client.clone(), runtime.timer.clone());
    let sending = runtime.spawner.spawn(async move {
        while let Ok(None) = ended.try_recv() {
            client.send(message(1, store_id, 1));
            timer.sleep(Duration::from_millis(50)).await;
        }
    });
    let mut to = Member::start_with(config, &engines, |regions, first_received| {
        regions.open_after(first_received.map(drop))
    });
    let came = to.received.try_recv();
    assert!(came.is_ok(), "nothing reached it before its start was over");
    drop(end);
    block_on(sending).unwrap();
    cluster.stop([from, to]);
    runtime.shutdown();
}

/// Builds the message of a snapshot with one file.
pub(crate) fn snapshot(store_id: u64, content: &[u8]) -> RaftMessage {
    let mut file = SnapshotCFFile::default();
    file.set_size(content.len() as u64);
    file.set_checksum(crc32fast::hash(content));
    let mut data = RaftSnapshotData::default();
    data.mut_meta().mut_cf_files().push(file);
    let mut message = message(1, store_id, 0);
    message.mut_message().mut_snapshot().data = data.write_to_bytes().unwrap().into();
    message
}

/// Registers a store at this address with the PD of `cluster`.
pub(crate) fn register(cluster: &Cluster, store_id: u64, address: &str) {
    let runtime = Runtime::system("transport-test", 1).unwrap();
    let pd = RpcClient::connect(
        pd_client::Config::new(cluster.pd.addrs().pd.clone()),
        Security::disabled(),
        Arc::new(Environment::new(1)),
        &runtime,
    );
    let pd = block_on(pd).unwrap();
    let mut store = Store::default();
    store.set_id(store_id);
    store.set_address(address.to_owned());
    store.set_version(server::COMPATIBLE_VERSION.to_owned());
    block_on(pd.put_store(store)).unwrap();
    pd.close();
    runtime.shutdown();
}

#[test]
fn snapshot_arrives_complete_or_is_reported_as_failed() {
    let mut cluster = Cluster::start();
    let (mut from, mut to) = (cluster.join(), cluster.join());
    let content: Vec<u8> = (0..3_500_000_u32).map(|number| number as u8).collect();
    let snapshot = |store_id| snapshot(store_id, &content);
    let mut ended = || block_on(from.ended.next()).unwrap();

    from.client
        .send_snapshot(snapshot(to.store_id()), Cursor::new(content.clone()));
    assert_eq!(ended(), SnapshotEnd::Arrived);
    assert_eq!(block_on(to.snapshots.next()).unwrap(), content);

    let mut wrong = content.clone();
    wrong[3_000_000] ^= 1;
    from.client
        .send_snapshot(snapshot(to.store_id()), Cursor::new(wrong));
    assert_eq!(ended(), SnapshotEnd::Failed);
    from.client
        .send_snapshot(snapshot(4711), Cursor::new(content));
    assert_eq!(ended(), SnapshotEnd::Failed);
    assert!(
        to.snapshots.try_recv().is_err(),
        "the snapshot was accepted"
    );
    cluster.stop([from, to]);
}

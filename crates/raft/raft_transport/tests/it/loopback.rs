//! Both sides in one process: the service delivers what the client sends.

use std::fs;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures::executor::block_on;
use futures::future::{BoxFuture, FutureExt as _, ready};
use futures::stream::StreamExt as _;
use grpcio::{CallOption, Client, Method, MethodType, ServiceBuilder};
use kvproto::raft_serverpb::RaftMessage;
use liveness::{Heartbeat, HeartbeatError, HeartbeatResponse, Liveness, Settings};
use raft_transport::{
    Addresses, BYTES, Carrier, ConnectionSettings, InboxFull, Links, NoAddress, RaftClient,
    RaftInbox, RaftReports, ServiceIdentity, SnapshotEnd, SnapshotFiles, SnapshotInbox,
    SnapshotLimits,
};
use runtime::{ShutdownTrigger, shutdown_pair};
use security::Security;
use test_tools::tier::time_limit;

use crate::fixture::{CLUSTER, Fixture, STORE, message_to};
use crate::snapshot;

/// A store that was removed from the cluster.
const REMOVED: u64 = 9;

#[derive(Debug, PartialEq)]
enum Event {
    Message(RaftMessage),
    Snapshot(Vec<u8>),
    Lost(u64),
    Unreachable(u64),
    Ended(SnapshotEnd),
}

/// Records the events of both sides.
struct Recorder(UnboundedSender<Event>);

impl Recorder {
    fn record(&self, event: Event) {
        // The test may have ended.
        let _ = self.0.unbounded_send(event);
    }
}

impl RaftInbox for Recorder {
    fn receive(&self, message: RaftMessage) -> Result<(), InboxFull> {
        self.record(Event::Message(message));
        Ok(())
    }
}

impl SnapshotInbox for Recorder {
    fn receive_snapshot(&self, _: RaftMessage, files: SnapshotFiles) -> Result<(), InboxFull> {
        let paths = files.paths().iter().flatten();
        let contents = paths.map(|path| fs::read(path).unwrap());
        self.record(Event::Snapshot(contents.flatten().collect()));
        Ok(())
    }
}

impl RaftReports for Recorder {
    fn message_lost(&self, message: &RaftMessage) {
        self.record(Event::Lost(message.get_to_peer().get_store_id()));
    }

    fn store_unreachable(&self, store_id: u64) {
        self.record(Event::Unreachable(store_id));
    }

    fn snapshot_ended(&self, _: &RaftMessage, end: SnapshotEnd) {
        self.record(Event::Ended(end));
    }
}

/// Resolves the address of the only store.
struct Only(String);

impl Addresses for Only {
    fn address(&self, store_id: u64) -> BoxFuture<'static, Result<String, NoAddress>> {
        let address = match store_id {
            STORE => Ok(self.0.clone()),
            REMOVED => Err(NoAddress::Removed),
            _ => Err(NoAddress::Unknown("unknown store".to_owned())),
        };
        ready(address).boxed()
    }
}

fn client(fixture: &Fixture, reports: Arc<dyn RaftReports>) -> (RaftClient, ShutdownTrigger) {
    client_of(CLUSTER, fixture, reports)
}

pub(crate) fn client_without_reports(fixture: &Fixture) -> (RaftClient, ShutdownTrigger) {
    client(fixture, Arc::new(Recorder(mpsc::unbounded().0)))
}

fn client_of(
    cluster_id: u64,
    fixture: &Fixture,
    reports: Arc<dyn RaftReports>,
) -> (RaftClient, ShutdownTrigger) {
    let (links, trigger) = links_to(cluster_id, fixture, reports);

    (RaftClient::new(links, Carrier::Grpc), trigger)
}

pub(crate) fn links_to(
    cluster_id: u64,
    fixture: &Fixture,
    reports: Arc<dyn RaftReports>,
) -> (Links, ShutdownTrigger) {
    let (trigger, shutdown) = shutdown_pair();
    let links = Links {
        identity: ServiceIdentity {
            cluster_id,
            store_id: STORE + 1,
        },
        addresses: Arc::new(Only(fixture.address.clone())),
        security: Security::disabled(),
        env: Arc::downgrade(&fixture.env),
        settings: ConnectionSettings {
            message_bytes_max: 1 << 20,
            keepalive_time: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(3),
        },
        runtime: fixture.runtime.clone(),
        shutdown,
        reports,
        snapshots: Arc::new(SnapshotLimits::new(1, 0, fixture.runtime.clone())),
    };
    (links, trigger)
}

fn next(events: &mut UnboundedReceiver<Event>) -> Event {
    block_on(events.next()).unwrap()
}

#[test]
fn a_message_and_a_snapshot_arrive() {
    let dir = tempfile::tempdir().unwrap();
    let (recorder, mut events) = mpsc::unbounded();
    let recorder = Arc::new(Recorder(recorder));
    let fixture = Fixture::with_inboxes(recorder.clone(), dir.path());
    let (client, _trigger) = client(&fixture, recorder);

    let message = message_to(5, STORE);
    client.send(message.clone());
    assert_eq!(next(&mut events), Event::Message(message));

    let contents: [&[u8]; 2] = [b"default", b"write"];
    let files = Cursor::new(contents.concat());
    client.send_resumable_snapshot(snapshot::message(STORE, &contents), files);
    assert_eq!(next(&mut events), Event::Snapshot(contents.concat()));
    assert_eq!(next(&mut events), Event::Ended(SnapshotEnd::Arrived));
}

#[test]
fn store_without_address_is_reported_unreachable() {
    let (recorder, mut events) = mpsc::unbounded();
    let fixture = Fixture::new();
    let (client, _trigger) = client(&fixture, Arc::new(Recorder(recorder)));
    for store_id in [REMOVED, 4711] {
        client.send(message_to(0, store_id));
        assert_eq!(next(&mut events), Event::Lost(store_id));
        assert_eq!(next(&mut events), Event::Unreachable(store_id));
    }
}

#[test]
fn liveness_heartbeats_succeed_only_within_a_cluster() {
    let (recorder, _events) = mpsc::unbounded();
    let recorder = Arc::new(Recorder(recorder));
    let other = Arc::new(Liveness::new(STORE, 5, Settings::default()));
    let own = Liveness::new(STORE + 1, 6, Settings::default());
    let fixture = Fixture::with_liveness(other.clone());
    let (member, _trigger) = client(&fixture, recorder.clone());
    let (foreign, _trigger) = client_of(CLUSTER + 1, &fixture, recorder.clone());
    let ask = |client: &RaftClient, store_id| {
        block_on(
            client
                .liveness_transport()
                .ask(store_id, own.next_heartbeat(store_id)),
        )
    };
    let response = ask(&member, STORE).unwrap();
    assert_eq!((response.incarnation, response.generation), (5, 1));
    assert!(other.still_supports(STORE + 1, response));
    assert_eq!(ask(&foreign, STORE), Err(HeartbeatError::Lost));
    assert_eq!(ask(&member, REMOVED), Err(HeartbeatError::Lost));

    let tikv = Fixture::new();
    let (client, _trigger) = client(&tikv, recorder);
    assert_eq!(ask(&client, STORE), Err(HeartbeatError::Foreign));
}

#[test]
fn heartbeat_to_a_stopped_store_is_refused() {
    let other = Arc::new(Liveness::new(STORE, 5, Settings::default()));
    let mut fixture = Fixture::with_liveness(other);
    let (client, _trigger) = client_without_reports(&fixture);
    fixture.close_grpc_port();

    let response = block_on(client.liveness_transport().ask(STORE, Heartbeat::default()));
    assert_eq!(response, Err(HeartbeatError::Refused));
}

/// The unary form of the RPC, which stores of an earlier version use.
const UNARY_HEARTBEAT: Method<Vec<u8>, Vec<u8>> = Method {
    ty: MethodType::Unary,
    name: "/tikv_server.Liveness/Beat",
    req_mar: BYTES,
    resp_mar: BYTES,
};

#[test]
fn unary_heartbeat_client_gets_responses() {
    let fixture = Fixture::with_liveness(Arc::new(Liveness::new(STORE, 5, Settings::default())));
    let client = Client::new(fixture.channel.clone());
    let ask = |heartbeat| client.unary_call(&UNARY_HEARTBEAT, &heartbeat, CallOption::default());
    let heartbeat = Liveness::new(STORE + 1, 6, Settings::default()).next_heartbeat(STORE);
    let response = HeartbeatResponse::from_bytes(&ask(heartbeat.to_bytes()).unwrap()).unwrap();
    assert_eq!((response.incarnation, response.generation), (5, 1));
    let error = ask(vec![1, 2, 3]).unwrap_err().to_string();
    assert!(error.contains("malformed heartbeat"), "{error}");
}

#[test]
fn unary_heartbeat_server_misses_no_heartbeat() {
    let echo = ServiceBuilder::new().add_unary_handler(&UNARY_HEARTBEAT, |ctx, heartbeat, sink| {
        let response = HeartbeatResponse {
            incarnation: 5,
            generation: Heartbeat::from_bytes(&heartbeat).unwrap().number,
        };
        ctx.spawn(sink.success(response.to_bytes()).map(drop));
    });
    let fixture =
        Fixture::serve(|service, _, server| (service, server.register_service(echo.build())));
    let (client, _trigger) = client_without_reports(&fixture);
    let transport = client.liveness_transport();
    for number in 1..=20 {
        let heartbeat = Heartbeat {
            number,
            support_duration: Duration::from_secs(30),
            ..Heartbeat::default()
        };
        assert_eq!(
            block_on(transport.ask(STORE, heartbeat))
                .unwrap()
                .generation,
            number
        );
    }
}

#[test]
fn messages_arrive_while_the_background_threads_are_busy() {
    let (recorder, mut events) = mpsc::unbounded();
    let recorder = Arc::new(Recorder(recorder));
    let fixture = Fixture::with_raft_inbox(recorder.clone());
    let (client, _trigger) = client(&fixture, recorder);

    // Blocks the only background thread until the message has arrived, or the test gives up.
    let (release, released) = std::sync::mpsc::channel();
    let spawner = &fixture.runtime.spawner;
    let busy =
        spawner.spawn(async move { released.recv_timeout(time_limit(Duration::from_secs(10))) });
    let message = message_to(0, STORE);
    client.send(message.clone());
    assert_eq!(next(&mut events), Event::Message(message));
    let _ = release.send(());
    assert_eq!(block_on(busy).unwrap(), Ok(()));
}

//! Both sides in one process: what a client sends, a service hands on.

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
use liveness::{Answer, Beat, Liveness, NoAnswer, Settings};
use raft_transport::{
    Addresses, BYTES, ConnectionSettings, InboxFull, Links, NoAddress, RaftClient, RaftInbox,
    RaftReports, ServiceIdentity, SnapshotEnd, SnapshotFiles, SnapshotInbox, SnapshotLimits,
};
use runtime::{ShutdownTrigger, shutdown_pair};
use security::Security;

use crate::fixture::{CLUSTER, Fixture, STORE};
use crate::snapshot;

/// A store that has left the cluster.
const REMOVED: u64 = 9;

#[derive(Debug, PartialEq)]
enum Event {
    Message(RaftMessage),
    Snapshot(Vec<u8>),
    Lost(u64),
    Unreachable(u64),
    Ended(SnapshotEnd),
}

/// Tells what happens on either side.
struct Told(UnboundedSender<Event>);

impl Told {
    fn tell(&self, event: Event) {
        // The test may have ended.
        let _ = self.0.unbounded_send(event);
    }
}

impl RaftInbox for Told {
    fn receive(&self, message: RaftMessage) -> Result<(), InboxFull> {
        self.tell(Event::Message(message));
        Ok(())
    }
}

impl SnapshotInbox for Told {
    fn receive_snapshot(&self, _: RaftMessage, files: SnapshotFiles) -> Result<(), InboxFull> {
        let paths = files.paths().iter().flatten();
        let contents = paths.map(|path| fs::read(path).unwrap());
        self.tell(Event::Snapshot(contents.flatten().collect()));
        Ok(())
    }
}

impl RaftReports for Told {
    fn message_lost(&self, message: &RaftMessage) {
        self.tell(Event::Lost(message.get_to_peer().get_store_id()));
    }

    fn store_unreachable(&self, store_id: u64) {
        self.tell(Event::Unreachable(store_id));
    }

    fn snapshot_ended(&self, _: &RaftMessage, end: SnapshotEnd) {
        self.tell(Event::Ended(end));
    }
}

/// The address of the only store.
struct Only(String);

impl Addresses for Only {
    fn address(&self, store_id: u64) -> BoxFuture<'static, Result<String, NoAddress>> {
        let address = match store_id {
            STORE => Ok(self.0.clone()),
            REMOVED => Err(NoAddress::Removed),
            _ => Err(NoAddress::Unknown("nobody has heard of it".to_owned())),
        };
        ready(address).boxed()
    }
}

fn client(fixture: &Fixture, reports: Arc<dyn RaftReports>) -> (RaftClient, ShutdownTrigger) {
    client_of(CLUSTER, fixture, reports)
}

fn client_of(
    cluster_id: u64,
    fixture: &Fixture,
    reports: Arc<dyn RaftReports>,
) -> (RaftClient, ShutdownTrigger) {
    let (trigger, shutdown) = shutdown_pair();
    let client = RaftClient::new(Links {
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
    });
    (client, trigger)
}

fn next(events: &mut UnboundedReceiver<Event>) -> Event {
    block_on(events.next()).unwrap()
}

#[test]
fn a_message_and_a_snapshot_arrive() {
    let dir = tempfile::tempdir().unwrap();
    let (told, mut events) = mpsc::unbounded();
    let told = Arc::new(Told(told));
    let fixture = Fixture::with_inboxes(told.clone(), dir.path());
    let (client, _trigger) = client(&fixture, told);

    let mut message = RaftMessage::default();
    message.set_region_id(5);
    message.mut_to_peer().set_store_id(STORE);
    client.send(message.clone());
    assert_eq!(next(&mut events), Event::Message(message));

    let contents: [&[u8]; 2] = [b"default", b"write"];
    let files = Cursor::new(contents.concat());
    client.send_resumable_snapshot(snapshot::message(STORE, &contents), files);
    assert_eq!(next(&mut events), Event::Snapshot(contents.concat()));
    assert_eq!(next(&mut events), Event::Ended(SnapshotEnd::Arrived));
}

#[test]
fn what_has_no_address_is_reported() {
    let (told, mut events) = mpsc::unbounded();
    let fixture = Fixture::new();
    let (client, _trigger) = client(&fixture, Arc::new(Told(told)));
    for store_id in [REMOVED, 4711] {
        let mut message = RaftMessage::default();
        message.mut_to_peer().set_store_id(store_id);
        client.send(message);
        assert_eq!(next(&mut events), Event::Lost(store_id));
        assert_eq!(next(&mut events), Event::Unreachable(store_id));
    }
}

#[test]
fn stores_of_one_cluster_hear_that_they_live() {
    let (told, _events) = mpsc::unbounded();
    let told = Arc::new(Told(told));
    let other = Arc::new(Liveness::new(STORE, 5, Settings::default()));
    let own = Liveness::new(STORE + 1, 6, Settings::default());
    let fixture = Fixture::with_liveness(other.clone());
    let (member, _trigger) = client(&fixture, told.clone());
    let (stranger, _trigger) = client_of(CLUSTER + 1, &fixture, told.clone());
    let ask =
        |client: &RaftClient, store_id| block_on(client.beats().ask(store_id, own.beat(store_id)));
    let answer = ask(&member, STORE).unwrap();
    assert_eq!((answer.life, answer.generation), (5, 1));
    assert!(other.keeps(STORE + 1, answer));
    assert_eq!(ask(&stranger, STORE), Err(NoAnswer::Lost));
    assert_eq!(ask(&member, REMOVED), Err(NoAnswer::Lost));

    let original = Fixture::new();
    let (client, _trigger) = client(&original, told);
    assert_eq!(ask(&client, STORE), Err(NoAnswer::Foreign));
}

/// How stores of an earlier version ask and answer.
const UNARY_BEAT: Method<Vec<u8>, Vec<u8>> = Method {
    ty: MethodType::Unary,
    name: "/tikv_server.Liveness/Beat",
    req_mar: BYTES,
    resp_mar: BYTES,
};

#[test]
fn a_store_that_makes_a_call_for_each_beat_is_answered() {
    let fixture = Fixture::with_liveness(Arc::new(Liveness::new(STORE, 5, Settings::default())));
    let client = Client::new(fixture.channel.clone());
    let ask = |beat| client.unary_call(&UNARY_BEAT, &beat, CallOption::default());
    let beat = Liveness::new(STORE + 1, 6, Settings::default()).beat(STORE);
    let answer = Answer::from_bytes(&ask(beat.to_bytes()).unwrap()).unwrap();
    assert_eq!((answer.life, answer.generation), (5, 1));
    let refused = ask(vec![1, 2, 3]).unwrap_err().to_string();
    assert!(refused.contains("this is no beat"), "{refused}");
}

#[test]
fn a_store_that_ends_the_call_with_each_answer_misses_no_beat() {
    let echo = ServiceBuilder::new().add_unary_handler(&UNARY_BEAT, |ctx, beat, sink| {
        let answer = Answer {
            life: 5,
            generation: Beat::from_bytes(&beat).unwrap().number,
        };
        ctx.spawn(sink.success(answer.to_bytes()).map(drop));
    });
    let fixture =
        Fixture::serve(|service, _, server| (service, server.register_service(echo.build())));
    let (client, _trigger) = client(&fixture, Arc::new(Told(mpsc::unbounded().0)));
    let ways = client.beats();
    for number in 1..=20 {
        let beat = Beat {
            number,
            promise: Duration::from_secs(30),
            ..Beat::default()
        };
        assert_eq!(block_on(ways.ask(STORE, beat)).unwrap().generation, number);
    }
}

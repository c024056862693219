//! Links: the move from gRPC and back, bad frames, and a store that stops reading.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::{BoxFuture, join_all, ready};
use grpcio::{CallOption, Client, MethodType};
use http_port::{Accepted, EventLoop, accept_all};
use kvproto::raft_serverpb::RaftMessage;
use liveness::{Heartbeat, Liveness, Settings};
use parking_lot::Mutex;
use raft_transport::{
    Addresses, Carrier, Frame, InboxFull, LinkListener, ListenerOptions, NoAddress, RaftClient,
    RaftInbox, RaftReports, SnapshotEnd, fallbacks, liveness_service,
};
use runtime::quota::Quota;
use runtime::{ShutdownTrigger, shutdown_pair};
use security::Gate;
use security::IncomingLink;
use test_support::bytes_rpc;
use test_tools::tier::time_limit;

use crate::fixture::{CLUSTER, Fixture, IDENTITY, STORE, message_to};
use crate::loopback::links_to;

const TIMEOUT: Duration = Duration::from_secs(30);
const MESSAGE_BYTES_MAX: usize = 4 << 20;
const MEMORY_QUOTA: usize = 1 << 20;
const PREFACE: &[u8] = b"\xf7link1\r\n";
const HOUR: Duration = Duration::from_secs(3600);
const HOUR_MS: u32 = 3_600_000;

/// How a message has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Path {
    Grpc,
    Link,
}

/// Reports the region id of each message, which the tests use as its number.
struct Inbox {
    path: Path,
    arrivals: mpsc::Sender<(u64, Path)>,
    /// While a test holds it, the store reads nothing.
    reading: Arc<Mutex<()>>,
}

impl RaftInbox for Inbox {
    fn receive(&self, message: RaftMessage) -> Result<(), InboxFull> {
        drop(self.reading.lock());

        self.arrivals
            .send((message.get_region_id(), self.path))
            .map_err(|_| InboxFull)
    }
}

#[derive(Default)]
struct Losses {
    numbers: Mutex<Vec<u64>>,
    has_stream_ended: AtomicBool,
}

impl RaftReports for Losses {
    fn message_lost(&self, message: &RaftMessage) {
        self.numbers.lock().push(message.get_region_id());
    }

    fn store_unreachable(&self, _: u64) {
        self.has_stream_ended.store(true, Ordering::SeqCst);
    }

    fn snapshot_ended(&self, _: &RaftMessage, _: SnapshotEnd) {}
}

struct StoreAddresses {
    kind: &'static str,
    known: Arc<dyn Addresses>,
    is_pd_down: AtomicBool,
}

impl Addresses for StoreAddresses {
    fn address(&self, store_id: u64) -> BoxFuture<'static, Result<String, NoAddress>> {
        match self.is_pd_down.load(Ordering::SeqCst) {
            true => Box::pin(ready(Err(NoAddress::Unknown("PD is down".to_owned())))),
            false => self.known.address(store_id),
        }
    }

    fn kind(&self) -> &'static str {
        self.kind
    }
}

/// A store that accepts links, and the client of another.
struct Pair {
    client: RaftClient,
    addresses: Arc<StoreAddresses>,
    losses: Arc<Losses>,
    arrivals: mpsc::Receiver<(u64, Path)>,
    reading: Arc<Mutex<()>>,
    link_port: u16,
    /// While it is set, the port closes each connection.
    is_port_broken: Arc<AtomicBool>,
    _stop_links: ShutdownTrigger,
    _stop_client: ShutdownTrigger,
    /// The last field, because it waits for the threads that the triggers stop.
    fixture: Fixture,
}

impl Pair {
    fn start() -> Pair {
        Pair::start_as("store")
    }

    /// The tests of a process share the record of fallbacks, whose keys begin with `kind`.
    fn start_as(kind: &'static str) -> Pair {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let link_port = socket.local_addr().unwrap().port();
        let is_port_broken = Arc::<AtomicBool>::default();
        let (stop_links, shutdown) = shutdown_pair();

        let (sender, arrivals) = mpsc::channel();
        let reading = Arc::<Mutex<()>>::default();
        let inbox = |path| {
            Arc::new(Inbox {
                path,
                arrivals: sender.clone(),
                reading: reading.clone(),
            })
        };
        let liveness = Arc::new(Liveness::new(STORE, 1, Settings::default()));

        let fixture = Fixture::serve(|service, runtime, server| {
            let listener = LinkListener::new(ListenerOptions {
                identity: IDENTITY,
                port: Ok(link_port),
                inbox: inbox(Path::Link),
                message_bytes_max: MESSAGE_BYTES_MAX,
                memory: Quota::root("links", MEMORY_QUOTA),
                runtime: runtime.clone(),
                shutdown: shutdown.clone(),
            });
            let heartbeats =
                liveness_service(liveness, IDENTITY, runtime.clock.clone(), Gate::default());
            let server = server
                .register_service(listener.offer_service())
                .register_service(heartbeats);

            let is_broken = is_port_broken.clone();
            let open = move |accepted: Accepted| {
                if !is_broken.load(Ordering::SeqCst) {
                    let _ = listener.accept(IncomingLink::plain(accepted.stream, accepted.address));
                }
            };
            let port = EventLoop::start("port", runtime, &shutdown).unwrap();
            let socket = port.register(socket).unwrap();
            port.handle.spawn(accept_all(
                socket,
                None,
                runtime.timer.clone(),
                shutdown,
                open,
            ));

            (service.with_raft_inbox(inbox(Path::Grpc)), server)
        });

        let losses = Arc::<Losses>::default();
        let (mut links, stop_client) = links_to(CLUSTER, &fixture, losses.clone());
        let addresses = Arc::new(StoreAddresses {
            kind,
            known: links.addresses,
            is_pd_down: AtomicBool::new(false),
        });
        links.addresses = addresses.clone();
        links.settings.message_bytes_max = MESSAGE_BYTES_MAX;
        links.settings.keepalive_timeout = time_limit(TIMEOUT);

        let pair = Pair {
            client: RaftClient::new(links, Carrier::Links { shard_of: |_, _| 0 }),
            addresses,
            losses,
            arrivals,
            reading,
            link_port,
            is_port_broken,
            _stop_links: stop_links,
            _stop_client: stop_client,
            fixture,
        };

        pair.exchange_heartbeat(HOUR);
        pair
    }

    /// Lets the client use links for this long.
    fn exchange_heartbeat(&self, support_duration: Duration) {
        let heartbeat = Heartbeat {
            support_duration,
            ..Heartbeat::default()
        };

        // A heartbeat has only a second, also on a busy machine.
        let transport = self.client.liveness_transport();
        self.until(|| block_on(transport.ask(STORE, heartbeat.clone())).is_ok());
    }

    fn next_arrival(&self) -> (u64, Path) {
        self.arrivals.recv_timeout(time_limit(TIMEOUT)).unwrap()
    }

    /// Sends one message, and waits for it.
    fn path(&self) -> Path {
        self.client.send(message(0, 0));

        let (number, path) = self.next_arrival();
        assert_eq!(number, 0);
        path
    }

    fn until(&self, mut is_reached: impl FnMut() -> bool) {
        let clock = &self.fixture.runtime.clock;
        let deadline = clock.now() + time_limit(TIMEOUT);

        while !is_reached() {
            assert!(clock.now() < deadline, "timed out");
        }
    }

    /// Blocks the only gRPC thread until the result is dropped.
    fn hang_grpc_thread(&self) -> mpsc::Sender<()> {
        let (start, started) = oneshot::channel::<()>();
        let (resume, resumed) = mpsc::channel();
        let (report_hang, has_hung) = mpsc::channel();

        // The first poll is on this thread, and the second on the gRPC thread.
        self.fixture.client.spawn(async move {
            let _ = started.await;
            report_hang.send(()).unwrap();
            let _ = resumed.recv();
        });
        drop(start);
        has_hung.recv().unwrap();

        resume
    }

    fn token(&self) -> Vec<u8> {
        let method = bytes_rpc::method(MethodType::Unary, "/tikv_server.Links/Offer");
        let client = Client::new(self.fixture.channel.clone());
        let offer = client
            .unary_call(&method, &Vec::new(), CallOption::default())
            .unwrap();

        offer
            .strip_prefix(&self.link_port.to_be_bytes())
            .unwrap()
            .to_vec()
    }

    /// Opens a link by hand and sends `bytes`. Returns all that arrives until the store closes it.
    fn send_until_closed(&self, token: &[u8], keepalive_ms: u32, bytes: &[u8]) -> Vec<u8> {
        let mut socket = TcpStream::connect(("127.0.0.1", self.link_port)).unwrap();
        socket.set_read_timeout(Some(time_limit(TIMEOUT))).unwrap();

        let keepalive = keepalive_ms.to_be_bytes();
        socket
            .write_all(&[PREFACE, token, &keepalive, &keepalive].concat())
            .unwrap();

        let mut received = vec![0; PREFACE.len() + size_of::<u16>()];
        socket.read_exact(&mut received).unwrap();

        // The store may close the link before it has read everything.
        let _ = socket.write_all(bytes);
        if let Err(error) = socket.read_to_end(&mut received) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
        received
    }
}

fn message(number: u64, bytes: usize) -> RaftMessage {
    let mut message = message_to(number, STORE);
    message.set_start_key(vec![0; bytes]);
    message
}

fn frame_of(message: RaftMessage) -> Vec<u8> {
    let mut bytes = Vec::new();
    Frame::Raft(message).encode(&mut bytes);
    bytes
}

#[test]
fn messages_keep_their_order_while_the_stream_moves_to_a_link() {
    const IN_FLIGHT: u64 = 1000;
    let pair = Pair::start();

    pair.client
        .send_all((0..IN_FLIGHT).map(|number| message(number, 1000)).collect());

    let mut paths = Vec::new();
    let mut over_link = 0;
    pair.until(|| {
        let (number, path) = pair.next_arrival();
        assert_eq!(number, paths.len() as u64);
        paths.push(path);

        pair.client.send(message(number + IN_FLIGHT, 1000));
        over_link += u64::from(path == Path::Link);
        over_link == 2 * IN_FLIGHT
    });

    paths.dedup();
    assert_eq!(paths, [Path::Grpc, Path::Link]);
}

#[test]
fn store_that_stops_reading_blocks_no_sender_and_takes_bounded_memory() {
    const MESSAGE_BYTES: usize = 512 << 10;
    // Twice the queue, and the buffers of the kernel.
    const HELD_MAX: u64 = (192 << 20) / MESSAGE_BYTES as u64;

    let pair = Pair::start();
    pair.until(|| pair.path() == Path::Link);

    let stalled = pair.reading.lock();
    let first_lost = (0..HELD_MAX).find(|number| {
        pair.client.send(message(*number, MESSAGE_BYTES));
        pair.losses.numbers.lock().contains(number)
    });
    drop(stalled);

    for number in 0..first_lost.expect("the queue is bounded") {
        assert_eq!(pair.next_arrival(), (number, Path::Link));
    }
    assert_eq!(pair.path(), Path::Link);
}

#[test]
fn bad_frame_closes_its_link_and_no_other() {
    let pair = Pair::start();
    pair.until(|| pair.path() == Path::Link);

    let mut damaged = frame_of(message(1, 100));
    damaged[50] ^= 1;

    let mut for_another_store = message(2, 0);
    for_another_store.mut_to_peer().set_store_id(STORE + 7);

    let start_of = |bytes| frame_of(message(3, bytes))[..50].to_vec();
    let cases = [
        ("damaged", damaged, HOUR_MS),
        ("for another store", frame_of(for_another_store), HOUR_MS),
        ("oversized", start_of(MESSAGE_BYTES_MAX), HOUR_MS),
        ("half sent", start_of(100), 20),
        (
            "above the quota",
            frame_of(message(4, 2 * MEMORY_QUOTA)),
            HOUR_MS,
        ),
    ];

    for (name, bytes, keepalive_ms) in cases {
        let received = pair.send_until_closed(&pair.token(), keepalive_ms, &bytes);
        assert!(received.starts_with(&[PREFACE, &[0, 0]].concat()), "{name}");

        // This needs most of the quota, so the closed link must have returned its part.
        pair.client.send(message(0, MEMORY_QUOTA - 1000));
        assert_eq!(pair.next_arrival(), (0, Path::Link), "{name}");
    }
}

#[test]
fn link_needs_the_token_of_its_own_store() {
    let pair = Pair::start();

    let received = pair.send_until_closed(&Pair::start().token(), HOUR_MS, &[]);

    assert!(received.ends_with(b"this port belongs to another server"));
}

#[test]
fn failed_handshake_is_reported_until_a_later_one_succeeds() {
    let pair = Pair::start();
    let address = format!("no link to 127.0.0.1:{}", pair.link_port);
    let is_reported = || fallbacks().values().any(|reason| reason.contains(&address));

    pair.is_port_broken.store(true, Ordering::SeqCst);
    pair.until(|| pair.path() == Path::Grpc && is_reported());

    pair.is_port_broken.store(false, Ordering::SeqCst);
    pair.until(|| pair.path() == Path::Link && !is_reported());
}

#[test]
fn messages_take_grpc_while_no_heartbeat_shows_that_it_works() {
    let pair = Pair::start();
    pair.until(|| pair.path() == Path::Link);

    pair.exchange_heartbeat(Duration::ZERO);
    for _ in 0..10 {
        assert_eq!(pair.path(), Path::Grpc);
    }

    pair.exchange_heartbeat(HOUR);
    assert_eq!(pair.path(), Path::Link);
}

#[test]
fn heartbeats_keep_the_last_address_while_it_cannot_be_resolved() {
    let pair = Pair::start();
    let transport = pair.client.liveness_transport();
    let ask = || transport.ask(STORE, Heartbeat::default());
    pair.until(|| block_on(ask()).is_ok());

    pair.addresses.is_pd_down.store(true, Ordering::SeqCst);
    let hang = pair.hang_grpc_thread();
    let responses = block_on(join_all((0..30).map(|_| ask())));
    drop(hang);

    assert!(responses.iter().all(Result::is_err));
    pair.until(|| block_on(ask()).is_ok());
}

#[test]
fn link_ends_with_the_grpc_port_of_its_store() {
    let mut pair = Pair::start();
    pair.until(|| pair.path() == Path::Link);

    pair.fixture.close_grpc_port();

    // Each message either arrives over the link that is about to close, or is reported as lost.
    pair.until(|| {
        pair.client.send(message(0, 0));
        let _ = pair.arrivals.recv_timeout(Duration::from_millis(10));

        !pair.losses.numbers.lock().is_empty()
    });
}

#[test]
fn link_that_fails_while_grpc_works_is_reported_and_not_opened_again() {
    let pair = Pair::start_as("suspended");
    let server = format!("suspended {STORE}");
    pair.until(|| pair.path() == Path::Link);

    // The store closes the link, because this frame exceeds its memory quota.
    pair.client.send(message(1, 2 * MEMORY_QUOTA));

    // Messages are lost until the stream has reconnected.
    let is_suspended = |reason: &String| reason.contains("although gRPC works");
    pair.until(|| {
        pair.client.send(message(0, 0));
        let _ = pair.arrivals.recv_timeout(Duration::from_millis(10));

        fallbacks().get(&server).is_some_and(is_suspended)
    });

    for _ in 0..100 {
        assert_eq!(pair.path(), Path::Grpc);
    }
}

#[test]
fn link_that_stalls_while_heartbeats_get_responses_is_left_for_grpc() {
    let pair = Pair::start_as("stalled");
    pair.until(|| pair.path() == Path::Link);

    let stalled = pair.reading.lock();
    pair.client.send(message(0, 0));

    // The keepalive of this link would take longer than the test may.
    pair.until(|| {
        pair.exchange_heartbeat(HOUR);
        pair.losses.has_stream_ended.load(Ordering::SeqCst)
    });
    drop(stalled);

    assert_eq!(pair.next_arrival(), (0, Path::Link));
    assert_eq!(pair.path(), Path::Grpc);
}

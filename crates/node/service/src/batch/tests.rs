//! Tests that play the client of a stream step by step, controlling what it sends and when it
//! reads.

use std::sync::Arc;
use std::task::Waker;

use api_version::ApiV1;
use concurrency_manager::ConcurrencyManager;
use engine_mem::MemEngine;
use engine_traits::{Cf, KvEngine as _, WriteBatch as _, WriteOptions};
use futures::channel::mpsc;
use kv::{LocalEngine, LocalRegion};
use kvproto::kvrpcpb;
use kvproto::tikvpb::BatchCommandsRequest_Request;
use lock_manager::NoDetector;
use parking_lot::Mutex;
use protobuf::Message as _;
use raft_transport::{RaftService, ServiceIdentity};
use runtime::Stepper;
use storage::{RunConsumer as _, Storage};
use test_tools::requests;
use txn_types::TimeStamp;

use super::*;
use crate::{ServiceParts, SlowLog};

mod bursts;
mod costs;
mod ends;
mod long_messages;
mod shares;

const READ_THREADS: usize = 2;
const STORE: u64 = 4;
const MESSAGE_BYTES_MAX: usize = 64 << 20;

type TestService = Service<LocalEngine<MemEngine>, NoDetector, ApiV1>;

/// The client's end of the responses.
#[derive(Clone, Default)]
struct Receiver(Arc<Mutex<Received>>);

#[derive(Default)]
struct Received {
    messages: Vec<(BatchCommandsResponse, WriteFlags)>,
    /// The last message has not been read.
    unread: bool,
    reads: bool,
    gone: bool,
    waker: Option<Waker>,
}

impl Receiver {
    fn change(&self, change: impl FnOnce(&mut Received)) {
        let mut received = self.0.lock();
        change(&mut received);
        if let Some(waker) = received.waker.take() {
            waker.wake();
        }
    }

    fn ids(&self) -> Vec<u64> {
        let received = self.0.lock();
        let messages = received.messages.iter();
        let mut ids: Vec<u64> = messages
            .flat_map(|(message, _)| message.get_request_ids().to_vec())
            .collect();
        ids.sort_unstable();
        ids
    }
}

impl Sink<(BatchCommandsResponse, WriteFlags)> for Receiver {
    type Error = grpcio::Error;

    fn poll_ready(
        self: std::pin::Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<grpcio::Result<()>> {
        let mut received = self.0.lock();
        if received.gone {
            return Poll::Ready(Err(grpcio::Error::RemoteStopped));
        }
        received.unread &= !received.reads;
        received.waker = Some(cx.waker().clone());
        if received.unread {
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    fn start_send(
        self: std::pin::Pin<&mut Self>,
        message: (BatchCommandsResponse, WriteFlags),
    ) -> grpcio::Result<()> {
        let mut received = self.0.lock();
        assert!(!received.unread, "a message before the last one has left");
        received.unread = true;
        received.messages.push(message);
        Ok(())
    }

    fn poll_flush(
        self: std::pin::Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<grpcio::Result<()>> {
        self.poll_ready(cx)
    }

    fn poll_close(
        self: std::pin::Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<grpcio::Result<()>> {
        self.poll_ready(cx)
    }
}

/// A store, one stream, and its client.
struct World {
    stepper: Stepper,
    engine: MemEngine,
    service: TestService,
    region: LocalRegion,
    requests: mpsc::UnboundedSender<grpcio::Result<BatchCommandsRequest>>,
    received: Receiver,
    end: Arc<Mutex<Option<End>>>,
    /// The stream's queue of unsent responses.
    replies: Arc<ReplyQueue>,
    read_pool: yatp::Pool,
    sched_pool: yatp::Pool,
}

impl World {
    fn new() -> World {
        Self::with_message_bytes_max(MESSAGE_BYTES_MAX)
    }

    fn with_message_bytes_max(bytes: usize) -> World {
        Self::start(bytes, None)
    }

    fn start(message_bytes_max: usize, grpc_yield: Option<GrpcYield>) -> World {
        let stepper = Stepper::new(1);
        let runtime = stepper.runtime();
        let engine = MemEngine::new();
        let region = region();
        let local = LocalEngine::new(
            engine.clone(),
            region.clone(),
            &runtime,
            kv::Config::default(),
            Arc::new(|reason: &str| panic!("{reason}")),
        );
        let pool = |name: &str| {
            yatp::Builder::new(name)
                .threads(READ_THREADS)
                .build_stepped(&stepper)
        };
        let (read_pool, sched_pool) = (pool("read"), pool("sched"));
        let storage = Storage::new(
            local,
            NoDetector,
            ConcurrencyManager::new(TimeStamp::from(1)),
            &runtime,
            read_pool.clone(),
            sched_pool.clone(),
            &storage::Config::default(),
        );
        let identity = ServiceIdentity {
            cluster_id: 7,
            store_id: STORE,
        };
        let parts = ServiceParts {
            identity,
            clock: runtime.clock.clone(),
            raft: RaftService::new(identity, security::Gate::default()),
            access: None,
            forward_targets: None,
            grpc_yield,
            slow_log: SlowLog::default(),
            message_bytes_max,
        };
        let service = Service::new(storage, parts);
        let mut session = Session::new(service.clone(), "test".to_owned(), None);
        let replies = session.replies.clone();
        let (requests, mut taken) = mpsc::unbounded();
        let received = Receiver::default();
        received.change(|received| received.reads = true);
        let end = Arc::new(Mutex::new(None));
        let (mut sink, reported) = (received.clone(), end.clone());
        drop(runtime.spawner.spawn(async move {
            let how = poll_fn(|cx| session.poll(cx, &mut taken, &mut sink)).await;
            *reported.lock() = Some(how);
            session.drain().await;
        }));
        stepper.run_until_stalled();
        World {
            stepper,
            engine,
            service,
            region,
            requests,
            received,
            end,
            replies,
            read_pool,
            sched_pool,
        }
    }

    fn put(&self, key: &[u8], value: &[u8]) {
        let mut batch = self.engine.write_batch();
        batch.put(Cf::Default, &keys::data_key(key), value);
        self.engine.write(batch, &WriteOptions::SYNCED).unwrap();
    }

    fn raw_get(&self, key: &[u8]) -> Request {
        let mut request = requests::raw_get(key);
        request.set_context(self.region.context());
        Request::RawGet(request)
    }

    fn raw_put(&self, key: &[u8], value: &[u8]) -> Request {
        let mut request = requests::raw_put(key, value);
        request.set_context(self.region.context());
        Request::RawPut(request)
    }

    fn lock(&self, start_ts: u64, key: Vec<u8>) -> Request {
        let mut request = requests::pessimistic_lock([key], start_ts, start_ts);
        request.set_context(self.region.context());
        Request::PessimisticLock(request)
    }

    fn raw_scan(&self) -> Request {
        let mut request = kvrpcpb::RawScanRequest::default();
        request.set_context(self.region.context());
        request.set_limit(100);
        Request::RawScan(request)
    }

    /// Sends a message, and lets everything run until nothing moves.
    fn send(&self, requests: impl IntoIterator<Item = (u64, Request)>) {
        self.requests.unbounded_send(Ok(message(requests))).unwrap();
        self.stepper.run_until_stalled();
    }

    fn end(&self) -> Option<End> {
        self.stepper.run_until_stalled();
        self.end.lock().clone()
    }

    fn in_flight(&self) -> usize {
        self.service.in_flight().count()
    }
}

fn message(requests: impl IntoIterator<Item = (u64, Request)>) -> BatchCommandsRequest {
    let mut message = BatchCommandsRequest::default();
    for (id, cmd) in requests {
        let mut request = BatchCommandsRequest_Request::default();
        request.cmd = Some(cmd);
        message.mut_requests().push(request);
        message.mut_request_ids().push(id);
    }
    message
}

fn region() -> LocalRegion {
    LocalRegion::all_keys(2, STORE, 3)
}

#[test]
fn idle_stream_responds_to_each_message_with_one_message() {
    let world = World::new();
    world.put(b"k", b"v");
    world.send((1..=100).map(|id| (id, world.raw_get(b"k"))));
    assert_eq!(world.received.ids(), (1..=100).collect::<Vec<_>>());
    let received = world.received.0.lock();
    assert!(received.messages.len() <= 100_usize.div_ceil(runs::RUN_MAX));
    for (message, _) in &received.messages {
        for response in message.get_responses() {
            assert_eq!(response.get_RawGet().get_value(), b"v");
        }
        assert_ne!(message.get_tikv_send_time_ns(), 0);
    }
}

#[test]
fn responses_ready_during_a_send_form_the_next_message() {
    let world = World::new();
    world.put(b"k", b"v");
    world.received.change(|received| received.reads = false);
    world.send([(1, world.raw_get(b"k"))]);
    for id in 2..=50 {
        world.send([(id, world.raw_get(b"k"))]);
    }
    assert_eq!(world.received.0.lock().messages.len(), 1);
    world.received.change(|received| received.reads = true);
    world.stepper.run_until_stalled();
    let received = world.received.0.lock();
    let sizes: Vec<usize> = received
        .messages
        .iter()
        .map(|(message, _)| message.get_request_ids().len())
        .collect();
    assert_eq!(sizes, [1, 49]);
}

#[test]
fn a_client_that_does_not_read_costs_a_bounded_amount() {
    const VALUE: usize = 1 << 20;
    const MESSAGES: u64 = 10;
    const EACH: u64 = 100;
    let world = World::new();
    world.put(b"k", &vec![b'v'; VALUE]);
    world.received.change(|received| received.reads = false);
    for at in 0..MESSAGES {
        world.send((0..EACH).map(|n| (at * EACH + n, world.raw_get(b"k"))));
    }
    // A stepped pool runs every ready task, as if each had a thread, so each run may exceed the
    // limit by one response. The stream reads messages only while it has capacity.
    let held = world.replies.bytes();
    let runs = (EACH as usize).div_ceil(runs::RUN_MAX);
    assert!(held >= RESPONSE_BYTES_MAX, "{held}");
    assert!(
        held <= RESPONSE_BYTES_MAX + (runs + 1) * (VALUE + 1024),
        "{held}"
    );
    assert_eq!(world.in_flight(), EACH as usize, "one message was taken");
    let unread = world.service.storage.memory_quota().unread_responses();
    assert!(unread.used() >= held - EACH as usize * 1024);
    assert!(world.end().is_none());

    // Once the client reads again it gets every response exactly once.
    world.received.change(|received| received.reads = true);
    world.stepper.run_until_stalled();
    assert_eq!(
        world.received.ids(),
        (0..MESSAGES * EACH).collect::<Vec<_>>()
    );
    assert_eq!((world.in_flight(), world.replies.bytes()), (0, 0));
    assert_eq!(unread.used(), 0);
}

#[test]
fn requests_beyond_the_limit_wait_for_capacity() {
    const LAST: u64 = REQUESTS_MAX as u64 + 500;
    let world = World::new();
    world.received.change(|received| received.reads = false);
    // An unread message keeps all started requests outstanding.
    world.send([(0, world.raw_put(b"k", b""))]);
    world.send((1..=LAST).map(|id| (id, world.raw_put(b"k", b""))));
    assert_eq!(world.in_flight(), REQUESTS_MAX);
    world.received.change(|received| received.reads = true);
    world.stepper.run_until_stalled();
    assert_eq!(world.received.ids(), (0..=LAST).collect::<Vec<_>>());
    assert_eq!(world.in_flight(), 0);
}

#[test]
fn bulk_reads_in_flight_are_limited() {
    let world = World::new();
    let message = message((1..=50).map(|id| (id, world.raw_scan())));
    world.requests.unbounded_send(Ok(message)).unwrap();
    let mut most = 0;
    while world.stepper.step() {
        most = most.max(world.in_flight());
    }
    assert_eq!(world.received.ids(), (1..=50).collect::<Vec<_>>());
    // Responses being sent to the client count as well.
    assert!(
        (bulk::IN_FLIGHT_MAX..=2 * bulk::IN_FLIGHT_MAX).contains(&most),
        "{most}"
    );
}

#[test]
fn queued_bulk_reads_do_not_delay_later_requests() {
    const SCANS: u64 = 4 * bulk::IN_FLIGHT_MAX as u64;
    let world = World::new();
    let begin = || {
        let scans = (1..=SCANS).map(|id| (id, world.raw_scan()));
        let message = message(scans.chain([(0, world.raw_put(b"k", b"v"))]));
        world.requests.unbounded_send(Ok(message)).unwrap();
        // The read pool has not run yet, so this is what starts immediately.
        while world.read_pool.queued() == 0 {
            assert!(world.stepper.step());
        }
        assert_eq!(world.in_flight(), bulk::IN_FLIGHT_MAX + 1);
    };
    begin();
    world.stepper.run_until_stalled();
    assert_eq!(world.received.ids(), (0..=SCANS).collect::<Vec<_>>());

    // Reads still queued when the client disconnects never start and do not keep the stream alive.
    begin();
    world.received.change(|received| received.gone = true);
    assert!(matches!(world.end(), Some(End::Gone)));
    assert_eq!(world.in_flight(), 0);
    assert_eq!(Arc::strong_count(&world.replies), 1);
}

/// Returns how many of these lock requests run in the pool. This is the peak queue length, because
/// the stream reads them all at once.
fn pooled(world: &World, ids: std::ops::Range<u64>) -> usize {
    let locks = ids.map(|id| (id, world.lock(id, id.to_be_bytes().to_vec())));
    let message = message(locks);
    world.requests.unbounded_send(Ok(message)).unwrap();
    let mut most = 0;
    while world.stepper.step() {
        most = most.max(world.sched_pool.unfinished());
    }
    most
}

#[test]
fn cached_gets_of_a_small_message_stay_off_the_read_pool() {
    const SMALL: u64 = INLINE_MESSAGE_MAX as u64;
    let world = World::new();
    world.put(b"k", b"v");

    let uses_pool = |ids: std::ops::Range<u64>| {
        let gets = ids.map(|id| (id, world.raw_get(b"k")));
        world.requests.unbounded_send(Ok(message(gets))).unwrap();

        let mut has_task = false;
        while world.stepper.step() {
            has_task |= world.read_pool.unfinished() > 0;
        }
        has_task
    };

    assert!(!uses_pool(0..SMALL));
    assert!(uses_pool(SMALL..2 * SMALL + 1));
    assert_eq!(world.received.ids(), Vec::from_iter(0..=2 * SMALL));
}

#[test]
fn commands_run_in_the_pool_under_load() {
    const MANY: u64 = 3 * AT_ONCE_MAX as u64;
    let world = World::new();
    assert_eq!(pooled(&world, 100..100 + AT_ONCE_MAX as u64), 0);
    assert_eq!(pooled(&world, 200..200 + MANY), 2 * AT_ONCE_MAX);
    // Lock waiters do not count as load.
    let waiting = (300..300 + MANY).map(|id| (id, world.lock(id, 100_u64.to_be_bytes().to_vec())));
    world.send(waiting);
    assert_eq!(world.in_flight(), MANY as usize);
    assert_eq!(pooled(&world, 400..400 + AT_ONCE_MAX as u64), 0);
}

#[test]
fn queueing_time_counts_against_the_deadline_of_a_read() {
    const ALLOWED: Duration = Duration::from_millis(100);
    let world = World::new();
    let scan = || match world.raw_scan() {
        Request::RawScan(mut scan) => {
            let allowed = ALLOWED.as_millis() as u64;
            scan.mut_context().set_max_execution_duration_ms(allowed);
            Request::RawScan(scan)
        }
        other => other,
    };
    let message = message((1..=50).map(|id| (id, scan())));
    world.requests.unbounded_send(Ok(message)).unwrap();
    while world.in_flight() == 0 {
        assert!(world.stepper.step());
    }
    // Only the clock advances.
    world.stepper.virtual_clock().advance(2 * ALLOWED);
    world.stepper.run_until_stalled();
    assert_eq!(world.received.ids(), (1..=50).collect::<Vec<_>>());
    let received = world.received.0.lock();
    let replies = received.messages.iter();
    let late = replies
        .flat_map(|(message, _)| message.get_responses())
        .filter(|reply| reply.get_RawScan().get_region_error().has_server_is_busy());
    assert_eq!(late.count(), 50);
}

#[test]
fn transit_time_counts_against_the_deadline() {
    const ALLOWED_MS: u64 = 100;
    let world = World::new();
    world.put(b"k", b"v");
    // An arbitrary time on the client's clock.
    let sent_at = |ms: u64, requests: Vec<Request>| {
        let mut message = message((ms..).zip(requests));
        message.set_client_send_time_ns((5_000_000 + ms) * 1_000_000);
        for request in message.mut_requests() {
            let cmd = request.cmd.as_mut().unwrap();
            let context = dispatch::request_context_mut(cmd).unwrap();
            context.set_max_execution_duration_ms(ALLOWED_MS);
        }
        world.requests.unbounded_send(Ok(message)).unwrap();
        world.stepper.run_until_stalled();
    };
    let rollback = |start_ts: u64| {
        let key = start_ts.to_be_bytes();
        let mut request = requests::pessimistic_rollback([key], start_ts, start_ts);
        request.set_context(world.region.context());
        Request::PessimisticRollback(request)
    };
    let requests = |start_ts: u64| {
        vec![
            world.lock(start_ts, start_ts.to_be_bytes().to_vec()),
            world.raw_get(b"k"),
            rollback(start_ts),
        ]
    };
    let reasons = || {
        let received = std::mem::take(&mut world.received.0.lock().messages);
        let mut replies: Vec<_> = received
            .into_iter()
            .flat_map(|(mut message, _)| {
                let ids = message.take_request_ids();
                ids.into_iter().zip(message.take_responses())
            })
            .collect();
        replies.sort_by_key(|(id, _)| *id);
        replies
            .into_iter()
            .map(|(_, reply)| {
                let error = match reply.cmd.unwrap() {
                    Response::PessimisticLock(mut reply) => reply.take_region_error(),
                    Response::RawGet(mut reply) => reply.take_region_error(),
                    Response::PessimisticRollback(mut reply) => reply.take_region_error(),
                    other => panic!("{other:?}"),
                };
                error.get_server_is_busy().get_reason().to_owned()
            })
            .collect::<Vec<_>>()
    };
    sent_at(0, requests(10));
    assert_eq!(reasons(), ["", "", ""]);
    // 60 ms: too long for a request that starts a transaction.
    world.stepper.advance(Duration::from_millis(70));
    sent_at(10, requests(20));
    let [lock, get, rollback] = reasons().try_into().unwrap();
    assert!(lock.contains("waited too long"), "{lock}");
    assert_eq!((get, rollback), (String::new(), String::new()));
    // More than the whole budget: too long for all but requests that finish a transaction.
    world.stepper.advance(Duration::from_millis(60));
    sent_at(20, requests(30));
    let [lock, get, rollback] = reasons().try_into().unwrap();
    assert_eq!(lock, get);
    assert!(lock.contains("deadline"), "{lock}");
    assert_eq!(rollback, "");
    // The queue has drained.
    world.stepper.advance(Duration::from_millis(40));
    sent_at(170, requests(40));
    assert_eq!(reasons(), ["", "", ""]);
}

#[test]
fn message_is_bounded_in_responses_and_bytes() {
    let world = World::new();
    world.put(b"k", &[b'v'; 4096]);
    world.send((1..=4000).map(|id| {
        let get = id % 2 == 0;
        (id, world.raw_get(if get { b"k" } else { b"absent" }))
    }));
    world.received.change(|received| received.reads = false);
    world.send((4001..=8000).map(|id| (id, world.raw_get(b"k"))));
    world.received.change(|received| received.reads = true);
    world.stepper.run_until_stalled();
    assert_eq!(world.received.ids(), (1..=8000).collect::<Vec<_>>());
    let received = world.received.0.lock();
    for (message, _) in &received.messages {
        assert!(message.get_responses().len() <= replies::MESSAGE_RESPONSES_MAX);
        assert!(message.compute_size() as usize <= replies::MESSAGE_BYTES_MAX + MESSAGE_FRAME);
    }
    // A message that is immediately followed by another has the buffer hint; the last one never
    // has.
    let hints: Vec<bool> = received
        .messages
        .iter()
        .map(|(_, flags)| flags.get_buffer_hint())
        .collect();
    assert!(hints.contains(&true));
    assert_eq!(hints.last(), Some(&false));
}

#[test]
fn oversized_response_fails_only_its_request() {
    let world = World::with_message_bytes_max(64 << 10);
    world.put(b"large", &vec![b'v'; 65 << 10]);
    world.put(b"small", b"v");
    world.send([
        (1, world.raw_get(b"large")),
        (2, world.raw_get(b"small")),
        (3, world.raw_scan()),
    ]);
    assert_eq!(world.received.ids(), [1, 2, 3]);
    let received = world.received.0.lock();
    let replies = received.messages.iter().flat_map(|(message, _)| {
        message
            .get_request_ids()
            .iter()
            .zip(message.get_responses())
    });
    for (id, response) in replies {
        match id {
            1 => {
                let error = response.get_RawGet().get_region_error();
                assert!(error.has_raft_entry_too_large(), "{error:?}");
            }
            2 => assert_eq!(response.get_RawGet().get_value(), b"v"),
            _ => {
                let error = response.get_RawScan().get_region_error();
                assert!(error.get_message().starts_with("max read size"));
            }
        }
    }
}

/// One get of a run may wait for its region while later ones complete.
#[test]
fn delayed_result_keeps_its_request_id() {
    let world = World::new();
    let service = &world.service;
    let mut run = runs::Run::default();
    for id in 1..=3 {
        let mut request = kvrpcpb::RawGetRequest::default();
        request.set_context(world.region.context());
        let now = service.clock.now();
        let slot = dispatch::Slot {
            id,
            kind: dispatch::Kind::Ordinary,
            request_bytes: 0,
            arrived: now,
            in_transit: Duration::ZERO,
            late: None,
            response_bytes_max: usize::MAX,
        };
        run.push(
            slot,
            service.begin(RAW_GET, &request, now, String::new()),
            (),
        );
    }
    let replies = Arc::new(ReplyQueue::new(service.connections.get("test")));
    let (_, mut behind) = run.take(
        &replies,
        &service.clock,
        raw::get_response,
        Response::RawGet,
    );
    let mut first = behind.set_aside().unwrap();
    behind.consume(Ok(Some(b"2".to_vec())));
    first.consume(Ok(Some(b"1".to_vec())));
    drop(first);
    behind.consume(Ok(Some(b"3".to_vec())));
    let mut reported = VecDeque::new();
    replies.take(&mut reported);
    let reported: Vec<_> = reported
        .into_iter()
        .map(|reply| match reply.response {
            Some(Response::RawGet(response)) => (reply.id, response.get_value().to_vec()),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(
        reported,
        [(2, b"2".to_vec()), (1, b"1".to_vec()), (3, b"3".to_vec())]
    );
}

#[test]
fn a_panic_ends_its_request_and_not_the_thread() {
    type Store = Storage<LocalEngine<MemEngine>, NoDetector, ApiV1>;
    type Reply = kvrpcpb::RawGetResponse;
    let world = World::new();
    let service = &world.service;
    let request = || {
        let mut request = kvrpcpb::RawGetRequest::default();
        request.set_context(world.region.context());
        request
    };
    let call = service.begin(RAW_GET, &request(), service.clock.now(), String::new());
    let at_once = service.start(
        &call,
        None,
        request(),
        |_: &Store, _, _| -> std::future::Ready<Reply> { panic!("on purpose") },
    );
    let later = service.start(&call, None, request(), |_: &Store, _, _| {
        poll_fn(|_| -> Poll<Reply> { panic!("on purpose") })
    });
    for reply in [at_once.now_or_never(), later.now_or_never()] {
        let reply = reply.unwrap();
        assert!(reply.get_region_error().has_undetermined_result());
    }
}

#[test]
fn health_comes_with_the_first_message_and_then_each_second() {
    let world = World::new();
    for (id, pause) in [(1, 400), (2, 400), (3, 400), (4, 400)] {
        world.send([(id, world.raw_get(b"k"))]);
        world.stepper.advance(Duration::from_millis(pause));
    }
    let received = world.received.0.lock();
    let reported: Vec<(u64, i32, u64)> = received
        .messages
        .iter()
        .map(|(message, _)| {
            let feedback = message.get_health_feedback();
            (
                feedback.get_feedback_seq_no(),
                feedback.get_slow_score(),
                feedback.get_store_id(),
            )
        })
        .collect();
    assert_eq!(
        reported,
        [(1, 1, STORE), (0, 0, 0), (0, 0, 0), (2, 1, STORE)]
    );
}

#[test]
fn health_request_attaches_feedback_to_the_message() {
    let world = World::new();
    let ask = || Request::GetHealthFeedback(kvrpcpb::GetHealthFeedbackRequest::default());
    for id in 1..=3 {
        world.send([(id, ask())]);
    }
    let received = world.received.0.lock();
    let reported = received
        .messages
        .iter()
        .map(|(message, _)| message.get_health_feedback().get_feedback_seq_no());
    let reported: Vec<u64> = reported.collect();
    assert!(
        reported.len() == 3 && reported[0] > 0 && reported.is_sorted(),
        "{reported:?}"
    );
}

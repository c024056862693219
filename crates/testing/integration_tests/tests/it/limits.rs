//! Resource usage of a server, when idle and under very large requests. The limits hold for debug
//! builds too.

use futures::TryStreamExt as _;
use grpcio::RpcStatusCode;
use kvproto::kvrpcpb::{BatchGetRequest, RawBatchGetRequest, RawGetRequest};
use kvproto::tikvpb::TikvClient;
use protobuf::Message;
use test_cluster::{TikvServer, allocated_bytes, anonymous_bytes};

use crate::clients;
use crate::servers::start_one_region;
use crate::wire::{Rpc, Wire, channel};

/// Without the code, which is 65 MiB in a debug build. The benchmark `idle-server` checks the total
/// of a release build.
const RESIDENT: u64 = 24 << 20;
const DISK: u64 = 20 << 20;

#[tokio::test]
async fn an_idle_server_is_small() {
    let mut server = TikvServer::builder().one_region().start().await.unwrap();
    // The least that a client does.
    clients::raw(&server)
        .await
        .put("k".to_owned(), "v".to_owned())
        .await
        .unwrap();
    let resident = anonymous_bytes(server.pid()).unwrap();
    let disk = allocated_bytes(&server.data_dir()).unwrap();
    assert!(resident < RESIDENT, "{} MiB are resident", resident >> 20);
    assert!(disk < DISK, "{} MiB are on disk", disk >> 20);
    println!(
        "{} MiB resident, {} KiB on disk",
        resident >> 20,
        disk >> 10
    );
    server.stop().await.unwrap();

    // Neither grows with restarts.
    for _ in 0..3 {
        server.restart().await.unwrap();
        server.kill().unwrap();
    }
    server.restart().await.unwrap();
    let disk = allocated_bytes(&server.data_dir()).unwrap();
    assert!(disk < DISK, "{} MiB are on disk after restarts", disk >> 20);
    assert!(anonymous_bytes(server.pid()).unwrap() < RESIDENT);
    server.stop().await.unwrap();
}

/// The harness gives up on a start before any interval has passed. The benchmark `idle-server`
/// measures how long a start takes.
#[tokio::test]
async fn start_waits_for_no_raft_tick_and_no_heartbeat_interval() {
    let config = "[raftstore]\nraft-base-tick-interval = '1m'\n\
        pd-heartbeat-tick-interval = '10m'\npd-store-heartbeat-tick-interval = '10m'";
    let mut server = start_one_region(config).await;
    let wire = Wire::connect(&server).await;
    wire.serve(RawGetRequest::sample()).await;
    server.stop().await.unwrap();
}

/// Maximum memory growth, whatever one connection requests.
const GROWTH: u64 = 64 << 20;
pub(crate) const MILLION: usize = 1_000_000;

/// A server and its memory usage before the large requests.
pub(crate) struct Measured {
    pub(crate) server: TikvServer,
    pub(crate) wire: Wire,
    before: u64,
}

impl Measured {
    pub(crate) async fn start() -> Measured {
        Measured::start_with("").await
    }

    pub(crate) async fn start_with(config: &str) -> Measured {
        let server = start_one_region(config).await;
        let wire = Wire::connect(&server).await;
        // The first request of all builds what the others use.
        wire.serve(RawGetRequest::sample()).await;
        let before = server.resident_bytes().unwrap();
        Measured {
            server,
            wire,
            before,
        }
    }

    pub(crate) fn check(&self, what: &str) {
        let peak = self.server.peak_resident_bytes().unwrap();
        let growth = peak.saturating_sub(self.before);
        println!("{what}: {} MiB of growth", growth >> 20);
        assert!(growth <= GROWTH, "{what}: {} MiB of growth", growth >> 20);
    }

    pub(crate) async fn end(mut self) {
        self.wire.serve(RawGetRequest::sample()).await;
        self.server.stop().await.unwrap();
    }
}

pub(crate) fn keys(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|n| format!("{n:07}").into_bytes()).collect()
}

#[tokio::test]
async fn a_million_keys_take_bounded_memory() {
    let measured = Measured::start().await;
    let mut transactional = BatchGetRequest::default();
    transactional.set_context(measured.wire.ctx());
    transactional.set_keys(keys(MILLION).into());
    transactional.set_version(1);
    let mut raw = RawBatchGetRequest::default();
    raw.set_context(measured.wire.ctx());
    raw.set_keys(keys(MILLION).into());
    for (path, bytes) in [
        ("/tikvpb.Tikv/KvBatchGet", transactional.write_to_bytes()),
        ("/tikvpb.Tikv/RawBatchGet", raw.write_to_bytes()),
    ] {
        // The request may be served or rejected.
        let _ = measured.wire.send_bytes(path, bytes.unwrap()).await;
        measured.check(path);
    }
    // A tenth of it is served.
    raw.set_keys(keys(MILLION / 10).into());
    measured.wire.serve(raw).await;
    measured.check("a hundred thousand keys");
    measured.end().await;
}

#[tokio::test]
async fn messages_of_many_parts_take_bounded_memory() {
    for (path, part) in [
        // Empty mutations, keys, pairs and batched requests, and unknown fields.
        ("/tikvpb.Tikv/KvPrewrite", &[0x12, 0x00][..]),
        ("/tikvpb.Tikv/KvCommit", &[0x1a, 0x00]),
        ("/tikvpb.Tikv/RawBatchPut", &[0x12, 0x00]),
        ("/tikvpb.Tikv/RawBatchPut", &[0xfa, 0x3f, 0x00]),
        ("/tikvpb.Tikv/RawGet", &[0xf8, 0x3f, 0x00]),
        ("/tikvpb.Tikv/RawGet", &[0xf3, 0x3f]),
    ] {
        // Use a new server for each, so that memory left by one does not count for the next.
        let measured = Measured::start().await;
        let bomb = part.repeat((15 << 20) / part.len());
        let rejected = measured.wire.send_bytes(path, bomb).await;
        assert!(rejected.is_err(), "{path} took {part:02x?}");
        measured.check(path);
        measured.end().await;
    }
}

#[tokio::test]
async fn ten_thousand_streams_take_bounded_memory() {
    const STREAMS: usize = 10_000;
    let measured = Measured::start().await;
    let client = TikvClient::new(channel(&measured.server.client_address().to_string()));
    // All are opened before the first is closed; the server lets some of them in at a time.
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        streams.push(client.batch_commands().unwrap());
    }
    let ended = streams
        .into_iter()
        .map(|(mut requests, responses)| async move {
            // Half of the stream is closed; the server closes the other half.
            test_support::streams::close(&mut requests).await.unwrap();
            responses.try_collect::<Vec<_>>().await
        });
    for responses in futures::future::join_all(ended).await {
        assert!(responses.unwrap().is_empty());
    }
    measured.check("ten thousand streams");
    measured.end().await;
}

#[tokio::test]
async fn memory_of_a_long_message_is_released() {
    const MESSAGE: usize = 200 << 20;
    const LEFT: u64 = 32 << 20;
    let measured = Measured::start().await;
    let sent = measured
        .wire
        .send_bytes("/tikvpb.Tikv/RawPut", vec![0; MESSAGE]);
    let served = async {
        let neighbour = Wire::connect(&measured.server).await;
        neighbour.serve(RawGetRequest::sample()).await;
    };
    let (rejected, ()) = tokio::join!(sent, served);
    let code = rejected.unwrap_err().code();
    assert_eq!(code, RpcStatusCode::INTERNAL);
    let allowed = measured.before + LEFT;
    measured.server.until_resident_below(allowed).await.unwrap();
    measured.end().await;
}

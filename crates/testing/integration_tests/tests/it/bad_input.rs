//! Malformed requests to every implemented RPC. Each gets an error that names the problem and
//! changes nothing, and the server keeps serving other clients.

use std::collections::BTreeSet;

use grpcio::RpcStatusCode;
use kvproto::errorpb;
use kvproto::kvrpcpb::{
    BatchGetRequest, BatchRollbackRequest, BufferBatchGetRequest, CheckTxnStatusRequest,
    CleanupRequest, CommitRequest, DeleteRangeRequest, FlashbackToVersionRequest, FlushRequest,
    GetRequest, MvccGetByKeyRequest, MvccGetByStartTsRequest, PrepareFlashbackToVersionRequest,
    PrewriteRequest, RawBatchDeleteRequest, RawBatchGetRequest, RawBatchPutRequest,
    RawBatchScanRequest, RawCASRequest, RawChecksumRequest, RawDeleteRangeRequest,
    RawDeleteRequest, RawGetRequest, RawPutRequest, RawScanRequest, ResolveLockRequest,
    ScanLockRequest, ScanRequest, TxnHeartBeatRequest,
};
use test_cluster::TikvServer;
use test_tools::requests::{pair, put, range};
use tokio::net::TcpStream;

use crate::clients::{self, read, write};
use crate::servers::start_one_region;
use crate::wire::{LIVE, Outcome, Rpc, Wire};

/// RPCs that address the store instead of a region.
const OF_THE_STORE: [&str; 4] = [
    "UnsafeDestroyRange",
    "GetHealthFeedback",
    "GetLockWaitInfo",
    "BroadcastTxnStatus",
];

/// Repeats a block for several request types, which have the same setters but share no trait.
macro_rules! for_each_request {
    ($alias:ident in [$($request:ty),+ $(,)?] $body:block) => {$({
        type $alias = $request;
        $body
    })+};
}

/// A server that other clients use, before and after.
struct Scene {
    server: TikvServer,
    wire: Wire,
}

impl Scene {
    async fn new() -> Scene {
        Scene::with_config("").await
    }

    async fn with_config(config: &str) -> Scene {
        let server = start_one_region(config).await;
        let wire = Wire::connect(&server).await;
        let raw = clients::raw(&server).await;
        raw.put("raw-untouched".to_owned(), "1".to_owned())
            .await
            .unwrap();
        write(
            &clients::transactional(&server).await,
            &[("txn-untouched", "1")],
        )
        .await;
        Scene { server, wire }
    }

    /// Checks that other clients are served, have lost no data and meet no locks.
    async fn end(mut self) {
        let raw = clients::raw(&self.server).await;
        let value = raw.get("raw-untouched".to_owned()).await.unwrap();
        assert_eq!(value, Some(b"1".to_vec()));
        raw.put("after".to_owned(), "2".to_owned()).await.unwrap();
        let client = clients::transactional(&self.server).await;
        assert_eq!(read(&client, "txn-untouched").await.as_deref(), Some("1"));
        write(&client, &[("after", "2")]).await;
        assert!(clients::locked_keys(&client).await.is_empty());
        self.server.stop().await.unwrap();
    }

    /// Sends a sample that `change` has made invalid. The error must contain `word`.
    async fn reject<R: Rpc>(&self, word: &str, change: impl FnOnce(&mut R)) {
        let outcome = self.wire.try_with::<R>(change).await;
        let said = match &outcome {
            Outcome::Rejected(errors) => errors.join("; "),
            Outcome::Region(error) => format!("{error:?}"),
            Outcome::Status(status) if status.code() == RpcStatusCode::INVALID_ARGUMENT => {
                status.message().to_owned()
            }
            Outcome::Done(_) | Outcome::Status(_) => {
                panic!(
                    "{} should be rejected because of {word:?}: {outcome:?}",
                    R::PATH
                )
            }
        };
        let mentions_word = said.to_lowercase().contains(&word.to_lowercase());
        assert!(
            mentions_word,
            "{} should report {word:?}, got {said}",
            R::PATH
        );
    }

    /// Sends a sample that `change` has made unusual but still valid.
    async fn serve<R: Rpc>(&self, change: impl FnOnce(&mut R)) -> String {
        match self.wire.try_with::<R>(change).await {
            Outcome::Done(response) => response,
            outcome => panic!("{} should be served: {outcome:?}", R::PATH),
        }
    }
}

#[tokio::test]
async fn wrong_cluster_id_is_rejected() {
    let scene = Scene::new().await;
    for rpc in LIVE {
        let mut ctx = scene.wire.ctx();
        ctx.set_cluster_id(ctx.get_cluster_id() ^ 1);
        let outcome = rpc.send(&scene.wire, ctx).await;
        let Outcome::Status(status) = &outcome else {
            panic!("{}: {outcome:?}", rpc.name)
        };
        assert_eq!(
            status.code(),
            RpcStatusCode::INVALID_ARGUMENT,
            "{}: {status}",
            rpc.name
        );
    }
    scene.end().await;
}

#[tokio::test]
async fn wrong_region_context_is_rejected() {
    let scene = Scene::new().await;
    let right = scene.wire.ctx();
    for rpc in LIVE.iter().filter(|rpc| !OF_THE_STORE.contains(&rpc.name)) {
        let region_error = async |spoil: fn(&mut kvproto::kvrpcpb::Context)| -> errorpb::Error {
            let mut ctx = right.clone();
            spoil(&mut ctx);
            match rpc.send(&scene.wire, ctx).await {
                Outcome::Region(error) => *error,
                other => panic!("{}: {other:?}", rpc.name),
            }
        };
        let error = region_error(|ctx| ctx.mut_peer().set_store_id(77)).await;
        let stores = error.get_store_not_match();
        assert_eq!(stores.get_request_store_id(), 77, "{}: {error:?}", rpc.name);
        assert_eq!(
            stores.get_actual_store_id(),
            right.get_peer().get_store_id()
        );

        let error = region_error(|ctx| ctx.mut_peer().set_id(77)).await;
        assert_eq!(
            error.get_mismatch_peer_id().get_request_peer_id(),
            77,
            "{}",
            rpc.name
        );
        assert_eq!(
            error.get_mismatch_peer_id().get_store_peer_id(),
            right.get_peer().get_id()
        );

        let error = region_error(|ctx| ctx.set_region_id(77)).await;
        assert_eq!(
            error.get_region_not_found().get_region_id(),
            77,
            "{}",
            rpc.name
        );

        let error = region_error(|ctx| ctx.mut_region_epoch().set_version(77)).await;
        let regions = error.get_epoch_not_match().get_current_regions();
        assert_eq!(regions.len(), 1, "{}: {error:?}", rpc.name);
        assert_eq!(regions[0].get_id(), right.get_region_id());
        assert_eq!(regions[0].get_region_epoch(), right.get_region_epoch());
        assert!(!regions[0].get_peers().is_empty());

        // An empty request context.
        let error = region_error(|ctx| *ctx = Default::default()).await;
        assert!(error.has_store_not_match(), "{}: {error:?}", rpc.name);
        assert!(!error.get_message().is_empty());
    }
    scene.end().await;
}

#[tokio::test]
async fn wrong_term_is_rejected() {
    let scene = Scene::new().await;
    let mut ctx = scene.wire.ctx();
    ctx.set_term(1);
    let mut request = GetRequest::sample();
    *request.context_mut() = ctx;
    match scene.wire.ask(&request).await {
        Outcome::Region(error) => assert!(error.has_stale_command(), "{error:?}"),
        other => panic!("{other:?}"),
    }
    scene.end().await;
}

#[tokio::test]
async fn unknown_column_families() {
    let scene = Scene::new().await;
    const CF: &str = "no-such-cf";
    for_each_request!(R in [
        RawGetRequest, RawBatchGetRequest, RawPutRequest, RawBatchPutRequest, RawDeleteRequest,
        RawBatchDeleteRequest, RawScanRequest, RawDeleteRangeRequest, RawBatchScanRequest,
        RawCASRequest,
    ] {
        scene.reject::<R>(CF, |r| r.set_cf(CF.into())).await;
    });

    // Clients may not access the store's internal column family.
    for_each_request!(R in [RawPutRequest, RawDeleteRangeRequest] {
        scene.reject::<R>("raft", |r| r.set_cf("raft".into())).await;
    });
    scene.end().await;
}

#[tokio::test]
async fn empty_keys_are_keys() {
    let scene = Scene::new().await;
    let none = Vec::new;
    let one = || vec![b"k".to_vec(), Vec::new()].into();

    for_each_request!(R in [GetRequest, MvccGetByKeyRequest, RawPutRequest, RawGetRequest] {
        scene.serve::<R>(|r| r.set_key(none())).await;
    });
    for_each_request!(R in [
        BatchGetRequest, BufferBatchGetRequest, BatchRollbackRequest, RawBatchGetRequest,
    ] {
        scene.serve::<R>(|r| r.set_keys(one())).await;
    });
    scene
        .serve::<RawBatchPutRequest>(|r| r.mut_pairs().push(pair(b"", b"v")))
        .await;
    scene.serve::<RawCASRequest>(|r| r.set_key(none())).await;

    // The deletions come last, so that the raw reads above find the empty key.
    scene
        .serve::<RawBatchDeleteRequest>(|r| r.set_keys(one()))
        .await;
    scene.serve::<RawDeleteRequest>(|r| r.set_key(none())).await;

    scene.end().await;
}

#[tokio::test]
async fn keys_that_are_too_long_are_not_written() {
    let scene = Scene::new().await;
    const SIZE: &str = "size";
    let long = || vec![b'k'; 1 << 20];
    let list = || vec![b"k".to_vec(), long()].into();

    // A read of such a key finds nothing.
    for_each_request!(R in [GetRequest, MvccGetByKeyRequest, RawGetRequest] {
        scene.serve::<R>(|r| r.set_key(long())).await;
    });
    for_each_request!(R in [BatchGetRequest, BufferBatchGetRequest, RawBatchGetRequest] {
        scene.serve::<R>(|r| r.set_keys(list())).await;
    });
    for_each_request!(R in [ScanRequest, RawScanRequest] {
        scene.serve::<R>(|r| r.set_start_key(long())).await;
    });
    scene.serve::<ScanRequest>(|r| r.set_end_key(long())).await;
    for_each_request!(R in [RawBatchScanRequest, RawChecksumRequest] {
        scene.serve::<R>(|r| r.mut_ranges().push(range(long(), b"l"))).await;
    });

    for_each_request!(R in [CleanupRequest, RawPutRequest, RawDeleteRequest, RawCASRequest] {
        scene.reject::<R>(SIZE, |r| r.set_key(long())).await;
    });
    for_each_request!(R in [
        CommitRequest, BatchRollbackRequest, ResolveLockRequest, RawBatchDeleteRequest,
    ] {
        scene.reject::<R>(SIZE, |r| r.set_keys(list())).await;
    });
    for_each_request!(R in [PrewriteRequest, FlushRequest] {
        scene.reject::<R>(SIZE, |r| r.mut_mutations().push(put(long(), b"v"))).await;
    });
    for_each_request!(R in [PrewriteRequest, TxnHeartBeatRequest] {
        scene.reject::<R>(SIZE, |r| r.set_primary_lock(long())).await;
    });
    for_each_request!(R in [FlushRequest, CheckTxnStatusRequest] {
        scene.reject::<R>(SIZE, |r| r.set_primary_key(long())).await;
    });
    for_each_request!(R in [ScanLockRequest, RawDeleteRangeRequest] {
        scene.reject::<R>(SIZE, |r| r.set_start_key(long())).await;
    });
    scene
        .reject::<DeleteRangeRequest>(SIZE, |r| r.set_end_key([b"x", &*long()].concat()))
        .await;
    scene
        .reject::<RawBatchPutRequest>(SIZE, |r| r.mut_pairs().push(pair(long(), b"v")))
        .await;

    // The limit itself, 8 KiB: plain for raw access, encoded for transactions.
    let longest = || vec![b'k'; 8 << 10];
    scene.serve::<RawPutRequest>(|r| r.set_key(longest())).await;
    scene
        .reject::<RawPutRequest>(SIZE, |r| r.set_key([&*longest(), b"k"].concat()))
        .await;
    scene.serve::<GetRequest>(|r| r.set_key(longest())).await;
    scene.end().await;
}

#[tokio::test]
async fn values_that_are_too_large() {
    let scene = Scene::new().await;
    const TOO_LARGE: &str = "raft entry is too large";
    let large = || vec![0; 9 << 20];
    for_each_request!(R in [RawPutRequest, RawCASRequest] {
        scene.reject::<R>(TOO_LARGE, |r| r.set_value(large())).await;
    });
    scene
        .reject::<RawBatchPutRequest>(TOO_LARGE, |r| r.mut_pairs().push(pair(b"k", large())))
        .await;
    scene
        .reject::<PrewriteRequest>(TOO_LARGE, |r| r.mut_mutations()[0].set_value(large()))
        .await;
    // Each is small enough, together they are not.
    let many = |r: &mut RawBatchPutRequest| {
        for n in 0..9 {
            r.mut_pairs().push(pair(format!("k{n}"), vec![0; 1 << 20]));
        }
    };
    scene.reject::<RawBatchPutRequest>(TOO_LARGE, many).await;
    scene.end().await;
}

#[tokio::test]
async fn ranges_that_end_before_they_start() {
    let scene = Scene::new().await;
    const RANGE: &str = "range";
    let (from, to) = (|| b"z".to_vec(), || b"a".to_vec());
    for_each_request!(R in [
        ScanLockRequest, DeleteRangeRequest, RawDeleteRangeRequest,
        PrepareFlashbackToVersionRequest, FlashbackToVersionRequest,
    ] {
        scene.reject::<R>(RANGE, |r| {
            r.set_start_key(from());
            r.set_end_key(to());
        }).await;
    });

    // A read finds nothing in them, in either direction.
    for_each_request!(R in [ScanRequest, RawScanRequest] {
        for reverse in [false, true] {
            let response = scene.serve::<R>(|r| {
                r.set_reverse(reverse);
                r.set_start_key(if reverse { to() } else { from() });
                r.set_end_key(if reverse { from() } else { to() });
            }).await;
            assert!(!response.contains("untouched"), "{response}");
        }
    });
    scene
        .serve::<RawChecksumRequest>(|r| r.mut_ranges().push(range(b"z", b"a")))
        .await;
    scene
        .reject::<RawBatchScanRequest>(RANGE, |r| r.mut_ranges().push(range(b"z", b"a")))
        .await;
    scene.end().await;
}

#[tokio::test]
async fn timestamps_that_pd_never_allocated() {
    let scene = Scene::new().await;
    const TS: &str = "timestamp";
    for absurd in [0, u64::MAX] {
        for_each_request!(R in [
            PrewriteRequest, CommitRequest, CleanupRequest, BatchRollbackRequest,
            TxnHeartBeatRequest,
        ] {
            scene.reject::<R>(TS, |r| r.set_start_version(absurd)).await;
        });
        for_each_request!(R in [
            FlushRequest, PrepareFlashbackToVersionRequest, FlashbackToVersionRequest,
        ] {
            scene.reject::<R>(TS, |r| r.set_start_ts(absurd)).await;
        });
        scene
            .serve::<BufferBatchGetRequest>(|r| r.set_version(absurd))
            .await;
        scene
            .reject::<CommitRequest>(TS, |r| r.set_commit_version(absurd))
            .await;
        scene
            .reject::<CheckTxnStatusRequest>(TS, |r| r.set_lock_ts(absurd))
            .await;
        scene
            .reject::<ResolveLockRequest>(TS, |r| {
                r.set_start_version(absurd);
                r.mut_keys().push(b"any".to_vec());
            })
            .await;
        scene
            .serve::<MvccGetByStartTsRequest>(|r| r.set_start_ts(absurd))
            .await;
        scene
            .reject::<PrepareFlashbackToVersionRequest>(TS, |r| r.set_version(absurd))
            .await;
    }
    scene
        .reject::<FlashbackToVersionRequest>(TS, |r| r.set_commit_ts(u64::MAX))
        .await;
    scene
        .reject::<FlashbackToVersionRequest>("tso", |r| r.set_commit_ts(1))
        .await;
    scene
        .reject::<ResolveLockRequest>(TS, |r| r.set_commit_version(u64::MAX))
        .await;
    scene
        .reject::<ResolveLockRequest>(TS, |r| r.set_start_version(u64::MAX))
        .await;
    // A request without keys and with `start_ts` 0 lists its transactions, and here that list is
    // empty.
    scene
        .serve::<ResolveLockRequest>(|r| r.set_start_version(0))
        .await;
    // Before the first timestamp there is nothing.
    scene.serve::<GetRequest>(|r| r.set_version(0)).await;
    scene.serve::<BatchGetRequest>(|r| r.set_version(0)).await;
    scene.serve::<ScanRequest>(|r| r.set_version(0)).await;

    // The greatest version of a read means the latest state, as every client knows.
    let latest = |r: &mut GetRequest| {
        r.set_key(b"txn-untouched".to_vec());
        r.set_version(u64::MAX);
    };
    let response = scene.serve::<GetRequest>(latest).await;
    assert!(!response.contains("not_found: true"), "{response}");
    scene
        .serve::<ScanRequest>(|r| r.set_version(u64::MAX))
        .await;
    scene.end().await;
}

#[tokio::test]
async fn bytes_that_are_no_protobuf() {
    let scene = Scene::new().await;
    // A group in a group in a group, none of which ends.
    let deep = [0xfb, 0x01].repeat(50_000);
    let absurd: [(&str, Vec<u8>); 5] = [
        ("no tag", vec![0xff; 64]),
        // The request context claims 2 GB and ends immediately.
        ("claim", vec![0x0a, 0xff, 0xff, 0xff, 0xff, 0x07]),
        ("an end without a group", vec![0x0c]),
        ("truncated", vec![0x0a]),
        ("deep", deep),
    ];
    for rpc in LIVE {
        for (what, bytes) in &absurd {
            let error = match scene.wire.send_bytes(rpc.path, bytes.clone()).await {
                Err(error) => error,
                Ok(response) => panic!("{}, {what}: responded with {response:?}", rpc.name),
            };
            let code = error.code();
            let fitting = [RpcStatusCode::INTERNAL, RpcStatusCode::INVALID_ARGUMENT];
            assert!(fitting.contains(&code), "{}, {what}: {error}", rpc.name);
        }
    }

    if test_tools::tier::is_full() {
        let resident = scene.server.resident_bytes().unwrap();
        assert!(resident < 200 << 20, "{} MiB are resident", resident >> 20);
    }
    scene.end().await;
}

#[tokio::test]
async fn a_long_message_that_says_nothing() {
    // On a busy machine, a copy of the message can delay the reply to a keepalive ping.
    let scene = Scene::with_config("[server]\ngrpc-keepalive-timeout = '2m'").await;

    let error = scene
        .wire
        .send_bytes("/tikvpb.Tikv/RawPut", vec![0; 300 << 20])
        .await
        .unwrap_err();
    assert_eq!(error.code(), RpcStatusCode::INTERNAL, "{error}");
    scene.end().await;
}

#[tokio::test]
async fn bytes_that_are_no_grpc() {
    let scene = Scene::new().await;
    let addresses = BTreeSet::from([
        scene.server.client_address(),
        scene.server.pd_address(),
        scene.server.status_address(),
    ]);
    assert_eq!(addresses.len(), 3);
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let garbage: [Vec<u8>; 4] = [
        b"GET / HTTP/1.0\r\n\r\n".to_vec(),
        vec![0; 4096],
        [&preface[..], &[0xff; 4096]].concat(),
        // Settings, then headers of a length that never comes.
        [
            &preface[..],
            &[0, 0, 0, 4, 0, 0, 0, 0, 0],
            &[0xff, 0xff, 0xff, 1, 0, 0, 0, 0, 1],
        ]
        .concat(),
    ];
    for address in addresses {
        for bytes in &garbage {
            let stream = TcpStream::connect(address).await.unwrap();
            stream.writable().await.unwrap();
            // It may hang up at any moment.
            let _ = stream.try_write(bytes);
        }
    }
    scene.end().await;
}

#[tokio::test]
async fn requests_that_contradict_themselves() {
    let scene = Scene::new().await;
    // More times to live than pairs.
    scene
        .reject::<RawBatchPutRequest>("ttl", |r| r.set_ttls(vec![1, 2, 3]))
        .await;
    scene.reject::<RawPutRequest>("ttl", |r| r.set_ttl(5)).await;
    // A commit before its start.
    let backwards = |r: &mut CommitRequest| r.set_commit_version(r.get_start_version() - 1);
    scene.reject::<CommitRequest>("", backwards).await;
    // An API version other than the store's.
    let version = kvproto::kvrpcpb::APIVersion::V2;
    for_each_request!(R in [
        GetRequest, PrewriteRequest, RawGetRequest, RawPutRequest, RawScanRequest,
    ] {
        scene.reject::<R>("api", |r| r.context_mut().set_api_version(version)).await;
    });

    // An empty request is not an error.
    for_each_request!(R in [RawBatchGetRequest, BatchGetRequest] {
        scene.serve::<R>(|r| r.clear_keys()).await;
    });
    scene.serve::<RawBatchPutRequest>(|r| r.clear_pairs()).await;
    for_each_request!(R in [RawScanRequest, ScanRequest] {
        scene.serve::<R>(|r| r.set_limit(0)).await;
    });

    // A huge limit returns what exists and allocates no more than that.
    for_each_request!(R in [RawScanRequest, ScanRequest, ScanLockRequest] {
        scene.serve::<R>(|r| r.set_limit(u32::MAX)).await;
    });
    scene.end().await;
}

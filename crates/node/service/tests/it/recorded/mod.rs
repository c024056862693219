//! Replays histories of random requests that were recorded against TiKV. Each response must match
//! TiKV's, except for what [`normalize`] removes and [`known_differences`] lists.
//!
//! Each file in `testdata/recorded` is one history, for the API version that its name starts with.
//! Each line has the RPC name, the request and the response, both as hex-encoded protobuf. Only the
//! first difference is reported, since later ones may be its consequence.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};

use api_version::ApiV1Ttl;
use flate2::read::GzDecoder;
use kvproto::kvrpcpb::{self, Context};
use protobuf::Message;

use self::known_differences::Then;
use crate::fixture::Fixture;

mod known_differences;
mod normalize;
mod tree;

/// A request and TiKV's response.
struct Recorded {
    rpc: String,
    request: Vec<u8>,
    reply: Vec<u8>,
}

fn read(path: &Path) -> impl Iterator<Item = Recorded> + use<> {
    let lines = BufReader::new(GzDecoder::new(File::open(path).unwrap())).lines();
    lines.map(|line| {
        let line = line.unwrap();
        let mut words = line.split(' ');
        let mut word = || words.next().unwrap();
        Recorded {
            rpc: word().to_owned(),
            request: hex::decode(word()).unwrap(),
            reply: hex::decode(word()).unwrap(),
        }
    })
}

/// Maps each RPC name to its request and response types.
macro_rules! messages {
    ($($rpc:ident: $request:ident -> $reply:ident,)*) => {
        /// Decodes a request or a response of `rpc`.
        fn parse(rpc: &str, part: Part, bytes: &[u8]) -> tree::Tree {
            match (rpc, part) {
                $(
                    (stringify!($rpc), Part::Request) => {
                        tree::of(&kvrpcpb::$request::parse_from_bytes(bytes).unwrap())
                    }
                    (stringify!($rpc), Part::Reply) => {
                        tree::of(&kvrpcpb::$reply::parse_from_bytes(bytes).unwrap())
                    }
                )*
                _ => panic!("{rpc}: not known here"),
            }
        }

        /// Readdresses a request of `rpc` to the region of `to`.
        fn address(rpc: &str, bytes: &[u8], to: &Context) -> Vec<u8> {
            match rpc {
                $(
                    stringify!($rpc) => {
                        let mut request = kvrpcpb::$request::parse_from_bytes(bytes).unwrap();
                        let context = request.mut_context();
                        context.set_region_id(to.get_region_id());
                        context.set_region_epoch(to.get_region_epoch().clone());
                        context.set_peer(to.get_peer().clone());
                        request.write_to_bytes().unwrap()
                    }
                )*
                _ => panic!("{rpc}: not known here"),
            }
        }
    };
}

#[derive(Clone, Copy)]
enum Part {
    Request,
    Reply,
}

messages! {
    KvGet: GetRequest -> GetResponse,
    KvScan: ScanRequest -> ScanResponse,
    KvBatchGet: BatchGetRequest -> BatchGetResponse,
    KvBufferBatchGet: BufferBatchGetRequest -> BufferBatchGetResponse,
    KvPrewrite: PrewriteRequest -> PrewriteResponse,
    KvFlush: FlushRequest -> FlushResponse,
    KvPessimisticLock: PessimisticLockRequest -> PessimisticLockResponse,
    KVPessimisticRollback: PessimisticRollbackRequest -> PessimisticRollbackResponse,
    KvTxnHeartBeat: TxnHeartBeatRequest -> TxnHeartBeatResponse,
    KvCheckTxnStatus: CheckTxnStatusRequest -> CheckTxnStatusResponse,
    KvCheckSecondaryLocks: CheckSecondaryLocksRequest -> CheckSecondaryLocksResponse,
    KvCommit: CommitRequest -> CommitResponse,
    KvCleanup: CleanupRequest -> CleanupResponse,
    KvBatchRollback: BatchRollbackRequest -> BatchRollbackResponse,
    KvScanLock: ScanLockRequest -> ScanLockResponse,
    KvResolveLock: ResolveLockRequest -> ResolveLockResponse,
    MvccGetByKey: MvccGetByKeyRequest -> MvccGetByKeyResponse,
    RawGet: RawGetRequest -> RawGetResponse,
    RawBatchGet: RawBatchGetRequest -> RawBatchGetResponse,
    RawGetKeyTTL: RawGetKeyTTLRequest -> RawGetKeyTTLResponse,
    RawPut: RawPutRequest -> RawPutResponse,
    RawBatchPut: RawBatchPutRequest -> RawBatchPutResponse,
    RawDelete: RawDeleteRequest -> RawDeleteResponse,
    RawBatchDelete: RawBatchDeleteRequest -> RawBatchDeleteResponse,
    RawDeleteRange: RawDeleteRangeRequest -> RawDeleteRangeResponse,
    RawScan: RawScanRequest -> RawScanResponse,
    RawBatchScan: RawBatchScanRequest -> RawBatchScanResponse,
    RawCompareAndSwap: RawCASRequest -> RawCASResponse,
    RawChecksum: RawChecksumRequest -> RawChecksumResponse,
}

/// Returns the first unintended difference in a history.
fn first_difference(path: &Path) -> Option<String> {
    let name = path.file_name().unwrap().to_str().unwrap();
    let fixture = match name.starts_with("v1ttl-") {
        true => Fixture::in_format::<ApiV1Ttl>(),
        false => Fixture::new(),
    };
    let region = fixture.context();
    for (at, recorded) in read(path).enumerate() {
        let Recorded {
            rpc,
            request,
            reply,
        } = recorded;
        let sent = address(&rpc, &request, &region);
        let completed = fixture.call_bytes(&rpc, &sent).unwrap();
        let request = parse(&rpc, Part::Request, &request);
        let stripped = |bytes| {
            let mut reply = parse(&rpc, Part::Reply, bytes);
            normalize::strip(&rpc, &request, &mut reply);
            reply
        };
        let (ours, theirs) = (stripped(&completed), stripped(&reply));
        if ours == theirs {
            continue;
        }
        match known_differences::allows(&rpc, &request, &ours, &theirs) {
            Some(Then::GoOn) => {}
            Some(Then::End) => break,
            None => {
                let show = |tree| serde_json::to_string(tree).unwrap();
                return Some(format!(
                    "{name}, line {}: {rpc} {}\n  ours     {}\n  TiKV     {}",
                    at + 1,
                    show(&request),
                    show(&ours),
                    show(&theirs)
                ));
            }
        }
    }
    None
}

#[test]
fn recorded_histories_get_the_same_responses_as_from_tikv() {
    let here = || Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/recorded");
    let dir = std::env::var_os("RECORDED").map_or_else(here, PathBuf::from);
    let mut paths: Vec<PathBuf> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.sort();
    assert!(!paths.is_empty());
    let differ: Vec<_> = paths
        .iter()
        .filter_map(|path| first_difference(path))
        .collect();
    assert!(differ.is_empty(), "{}", differ.join("\n"));
}

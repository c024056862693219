//! A request for each live RPC that is valid except for its request context.

use kvproto::kvrpcpb::*;
use protobuf::Message;
use service::rpc_table::{RPCS, Rpc, Shape, State};

use super::{KEY, locking};

/// Adds a request of one RPC to the list.
macro_rules! request {
    ($all:ident, $context:ident, $rpc:literal, $request:ty, |$req:ident| $fill:expr) => {{
        let mut $req = <$request>::default();
        $req.set_context($context.clone());
        $fill;
        $all.push(($rpc, $req.write_to_bytes().unwrap()));
    }};
}

/// The number of RPCs without a request context, because they cover many regions.
const WITHOUT_CONTEXT: usize = 2;

/// Returns a valid request with `context` for each live RPC that has a request context.
pub(crate) fn requests(context: &Context) -> Vec<(&'static str, Vec<u8>)> {
    let mut all = Vec::new();
    of_transactions(context, &mut all);
    of_their_ends(context, &mut all);
    of_raw_data(context, &mut all);
    let scan = crate::pushdown::request(context.clone(), &[(0, 9)], false, 5);
    all.push(("Coprocessor", scan.write_to_bytes().unwrap()));
    let expected = live_unary().count() - WITHOUT_CONTEXT;
    assert_eq!(all.len(), expected, "a live RPC is missing");
    all
}

fn of_transactions(context: &Context, all: &mut Vec<(&'static str, Vec<u8>)>) {
    let key = || KEY.to_vec();
    let mut mutation = Mutation::default();
    mutation.set_key(key());
    let flushed = mutation.clone();
    request!(all, context, "KvGet", GetRequest, |req| {
        req.set_key(key());
        req.set_version(9);
    });
    request!(all, context, "KvScan", ScanRequest, |req| {
        req.set_limit(1);
        req.set_version(9);
    });
    request!(all, context, "KvPrewrite", PrewriteRequest, |req| {
        req.mut_mutations().push(mutation);
        req.set_primary_lock(key());
        req.set_start_version(9);
    });
    request!(all, context, "KvFlush", FlushRequest, |req| {
        req.mut_mutations().push(flushed);
        req.set_primary_key(key());
        req.set_start_ts(9);
        req.set_generation(1);
    });
    request!(
        all,
        context,
        "KvBufferBatchGet",
        BufferBatchGetRequest,
        |req| {
            req.mut_keys().push(key());
            req.set_version(9);
        }
    );
    request!(
        all,
        context,
        "BroadcastTxnStatus",
        BroadcastTxnStatusRequest,
        |req| {
            let mut status = TxnStatus::default();
            status.set_start_ts(9);
            status.set_min_commit_ts(10);
            req.mut_txn_status().push(status);
        }
    );
    request!(
        all,
        context,
        "KvPessimisticLock",
        PessimisticLockRequest,
        |req| {
            req.mut_mutations().push(locking(KEY));
            req.set_primary_lock(key());
            req.set_start_version(9);
            req.set_for_update_ts(9);
            req.set_wait_timeout(-1);
        }
    );
    request!(
        all,
        context,
        "KVPessimisticRollback",
        PessimisticRollbackRequest,
        |req| {
            req.mut_keys().push(key());
            req.set_start_version(9);
        }
    );
    request!(
        all,
        context,
        "GetLockWaitInfo",
        GetLockWaitInfoRequest,
        |_req| {}
    );
}

/// Adds the requests that check or resolve the status of transactions.
fn of_their_ends(context: &Context, all: &mut Vec<(&'static str, Vec<u8>)>) {
    let key = || KEY.to_vec();
    request!(all, context, "KvTxnHeartBeat", TxnHeartBeatRequest, |req| {
        req.set_primary_lock(key());
        req.set_start_version(9);
    });
    request!(
        all,
        context,
        "KvCheckTxnStatus",
        CheckTxnStatusRequest,
        |req| {
            req.set_primary_key(key());
            req.set_lock_ts(9);
        }
    );
    request!(
        all,
        context,
        "KvCheckSecondaryLocks",
        CheckSecondaryLocksRequest,
        |req| {
            req.mut_keys().push(key());
            req.set_start_version(9);
        }
    );
    request!(all, context, "KvCommit", CommitRequest, |req| {
        req.mut_keys().push(key());
        req.set_start_version(9);
        req.set_commit_version(10);
    });
    request!(all, context, "KvCleanup", CleanupRequest, |req| {
        req.set_key(key());
        req.set_start_version(9);
    });
    request!(all, context, "KvBatchGet", BatchGetRequest, |req| {
        req.mut_keys().push(key());
        req.set_version(9);
    });
    request!(
        all,
        context,
        "KvBatchRollback",
        BatchRollbackRequest,
        |req| {
            req.mut_keys().push(key());
            req.set_start_version(9);
        }
    );
    request!(all, context, "KvScanLock", ScanLockRequest, |req| req
        .set_max_version(9));
    request!(all, context, "KvResolveLock", ResolveLockRequest, |req| req
        .set_start_version(9));
    request!(all, context, "KvDeleteRange", DeleteRangeRequest, |req| req
        .set_end_key(key()));
    // A range that no other request touches; the second request finishes what the first starts.
    request!(
        all,
        context,
        "KvPrepareFlashbackToVersion",
        PrepareFlashbackToVersionRequest,
        |req| {
            req.set_start_key(b"zz".to_vec());
            req.set_version(8);
            req.set_start_ts(9);
        }
    );
    request!(
        all,
        context,
        "KvFlashbackToVersion",
        FlashbackToVersionRequest,
        |req| {
            req.set_start_key(b"zz".to_vec());
            req.set_version(8);
            req.set_start_ts(9);
            req.set_commit_ts(10);
        }
    );
}

/// Adds the raw requests and those for the whole store.
fn of_raw_data(context: &Context, all: &mut Vec<(&'static str, Vec<u8>)>) {
    let key = || KEY.to_vec();
    let mut pair = KvPair::default();
    pair.set_key(key());
    let mut range = KeyRange::default();
    range.set_start_key(key());
    request!(all, context, "RawGet", RawGetRequest, |req| req
        .set_key(key()));
    request!(all, context, "RawBatchGet", RawBatchGetRequest, |req| req
        .mut_keys()
        .push(key()));
    request!(all, context, "RawPut", RawPutRequest, |req| req
        .set_key(key()));
    request!(all, context, "RawBatchPut", RawBatchPutRequest, |req| req
        .mut_pairs()
        .push(pair));
    request!(all, context, "RawDelete", RawDeleteRequest, |req| req
        .set_key(key()));
    request!(
        all,
        context,
        "RawBatchDelete",
        RawBatchDeleteRequest,
        |req| req.mut_keys().push(key())
    );
    request!(all, context, "RawScan", RawScanRequest, |req| req
        .set_limit(1));
    request!(
        all,
        context,
        "RawDeleteRange",
        RawDeleteRangeRequest,
        |req| req.set_end_key(key())
    );
    request!(all, context, "RawBatchScan", RawBatchScanRequest, |req| {
        req.mut_ranges().push(range.clone());
        req.set_each_limit(1);
    });
    request!(all, context, "RawCompareAndSwap", RawCASRequest, |req| req
        .set_key(key()));
    request!(all, context, "RawChecksum", RawChecksumRequest, |req| req
        .mut_ranges()
        .push(range));
    request!(all, context, "MvccGetByKey", MvccGetByKeyRequest, |req| req
        .set_key(key()));
    request!(
        all,
        context,
        "MvccGetByStartTs",
        MvccGetByStartTsRequest,
        |req| req.set_start_ts(9)
    );
    request!(all, context, "RawGetKeyTTL", RawGetKeyTTLRequest, |req| req
        .set_key(key()));
    request!(
        all,
        context,
        "UnsafeDestroyRange",
        UnsafeDestroyRangeRequest,
        |req| {
            req.set_start_key(b"y".to_vec());
            req.set_end_key(b"z".to_vec());
        }
    );
    request!(all, context, "SplitRegion", SplitRegionRequest, |req| req
        .mut_split_keys()
        .push(key()));
    request!(all, context, "ReadIndex", ReadIndexRequest, |req| req
        .set_start_ts(9));
    request!(
        all,
        context,
        "GetHealthFeedback",
        GetHealthFeedbackRequest,
        |_req| {}
    );
}

pub(super) fn live_unary() -> impl Iterator<Item = &'static Rpc> {
    let live = RPCS.iter().filter(|rpc| rpc.state == State::Live);
    live.filter(|rpc| rpc.shape == Shape::Unary)
}

//! A request for each live RPC that is valid except for its request context.

use kvproto::kvrpcpb::*;
use protobuf::Message;
use service::rpc_table::{RPCS, Rpc, Shape, State};
use test_tools::requests::{
    check_secondary_locks, check_txn_status, commit, get, heartbeat, pair, pessimistic_rollback,
    put, range, raw_get, raw_put, resolve_lock, rollback, scan, scan_lock,
};

use super::{KEY, locking};

/// Adds a request of one RPC to the list. The request is given, or is filled in place.
macro_rules! request {
    ($all:ident, $context:ident, $rpc:literal, $request:expr) => {{
        let mut request = $request;
        request.set_context($context.clone());
        $all.push(($rpc, request.write_to_bytes().unwrap()));
    }};
    ($all:ident, $context:ident, $rpc:literal, $request:ty, |$req:ident| $fill:expr) => {{
        let mut $req = <$request>::default();
        $fill;
        request!($all, $context, $rpc, $req);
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
    request!(all, context, "KvGet", get(KEY, 9));
    request!(all, context, "KvScan", scan("", 1, 9));
    request!(all, context, "KvPrewrite", PrewriteRequest, |req| {
        req.mut_mutations().push(put(KEY, ""));
        req.set_primary_lock(key());
        req.set_start_version(9);
    });
    request!(all, context, "KvFlush", FlushRequest, |req| {
        req.mut_mutations().push(put(KEY, ""));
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
        pessimistic_rollback([KEY], 9, 0)
    );
    request!(
        all,
        context,
        "GetLockWaitInfo",
        GetLockWaitInfoRequest::default()
    );
}

/// Adds the requests that check or resolve the status of transactions.
fn of_their_ends(context: &Context, all: &mut Vec<(&'static str, Vec<u8>)>) {
    let key = || KEY.to_vec();
    request!(all, context, "KvTxnHeartBeat", heartbeat(KEY, 9, 0));
    request!(
        all,
        context,
        "KvCheckTxnStatus",
        check_txn_status(KEY, 9, 0)
    );
    request!(
        all,
        context,
        "KvCheckSecondaryLocks",
        check_secondary_locks([KEY], 9)
    );
    request!(all, context, "KvCommit", commit([KEY], 9, 10));
    request!(all, context, "KvCleanup", CleanupRequest, |req| {
        req.set_key(key());
        req.set_start_version(9);
    });
    request!(all, context, "KvBatchGet", BatchGetRequest, |req| {
        req.mut_keys().push(key());
        req.set_version(9);
    });
    request!(all, context, "KvBatchRollback", rollback([KEY], 9));
    request!(all, context, "KvScanLock", scan_lock(9));
    request!(all, context, "KvResolveLock", resolve_lock(9, 0));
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
    let pair = pair(KEY, "");
    let range = range(KEY, "");
    request!(all, context, "RawGet", raw_get(KEY));
    request!(all, context, "RawBatchGet", RawBatchGetRequest, |req| req
        .mut_keys()
        .push(key()));
    request!(all, context, "RawPut", raw_put(KEY, ""));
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
        GetHealthFeedbackRequest::default()
    );
}

pub(super) fn live_unary() -> impl Iterator<Item = &'static Rpc> {
    let live = RPCS.iter().filter(|rpc| rpc.state == State::Live);
    live.filter(|rpc| rpc.shape == Shape::Unary)
}

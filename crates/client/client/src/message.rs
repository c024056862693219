//! The requests that the client sends to stores, and their responses.

#![allow(missing_docs, reason = "each variant is the message of its name")]

use kvproto::errorpb;
use kvproto::kvrpcpb::{self, Context};
use txn_types::TimeStamp;

/// A request to the store of a region.
#[derive(Clone, Debug)]
pub enum Request {
    Get(kvrpcpb::GetRequest),
    BatchGet(kvrpcpb::BatchGetRequest),
    Scan(kvrpcpb::ScanRequest),
    Prewrite(kvrpcpb::PrewriteRequest),
    Commit(kvrpcpb::CommitRequest),
    BatchRollback(kvrpcpb::BatchRollbackRequest),
    PessimisticLock(kvrpcpb::PessimisticLockRequest),
    PessimisticRollback(kvrpcpb::PessimisticRollbackRequest),
    TxnHeartBeat(kvrpcpb::TxnHeartBeatRequest),
    CheckTxnStatus(kvrpcpb::CheckTxnStatusRequest),
    CheckSecondaryLocks(kvrpcpb::CheckSecondaryLocksRequest),
    ResolveLock(kvrpcpb::ResolveLockRequest),
    ScanLock(kvrpcpb::ScanLockRequest),
    RawGet(kvrpcpb::RawGetRequest),
    RawBatchGet(kvrpcpb::RawBatchGetRequest),
    RawPut(kvrpcpb::RawPutRequest),
    RawBatchPut(kvrpcpb::RawBatchPutRequest),
    RawBatchDelete(kvrpcpb::RawBatchDeleteRequest),
    RawDeleteRange(kvrpcpb::RawDeleteRangeRequest),
    RawScan(kvrpcpb::RawScanRequest),
    RawGetKeyTtl(kvrpcpb::RawGetKeyTTLRequest),
    RawCompareAndSwap(kvrpcpb::RawCASRequest),
    RawChecksum(kvrpcpb::RawChecksumRequest),
}

impl Request {
    /// Returns the timestamp of a transactional read, unless it reads the latest versions.
    pub(crate) fn snapshot_ts(&self) -> Option<TimeStamp> {
        let version = match self {
            Request::Get(request) => request.get_version(),
            Request::BatchGet(request) => request.get_version(),
            Request::Scan(request) => request.get_version(),
            _ => return None,
        };

        Some(TimeStamp::new(version)).filter(|ts| !ts.is_max())
    }
}

/// The response to the [`Request`] of the same name.
#[derive(Clone, Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation per request"
)]
pub enum Response {
    Get(kvrpcpb::GetResponse),
    BatchGet(kvrpcpb::BatchGetResponse),
    Scan(kvrpcpb::ScanResponse),
    Prewrite(kvrpcpb::PrewriteResponse),
    Commit(kvrpcpb::CommitResponse),
    BatchRollback(kvrpcpb::BatchRollbackResponse),
    PessimisticLock(kvrpcpb::PessimisticLockResponse),
    PessimisticRollback(kvrpcpb::PessimisticRollbackResponse),
    TxnHeartBeat(kvrpcpb::TxnHeartBeatResponse),
    CheckTxnStatus(kvrpcpb::CheckTxnStatusResponse),
    CheckSecondaryLocks(kvrpcpb::CheckSecondaryLocksResponse),
    ResolveLock(kvrpcpb::ResolveLockResponse),
    ScanLock(kvrpcpb::ScanLockResponse),
    RawGet(kvrpcpb::RawGetResponse),
    RawBatchGet(kvrpcpb::RawBatchGetResponse),
    RawPut(kvrpcpb::RawPutResponse),
    RawBatchPut(kvrpcpb::RawBatchPutResponse),
    RawBatchDelete(kvrpcpb::RawBatchDeleteResponse),
    RawDeleteRange(kvrpcpb::RawDeleteRangeResponse),
    RawScan(kvrpcpb::RawScanResponse),
    RawGetKeyTtl(kvrpcpb::RawGetKeyTTLResponse),
    RawCompareAndSwap(kvrpcpb::RawCASResponse),
    RawChecksum(kvrpcpb::RawChecksumResponse),
}

/// A request message, which determines the type of its response.
pub(crate) trait Rpc {
    type Response;

    fn into_request(self) -> Request;

    /// Returns `None` for the response to another RPC.
    fn response_of(response: Response) -> Option<Self::Response>;
}

/// Passes the list of RPCs to the macro `each`: the variant, the messages, the method of the gRPC
/// client, and the case of BatchCommands if there is one.
macro_rules! rpcs {
    ($each:ident) => {
        $each! {
            Get: GetRequest => GetResponse,
                kv_get_async, batch Get;
            BatchGet: BatchGetRequest => BatchGetResponse,
                kv_batch_get_async, batch BatchGet;
            Scan: ScanRequest => ScanResponse,
                kv_scan_async, batch Scan;
            Prewrite: PrewriteRequest => PrewriteResponse,
                kv_prewrite_async, batch Prewrite;
            Commit: CommitRequest => CommitResponse,
                kv_commit_async, batch Commit;
            BatchRollback: BatchRollbackRequest => BatchRollbackResponse,
                kv_batch_rollback_async, batch BatchRollback;
            PessimisticLock: PessimisticLockRequest => PessimisticLockResponse,
                kv_pessimistic_lock_async, batch PessimisticLock;
            PessimisticRollback: PessimisticRollbackRequest => PessimisticRollbackResponse,
                kv_pessimistic_rollback_async, batch PessimisticRollback;
            TxnHeartBeat: TxnHeartBeatRequest => TxnHeartBeatResponse,
                kv_txn_heart_beat_async, batch TxnHeartBeat;
            CheckTxnStatus: CheckTxnStatusRequest => CheckTxnStatusResponse,
                kv_check_txn_status_async, batch CheckTxnStatus;
            CheckSecondaryLocks: CheckSecondaryLocksRequest => CheckSecondaryLocksResponse,
                kv_check_secondary_locks_async, batch CheckSecondaryLocks;
            ResolveLock: ResolveLockRequest => ResolveLockResponse,
                kv_resolve_lock_async, batch ResolveLock;
            ScanLock: ScanLockRequest => ScanLockResponse,
                kv_scan_lock_async, batch ScanLock;
            RawGet: RawGetRequest => RawGetResponse,
                raw_get_async, batch RawGet;
            RawBatchGet: RawBatchGetRequest => RawBatchGetResponse,
                raw_batch_get_async, batch RawBatchGet;
            RawPut: RawPutRequest => RawPutResponse,
                raw_put_async, batch RawPut;
            RawBatchPut: RawBatchPutRequest => RawBatchPutResponse,
                raw_batch_put_async, batch RawBatchPut;
            RawBatchDelete: RawBatchDeleteRequest => RawBatchDeleteResponse,
                raw_batch_delete_async, batch RawBatchDelete;
            RawDeleteRange: RawDeleteRangeRequest => RawDeleteRangeResponse,
                raw_delete_range_async, batch RawDeleteRange;
            RawScan: RawScanRequest => RawScanResponse,
                raw_scan_async, batch RawScan;
            RawGetKeyTtl: RawGetKeyTTLRequest => RawGetKeyTTLResponse,
                raw_get_key_ttl_async;
            RawCompareAndSwap: RawCASRequest => RawCASResponse,
                raw_compare_and_swap_async;
            RawChecksum: RawChecksumRequest => RawChecksumResponse,
                raw_checksum_async;
        }
    };
}

pub(crate) use rpcs;

macro_rules! implement_messages {
    ($(
        $variant:ident: $request:ident => $response:ident, $method:ident $(, batch $case:ident)?;
    )*) => {
        impl Request {
            pub fn context_mut(&mut self) -> &mut Context {
                match self {
                    $(Request::$variant(request) => request.mut_context(),)*
                }
            }

            pub(crate) fn encoded_bytes(&self) -> usize {
                match self {
                    $(Request::$variant(request) => {
                        protobuf::Message::compute_size(request) as usize
                    })*
                }
            }
        }

        impl Response {
            pub fn region_error(&self) -> Option<&errorpb::Error> {
                match self {
                    $(Response::$variant(response) => response.region_error.as_ref(),)*
                }
            }

            pub(crate) fn take_region_error(&mut self) -> Option<errorpb::Error> {
                match self {
                    $(Response::$variant(response) => response.region_error.take(),)*
                }
            }
        }

        $(impl Rpc for kvrpcpb::$request {
            type Response = kvrpcpb::$response;

            fn into_request(self) -> Request {
                Request::$variant(self)
            }

            fn response_of(response: Response) -> Option<Self::Response> {
                match response {
                    Response::$variant(response) => Some(response),
                    _ => None,
                }
            }
        })*
    };
}

rpcs!(implement_messages);

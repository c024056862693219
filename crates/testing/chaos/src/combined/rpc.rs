//! Single attempts of a store's RPCs, and what a failed attempt says about its effect.

use std::fmt;
use std::time::Duration;

use grpcio::{CallOption, ClientUnaryReceiver};
use kvproto::errorpb;
use kvproto::kvrpcpb::{self, Context};
use kvproto::tikvpb::TikvClient;

use super::history::Outcome;

/// It exceeds every fault that stalls a running server. So a write that the client has given up on
/// is in a Raft log already or never will be, and an acknowledged retry is ordered after it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// A read has no effect, so it can be abandoned early.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn write_option() -> CallOption {
    CallOption::default().timeout(WRITE_TIMEOUT)
}

pub(super) fn read_option() -> CallOption {
    CallOption::default().timeout(READ_TIMEOUT)
}

/// Why an attempt has no result.
#[derive(Debug)]
pub(super) enum Failure {
    /// The client did not send the request.
    NoRoute(String),
    Region(Box<errorpb::Error>),
    /// A transport error, or an error in the response that is only a text.
    Other(String),
}

impl Failure {
    /// Returns whether the request was rejected, or may have been applied or may still be.
    pub(super) fn outcome(&self) -> Outcome {
        let is_rejection = |error: &errorpb::Error| {
            error.has_not_leader()
                || error.has_epoch_not_match()
                || error.has_key_not_in_region()
                || error.has_server_is_busy()
                || error.has_disk_full()
                || error.has_proposal_in_merging_mode()
                || error.has_FlashbackInProgress()
        };

        match self {
            Failure::NoRoute(_) => Outcome::Rejected,
            Failure::Region(error) if is_rejection(error) => Outcome::Rejected,
            Failure::Region(_) | Failure::Other(_) => Outcome::Undetermined,
        }
    }

    pub(super) fn is_region_error(&self, has_kind: fn(&errorpb::Error) -> bool) -> bool {
        matches!(self, Failure::Region(error) if has_kind(error))
    }

    /// Turns the `error` field of a response into a result.
    pub(super) fn of_text(error: &str) -> Result<(), Failure> {
        match error {
            "" => Ok(()),
            text => Err(Failure::Other(text.to_owned())),
        }
    }
}

impl From<grpcio::Error> for Failure {
    fn from(error: grpcio::Error) -> Failure {
        Failure::Other(error.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::NoRoute(text) | Failure::Other(text) => f.write_str(text),
            Failure::Region(error) => write!(f, "{error:?}"),
        }
    }
}

/// A request of `tikvpb.Tikv`.
pub(super) trait Request: Clone {
    /// The name of the RPC in the schema.
    const NAME: &'static str;
    type Response: Unpin;

    fn start(
        self,
        client: &TikvClient,
        context: Context,
    ) -> grpcio::Result<ClientUnaryReceiver<Self::Response>>;

    fn take_region_error(response: &mut Self::Response) -> Option<errorpb::Error>;
}

macro_rules! requests {
    ($($name:literal, $request:ident, $response:ident, $method:ident, $option:ident;)*) => {$(
        impl Request for kvrpcpb::$request {
            const NAME: &'static str = $name;
            type Response = kvrpcpb::$response;

            fn start(
                mut self,
                client: &TikvClient,
                context: Context,
            ) -> grpcio::Result<ClientUnaryReceiver<Self::Response>> {
                self.set_context(context);
                client.$method(&self, $option())
            }

            fn take_region_error(response: &mut Self::Response) -> Option<errorpb::Error> {
                response.region_error.take()
            }
        }
    )*};
}

requests! {
    "KvScan", ScanRequest, ScanResponse, kv_scan_async_opt, read_option;
    "KvScanLock", ScanLockRequest, ScanLockResponse, kv_scan_lock_async_opt, read_option;
    "MvccGetByKey", MvccGetByKeyRequest, MvccGetByKeyResponse,
        mvcc_get_by_key_async_opt, read_option;
    "RawGet", RawGetRequest, RawGetResponse, raw_get_async_opt, read_option;
    "RawScan", RawScanRequest, RawScanResponse, raw_scan_async_opt, read_option;
    "KvPrewrite", PrewriteRequest, PrewriteResponse, kv_prewrite_async_opt, write_option;
    "KvFlush", FlushRequest, FlushResponse, kv_flush_async_opt, write_option;
    "KvCommit", CommitRequest, CommitResponse, kv_commit_async_opt, write_option;
    "KvCleanup", CleanupRequest, CleanupResponse, kv_cleanup_async_opt, write_option;
    "KvBatchRollback", BatchRollbackRequest, BatchRollbackResponse,
        kv_batch_rollback_async_opt, write_option;
    "KvPessimisticLock", PessimisticLockRequest, PessimisticLockResponse,
        kv_pessimistic_lock_async_opt, write_option;
    "KVPessimisticRollback", PessimisticRollbackRequest, PessimisticRollbackResponse,
        kv_pessimistic_rollback_async_opt, write_option;
    "KvTxnHeartBeat", TxnHeartBeatRequest, TxnHeartBeatResponse,
        kv_txn_heart_beat_async_opt, write_option;
    "KvCheckTxnStatus", CheckTxnStatusRequest, CheckTxnStatusResponse,
        kv_check_txn_status_async_opt, write_option;
    "KvCheckSecondaryLocks", CheckSecondaryLocksRequest, CheckSecondaryLocksResponse,
        kv_check_secondary_locks_async_opt, write_option;
    "KvResolveLock", ResolveLockRequest, ResolveLockResponse,
        kv_resolve_lock_async_opt, write_option;
    "KvDeleteRange", DeleteRangeRequest, DeleteRangeResponse,
        kv_delete_range_async_opt, write_option;
    "KvPrepareFlashbackToVersion", PrepareFlashbackToVersionRequest,
        PrepareFlashbackToVersionResponse, kv_prepare_flashback_to_version_async_opt, write_option;
    "KvFlashbackToVersion", FlashbackToVersionRequest, FlashbackToVersionResponse,
        kv_flashback_to_version_async_opt, write_option;
    "RawPut", RawPutRequest, RawPutResponse, raw_put_async_opt, write_option;
    "RawBatchPut", RawBatchPutRequest, RawBatchPutResponse, raw_batch_put_async_opt, write_option;
    "RawDelete", RawDeleteRequest, RawDeleteResponse, raw_delete_async_opt, write_option;
    "RawBatchDelete", RawBatchDeleteRequest, RawBatchDeleteResponse,
        raw_batch_delete_async_opt, write_option;
    "RawDeleteRange", RawDeleteRangeRequest, RawDeleteRangeResponse,
        raw_delete_range_async_opt, write_option;
    "RawCompareAndSwap", RawCASRequest, RawCASResponse,
        raw_compare_and_swap_async_opt, write_option;
    "SplitRegion", SplitRegionRequest, SplitRegionResponse, split_region_async_opt, write_option;
    "UnsafeDestroyRange", UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
        unsafe_destroy_range_async_opt, write_option;
}

/// A request for a range of keys.
pub(super) trait RangeRequest {
    /// Returns the request for `[start, end)`, without any other field.
    fn over(bounds: (Vec<u8>, Vec<u8>)) -> Self;
}

macro_rules! range_requests {
    ($($request:ident),*) => {$(
        impl RangeRequest for kvrpcpb::$request {
            fn over((start_key, end_key): (Vec<u8>, Vec<u8>)) -> Self {
                Self { start_key, end_key, ..Self::default() }
            }
        }
    )*};
}

range_requests! {
    ScanRequest, RawScanRequest, ScanLockRequest, DeleteRangeRequest, RawDeleteRangeRequest,
    UnsafeDestroyRangeRequest, PrepareFlashbackToVersionRequest, FlashbackToVersionRequest
}

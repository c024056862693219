//! Converts results to responses: the only place where errors are mapped to gRPC.

use std::sync::Arc;

use futures::FutureExt as _;
use grpcio::{RpcContext, RpcStatus, RpcStatusCode, UnarySink};
use kvproto::keyspacepb::{
    GetAllKeyspacesResponse, LoadKeyspaceResponse, LookupKeyspaceResponse,
    UpdateKeyspaceStateResponse, WatchKeyspacesResponse,
};
use kvproto::pdpb::{
    AdvanceGCSafePointResponse, AdvanceTxnSafePointResponse, AllocIDResponse,
    AskBatchSplitResponse, AskSplitResponse, BatchScanRegionsResponse, BootstrapResponse,
    DeleteGCBarrierResponse, DeleteGlobalGCBarrierResponse, ErrorType, GetAllGCSafePointV2Response,
    GetAllKeyspacesGCStatesResponse, GetAllStoresResponse, GetClusterConfigResponse,
    GetClusterInfoResponse, GetDCLocationInfoResponse, GetExternalTimestampResponse,
    GetGCSafePointResponse, GetGCSafePointV2Response, GetGCStateResponse, GetMembersResponse,
    GetMinTSResponse, GetOperatorResponse, GetRegionResponse, GetStoreResponse,
    IsBootstrappedResponse, IsSnapshotRecoveringResponse, PutClusterConfigResponse,
    PutStoreResponse, QueryRegionResponse, RegionHeartbeatResponse, ReportBatchSplitResponse,
    ReportBucketsResponse, ReportMinResolvedTsResponse, ReportSplitResponse, ResponseHeader,
    ScanRegionsResponse, ScatterRegionResponse, SetExternalTimestampResponse, SetGCBarrierResponse,
    SetGlobalGCBarrierResponse, SplitAndScatterRegionsResponse, SplitRegionsResponse,
    StoreHeartbeatResponse, SyncMaxTSResponse, TsoResponse, UpdateGCSafePointResponse,
    UpdateGCSafePointV2Response, UpdateServiceGCSafePointResponse,
    UpdateServiceSafePointV2Response, WatchGlobalConfigResponse,
};
use protobuf::Message;

use super::{Service, Shared};
use crate::access_control::GcClaim;
use crate::memory::{Connection, message_bytes};
use crate::{Error, Result};

/// The longest scan of regions that runs on a gRPC thread.
const SHORT_SCAN_REGIONS_MAX: i32 = 1024;

/// How long a call may compute, which decides its thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cost {
    /// It reads few entries, or only waits for the writer. It runs on its gRPC thread.
    Lookup,
    /// It may visit much of the metadata. It runs on the scan worker.
    Scan,
}

impl Cost {
    /// Returns the cost of reading etcd keys with this range end, which is empty for a single key.
    pub(super) fn of_range_end(range_end: &[u8]) -> Cost {
        if range_end.is_empty() {
            Cost::Lookup
        } else {
            Cost::Scan
        }
    }
}

/// A response that carries a header.
pub(super) trait Reply: Message + Default {
    fn put_header(&mut self, header: ResponseHeader);
}

macro_rules! replies {
    ($($message:ty),* $(,)?) => {
        $(impl Reply for $message {
            fn put_header(&mut self, header: ResponseHeader) {
                self.set_header(header);
            }
        })*
    };
}

replies!(
    AdvanceGCSafePointResponse,
    AdvanceTxnSafePointResponse,
    AllocIDResponse,
    AskBatchSplitResponse,
    AskSplitResponse,
    BatchScanRegionsResponse,
    BootstrapResponse,
    DeleteGCBarrierResponse,
    DeleteGlobalGCBarrierResponse,
    GetAllGCSafePointV2Response,
    GetAllKeyspacesGCStatesResponse,
    GetAllKeyspacesResponse,
    GetAllStoresResponse,
    GetClusterConfigResponse,
    GetClusterInfoResponse,
    GetDCLocationInfoResponse,
    GetExternalTimestampResponse,
    GetGCSafePointResponse,
    GetGCSafePointV2Response,
    GetGCStateResponse,
    GetMembersResponse,
    GetMinTSResponse,
    GetOperatorResponse,
    GetRegionResponse,
    GetStoreResponse,
    IsBootstrappedResponse,
    IsSnapshotRecoveringResponse,
    LoadKeyspaceResponse,
    LookupKeyspaceResponse,
    PutClusterConfigResponse,
    PutStoreResponse,
    QueryRegionResponse,
    RegionHeartbeatResponse,
    ReportBatchSplitResponse,
    ReportBucketsResponse,
    ReportMinResolvedTsResponse,
    ReportSplitResponse,
    ScanRegionsResponse,
    ScatterRegionResponse,
    SetExternalTimestampResponse,
    SetGCBarrierResponse,
    SetGlobalGCBarrierResponse,
    SplitAndScatterRegionsResponse,
    SplitRegionsResponse,
    StoreHeartbeatResponse,
    SyncMaxTSResponse,
    TsoResponse,
    UpdateGCSafePointResponse,
    UpdateGCSafePointV2Response,
    UpdateKeyspaceStateResponse,
    UpdateServiceGCSafePointResponse,
    UpdateServiceSafePointV2Response,
    WatchGlobalConfigResponse,
    WatchKeyspacesResponse,
);

/// The two forms of an error response.
#[derive(Debug)]
pub(super) enum Rejection {
    /// The call fails with a status.
    Status(RpcStatus),
    /// The call succeeds with an error in its header.
    Header(ErrorType, String),
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Rejection {
        let text = error.to_string();
        let status = |code| Rejection::Status(RpcStatus::with_message(code, text.clone()));
        match error {
            Error::ClusterIdMismatch { .. } => status(RpcStatusCode::FAILED_PRECONDITION),
            Error::InvalidArgument(_) => status(RpcStatusCode::INVALID_ARGUMENT),
            Error::Busy | Error::MemoryQuota(_) => status(RpcStatusCode::RESOURCE_EXHAUSTED),
            Error::Stopped => status(RpcStatusCode::UNAVAILABLE),
            Error::Etcd(ref rejected) => status(super::etcd::status_code(rejected)),
            Error::NotBootstrapped => Rejection::Header(ErrorType::NOT_BOOTSTRAPPED, text),
            Error::AlreadyBootstrapped => Rejection::Header(ErrorType::ALREADY_BOOTSTRAPPED, text),
            Error::StoreTombstone(_) => Rejection::Header(ErrorType::STORE_TOMBSTONE, text),
            Error::RegionNotFound(_) => Rejection::Header(ErrorType::REGION_NOT_FOUND, text),
            Error::EntryNotFound(_) => Rejection::Header(ErrorType::ENTRY_NOT_FOUND, text),
            Error::Duplicated(_) => Rejection::Header(ErrorType::DUPLICATED_ENTRY, text),
            Error::InvalidValue(_) => Rejection::Header(ErrorType::INVALID_VALUE, text),
            Error::RangeNotCovered(_) => {
                Rejection::Header(ErrorType::REGIONS_NOT_CONTAIN_ALL_KEY_RANGE, text)
            }
            Error::Refused(_)
            | Error::NotAMember(_)
            | Error::Config(_)
            | Error::Listen { .. }
            | Error::Store(_)
            | Error::Damaged { .. } => Rejection::Header(ErrorType::UNKNOWN, text),
        }
    }
}

/// The error part of a header.
pub(super) fn header_error(kind: ErrorType, message: String) -> kvproto::pdpb::Error {
    let mut error = kvproto::pdpb::Error::default();
    error.set_field_type(kind);
    error.set_message(message);
    error
}

impl Service {
    /// Completes a result with its header, or says with which status to fail.
    pub(super) fn complete<R: Reply>(
        &self,
        result: Result<R>,
    ) -> std::result::Result<R, RpcStatus> {
        let mut header = self.shared.header();
        let mut response = match result.map_err(Rejection::from) {
            Ok(response) => response,
            Err(Rejection::Status(status)) => return Err(status),
            Err(Rejection::Header(kind, message)) => {
                header.set_error(header_error(kind, message));
                R::default()
            }
        };
        response.put_header(header);
        Ok(response)
    }

    /// Responds to a unary call with the result of `work`.
    pub(super) fn respond<R: Reply>(
        &self,
        ctx: &RpcContext<'_>,
        sink: UnarySink<R>,
        work: impl Future<Output = Result<R>> + Send + 'static,
    ) {
        let service = self.clone();
        let work = work.map(move |result| service.complete(result));

        self.shared.deliver(ctx, sink, work);
    }

    /// Responds to a scan of regions that returns at most `limit` of them, or all if that is not
    /// positive. `scan` may run twice.
    pub(super) fn respond_scan<Q, R, F>(
        &self,
        ctx: &RpcContext<'_>,
        request: Q,
        limit: i32,
        sink: UnarySink<R>,
        scan: fn(Service, Arc<Q>) -> F,
    ) where
        Q: Message,
        R: Reply,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        // Clients fill their region caches with short scans, which must not wait for a list.
        let cost = if (1..=SHORT_SCAN_REGIONS_MAX).contains(&limit) {
            Cost::Lookup
        } else {
            Cost::Scan
        };

        let service = self.clone();
        let queued = self.shared.memory.reserve_request(message_bytes(&request));
        let request = Arc::new(request);

        self.shared
            .deliver_admitted(ctx, cost, sink, move |connection| async move {
                let response = match queued {
                    Ok(_queued) => {
                        let read = |_bytes_max: usize| scan(service.clone(), Arc::clone(&request));
                        connection.build(read, message_bytes::<R>).await
                    }
                    Err(error) => Err(error),
                };
                service.complete(response)
            });
    }

    /// Like [`respond`](Self::respond), if the caller may do this to GC.
    pub(super) fn respond_gc<R: Reply>(
        &self,
        ctx: &RpcContext<'_>,
        claim: GcClaim,
        sink: UnarySink<R>,
        work: impl Future<Output = Result<R>> + Send + 'static,
    ) {
        // The mode `off` rejects nothing, but a barrier gets its owner there too.
        let Some(caller) = self.shared.gate.caller(ctx) else {
            return self.respond(ctx, sink, work);
        };

        let service = self.clone();
        let call = String::from_utf8_lossy(ctx.method()).into_owned();
        self.shared.deliver(ctx, sink, async move {
            service.shared.authorize_gc(caller, &call, claim).await?;
            service.complete(work.await)
        });
    }
}

impl Shared {
    /// Returns the account of the connection on which a call has arrived.
    pub(super) fn connection(&self, ctx: &RpcContext<'_>) -> Connection {
        self.memory.connection(ctx.peer())
    }

    /// Sends the outcome of `work`. A large response is rejected if the memory quota is full.
    pub(super) fn deliver<R: Message>(
        &self,
        ctx: &RpcContext<'_>,
        sink: UnarySink<R>,
        work: impl Future<Output = std::result::Result<R, RpcStatus>> + Send + 'static,
    ) {
        self.deliver_admitted(ctx, Cost::Lookup, sink, move |connection| async move {
            let response = work.await?;

            match connection.admit(message_bytes(&response)) {
                Ok(_) => Ok(response),
                Err(error) => {
                    let code = RpcStatusCode::RESOURCE_EXHAUSTED;
                    Err(RpcStatus::with_message(code, error.to_string()))
                }
            }
        });
    }

    /// Sends the outcome of `work`, which has made sure that its connection has room for it.
    /// Whether it arrives is the client's business: it may have left.
    pub(super) fn deliver_admitted<R, F>(
        &self,
        ctx: &RpcContext<'_>,
        cost: Cost,
        sink: UnarySink<R>,
        work: impl FnOnce(Connection) -> F,
    ) where
        R: Message,
        F: Future<Output = std::result::Result<R, RpcStatus>> + Send + 'static,
    {
        let connection = self.connection(ctx);
        let work = work(connection.clone());

        let call = async move {
            let sent = match work.await {
                Ok(response) => {
                    let bytes = message_bytes(&response);
                    let sending = async move { sink.success(response).await };
                    connection.until_read(bytes, sending).await
                }
                Err(status) => sink.fail(status).await,
            };

            if let Err(error) = sent {
                tracing::debug!(error = %error, "failed to send response");
            }
        };

        match cost {
            Cost::Lookup => ctx.spawn(call),
            Cost::Scan => self.scan_worker.spawn(call),
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::quota::Quota;

    use super::*;

    /// Covers every variant, so that a new one needs a mapping here.
    #[test]
    fn errors_map_to_the_statuses_that_clients_expect() {
        let code = |code: RpcStatusCode| (Some(code), None);
        let header = |kind: ErrorType| (None, Some(kind));
        let text = || "text".to_owned();
        let cases = [
            (
                Error::ClusterIdMismatch {
                    expected: 1,
                    got: 2,
                },
                code(RpcStatusCode::FAILED_PRECONDITION),
            ),
            (
                Error::InvalidArgument(text()),
                code(RpcStatusCode::INVALID_ARGUMENT),
            ),
            (Error::Busy, code(RpcStatusCode::RESOURCE_EXHAUSTED)),
            (
                Error::MemoryQuota(Quota::root("pd", 0).reserve(1).unwrap_err()),
                code(RpcStatusCode::RESOURCE_EXHAUSTED),
            ),
            (Error::Stopped, code(RpcStatusCode::UNAVAILABLE)),
            (Error::NotBootstrapped, header(ErrorType::NOT_BOOTSTRAPPED)),
            (
                Error::AlreadyBootstrapped,
                header(ErrorType::ALREADY_BOOTSTRAPPED),
            ),
            (Error::StoreTombstone(1), header(ErrorType::STORE_TOMBSTONE)),
            (
                Error::RegionNotFound(text()),
                header(ErrorType::REGION_NOT_FOUND),
            ),
            (
                Error::EntryNotFound(text()),
                header(ErrorType::ENTRY_NOT_FOUND),
            ),
            (
                Error::Duplicated(text()),
                header(ErrorType::DUPLICATED_ENTRY),
            ),
            (
                Error::InvalidValue(text()),
                header(ErrorType::INVALID_VALUE),
            ),
            (
                Error::RangeNotCovered(text()),
                header(ErrorType::REGIONS_NOT_CONTAIN_ALL_KEY_RANGE),
            ),
            (
                Error::Etcd(pd_etcd::EtcdError::NoSpace),
                code(RpcStatusCode::RESOURCE_EXHAUSTED),
            ),
            (Error::Refused(text()), header(ErrorType::UNKNOWN)),
            (Error::Config(text()), header(ErrorType::UNKNOWN)),
            (
                Error::Listen {
                    address: text(),
                    detail: text(),
                },
                header(ErrorType::UNKNOWN),
            ),
            (
                Error::Store(engine_traits::Error::TooManySkipped),
                header(ErrorType::UNKNOWN),
            ),
            (
                Error::Damaged {
                    key: text(),
                    detail: text(),
                },
                header(ErrorType::UNKNOWN),
            ),
        ];
        for (error, expected) in cases {
            let words = error.to_string();
            let got = match Rejection::from(error) {
                Rejection::Status(status) => {
                    assert_eq!(status.message(), words);
                    (Some(status.code()), None)
                }
                Rejection::Header(kind, message) => {
                    assert_eq!(message, words);
                    (None, Some(kind))
                }
            };
            assert_eq!(got, expected, "{words}");
        }
        let mismatch = Error::ClusterIdMismatch {
            expected: 7,
            got: 8,
        };
        assert_eq!(
            mismatch.to_string(),
            "mismatch cluster id, need 7 but got 8"
        );
    }
}

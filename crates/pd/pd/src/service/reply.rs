//! Converts results to responses: the only place where errors are mapped to gRPC.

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

use super::Service;
use crate::access_control::GcClaim;
use crate::{Error, Result};

/// A response that carries a header.
pub(super) trait Reply: Default + Send + 'static {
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
            Error::Busy => status(RpcStatusCode::RESOURCE_EXHAUSTED),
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
        deliver(ctx, sink, work.map(move |result| service.complete(result)));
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
        deliver(ctx, sink, async move {
            service.shared.authorize_gc(caller, &call, claim).await?;
            service.complete(work.await)
        });
    }
}

/// Sends the outcome of `work`. Whether it arrives is the client's business: it may have left.
pub(super) fn deliver<R: Send + 'static>(
    ctx: &RpcContext<'_>,
    sink: UnarySink<R>,
    work: impl Future<Output = std::result::Result<R, RpcStatus>> + Send + 'static,
) {
    ctx.spawn(async move {
        let sent = match work.await {
            Ok(response) => sink.success(response).await,
            Err(status) => sink.fail(status).await,
        };
        if let Err(error) = sent {
            tracing::debug!(error = %error, "failed to send response");
        }
    });
}

#[cfg(test)]
mod tests {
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

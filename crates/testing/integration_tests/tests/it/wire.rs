//! Hand-built single requests, for cases that `tikv-client` never sends.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use futures::future::LocalBoxFuture;
use grpcio::{CallOption, Channel, ChannelBuilder, Client, EnvBuilder, MethodType, RpcStatus};
use kvproto::errorpb;
use kvproto::kvrpcpb::{self, Context, KeyError};
use kvproto::pdpb::{GetMembersRequest, GetRegionRequest, PdClient};
use protobuf::Message;
use test_cluster::TikvServer;
use test_support::bytes_rpc;
use test_tools::requests::{self, pair, put, range};
use test_tools::tier::time_limit;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Some tests send hundreds of megabytes.
const BYTES_TIMEOUT: Duration = Duration::from_secs(120);

/// A request of `tikvpb.Tikv` that this server implements.
pub(crate) trait Rpc: Message + Default {
    /// The method's path.
    const PATH: &'static str;
    /// The response type.
    type Response: Message + Default + Unpin;
    /// Returns the request context.
    fn context_mut(&mut self) -> &mut Context;
    /// Returns a request that is valid except for its empty context.
    fn sample() -> Self;
    /// Classifies a response.
    fn outcome(response: Self::Response) -> Outcome;
}

/// One RPC, whatever its type.
pub(crate) struct Live {
    /// Its name in the schema.
    pub(crate) name: &'static str,
    /// Its path.
    pub(crate) path: &'static str,
    send: for<'a> fn(&'a Wire, Context) -> LocalBoxFuture<'a, Outcome>,
}

impl Live {
    /// Sends a valid request with the given context.
    pub(crate) async fn send(&self, wire: &Wire, context: Context) -> Outcome {
        (self.send)(wire, context).await
    }
}

const KEY: &[u8] = b"wire-sample";
const TS: u64 = 400_000_000_000_000_000;

mod messages {
    pub(super) use kvproto::coprocessor::{Request, Response};
    pub(super) use kvproto::kvrpcpb::*;
}

macro_rules! rpcs {
    ($($name:literal $request:ident -> $response:ident by $errors:ident
       |$sample:ident| $fill:block)*) => {
        $(
            impl Rpc for messages::$request {
                const PATH: &'static str = concat!("/tikvpb.Tikv/", $name);
                type Response = messages::$response;
                fn context_mut(&mut self) -> &mut Context {
                    self.mut_context()
                }
                fn sample() -> Self {
                    let mut request = Self::default();
                    let $sample = &mut request;
                    $fill
                    request
                }
                fn outcome(response: Self::Response) -> Outcome {
                    rpcs!(@region $errors response);
                    let errors: Vec<String> = rpcs!(@$errors response);
                    if errors.is_empty() {
                        Outcome::Done(format!("{response:?}"))
                    } else {
                        Outcome::Rejected(errors)
                    }
                }
            }
        )*

        /// All of them.
        pub(crate) const LIVE: &[Live] = &[$(
            Live {
                name: $name,
                path: messages::$request::PATH,
                send: |wire, context| Box::pin(async move {
                    let mut request = messages::$request::sample();
                    *request.context_mut() = context;
                    wire.ask(&request).await
                }),
            },
        )*];
    };
    // Store-wide RPCs that are never rejected have no error field.
    (@region no_field $response:ident) => {};
    (@region $errors:ident $response:ident) => {
        if $response.has_region_error() {
            return Outcome::Region(Box::new($response.get_region_error().clone()));
        }
    };
    (@no_field $response:ident) => { Vec::new() };
    // Where a response keeps errors.
    (@text $response:ident) => {
        Some($response.get_error().to_owned()).into_iter().filter(|text| !text.is_empty()).collect()
    };
    (@one $response:ident) => { of_key($response.error.as_ref()).collect() };
    (@list $response:ident) => {
        $response.get_errors().iter().map(|error| format!("{error:?}")).collect()
    };
    (@pairs $response:ident) => {
        of_key($response.error.as_ref()).chain(of_pairs($response.get_pairs())).collect()
    };
    (@only_pairs $response:ident) => { of_pairs($response.get_pairs()).collect() };
    (@other $response:ident) => {
        Some($response.other_error.clone()).into_iter().filter(|text| !text.is_empty()).collect()
    };
    (@nowhere $response:ident) => { Vec::new() };
    (@kvs $response:ident) => { of_pairs($response.get_kvs()).collect() };
}

fn of_key(error: Option<&KeyError>) -> impl Iterator<Item = String> {
    error.map(|error| format!("{error:?}")).into_iter()
}

fn of_pairs(pairs: &[kvrpcpb::KvPair]) -> impl Iterator<Item = String> {
    pairs.iter().flat_map(|pair| of_key(pair.error.as_ref()))
}

rpcs! {
    "KvGet" GetRequest -> GetResponse by one |r| { r.set_key(KEY.into()); r.set_version(TS); }
    "KvScan" ScanRequest -> ScanResponse by pairs |r| { r.set_limit(1); r.set_version(TS); }
    // A checksum.
    "Coprocessor" Request -> Response by other |r| { r.set_tp(105); r.set_start_ts(TS); }
    "KvPrewrite" PrewriteRequest -> PrewriteResponse by list |r| {
        *r = requests::prewrite([put(KEY, "value")], TS);
        r.set_lock_ttl(1);
    }
    "KvFlush" FlushRequest -> FlushResponse by list |r| {
        r.mut_mutations().push(put(KEY, b"value"));
        r.set_primary_key(KEY.into());
        r.set_start_ts(TS);
        r.set_generation(1);
        r.set_lock_ttl(1);
    }
    "KvBufferBatchGet" BufferBatchGetRequest -> BufferBatchGetResponse by pairs |r| {
        r.mut_keys().push(KEY.into());
        r.set_version(TS);
    }
    "BroadcastTxnStatus" BroadcastTxnStatusRequest -> BroadcastTxnStatusResponse by no_field |r| {
        let mut status = kvrpcpb::TxnStatus::default();
        status.set_start_ts(TS);
        status.set_rolled_back(true);
        r.mut_txn_status().push(status);
    }
    "KvTxnHeartBeat" TxnHeartBeatRequest -> TxnHeartBeatResponse by one |r| {
        *r = requests::heartbeat(KEY, TS, 1);
    }
    "KvCheckTxnStatus" CheckTxnStatusRequest -> CheckTxnStatusResponse by one |r| {
        *r = requests::check_txn_status(KEY, TS, TS + 1);
    }
    "KvCommit" CommitRequest -> CommitResponse by one |r| {
        *r = requests::commit([KEY], TS, TS + 1);
    }
    "KvCleanup" CleanupRequest -> CleanupResponse by one |r| {
        r.set_key(KEY.into());
        r.set_start_version(TS);
    }
    "KvCheckSecondaryLocks" CheckSecondaryLocksRequest -> CheckSecondaryLocksResponse by one |r| {
        *r = requests::check_secondary_locks([KEY], TS);
    }
    "KvPessimisticLock" PessimisticLockRequest -> PessimisticLockResponse by list |r| {
        *r = requests::pessimistic_lock([KEY], TS, TS);
        r.set_lock_ttl(1);
        r.set_wait_timeout(-1);
    }
    "KVPessimisticRollback" PessimisticRollbackRequest -> PessimisticRollbackResponse by list |r| {
        *r = requests::pessimistic_rollback([KEY], TS, TS);
    }
    "GetLockWaitInfo" GetLockWaitInfoRequest -> GetLockWaitInfoResponse by text |r| { r.mut_context(); }
    "KvBatchGet" BatchGetRequest -> BatchGetResponse by pairs |r| {
        r.mut_keys().push(KEY.into());
        r.set_version(TS);
    }
    "KvBatchRollback" BatchRollbackRequest -> BatchRollbackResponse by one |r| {
        *r = requests::rollback([KEY], TS);
    }
    "KvScanLock" ScanLockRequest -> ScanLockResponse by one |r| { r.set_max_version(TS); r.set_limit(1); }
    "KvResolveLock" ResolveLockRequest -> ResolveLockResponse by one |r| { r.set_start_version(TS); }
    "KvDeleteRange" DeleteRangeRequest -> DeleteRangeResponse by text |r| {
        r.set_start_key(KEY.into());
        r.set_end_key([KEY, b"0"].concat());
    }
    // On an unused key. The second RPC finishes the flashback that the first prepares.
    "KvPrepareFlashbackToVersion" PrepareFlashbackToVersionRequest -> PrepareFlashbackToVersionResponse by text |r| {
        r.set_start_key(b"wire-untouched".to_vec());
        r.set_end_key(b"wire-untouched0".to_vec());
        r.set_version(TS - 1);
        r.set_start_ts(TS);
    }
    "KvFlashbackToVersion" FlashbackToVersionRequest -> FlashbackToVersionResponse by text |r| {
        r.set_start_key(b"wire-untouched".to_vec());
        r.set_end_key(b"wire-untouched0".to_vec());
        r.set_version(TS - 1);
        r.set_start_ts(TS);
        r.set_commit_ts(TS + 1);
    }
    "RawGet" RawGetRequest -> RawGetResponse by text |r| { r.set_key(KEY.into()); }
    "RawBatchGet" RawBatchGetRequest -> RawBatchGetResponse by only_pairs |r| { r.mut_keys().push(KEY.into()); }
    "RawPut" RawPutRequest -> RawPutResponse by text |r| {
        *r = requests::raw_put(KEY, "value");
    }
    "RawBatchPut" RawBatchPutRequest -> RawBatchPutResponse by text |r| {
        r.mut_pairs().push(pair(KEY, b"value"));
    }
    "RawDelete" RawDeleteRequest -> RawDeleteResponse by text |r| { r.set_key(KEY.into()); }
    "RawBatchDelete" RawBatchDeleteRequest -> RawBatchDeleteResponse by text |r| {
        r.mut_keys().push(KEY.into());
    }
    "RawScan" RawScanRequest -> RawScanResponse by kvs |r| { r.set_limit(1); }
    "RawDeleteRange" RawDeleteRangeRequest -> RawDeleteRangeResponse by text |r| {
        r.set_start_key(KEY.into());
        r.set_end_key([KEY, b"0"].concat());
    }
    "RawBatchScan" RawBatchScanRequest -> RawBatchScanResponse by kvs |r| {
        r.mut_ranges().push(range(KEY, b"x"));
        r.set_each_limit(1);
    }
    "RawCompareAndSwap" RawCASRequest -> RawCASResponse by text |r| {
        r.set_key(KEY.into());
        r.set_value(b"value".to_vec());
        r.set_previous_not_exist(true);
    }
    // Behind the other samples, which stay in the first region.
    "SplitRegion" SplitRegionRequest -> SplitRegionResponse by nowhere |r| {
        r.mut_split_keys().push(b"y".to_vec());
    }
    "ReadIndex" ReadIndexRequest -> ReadIndexResponse by nowhere |r| {
        r.set_start_ts(TS);
        r.mut_ranges().push(range(KEY, b"x"));
    }
    "GetHealthFeedback" GetHealthFeedbackRequest -> GetHealthFeedbackResponse by nowhere |r| {
        r.mut_context();
    }
    "RawGetKeyTTL" RawGetKeyTTLRequest -> RawGetKeyTTLResponse by text |r| { r.set_key(KEY.into()); }
    "UnsafeDestroyRange" UnsafeDestroyRangeRequest -> UnsafeDestroyRangeResponse by text |r| {
        *r = destroy_range(KEY, &[KEY, b"0"].concat());
    }
    "RawChecksum" RawChecksumRequest -> RawChecksumResponse by text |r| {
        r.mut_ranges().push(range(KEY, b"x"));
    }
    "MvccGetByKey" MvccGetByKeyRequest -> MvccGetByKeyResponse by text |r| { r.set_key(KEY.into()); }
    "MvccGetByStartTs" MvccGetByStartTsRequest -> MvccGetByStartTsResponse by text |r| {
        r.set_start_ts(TS);
    }
}

/// The implemented streaming RPCs; [`LIVE`] has the unary ones.
pub(crate) const LIVE_STREAMS: &[&str] = &[
    "Raft",
    "BatchRaft",
    "Snapshot",
    "BatchCommands",
    "CoprocessorStream",
];

/// The implemented unary RPCs that have no request context.
pub(crate) const LIVE_WITHOUT_CONTEXT: &[&str] = &["CheckLeader", "GetStoreSafeTS"];

/// Destroys both kinds of keys in `[start, end)` on one store, without Raft, as `tikv-ctl` does.
pub(crate) fn destroy_range(start: &[u8], end: &[u8]) -> kvrpcpb::UnsafeDestroyRangeRequest {
    let mut request = kvrpcpb::UnsafeDestroyRangeRequest::default();
    request.set_start_key(start.into());
    request.set_end_key(end.into());
    request
        .mut_context()
        .set_request_source("internal_destroy_raw_keys".to_owned());
    request
}

/// Runs a coprocessor plan of type `kind` on one range, at `ts`.
pub(crate) fn coprocessor(
    kind: i64,
    plan: &dyn Message,
    keys: Range<Vec<u8>>,
    ts: u64,
) -> messages::Request {
    let mut request = messages::Request::default();
    request.set_tp(kind);
    request.set_data(plan.write_to_bytes().unwrap());
    request.set_start_ts(ts);

    let range = request.ranges.push_default();
    range.set_start(keys.start);
    range.set_end(keys.end);
    request
}

/// How the server dealt with a request.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The response has no error.
    Done(String),
    /// The response has command errors.
    Rejected(Vec<String>),
    /// The response has a region error.
    Region(Box<errorpb::Error>),
    /// The call itself failed.
    Status(RpcStatus),
}

/// Returns a client for the PD of a server.
pub(crate) fn pd_client(server: &TikvServer) -> PdClient {
    pd_client_at(&server.pd_endpoints()[0])
}

/// Returns a client for the PD at an address.
pub(crate) fn pd_client_at(endpoint: &str) -> PdClient {
    PdClient::new(channel(endpoint))
}

/// A connection to one server.
pub(crate) struct Wire {
    client: Client,
    ctx: Context,
}

impl Wire {
    /// Connects, and gets from PD the region that covers every key: see
    /// `ServerBuilder::one_region`.
    pub(crate) async fn connect(server: &TikvServer) -> Wire {
        let pd = pd_client(server);
        let members = pd
            .get_members_async_opt(&GetMembersRequest::default(), options())
            .unwrap();
        let cluster_id = members.await.unwrap().get_header().get_cluster_id();
        let mut request = GetRegionRequest::default();
        request.mut_header().set_cluster_id(cluster_id);
        let reply = pd
            .get_region_async_opt(&request, options())
            .unwrap()
            .await
            .unwrap();
        let mut ctx = Context::default();
        ctx.set_region_id(reply.get_region().get_id());
        ctx.set_region_epoch(reply.get_region().get_region_epoch().clone());
        ctx.set_peer(reply.get_leader().clone());
        ctx.set_cluster_id(cluster_id);
        Wire {
            client: Client::new(channel(&server.client_address().to_string())),
            ctx,
        }
    }

    /// Requests name this version from now on.
    pub(crate) fn speak(&mut self, version: kvrpcpb::APIVersion) {
        self.ctx.set_api_version(version);
    }

    /// Returns a request context that the server accepts.
    pub(crate) fn ctx(&self) -> Context {
        self.ctx.clone()
    }

    /// Sends a request as it is.
    pub(crate) async fn ask<R: Rpc>(&self, request: &R) -> Outcome {
        match self.exchange(request).await {
            Ok(response) => R::outcome(response),
            Err(status) => Outcome::Status(status),
        }
    }

    /// Sends a request with a valid context and expects a response, which may hold errors.
    pub(crate) async fn call<R: Rpc>(&self, mut request: R) -> R::Response {
        let mut context = self.ctx();
        context.set_request_source(request.context_mut().get_request_source().to_owned());

        *request.context_mut() = context;
        self.response(&request).await
    }

    /// Sends a request with a valid context, and expects a response without any error.
    pub(crate) async fn serve<R: Rpc>(&self, request: R) {
        let outcome = R::outcome(self.call(request).await);
        assert!(
            matches!(outcome, Outcome::Done(_)),
            "{}: {outcome:?}",
            R::PATH
        );
    }

    /// Sends a sample modified by `change`, with a valid context.
    pub(crate) async fn try_with<R: Rpc>(&self, change: impl FnOnce(&mut R)) -> Outcome {
        let mut request = R::sample();
        *request.context_mut() = self.ctx();
        change(&mut request);
        self.ask(&request).await
    }

    /// Sends a request as it is and expects a response.
    pub(crate) async fn response<R: Rpc>(&self, request: &R) -> R::Response {
        match self.exchange(request).await {
            Ok(response) => response,
            Err(status) => panic!("{} failed: {status}", R::PATH),
        }
    }

    async fn exchange<R: Rpc>(&self, request: &R) -> Result<R::Response, RpcStatus> {
        let bytes = request.write_to_bytes().unwrap();
        let method = bytes_rpc::method(MethodType::Unary, R::PATH);

        let call = self.client.unary_call_async(&method, &bytes, options());
        let response = status(call.unwrap().await)?;
        Ok(R::Response::parse_from_bytes(&response).unwrap())
    }

    /// Sends raw bytes and returns the bytes of the response.
    pub(crate) async fn send_bytes(
        &self,
        path: &str,
        bytes: Vec<u8>,
    ) -> Result<Vec<u8>, RpcStatus> {
        let method = bytes_rpc::method(MethodType::Unary, path);
        let options = options().timeout(time_limit(BYTES_TIMEOUT));

        status(
            self.client
                .unary_call_async(&method, &bytes, options)
                .unwrap()
                .await,
        )
    }

    /// Sends an empty message to an RPC of any shape, and returns its first response, if it has
    /// one. A unary call would not end while a second response is unread.
    pub(crate) async fn probe(&self, path: &str) -> Result<Option<Vec<u8>>, RpcStatus> {
        let method = bytes_rpc::method(MethodType::ServerStreaming, path);
        let call = self
            .client
            .server_streaming(&method, &Vec::new(), options());

        status(call.unwrap().try_next().await)
    }

    /// Prewrites like a client that then dies.
    pub(crate) async fn prewrite(
        &self,
        primary: &[u8],
        keys: &[&[u8]],
        start_ts: u64,
        ttl_ms: u64,
    ) {
        let mutations = keys.iter().map(|key| put(key, "of a dead client"));
        let mut request = requests::prewrite(mutations, start_ts);
        request.set_primary_lock(primary.into());
        request.set_lock_ttl(ttl_ms);
        request.set_txn_size(keys.len() as u64);

        self.serve(request).await;
    }
}

fn status<T>(result: grpcio::Result<T>) -> Result<T, RpcStatus> {
    match result {
        Ok(response) => Ok(response),
        Err(grpcio::Error::RpcFailure(status)) => Err(status),
        Err(other) => panic!("a call that did not reach the server: {other}"),
    }
}

fn options() -> CallOption {
    CallOption::default()
        .timeout(time_limit(TIMEOUT))
        .wait_for_ready(true)
}

pub(crate) fn channel(address: &str) -> Channel {
    let environment = Arc::new(EnvBuilder::new().cq_count(1).build());
    ChannelBuilder::new(environment)
        .use_local_subchannel_pool(true)
        .connect(address)
}

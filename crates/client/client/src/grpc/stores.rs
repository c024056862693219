//! The connections to stores: dialling them, and choosing between BatchCommands and a unary call.
//!
//! A request is sent only on a connection that has been established. So the failure to reach a
//! store leaves no doubt about a write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use futures::future::{BoxFuture, Shared};
use futures::stream::BoxStream;
use grpcio::{Channel, Environment, RpcStatusCode};
use kvproto::cdcpb::{ChangeDataEvent, ChangeDataRequest};
use kvproto::metapb::Store;
use kvproto::tikvpb::{
    BatchCommandsRequest_Request_oneof_cmd as BatchedRequest,
    BatchCommandsResponse_Response_oneof_cmd as BatchedResponse, TikvClient,
};
use parking_lot::Mutex;
use pd_client::{PdClient as _, RpcClient};
use protobuf::Message as _;
use runtime::Runtime;
use security::{Dial, Recipient, Security, becomes_ready};

use super::batch_stream::BatchStream;
use super::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};
use crate::message::{Request, Response, rpcs};
use crate::transport::{CallError, StoreKind, Transport};
use crate::watch::wire::WatchHeaders;

/// A larger request is a unary call. It would delay the others on the stream, and end the stream if
/// it exceeded the store's limit.
const BATCHED_REQUEST_BYTES_MAX: usize = 1 << 20;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a dial waits for PD if it knows the store's previous address.
const ADDRESS_LOOKUP_TIMEOUT: Duration = Duration::from_millis(200);

/// The field of `metapb.Store` in which only this project's server registers its profile.
const STORE_PROFILE_FIELD: u32 = 20_160;

/// An attempt to connect, which all concurrent calls share, and later its result.
type PendingConnection = Shared<BoxFuture<'static, Result<Arc<Connection>, String>>>;

struct Connection {
    unary: TikvClient,
    batched: BatchStream,
}

pub(super) struct GrpcStores {
    dialer: Arc<Dialer>,
    cluster_id: u64,
    /// By store id.
    dials: Mutex<BTreeMap<u64, PendingConnection>>,
}

impl GrpcStores {
    pub(super) fn new(
        pd: RpcClient,
        security: Security,
        env: Arc<Environment>,
        runtime: Runtime,
    ) -> GrpcStores {
        GrpcStores {
            cluster_id: pd.cluster_id(),
            dialer: Arc::new(Dialer {
                pd,
                security,
                env,
                runtime,
                addresses: Mutex::default(),
                kinds: Mutex::default(),
            }),
            dials: Mutex::default(),
        }
    }

    async fn connection(&self, store_id: u64) -> Result<Arc<Connection>, String> {
        let dial = {
            let mut dials = self.dials.lock();
            let current = dials.get(&store_id);

            match current.map(|dial| (dial, dial.peek())) {
                Some((_, Some(Ok(connection)))) if connection.batched.is_open() => {
                    return Ok(connection.clone());
                }
                Some((in_progress, None)) => in_progress.clone(),
                _ => {
                    let dial = self.dialer.start(store_id);
                    dials.insert(store_id, dial.clone());
                    dial
                }
            }
        };
        dial.await
    }

    async fn send(&self, store_id: u64, mut request: Request) -> Result<Response, CallError> {
        let connection = self.connection(store_id).await;
        let connection = connection.map_err(CallError::NotSent)?;

        // A store of another cluster may have taken over the address.
        request.context_mut().set_cluster_id(self.cluster_id);

        let bytes = request.encoded_bytes();
        if bytes > BATCHED_REQUEST_BYTES_MAX {
            return call_unary(&connection.unary, request).await;
        }

        match into_batched(request) {
            Batching::Unsupported(request) => call_unary(&connection.unary, request).await,
            Batching::Supported(request) => {
                let response = connection.batched.call(request, bytes).await?;
                let unknown = || CallError::Rejected("the store does not know the RPC".to_owned());
                response.and_then(from_batched).ok_or_else(unknown)
            }
        }
    }
}

impl Transport for GrpcStores {
    fn call(&self, store_id: u64, request: Request) -> BoxFuture<'_, Result<Response, CallError>> {
        self.send(store_id, request).boxed()
    }

    fn disconnect(&self, store_id: u64) {
        self.dials.lock().remove(&store_id);
    }

    fn store_kind(&self, store_id: u64) -> StoreKind {
        let kinds = self.dialer.kinds.lock();
        kinds.get(&store_id).copied().unwrap_or(StoreKind::Tikv)
    }

    fn open_feed(
        &self,
        store_id: u64,
        headers: &WatchHeaders,
        requests: UnboundedReceiver<ChangeDataRequest>,
    ) -> BoxStream<'static, Result<ChangeDataEvent, CallError>> {
        super::feed::open(&self.dialer, store_id, headers.clone(), requests)
    }
}

pub(super) struct Dialer {
    pd: RpcClient,
    /// Read at each dial, so that a new connection presents the current certificate.
    security: Security,
    env: Arc<Environment>,
    runtime: Runtime,
    /// The last address of each store.
    addresses: Mutex<BTreeMap<u64, String>>,
    /// The kind of each store that has been dialled.
    kinds: Mutex<BTreeMap<u64, StoreKind>>,
}

impl Dialer {
    /// A dial is a task of its own. If it were left unpolled by callers that have given up, it
    /// could hold the lock of the search for the PD leader forever.
    fn start(self: &Arc<Self>, store_id: u64) -> PendingConnection {
        let task = self.runtime.spawner.spawn(self.clone().connect(store_id));

        let result = task.map(|ended| ended.unwrap_or_else(|error| Err(error.to_string())));
        result.boxed().shared()
    }

    /// Like [`start`](Self::start), for a connection that carries no requests.
    pub(super) fn start_channel(
        self: &Arc<Self>,
        store_id: u64,
    ) -> impl Future<Output = Result<Channel, String>> + use<> {
        let dialer = self.clone();
        let task = self
            .runtime
            .spawner
            .spawn(async move { dialer.channel(store_id).await });

        task.map(|ended| ended.unwrap_or_else(|error| Err(error.to_string())))
    }

    pub(super) fn cluster_id(&self) -> u64 {
        self.pd.cluster_id()
    }

    async fn connect(self: Arc<Self>, store_id: u64) -> Result<Arc<Connection>, String> {
        let unary = TikvClient::new(self.channel(store_id).await?);

        let batched = BatchStream::open(&unary).map_err(|error| error.to_string())?;
        Ok(Arc::new(Connection { unary, batched }))
    }

    async fn channel(&self, store_id: u64) -> Result<Channel, String> {
        let address = self.address_of(store_id).await?;

        // Each request names its cluster and its store. A mismatch is then a definite rejection,
        // whereas a failed stream would leave the outcome of a commit unknown.
        let channel = Dial::new(self.env.clone(), Recipient::ANY)
            .keepalive(KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT)
            .open(&self.security, &address);

        if !becomes_ready(&channel, CONNECT_TIMEOUT).await {
            return Err(format!("failed to connect to {address}"));
        }
        Ok(channel)
    }

    /// Asks PD at each dial, because a restarted store may have a new address.
    async fn address_of(&self, store_id: u64) -> Result<String, String> {
        let previous = self.addresses.lock().get(&store_id).cloned();
        let lookup = self.pd.get_store(store_id);

        let (mut store, _) = match previous {
            None => lookup.await.map_err(|error| format!("PD: {error}"))?,
            Some(previous) => match self
                .runtime
                .timer
                .timeout(ADDRESS_LOOKUP_TIMEOUT, lookup)
                .await
            {
                Ok(Ok(found)) => found,
                _ => return Ok(previous),
            },
        };

        self.kinds.lock().insert(store_id, kind_of(&store));

        let address = store.take_address();
        self.addresses.lock().insert(store_id, address.clone());
        Ok(address)
    }
}

fn kind_of(store: &Store) -> StoreKind {
    match store.get_unknown_fields().get(STORE_PROFILE_FIELD) {
        Some(_) => StoreKind::Native,
        None => StoreKind::Tikv,
    }
}

/// A request, by whether BatchCommands has a case for it.
#[allow(clippy::large_enum_variant, reason = "it is matched at once")]
enum Batching {
    Supported(BatchedRequest),
    Unsupported(Request),
}

macro_rules! implement_dispatch {
    ($(
        $variant:ident: $request:ident => $response:ident, $method:ident $(, batch $case:ident)?;
    )*) => {
        fn into_batched(request: Request) -> Batching {
            match request {
                $($(Request::$variant(request) => {
                    Batching::Supported(BatchedRequest::$case(request))
                })?)*
                request => Batching::Unsupported(request),
            }
        }

        fn from_batched(response: BatchedResponse) -> Option<Response> {
            match response {
                $($(BatchedResponse::$case(response) => Some(Response::$variant(response)),)?)*
                _ => None,
            }
        }

        fn start_unary(
            client: &TikvClient,
            request: &Request,
        ) -> grpcio::Result<BoxFuture<'static, grpcio::Result<Response>>> {
            match request {
                $(Request::$variant(request) => {
                    let receiver = client.$method(request)?;
                    Ok(receiver.map(|result| result.map(Response::$variant)).boxed())
                })*
            }
        }
    };
}

rpcs!(implement_dispatch);

/// Sends a request as a call of its own.
pub async fn call_unary(client: &TikvClient, request: Request) -> Result<Response, CallError> {
    let call = start_unary(client, &request);
    let call = call.map_err(|error| CallError::NotSent(error.to_string()))?;

    call.await.map_err(|error| call_error(&error))
}

/// Classifies the failure of a call whose request has been sent.
pub(super) fn call_error(error: &grpcio::Error) -> CallError {
    let grpcio::Error::RpcFailure(status) = error else {
        return CallError::NoResponse(error.to_string());
    };

    // gRPC reports these before the store's handler sees the request.
    let is_too_large = status.code() == RpcStatusCode::RESOURCE_EXHAUSTED
        && status.message().contains("larger than max");
    let is_rejected = [
        RpcStatusCode::UNIMPLEMENTED,
        RpcStatusCode::UNAUTHENTICATED,
        RpcStatusCode::PERMISSION_DENIED,
    ]
    .contains(&status.code());

    match is_too_large || is_rejected {
        true => CallError::Rejected(status.message().to_owned()),
        false => CallError::NoResponse(error.to_string()),
    }
}

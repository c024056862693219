//! Request forwarding: a client that cannot reach a store sends its calls through another one, and
//! names the receiver in the metadata `tikv-forwarded-host`.
//!
//! The forwarded call has no such metadata, so it travels one hop at most. It is passed on without
//! a check or a retry, and the receiver's status is returned as it is. It names the client, because
//! the receiver sees only this store's certificate.

use std::sync::{Arc, LazyLock};

use futures::future::{BoxFuture, Either, select};
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use grpcio::{
    Channel, Client, DuplexSink, Marshaller, Method, MethodType, RequestStream, RpcContext,
    RpcStatus, RpcStatusCode, UnarySink, WriteFlags,
};
use kvproto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse, TikvClient};
use protobuf::Message;
use security::Caller;

use crate::metrics;
use crate::rpc_table::{RPCS, RpcId};

const FORWARDED_HOST: &str = "tikv-forwarded-host";

/// The stores to which a service may forward calls.
pub trait ForwardTargets: Send + Sync {
    /// Returns whether `address` is that of this store.
    fn is_local(&self, address: &str) -> bool;

    /// Returns a channel to the store at `address`, or the status for a client that has named an
    /// address outside the cluster.
    fn channel(&self, address: &str) -> BoxFuture<'static, Result<Channel, RpcStatus>>;
}

/// The channel of a call that must be forwarded.
pub(crate) struct Forward(BoxFuture<'static, Result<Channel, RpcStatus>>);

impl Forward {
    /// Returns `None` if the call is for this store.
    pub(crate) fn of(
        ctx: &RpcContext<'_>,
        targets: Option<&Arc<dyn ForwardTargets>>,
    ) -> Option<Forward> {
        let mut headers = ctx.request_headers().iter();
        let (_, address) = headers.find(|(name, it)| *name == FORWARDED_HOST && !it.is_empty())?;
        let address = String::from_utf8_lossy(address);
        match targets {
            Some(targets) if targets.is_local(&address) => None,
            Some(targets) => Some(Forward(targets.channel(&address))),
            None => {
                let reason = "this server does not forward requests".to_owned();
                let status = RpcStatus::with_message(RpcStatusCode::UNIMPLEMENTED, reason);
                Some(Forward(Box::pin(std::future::ready(Err(status)))))
            }
        }
    }

    pub(crate) async fn unary<Req: Message, Resp: Message + Unpin>(
        self,
        rpc: RpcId,
        caller: Option<Caller>,
        request: Req,
        sink: UnarySink<Resp>,
    ) {
        let method = Method {
            ty: MethodType::Unary,
            name: path(rpc),
            req_mar: marshaller(),
            resp_mar: marshaller(),
        };
        let call = async move {
            let client = Client::new(self.0.await?);
            let options = Caller::forwarding(caller.as_ref()).map_err(status)?;
            let response = client.unary_call_async(&method, &request, options);
            response.map_err(status)?.await.map_err(status)
        };
        let response = call.await;
        metrics::forwarded(rpc.rpc().handler, response.is_ok());
        // The client may have disconnected.
        let _ = match response {
            Ok(response) => sink.success(response).await,
            Err(status) => sink.fail(status).await,
        };
    }

    pub(crate) async fn batch_commands(
        self,
        caller: Option<Caller>,
        requests: RequestStream<BatchCommandsRequest>,
        mut sink: DuplexSink<BatchCommandsResponse>,
    ) {
        // Dropping the requests would cancel the call before its status is sent.
        let mut requests = requests.map_ok(|it| (it, WriteFlags::default()));
        let relay = async {
            let client = TikvClient::new(self.0.await?);
            let options = Caller::forwarding(caller.as_ref()).map_err(status)?;
            let (mut upstream, responses) = client.batch_commands_opt(options).map_err(status)?;
            metrics::forwarded("batch_commands", true);
            let mut responses = responses.map(|it| it.map(|it| (it, WriteFlags::default())));
            let up = async {
                upstream.send_all(&mut requests).await?;
                upstream.close().await
            };
            let ended = match select(Box::pin(up), sink.send_all(&mut responses)).await {
                // After a failed send, the responses end with the receiver's status.
                Either::Left((Ok(()) | Err(grpcio::Error::RpcFinished(_)), down)) => down.await,
                Either::Left((Err(error), _)) => Err(error),
                Either::Right((ended, _)) => ended,
            };
            ended.map_err(status)
        };
        // The client may have disconnected.
        let _ = match relay.await {
            Ok(()) => sink.close().await,
            Err(status) => {
                metrics::forwarded("batch_commands", false);
                sink.fail(status).await
            }
        };
    }
}

/// Returns the name under which gRPC knows a method.
fn path(rpc: RpcId) -> &'static str {
    static PATHS: LazyLock<Vec<(&str, String)>> = LazyLock::new(|| {
        let paths = RPCS
            .iter()
            .map(|it| (it.name, format!("/tikvpb.Tikv/{}", it.name)));
        paths.collect()
    });
    let found = PATHS.iter().find(|(name, _)| *name == rpc.rpc().name);
    found.map_or("", |(_, path)| path)
}

fn marshaller<M: Message>() -> Marshaller<M> {
    Marshaller {
        ser: grpcio::pb_ser,
        de: grpcio::pb_de,
    }
}

fn status(error: grpcio::Error) -> RpcStatus {
    match error {
        grpcio::Error::RpcFailure(status) => status,
        error => RpcStatus::with_message(
            RpcStatusCode::UNAVAILABLE,
            format!("forwarding failed: {error}"),
        ),
    }
}

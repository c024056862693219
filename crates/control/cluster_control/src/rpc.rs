//! Unary gRPC calls whose messages are JSON documents.

use std::io::Read as _;
use std::time::Duration;

use futures::future::BoxFuture;
use grpcio::{
    CallOption, Channel, Client, GrpcSlice, Marshaller, MessageReader, Method, MethodType,
    RpcContext, RpcStatus, RpcStatusCode, Service, ServiceBuilder,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The end of the rejection of a request for another store. Other versions send the same text.
pub(crate) const WRONG_RECIPIENT: &str = "responds at its address";

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The server responds, but its version lacks the RPC.
    #[error("the server's version does not support this request")]
    Unimplemented,
    /// The server has rejected the request.
    #[error("{0}")]
    Rejected(String),
    /// Another store responds at the address of the one that the request is for.
    #[error("{0}")]
    WrongRecipient(String),
    /// The server has not responded in time.
    #[error("{0}")]
    Unreachable(String),
}

impl Error {
    /// Returns whether the addressed store itself has sent this error, and so is running.
    pub fn is_from_recipient(&self) -> bool {
        matches!(self, Error::Unimplemented | Error::Rejected(_))
    }
}

impl From<grpcio::Error> for Error {
    fn from(error: grpcio::Error) -> Error {
        let grpcio::Error::RpcFailure(status) = error else {
            return Error::Unreachable(error.to_string());
        };
        match status.code() {
            RpcStatusCode::UNIMPLEMENTED => Error::Unimplemented,
            RpcStatusCode::FAILED_PRECONDITION if status.message().ends_with(WRONG_RECIPIENT) => {
                Error::WrongRecipient(status.message().to_owned())
            }
            RpcStatusCode::FAILED_PRECONDITION => Error::Rejected(status.message().to_owned()),
            RpcStatusCode::DEADLINE_EXCEEDED => Error::Unreachable("timed out".to_owned()),
            _ => Error::Unreachable(status.message().to_owned()),
        }
    }
}

fn json<T: Serialize + DeserializeOwned>() -> Marshaller<T> {
    Marshaller {
        ser: |message, buffer| {
            let bytes = serde_json::to_vec(message);
            *buffer = GrpcSlice::from(bytes.map_err(|error| grpcio::Error::Codec(error.into()))?);
            Ok(())
        },
        de: |mut reader: MessageReader| {
            let mut bytes = Vec::with_capacity(reader.len());
            let read = reader.read_to_end(&mut bytes);
            read.map_err(|error| grpcio::Error::Codec(error.into()))?;
            serde_json::from_slice(&bytes).map_err(|error| grpcio::Error::Codec(error.into()))
        },
    }
}

fn method<Q, R>(path: &'static str) -> Method<Q, R>
where
    Q: Serialize + DeserializeOwned,
    R: Serialize + DeserializeOwned,
{
    Method {
        ty: MethodType::Unary,
        name: path,
        req_mar: json(),
        resp_mar: json(),
    }
}

/// Calls the RPC at `path`. It fails at once if the channel cannot connect.
pub fn call<Q, R>(
    channel: Channel,
    path: &'static str,
    request: &Q,
    timeout: Duration,
) -> BoxFuture<'static, Result<R>>
where
    Q: Serialize + DeserializeOwned,
    R: Serialize + DeserializeOwned + Unpin + Send + 'static,
{
    let client = Client::new(channel);
    let option = CallOption::default().timeout(timeout);
    let response = client.unary_call_async(&method(path), request, option);
    Box::pin(async move {
        // The call ends with the last handle of its channel.
        let _client = client;
        Ok(response?.await?)
    })
}

/// Returns a service that responds at `path` with the result of `handle`. The caller gets its error
/// as [`Error::Rejected`].
pub fn service<Q, R>(
    path: &'static str,
    handle: impl Fn(Q) -> BoxFuture<'static, std::result::Result<R, String>> + Clone + Send + 'static,
) -> Service
where
    Q: Serialize + DeserializeOwned + 'static,
    R: Serialize + DeserializeOwned + Send + 'static,
{
    service_with_context(path, move |_, request| handle(request))
}

/// Like [`service`], for a handler that needs to know its caller.
pub(crate) fn service_with_context<Q, R>(
    path: &'static str,
    handle: impl Fn(&RpcContext<'_>, Q) -> BoxFuture<'static, std::result::Result<R, String>>
    + Clone
    + Send
    + 'static,
) -> Service
where
    Q: Serialize + DeserializeOwned + 'static,
    R: Serialize + DeserializeOwned + Send + 'static,
{
    let method = method::<Q, R>(path);
    let builder = ServiceBuilder::new().add_unary_handler(&method, move |ctx, request, sink| {
        let response = handle(&ctx, request);
        ctx.spawn(async move {
            let code = RpcStatusCode::FAILED_PRECONDITION;
            let sent = match response.await {
                Ok(response) => sink.success(response),
                Err(reason) => sink.fail(RpcStatus::with_message(code, reason)),
            };
            // The caller may have disconnected.
            let _ = sent.await;
        });
    });
    builder.build()
}

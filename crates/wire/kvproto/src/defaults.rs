//! The default handler of the RPCs that have a request stream.

use std::future::Future;

use grpcio::{RequestStream, RpcContext, RpcStatus, RpcStatusCode};

/// Responds with `UNIMPLEMENTED` through `fail`, which is that method of the call's sink.
pub(crate) fn reject<T, F>(
    context: &RpcContext<'_>,
    requests: RequestStream<T>,
    fail: impl FnOnce(RpcStatus) -> F,
) where
    T: Send + 'static,
    F: Future + Send + 'static,
{
    let rejection = fail(RpcStatus::new(RpcStatusCode::UNIMPLEMENTED));

    context.spawn(async move {
        // This fails only if the client has disconnected.
        let _ = rejection.await;

        // Dropping the requests cancels the call, so the status must have been sent before.
        drop(requests);
    });
}

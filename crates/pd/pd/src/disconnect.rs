//! Notices that the client of a gRPC stream is gone, while the server has nothing to send.
//!
//! The end of the request stream does not say that. A client may close only its sending side, and
//! go on reading responses.

use std::future::poll_fn;
use std::task::Poll;

use futures::{Sink, SinkExt as _};

/// Completes when the client has cancelled the call, or its connection has broken. Nothing may be
/// sent to `sink` after that.
pub async fn until_disconnected<S, Item>(sink: &mut S) -> grpcio::Error
where
    S: Sink<Item, Error = grpcio::Error> + Unpin,
{
    // Each poll of the sink also asks gRPC to wake this task at the end of the call.
    let has_failed = poll_fn(|context| match sink.poll_ready_unpin(context) {
        Poll::Ready(Err(error)) => Poll::Ready(error),
        Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
    });

    has_failed.await
}

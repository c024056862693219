//! What carries the batches of a stream: gRPC, or a simulated network.

use futures::future::BoxFuture;
use kvproto::tikvpb::BatchRaftMessage;

/// A replacement for the gRPC connections of Raft streams. The queues, batches, backoff and
/// delivery reports above it stay the same.
pub trait Sockets: Send + Sync {
    /// Connects to a store, or returns the reason why that failed.
    fn connect(&self, store_id: u64) -> BoxFuture<'static, Result<Box<dyn Socket>, String>>;

    /// Returns the number of streams to each store, and the bytes that may be queued for them.
    fn limits(&self) -> (usize, usize);
}

/// One connection of [`Sockets`].
pub trait Socket: Send {
    /// Completes when the socket can take the next batch, or with the reason why it has broken.
    fn send(&mut self, batch: BatchRaftMessage) -> BoxFuture<'_, Result<(), String>>;
}

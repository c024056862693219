//! Resolves store ids to addresses for the sending side.

use futures::future::BoxFuture;

/// Resolves the addresses of other stores. It is called for each new connection.
pub trait Addresses: Send + Sync {
    /// Returns the `host:port` on which the store listens for other stores.
    fn address(&self, store_id: u64) -> BoxFuture<'static, Result<String, NoAddress>>;

    /// Returns what the log calls the destinations.
    fn kind(&self) -> &'static str {
        "store"
    }
}

/// The reason why a store has no address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoAddress {
    /// The store was removed from the cluster. Nothing is sent to it any more.
    Removed,
    /// The address cannot be resolved now, for the given reason. A retry may succeed.
    Unknown(String),
}

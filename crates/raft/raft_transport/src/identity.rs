//! The identity of a store, and the headers that carry it on a stream.

/// The header with the sender's cluster id. TiKV does not send it.
pub const CLUSTER_HEADER: &str = "cluster_id";
/// The header with the sender's store id.
pub(crate) const STORE_HEADER: &str = "source_store_id";
/// The header with the recipient's store id, on streams whose messages do not name it.
pub(crate) const TARGET_HEADER: &str = "target_store_id";

/// The cluster and store that a service or client acts for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceIdentity {
    /// The cluster id. A request with another cluster id is rejected.
    pub cluster_id: u64,
    /// The store id.
    pub store_id: u64,
}

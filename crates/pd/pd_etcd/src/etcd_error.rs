//! The errors of the etcd API. Their texts are etcd's, because clients compare them.

/// The result of an etcd operation.
pub type EtcdResult<T> = std::result::Result<T, EtcdError>;

/// The reason that an etcd request is rejected. The gRPC API maps each variant to etcd's status
/// code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EtcdError {
    /// A key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// A put keeps the value or lease of a key that does not exist.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A put sets `ignore_value` and also has a value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A put sets `ignore_lease` and also has a lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// A transaction has too many operations.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    /// The ranges of a transaction cover too many keys. etcd has no such error.
    #[error("etcdserver: txn request scans more than {keys_max} keys, use fewer or smaller ranges")]
    TooManyKeysScanned {
        /// The limit, for the current size of the store.
        keys_max: usize,
    },
    /// A transaction writes a key twice.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// The requested revision has been compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted {
        /// The earliest revision that can be read.
        compact_revision: i64,
    },
    /// The revision does not exist yet.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The store would exceed its size limit.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The response would exceed the size limit.
    #[error("etcdserver: response is too large")]
    ResponseTooLarge,
    /// No lease has this id.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease has this id already.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The lease TTL is too large.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// Too many requests are pending, or too many leases exist.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
}

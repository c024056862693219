//! Why a node does not start.

/// The result of starting a node.
pub type Result<T> = std::result::Result<T, Error>;

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] node_config::Error),
    /// The data directory cannot be used, or does not suit the cluster or the configuration.
    #[error(transparent)]
    DataDir(data_dir::Error),
    /// The TLS certificates are invalid or unreadable.
    #[error("security: {0}")]
    Security(#[from] security::Error),
    /// Binding a listen address failed.
    #[error("{what}: cannot listen on {addr}: {error}")]
    Bind {
        /// The configuration key of the address.
        what: &'static str,
        /// The address.
        addr: String,
        /// The I/O error.
        error: std::io::Error,
    },
    /// A thread, an event loop or a pool cannot be started.
    #[error("cannot start threads: {0}")]
    Thread(std::io::Error),
    /// The gRPC server failed to start.
    #[error("gRPC: {0}")]
    Grpc(String),
    /// The storage engine returned an error.
    #[error("engine: {0}")]
    Engine(#[from] engine_traits::Error),
    /// The region cannot be read.
    #[error("region: {0}")]
    Kv(#[from] kv::Error),
    /// PD returned an error or is unreachable.
    #[error("PD: {0}")]
    Pd(#[from] pd_client::Error),
    /// The embedded PD failed to start.
    #[error("embedded PD: {0}")]
    EmbeddedPd(String),
    /// The store cannot be part of the cluster, for this reason.
    #[error("{0}")]
    Rejected(String),
}

impl From<data_dir::Error> for Error {
    fn from(error: data_dir::Error) -> Error {
        match error {
            // The start retries a step in which PD was unreachable, whichever crate called it.
            data_dir::Error::Pd(error) => Error::Pd(error),
            error => Error::DataDir(error),
        }
    }
}

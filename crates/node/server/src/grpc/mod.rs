//! The gRPC server of a store, and its threads.
//!
//! The path of a request is built in this order:
//!
//! 1. [`Server::new`] wraps the storage in a `Service`.
//! 2. The [`BuilderFactory`](builder::BuilderFactory) registers that with `create_tikv`, once for
//!    each port.
//! 3. gRPC then calls the handlers that `handle_request!` has generated for `Service`.

mod builder;
mod forwarding;
mod server;
mod threads;

pub(crate) use builder::MESSAGE_BYTES_MAX;
pub(crate) use forwarding::ClusterStores;
pub use server::ServiceFactory;
pub(crate) use server::{PortOptions, Server, ServerOptions};
pub(crate) use threads::{GrpcThreads, grpc_yield};

//! The gRPC server of a store, and its threads.
//!
//! A request's path is built in this order: [`Server::new`] wraps the storage in a `Service`, and
//! [`BuilderFactory`] registers that with `create_tikv`.

mod builder;
mod forwarding;
mod server;
mod setup;
mod threads;

pub use builder::{BuilderFactory, GrpcBuilderFactory, ServiceFactory};
pub(crate) use forwarding::ClusterStores;
pub use server::Server;
pub(crate) use setup::{ClusterLinks, PeerPortSetup};
pub use setup::{ServerOptions, ServerSetup};
pub(crate) use threads::GrpcThreads;

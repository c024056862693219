//! The optional gRPC port for other stores.
//!
//! gRPC spreads the calls of a port over all its threads, so only a second port keeps Raft messages
//! and liveness heartbeats from queueing behind client requests. Its threads also run the outgoing
//! streams. It serves the same RPCs as the first, because TiKV sends more than Raft messages to a
//! store's peer address.

use runtime::Runtime;

use crate::Result;
use crate::config::ServerConfig;
use crate::grpc_threads::GrpcThreads;
use crate::net::{self, Reservation};
use crate::server::Server;

pub(super) struct PeerPort {
    pub(super) reserved: Reservation,
    pub(super) advertised: String,
    pub(super) threads: GrpcThreads,
    /// `None` until the node serves.
    pub(super) server: Option<Server>,
}

impl PeerPort {
    /// Reserves the address and starts the threads, if the port is configured.
    pub(super) fn reserve(config: &ServerConfig) -> Result<Option<PeerPort>> {
        if config.peer_addr.is_empty() {
            return Ok(None);
        }
        let reserved = Reservation::new("server.peer-addr", &config.peer_addr)?;
        Ok(Some(PeerPort {
            advertised: net::advertised(config.advertised_peer(), reserved.addr()),
            reserved,
            threads: GrpcThreads::named("grpc-peer", config.grpc_threads().div_ceil(2)),
            server: None,
        }))
    }

    pub(super) async fn close(self, runtime: &Runtime) {
        if let Some(server) = self.server {
            server.shutdown().await;
        }
        self.threads.end(runtime).await;
    }
}

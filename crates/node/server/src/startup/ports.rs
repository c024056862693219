//! The addresses of a starting node, and its status server.

use std::net::SocketAddr;
use std::sync::Arc;

use node_config::Config;
use security::{ClientCertificate, Gate, HttpVersions};
use store_tasks::ShutdownPhase;

use super::Startup;
use super::reservation::{Reservation, advertised};
use crate::Result;
use crate::grpc::GrpcThreads;
use crate::node::Addrs;
use crate::status::{HeapProfiler, StatusOptions, StatusServer};

/// The gRPC ports of a store that does not listen yet.
pub(super) struct GrpcPorts {
    pub(super) client: Reservation,
    pub(super) peer: Option<PeerPort>,
}

/// The optional port for other stores.
pub(super) struct PeerPort {
    pub(super) reserved: Reservation,
    pub(super) advertised: String,
    pub(super) threads: GrpcThreads,
}

pub(super) fn reserve_grpc_ports(startup: &Startup<'_>) -> Result<GrpcPorts> {
    let config = &startup.config.server;

    let client = Reservation::new("server.addr", &config.addr)?;
    if config.peer_addr.is_empty() {
        return Ok(GrpcPorts { client, peer: None });
    }

    let reserved = Reservation::new("server.peer-addr", &config.peer_addr)?;
    let thread_count = config.grpc_threads().div_ceil(2);
    let peer = Some(PeerPort {
        advertised: advertised(config.advertised_peer(), reserved.addr()),
        reserved,
        threads: GrpcThreads::start("grpc-peer", thread_count, startup.node),
    });
    Ok(GrpcPorts { client, peer })
}

impl GrpcPorts {
    /// Returns the address that clients are told.
    pub(super) fn advertised(&self, config: &Config) -> String {
        advertised(config.server.advertised(), self.client.addr())
    }

    /// Returns all addresses of the node.
    pub(super) fn addrs(
        &self,
        config: &Config,
        status: Option<SocketAddr>,
        pd_endpoints: &[String],
    ) -> Addrs {
        let advertised_status =
            status.map(|bound| advertised(config.server.advertised_status(), bound));

        Addrs {
            advertised: self.advertised(config),
            advertised_status: advertised_status.unwrap_or_default(),
            listen: Some(self.client.addr()),
            status,
            pd: pd_endpoints.to_vec(),
        }
    }
}

/// Starts the status server and returns its address, unless it is turned off.
pub(super) fn start_status_server(
    startup: &Startup<'_>,
    heap: Option<Arc<dyn HeapProfiler>>,
) -> Result<Option<SocketAddr>> {
    let node = startup.node;
    let addr = &startup.config.server.status_addr;
    if addr.is_empty() {
        return Ok(None);
    }

    let options = StatusOptions {
        node: startup.state.clone(),
        // Monitoring needs no client certificate; the sensitive paths check for one.
        acceptor: node.security.http_acceptor(
            &node.runtime,
            ClientCertificate::Optional,
            HttpVersions::One,
        ),
        gate: Gate::of(&node.security),
        heap,
    };
    let server = StatusServer::start(addr, options, &node.runtime)?;
    let bound = server.addr();

    node.shutdown
        .on(ShutdownPhase::StopStatusServer, server.shutdown());
    Ok(Some(bound))
}

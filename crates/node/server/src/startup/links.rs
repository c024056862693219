//! Accepts the links of other stores on the status port. grpcio owns the sockets of the gRPC ports,
//! so those cannot take them.

use std::sync::Arc;

use engine_rocks::RocksEngine;
use node_config::ServerConfig;
use raft_transport::{LinkListener, ListenerOptions};
use store_tasks::{ShutdownPhase, StoreContext};

use super::serve::service_identity;
use crate::status::NodeState;

pub(super) fn listen(
    store: &StoreContext<'_, RocksEngine>,
    state: &NodeState,
    status_port: Option<u16>,
) -> Arc<LinkListener> {
    let server = &store.config.server;
    let port = if !store.config.server.enable_links {
        Err("it has server.enable-links = false")
    } else if !store.config.raftstore.store_liveness {
        Err("it has raftstore.store-liveness = false")
    } else {
        offered_port(server, status_port)
    };

    let message_bytes_max = store.config.memory_plan().grpc_message;
    let listener = LinkListener::new(ListenerOptions {
        identity: service_identity(store),
        port: port.map_err(str::to_owned),
        inbox: Arc::new(store.regions.inbox()),
        message_bytes_max: usize::try_from(message_bytes_max).unwrap_or(usize::MAX),
        memory: store.node.memory.links.clone(),
        runtime: store.node.runtime.clone(),
        shutdown: store.node.shutdown.signal(ShutdownPhase::CloseGrpcPorts),
    });

    state.links.get_or_init(|| Arc::downgrade(&listener));
    listener
}

/// Returns the status port as other stores see it, or why that is unknown.
fn offered_port(server: &ServerConfig, status_port: Option<u16>) -> Result<u16, &'static str> {
    let status_port = status_port.ok_or("its status server is off")?;

    if !server.advertise_status_addr.is_empty() {
        return Ok(port_of(&server.advertise_status_addr).unwrap_or(status_port));
    }

    let (listening, advertised) = match server.peer_addr.as_str() {
        "" => (server.addr.as_str(), server.advertised()),
        peer_addr => (peer_addr, server.advertised_peer()),
    };

    // A proxy or a port mapping is in front of this store, and a link must not go around it.
    match port_of(advertised) {
        Some(port) if Some(port) != port_of(listening) => {
            Err("it is behind a proxy, and has no --advertise-status-addr")
        }
        _ => Ok(status_port),
    }
}

/// Returns `None` for port 0, which stands for the bound port.
fn port_of(address: &str) -> Option<u16> {
    let (_, port) = address.rsplit_once(':')?;

    port.parse().ok().filter(|port| *port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_port_behind_a_proxy_is_offered_only_if_it_is_advertised() {
        let offered = |advertise_addr: &str, advertise_status_addr: &str| {
            let server = ServerConfig {
                addr: "0.0.0.0:20160".to_owned(),
                advertise_addr: advertise_addr.to_owned(),
                advertise_status_addr: advertise_status_addr.to_owned(),
                ..ServerConfig::default()
            };
            offered_port(&server, Some(20180)).ok()
        };

        assert_eq!(offered("store:20160", ""), Some(20180));
        assert_eq!(offered("store:0", "store:0"), Some(20180));
        assert_eq!(offered("proxy:1", ""), None);
        assert_eq!(offered("proxy:1", "proxy:2"), Some(2));
        assert!(offered_port(&ServerConfig::default(), None).is_err());
    }
}

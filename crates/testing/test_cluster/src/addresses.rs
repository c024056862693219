//! The listen addresses of a `tikv-server` with an embedded PD member.

use std::net::SocketAddr;

use crate::free_address;

/// The addresses on which a server listens.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    /// The store's gRPC port.
    pub store: SocketAddr,
    /// The status server.
    pub status: SocketAddr,
    /// The client port of its PD member.
    pub pd: SocketAddr,
    /// The port for the other PD members.
    pub pd_peer: SocketAddr,
}

impl Addresses {
    /// Returns addresses on loopback that are free now.
    pub fn unused() -> Addresses {
        Addresses {
            store: free_address(),
            status: free_address(),
            pd: free_address(),
            pd_peer: free_address(),
        }
    }

    /// Returns the flags with which a server listens on them.
    pub fn listen_flags(&self) -> Vec<String> {
        vec![
            format!("--addr={}", self.store),
            format!("--status-addr={}", self.status),
            format!("--pd-addr={}", self.pd),
            format!("--pd-peer-addr={}", self.pd_peer),
        ]
    }

    /// Returns the flags with which a server tells its cluster to connect to them.
    pub fn advertise_flags(&self) -> Vec<String> {
        vec![
            format!("--advertise-addr={}", self.store),
            format!("--advertise-status-addr={}", self.status),
            format!("--advertise-pd-addr={}", self.pd),
            format!("--advertise-pd-peer-addr={}", self.pd_peer),
        ]
    }
}

//! The address of the client behind each socket that a port has handed to gRPC.
//!
//! gRPC names the peer of such a socket `fd:N`, which tells an operator nothing. The addresses are
//! for logs and memory shares only. They must not decide a right: a call of a closed connection may
//! be attributed to the next connection that gets the same descriptor.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::RawFd;

use parking_lot::RwLock;

/// Descriptors belong to the process, so all ports share the table. gRPC does not report when it
/// closes one, but the kernel reuses the lowest free number, which bounds the table.
static ADDRESSES: RwLock<BTreeMap<RawFd, SocketAddr>> = RwLock::new(BTreeMap::new());

/// Records the client of a socket, before gRPC gets it.
pub(crate) fn record(socket: RawFd, client: SocketAddr) {
    ADDRESSES.write().insert(socket, client);
}

/// Returns the address of the client that gRPC calls `peer`, or that name if it is unknown.
pub(crate) fn resolve(peer: String) -> String {
    let digits = peer.strip_prefix("fd:");
    let socket: Option<RawFd> = digits.and_then(|digits| digits.parse().ok());
    let client = socket.and_then(|socket| ADDRESSES.read().get(&socket).copied());

    client.map_or(peer, |client| client.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_stands_for_its_latest_client() {
        // No other test can have a socket with this number.
        let socket = RawFd::MAX;
        let peer = format!("fd:{socket}");
        assert_eq!(resolve(peer.clone()), peer);

        record(socket, "127.0.0.1:4001".parse().unwrap());
        record(socket, "127.0.0.1:4002".parse().unwrap());

        assert_eq!(resolve(peer), "127.0.0.1:4002");
    }
}

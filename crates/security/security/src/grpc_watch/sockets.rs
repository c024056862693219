//! Finds the sockets that gRPC has accepted among the descriptors of this process.
//!
//! gRPC owns them, and may close one at any time, after which its number can name any file. So this
//! module only reads addresses through a number. It shuts a socket down through a duplicate, whose
//! addresses it has checked again. It never closes gRPC's descriptor.

use std::fs;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::os::fd::{AsFd as _, BorrowedFd, RawFd};

use rustix::net::{getpeername, getsockname};

const DESCRIPTORS: &str = "/proc/self/fd";

/// A connection to a local port, as of the moment when it was listed.
pub(super) struct AcceptedSocket {
    descriptor: RawFd,
    port: u16,
    pub(super) peer: SocketAddr,
}

/// Lists the connections to the local `port`. It misses none that stays open meanwhile.
pub(super) fn accepted_on(port: u16) -> io::Result<Vec<AcceptedSocket>> {
    let mut sockets = Vec::new();

    for entry in fs::read_dir(DESCRIPTORS)? {
        let name = entry?.file_name();
        let Ok(descriptor) = name.to_string_lossy().parse::<RawFd>() else {
            continue;
        };

        if let Some(peer) = peer_of(borrow(&descriptor), port) {
            sockets.push(AcceptedSocket {
                descriptor,
                port,
                peer,
            });
        }
    }
    Ok(sockets)
}

impl AcceptedSocket {
    /// Ends the connection in both directions, unless it has ended already. gRPC then sees the end
    /// of the stream, cancels the calls and closes its descriptor.
    pub(super) fn shut_down(&self) -> io::Result<()> {
        let original = borrow(&self.descriptor);

        // Closing the duplicate of a regular file would release the process's locks on that file.
        if !self.is_named_by(original) {
            return Ok(());
        }

        let duplicate = TcpStream::from(original.try_clone_to_owned()?);
        if !self.is_named_by(duplicate.as_fd()) {
            return Ok(());
        }

        duplicate.shutdown(Shutdown::Both)
    }

    fn is_named_by(&self, descriptor: BorrowedFd<'_>) -> bool {
        peer_of(descriptor, self.port) == Some(self.peer)
    }
}

#[allow(unsafe_code, reason = "gRPC does not expose its sockets")]
fn borrow(descriptor: &RawFd) -> BorrowedFd<'_> {
    // SAFETY: the kernel has listed the number, so it is not -1. Its owner may have closed it
    // since. The callers only pass it to `getsockname`, `getpeername` and `dup`, which then fail or
    // refer to another file. They change nothing through it, and the callers check their results.
    unsafe { BorrowedFd::borrow_raw(*descriptor) }
}

/// Returns the remote address, if `descriptor` is a connection to the local `port`.
fn peer_of(descriptor: BorrowedFd<'_>, port: u16) -> Option<SocketAddr> {
    let local = SocketAddr::try_from(getsockname(descriptor).ok()?).ok()?;
    if local.port() != port {
        return None;
    }

    let peer = getpeername(descriptor).ok().flatten()?;
    let peer = SocketAddr::try_from(peer).ok()?;

    // gRPC accepts IPv4 clients on IPv6 sockets, but names them by their IPv4 addresses.
    Some(SocketAddr::new(peer.ip().to_canonical(), peer.port()))
}

/// Parses gRPC's name for a client, such as `ipv4:10.0.0.1:5000` or `ipv6:%5B::1%5D:5000`.
pub(super) fn parse_peer(name: &str) -> Option<SocketAddr> {
    let (_scheme, address) = name.split_once(':')?;
    let (host, port) = address.rsplit_once(':')?;

    // Depending on its version, gRPC escapes the brackets. A zone begins with `%` too.
    let host = host.trim_start_matches("%5B").trim_start_matches('[');
    let ip: IpAddr = host.split(['%', ']']).next()?.parse().ok()?;

    Some(SocketAddr::new(ip.to_canonical(), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("ipv4:10.0.0.1:5000", "10.0.0.1:5000"; "version 4")]
    #[test_case("ipv6:[::1]:5000", "[::1]:5000"; "version 6")]
    #[test_case("ipv6:%5B::1%5D:5000", "[::1]:5000"; "escaped brackets")]
    #[test_case("ipv6:%5Bfe80::1%252%5D:5000", "[fe80::1]:5000"; "zone")]
    #[test_case("ipv6:%5B::ffff:10.0.0.1%5D:5000", "10.0.0.1:5000"; "mapped")]
    fn peer_name_is_parsed(name: &str, address: &str) {
        assert_eq!(parse_peer(name), Some(address.parse().unwrap()));
    }
}

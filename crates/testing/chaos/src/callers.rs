//! Maps a TCP connection to the server that opened it.
//!
//! A sock_diag query finds one socket in constant time. The fallback is the kernel's socket
//! table, which takes 200 ms to read while other tests leave 10,000 closed connections in it. It is
//! therefore read on a blocking thread, once for all waiting lookups, and so are the servers' open
//! files. Otherwise a burst of connections stalls all links, which causes more connections.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::net::SocketAddr;

use procfs::process::FDTarget;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketType, netlink};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// Server index by local and remote address: several connections may share a local port.
type Owners = HashMap<(SocketAddr, SocketAddr), usize>;

/// Finds the server process that owns a connection.
#[derive(Default)]
pub(crate) struct Callers {
    pids: parking_lot::Mutex<BTreeMap<usize, u32>>,
    /// The last scan of the servers' sockets, by inode, and the time at which it started.
    sockets: Mutex<(HashMap<u64, usize>, Option<Instant>)>,
    /// The last table read, and the time at which that read started.
    table: Mutex<(Owners, Option<Instant>)>,
}

impl Callers {
    /// Records the current process id of a server.
    pub(crate) fn started(&self, server: usize, pid: u32) {
        self.pids.lock().insert(server, pid);
    }

    /// Returns the server that owns this connection, or `None` for a client's connection.
    pub(crate) async fn owner(&self, from: SocketAddr, to: SocketAddr) -> Option<usize> {
        let requested_at = Instant::now();
        if let Some(inode) = socket_inode(from, to) {
            let (owners, scanned) = &mut *self.sockets.lock().await;
            if scanned.is_none_or(|scanned| scanned <= requested_at) {
                *scanned = Some(Instant::now());
                let pids = self.pids.lock().clone();
                *owners = spawn_blocking(move || owners_by_inode(&pids)).await.ok()?;
            }
            return owners.get(&inode).copied();
        }

        let (owners, read) = &mut *self.table.lock().await;
        if read.is_none_or(|read| read <= requested_at) {
            *read = Some(Instant::now());
            let pids = self.pids.lock().clone();
            *owners = spawn_blocking(move || read_owners(&pids)).await.ok()??;
        }
        owners.get(&(from, to)).copied()
    }
}

/// Asks the kernel for the inode of a TCP socket, in the format of sock_diag(7).
fn socket_inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const REQUEST_LENGTH: u32 = 72;
    /// The offset of inet_diag_msg.idiag_inode, with the netlink header.
    const INODE_AT: usize = 84;
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else {
        return None;
    };
    let request = [
        // nlmsghdr, without sequence number and port id.
        &REQUEST_LENGTH.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // inet_diag_req_v2: AF_INET, TCP, no extensions, all states.
        &[2, 6, 0, 0],
        &[0xff; 4],
        // inet_diag_sockid, without interface and cookie.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 16],
        &[0xff; 8],
    ];
    let protocol = Some(netlink::SOCK_DIAG);
    let flags = net::SocketFlags::CLOEXEC;
    let kernel = net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol).ok()?;
    // The kernel queues its response before `send` returns.
    net::send(&kernel, &request.concat(), SendFlags::empty()).ok()?;
    let mut response = [0; 1024];
    net::recv(&kernel, &mut response, RecvFlags::DONTWAIT).ok()?;
    // Without such a connection, the kernel may respond with a listener on the local port.
    let is_found = response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()
        && response[22..24] == remote.port().to_be_bytes();
    let inode = u32::from_ne_bytes(*response[INODE_AT..].first_chunk()?);
    is_found.then_some(inode.into())
}

/// Returns the server index for each socket that a server has open.
fn owners_by_inode(pids: &BTreeMap<usize, u32>) -> HashMap<u64, usize> {
    let mut by_inode = HashMap::new();
    for (server, pid) in pids {
        // The process may have exited.
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd"));
        for descriptor in descriptors.into_iter().flatten().flatten() {
            let target = fs::read_link(descriptor.path()).unwrap_or_default();
            if let Some(Ok(FDTarget::Socket(inode))) = target.to_str().map(str::parse) {
                by_inode.insert(inode, *server);
            }
        }
    }
    by_inode
}

fn read_owners(pids: &BTreeMap<usize, u32>) -> Option<Owners> {
    let by_inode = owners_by_inode(pids);
    // gRPC connects to IPv4 addresses through IPv6 sockets if the machine has IPv6.
    let sockets = procfs::net::tcp().ok()?.into_iter();
    let sockets = sockets.chain(procfs::net::tcp6().unwrap_or_default());
    let plain = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
    let owned = sockets.filter_map(|it| {
        let ends = (plain(it.local_address), plain(it.remote_address));
        Some((ends, *by_inode.get(&it.inode)?))
    });
    Some(owned.collect())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn owner_is_found_for_ipv4_and_ipv6_sockets() {
        let callers = Callers::default();
        callers.started(1, std::process::id());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = listener.local_addr().unwrap();
        let plain = TcpStream::connect(proxy).unwrap();
        // Connect as gRPC does. This fails on a machine without IPv6.
        let mapped = TcpStream::connect((Ipv4Addr::LOCALHOST.to_ipv6_mapped(), proxy.port()));
        for stream in [plain].iter().chain(&mapped) {
            let (_accepted, from) = listener.accept().unwrap();
            assert_eq!(callers.owner(from, proxy).await, Some(1));
            let inode = rustix::fs::fstat(stream).unwrap().st_ino;
            assert_eq!(socket_inode(from, proxy), Some(inode));
            let pids = callers.pids.lock().clone();
            assert_eq!(read_owners(&pids).unwrap().get(&(from, proxy)), Some(&1));
        }
        assert_eq!(socket_inode(proxy, proxy), None);
    }
}

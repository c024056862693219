//! Loopback addresses for servers.
//!
//! The ports are below the kernel's ephemeral range, so that no client socket can take the port of
//! a server that is restarting. Each test process claims whole blocks of ports, so that no other
//! one takes the port of a server that is down. The harness retries with other ports if another
//! program has taken its first choice meanwhile.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::process::poll_until;

const FIRST: u16 = 21_000;
const BLOCKS: u16 = 110;
/// The ports of a block. Its owner listens on the first, which the kernel releases when it exits.
const BLOCK_PORTS: u16 = 100;
/// A process with this many blocks uses their ports again.
const OWN_BLOCKS_MAX: usize = 40;
/// The blocks that hold the ports of all [`FixedPorts`]. No process claims them.
const FIXED: RangeInclusive<u16> = 27_000..=27_199;
/// A cluster has four ports for each of three servers. The next port is its lock.
const CLUSTER_PORTS: u16 = 12;
/// How long a test waits for another one to release the fixed ports.
const FIXED_TIMEOUT: Duration = Duration::from_secs(300);

/// Exclusive use, among all test processes, of the ports that are stored in the cluster data
/// directories of `testdata`. [`free_address`] never returns them. Dropping it releases them.
#[derive(Debug)]
pub struct FixedPorts {
    first: u16,
    /// A bound port serves as the lock, because the kernel releases it when the process exits.
    _lock: TcpListener,
}

impl FixedPorts {
    /// The first port of the first server.
    pub const FIRST: u16 = 27_020;

    /// Waits until no other test holds the ports and all of them are free.
    pub async fn acquire() -> anyhow::Result<FixedPorts> {
        FixedPorts::acquire_from(Self::FIRST).await
    }

    /// Like [`FixedPorts::acquire`], for a cluster whose ports begin at `first`.
    pub async fn acquire_from(first: u16) -> anyhow::Result<FixedPorts> {
        let ports = first..first + CLUSTER_PORTS;
        assert!(FIXED.contains(&ports.start) && FIXED.contains(&ports.end));

        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
        let are_free = || ports.clone().all(|port| bind(port).is_some());
        let try_lock = || Ok(bind(ports.end).filter(|_| are_free()));
        let lock = poll_until(FIXED_TIMEOUT, &format!("ports {ports:?}"), try_lock).await?;
        Ok(FixedPorts { first, _lock: lock })
    }

    /// Returns the client, status, PD client and PD peer addresses of server `index`.
    pub(crate) fn addresses(&self, index: u16) -> [SocketAddr; 4] {
        let first = self.first + 4 * index;
        assert!(
            first < self.first + CLUSTER_PORTS,
            "no fixed ports for server {index}"
        );
        [0, 1, 2, 3].map(|offset| SocketAddr::from((Ipv4Addr::LOCALHOST, first + offset)))
    }
}

/// Returns a loopback address with an unused port.
///
/// # Panics
///
/// Panics if no port of the range is free.
pub fn free_address() -> SocketAddr {
    static OWN: Mutex<Blocks> = Mutex::new(Blocks {
        claimed: Vec::new(),
        next: 0,
    });
    let mut own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
    let ports = (0..BLOCKS * BLOCK_PORTS).filter_map(|_| own.next_port());
    let mut addresses = ports.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let free = addresses.find(|address| TcpListener::bind(address).is_ok());
    free.unwrap_or_else(|| panic!("no free port in {BLOCKS} blocks from {FIRST}"))
}

/// The blocks of ports that one process owns.
#[derive(Default)]
struct Blocks {
    /// The first port of each, with the listener that claims it.
    claimed: Vec<(u16, TcpListener)>,
    /// The position of the next port within all of them.
    next: usize,
}

impl Blocks {
    fn next_port(&mut self) -> Option<u16> {
        let size = usize::from(BLOCK_PORTS);
        if self.next == self.claimed.len() * size {
            // Starting elsewhere avoids the ports that the last process has just closed.
            let start = (std::process::id() % u32::from(BLOCKS)) as u16;
            let mut firsts = (0..BLOCKS)
                .map(|it| FIRST + (start + it) % BLOCKS * BLOCK_PORTS)
                .filter(|port| !FIXED.contains(port));
            let claim = |port| Some((port, TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?));
            let may_claim = self.claimed.len() < OWN_BLOCKS_MAX;
            match may_claim.then(|| firsts.find_map(claim)).flatten() {
                Some(block) => self.claimed.push(block),
                None => self.next = 0,
            }
        }
        let (first, _) = self.claimed.get(self.next / size)?;
        let port = first + (self.next % size) as u16;
        self.next += 1;
        Some(port)
    }
}

/// Reserves `count` consecutive ports and returns the first.
pub fn ports_in_a_row(count: usize) -> u16 {
    loop {
        let ports: Vec<u16> = (0..count).map(|_| free_address().port()).collect();
        if ports.windows(2).all(|pair| pair[0] + 1 == pair[1]) {
            return ports[0];
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn an_address_is_given_once() {
        let addresses: HashSet<_> = (0..50).map(|_| free_address()).collect();
        assert_eq!(addresses.len(), 50);
    }

    #[test]
    fn two_owners_get_different_ports_although_nothing_listens_on_them() {
        let (mut one, mut other) = (Blocks::default(), Blocks::default());
        let pairs = (0..250).map(|_| [one.next_port().unwrap(), other.next_port().unwrap()]);
        assert_eq!(pairs.flatten().collect::<HashSet<_>>().len(), 500);
    }

    #[test]
    fn an_address_that_is_taken_is_not_given() {
        let taken = TcpListener::bind(free_address()).unwrap();
        let mut given = (0..20).map(|_| free_address());
        assert!(given.all(|address| address != taken.local_addr().unwrap()));
    }
}

//! Tells an empty server on loopback, before it founds a cluster, that its address is a member's.
//!
//! Such a server needs no `tikv-ctl init`, and has no list of other servers to ask. Their greetings
//! stop it (`displacement`), but only after it has served an empty database for up to a second.
//! Listening for a greeting first would delay every start of a new cluster.
//!
//! So each member claims the loopback addresses of the others, by binding abstract Unix sockets
//! that are named after them. These names have the scope of loopback, which is the network
//! namespace, and the kernel releases them when the member exits. Nothing is sent on the sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use security::is_loopback;

use crate::channels::address;

/// A name has one owner, so an address has several names. Its claim then outlives any one member.
const NAMES_PER_ADDRESS: usize = 8;

/// The claims of one member. Dropping it releases them.
#[derive(Default)]
pub(crate) struct AddressClaims {
    sockets_by_url: BTreeMap<String, UnixDatagram>,
}

impl AddressClaims {
    /// Claims those of `urls` that are on loopback, and releases all others. A claim that fails is
    /// tried again by the next call.
    pub(crate) fn hold(&mut self, urls: &BTreeSet<String>) {
        self.sockets_by_url.retain(|url, _| urls.contains(url));

        for url in urls {
            if !self.sockets_by_url.contains_key(url)
                && let Some(socket) =
                    names_of(url).find_map(|name| UnixDatagram::bind_addr(&name).ok())
            {
                self.sockets_by_url.insert(url.clone(), socket);
            }
        }
    }
}

/// Returns whether a running member on this machine has another member at `url`.
pub(crate) fn is_claimed(url: &str) -> bool {
    let connect =
        |name: &SocketAddr| -> io::Result<()> { UnixDatagram::unbound()?.connect_addr(name) };

    names_of(url).any(|name| connect(&name).is_ok())
}

/// Returns the names of the claims on `url`. One beyond loopback has none.
fn names_of(url: &str) -> impl Iterator<Item = SocketAddr> {
    let count = if is_loopback(url) {
        NAMES_PER_ADDRESS
    } else {
        0
    };

    (0..count).filter_map(move |index| {
        let name = format!("tikv-server/pd-member/{}/{index}", address(url));
        SocketAddr::from_abstract_name(name).ok()
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn address_is_claimed_while_any_member_lists_it() {
        // While the listener lives, no other test has a member at this address.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let urls = BTreeSet::from([url.clone()]);
        assert!(!is_claimed(&url));

        let mut first_member = AddressClaims::default();
        let mut second_member = AddressClaims::default();
        first_member.hold(&urls);
        second_member.hold(&urls);

        drop(first_member);
        assert!(is_claimed(&url));

        second_member.hold(&BTreeSet::new());
        assert!(!is_claimed(&url));
    }

    #[test]
    fn address_beyond_loopback_has_no_claims() {
        assert_eq!(names_of("https://kv-0:2379").count(), 0);
    }
}

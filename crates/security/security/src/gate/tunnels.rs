//! The clients behind the socket pairs through which PD's port passes decrypted connections.
//!
//! gRPC sees no certificate there, and names the peer `fd:N`. The kernel reuses descriptor numbers,
//! and a call of a closed connection may still wait in a queue. So a number goes to another
//! certificate only when it has been unused for [`QUARANTINE`].

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Clock, Instant};

use super::caller::{Caller, Identity};
use crate::PeerNames;

const QUARANTINE: Duration = Duration::from_secs(60);

struct Owner {
    identity: Identity,
    /// More than 1 if gRPC has closed a socket, and the port has not noticed yet.
    open_tunnels: usize,
    last_closed: Instant,
}

pub(super) struct Tunnels {
    clock: Clock,
    owners: Mutex<HashMap<RawFd, Owner>>,
}

impl Tunnels {
    pub(super) fn new(clock: Clock) -> Tunnels {
        Tunnels {
            clock,
            owners: Mutex::default(),
        }
    }

    /// Returns a descriptor of `socket` whose number stands for `identity`.
    pub(super) fn register(&self, mut socket: OwnedFd, identity: Identity) -> io::Result<OwnedFd> {
        let now = self.clock.now();
        let mut owners = self.owners.lock();

        let is_taken = |owner: &Owner| {
            let is_in_use = owner.open_tunnels > 0 || now < owner.last_closed + QUARANTINE;
            is_in_use && owner.identity.names != identity.names
        };

        // A duplicate gets the lowest free number, so those that are taken stay open meanwhile.
        let mut taken = Vec::new();
        while owners.get(&socket.as_raw_fd()).is_some_and(is_taken) {
            let duplicate = socket.try_clone()?;
            taken.push(std::mem::replace(&mut socket, duplicate));
        }

        let previous = owners.get(&socket.as_raw_fd());
        let owner = Owner {
            identity,
            open_tunnels: previous.map_or(0, |owner| owner.open_tunnels) + 1,
            last_closed: now,
        };
        owners.insert(socket.as_raw_fd(), owner);
        Ok(socket)
    }

    fn close(&self, descriptor: RawFd) {
        if let Some(owner) = self.owners.lock().get_mut(&descriptor) {
            owner.open_tunnels -= 1;
            owner.last_closed = self.clock.now();
        }
    }

    /// Returns the client that gRPC calls `peer`. An unknown one has no names, and so no role.
    pub(super) fn identity_of(&self, peer: String) -> Identity {
        let descriptor = peer
            .strip_prefix("fd:")
            .and_then(|digits| digits.parse().ok());

        let owners = self.owners.lock();
        match descriptor.and_then(|descriptor: RawFd| owners.get(&descriptor)) {
            Some(owner) => owner.identity.clone(),
            None => Identity::new(PeerNames::default(), peer),
        }
    }
}

/// An open connection through a socket pair. Dropping it starts the quarantine of its number.
pub struct Tunnel {
    caller: Caller,
    descriptor: RawFd,
}

impl Tunnel {
    pub(super) fn new(caller: Caller, socket: &OwnedFd) -> Tunnel {
        Tunnel {
            caller,
            descriptor: socket.as_raw_fd(),
        }
    }

    /// Returns the client.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.caller.state.tunnels.close(self.descriptor);
    }
}

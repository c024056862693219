//! Closes the connections of a gRPC port whose client certificate has expired or lost its CA.
//!
//! gRPC verifies a certificate only in the handshake, and has no call that closes one connection.
//! Its maximum connection age would also cut the streams of all valid clients, again and again.
//!
//! 1. Before a call is served, the watch records the client's certificate and address. The messages
//!    of a stream, such as BatchCommands, do not pass through here.
//! 2. An unknown certificate is verified at once. The connection may have been idle since its
//!    handshake, or may have resumed a TLS session, in which OpenSSL verifies nothing.
//! 3. A timer verifies the recorded certificates again.
//! 4. The watch shuts down the sockets of an invalid certificate (`sockets`). That ends all their
//!    calls with `UNAVAILABLE`, and a client with a renewed certificate connects again. If only its
//!    calls were rejected, it would keep the old connection forever.

mod chain;
mod sockets;

use std::collections::{HashMap, HashSet};
use std::io;
use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;

use grpcio::{
    AuthContext, CheckResult, RpcContext, RpcStatus, RpcStatusCode, ServerBuilder, ServerChecker,
};
use parking_lot::RwLock;
use runtime::{Clock, Runtime, Timer};
use tokio::sync::Notify;

use self::chain::Chain;
use crate::Security;
use crate::certificate_watch::CHECK_INTERVAL;
use crate::handle::Shared;

/// The properties in which gRPC reports what a client has presented, in PEM.
const CERTIFICATE: &str = "x509_pem_cert";
const INTERMEDIATES: &str = "x509_pem_cert_chain";

/// The client certificates of one port on which gRPC accepts connections itself. The port needs
/// both [`guard`](Self::guard) and [`run`](Self::run).
#[derive(Clone)]
pub struct GrpcWatch(Arc<State>);

struct State {
    shared: Arc<Shared>,
    clock: Clock,
    timer: Timer,
    /// The clients that were valid at their last verification, by certificate.
    clients: RwLock<HashMap<Vec<u8>, Client>>,
    /// The remote addresses of the connections that are to be closed.
    invalid_peers: RwLock<HashSet<SocketAddr>>,
    /// Starts the next check early, when a call has been rejected.
    check_now: Notify,
}

struct Client {
    chain: Chain,
    /// The remote addresses of its connections. Some may have closed since the last check.
    peers: HashSet<SocketAddr>,
}

impl GrpcWatch {
    /// Returns a watch for one port, or `None` without TLS.
    #[must_use]
    pub fn new(security: &Security, runtime: &Runtime) -> Option<GrpcWatch> {
        let shared = security.shared.clone()?;

        Some(GrpcWatch(Arc::new(State {
            shared,
            clock: runtime.clock.clone(),
            timer: runtime.timer.clone(),
            clients: RwLock::default(),
            invalid_peers: RwLock::default(),
            check_now: Notify::new(),
        })))
    }

    /// Makes `server` report its callers to this watch, and reject those that are invalid.
    #[must_use]
    pub fn guard(&self, server: ServerBuilder) -> ServerBuilder {
        server.add_checker(self.clone())
    }

    /// Checks the connections to the local `port` until the future is dropped. It reads files, so
    /// it needs a thread that may block.
    pub async fn run(self, port: u16) {
        let state = self.0;

        loop {
            // The timeout and the notification both mean that a check is due.
            let notified = state.check_now.notified();
            let _ = state.timer.timeout(CHECK_INTERVAL, notified).await;

            if let Err(error) = state.check(port) {
                tracing::warn!(%error, port, "failed to check the connections of a gRPC port");
            }
        }
    }
}

impl ServerChecker for GrpcWatch {
    fn check(&mut self, context: &RpcContext<'_>) -> CheckResult {
        let Err(reason) = self.0.admit(context) else {
            return CheckResult::Continue;
        };

        // Clients retry after this code, and the retry gets a new connection.
        let message = format!("the client certificate is no longer valid: {reason}");
        CheckResult::Abort(RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, message))
    }

    fn box_clone(&self) -> Box<dyn ServerChecker> {
        Box::new(self.clone())
    }
}

impl State {
    /// Records the connection of a call. The error is the reason to reject the call.
    fn admit(&self, context: &RpcContext<'_>) -> Result<(), String> {
        let peer = sockets::parse_peer(&context.peer()).ok_or("its connection has no address")?;
        let auth = context.auth_context().ok_or("its connection has no TLS")?;
        let certificate = property(&auth, CERTIFICATE);

        if self.is_recorded(certificate, peer) {
            return Ok(());
        }

        if let Some(client) = self.clients.write().get_mut(certificate) {
            client.peers.insert(peer);
            return Ok(());
        }

        let chain = Chain::from_pem(certificate, property(&auth, INTERMEDIATES))?;
        let authorities = chain::authorities(&self.shared.current(), &self.clock)?;
        if let Err(reason) = chain.verify(&authorities) {
            self.reject(peer);
            return Err(reason);
        }

        let mut clients = self.clients.write();
        let client = clients.entry(certificate.to_vec()).or_insert(Client {
            chain,
            peers: HashSet::new(),
        });
        client.peers.insert(peer);
        Ok(())
    }

    fn is_recorded(&self, certificate: &[u8], peer: SocketAddr) -> bool {
        let clients = self.clients.read();

        let client = clients.get(certificate);
        client.is_some_and(|client| client.peers.contains(&peer))
    }

    fn reject(&self, peer: SocketAddr) {
        // A resumed session has lost its intermediate certificates, so even a valid client can get
        // here. It must not resume that session again.
        self.shared.forget_grpc_sessions();

        self.invalid_peers.write().insert(peer);
        self.check_now.notify_one();
    }

    fn check(&self, port: u16) -> io::Result<()> {
        self.verify_clients().map_err(io::Error::other)?;
        self.close_invalid_connections(port)?;
        self.forget_closed_connections(port)
    }

    /// Moves the connections of each client that has become invalid to `invalid_peers`.
    fn verify_clients(&self) -> Result<(), String> {
        // A copy, so that no call waits for the verification.
        let mut chains = Vec::new();
        for (certificate, client) in self.clients.read().iter() {
            chains.push((certificate.clone(), client.chain.clone()));
        }

        let authorities = chain::authorities(&self.shared.current(), &self.clock)?;
        for (certificate, chain) in chains {
            let Err(reason) = chain.verify(&authorities) else {
                continue;
            };

            tracing::info!(
                common_name = chain.common_name(),
                reason,
                "closing gRPC connections: their client certificate is no longer valid"
            );

            let removed = self.clients.write().remove(&certificate);
            if let Some(client) = removed {
                self.invalid_peers.write().extend(client.peers);
            }
        }
        Ok(())
    }

    /// After a failure the addresses stay in `invalid_peers`, and the next check tries again.
    fn close_invalid_connections(&self, port: u16) -> io::Result<()> {
        let invalid_peers = self.invalid_peers.read().clone();
        if invalid_peers.is_empty() {
            return Ok(());
        }

        for socket in sockets::accepted_on(port)? {
            if invalid_peers.contains(&socket.peer) {
                socket.shut_down()?;
            }
        }

        let mut remaining = self.invalid_peers.write();
        remaining.retain(|peer| !invalid_peers.contains(peer));
        Ok(())
    }

    /// Takes the addresses out, lists the sockets, and puts the open ones back. A connection that
    /// the list misses because it is too new thus records itself again, even at a reused address.
    fn forget_closed_connections(&self, port: u16) -> io::Result<()> {
        let mut taken = HashMap::new();
        for (certificate, client) in self.clients.write().iter_mut() {
            taken.insert(certificate.clone(), mem::take(&mut client.peers));
        }

        let listing = sockets::accepted_on(port);
        if let Ok(sockets) = &listing {
            let open: HashSet<SocketAddr> = sockets.iter().map(|socket| socket.peer).collect();

            for peers in taken.values_mut() {
                peers.retain(|peer| open.contains(peer));
            }
        }

        self.clients.write().retain(|certificate, client| {
            let open_peers = taken.remove(certificate).unwrap_or_default();
            client.peers.extend(open_peers);

            !client.peers.is_empty()
        });
        listing.map(drop)
    }
}

/// Returns the value of a property, which is empty if gRPC does not report it.
fn property<'a>(auth: &'a AuthContext, name: &str) -> &'a [u8] {
    let found = auth.into_iter().find(|property| property.name() == name);

    found.map(|property| property.value()).unwrap_or_default()
}

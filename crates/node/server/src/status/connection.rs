//! The connections of the status server, and their limits.
//!
//! The number of open connections is bounded; further ones wait in the listen backlog. A connection
//! that does not send a complete request head in time, or does not read its response, is closed, so
//! a slow client cannot hold a slot. Request bodies are bounded where they are read.
//!
//! The links of other stores arrive here too. They leave this thread and their slot at once.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Extension;
use http_port::{Accepted, Guard, Http1Limits, accept_all};
use hyper_util::service::TowerToHyperService;
use runtime::{Shutdown, Timer};
use security::{Gate, HttpAcceptor, IncomingLink, Peer, begins_link, identity_of};
use tokio::io::AsyncBufReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::NodeState;

/// Monitoring needs few connections; more indicate a mistake or an attack.
const CONNECTIONS_MAX: usize = 64;

const LIMITS: Http1Limits = Http1Limits {
    head_timeout: Duration::from_secs(5),
    head_bytes_max: 64 << 10,
    read_timeout: None,
    write_timeout: Duration::from_secs(10),
};

/// What all connections share.
pub(super) struct Connections {
    pub(super) router: Router,
    pub(super) acceptor: Option<HttpAcceptor>,
    pub(super) guard: Guard<Body>,
    pub(super) gate: Gate,
    pub(super) node: Arc<NodeState>,
    pub(super) timer: Timer,
}

impl Connections {
    /// Accepts connections until `stop` is triggered, and serves each in a task of its own.
    pub(super) async fn accept(self, listener: TcpListener, stop: Shutdown) {
        let timer = self.timer.clone();
        let connections = Arc::new(self);
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));

        let open = |accepted: Accepted| {
            let connections = connections.clone();

            tokio::spawn(async move {
                if let Err(error) = connections.serve(accepted.stream, accepted.address).await {
                    tracing::debug!(%error, "status server connection closed with an error");
                }
                drop(accepted.slot);
            });
        };
        accept_all(listener, Some(slots), timer, stop, open).await;
    }

    async fn serve(&self, stream: TcpStream, address: SocketAddr) -> io::Result<()> {
        let service_for =
            |router: Router, peer: Peer| TowerToHyperService::new(router.layer(Extension(peer)));

        // Without TLS every program that reaches the address is trusted.
        let Some(acceptor) = &self.acceptor else {
            let mut first_byte = [0];
            self.within_head_timeout(stream.peek(&mut first_byte))
                .await?;
            if begins_link(&first_byte) {
                return self.accept_link(IncomingLink::plain(stream, address));
            }

            let service = service_for(self.router.clone(), Peer::Known);
            return LIMITS.serve(stream, &self.guard, service, pending()).await;
        };

        let mut accepted = acceptor.accept(stream).await?;
        if begins_link(self.within_head_timeout(accepted.stream.fill_buf()).await?) {
            return self.accept_link(IncomingLink::tls(accepted, address, &self.gate));
        }

        let identity = identity_of(&accepted, address);
        let service = service_for(
            self.router.clone().layer(Extension(identity)),
            accepted.peer,
        );

        let stream = accepted.stream;
        let serve = |invalid| LIMITS.serve(stream, &self.guard, service, invalid);
        accepted.certificate.drain_when_invalid(serve).await
    }

    async fn within_head_timeout<T>(
        &self,
        read: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let outcome = self.timer.timeout(LIMITS.head_timeout, read).await;

        outcome.map_err(|_| io::ErrorKind::TimedOut)?
    }

    fn accept_link(&self, incoming: IncomingLink) -> io::Result<()> {
        match self.node.links.get().and_then(Weak::upgrade) {
            Some(listener) => listener.accept(incoming),
            None => Err(io::Error::other("this server accepts no links now")),
        }
    }
}

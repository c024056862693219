//! The connections of the status server, and their limits.
//!
//! The number of open connections is bounded; further ones wait in the listen backlog. A connection
//! that does not send a complete request head in time, or does not read its response, is closed, so
//! a slow client cannot hold a slot. Request bodies are bounded where they are read.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Extension;
use http_port::internal::{Accepted, Http1Limits, accept_all};
use hyper_util::service::TowerToHyperService;
use runtime::{Shutdown, Timer};
use security::internal::identity_of;
use security::{HttpAcceptor, Peer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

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
}

impl Connections {
    /// Accepts connections until `stop` is triggered, and serves each in a task of its own.
    pub(super) async fn accept(self, listener: TcpListener, timer: Timer, stop: Shutdown) {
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

        // Without TLS every client that reaches the address is trusted.
        let Some(acceptor) = &self.acceptor else {
            let service = service_for(self.router.clone(), Peer::Known);
            return LIMITS.serve(stream, service, pending()).await;
        };

        let accepted = acceptor.accept(stream).await?;
        let identity = identity_of(&accepted, address);

        let service = service_for(
            self.router.clone().layer(Extension(identity)),
            accepted.peer,
        );
        LIMITS.serve(accepted.stream, service, pending()).await
    }
}

//! The sockets of a port that serves both HTTP/2 and HTTP/1.1. This module owns the listeners,
//! every connection until its protocol is known, and HTTP/1.1 connections until they close.
//!
//! 1. The first bytes identify the protocol: HTTP/2 begins with a preface that is not an HTTP/1.1
//!    request. The bytes are peeked, not consumed.
//! 2. A plaintext HTTP/2 connection is passed to gRPC by its descriptor. None of its bytes pass
//!    through here afterwards, so the shared port adds no cost to TSO streams.
//! 3. A TLS connection is terminated here, where the handshake and the allow lists are checked. For
//!    gRPC the plaintext goes through a socket pair that no other process can open. Copying applies
//!    backpressure in both directions and forwards a half-close.
//! 4. A client that sends nothing is disconnected after [`FIRST_BYTES_MAX`]. The number of
//!    connections whose protocol is unknown is bounded: beyond the bound the oldest is closed,
//!    because a well-behaved client sends immediately. The same holds for HTTP/1.1 connections.
//! 5. Only this module sees a client's certificate. It tells the gate whose socket pair gRPC gets,
//!    and closes that when the client loses a right, which ends its streams. It has the role of
//!    each HTTP request checked, whichever backend serves the port.
//! 6. A TLS connection is closed once its client certificate has expired or lost its CA.
//!
//! This module must never read a body, and never hold more than one buffer for a client.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsRawFd as _, IntoRawFd as _, OwnedFd};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::future::{Either, pending, ready, select};
use http_port::{Accepted, EventLoop, Guard, Http1Limits, accept_all};
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::service::{Service as _, service_fn};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use runtime::{JoinHandle, Runtime, Shutdown, Timer};
use security::{
    CALLER_HEADER, Caller, CertificateWatch, Gate, HttpAcceptor, Identity, identity_of,
};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;

use crate::connection_slots::{ConnectionSlots, Slot};
use crate::port::Backend;
use crate::{Error, Result, client_addresses, http};

/// The HTTP/2 connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Its first word, with which no HTTP/1.1 request begins.
const PREFACE_METHOD: &[u8] = b"PRI ";
/// The timeout for a client's first bytes.
const FIRST_BYTES_MAX: Duration = Duration::from_secs(10);
/// How long a connection waits for a backend that is about to start.
const BACKEND_WAIT_MAX: Duration = Duration::from_secs(1);
/// The pause between peeks at a preface that arrives in pieces.
const PIECE_PAUSE: Duration = Duration::from_millis(20);
/// The maximum number of connections whose protocol is not yet known.
const UNDECIDED_MAX: usize = 1024;
/// The maximum number of HTTP/1.1 connections.
const HTTP_MAX: usize = 256;
/// The maximum number of TLS connections that carry gRPC.
const TUNNELS_MAX: usize = 4096;
/// One direction's buffer of an encrypted connection.
const COPY_BYTES: usize = 32 << 10;

const HTTP_LIMITS: Http1Limits = Http1Limits {
    head_timeout: Duration::from_secs(10),
    head_bytes_max: 64 << 10,
    read_timeout: Some(Duration::from_secs(60)),
    write_timeout: Duration::from_secs(60),
};

/// The gRPC server that connections are handed to.
pub(crate) type SharedGrpc = Arc<Mutex<grpcio::Server>>;

/// The state shared by all connections.
struct Dispatcher {
    /// The current backend, which can be replaced.
    backend: watch::Receiver<Option<Backend>>,
    acceptor: Option<HttpAcceptor>,
    guard: Arc<Guard<Body>>,
    gate: Gate,
    timer: Timer,
    undecided: ConnectionSlots,
    http: ConnectionSlots,
    tunnels: ConnectionSlots,
}

/// Binds `host:port`. Port 0 picks a free port.
pub(crate) fn listen(address: &str) -> Result<(TcpListener, SocketAddr)> {
    let bind = || -> io::Result<(TcpListener, SocketAddr)> {
        let listener = TcpListener::bind(address)?;
        let bound = listener.local_addr()?;
        Ok((listener, bound))
    };
    bind().map_err(|error| Error::Listen {
        address: address.to_owned(),
        detail: error.to_string(),
    })
}

/// The two stages of shutdown.
pub(crate) struct Ends {
    /// Stops accepting connections.
    pub(crate) accepting: Shutdown,
    /// Closes open connections, including gRPC over TLS.
    pub(crate) connections: Shutdown,
}

/// Serves the listeners on a thread of its own.
pub(crate) fn serve(
    listeners: Vec<TcpListener>,
    backend: watch::Receiver<Option<Backend>>,
    acceptor: Option<HttpAcceptor>,
    guard: Guard<Body>,
    gate: Gate,
    runtime: &Runtime,
    ends: Ends,
) -> Result<JoinHandle<()>> {
    let failed = |error: io::Error| Error::Listen {
        address: "the event loop of the port".to_owned(),
        detail: error.to_string(),
    };
    let event_loop = EventLoop::start("pd-port", runtime, &ends.connections).map_err(failed)?;

    let dispatcher = Arc::new(Dispatcher {
        backend,
        acceptor,
        guard: Arc::new(guard),
        gate,
        timer: runtime.timer.clone(),
        undecided: ConnectionSlots::new(UNDECIDED_MAX),
        http: ConnectionSlots::new(HTTP_MAX),
        tunnels: ConnectionSlots::new(TUNNELS_MAX),
    });

    for listener in listeners {
        let listener = event_loop.register(listener).map_err(failed)?;
        let dispatcher = Arc::clone(&dispatcher);
        let open = move |accepted| dispatcher.open(accepted);

        // The dispatcher bounds the connections itself, by closing the oldest.
        let accepting = accept_all(
            listener,
            None,
            runtime.timer.clone(),
            ends.accepting.clone(),
            open,
        );
        event_loop.handle.spawn(accepting);
    }
    Ok(event_loop.thread)
}

impl Dispatcher {
    fn open(self: &Arc<Self>, accepted: Accepted) {
        let peer = accepted.address;
        let dispatcher = Arc::clone(self);

        self.undecided.occupy(move |slot| async move {
            if let Err(error) = dispatcher.dispatch(accepted.stream, peer, slot).await {
                tracing::debug!(%error, %peer, "connection closed before its protocol was known");
            }
        });
    }

    /// Detects the connection's protocol and dispatches it.
    async fn dispatch(
        self: Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
        slot: Slot,
    ) -> io::Result<()> {
        if let Some(acceptor) = &self.acceptor {
            let mut accepted = acceptor.accept(stream).await?;
            let is_http2 = accepted.is_http2 || self.sends_preface(&mut accepted.stream).await?;
            drop(slot);

            let identity = identity_of(&accepted, peer);
            if is_http2 {
                let backend = self.backend().await?;
                return self.tunnel(
                    accepted.stream,
                    peer,
                    identity,
                    accepted.certificate,
                    backend.grpc(),
                );
            }
            self.backend().await?;
            self.serve_http(accepted.stream, Some(identity), Some(accepted.certificate));
            return Ok(());
        }
        let first = self.timer.timeout(FIRST_BYTES_MAX, self.is_http2(&stream));
        let is_http2 = match first.await {
            Ok(outcome) => outcome?,
            Err(_) => return Err(io::ErrorKind::TimedOut.into()),
        };
        drop(slot);
        let backend = self.backend().await?;
        if is_http2 {
            // Taken out of the event loop: gRPC watches it from now on.
            let stream = stream.into_std()?;
            adopt(backend.grpc(), stream.into(), peer);
        } else {
            self.serve_http(stream, None, None);
        }
        Ok(())
    }

    /// Returns the current backend, waiting up to [`BACKEND_WAIT_MAX`] for one.
    async fn backend(&self) -> io::Result<Backend> {
        let mut backend = self.backend.clone();
        let there = Box::pin(backend.wait_for(Option::is_some));
        match self.timer.timeout(BACKEND_WAIT_MAX, there).await {
            Ok(Ok(backend)) => backend.clone().ok_or(io::ErrorKind::NotConnected.into()),
            Ok(Err(_)) | Err(_) => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// Returns whether a client speaks HTTP/2, although its handshake has not chosen that. TiDB's
    /// gRPC offers HTTP/1.1 too, once its HTTP client has used the same TLS configuration.
    async fn sends_preface(&self, stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<bool> {
        let first_record = self.timer.timeout(FIRST_BYTES_MAX, stream.fill_buf());

        match first_record.await {
            Ok(bytes) => Ok(bytes?.starts_with(PREFACE_METHOD)),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    async fn is_http2(&self, stream: &TcpStream) -> io::Result<bool> {
        let mut seen = [0; PREFACE.len()];
        loop {
            let length = stream.peek(&mut seen).await?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if seen[..length] != PREFACE[..length] {
                return Ok(false);
            }
            if length == PREFACE.len() {
                return Ok(true);
            }
            // The socket stays readable, so there is nothing to wait for but time.
            self.timer.sleep(PIECE_PAUSE).await;
        }
    }

    /// Carries an encrypted gRPC connection.
    fn tunnel<S>(
        &self,
        mut outside: S,
        peer: SocketAddr,
        identity: Identity,
        certificate: CertificateWatch,
        grpc: &SharedGrpc,
    ) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        theirs.set_nonblocking(true)?;
        let mut inside = UnixStream::from_std(ours)?;
        let (theirs, tunnel) = self.gate.open_tunnel(theirs.into(), identity)?;

        let copying = move |slot: Slot| async move {
            let _slot = slot;
            let revoked = Caller::revoked(Some(tunnel.caller()));

            // Both ends see how it ended, and a broken connection is routine.
            let copied = tokio::io::copy_bidirectional_with_sizes(
                &mut outside,
                &mut inside,
                COPY_BYTES,
                COPY_BYTES,
            );
            let copied = async { certificate.while_valid(copied).await? };

            if let Either::Right((Err(error), _)) = select(pin!(revoked), pin!(copied)).await {
                tracing::debug!(%error, "encrypted connection ended");
            }
        };
        // A tunnel in use must not be closed to admit a new one.
        if self.tunnels.occupy_free(copying) {
            adopt(grpc, theirs, peer);
            Ok(())
        } else {
            Err(io::Error::other("too many encrypted connections"))
        }
    }

    /// Serves HTTP/1.1. The client has no `identity` and no `certificate` without TLS.
    fn serve_http<S>(
        &self,
        stream: S,
        identity: Option<Identity>,
        certificate: Option<CertificateWatch>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let backend = self.backend.clone();
        let guard = Arc::clone(&self.guard);
        let gate = self.gate.clone();

        let service = service_fn(move |mut request: Request<Incoming>| {
            let forwarded = request
                .headers()
                .get(CALLER_HEADER)
                .map(HeaderValue::as_bytes);
            let caller = identity
                .clone()
                .and_then(|identity| gate.http_caller(identity, forwarded));

            if let Some(mut caller) = caller {
                let path = request.uri().path();
                if let Some(response) =
                    http::rejection(&mut caller, request.method().as_str(), path)
                {
                    return Either::Left(ready(Ok(response)));
                }
                request.extensions_mut().insert(caller);
            }

            // Looked up for each request: a connection may outlive the backend of its last request.
            let router = backend.borrow().as_ref().map(|it| it.router.clone());
            Either::Right(TowerToHyperService::new(router.unwrap_or_default()).call(request))
        });
        self.http.occupy(move |slot| async move {
            let _slot = slot;

            let outcome = match certificate {
                Some(certificate) => {
                    let serve = |invalid| HTTP_LIMITS.serve(stream, &guard, service, invalid);
                    certificate.drain_when_invalid(serve).await
                }
                None => HTTP_LIMITS.serve(stream, &guard, service, pending()).await,
            };

            if let Err(error) = outcome {
                tracing::debug!(%error, "HTTP connection ended");
            }
        });
    }
}

/// Hands the connected socket of the client at `peer` to the gRPC server.
#[allow(
    unsafe_code,
    reason = "gRPC takes a connection only as a bare descriptor"
)]
fn adopt(grpc: &Mutex<grpcio::Server>, socket: OwnedFd, peer: SocketAddr) {
    client_addresses::record(socket.as_raw_fd(), peer);

    // SAFETY: gRPC requires a connected stream socket that no other code reads, writes or
    // closes. It is connected, because both callers made the descriptor from an accepted stream or
    // a socket pair. It is exclusively owned: `socket` was its only owner, since a `TcpStream`
    // taken out of its event loop is no longer registered there and nothing here clones a stream,
    // and `into_raw_fd` gives up ownership without closing it. gRPC closes it with the channel.
    unsafe { grpc.lock().add_channel_from_fd(socket.into_raw_fd()) }
}

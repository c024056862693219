//! Connection handling and per-connection limits of the status server.
//!
//! The number of open connections is bounded; further ones wait in the listen backlog. A connection
//! that does not send a complete request head in time, or does not read its response, is closed, so
//! a slow client cannot hold a slot. Request bodies are bounded where they are read.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::extract::Extension;
use futures::channel::oneshot;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use runtime::{Sleep, Timer};
use security::internal::identity_of;
use security::{HttpAcceptor, Peer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Monitoring needs few connections; more indicate a mistake or an attack.
const CONNECTIONS_MAX: usize = 64;
/// Timeout for receiving a request head, and for idling between requests.
const HEAD_TIME_MAX: Duration = Duration::from_secs(5);
/// Maximum size of a request head.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// How long a response write may stall.
const STALL_MAX: Duration = Duration::from_secs(10);
/// Delay after a failed accept, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// The shared state of the accept loop.
pub(super) struct Connections {
    pub(super) router: Router,
    pub(super) acceptor: Option<HttpAcceptor>,
    pub(super) timer: Timer,
}

impl Connections {
    /// Serves until `stopped` resolves, then aborts the requests in flight.
    pub(super) async fn serve(self, listener: TcpListener, mut stopped: oneshot::Receiver<()>) {
        let listener = match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => {
                tracing::error!(%error, "failed to start the status server listener");
                return;
            }
        };
        let this = Arc::new(self);
        let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let mut open = JoinSet::new();
        loop {
            let accepted = async {
                // The semaphore is never closed, so this always yields a permit eventually.
                let permit = free.clone().acquire_owned().await.ok();
                (permit, listener.accept().await)
            };
            tokio::select! {
                _ = &mut stopped => return,
                (permit, accepted) = accepted => match accepted {
                    Ok((stream, address)) => {
                        let this = this.clone();
                        open.spawn(async move {
                            this.connection(stream, address).await;
                            drop(permit);
                        });
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a status server connection");
                        this.timer.sleep(ACCEPT_PAUSE).await;
                    }
                },
                // Reap finished connection tasks.
                Some(_) = open.join_next() => {}
            }
        }
    }

    async fn connection(&self, stream: TcpStream, address: SocketAddr) {
        let stream = StallTimeoutStream {
            stream,
            timer: self.timer.clone(),
            stalled: None,
        };
        let ended = match &self.acceptor {
            // Without TLS every client that reaches the address is trusted.
            None => {
                self.requests(stream, self.router.clone(), Peer::Known)
                    .await
            }
            Some(acceptor) => match acceptor.accept(stream).await {
                Ok(accepted) => {
                    let identity = identity_of(&accepted, address);
                    let router = self.router.clone().layer(Extension(identity));
                    self.requests(accepted.stream, router, accepted.peer).await
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to complete a status server TLS handshake");
                    return;
                }
            },
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "status server connection closed with an error");
        }
    }

    async fn requests<S>(&self, stream: S, router: Router, peer: Peer) -> hyper::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let service = TowerToHyperService::new(router.layer(Extension(peer)));
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIME_MAX)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
            .await
    }
}

/// A stream whose writes time out when the peer stops reading.
struct StallTimeoutStream {
    stream: TcpStream,
    timer: Timer,
    /// Runs while a write is pending.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl StallTimeoutStream {
    /// Passes on the result of a write attempt, or a timeout error after `STALL_MAX`.
    fn check_stall<T>(
        &mut self,
        cx: &mut Context<'_>,
        attempt: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if attempt.is_ready() {
            self.stalled = None;
            return attempt;
        }
        let stalled = self
            .stalled
            .get_or_insert_with(|| Box::pin(self.timer.sleep(STALL_MAX)));
        match stalled.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncRead for StallTimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for StallTimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let attempt = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.check_stall(cx, attempt)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let attempt = Pin::new(&mut self.stream).poll_flush(cx);
        self.check_stall(cx, attempt)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let attempt = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.check_stall(cx, attempt)
    }
}

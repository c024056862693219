//! The threads and the connections of the API.
//!
//! Each thread runs a tokio runtime of its own. The first one also accepts, deals the connections
//! out in turn, and deletes expired keys.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::FutureExt as _;
use futures::future::{join_all, select};
use http_port::{Accepted, EventLoop, Guard, Http1Limits, accept_all};
use hyper::service::service_fn;
use runtime::quota::Quota;
use runtime::{JoinHandle, Runtime, Shutdown, ShutdownTrigger, ShutdownWait, shutdown_pair};
use security::{
    Caller, ClientCertificate, Gate, HttpAcceptor, HttpVersions, Security, identity_of,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::dispatch::Api;
use crate::guard;
use crate::keyspaces::Keyspaces;
use crate::limits::{HEAD_BYTES_MAX, Limits, Quotas, share_of};
use crate::read_buffer::ChargedStream;
use crate::shares::Shares;
use crate::watch::Watches;

/// The connections that wait to be accepted, as when the watches of a stopped server move here.
const BACKLOG: u32 = 4096;

const LIMITS: Http1Limits = Http1Limits {
    // A load balancer should be the one to close an idle connection, commonly after 60 s. Otherwise
    // it may send a request just as this server closes.
    head_timeout: Duration::from_secs(75),
    head_bytes_max: HEAD_BYTES_MAX,
    read_timeout: None,
    write_timeout: Duration::from_secs(30),
};

/// How long the rest of a rejected body is read and discarded.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of an [`ApiServer`].
pub struct ApiOptions {
    /// The listen address.
    pub addr: SocketAddr,
    /// The names, beside `localhost`, by which clients may call a server without TLS.
    pub allowed_hosts: Vec<String>,
    /// The limits.
    pub limits: Limits,
    /// The quota for requests, unread responses and watches.
    pub memory: Quota,
    /// The number of threads, at least 1.
    pub threads: usize,
    /// The TLS settings and the access policy of the server.
    pub security: Security,
}

/// A running HTTP API. Dropping it aborts its requests.
pub struct ApiServer {
    addr: SocketAddr,
    connections: Arc<Connections>,
    /// Closes the port, ends the watches, and closes each connection after its response.
    drain: ShutdownTrigger,
    stop_threads: ShutdownTrigger,
    threads: Vec<JoinHandle<()>>,
}

struct Connections {
    api: Api,
    acceptor: Option<HttpAcceptor>,
    guard: Guard<Body>,
    gate: Gate,
    connections_max: usize,
    slots: Arc<Semaphore>,
    draining: Shutdown,
}

impl ApiServer {
    /// Listens, and serves from threads of its own.
    ///
    /// # Errors
    ///
    /// Fails if the address is unavailable, or an event loop cannot be created.
    pub fn start(
        options: ApiOptions,
        keyspaces: Keyspaces,
        runtime: &Runtime,
    ) -> io::Result<ApiServer> {
        let (drain, draining) = shutdown_pair();
        let (stop_threads, stopping) = shutdown_pair();

        let mut threads = Vec::new();
        let mut handles = Vec::new();
        for index in 0..options.threads {
            let event_loop = EventLoop::start(&format!("http-api-{index}"), runtime, &stopping)?;

            handles.push(event_loop.handle);
            threads.push(event_loop.thread);
        }

        let first_thread = handles[0].clone();
        let listener = listen(options.addr, &first_thread)?;
        let addr = listener.local_addr()?;

        let connections = Arc::new(Connections::new(options, keyspaces, runtime, draining));
        first_thread.spawn(connections.clone().accept(listener, handles));
        first_thread.spawn(connections.clone().sweep());

        Ok(ApiServer {
            addr,
            connections,
            drain,
            stop_threads,
            threads,
        })
    }

    /// Returns the address on which it listens.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Stops listening, and waits up to `timeout` for the requests in flight and their locks.
    pub async fn shutdown(self, timeout: Duration) {
        self.drain.trigger();

        let connections = &self.connections;
        let drained = async {
            let all_slots = u32::try_from(connections.connections_max).unwrap_or(u32::MAX);
            let _closed = connections.slots.acquire_many(all_slots).await;

            connections.api.keyspaces.until_unlocked().await;
        };

        let timer = &connections.api.runtime.timer;
        if timer.timeout(timeout, drained).await.is_err() {
            tracing::warn!(?timeout, "timed out draining the HTTP API");
        }

        self.stop_threads.trigger();
        join_all(self.threads).await;
    }
}

fn listen(addr: SocketAddr, event_loop: &Handle) -> io::Result<TcpListener> {
    let _entered = event_loop.enter();

    let socket = match addr {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

impl Connections {
    fn new(
        options: ApiOptions,
        keyspaces: Keyspaces,
        runtime: &Runtime,
        draining: Shutdown,
    ) -> Connections {
        let security = &options.security;
        let limits = options.limits;
        let quotas = Quotas::new(options.memory);

        let watches = Watches::new(
            limits.watches_max,
            quotas.watches.clone(),
            runtime.timer.clone(),
            draining.clone(),
        );

        Connections {
            api: Api {
                keyspaces,
                body_bytes_max: limits.body_bytes_max,
                shares: Shares::new(limits, quotas.clone()),
                lists: Semaphore::new(quotas.lists_max()),
                quotas,
                watches: Arc::new(watches),
                runtime: runtime.clone(),
            },
            acceptor: security.http_acceptor(
                runtime,
                ClientCertificate::Required,
                HttpVersions::One,
            ),
            guard: guard::new(security, options.allowed_hosts),
            gate: Gate::of(security),
            connections_max: limits.connections_max,
            slots: Arc::new(Semaphore::new(limits.connections_max)),
            draining,
        }
    }

    async fn sweep(self: Arc<Self>) {
        let sweeping = pin!(self.api.keyspaces.sweep());
        select(sweeping, self.draining.wait()).await;
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, threads: Vec<Handle>) {
        let mut accepted_count = 0;

        let open = |accepted: Accepted| {
            let thread = &threads[accepted_count % threads.len()];
            accepted_count += 1;

            // The socket moves to the event loop of its thread.
            let stream = accepted.stream.into_std();
            let connections = self.clone();

            thread.spawn(async move {
                let served = async { connections.serve(stream?, accepted.address).await };
                if let Err(error) = served.await {
                    tracing::debug!(%error, "connection of the HTTP API closed with an error");
                }
                drop(accepted.slot);
            });
        };

        let slots = Some(self.slots.clone());
        let timer = self.api.runtime.timer.clone();
        accept_all(listener, slots, timer, self.draining.clone(), open).await;
    }

    async fn serve(&self, stream: std::net::TcpStream, address: SocketAddr) -> io::Result<()> {
        let mut stream = TcpStream::from_std(stream)?;

        match &self.acceptor {
            None => {
                let drain = self.draining.wait();
                self.serve_requests(&mut stream, address, None, drain)
                    .await?;
            }
            // A plain connection must not keep room for the state of TLS.
            Some(acceptor) => Box::pin(self.serve_tls(acceptor, &mut stream, address)).await?,
        }

        // Closing a socket with unread bytes resets the connection. A client that is still sending
        // a body of too many bytes would then miss its 413.
        if !self.draining.is_triggered() {
            let mut sink = tokio::io::sink();
            let discarding = tokio::io::copy(&mut stream, &mut sink);

            let timer = &self.api.runtime.timer;
            let _ = timer.timeout(LINGER_TIMEOUT, discarding).await;
        }
        Ok(())
    }

    async fn serve_tls(
        &self,
        acceptor: &HttpAcceptor,
        stream: &mut TcpStream,
        address: SocketAddr,
    ) -> io::Result<()> {
        let accepted = acceptor.accept(stream).await?;

        // No server forwards requests to this port.
        let caller = self.gate.http_caller(identity_of(&accepted, address), None);

        // A connection that waited for its name's share would keep a slot of the server.
        let share = caller
            .as_ref()
            .and_then(|caller| self.api.shares.of(caller));
        let own_slot = share.as_ref().map(|share| share.connections.try_acquire());
        let _own_slot = own_slot
            .transpose()
            .map_err(|_| io::Error::other("its name has too many connections"))?;

        let stream = accepted.stream;
        let serve = |invalid: ShutdownWait| {
            let drain = select(invalid, self.draining.wait()).map(drop);
            self.serve_requests(stream, address, caller, drain)
        };
        accepted.certificate.drain_when_invalid(serve).await
    }

    async fn serve_requests(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        address: SocketAddr,
        caller: Option<Caller>,
        drain: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let quotas = &self.api.quotas;
        let stream = ChargedStream::new(stream, &quotas.read_buffers);
        let connection_memory = share_of(&quotas.api, &address.to_string());

        let service = service_fn(|request| {
            let response = self
                .api
                .respond(&connection_memory, caller.clone(), request);
            response.map(Ok::<_, Infallible>).boxed()
        });

        LIMITS.serve(stream, &self.guard, service, drain).await
    }
}

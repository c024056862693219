//! The HTTP status server for operators and monitoring: status, readiness, metrics, configuration
//! and profiles. `docs/reference/status-server.md` documents every path.
//!
//! It runs on a current-thread tokio runtime in a dedicated thread, separate from the data path.
//! This file has the server, `routes` the paths and their roles, and `connection` the connection
//! limits. The other modules have the handlers.

#![allow(
    clippy::result_large_err,
    reason = "both variants are responses, moved once on the way to the client"
)]

mod config;
mod connection;
mod encryption;
mod heap;
mod node_state;
mod pages;
mod readiness;
mod region;
mod routes;
mod symbols;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use http_port::{EventLoop, HostRule};
use node_config::ConfigController;
use runtime::{JoinHandle, Runtime, ShutdownTrigger, shutdown_pair};
use security::{Gate, HttpAcceptor};

use crate::{Error, Result};

pub(crate) use self::node_state::NodeState;
pub(crate) use self::readiness::Readiness;

pub use self::heap::HeapProfiler;
pub(crate) use self::routes::rules;

/// Timeout for receiving a request body.
const BODY_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a handler waits for a region's Raft status.
const REGION_TIME_MAX: Duration = Duration::from_secs(1);

/// The state shared by the handlers.
#[derive(Clone)]
struct Shared {
    node: Arc<NodeState>,
    runtime: Runtime,
    heap: Option<Arc<dyn HeapProfiler>>,
    /// The current value of `server.status-max-body-size`.
    body_bytes_max: Arc<AtomicU64>,
}

/// A running status server.
pub(crate) struct StatusServer {
    addr: SocketAddr,
    stop: ShutdownTrigger,
    thread: JoinHandle<()>,
}

/// The dependencies of a status server.
pub(crate) struct StatusOptions {
    /// The node state that it reports.
    pub(crate) node: Arc<NodeState>,
    /// The TLS acceptor; `None` for plain HTTP.
    pub(crate) acceptor: Option<HttpAcceptor>,
    /// Checks the roles of the clients.
    pub(crate) gate: Gate,
    /// The heap profiler, if the program has one.
    pub(crate) heap: Option<Arc<dyn HeapProfiler>>,
}

impl StatusServer {
    /// Binds `addr` and serves from a dedicated thread.
    pub(crate) fn start(
        addr: &str,
        options: StatusOptions,
        runtime: &Runtime,
    ) -> Result<StatusServer> {
        let unbound = |error| Error::Bind {
            what: "status-addr",
            addr: addr.to_owned(),
            error,
        };
        let listener = TcpListener::bind(addr).map_err(unbound)?;
        let addr = listener.local_addr().map_err(unbound)?;

        let (stop, stopped) = shutdown_pair();
        let event_loop =
            EventLoop::start("status-server", runtime, &stopped).map_err(Error::Thread)?;
        let listener = event_loop.register(listener).map_err(Error::Thread)?;

        let host_rule = match options.acceptor {
            Some(_) => HostRule::AnyName,
            None => plain_text_host_rule(options.node.config()),
        };

        let shared = Shared {
            body_bytes_max: watch_body_limit(options.node.config()),
            node: options.node.clone(),
            runtime: runtime.clone(),
            heap: options.heap,
        };
        let connections = connection::Connections {
            router: routes::router(shared, &options.gate),
            acceptor: options.acceptor,
            guard: routes::guard(host_rule),
            gate: options.gate,
            node: options.node,
            timer: runtime.timer.clone(),
        };

        let accepting = connections.accept(listener, stopped);
        event_loop.handle.spawn(accepting);

        Ok(StatusServer {
            addr,
            stop,
            thread: event_loop.thread,
        })
    }

    /// Returns the listen address.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Stops the server. Responses in flight are aborted, since they are only reports.
    pub(crate) async fn shutdown(self) {
        self.stop.trigger();
        let _ = self.thread.await;
    }
}

/// Returns the host names under which browsers may use the server without TLS.
fn plain_text_host_rule(controller: &ConfigController) -> HostRule {
    let config = controller.config();
    let own_addresses = [
        config.server.status_addr.as_str(),
        config.server.advertised_status(),
        config.server.advertised(),
    ];

    HostRule::for_browsers(own_addresses)
}

/// Returns the limit on request bodies, which follows online changes.
fn watch_body_limit(controller: &ConfigController) -> Arc<AtomicU64> {
    let initial = controller.config().server.status_max_body_size;
    let limit = Arc::new(AtomicU64::new(initial.0));

    let shared_limit = limit.clone();
    controller.subscribe(&["server.status-max-body-size"], move |config| {
        let size = config.server.status_max_body_size;
        shared_limit.store(size.0, Ordering::Relaxed);
    });

    limit
}

fn json(status: StatusCode, value: &serde_json::Value) -> Response {
    (
        status,
        [(header::CONTENT_TYPE, "application/json")],
        value.to_string(),
    )
        .into_response()
}

/// Builds a plain-text error response.
fn error_response(status: StatusCode, text: impl Into<String>) -> Response {
    let mut text = text.into();
    text.push('\n');
    (status, text).into_response()
}

/// Reads a request body within the size and time limits.
async fn body(shared: &Shared, request: Request) -> std::result::Result<Bytes, Response> {
    let bytes_max = shared.body_bytes_max.load(Ordering::Relaxed);
    let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);

    let reading = axum::body::to_bytes(request.into_body(), bytes_max);
    match shared.runtime.timer.timeout(BODY_TIME_MAX, reading).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(error)) => Err(error_response(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the request body must be at most {bytes_max} bytes: {error}"),
        )),
        Err(_) => Err(error_response(
            StatusCode::REQUEST_TIMEOUT,
            format!("the body did not arrive within {BODY_TIME_MAX:?}"),
        )),
    }
}

/// Parses the query parameters, or returns the error response.
fn parameters<T: serde::de::DeserializeOwned>(
    uri: &axum::http::Uri,
) -> std::result::Result<T, Response> {
    axum::extract::Query::try_from_uri(uri)
        .map(|axum::extract::Query(parameters)| parameters)
        .map_err(|error| error_response(StatusCode::BAD_REQUEST, error.body_text()))
}

/// The state extractor of the handlers.
type Node = State<Shared>;

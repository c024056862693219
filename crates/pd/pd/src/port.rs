//! PD's port. It stays open while its backend changes between the local PD leader and a proxy to
//! another member.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::{Either, select};
use parking_lot::Mutex;
use runtime::{JoinHandle, Runtime, ShutdownTrigger, Timer, shutdown_pair};
use security::{ClientCertificate, Gate, HttpVersions};
use tokio::sync::watch;

use crate::config::split_url;
use crate::listener::{self, Ends, SharedGrpc};
use crate::{Error, PdConfig, Result, http};

/// The grace period for open calls to finish.
const GRACE: Duration = Duration::from_secs(1);
/// The grace period for cancelled calls to finish.
const CANCEL_GRACE: Duration = Duration::from_secs(2);

/// The gRPC server and HTTP router that serve a [`Port`].
#[derive(Clone)]
pub struct Backend {
    grpc: SharedGrpc,
    pub(crate) router: Router,
}

impl Backend {
    /// Starts `grpc`, which must not listen on an address itself, and pairs it with the HTTP
    /// routes.
    pub fn new(mut grpc: grpcio::Server, router: Router) -> Self {
        grpc.start();
        Backend {
            grpc: Arc::new(Mutex::new(grpc)),
            router,
        }
    }

    /// Adds routes that take precedence over the others.
    #[must_use]
    pub fn with_routes(self, routes: Router) -> Self {
        let router = routes.fallback_service(self.router);
        Backend { router, ..self }
    }

    pub(crate) fn grpc(&self) -> &SharedGrpc {
        &self.grpc
    }

    /// Waits for open calls to finish, then cancels the rest. Clients reconnect.
    pub async fn end(self, timer: &Timer) {
        let mut ended = Box::pin(self.grpc.lock().shutdown());
        let mut all_ended = ends_within(timer, GRACE, &mut ended).await;
        if !all_ended {
            self.grpc.lock().cancel_all_calls();
            all_ended = ends_within(timer, CANCEL_GRACE, &mut ended).await;
        }
        if !all_ended {
            tracing::warn!("timed out waiting for PD calls to finish");
            // Its memory is still in use by those calls.
            std::mem::forget(self.grpc);
        }
    }
}

/// A listening port shared by gRPC and HTTP. Dropping it closes it without waiting.
pub struct Port {
    client_urls: Vec<String>,
    backend: watch::Sender<Option<Backend>>,
    timer: Timer,
    open: Mutex<Option<Open>>,
}

struct Open {
    /// Stops accepting connections.
    accepting: ShutdownTrigger,
    /// Closes open connections.
    connections: ShutdownTrigger,
    event_loop: JoinHandle<()>,
}

impl Port {
    /// Binds the configured addresses. Connections wait until the port has a backend.
    pub fn open(config: &PdConfig, runtime: &Runtime) -> Result<Port> {
        let Listening { listeners, bound } = listen(config)?;
        let acceptor = config.security.http_acceptor(
            runtime,
            ClientCertificate::Required,
            HttpVersions::TwoAndOne,
        );
        let guard = http::guard(config);
        let gate = Gate::of(&config.security);
        let (backend, seen) = watch::channel(None);
        let (accepting, until_closed) = shutdown_pair();
        let (connections, until_ended) = shutdown_pair();
        let ends = Ends {
            accepting: until_closed,
            connections: until_ended,
        };
        let event_loop = listener::serve(listeners, seen, acceptor, guard, gate, runtime, ends)?;
        Ok(Port {
            client_urls: advertised(config, &bound),
            backend,
            timer: runtime.timer.clone(),
            open: Mutex::new(Some(Open {
                accepting,
                connections,
                event_loop,
            })),
        })
    }

    /// Returns the URLs advertised to clients.
    pub fn client_urls(&self) -> &[String] {
        &self.client_urls
    }

    /// Replaces the backend and returns the old one, which keeps its connections until
    /// [`Backend::end`].
    pub fn put(&self, next: Backend) -> Option<Backend> {
        self.backend.send_replace(Some(next))
    }

    /// Rejects new connections. Open connections are served until [`close`](Self::close).
    pub fn stop_accepting(&self) {
        if let Some(open) = &*self.open.lock() {
            open.accepting.trigger();
        }
    }

    /// Closes the port. Idempotent.
    pub async fn close(&self) {
        let Some(open) = self.open.lock().take() else {
            return;
        };
        open.accepting.trigger();
        let last = self.backend.borrow().clone();
        if let Some(last) = last {
            last.end(&self.timer).await;
        }
        open.connections.trigger();
        if !ends_within(&self.timer, CANCEL_GRACE, open.event_loop).await {
            tracing::warn!("timed out waiting for the PD port to close");
        }
    }
}

/// Returns whether `future` completes within `limit`.
pub(crate) async fn ends_within(
    timer: &Timer,
    limit: Duration,
    future: impl Future + Unpin,
) -> bool {
    let timeout = Box::pin(timer.sleep(limit));
    matches!(select(future, timeout).await, Either::Left(_))
}

/// A bound address.
type HostPort = (String, u16);

/// The result of [`listen`], with an entry for each configured address in every list.
#[derive(Default)]
struct Listening {
    listeners: Vec<TcpListener>,
    /// The hosts as configured, with the ports that were picked for port 0.
    bound: Vec<HostPort>,
}

/// Binds every configured address.
fn listen(config: &PdConfig) -> Result<Listening> {
    let mut listening = Listening::default();

    for url in &config.client_urls {
        let (host, port) = split_url(url).map_err(Error::Config)?;
        let (listener, address) = listener::listen(&format!("{host}:{port}"))?;

        listening.listeners.push(listener);
        listening.bound.push((host.to_owned(), address.port()));
    }
    Ok(listening)
}

/// Returns the URLs advertised to clients.
fn advertised(config: &PdConfig, bound: &[HostPort]) -> Vec<String> {
    let scheme = config.security.scheme();
    if config.advertise_client_urls.is_empty() {
        return bound
            .iter()
            .map(|(host, port)| match host.as_str() {
                // A wildcard address cannot be dialed.
                "0.0.0.0" => format!("{scheme}://127.0.0.1:{port}"),
                "[::]" => format!("{scheme}://[::1]:{port}"),
                _ => format!("{scheme}://{host}:{port}"),
            })
            .collect();
    }
    let urls = config.advertise_client_urls.iter().enumerate();
    urls.filter_map(|(position, url)| {
        let (host, port) = split_url(url).ok()?;
        let port = match bound.get(position).or(bound.first()) {
            Some((_, picked)) if port == 0 => *picked,
            _ => port,
        };
        Some(format!("{scheme}://{host}:{port}"))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound() -> [HostPort; 2] {
        [("0.0.0.0".to_owned(), 4001), ("127.0.0.1".to_owned(), 4002)]
    }

    #[test]
    fn wildcard_is_not_advertised() {
        assert_eq!(
            advertised(&PdConfig::default(), &bound()),
            ["http://127.0.0.1:4001", "http://127.0.0.1:4002"]
        );
    }

    #[test]
    fn advertised_port_0_is_the_bound_port() {
        let config = PdConfig {
            advertise_client_urls: vec!["http://pd.example:0".to_owned()],
            ..PdConfig::default()
        };

        assert_eq!(advertised(&config, &bound()), ["http://pd.example:4001"]);
    }
}

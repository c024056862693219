//! The gRPC server of a store: its ports, and the two steps in which it stops.
//!
//! It knows nothing of engines or PD, which are hidden behind `Storage`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api_version::KvFormat;
use grpcio::Environment;
use kv::Engine;
use kvproto::healthpb::create_health;
use lock_manager::LockManager;
use node_config::ServerConfig;
use runtime::{JoinHandle, Runtime, Timer};
use security::{GrpcWatch, Security};
use service::{HealthService, InFlight, Service, ServiceParts, ServingStatus};
use storage::Storage;

use super::builder::{BuilderFactory, GrpcBuilderFactory};
use crate::{Error, Result};

/// How long shutdown waits for completed responses to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long shutdown waits for cancelled calls to finish.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(500);

/// The service name under which the health service reports on the server as a whole.
const WHOLE_SERVER: &str = "";

/// Creates a gRPC service to register beside the key-value service.
pub type ServiceFactory = Box<dyn Fn() -> grpcio::Service + Send>;

/// What a [`Server`] needs beside its storage.
pub(crate) struct ServerOptions {
    pub(crate) service: ServiceParts,
    pub(crate) client_port: PortOptions,
    /// A second port, for other stores.
    ///
    /// gRPC spreads the calls of a port over all its threads, so only a second port keeps Raft
    /// messages and liveness heartbeats from queueing behind client requests. It serves the same
    /// key-value service, because TiKV sends more than Raft messages to a store's peer address.
    pub(crate) peer_port: Option<PortOptions>,
    pub(crate) config: ServerConfig,
    /// The quota for the buffers of each port, in bytes.
    pub(crate) memory_quota: u64,
    pub(crate) security: Security,
    pub(crate) runtime: Runtime,
}

/// What differs between the ports of a [`Server`].
pub(crate) struct PortOptions {
    pub(crate) addr: SocketAddr,
    /// The threads that serve the port.
    pub(crate) env: Arc<Environment>,
    /// The services beside those for keys and for health.
    pub(crate) services: Vec<ServiceFactory>,
}

/// The gRPC server of a store.
pub(crate) struct Server {
    client_port: Port,
    peer_port: Option<Port>,
    /// The requests of both ports.
    in_flight: InFlight,
    drain_timeout: Duration,
    timer: Timer,
}

impl Server {
    /// Builds the key-value service of `storage`, and binds the ports. No request is served before
    /// [`Server::start`].
    ///
    /// # Errors
    ///
    /// Returns [`Error::Grpc`] if an address is in use. No port stays bound then.
    pub(crate) fn new<L: LockManager, F: KvFormat>(
        storage: Storage<impl Engine, L, F>,
        options: ServerOptions,
    ) -> Result<Server> {
        let identity = options.service.identity;
        let kv_service = Service::new(storage, options.service);
        let in_flight = kv_service.in_flight();

        let drain_timeout = options.config.graceful_shutdown_timeout.0;
        let factory = BuilderFactory {
            kv_service,
            identity,
            config: options.config,
            memory_quota: options.memory_quota,
            security: options.security.clone(),
        };

        let bind = |port| Port::bind(&factory, port, &options.security, &options.runtime);
        let client_port = bind(options.client_port)?;
        let peer_port = match options.peer_port.map(bind).transpose() {
            Ok(peer_port) => peer_port,
            Err(error) => {
                client_port.stop_certificate_checks();
                discard(client_port.grpc, &options.runtime);
                return Err(error);
            }
        };

        Ok(Server {
            client_port,
            peer_port,
            in_flight,
            drain_timeout,
            timer: options.runtime.timer.clone(),
        })
    }

    /// Starts serving requests.
    pub(crate) fn start(&mut self) {
        self.client_port.start();

        if let Some(port) = &mut self.peer_port {
            port.start();
        }
    }

    /// Rejects new client requests, and waits up to `server.graceful-shutdown-timeout` for those in
    /// flight. Raft traffic continues, because a write in flight may need it.
    pub(crate) async fn drain(&mut self) {
        self.client_port.health.shutdown();
        self.in_flight.close();

        let idle = self.in_flight.wait_idle();
        let timeout = self.drain_timeout;
        if self.timer.timeout(timeout, idle).await.is_err() {
            let requests = self.in_flight.count();
            tracing::warn!(
                requests,
                ?timeout,
                "timed out draining, aborting requests in flight"
            );
        }
    }

    /// Stops listening, and ends every call that [`Server::drain`] has left.
    pub(crate) async fn shutdown(self) {
        self.client_port.close(&self.timer).await;

        if let Some(port) = self.peer_port {
            port.health.shutdown();
            port.close(&self.timer).await;
        }
    }
}

/// One address, with its services.
struct Port {
    grpc: grpcio::Server,
    /// Each port has its own, because the peer port still serves during the drain.
    health: HealthService,
    /// The task that closes the connections of invalid certificates. There is none without TLS.
    certificate_checks: Option<JoinHandle<()>>,
}

impl Port {
    fn bind(
        factory: &dyn GrpcBuilderFactory,
        options: PortOptions,
        security: &Security,
        runtime: &Runtime,
    ) -> Result<Port> {
        let health = HealthService::new();

        let mut builder = factory
            .create_builder(options.env)
            .register_service(create_health(health.clone()));
        for create_service in &options.services {
            builder = builder.register_service(create_service());
        }

        let watch = GrpcWatch::new(security, runtime);
        if let Some(watch) = &watch {
            builder = watch.guard(builder);
        }

        let mut grpc = builder
            .build()
            .map_err(|error| Error::Grpc(error.to_string()))?;

        // Two servers that start concurrently can both have found the address free.
        let addr = options.addr.to_string();
        let port = match grpc.add_listening_port(&addr, security.server_credentials()) {
            Ok(port) => port,
            Err(error) => {
                discard(grpc, runtime);
                let reason = format!("cannot listen on {addr}, which may be in use: {error}");
                return Err(Error::Grpc(reason));
            }
        };

        let spawner = &runtime.spawner;
        let certificate_checks =
            watch.map(|watch| spawner.spawn_dedicated("grpc-certs", watch.run(port)));

        Ok(Port {
            grpc,
            health,
            certificate_checks,
        })
    }

    fn stop_certificate_checks(&self) {
        if let Some(task) = &self.certificate_checks {
            task.abort();
        }
    }

    fn start(&mut self) {
        self.grpc.start();
        self.health.set(WHOLE_SERVER, ServingStatus::Serving);
    }

    async fn close(mut self, timer: &Timer) {
        self.stop_certificate_checks();

        let mut closed = self.grpc.shutdown();
        if timer.timeout(FLUSH_TIMEOUT, &mut closed).await.is_ok() {
            return;
        }

        // The remaining calls are health watchers reading their final status, idle connections, and
        // requests that exceeded the drain timeout.
        self.grpc.cancel_all_calls();
        if timer.timeout(CANCEL_TIMEOUT, &mut closed).await.is_err() {
            tracing::debug!("timed out waiting for gRPC connections to close");
        }
    }
}

/// Ends a server that has never started. Dropping it would block the thread, which may be an
/// executor thread.
fn discard(mut grpc: grpcio::Server, runtime: &Runtime) {
    drop(runtime.spawner.spawn_dedicated("grpc-end", async move {
        let ended = grpc.shutdown().await;
        tracing::debug!(?ended, "gRPC server shut down after failing to listen");
    }));
}

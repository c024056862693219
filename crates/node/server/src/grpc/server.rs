//! The gRPC server of a store.
//!
//! It owns the gRPC server and the health service. It knows nothing of engines or PD, which are
//! hidden behind `Storage`.

use std::sync::Arc;
use std::time::Duration;

use api_version::KvFormat;
use grpcio::Environment;
use kv::Engine;
use lock_manager::LockManager;
use node_config::{Error, Result};
use raft_transport::ServiceIdentity;
use runtime::{Runtime, Timer};
use security::Recipient;
use service::{HealthService, InFlight, Service, ServingStatus};
use storage::Storage;

use super::builder::{BuilderFactory, GrpcBuilderFactory as _, MESSAGE_BYTES_MAX};
use super::setup::{PeerPortSetup, ServerOptions, ServerSetup};

/// How long shutdown waits for completed responses to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long shutdown waits for cancelled calls to finish.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(500);

/// A gRPC server of a store.
///
/// # Examples
///
/// Serve a `Storage` over gRPC, without PD or a status server:
///
/// ```
/// # let runtime = runtime::Runtime::system("example", 1)?;
/// # let region = kv::LocalRegion::all_keys(2, 1, 3);
/// # let on_fatal = std::sync::Arc::new(|reason: &str| panic!("the engine failed: {reason}"));
/// # let disk = engine_mem::MemEngine::new();
/// # let storage = storage::Storage::<_, _, api_version::ApiV1>::new(
/// #     kv::LocalEngine::new(disk, region, &runtime, kv::Config::default(), on_fatal),
/// #     lock_manager::NoDetector,
/// #     concurrency_manager::ConcurrencyManager::new(txn_types::TimeStamp::zero()),
/// #     &runtime,
/// #     yatp::Builder::new("read").threads(1).build(&runtime)?,
/// #     yatp::Builder::new("sched").threads(1).build(&runtime)?,
/// #     &storage::Config::default(),
/// # );
/// use std::sync::Arc;
///
/// use security::Security;
/// use server::config::Config;
/// use server::{Server, ServerOptions};
/// use service::{HealthService, ServiceIdentity, SlowLog};
///
/// let options = ServerOptions {
///     config: Config::default().server,
///     memory_quota: u64::MAX,
///     addr: "127.0.0.1:0".parse()?,
///     security: Security::disabled(),
///     more: Vec::new(),
///     slow_log: SlowLog::default(),
/// };
/// let identity = ServiceIdentity { cluster_id: 7, store_id: 1 };
/// let health = HealthService::new();
/// let env = Arc::new(grpcio::Environment::new(1));
/// let mut server = Server::new(options, identity, storage, health.clone(), env, &runtime)?;
///
/// // The empty service name stands for the whole server.
/// let status_before = health.get("");
/// server.start();
/// assert_ne!(health.get(""), status_before);
///
/// futures::executor::block_on(server.shutdown());
/// # runtime.shutdown();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Server {
    client_port: Port,
    peer_port: Option<Port>,
    /// The requests of both ports.
    in_flight: InFlight,
    runtime: Runtime,
    drain_max: Duration,
    is_drained: bool,
}

impl Server {
    /// Registers the store's services for `storage` and binds the address. No request is served
    /// before [`Server::start`]. `setup` may be plain [`ServerOptions`].
    pub fn new<L: LockManager, F: KvFormat>(
        setup: impl Into<ServerSetup>,
        identity: ServiceIdentity,
        storage: Storage<impl Engine, L, F>,
        health: HealthService,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> Result<Server> {
        let setup = setup.into();

        let mut service = Service::new(storage, identity, runtime.clock.clone());
        if let Some(cluster) = setup.cluster {
            service = cluster.attach_to(service, runtime)?;
        }

        let mut server =
            Server::with_service(setup.options, service.clone(), health, env, runtime)?;

        if let Some(PeerPortSetup { options, threads }) = setup.peer_port {
            let service = service.with_grpc_yield(threads.grpc_yield());

            match Port::bind(
                options,
                service,
                HealthService::new(),
                threads.env(),
                runtime,
            ) {
                Ok(port) => server.peer_port = Some(port),
                Err(error) => {
                    discard(server.client_port.grpc, runtime);
                    return Err(error);
                }
            }
        }
        Ok(server)
    }

    /// Like [`Server::new`], but takes a prepared service, which may also accept Raft traffic.
    pub fn with_service<L: LockManager, F: KvFormat>(
        options: ServerOptions,
        service: Service<impl Engine, L, F>,
        health: HealthService,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> Result<Server> {
        let drain_max = options.config.graceful_shutdown_timeout.0;
        let in_flight = service.in_flight();

        Ok(Server {
            client_port: Port::bind(options, service, health, env, runtime)?,
            peer_port: None,
            in_flight,
            runtime: runtime.clone(),
            drain_max,
            is_drained: false,
        })
    }

    /// Starts serving requests.
    pub fn start(&mut self) {
        self.client_port.start();

        if let Some(port) = &mut self.peer_port {
            port.start();
        }
    }

    /// Rejects new client requests and waits up to `graceful_shutdown_timeout` for those in flight.
    /// Raft traffic continues, because a write in flight may need it.
    pub async fn drain(&mut self) {
        self.is_drained = true;
        self.client_port.health.shutdown();
        self.in_flight.close();

        let idle = self.in_flight.wait_idle();
        let limit = self.drain_max;
        if self.runtime.timer.timeout(limit, idle).await.is_err() {
            let requests = self.in_flight.count();
            tracing::warn!(requests, timeout = ?limit, "timed out draining, aborting requests in flight");
        }
    }

    /// Stops listening and ends every call. Runs [`Server::drain`] first if it has not run yet.
    pub async fn shutdown(mut self) {
        if !self.is_drained {
            self.drain().await;
        }
        self.client_port.close(&self.runtime.timer).await;

        if let Some(port) = self.peer_port {
            port.health.shutdown();
            port.close(&self.runtime.timer).await;
        }
    }
}

/// One address, with its services.
struct Port {
    grpc: grpcio::Server,
    health: HealthService,
}

impl Port {
    fn bind<L: LockManager, F: KvFormat>(
        options: ServerOptions,
        service: Service<impl Engine, L, F>,
        health: HealthService,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> Result<Port> {
        let ServerOptions {
            config,
            memory_quota,
            addr,
            security,
            more,
            slow_log,
        } = options;

        let identity = service.identity();
        let service = service
            .with_slow_log(slow_log)
            .with_message_bytes_max(MESSAGE_BYTES_MAX);

        let credentials = security.server_credentials();
        let factory = BuilderFactory::new(service, health.clone(), more, config, memory_quota)
            .with_security(security);
        let mut grpc = Recipient::server(identity.cluster_id, identity.store_id)
            .guard(factory.create_builder(env))
            .build()
            .map_err(|error| Error::Grpc(error.to_string()))?;

        // Two servers that start concurrently can both have found the address free.
        if let Err(error) = grpc.add_listening_port(addr.to_string(), credentials) {
            discard(grpc, runtime);
            let reason = format!("cannot listen on {addr}, which may be in use: {error}");
            return Err(Error::Grpc(reason));
        }
        Ok(Port { grpc, health })
    }

    fn start(&mut self) {
        self.grpc.start();
        self.health.set("", ServingStatus::Serving);
    }

    async fn close(mut self, timer: &Timer) {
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

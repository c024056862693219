//! The gRPC server of a store.
//!
//! It owns the gRPC server and the health service. It knows nothing of engines or PD, which are
//! hidden behind `Storage`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api_version::KvFormat;
use grpcio::Environment;
use kv::Engine;
use lock_manager::LockManager;
use runtime::Runtime;
use security::Security;
use security::internal::Recipient;
use service::{HealthService, InFlight, Service, ServiceIdentity, ServingStatus, SlowLog};
use storage::Storage;

use crate::builder::{self, BuilderFactory, GrpcBuilderFactory as _, ServiceFactory};
use crate::config::ServerConfig;
use crate::{Error, Result};

/// How long shutdown waits for completed responses to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long shutdown waits for cancelled calls to finish.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(500);

/// The settings of a [`Server`].
pub struct ServerOptions {
    /// Limits and threads.
    pub config: ServerConfig,
    /// Memory quota for gRPC's buffers in bytes; `i64::MAX` or more means no limit.
    pub memory_quota: u64,
    /// The listen address.
    pub addr: SocketAddr,
    /// The TLS settings of the port.
    pub security: Security,
    /// Additional services to register next to the store's.
    pub more: Vec<ServiceFactory>,
    /// Logs slow requests.
    pub slow_log: SlowLog,
}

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
    grpc: grpcio::Server,
    in_flight: InFlight,
    health: HealthService,
    runtime: Runtime,
    drain_max: Duration,
    is_drained: bool,
}

impl Server {
    /// Registers the store's services for `storage` and binds the address. No request is served
    /// before [`Server::start`].
    pub fn new<L: LockManager, F: KvFormat>(
        options: ServerOptions,
        identity: ServiceIdentity,
        storage: Storage<impl Engine, L, F>,
        health: HealthService,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> Result<Server> {
        let service = Service::new(storage, identity, runtime.clock.clone());
        Server::with_service(options, service, health, env, runtime)
    }

    /// Like [`Server::new`], but takes a prepared service, which may also accept Raft traffic.
    pub fn with_service<L: LockManager, F: KvFormat>(
        options: ServerOptions,
        service: Service<impl Engine, L, F>,
        health: HealthService,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> Result<Server> {
        let ServerOptions {
            config,
            memory_quota,
            addr,
            security,
            more,
            slow_log,
        } = options;
        let drain_max = config.graceful_shutdown_timeout.0;
        let service = service
            .with_slow_log(slow_log)
            .with_message_bytes_max(builder::MESSAGE_BYTES_MAX);
        let in_flight = service.in_flight();
        let identity = service.identity();
        let credentials = security.server_credentials();
        let factory = BuilderFactory::new(service, health.clone(), more, config, memory_quota)
            .with_security(security);
        let mut grpc = Recipient::server(identity.cluster_id, identity.store_id)
            .guard(factory.create_builder(env))
            .build()
            .map_err(|error| Error::Grpc(error.to_string()))?;
        if let Err(error) = grpc.add_listening_port(addr.to_string(), credentials) {
            // Two servers that start concurrently can both find the address free. Dropping a gRPC
            // server that has not shut down blocks the thread, which may be an executor thread.
            drop(runtime.spawner.spawn_dedicated("grpc-end", async move {
                let ended = grpc.shutdown().await;
                tracing::debug!(?ended, "gRPC server shut down after failing to listen");
            }));
            let reason = format!("cannot listen on {addr}, which may be in use: {error}");
            return Err(Error::Grpc(reason));
        }
        Ok(Server {
            grpc,
            in_flight,
            health,
            runtime: runtime.clone(),
            drain_max,
            is_drained: false,
        })
    }

    /// Starts serving requests.
    pub fn start(&mut self) {
        self.grpc.start();
        self.health.set("", ServingStatus::Serving);
    }

    /// Rejects new client requests and waits up to `graceful_shutdown_timeout` for those in flight.
    /// Raft traffic continues, because a write in flight may need it.
    pub async fn drain(&mut self) {
        self.is_drained = true;
        self.health.shutdown();
        self.in_flight.close();
        let (idle, limit) = (self.in_flight.wait_idle(), self.drain_max);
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
        let mut drained = self.grpc.shutdown();
        // The remaining calls are health watchers reading their final status, idle connections, and
        // requests that exceeded the drain timeout.
        let flushed = self.runtime.timer.timeout(FLUSH_TIMEOUT, &mut drained);
        if flushed.await.is_ok() {
            return;
        }
        self.grpc.cancel_all_calls();
        if self
            .runtime
            .timer
            .timeout(CANCEL_TIMEOUT, &mut drained)
            .await
            .is_err()
        {
            tracing::debug!("timed out waiting for gRPC connections to close");
        }
    }
}

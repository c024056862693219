//! A complete node as one object: [`NodeBuilder::start`] and [`Node::shutdown`].
//!
//! Only metrics are global, so two nodes can run in one process. `startup` has the stages of the
//! start, and `ShutdownPhase` the order of the shutdown.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use data_dir::{ClusterFile, DataDir, Identity, check_nothing_is_missing};
use futures::executor::block_on;
use kv::OnFatal;
use node_config::{Config, ConfigController, MemoryQuotas};
use runtime::Runtime;
use security::Security;
use store_tasks::{NodeContext, ShutdownSequence};

use crate::features::{Services, access_control};
use crate::grpc::ServiceFactory;
use crate::startup::{self, Extensions, Started};
use crate::status::{HeapProfiler, NodeState};
use crate::{Error, Result};

/// The addresses of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addrs {
    /// The gRPC address advertised to clients.
    pub advertised: String,
    /// The advertised address of the status server; empty if there is none.
    pub advertised_status: String,
    /// The address on which gRPC listens.
    pub listen: Option<SocketAddr>,
    /// The address on which the status server listens.
    pub status: Option<SocketAddr>,
    /// The PD endpoints, embedded or external.
    pub pd: Vec<String>,
}

/// Configures and starts a [`Node`].
///
/// A node is a store on RocksDB, whose regions Raft replicates. Unless `pd.endpoints` is set, it
/// also runs an embedded PD.
///
/// # Examples
///
/// Start a node on ephemeral ports, write a key over gRPC and read it back:
///
/// ```
/// use std::sync::Arc;
///
/// use grpcio::{ChannelBuilder, Environment};
/// use kvproto::kvrpcpb::{Context, RawGetRequest, RawPutRequest};
/// use kvproto::tikvpb::TikvClient;
/// use server::NodeBuilder;
/// use server::config::Config;
///
/// let dir = tempfile::tempdir()?;
/// let mut config = Config::default();
/// config.storage.data_dir = dir.path().join("data");
/// config.server.addr = "127.0.0.1:0".to_owned();
/// config.server.status_addr = "127.0.0.1:0".to_owned();
/// config.pd.embedded.addr = "127.0.0.1:0".to_owned();
/// let node = NodeBuilder::new(config).start()?;
///
/// // A real client gets the region and its leader from PD.
/// let identity = node.identity();
/// let mut context = Context::default();
/// context.set_region_id(identity.region.get_id());
/// context.set_region_epoch(identity.region.get_region_epoch().clone());
/// context.set_peer(identity.peer.clone());
///
/// let env = Arc::new(Environment::new(1));
/// let channel = ChannelBuilder::new(env.clone()).connect(&node.addrs().advertised);
/// let client = TikvClient::new(channel);
///
/// let mut put = RawPutRequest::default();
/// put.set_context(context.clone());
/// put.set_key(b"k".to_vec());
/// put.set_value(b"v".to_vec());
/// let response = client.raw_put(&put)?;
/// assert!(response.get_error().is_empty() && !response.has_region_error());
///
/// let mut get = RawGetRequest::default();
/// get.set_context(context);
/// get.set_key(b"k".to_vec());
/// assert_eq!(client.raw_get(&get)?.get_value(), b"v");
///
/// drop(client);
/// futures::executor::block_on(node.shutdown());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct NodeBuilder {
    config: Config,
    config_file: Option<PathBuf>,
    extensions: Extensions,
}

impl NodeBuilder {
    /// Creates a builder for a node with this configuration, which is validated at startup.
    ///
    /// By default a failed disk write or sync aborts the process: what reached the disk is unknown,
    /// so neither success nor failure could be reported safely. See [`on_fatal`](Self::on_fatal).
    pub fn new(config: Config) -> Self {
        let on_fatal: OnFatal = Arc::new(|reason: &str| {
            tracing::error!(reason, "fatal error, aborting the process");
            std::process::abort();
        });

        NodeBuilder {
            config,
            config_file: None,
            extensions: Extensions {
                services: Services::default(),
                on_fatal,
                log: None,
                heap: None,
            },
        }
    }

    /// Applies online changes of `log.level` and `security.redact-info-log` to this logger. Without
    /// it these keys cannot change online.
    #[must_use]
    pub fn log(mut self, log: Arc<logger::Guard>) -> Self {
        self.extensions.log = Some(log);
        self
    }

    /// Sets the file that the configuration was read from; online changes are persisted to it.
    #[must_use]
    pub fn config_file(mut self, path: PathBuf) -> Self {
        self.config_file = Some(path);
        self
    }

    /// Enables the heap profiling endpoints of the status server.
    #[must_use]
    pub fn heap_profiler(mut self, heap: Arc<dyn HeapProfiler>) -> Self {
        self.extensions.heap = Some(heap);
        self
    }

    /// Replaces the default handler for fatal engine errors, which aborts the process.
    #[must_use]
    pub fn on_fatal(mut self, on_fatal: OnFatal) -> Self {
        self.extensions.on_fatal = on_fatal;
        self
    }

    /// Registers another gRPC service on the node's port.
    #[must_use]
    pub fn service(mut self, factory: ServiceFactory) -> Self {
        self.extensions.services.0.push(factory);
        self
    }

    /// Starts the node, and blocks until it has registered with PD and accepts requests. A region
    /// with replicas on other stores may still be electing its leader.
    ///
    /// # Errors
    ///
    /// If startup fails, all components started so far are stopped and the data directory is
    /// unlocked.
    ///
    /// - [`Error::Config`] if the configuration is invalid, or [`Error::Security`] if the
    ///   certificates cannot be loaded. In both cases nothing has been written.
    /// - [`Error::DataDir`] if the data directory cannot be created, is locked by another server,
    ///   is corrupt or in an unsupported format, is a copy of a running store's directory, lacks
    ///   its master key, or does not match the cluster or the configuration.
    /// - [`Error::Bind`] or [`Error::Grpc`] if a listen address is unavailable.
    /// - [`Error::EmbeddedPd`] if the embedded PD fails to start, [`Error::Pd`] if PD rejects the
    ///   store, or [`Error::Rejected`] if it conflicts with another store. Startup waits for an
    ///   unreachable PD without a limit.
    /// - [`Error::Engine`] or [`Error::Kv`] if a storage engine fails, or [`Error::Thread`] if a
    ///   thread cannot be spawned.
    pub fn start(self) -> Result<Node> {
        check_nothing_is_missing(&self.config)?;

        let problems = self.config.validate();
        if !problems.is_empty() {
            return Err(node_config::Error::Invalid(problems).into());
        }

        let process = Process::open(self.config, self.config_file)?;
        let start = startup::start(&process.context, &process.state, self.extensions);

        match block_on(start) {
            Ok(started) => Ok(Node {
                started,
                process: Some(process),
            }),
            Err(error) => {
                block_on(process.stop());
                Err(error)
            }
        }
    }
}

/// All that a node holds, from the beginning of its start.
struct Process {
    state: Arc<NodeState>,
    /// Dropped last, which unlocks the data directory.
    context: NodeContext,
}

impl Process {
    /// Loads the certificates, and locks the data directory. It opens no port.
    fn open(config: Config, config_file: Option<PathBuf>) -> Result<Process> {
        let security = Security::new(&config.security.tls)?;
        let data_dir = DataDir::open(&config.storage.data_dir)?;
        access_control::open_gate(&security, &config, &data_dir)?;

        let threads = config.server.background_thread_count;
        let context = NodeContext {
            runtime: Runtime::system("node", threads).map_err(Error::Thread)?,
            security,
            memory: MemoryQuotas::new(&config),
            controller: Arc::new(ConfigController::new(config, config_file)),
            cluster_file: Arc::new(ClusterFile::new(data_dir.path())),
            shutdown: ShutdownSequence::default(),
            data_dir,
        };

        Ok(Process {
            state: Arc::new(NodeState::new(&context)),
            context,
        })
    }

    /// Stops all that has started.
    async fn stop(self) {
        self.state.serving.store(false, Ordering::Relaxed);
        self.state.standing.lock().take();

        // The handlers of online changes hold the parts that are about to stop.
        self.context.controller.close();

        self.context.shutdown.run().await;
        self.context.runtime.shutdown();
    }
}

/// A running node. Dropping it blocks until it has shut down.
pub struct Node {
    started: Started,
    /// `None` once the node shuts down.
    process: Option<Process>,
}

impl Node {
    /// Starts a node on RocksDB; shorthand for `NodeBuilder::new(config).start()`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`NodeBuilder::start`].
    pub fn start(config: Config) -> Result<Node> {
        NodeBuilder::new(config).start()
    }

    /// Returns the node's addresses.
    pub fn addrs(&self) -> &Addrs {
        &self.started.addrs
    }

    /// Returns the address on which the HTTP API listens, or `None` if it is off.
    pub fn api_addr(&self) -> Option<SocketAddr> {
        self.started.api_addr
    }

    /// Returns the node's cluster id, store id and first region.
    pub fn identity(&self) -> &Identity {
        &self.started.identity
    }

    /// Transfers the node's leaders to other stores, drains requests and stops all components. Each
    /// of the first two steps waits for at most `server.graceful-shutdown-timeout`.
    pub async fn shutdown(mut self) {
        if let Some(process) = self.process.take() {
            process.stop().await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(process) = self.process.take() {
            block_on(process.stop());
        }
    }
}

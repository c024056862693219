//! A complete node as one object: [`NodeBuilder::start`] and [`Node::shutdown`].
//!
//! Only metrics are global, so two nodes can run in one process. `node/components.rs` defines the
//! components of a node and their startup and shutdown order.

mod admission;
mod components;
mod duplicate_store;
mod embedded_pd;
mod first_region;
mod pd_link;
mod peer_port;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use kv::OnFatal;
use runtime::Runtime;
use security::Security;

use self::components::Components;
use crate::bootstrap::Identity;
use crate::builder::ServiceFactory;
use crate::cluster_file::ClusterFile;
use crate::config::{Config, ExtraConfig, NodeConfig};
use crate::data_dir::DataDir;
use crate::engines::{Engines, FencedRocks};
use crate::grpc_threads::GrpcThreads;
use crate::node_engine::{self, EngineContext, NodeEngine};
use crate::node_state::NodeState;
use crate::online::ConfigController;
use crate::raft_engine::replicated;
use crate::status::HeapProfiler;
use crate::{Error, Result, access_control};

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
/// [`start`](Self::start) runs a production node: RocksDB, Raft replication and, unless
/// `pd.endpoints` is set, an embedded PD. [`start_on`](Self::start_on) and
/// [`start_with`](Self::start_with) substitute other engines. All three block the calling thread.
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
    extra_config: ExtraConfig,
    services: Vec<ServiceFactory>,
    on_fatal: OnFatal,
    log: Option<Arc<logger::Guard>>,
    config_file: Option<PathBuf>,
    heap: Option<Arc<dyn HeapProfiler>>,
}

impl NodeBuilder {
    /// Creates a builder for a node with this configuration, which is validated at startup.
    ///
    /// By default a failed disk write or sync aborts the process: what reached the disk is unknown,
    /// so neither success nor failure could be reported safely. See [`on_fatal`](Self::on_fatal).
    pub fn new(config: Config) -> Self {
        let on_fatal: OnFatal = Arc::new(|reason: &str| {
            tracing::error!(reason, "storage engine failed, aborting the process");
            std::process::abort();
        });
        NodeBuilder {
            config,
            extra_config: ExtraConfig::default(),
            services: Vec::new(),
            on_fatal,
            log: None,
            config_file: None,
            heap: None,
        }
    }

    /// Sets the settings that [`Config`] has no field for, which otherwise have their defaults.
    /// [`NodeConfig`] reads both from one file, and has an example.
    #[must_use]
    pub fn extra_config(mut self, extra_config: ExtraConfig) -> Self {
        self.extra_config = extra_config;
        self
    }

    /// Applies online changes of `log.level` and `security.redact-info-log` to this logger. Without
    /// it these keys cannot change online.
    #[must_use]
    pub fn log(mut self, log: Arc<logger::Guard>) -> Self {
        self.log = Some(log);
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
        self.heap = Some(heap);
        self
    }

    /// Replaces the default handler for fatal engine errors, which aborts the process.
    #[must_use]
    pub fn on_fatal(mut self, on_fatal: OnFatal) -> Self {
        self.on_fatal = on_fatal;
        self
    }

    /// Registers another gRPC service on the node's port.
    #[must_use]
    pub fn service(mut self, factory: ServiceFactory) -> Self {
        self.services.push(factory);
        self
    }

    /// Starts the node on RocksDB in the data directory, with regions replicated by Raft.
    ///
    /// Returns the running node once it has registered with PD and accepts requests. A region with
    /// replicas on other stores may still be electing its leader.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`start_with`](Self::start_with), and [`Error::RaftLog`] if the Raft
    /// logs or the persisted region state cannot be loaded.
    pub fn start(self) -> Result<Node> {
        crate::data_dir::check_nothing_is_missing(&self.config)?;

        let min_blob_bytes = self
            .extra_config
            .rocksdb
            .min_blob_bytes(&self.config.storage);
        self.start_with(FencedRocks { min_blob_bytes }, replicated)
    }

    /// Starts the node on `engines`, with a single unreplicated region. Returns the running node
    /// once it accepts requests.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`start_with`](Self::start_with), and:
    ///
    /// - [`Error::NoRegion`] if another store has bootstrapped the cluster.
    /// - [`Error::DataDir`] if the data directory contains Raft logs.
    ///
    /// # Examples
    ///
    /// A node that keeps its data in memory, for a program's own tests:
    ///
    /// ```
    /// use std::path::Path;
    ///
    /// use engine_mem::MemEngine;
    /// use server::config::Config;
    /// use server::{Engines, NodeBuilder};
    ///
    /// struct InMemory;
    ///
    /// impl Engines for InMemory {
    ///     type Kv = MemEngine;
    ///     type Pd = MemEngine;
    ///
    ///     fn open_kv(&self, _: &Path, _: &Config) -> server::Result<MemEngine> {
    ///         Ok(MemEngine::new())
    ///     }
    ///
    ///     fn open_pd(&self, _: &Path, _: &Config) -> server::Result<MemEngine> {
    ///         Ok(MemEngine::new())
    ///     }
    /// }
    ///
    /// let directory = tempfile::tempdir()?;
    /// let mut config = Config::default();
    /// config.storage.data_dir = directory.path().join("data");
    /// config.server.addr = "127.0.0.1:0".to_owned();
    /// config.server.status_addr = "127.0.0.1:0".to_owned();
    /// config.pd.embedded.addr = "127.0.0.1:0".to_owned();
    ///
    /// let node = NodeBuilder::new(config).start_on(InMemory)?;
    /// assert_eq!(node.identity().region.get_peers().len(), 1);
    ///
    /// futures::executor::block_on(node.shutdown());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn start_on<E: Engines>(self, engines: E) -> Result<Node> {
        self.start_with(engines, node_engine::local)
    }

    /// Starts the node on `engines`, with the [`NodeEngine`] that `open` creates. Returns the
    /// running node once it accepts requests.
    ///
    /// `open` must not wait for a region with replicas on other stores: they cannot reach this
    /// store yet.
    ///
    /// # Errors
    ///
    /// If startup fails, all components started so far are stopped and the data directory is
    /// unlocked.
    ///
    /// - [`Error::Config`] if the configuration is invalid, or [`Error::Security`] if the
    ///   certificates cannot be loaded. In both cases nothing has been written.
    /// - [`Error::DataDir`] if the data directory cannot be created, is locked by another server,
    ///   has an unsupported format, is a copy of a running store's directory, is encrypted
    ///   and its master key is wrong or missing, or has an access policy that cannot be applied.
    /// - [`Error::Bind`] or [`Error::Grpc`] if a listen address is unavailable.
    /// - [`Error::EmbeddedPd`] if the embedded PD fails to start, [`Error::Pd`] if PD rejects the
    ///   store, or [`Error::Rejected`] if it conflicts with another store. Startup waits for an
    ///   unreachable PD without a limit.
    /// - [`Error::ClusterIdMismatch`], [`Error::FormatMismatch`], [`Error::NotEmpty`] or
    ///   [`Error::LocalState`] if the stored data does not match the cluster or the configuration,
    ///   or is corrupt.
    /// - [`Error::Engine`] or [`Error::Kv`] if a storage engine fails, or [`Error::Thread`] if a
    ///   thread cannot be spawned.
    /// - Any error that `open` returns.
    ///
    /// # Examples
    ///
    /// Regions replicated by Raft, with their logs in the data directory:
    ///
    /// ```
    /// # use server::config::Config;
    /// # let directory = tempfile::tempdir()?;
    /// # let mut config = Config::default();
    /// # config.storage.data_dir = directory.path().join("data");
    /// # config.server.addr = "127.0.0.1:0".to_owned();
    /// # config.server.status_addr = "127.0.0.1:0".to_owned();
    /// # config.pd.embedded.addr = "127.0.0.1:0".to_owned();
    /// use server::{NodeBuilder, RocksEngines};
    ///
    /// let node = NodeBuilder::new(config).start_with(RocksEngines, server::replicated)?;
    /// assert!(directory.path().join("data/raft").is_dir());
    ///
    /// futures::executor::block_on(node.shutdown());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn start_with<E, N>(
        self,
        engines: E,
        open: impl FnOnce(EngineContext<E::Kv>) -> Result<N>,
    ) -> Result<Node>
    where
        E: Engines,
        N: NodeEngine<Kv = E::Kv>,
    {
        let config = NodeConfig {
            base: self.config.clone(),
            extra: self.extra_config.clone(),
        };
        let problems = config.validate();
        if !problems.is_empty() {
            return Err(Error::Config(problems));
        }

        let security = Security::new(&self.config.security.tls)?;
        let data_dir = DataDir::open(&self.config.storage.data_dir)?;
        access_control::open_gate(&security, &config, &data_dir)?;

        let threads = self.config.server.background_thread_count;
        let runtime = Runtime::system("node", threads).map_err(Error::Thread)?;
        let config = ConfigController::new(config, self.config_file.clone());
        let state = NodeState::new(config, ClusterFile::new(data_dir.path()));
        let threads = GrpcThreads::new(self.config.server.grpc_threads());
        let mut components = Components::new(runtime, security, data_dir, state, threads);
        match futures::executor::block_on(components.start(self, engines, open)) {
            Ok((addrs, identity)) => Ok(Node {
                addrs,
                identity,
                components: Some(components),
            }),
            Err(error) => {
                futures::executor::block_on(components.stop());
                Err(error)
            }
        }
    }
}

/// A running node. Dropping it blocks until it has shut down.
pub struct Node {
    addrs: Addrs,
    identity: Identity,
    components: Option<Components>,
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
        &self.addrs
    }

    /// Returns the address on which the HTTP API listens, or `None` if it is off.
    pub fn api_addr(&self) -> Option<SocketAddr> {
        self.components.as_ref()?.api_addr()
    }

    /// Returns the node's cluster id, store id and first region.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Transfers the node's leaders to other stores, drains requests and stops all components. Each
    /// of the first two steps waits for at most `server.graceful-shutdown-timeout`.
    pub async fn shutdown(mut self) {
        if let Some(components) = self.components.take() {
            components.stop().await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(components) = self.components.take() {
            futures::executor::block_on(components.stop());
        }
    }
}

//! A whole node in one object: [`NodeBuilder::start`] and [`Node::shutdown`].
//!
//! Nothing is global but metrics, so two nodes can live in one process. What runs in a node, and in which order it
//! starts and stops, is in `node/parts.rs`.

mod embedded_pd;
mod first_region;
mod original;
mod parts;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use kv::OnFatal;
use runtime::Runtime;
use security::Security;

use self::parts::Parts;
use crate::bootstrap::Identity;
use crate::builder::ServiceFactory;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::engines::{Engines, FencedRocks};
use crate::grpc_threads::GrpcThreads;
use crate::node_engine::{self, Foundation, NodeEngine};
use crate::node_state::NodeState;
use crate::online::ConfigController;
use crate::raft_engine::replicated;
use crate::status::HeapProfiler;
use crate::{Error, Result};

/// Where a node can be reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addrs {
    /// Where clients connect, as they are told.
    pub advertised: String,
    /// Where the status server is, as others are told; empty when there is none.
    pub advertised_status: String,
    /// Where gRPC listens.
    pub listen: Option<SocketAddr>,
    /// Where the status server listens.
    pub status: Option<SocketAddr>,
    /// The placement drivers, embedded or not.
    pub pd: Vec<String>,
}

/// Starts nodes.
pub struct NodeBuilder {
    config: Config,
    services: Vec<ServiceFactory>,
    on_fatal: OnFatal,
    log: Option<Arc<logger::Guard>>,
    config_file: Option<PathBuf>,
    heap: Option<Arc<dyn HeapProfiler>>,
}

impl NodeBuilder {
    /// A node with this configuration. A write or sync that the disk refuses ends the process: what
    /// reached the disk is unknown, and an answer either way could be a lie.
    pub fn new(config: Config) -> Self {
        let on_fatal: OnFatal = Arc::new(|reason: &str| {
            tracing::error!(reason, "the engine failed, the process ends");
            std::process::abort();
        });
        NodeBuilder {
            config,
            services: Vec::new(),
            on_fatal,
            log: None,
            config_file: None,
            heap: None,
        }
    }

    /// Lets changes of the configuration reach the log of the process: its level and redaction.
    /// Without it these keys cannot change.
    #[must_use]
    pub fn log(mut self, log: Arc<logger::Guard>) -> Self {
        self.log = Some(log);
        self
    }

    /// Writes changes of the configuration to this file, from which it was read.
    #[must_use]
    pub fn config_file(mut self, path: PathBuf) -> Self {
        self.config_file = Some(path);
        self
    }

    /// Lets the status server show who holds the memory of the process.
    #[must_use]
    pub fn heap_profiler(mut self, heap: Arc<dyn HeapProfiler>) -> Self {
        self.heap = Some(heap);
        self
    }

    /// Replaces the end of the process after an engine failure.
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

    /// Starts the node on RocksDB in the data directory, with replicated regions. It answers requests when this returns.
    pub fn start(self) -> Result<Node> {
        self.start_with(FencedRocks, replicated)
    }

    /// Starts the node on other engines, with one region that is not replicated.
    pub fn start_on<E: Engines>(self, engines: E) -> Result<Node> {
        self.start_with(engines, node_engine::local)
    }

    /// Starts the node on other engines, with what `open` makes of the regions. `open` must not wait for a region that
    /// other stores have as well: they cannot reach this one yet.
    pub fn start_with<E, N>(
        self,
        engines: E,
        open: impl FnOnce(Foundation<E::Kv>) -> Result<N>,
    ) -> Result<Node>
    where
        E: Engines,
        N: NodeEngine<Kv = E::Kv>,
    {
        let problems = self.config.validate();
        if !problems.is_empty() {
            return Err(Error::Config(problems));
        }
        let security = Security::new(&self.config.security.tls)?;
        let data_dir = DataDir::open(&self.config.storage.data_dir)?;
        let threads = self.config.server.background_thread_count;
        let runtime = Runtime::system("node", threads).map_err(Error::Thread)?;
        let config = ConfigController::new(self.config.clone(), self.config_file.clone());
        let state = NodeState::new(config);
        let threads = GrpcThreads::new(self.config.server.grpc_threads());
        let mut parts = Parts::new(runtime, security, data_dir, state, threads);
        match futures::executor::block_on(parts.start(self, engines, open)) {
            Ok((addrs, identity)) => Ok(Node {
                addrs,
                identity,
                parts: Some(parts),
            }),
            Err(error) => {
                futures::executor::block_on(parts.stop());
                Err(error)
            }
        }
    }
}

/// A running node.
pub struct Node {
    addrs: Addrs,
    identity: Identity,
    parts: Option<Parts>,
}

impl Node {
    /// Starts a node on RocksDB.
    pub fn start(config: Config) -> Result<Node> {
        NodeBuilder::new(config).start()
    }

    /// Where it can be reached.
    pub fn addrs(&self) -> &Addrs {
        &self.addrs
    }

    /// What it is in its cluster.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Drains and stops, within the time that the configuration allows plus a moment.
    pub async fn shutdown(mut self) {
        if let Some(parts) = self.parts.take() {
            parts.stop().await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(parts) = self.parts.take() {
            futures::executor::block_on(parts.stop());
        }
    }
}

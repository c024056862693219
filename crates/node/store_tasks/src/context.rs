//! What a node and its store offer to the tasks and features that run on them.

use std::io;
use std::sync::Arc;

use concurrency_manager::ConcurrencyManager;
use data_dir::{ClusterFile, DataDir, Identity};
use engine_traits::KvEngine;
use futures::FutureExt as _;
use futures::future::select;
use node_config::{Config, ConfigController, MemoryQuotas};
use pd_client::{PdClient, RpcClient};
use raftkv::RaftEngine;
use runtime::{JoinHandle, Runtime, Shutdown};
use security::Security;
use yatp::Pool;

use crate::shutdown::{ShutdownPhase, ShutdownSequence};

/// The resources that exist from the beginning of a node's start to the end of its shutdown.
pub struct NodeContext {
    /// Clock, timers and tasks.
    pub runtime: Runtime,
    /// The certificates and the access policy.
    pub security: Security,
    /// The current configuration, and the subscriptions to its changes.
    pub controller: Arc<ConfigController>,
    /// The memory quota of each component.
    pub memory: MemoryQuotas,
    /// What the store remembers of its cluster.
    pub cluster_file: Arc<ClusterFile>,
    /// The steps that stop all that has started.
    pub shutdown: ShutdownSequence,
    /// The last field, so that its lock is released last.
    pub data_dir: DataDir,
}

impl NodeContext {
    /// Returns the signal that stops background tasks.
    pub fn tasks_stop(&self) -> Shutdown {
        self.shutdown.signal(ShutdownPhase::StopTasks)
    }

    /// Runs `task` on a thread of its own until the background tasks stop. The caller awaits the
    /// result in [`ShutdownPhase::LeaveDataDir`], so that the directory stays locked until then.
    pub fn spawn_on_data_dir(
        &self,
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        let until_stop = select(Box::pin(task), self.tasks_stop().wait());

        self.runtime
            .spawner
            .spawn_dedicated(name, until_stop.map(drop))
    }

    /// Starts a thread pool that stops with the node.
    pub fn pool(&self, name: &str, threads: usize) -> io::Result<Pool> {
        let pool = yatp::Builder::new(name)
            .threads(threads)
            .build(&self.runtime)
            .map_err(io::Error::other)?;

        let stopped = pool.clone();
        self.shutdown
            .on(ShutdownPhase::StopPools, async move { stopped.shutdown() });
        Ok(pool)
    }
}

/// A store that has joined its cluster, and whose regions run.
pub struct StoreContext<'a, E: KvEngine> {
    /// The node of the store.
    pub node: &'a NodeContext,
    /// The configuration at the start.
    pub config: &'a Config,
    /// The ids of the store, and its first region at the start.
    pub identity: Identity,
    /// The engine of the regions.
    pub regions: RaftEngine<E>,
    /// Has `max_ts`, the safe point and the memory locks.
    pub concurrency: ConcurrencyManager,
    /// The client of PD.
    pub pd: RpcClient,
}

impl<E: KvEngine> StoreContext<'_, E> {
    /// Returns the client of PD for the parts that the simulation runs with another one.
    pub fn dyn_pd(&self) -> Arc<dyn PdClient> {
        Arc::new(self.pd.clone())
    }
}

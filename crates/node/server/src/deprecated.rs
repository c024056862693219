//! Deprecated aliases of renamed public items.

use std::path::PathBuf;
use std::sync::Arc;

use api_version::KvFormat;
use grpcio::Environment;
use kv::Engine;
use lock_manager::LockManager;
use node_config::Result;
use runtime::Runtime;
use service::{HealthService, Service};

use crate::regions::EngineContext;
use crate::{Server, ServerOptions};

#[doc(hidden)]
#[deprecated(note = "renamed to `EngineContext`")]
pub type Foundation<E> = EngineContext<E>;

impl<E> EngineContext<E> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `claim_raft_dir`")]
    pub fn claim_raft_folder(&self) -> Result<PathBuf> {
        self.claim_raft_dir()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `snapshot_transfer_dir`")]
    pub fn moving_folder(&self) -> PathBuf {
        self.snapshot_transfer_dir()
    }
}

impl Server {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_service`")]
    pub fn over<L: LockManager, F: KvFormat>(
        options: ServerOptions,
        service: Service<impl Engine, L, F>,
        health: HealthService,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> Result<Server> {
        Server::with_service(options, service, health, env, runtime)
    }
}

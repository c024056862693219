//! A standalone PD server: loads the state, starts the tasks, binds the port, and shuts down.

use std::sync::{Arc, mpsc};

use engine_traits::KvEngine;
use grpcio::{EnvBuilder, Environment};
use kvproto::metapb;
use parking_lot::Mutex;
use runtime::Runtime;

use crate::frontend::{Frontend, member_info};
use crate::instance::PdInstance;
use crate::online::OnlineSettings;
use crate::port::Port;
use crate::{Error, PdConfig, Result};

/// A running PD server. Dropping it stops it like [`shutdown`](Server::shutdown).
pub struct Server {
    instance: Arc<PdInstance>,
    port: Arc<Port>,
    runtime: Runtime,
    /// Whether it still has to be stopped.
    runs: Mutex<bool>,
}

impl Server {
    /// Loads the metadata from `engine`, or creates a new cluster in it, and starts serving. The
    /// engine may be shared: only keys that begin with `pd/` are used. The port is serving when
    /// this returns.
    pub fn start<E: KvEngine>(config: PdConfig, engine: E, runtime: &Runtime) -> Result<Server> {
        config.validate()?;
        let threads = EnvBuilder::new()
            .cq_count(config.grpc_threads)
            .name_prefix("pd-grpc")
            .build();
        Server::start_valid(config, engine, runtime, Arc::new(threads))
    }

    /// Like [`start`](Self::start), but serves calls on the threads of `env`. A program with
    /// several gRPC servers and clients should share one environment: an idle environment polls the
    /// sockets of the others and passes their events on from thread to thread.
    pub fn start_on<E: KvEngine>(
        config: PdConfig,
        engine: E,
        runtime: &Runtime,
        env: Arc<Environment>,
    ) -> Result<Server> {
        config.validate()?;
        Server::start_valid(config, engine, runtime, env)
    }

    fn start_valid<E: KvEngine>(
        config: PdConfig,
        engine: E,
        runtime: &Runtime,
        env: Arc<Environment>,
    ) -> Result<Server> {
        let instance = Arc::new(PdInstance::start(&config, engine, runtime)?);
        let port = Arc::new(Port::open(&config, runtime)?);
        let member = member_info(&config, instance.member_id(), port.client_urls());
        let frontend = Frontend {
            config,
            env,
            group: None,
            more: Vec::new(),
        };
        let (opening, serving) = (Arc::clone(&instance), Arc::clone(&port));
        done_on_a_thread(runtime, "pd-start", async move {
            serving.put(frontend.open(&opening, member).await?);
            Ok(())
        })
        .unwrap_or(Err(Error::Stopped))?;
        tracing::info!(
            cluster_id = instance.service.cluster_id(),
            member_id = instance.member_id(),
            urls = ?port.client_urls(),
            "PD server started"
        );
        Ok(Server {
            instance,
            port,
            runtime: runtime.clone(),
            runs: Mutex::new(true),
        })
    }

    /// Returns the URLs advertised to clients.
    pub fn client_urls(&self) -> Vec<String> {
        self.port.client_urls().to_vec()
    }

    /// Returns the cluster id, which is never 0.
    pub fn cluster_id(&self) -> u64 {
        self.instance.service.cluster_id()
    }

    /// Returns whether the region spans a keyspace boundary, at which PD will ask its leader to
    /// split it.
    pub fn needs_split(&self, region: &metapb::Region) -> bool {
        self.instance.needs_split(region)
    }

    /// Returns a handle to the settings that can change at run time.
    pub fn online_settings(&self) -> OnlineSettings {
        self.instance.online_settings()
    }

    /// Ends streams, lets other calls finish, and frees the port. Takes a few seconds at most, is
    /// idempotent, and may be called from a task.
    pub fn shutdown(&self) {
        if !std::mem::take(&mut *self.runs.lock()) {
            return;
        }
        let (instance, port) = (Arc::clone(&self.instance), Arc::clone(&self.port));
        let stopping = async move {
            instance.stop();
            port.close().await;
            // Nothing may be written once the engine's owner continues.
            instance.stopped().await;
        };
        match done_on_a_thread(&self.runtime, "pd-stop", stopping) {
            Some(()) => tracing::info!("PD server stopped"),
            // The runtime was stopped first and dropped the task, and the server with it.
            None => tracing::warn!("PD server dropped after its runtime"),
        }
    }
}

/// Runs `work` on a dedicated thread and returns its result, because the caller may be a task and
/// its executor cannot be re-entered. Returns `None` if the runtime has stopped.
fn done_on_a_thread<T: Send + 'static>(
    runtime: &Runtime,
    name: &str,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (done, waiting) = mpsc::channel();
    drop(runtime.spawner.spawn_dedicated(name, async move {
        // The caller waits for this and nothing else.
        let _ = done.send(work.await);
    }));
    waiting.recv().ok()
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shutdown();
    }
}

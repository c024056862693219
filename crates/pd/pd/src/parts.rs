//! The components that every PD runs, with or without a port: metadata, TSO and scheduler.

use std::sync::Arc;

use engine_traits::KvEngine;
use futures::FutureExt as _;
use pd_core::{Cluster, Oracle, etcd_maintenance};
use pd_etcd::meta_store::{EngineMetaStore, MetaBatch, MetaStore, number_value, parse_number};
use pd_scheduler::Scheduler;
use runtime::{JoinHandle, Runtime, Shutdown};

use crate::{PdConfig, Result};

const CLUSTER_ID_KEY: &[u8] = b"cluster_id";
const MEMBER_ID_KEY: &[u8] = b"member_id";

/// Handles to the running components. All stop with the shutdown signal that they were started
/// with.
pub(crate) struct Parts {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) cluster: Cluster,
    pub(crate) oracle: Arc<Oracle>,
    pub(crate) scheduler: Scheduler,
    pub(crate) store: Arc<dyn MetaStore>,
    /// The tasks that write to the engine.
    pub(crate) tasks: [JoinHandle<()>; 2],
}

impl Parts {
    /// Like [`Parts::start`] on an engine, whose writes complete synchronously.
    pub(crate) fn start_on<E: KvEngine>(
        config: &PdConfig,
        engine: E,
        runtime: &Runtime,
        stopped: &Shutdown,
    ) -> Result<Parts> {
        let store = Arc::new(EngineMetaStore::new(engine));
        let started = Parts::start(config, store, runtime, stopped).now_or_never();
        started.expect("engine writes are synchronous")
    }

    /// Loads the metadata, or creates a new cluster, and starts the tasks.
    pub(crate) async fn start(
        config: &PdConfig,
        store: Arc<dyn MetaStore>,
        runtime: &Runtime,
        stopped: &Shutdown,
    ) -> Result<Parts> {
        let (cluster_id, member_id) = identity(&*store, runtime).await?;
        let fatal = &config.on_fatal;
        let (cluster, meta_task) = Cluster::start(
            Arc::clone(&store),
            config.etcd,
            fatal.clone(),
            runtime,
            stopped.clone(),
        )?;
        let spawner = &runtime.spawner;
        let maintenance = etcd_maintenance::run(cluster.clone(), runtime.clone(), stopped.clone());
        drop(spawner.spawn(maintenance));
        let (oracle, tso_task) =
            Oracle::start(Arc::clone(&store), fatal.clone(), runtime, stopped.clone()).await?;
        let scheduler = Scheduler::new(cluster_id, runtime);
        // A round over many regions must not delay the Raft heartbeats of this member.
        drop(spawner.spawn_dedicated(
            "pd-schedule",
            pd_scheduler::run(
                scheduler.clone(),
                cluster.clone(),
                runtime.clone(),
                stopped.clone(),
            ),
        ));
        Ok(Parts {
            cluster_id,
            member_id,
            cluster,
            oracle,
            scheduler,
            store,
            tasks: [meta_task, tso_task],
        })
    }
}

/// Returns the stored cluster id and member id. New ids are on disk before they are returned.
async fn identity(store: &dyn MetaStore, runtime: &Runtime) -> Result<(u64, u64)> {
    let saved = |key: &[u8]| match store.get(key)? {
        Some(value) => parse_number(key, &value).map(Some),
        None => Ok(None),
    };
    let saved_cluster_id = saved(CLUSTER_ID_KEY)?;
    let saved_member_id = saved(MEMBER_ID_KEY)?;
    let seconds = runtime.clock.unix_millis() / 1000;
    let cluster_id = saved_cluster_id.unwrap_or_else(|| new_cluster_id(seconds, runtime));
    let member_id = saved_member_id.unwrap_or_else(|| runtime.rng.u64() | 1);
    if saved_cluster_id.is_none() || saved_member_id.is_none() {
        let mut batch = MetaBatch::default();
        batch.put(CLUSTER_ID_KEY.to_vec(), number_value(cluster_id));
        batch.put(MEMBER_ID_KEY.to_vec(), number_value(member_id));
        store.commit(batch).await?;
    }
    Ok((cluster_id, member_id))
}

/// The seconds in the upper half distinguish clusters; the random lower half distinguishes those
/// created in the same second. Never 0, whatever the clock reads.
fn new_cluster_id(seconds: u64, runtime: &Runtime) -> u64 {
    let id = (seconds << 32) | (runtime.rng.u64() >> 32);
    id.max(1)
}

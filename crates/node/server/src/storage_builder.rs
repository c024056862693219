//! Builds a `Storage` for the API version of the data.
//!
//! It runs after bootstrap has verified the API version. The only task that it starts is flow
//! control's polling of the engine; the node owns the thread pools and stops them.

use std::sync::Arc;

use api_version::KvFormat;
use concurrency_manager::ConcurrencyManager;
use engine_traits::KvEngine as _;
use futures::FutureExt as _;
use lock_manager::Detector;
use pd_client::PdClient;
use runtime::Runtime;
use storage::{CausalTs, Storage, TsoSource};
use yatp::Pool;

use crate::Result;
use crate::node_engine::NodeEngine;

/// The dependencies of a `Storage`.
pub(crate) struct StorageBuilder<N> {
    /// The store's first region at startup; 0 if it had none.
    pub(crate) region_id: u64,
    pub(crate) regions: N,
    pub(crate) concurrency: ConcurrencyManager,
    /// Source of timestamps for raw keys, in API versions that have versioned raw keys.
    pub(crate) pd: Arc<dyn PdClient>,
    /// The deadlock detector.
    pub(crate) detector: Detector,
}

impl<N: NodeEngine> StorageBuilder<N> {
    /// Returns a source of versions for the raw writes of API V2. It asks PD only when it is used.
    pub(crate) fn causal_ts(&self, runtime: &Runtime) -> CausalTs {
        CausalTs::new(tso_source(self.pd.clone()), runtime)
    }

    /// Builds a storage for `F`, which must be the API version of the data.
    pub(crate) fn storage<F: KvFormat>(
        self,
        reads: Pool,
        commands: Pool,
        causal_ts: CausalTs,
        settings: &storage::Config,
        runtime: &Runtime,
    ) -> Result<Storage<N, Detector, F>> {
        let engine = self.regions.kv_engine().clone();
        let storage = Storage::new(
            self.regions,
            self.detector,
            self.concurrency,
            runtime,
            reads,
            commands,
            settings,
        );
        // The task ends with the runtime and holds the engine until then.
        let watch = storage.flow_control().clone();
        drop(
            runtime
                .spawner
                .spawn(watch.watch(move || engine.write_pressure())),
        );
        Ok(if F::HAS_VERSIONS {
            storage.with_causal_ts(causal_ts)
        } else {
            storage
        })
    }
}

fn tso_source(pd: Arc<dyn PdClient>) -> TsoSource {
    Arc::new(move |count| {
        let request = pd.get_tso(count);
        async move { request.await.map_err(|error| error.to_string()) }.boxed()
    })
}

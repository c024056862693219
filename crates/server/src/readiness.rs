//! The conditions of `/ready` that only other servers know: PD whether the store is still part of
//! the cluster, and the region leaders whether its replicas have caught up.

use std::sync::Arc;
use std::time::Duration;

use cluster_control::{GrpcControl, ProbeRequest, RegionGroup, StoreControl as _};
use futures::future::join_all;
use futures::lock::Mutex;
use kvproto::metapb::Store;
use pd_client::PdClient;
use runtime::{Instant, Runtime};

/// A server that does not respond within this time is left out.
const TIMEOUT: Duration = Duration::from_millis(1_500);

const CATCH_UP_MS: u64 = 500;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Standing {
    /// PD does not list the store as removed.
    pub(crate) is_registered: bool,
    /// No leader reports a voter on this store as down or lagging.
    pub(crate) is_caught_up: bool,
}

/// A result, with the start of its check.
type Checked = (Instant, Standing);

pub(crate) struct Readiness {
    store_id: u64,
    pd: Arc<dyn PdClient>,
    control: GrpcControl,
    runtime: Runtime,
    /// The last list of stores, and the last result.
    last: Mutex<(Vec<Store>, Option<Checked>)>,
}

impl Readiness {
    pub(crate) fn new(
        store_id: u64,
        pd: Arc<dyn PdClient>,
        control: GrpcControl,
        runtime: Runtime,
    ) -> Readiness {
        Readiness {
            store_id,
            pd,
            control,
            runtime,
            last: Mutex::default(),
        }
    }

    /// Returns the result of a check that starts after this call. Concurrent calls share one.
    pub(crate) async fn check(&self) -> Standing {
        let requested_at = self.runtime.clock.now();
        let (stores, last) = &mut *self.last.lock().await;
        if let Some((_, standing)) = last.filter(|(began, _)| *began > requested_at) {
            return standing;
        }
        let began = self.runtime.clock.now();
        if let Ok(Ok(current)) = self
            .runtime
            .timer
            .timeout(TIMEOUT, self.pd.get_all_stores(true))
            .await
        {
            *stores = current;
        }
        let present = stores.iter().filter(|it| !pd::stores::is_gone(it));
        let (own, others): (Vec<_>, Vec<_>) = present.partition(|it| it.get_id() == self.store_id);
        let request = ProbeRequest {
            catch_up_ms: CATCH_UP_MS,
            ..ProbeRequest::default()
        };
        let probes = join_all(
            others
                .iter()
                .map(|it| self.control.probe(it, request.clone(), TIMEOUT)),
        )
        .await;
        let misses = |group: &RegionGroup| {
            let is_behind = group
                .down
                .iter()
                .chain(&group.lagging)
                .any(|id| *id == self.store_id);
            is_behind && !group.learners.contains(&self.store_id)
        };
        let standing = Standing {
            is_registered: !own.is_empty(),
            is_caught_up: !probes
                .iter()
                .flatten()
                .flat_map(|it| &it.groups)
                .any(misses),
        };
        *last = Some((began, standing));
        standing
    }
}

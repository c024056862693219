//! The conditions of `/ready` that only other servers know: PD whether the store is still part of
//! the cluster, and the region leaders whether its replicas have caught up.
//!
//! Silence proves nothing, so a server that gets no response is not ready. Silent stores are left
//! out beside one that responds, because their failure must not take the others out of service.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_control::{
    Error as CallError, GrpcControl, ProbeRequest, RegionGroup, StoreControl as _,
};
use engine_rocks::RocksEngine;
use futures::future::join_all;
use futures::lock::Mutex;
use pd_client::PdClient;
use raftkv::RaftEngine;
use runtime::{Instant, Runtime};

/// A server that does not respond within this time is silent.
const TIMEOUT: Duration = Duration::from_millis(1_500);

const CATCH_UP_MS: u64 = 500;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Standing {
    /// PD responds. So does another store, unless this one is alone or leads regions.
    pub(crate) is_connected: bool,
    /// PD does not list the store as removed.
    pub(crate) is_registered: bool,
    /// No leader reports a voter on this store as down or lagging. Until that first holds, some
    /// leader must report, and no region may wait for the replacement of a lost voter either. Not
    /// all replicas are corrupt.
    pub(crate) is_caught_up: bool,
}

#[derive(Default)]
struct History {
    /// The last result, with the start of its check.
    last: Option<(Instant, Standing)>,
    has_caught_up: bool,
}

pub(crate) struct Readiness {
    store_id: u64,
    regions: RaftEngine<RocksEngine>,
    pd: Arc<dyn PdClient>,
    control: GrpcControl,
    runtime: Runtime,
    history: Mutex<History>,
}

impl Readiness {
    pub(crate) fn new(
        store_id: u64,
        regions: RaftEngine<RocksEngine>,
        pd: Arc<dyn PdClient>,
        control: GrpcControl,
        runtime: Runtime,
    ) -> Readiness {
        Readiness {
            store_id,
            regions,
            pd,
            control,
            runtime,
            history: Mutex::default(),
        }
    }

    /// Returns the result of a check that starts after this call. Concurrent calls share one.
    pub(crate) async fn check(&self) -> Standing {
        let requested_at = self.runtime.clock.now();

        let mut history = self.history.lock().await;
        if let Some((_, standing)) = history.last.filter(|(began, _)| *began > requested_at) {
            return standing;
        }

        let began = self.runtime.clock.now();
        let mut standing = self.ask_cluster(&history).await;

        // No leader reports them if their regions have no other replicas.
        standing.is_caught_up &= !has_only_corrupt_replicas(&self.regions);

        history.last = Some((began, standing));
        history.has_caught_up |= standing.is_caught_up;
        standing
    }

    async fn ask_cluster(&self, history: &History) -> Standing {
        let listing = self.pd.get_all_stores(true);
        let Ok(Ok(mut stores)) = self.runtime.timer.timeout(TIMEOUT, listing).await else {
            return Standing::default();
        };
        stores.retain(|store| !pd_core::stores::is_gone(store));
        let store_ids: BTreeSet<u64> = stores.iter().map(|store| store.get_id()).collect();

        let is_registered = store_ids.contains(&self.store_id);
        if is_registered && stores.len() == 1 {
            return Standing {
                is_connected: true,
                is_registered,
                is_caught_up: true,
            };
        }

        let request = ProbeRequest {
            catch_up_ms: CATCH_UP_MS,
            ..ProbeRequest::default()
        };
        let probes = stores
            .iter()
            .map(|store| self.control.probe(store, request.clone(), TIMEOUT));
        let probes = join_all(probes).await;

        let is_connected = stores
            .iter()
            .zip(&probes)
            .any(|(store, probe)| match probe {
                Ok(probe) => store.get_id() != self.store_id || !probe.groups.is_empty(),
                // A TiKV store responds in this way.
                Err(error) => *error == CallError::Unimplemented,
            });

        let has_leaders = probes.iter().any(|probe| match probe {
            Ok(probe) => !probe.groups.is_empty(),
            Err(error) => *error == CallError::Unimplemented,
        });
        let has_evidence = is_connected && (has_leaders || history.has_caught_up);

        // The servers that were ready before a store was lost must stay in service meanwhile.
        let waits_for_this_store = |group: &RegionGroup| {
            self.lags_in(group)
                || (!history.has_caught_up && self.may_replace_voter(group, &store_ids))
        };
        let mut groups = probes.iter().flatten().flat_map(|probe| &probe.groups);

        Standing {
            is_connected,
            is_registered,
            is_caught_up: has_evidence && !groups.any(waits_for_this_store),
        }
    }

    fn lags_in(&self, group: &RegionGroup) -> bool {
        let is_behind =
            group.down.contains(&self.store_id) || group.lagging.contains(&self.store_id);

        is_behind && !group.learners.contains(&self.store_id)
    }

    /// Returns whether the regions have a voter on a store that is gone, and none on this store.
    fn may_replace_voter(&self, group: &RegionGroup, store_ids: &BTreeSet<u64>) -> bool {
        let has_lost_voter = group.voter_stores().any(|id| !store_ids.contains(&id));

        // In a joint state, the outgoing voters still need a quorum without this store.
        let has_voter_here = group
            .voters
            .iter()
            .all(|voters| voters.contains(&self.store_id));

        has_lost_voter && !has_voter_here
    }
}

fn has_only_corrupt_replicas(regions: &RaftEngine<RocksEngine>) -> bool {
    let corrupt = regions.meta().corrupt_replica_count();

    // A replica with a corrupt SST counts too, but may still lead and serve its other keys.
    corrupt >= regions.region_count().max(1) && regions.led_regions().is_empty()
}

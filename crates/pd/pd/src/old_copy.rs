//! Notices that PD's data is older than its cluster, and moves ids and timestamps ahead.
//!
//! A PD that is restored from a copy, or recovered without some stores, would allocate ids and
//! timestamps a second time. So it asks the running stores before it serves, and the others report
//! when they start. Clients get no timestamp until enough stores have reported (`store_reports`).

mod store_reports;

use std::sync::Arc;
use std::time::Duration;

use cluster_control::extension::{Extension as _, StoreProfile};
use cluster_control::floors::TSO_LAG_MAX_MS;
use cluster_control::{Floors, floors};
use futures::future::{Either, join, join_all, select};
use grpcio::{RpcStatus, RpcStatusCode};
use kvproto::metapb::{Region, Store};
use pd_core::state::PdState;
use pd_core::stores::is_gone;
use pd_core::{ID_MARGIN, Reset};

pub(crate) use self::store_reports::StoreReports;
use crate::access_control::{Servers, spread};
use crate::recovery::record_gap;
use crate::service::Shared;
use crate::{PdInstance, Result};

/// The bits of a timestamp below its physical part.
const LOGICAL_BITS: u32 = 18;

/// A store that hangs delays the start of PD by this much.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request for a timestamp waits for the reports. Clients time out after 2 s or more.
const REPORTS_TIMEOUT: Duration = Duration::from_millis(1_500);
const REPORTS_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl PdInstance {
    /// Delays the health checks while the result lives. Their probes raise the floors of the
    /// stores.
    pub async fn hold_health_checks(&self) -> impl Send {
        self.service.shared.monitor.start_gate.lock().await
    }

    /// Continues above the floors of all stores that respond, and withholds timestamps if they are
    /// too few. Also takes the latest access policy from them, and serves only nodes until one has
    /// sent it. The frontend must be open, and must not serve yet.
    pub async fn catch_up_with_stores(&self) {
        let shared = &*self.service.shared;
        let control = shared.grpc_control.get().expect("the frontend is open");

        let mut stores = self.stores();
        stores.retain(has_floors);
        shared.store_reports.begin_waiting();

        if !stores.is_empty() {
            shared.gate.await_confirmation();
        }

        let calls = stores
            .iter()
            .map(|store| floors::of_store(control, store, STORE_TIMEOUT));
        let floor_calls = join_all(Vec::from_iter(calls));
        let (responses, ()) = join(floor_calls, catch_up_on_access_policy(shared)).await;

        let pauses = shared.oracle.pauses();
        let has_forgotten = responses
            .iter()
            .flatten()
            .any(|floors| pauses.is_forgotten(floors.tso_ms));

        for (store, response) in stores.iter().zip(responses) {
            let store_id = store.get_id();

            match response {
                Ok(floors) => check_floors(shared, store_id, floors).await,
                // That is usual while the whole cluster starts.
                Err(error) => tracing::info!(
                    store_id,
                    %error,
                    "store has not reported its ids and timestamps: PD checks them when it starts"
                ),
            }
        }

        if is_waiting_for_stores(shared) {
            tracing::info!("PD allocates no timestamps until the stores have reported theirs");
        }

        // A store that is not running does the same at its start.
        if has_forgotten {
            match record_gap(shared).await {
                Ok(()) => {
                    tracing::warn!("PD's data is an old copy: watches from before now get a reset")
                }
                Err(error) => tracing::error!(%error, "failed to reset the watches of an old copy"),
            }
        }
    }

    /// Calls `on_reported` once enough stores have reported after
    /// [`catch_up_with_stores`](Self::catch_up_with_stores), unless this PD stops before. The TSO's
    /// bound is then stored above their floors, and a store has confirmed the access policy, so a
    /// later leader need not ask again.
    pub fn after_store_reports(&self, on_reported: impl FnOnce() + Send + 'static) {
        let shared = Arc::clone(&self.service.shared);

        let waiting = async move {
            while is_waiting_for_stores(&shared) || shared.gate.awaits_confirmation() {
                let pause = shared.runtime.timer.sleep(REPORTS_POLL_INTERVAL);
                if let Either::Left(_) = select(shared.stop.wait(), pause).await {
                    return;
                }
            }

            // A member that has stopped leading ends the gate's wait without any report.
            if !shared.stop.is_triggered() {
                on_reported();
            }
        };
        drop(self.service.shared.runtime.spawner.spawn(waiting));
    }
}

/// An old copy has an old policy, which may grant roles that have been revoked since.
async fn catch_up_on_access_policy(shared: &Shared) {
    if shared.security.is_enabled()
        && let Err(error) = spread(shared, Servers::All).await
    {
        tracing::warn!(%error, "failed to ask the stores for their access policy");
    }
}

/// TiKV's stores keep no floors.
fn has_floors(store: &Store) -> bool {
    !is_gone(store) && StoreProfile::of(store).is_some()
}

/// Completes when clients may get timestamps. Fails with `UNAVAILABLE` if that takes too long.
pub(crate) async fn wait_for_stores(shared: &Shared) -> std::result::Result<(), RpcStatus> {
    let mut waited = Duration::ZERO;

    while is_waiting_for_stores(shared) {
        if waited >= REPORTS_TIMEOUT {
            let text = "PD allocates no timestamps until the stores have reported theirs, because \
                        its data may be outdated: start the stores";
            return Err(RpcStatus::with_message(
                RpcStatusCode::UNAVAILABLE,
                text.to_owned(),
            ));
        }

        shared.runtime.timer.sleep(REPORTS_POLL_INTERVAL).await;
        waited += REPORTS_POLL_INTERVAL;
    }
    Ok(())
}

fn is_waiting_for_stores(shared: &Shared) -> bool {
    let reports = &shared.store_reports;
    if !reports.is_waiting() {
        return false;
    }

    // An operator may remove a store while PD waits for it.
    let expected: Vec<u64> = shared.cluster.read(|state| {
        let stores = state.stores().iter().map(|info| &info.store);
        let with_floors = stores.filter(|store| has_floors(store));

        with_floors.map(Store::get_id).collect()
    });

    reports.update(&expected, shared.runtime.clock.now());
    reports.is_waiting()
}

/// Continues above the floors that a store has reported.
pub(crate) async fn check_floors(shared: &Shared, store_id: u64, floors: Floors) {
    // The id floor is the next id of some earlier moment, which may still be unallocated.
    check_id(shared, store_id, floors.id.saturating_sub(1)).await;

    let move_to = |physical_ms: u64| {
        let target = physical_ms.saturating_mul(1 << LOGICAL_BITS);
        shared.oracle.reset(target, Reset::Larger)
    };

    let tso_ms = shared.oracle.moment().ts >> LOGICAL_BITS;
    let is_above_floor = match floors.tso_ms.saturating_sub(tso_ms) {
        0 => true,
        // A TSO that is ahead of the clock stands still, so the store has data of its current
        // millisecond. That proves no old copy, but a copy would repeat the logical part. After a
        // failure, the next heartbeat tries again.
        1 => move_to(floors.tso_ms).await.is_ok(),
        _ => {
            let raised = move_to(floors.tso_ms.saturating_add(TSO_LAG_MAX_MS)).await;
            report(store_id, "timestamps", &raised);
            raised.is_ok()
        }
    };

    if is_above_floor {
        let now = shared.runtime.clock.now();
        shared.store_reports.record_report(store_id, now);
    }
}

/// Continues above the ids of a region, which may be newer than any floor.
pub(crate) async fn check_region(shared: &Shared, store_id: u64, region: &Region) {
    let peer_ids = region.get_peers().iter().map(|peer| peer.get_id());

    check_id(shared, store_id, peer_ids.fold(region.get_id(), u64::max)).await;
}

async fn check_id(shared: &Shared, store_id: u64, used_id: u64) {
    let is_behind = shared.cluster.read(|state| {
        let is_unallocated = state
            .plan_ids(1)
            .is_ok_and(|(_, next_id)| used_id >= next_id);

        // Simulators and benchmarks of PD make their ids up. Their stores have no profile.
        let store = state.stores().get(store_id);
        is_unallocated && store.is_some_and(|info| StoreProfile::of(&info.store).is_some())
    });
    if !is_behind {
        return;
    }

    let base = used_id.saturating_add(ID_MARGIN);
    let plan = move |state: &PdState| Ok((state.plan_raise_ids(base)?, ()));
    report(store_id, "ids", &shared.cluster.mutate(plan).await);
}

/// After a failure, the next heartbeat tries again.
fn report(store_id: u64, what: &str, raised: &Result<()>) {
    match raised {
        Ok(()) => tracing::warn!(
            store_id,
            "PD's data is an old copy: {what} continue above those that a store has seen; check PD's settings and keyspaces"
        ),
        Err(error) => tracing::warn!(store_id, %error, "failed to continue above a store's {what}"),
    }
}

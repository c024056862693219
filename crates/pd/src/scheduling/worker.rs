//! The scheduling loop: each round resends due steps and plans new operators. No rounds run while
//! there is one store and no operator is requested.

use std::time::Duration;

use futures::future::{Either, select};
use kvproto::metapb::{NodeState, StoreState};
use pd_core::Cluster;
use pd_core::regions::placement_changes;
use pd_core::state::{PdState, plan_bury_store};
use pd_core::stores::is_removed;
use placement::{ClusterView, Store, Unready, plan, ready};
use runtime::{Runtime, Shutdown};

use super::{Scheduler, log_ended, refresh};
use crate::Result;

/// Between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// After a round with nothing to do, this many rounds are skipped unless the cluster changes. Sizes
/// change slowly.
const CALM_ROUNDS: u32 = 10;
/// A round over many regions is slow, so the pause after a round is this multiple of its duration.
const PAUSE_TO_WORK: u32 = 20;

/// Runs until `stop`.
pub(crate) async fn run(scheduler: Scheduler, cluster: Cluster, runtime: Runtime, stop: Shutdown) {
    // The writer exits on `stop` too.
    if cluster.regions_loaded().await.is_err() {
        return;
    }
    let mut readiness = Readiness::default();
    let mut pause = PAUSE;
    let mut calm: Option<(Situation, u32)> = None;
    loop {
        // Subscribe before checking, or a store that registers in between would be missed.
        let mut groups = cluster.groups();
        if scheduler.has_nothing_to_do(&cluster) {
            let change = Box::pin(Cluster::next_group(&mut groups));
            let asked = Box::pin(scheduler.shared.asked.notified());
            match select(stop.wait(), select(change, asked)).await {
                Either::Left(_) | Either::Right((Either::Left((Err(_), _)), _)) => return,
                Either::Right(_) => continue,
            }
        }
        let sleep = Box::pin(runtime.timer.sleep(pause));
        if let Either::Left(_) = select(stop.wait(), sleep).await {
            return;
        }
        let situation = Situation::of(&cluster);
        if let Some((before, rounds)) = &mut calm
            && *before == situation
            && *rounds < CALM_ROUNDS
            && scheduler.look(|operators| operators.iter().next().is_none())
        {
            *rounds += 1;
            continue;
        }
        let began = scheduler.now();
        calm = match scheduler.round(&cluster, &mut readiness).await {
            Ok(true) => Some((situation, 0)),
            Ok(false) => None,
            Err(error) => {
                tracing::debug!(%error, "failed to finish scheduling round");
                None
            }
        };
        let took = scheduler.now().saturating_sub(began);
        pause = PAUSE.max(took * PAUSE_TO_WORK);
    }
}

/// The inputs of a plan, other than sizes and missed heartbeats.
#[derive(PartialEq)]
struct Situation {
    /// The change counter of the regions.
    moves: u64,
    /// The revision of the etcd store, which holds settings and leader evictions.
    revision: i64,
    stores: Vec<(u64, StoreState, NodeState)>,
}

impl Situation {
    fn of(cluster: &Cluster) -> Situation {
        cluster.read(|state| Situation {
            moves: placement_changes(state.regions()),
            revision: state.etcd().revision(),
            stores: {
                let stores = state.stores().iter().map(|info| &info.store);
                let states = stores.map(|it| (it.get_id(), it.get_state(), it.get_node_state()));
                states.collect()
            },
        })
    }
}

/// Whether enough regions have sent heartbeats. Once true, it stays true.
#[derive(Default)]
struct Readiness {
    is_ready: bool,
    missing: Option<Unready>,
}

impl Readiness {
    fn look(&mut self, view: &ClusterView) -> bool {
        if self.is_ready {
            return true;
        }
        match ready(view, view.now) {
            Ok(()) => {
                tracing::info!(regions = view.regions.len(), "scheduling started");
                self.is_ready = true;
            }
            Err(missing) if self.missing != Some(missing) => {
                tracing::debug!(?missing, "scheduling waits for region heartbeats");
                self.missing = Some(missing);
            }
            Err(_) => {}
        }
        self.is_ready
    }
}

impl Scheduler {
    /// With one store there is nothing to place, but requested operators still run.
    fn has_nothing_to_do(&self, cluster: &Cluster) -> bool {
        is_alone(cluster) && self.look(|operators| operators.iter().next().is_none())
    }

    /// Times out slow operators and resends unacknowledged steps.
    fn follow(&self, cluster: &Cluster, view: &mut ClusterView) {
        let mut operators = self.shared.operators.lock();
        let running = operators.iter().map(|(operator, _)| operator.region_id);
        let running: Vec<u64> = running.collect();
        for region_id in &running {
            refresh(cluster, view, *region_id);
        }
        let repeated = operators.tick(view);
        log_ended(&operators, &running);
        drop(operators);
        repeated.iter().for_each(|command| self.send(command));
    }

    /// Whether there is nothing to do.
    async fn round(&self, cluster: &Cluster, readiness: &mut Readiness) -> Result<bool> {
        let mut view = self.cluster_view(cluster);
        self.follow(cluster, &mut view);
        if !readiness.look(&view) {
            return Ok(false);
        }
        bury(cluster, &view).await?;
        // Heartbeats do not wait while a plan is made.
        let running = self.look(Clone::clone);
        let planned = plan(&view, &running);
        if planned.is_empty() {
            return Ok(running.iter().next().is_none());
        }
        self.start(cluster, &mut view, planned).await?;
        Ok(false)
    }
}

/// Whether there is one store at most.
pub(super) fn is_alone(cluster: &Cluster) -> bool {
    cluster.read(|state| {
        let stores = state.stores().iter();
        stores.filter(|info| !is_removed(&info.store)).count() < 2
    })
}

/// Marks empty offline stores as tombstone. A connected store must itself report that it is empty.
async fn bury(cluster: &Cluster, view: &ClusterView) -> Result<()> {
    let empty = |store: &&Store| {
        store.state == placement::StoreState::Offline
            && (store.reported_regions == 0 || !store.is_connected())
    };
    for store in view.stores.values().filter(empty) {
        let mut regions = view.regions.values();
        if regions.any(|region| region.on_store(store.id).is_some()) {
            continue;
        }
        let store_id = store.id;
        // The plan checks again on the latest state.
        let plan = move |state: &PdState| Ok((plan_bury_store(state, store_id)?, ()));
        cluster.mutate(plan).await?;
    }
    Ok(())
}

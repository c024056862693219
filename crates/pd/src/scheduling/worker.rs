//! The scheduling loop: each round resends due steps and plans new operators. An operator that
//! succeeds is replaced at once, so the limits on concurrent operators do not limit their rate. No
//! rounds run while there is one store, no operator is requested and no merge is possible.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use futures::future::{Either, select};
use kvproto::metapb::{NodeState, StoreState};
use pd_core::Cluster;
use pd_core::regions::placement_changes;
use pd_core::state::{PdState, plan_bury_store};
use pd_core::stores::is_removed;
use placement::{IndexedView, Operator, Operators, Store, Unready};
use runtime::{Runtime, Shutdown};

use super::cluster_view::CurrentView;
use super::{Scheduler, log_ended};
use crate::Result;
use crate::http::placement_settings::hot_policy;
use crate::members::host_stores;

/// Between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Between two rounds while there is work to start.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// After a round with nothing to do, this many rounds are skipped unless the cluster changes. Sizes
/// change slowly.
const CALM_ROUNDS: u32 = 10;
/// Up to `PAUSE`, the pause after a round is at least this multiple of its duration.
const PAUSE_TO_WORK: u32 = 4;

/// Runs until `stop`.
pub(crate) async fn run(scheduler: Scheduler, cluster: Cluster, runtime: Runtime, stop: Shutdown) {
    // The writer exits on `stop` too.
    if cluster.regions_loaded().await.is_err() {
        return;
    }
    let mut readiness = Readiness::default();
    let (mut pause, mut is_sweeping) = (BUSY_PAUSE, false);
    let mut calm: Option<(Situation, u32)> = None;
    loop {
        // Subscribe before checking, or a store that registers in between would be missed.
        let mut groups = cluster.groups();
        if scheduler.has_nothing_to_do(&cluster) {
            let change = Box::pin(Cluster::next_group(&mut groups));
            let requested = Box::pin(scheduler.shared.requested.notified());
            match select(stop.wait(), select(change, requested)).await {
                Either::Left(_) | Either::Right((Either::Left((Err(_), _)), _)) => return,
                Either::Right(_) => continue,
            }
        }
        let sleep = Box::pin(async {
            runtime.timer.sleep(pause).await;
            if !is_sweeping {
                let succeeded = Box::pin(scheduler.shared.succeeded.notified());
                select(succeeded, runtime.timer.sleep(PAUSE.saturating_sub(pause))).await;
            }
        });
        if let Either::Left(_) = select(stop.wait(), sleep).await {
            return;
        }
        let situation = Situation::of(&cluster, &scheduler);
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
        pause = BUSY_PAUSE.max(took * PAUSE_TO_WORK).min(PAUSE);
        is_sweeping = readiness.is_ready && scheduler.shared.view.lock().indexed.is_sweeping();
        calm = calm.filter(|_| !is_sweeping);
    }
}

/// The inputs of a plan, other than sizes and missed heartbeats.
#[derive(PartialEq)]
struct Situation {
    /// The change counter of the regions.
    moves: u64,
    /// The revision of the etcd store, which holds settings and leader evictions.
    revision: i64,
    /// The change counter of the hot regions.
    traffic: u64,
    stores: Vec<(u64, StoreState, NodeState)>,
}

impl Situation {
    fn of(cluster: &Cluster, scheduler: &Scheduler) -> Situation {
        cluster.read(|state| Situation {
            moves: placement_changes(state.regions()),
            revision: state.etcd().revision(),
            traffic: scheduler.traffic().changes,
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
    fn look(&mut self, indexed: &IndexedView) -> bool {
        if self.is_ready {
            return true;
        }
        let view = indexed.view();
        match indexed.ready(view.now) {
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
    /// With one store there is nothing to place, but merges and requested operators still run.
    fn has_nothing_to_do(&self, cluster: &Cluster) -> bool {
        let is_idle = is_alone(cluster) && self.look(|operators| operators.iter().next().is_none());
        is_idle && self.merge_policy(cluster).is_none()
    }

    /// Times out slow operators and resends unacknowledged steps.
    fn follow(&self, cluster: &Cluster, view: &mut CurrentView) {
        let mut operators = self.shared.operators.lock();
        let running = operators.iter().map(|(operator, _)| operator.region_id);
        let running: Vec<u64> = running.collect();
        view.catch_up(cluster);
        let repeated = operators.tick(view.indexed.view());
        log_ended(&operators, &running);
        drop(operators);
        repeated
            .iter()
            .for_each(|command| self.send(cluster, command));
    }

    /// Whether there is nothing to do.
    async fn round(&self, cluster: &Cluster, readiness: &mut Readiness) -> Result<bool> {
        let (running, planned, empty) = {
            let mut view = self.cluster_view(cluster);
            self.follow(cluster, &mut view);
            if !readiness.look(&view.indexed) {
                return Ok(false);
            }
            // Heartbeats do not wait while a plan is made.
            let running = self.look(Operators::without_ended);
            view.round += 1;
            let cluster_id = self.shared.cluster_id;
            let (mut hot, degree) = cluster.read(|state| hot_policy(state.etcd(), cluster_id));
            hot.loads = self.traffic().loads(degree);
            view.indexed.set_hot_regions(hot);
            let mut planned = view.indexed.plan(&running);
            let merges = self.plan_merges(cluster, &view, &running);
            let mut busy: BTreeSet<u64> = planned.iter().map(|it| it.region_id).collect();
            // A single store may be running without Raft, and then cannot split.
            if !is_alone(cluster) {
                planned.extend(view.plan_splits(cluster, &running, &busy));
            }
            busy.extend(&view.unsplit);
            let is_free = |pair: &&[Operator]| pair.iter().all(|it| !busy.contains(&it.region_id));
            planned.extend(merges.chunks(2).filter(is_free).flatten().cloned());
            (running, planned, empty_offline_stores(&view.indexed))
        };
        let group = self.shared.members.get().and_then(Weak::upgrade);
        let hosts = group.map(|it| host_stores(&*it)).transpose()?;
        let is_host = |id: &u64| hosts.as_ref().is_some_and(|it| it.contains(id));
        let is_waiting = empty.iter().any(is_host);
        for store_id in empty.into_iter().filter(|id| !is_host(id)) {
            // The plan checks again on the latest state.
            let plan = move |state: &PdState| Ok((plan_bury_store(state, store_id)?, ()));
            cluster.mutate(plan).await?;
        }
        if planned.is_empty() {
            return Ok(running.iter().next().is_none() && !is_waiting);
        }
        self.start(cluster, planned).await?;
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

/// Returns the stores to mark as tombstone. A connected store must itself report that it is empty.
fn empty_offline_stores(indexed: &IndexedView) -> Vec<u64> {
    let empty = |store: &&Store| {
        store.state == placement::StoreState::Offline
            && (store.reported_regions == 0 || !store.is_connected())
            && indexed.regions_on(store.id) == 0
    };
    let stores = indexed.view().stores.values();
    stores.filter(empty).map(|store| store.id).collect()
}

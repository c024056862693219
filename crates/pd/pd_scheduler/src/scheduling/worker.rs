//! The scheduling loop: each round resends due steps and plans new operators. An operator that
//! succeeds is replaced at once, so the limits on concurrent operators do not limit their rate. No
//! rounds run while there is one store, no operator is requested and no merge is possible.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{Either, select};
use kvproto_messages::metapb::{NodeState, StoreState};
use pd_core::Cluster;
use pd_core::state::PdState;
use pd_core::stores::is_removed;
use placement::{IndexedView, Operator, Operators, Store, Unready};
use runtime::{Runtime, Shutdown};

use super::cluster_view::CurrentView;
use super::{Scheduler, log_ended};
use crate::error::Result;
use crate::state::placement_settings::HotPolicy;

/// Between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Between two rounds while there is work to start.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// After a round with nothing to do, this many rounds are skipped unless the cluster changes. Sizes
/// change slowly.
const CALM_ROUNDS: u32 = 10;
/// Up to `PAUSE`, the pause after a round is at least this multiple of its duration.
const PAUSE_TO_WORK: u32 = 4;

/// What a round has found.
enum Round {
    /// No operator runs, and none is needed.
    Calm,
    Busy,
    /// A stored document is unreadable, so nothing was planned.
    Halted,
}

/// Runs the scheduling rounds until `stop`.
pub async fn run(scheduler: Scheduler, cluster: Cluster, runtime: Runtime, stop: Shutdown) {
    // The writer exits on `stop` too.
    if cluster.regions_loaded().await.is_err() {
        return;
    }

    let mut readiness = Readiness::default();
    let mut pause = BUSY_PAUSE;
    let mut is_sweeping = false;
    // After a calm round: what it planned on, and the rounds that were skipped since.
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
            && !scheduler.has_operators()
        {
            *rounds += 1;
            continue;
        }

        let began = scheduler.now();
        let round = scheduler
            .round(&cluster, &mut readiness)
            .await
            .unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to finish scheduling round");
                Round::Busy
            });
        let took = scheduler.now().saturating_sub(began);
        pause = BUSY_PAUSE.max(took * PAUSE_TO_WORK).min(PAUSE);

        // A sweep checks all regions over several rounds. It advances only in a round that plans.
        is_sweeping = readiness.is_ready
            && !matches!(round, Round::Halted)
            && scheduler.shared.view.lock().indexed.is_sweeping();
        calm = match round {
            Round::Calm if !is_sweeping => Some((situation, 0)),
            _ => None,
        };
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
            moves: state.regions().placement_changes(),
            revision: state.etcd().revision(),
            traffic: scheduler.traffic().changes,
            stores: {
                let stores = state.stores().iter().map(|info| &info.store);
                let states =
                    stores.map(|store| (store.get_id(), store.get_state(), store.get_node_state()));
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
    fn update(&mut self, indexed: &IndexedView) -> bool {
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
    fn has_operators(&self) -> bool {
        self.with_operators(|operators| operators.iter().next().is_some())
    }

    /// With one store there is nothing to place, but merges and requested operators still run.
    fn has_nothing_to_do(&self, cluster: &Cluster) -> bool {
        let is_idle = is_alone(cluster) && !self.has_operators();
        is_idle && self.merge_policy(cluster).is_none()
    }

    /// Times out slow operators and resends unacknowledged steps.
    fn follow(&self, cluster: &Cluster, view: &mut CurrentView) {
        let mut operators = self.shared.operators.lock();
        let running = operators.iter().map(|(operator, _)| operator.region_id);
        let running: Vec<u64> = running.collect();

        view.catch_up(cluster);
        let due = operators.tick(view.indexed.view());
        log_ended(&operators, &running);
        drop(operators);

        for command in &due {
            self.send(cluster, command);
        }
    }

    async fn round(&self, cluster: &Cluster, readiness: &mut Readiness) -> Result<Round> {
        let (running, planned, empty_stores) = {
            let mut view = self.cluster_view(cluster);
            self.follow(cluster, &mut view);

            if view.check_documents().is_err() {
                return Ok(Round::Halted);
            }
            if !readiness.update(&view.indexed) {
                return Ok(Round::Busy);
            }

            // The plan uses a copy of the operators, so that heartbeats do not wait for it.
            let running = self.with_operators(Operators::without_ended);
            let planned = self.plan(cluster, &mut view, &running)?;
            (running, planned, empty_offline_stores(&view.indexed))
        };

        let member_hosts = match self.shared.member_hosts.get() {
            Some(member_hosts) => member_hosts()?,
            None => BTreeSet::new(),
        };
        let mut waits_for_member = false;
        for store_id in empty_stores {
            if member_hosts.contains(&store_id) {
                waits_for_member = true;
                continue;
            }
            // The plan checks again on the latest state.
            let plan = move |state: &PdState| Ok((state.plan_bury_store(store_id)?, ()));
            cluster.mutate(plan).await?;
        }

        if !planned.is_empty() {
            self.start(cluster, planned).await?;
            return Ok(Round::Busy);
        }
        if waits_for_member || running.iter().next().is_some() {
            return Ok(Round::Busy);
        }
        Ok(Round::Calm)
    }

    /// Returns the new operators of a round, at most one for each region.
    fn plan(
        &self,
        cluster: &Cluster,
        view: &mut CurrentView,
        running: &Operators,
    ) -> Result<Vec<Operator>> {
        view.round += 1;

        let cluster_id = self.shared.cluster_id;
        let mut hot = cluster.read(|state| HotPolicy::read(state.etcd(), cluster_id))?;
        hot.regions.loads = self.traffic().loads(hot.degree_min);
        view.indexed.set_hot_regions(hot.regions);

        let mut planned = view.indexed.plan(running);
        let merges = self.plan_merges(cluster, view, running);
        let mut busy: BTreeSet<u64> = planned.iter().map(|operator| operator.region_id).collect();

        // A single store may be running without Raft, and then cannot split.
        if !is_alone(cluster) {
            planned.extend(view.plan_splits(cluster, running, &busy));
        }
        busy.extend(&view.unsplit);

        // A merge is a pair of operators, which start together or not at all.
        for pair in merges.chunks(2) {
            if pair
                .iter()
                .all(|operator| !busy.contains(&operator.region_id))
            {
                planned.extend_from_slice(pair);
            }
        }
        Ok(planned)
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

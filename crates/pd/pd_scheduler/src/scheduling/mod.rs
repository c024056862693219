//! Executes scheduling decisions. `placement` plans operators; this module keeps the cluster view,
//! allocates ids for new peers, and sends operator steps to region leaders.
//!
//! 1. A round updates the cluster view, resends unacknowledged steps, and starts the operators that
//!    `placement` plans.
//! 2. A step is sent immediately on the heartbeat stream of the leader's store. Without a stream it
//!    is dropped, and resent later.
//! 3. A region heartbeat advances the region's operator, and its response carries the next step.
//!    An operator that succeeds starts the next round early.
//!
//! None of this is on disk. After a restart nothing is planned until the leaders have sent
//! heartbeats; half-finished changes are then detected and completed.
//!
//! While a stored document does not parse, the running operators continue, and nothing is planned.
//!
//! Lock order: the cluster view, the operators or the merges, the cluster state, the traffic.

mod cluster_view;
mod groups;
mod manual;
mod merges;
mod pauses;
mod reachability;
mod rules;
mod steps;
mod streams;
mod traffic;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_control::extension::LeaderPreferences;
use kvproto_messages::pdpb::{RegionHeartbeatResponse, StoreStats};
use parking_lot::{Mutex, MutexGuard};
use pd_core::Cluster;
use placement::{End, Operator, Operators, Reason, Step, StepCommand};
use runtime::{Clock, Instant, Runtime};
use tokio::sync::Notify;

pub use manual::OperatorRequest;
pub use pauses::Pauses;
pub use reachability::Contact;
pub use rules::{RuleStatus, UnmetRule};
pub use streams::HeartbeatStream;
pub use traffic::{HotRange, HotRegion, Rate, Rates, StoreTraffic, Traffic};
pub use worker::run;

use self::cluster_view::CurrentView;
use self::groups::Groups;
use self::merges::Merges;
use self::reachability::Reachability;
use self::streams::HeartbeatStreams;
use crate::error::Result;

/// Returns the stores whose servers embed a PD member.
type MemberHosts = Box<dyn Fn() -> pd_etcd::Result<BTreeSet<u64>> + Send + Sync>;

/// The running operators and the heartbeat streams of the stores. Clones share them.
#[derive(Clone)]
pub struct Scheduler {
    shared: Arc<Shared>,
}

struct Shared {
    cluster_id: u64,
    clock: Clock,
    started: Instant,
    view: Mutex<CurrentView>,
    operators: Mutex<Operators>,
    streams: HeartbeatStreams,
    pauses: Pauses,
    groups: Mutex<Groups>,
    merges: Mutex<Merges>,
    reachability: Mutex<Reachability>,
    traffic: Mutex<Traffic>,
    /// Apart from the view, so that a store heartbeat does not wait for a plan.
    leader_preferences: Mutex<Option<LeaderPreferences>>,
    /// Not set for a standalone PD.
    member_hosts: OnceLock<MemberHosts>,
    /// Whether an unsafe recovery is running, during which no region may change.
    is_suspended: AtomicBool,
    /// Wakes the scheduling loop when an operator is requested.
    requested: Notify,
    /// Wakes the scheduling loop when an operator has succeeded or a store has become unreachable.
    succeeded: Notify,
}

impl Scheduler {
    /// Creates a scheduler without operators. [`run`] drives it.
    pub fn new(cluster_id: u64, runtime: &Runtime) -> Scheduler {
        let clock = runtime.clock.clone();
        Scheduler {
            shared: Arc::new(Shared {
                cluster_id,
                started: clock.now(),
                clock,
                view: Mutex::default(),
                operators: Mutex::default(),
                streams: HeartbeatStreams::default(),
                pauses: Pauses::default(),
                groups: Mutex::default(),
                merges: Mutex::default(),
                reachability: Mutex::default(),
                traffic: Mutex::default(),
                leader_preferences: Mutex::default(),
                member_hosts: OnceLock::new(),
                is_suspended: AtomicBool::new(false),
                requested: Notify::new(),
                succeeded: Notify::new(),
            }),
        }
    }

    /// Sets how to find the stores whose servers embed a PD member. Such a store does not become a
    /// tombstone. Only the first call has an effect.
    pub fn set_member_hosts(
        &self,
        hosts: impl Fn() -> pd_etcd::Result<BTreeSet<u64>> + Send + Sync + 'static,
    ) {
        self.shared.member_hosts.get_or_init(|| Box::new(hosts));
    }

    /// Records which stores a store cannot reach.
    pub fn on_store_heartbeat(&self, store_id: u64, contact: Contact) {
        let mut reachability = self.shared.reachability.lock();
        if reachability.record(store_id, contact, self.now()) {
            self.shared.succeeded.notify_one();
        }
    }

    /// Records the traffic in a store heartbeat.
    pub fn record_traffic(&self, cluster: &Cluster, stats: &StoreStats) {
        let now = self.now();
        let unix_ms = self.shared.clock.unix_millis();

        cluster.read(|state| {
            if state.stores().get(stats.get_store_id()).is_some() {
                self.traffic().record(stats, state.regions(), now, unix_ms);
            }
        });
    }

    /// Locks the recent traffic. Store heartbeats wait meanwhile.
    pub fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.shared.traffic.lock()
    }

    fn unix_nanos(&self) -> i64 {
        i64::try_from(self.shared.clock.unix_nanos()).unwrap_or(i64::MAX)
    }

    /// Cancels all operators, and starts no others until [`resume`](Self::resume).
    pub fn suspend(&self) {
        self.shared.is_suspended.store(true, Ordering::SeqCst);

        let mut operators = self.shared.operators.lock();
        let running: Vec<u64> = operators
            .iter()
            .map(|(operator, _)| operator.region_id)
            .collect();
        for region_id in running {
            operators.cancel(region_id, "an unsafe recovery has started", self.now());
        }
    }

    /// Allows operators again.
    pub fn resume(&self) {
        self.shared.is_suspended.store(false, Ordering::SeqCst);
    }

    /// Returns whether an unsafe recovery has suspended the scheduler.
    pub fn is_suspended(&self) -> bool {
        self.shared.is_suspended.load(Ordering::SeqCst)
    }

    /// Returns the paused checkers.
    pub fn pauses(&self) -> &Pauses {
        &self.shared.pauses
    }

    /// Opens the response side of a new heartbeat stream.
    pub fn heartbeat_stream(&self) -> HeartbeatStream {
        self.shared.streams.open()
    }

    /// Returns the time since the start, which is the clock of all cluster views.
    pub fn now(&self) -> Duration {
        self.shared.clock.now() - self.shared.started
    }

    /// Calls `read` with the operators, which are locked meanwhile.
    pub fn with_operators<R>(&self, read: impl FnOnce(&Operators) -> R) -> R {
        read(&self.shared.operators.lock())
    }

    /// Advances the region's operator after a heartbeat. Returns the next step, if any.
    pub fn on_region_heartbeat(
        &self,
        cluster: &Cluster,
        region_id: u64,
    ) -> Option<RegionHeartbeatResponse> {
        let mut operators = self.shared.operators.lock();
        operators.running(region_id)?;

        let region =
            cluster.read(|state| state.regions().get(region_id).map(cluster_view::region))?;
        let command = operators.on_region_heartbeat(&region, self.now());
        log_ended(&operators, &[region_id]);

        let ended = operators
            .ended(region_id)
            .filter(|_| operators.running(region_id).is_none());
        if ended.is_some_and(|ended| ended.end == End::Success) {
            self.shared.succeeded.notify_one();
        }

        self.message(cluster, &command?)
    }

    /// Cancels the region's operator.
    pub fn cancel(&self, region_id: u64) -> bool {
        let mut operators = self.shared.operators.lock();
        operators.cancel(region_id, "cancelled by request", self.now())
    }

    /// Scatters the regions of a group. Returns those that cannot be scattered now. With a single
    /// store there is nothing to do.
    pub async fn scatter(
        &self,
        cluster: &Cluster,
        group: &str,
        regions: &[u64],
    ) -> Result<Vec<u64>> {
        if regions.is_empty() || worker::is_alone(cluster) {
            return Ok(Vec::new());
        }

        let scattered = {
            let view = &self.planning_view(cluster)?.indexed;
            let running = self.with_operators(Operators::without_ended);
            let mut groups = self.shared.groups.lock();
            let spread = groups.find(group, view.view().now);
            view.scatter(&running, regions, spread)
        };

        self.start(cluster, scattered.operators).await?;
        Ok(scattered.refused)
    }

    /// Splits a region that spans a keyspace boundary.
    pub async fn separate_keyspaces(&self, cluster: &Cluster, region_id: u64) -> Result<()> {
        let keys = cluster.read(|state| {
            let region = &state.regions().get(region_id)?.region;
            let keyspaces = state.keyspaces();
            Some(keyspaces.bounds_within(region.get_start_key(), region.get_end_key()))
        });
        let keys = keys.unwrap_or_default();
        if keys.is_empty() {
            return Ok(());
        }

        let keys = BTreeMap::from([(region_id, keys)]);
        self.split(cluster, Reason::SeparateKeyspaces, keys).await
    }

    /// Asks leaders to split their regions at these keys. A region that has an operator keeps it.
    pub async fn split(
        &self,
        cluster: &Cluster,
        reason: Reason,
        mut keys: BTreeMap<u64, Vec<Vec<u8>>>,
    ) -> Result<()> {
        self.with_operators(|operators| {
            keys.retain(|region_id, _| operators.running(*region_id).is_none())
        });
        if keys.is_empty() {
            return Ok(());
        }

        // The caller has chosen the keys, so no stored document affects these operators.
        let operators = {
            let view = &self.cluster_view(cluster).indexed;
            let operators = keys.into_iter().filter_map(|(region_id, keys)| {
                let region = view.view().regions.get(&region_id)?;
                Some(Operator::new(region, reason, vec![Step::Split(keys)]))
            });
            operators.collect()
        };
        self.start(cluster, operators).await?;
        Ok(())
    }

    /// Assigns ids to the operators' new peers, starts the operators, and sends their first steps.
    /// Returns how many started: some regions may have changed meanwhile.
    async fn start(&self, cluster: &Cluster, operators: Vec<Operator>) -> Result<usize> {
        let count: usize = operators.iter().map(Operator::new_peers).sum();
        let mut peer_ids = 0..0;
        if let Some(count) = u32::try_from(count).ok().filter(|count| *count > 0) {
            let last = cluster.mutate(move |state| state.plan_ids(count)).await?;
            peer_ids = last + 1 - u64::from(count)..last + 1;
        }

        let mut view = self.cluster_view(cluster);
        let mut started = 0;
        for mut operator in operators {
            // The range has an id for each peer; every store would reject 0.
            operator.assign_ids(|| peer_ids.next().unwrap_or_default());
            let region_id = operator.region_id;
            let text = operator.to_string();

            let mut running = self.shared.operators.lock();
            if self.is_suspended() {
                break;
            }
            // The view must be at least as new as the heartbeat that ended the last operator.
            view.catch_up(cluster);
            let outcome = running.start(view.indexed.view(), operator);
            drop(running);

            if let Ok(first_step) = outcome {
                tracing::info!(region_id, operator = %text, "operator started");
                started += 1;
                if let Some(command) = first_step {
                    self.send(cluster, &command);
                }
            }
        }

        self.shared.requested.notify_one();
        Ok(started)
    }

    /// Returns `None` for a merge whose target is gone.
    fn message(&self, cluster: &Cluster, command: &StepCommand) -> Option<RegionHeartbeatResponse> {
        let mut message = steps::message(self.shared.cluster_id, command);
        if let Step::MergeInto(target_id) = command.step {
            let target = cluster.read(|state| Some(state.regions().get(target_id)?.region.clone()));
            message.mut_merge().set_target(target?);
        }
        Some(message)
    }

    fn send(&self, cluster: &Cluster, command: &StepCommand) {
        if let Some(message) = self.message(cluster, command) {
            self.shared.streams.send(command.leader.store_id, message);
        }
    }
}

/// Logs the outcome of the operators that are no longer running.
fn log_ended(operators: &Operators, regions: &[u64]) {
    for region_id in regions {
        if operators.running(*region_id).is_some() {
            continue;
        }
        if let Some(ended) = operators.ended(*region_id) {
            let operator = ended.operator.reason.name();
            let end = ended.end;
            tracing::info!(region_id, operator, ?end, "operator ended");
        }
    }
}

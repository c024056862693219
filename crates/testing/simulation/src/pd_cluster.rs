//! The simulated PD cluster: three members that run the real PD code, and the clients' region
//! cache.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvproto::kvrpcpb::Context;
use kvproto::metapb::{Peer, Region, Store};
use kvproto::pdpb::RegionHeartbeatRequest;
use parking_lot::Mutex;
use pd::PdConfig;
use runtime::{Rng, Runtime, Stepper};
use serde_json::{Value, json};
use txn_types::TimeStamp;

use crate::cluster::first_region;
use crate::members::Group;

/// Timeout of a PD request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A PD member must complete a request within this time, at least with an error, even if it is
/// paused repeatedly.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(15);

/// Number of probe requests sent, one after another, to a member that gets a fault.
const PROBES: u32 = 20;
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum jump of a member's wall clock.
const JUMP_MS: u64 = 5_000;

/// Backoff while PD is unavailable.
const PAUSE: Duration = Duration::from_millis(100);

/// Ids of the initial members.
const MEMBERS: [u64; 3] = [11, 12, 13];

/// Ids reserved for the first region and the stores.
const IDS_TAKEN: u32 = 1_000;

/// Maximum number of stale routes that clients may still use.
const STALE_ROUTES_MAX: usize = 16;

/// A region and its leader, as reported by a region heartbeat.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Route {
    pub(crate) region: Region,
    pub(crate) leader: Peer,
    pub(crate) term: u64,
}

impl Route {
    /// Returns the context of a request to the leader.
    pub(crate) fn context(&self) -> Context {
        let mut ctx = Context::default();
        ctx.set_region_id(self.region.get_id());
        ctx.set_region_epoch(self.region.get_region_epoch().clone());
        ctx.set_peer(self.leader.clone());
        ctx
    }

    fn holds(&self, key: &[u8]) -> bool {
        let end = self.region.get_end_key();
        self.region.get_start_key() <= key && (end.is_empty() || key < end)
    }
}

/// Returns whether the key ranges of two regions overlap.
pub(crate) fn overlap(one: &Region, other: &Region) -> bool {
    let ends_after =
        |region: &Region, key: &[u8]| region.end_key.is_empty() || *region.end_key > *key;

    ends_after(one, &other.start_key) && ends_after(other, &one.start_key)
}

/// Keeps the GC safe point below a timestamp until it is dropped.
pub(crate) struct TsGuard {
    ts: TimeStamp,
    all: Arc<Mutex<BTreeMap<TimeStamp, usize>>>,
}

impl Drop for TsGuard {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        let users = all.get_mut(&self.ts).expect("the timestamp is registered");
        *users -= 1;
        if *users == 0 {
            all.remove(&self.ts);
        }
    }
}

pub(crate) struct PdCluster {
    runtime: Runtime,
    members: Arc<Group>,
    last_ts: AtomicU64,
    /// Reference counts of the timestamps that are still used for reads, writes or transaction
    /// status checks.
    used: Arc<Mutex<BTreeMap<TimeStamp, usize>>>,
    /// The GC safe point. No client reads below it.
    safe_point: AtomicU64,
    /// Current routes by start key.
    routes: Mutex<BTreeMap<Vec<u8>, Route>>,
    /// Recently replaced routes: a client keeps a cached route until a request fails.
    stale: Mutex<VecDeque<Route>>,
}

impl PdCluster {
    pub(crate) fn new(stepper: &Stepper) -> Self {
        let runtime = stepper.runtime();
        let config = PdConfig {
            separate_keyspaces: runtime.rng.chance(1, 4),
            ..PdConfig::default()
        };
        PdCluster {
            members: Group::new(stepper, &MEMBERS, config),
            runtime,
            last_ts: AtomicU64::new(0),
            used: Arc::default(),
            safe_point: AtomicU64::new(0),
            routes: Mutex::default(),
            stale: Mutex::default(),
        }
    }

    /// Starts all members that are down and heals the partitions between them.
    pub(crate) fn heal(&self) {
        self.members.cut.lock().clear();
        self.members
            .ids()
            .into_iter()
            .for_each(|id| self.members.start(id));
    }

    /// Crashes all members.
    pub(crate) fn crash(&self) {
        self.members
            .ids()
            .into_iter()
            .for_each(|id| self.members.crash(id));
    }

    /// Adds a new member and then removes a random old one, through the current PD leader. Returns
    /// the ids of the removed and the added member, or `None` if another replacement is in
    /// progress.
    pub(crate) async fn replace_member(&self) -> Option<(u64, u64)> {
        let ids = Some(self.members.ids()).filter(|ids| ids.len() == MEMBERS.len())?;
        let gone = ids[self.members.rng.below(ids.len() as u64) as usize];
        let new = ids.last()? + 1;
        self.members.new_disks(new);
        self.members.start(new);
        loop {
            self.runtime.timer.sleep(PAUSE).await;
            let Some((leader, _)) = self.members.leaders().pop() else {
                continue;
            };
            let member = self.members.member(leader);
            let replaced = self.call(async {
                member.add(new).await?;
                match leader == gone {
                    true => member.transfer_leader(new).await.map(|()| false),
                    false => member.remove(gone).await.map(|()| true),
                }
            });
            if replaced.await == Ok(true) {
                self.members.destroy(gone);
                return Some((gone, new));
            }
        }
    }

    /// Injects a fault into a member, usually the PD leader. Returns a description of the fault.
    pub(crate) fn inject_fault(&self) -> &'static str {
        let (members, rng) = (self.members.clone(), &self.members.rng);
        let leader = members.leaders().pop().filter(|_| rng.chance(2, 3));
        if let Some((id, pd)) = &leader {
            self.probe(*id, pd);
        }
        let ids = members.ids();
        let id = leader.map_or_else(|| ids[rng.below(ids.len() as u64) as usize], |(id, _)| id);
        match rng.below(5) {
            0 => {
                let length = Duration::from_millis(rng.below(3_000));
                let pause = async move { members.pause(id, length).await };
                drop(self.runtime.spawner.spawn(pause));
                "is paused"
            }
            1 => {
                let others = ids.iter().filter(|other| **other != id);
                let links = others.flat_map(|other| [(id, *other), (*other, id)]);
                members.cut.lock().extend(links);
                "is partitioned"
            }
            2 => {
                let ms = rng.below(2 * JUMP_MS + 1) as i64 - JUMP_MS as i64;
                members.jump(id, ms * 1_000_000);
                "has a clock jump"
            }
            _ => {
                members.crash(id);
                "crashes"
            }
        }
    }

    /// Sends a series of requests to a member and checks that each one completes, at least with an
    /// error, unless the member crashes.
    fn probe(&self, id: u64, pd: &Arc<pd::PdInstance>) {
        let member = Arc::downgrade(&self.members.member(id));
        for number in 0..PROBES {
            let (members, member) = (self.members.clone(), member.clone());
            let (timer, pd) = (self.runtime.timer.clone(), Arc::downgrade(pd));
            drop(self.runtime.spawner.spawn(async move {
                timer.sleep(PROBE_INTERVAL * number).await;
                let Some(pd) = pd.upgrade() else {
                    return;
                };
                let response = timer
                    .timeout(RESPONSE_DEADLINE, Box::pin(pd.timestamp()))
                    .await;
                assert!(
                    response.is_ok() || !members.still_runs(&member),
                    "PD member {id} has not responded for {RESPONSE_DEADLINE:?}"
                );
            }));
        }
    }

    /// Returns a random member that considers itself the PD leader.
    pub(crate) fn running(&self) -> Option<Arc<pd::PdInstance>> {
        let mut leaders = self.members.leaders();
        let count = leaders.len() as u64;
        (count > 0).then(|| {
            leaders
                .swap_remove(self.members.rng.below(count) as usize)
                .1
        })
    }

    /// Waits for a PD leader that serves timestamps.
    pub(crate) async fn leader(&self) -> Arc<pd::PdInstance> {
        self.members.leader().await.1
    }

    /// Awaits a PD request with a timeout.
    pub(crate) async fn call<T>(
        &self,
        request: impl Future<Output = pd::Result<T>>,
    ) -> pd::Result<T> {
        let response = self.runtime.timer.timeout(REQUEST_TIMEOUT, request).await;
        response.unwrap_or(Err(pd::Error::Stopped))
    }

    /// Bootstraps the cluster in PD and registers the stores.
    pub(crate) async fn open(&self, mut stores: Vec<Store>) {
        let pd = self.leader().await;
        // Bootstrap takes one peer. PD learns of the others from the first region heartbeat.
        let region = first_region(1);
        pd.ids(IDS_TAKEN).await.unwrap();
        pd.bootstrap(stores.remove(0), region).await.unwrap();
        for store in stores {
            pd.register_store(store).await.unwrap();
        }
        let settings = json!({ "max-store-down-time": "5s" });
        let settings = settings.as_object().cloned().unwrap();
        pd.configure(settings).await.unwrap();
    }

    pub(crate) fn members(&self) -> &Group {
        &self.members
    }

    /// Stops or resumes the planning of operators, retrying until PD is available.
    pub(crate) async fn halt_scheduling(&self, is_halted: bool) {
        self.configure(json!({ "halt-scheduling": is_halted }))
            .await;
    }

    /// Changes scheduling options, retrying until PD is available.
    pub(crate) async fn configure(&self, settings: Value) {
        let settings = settings.as_object().cloned().unwrap();
        loop {
            let (_, pd) = self.members.leader().await;
            if self.call(pd.configure(settings.clone())).await.is_ok() {
                return;
            }
        }
    }

    /// Returns a new timestamp, retrying until PD is available, and checks that it exceeds all
    /// earlier ones.
    pub(crate) async fn timestamp(&self) -> TimeStamp {
        loop {
            let last = self.last_ts.load(Ordering::Relaxed);
            if let Some(pd) = self.running()
                && let Ok(ts) = self.call(pd.timestamp()).await
            {
                assert!(last < ts, "timestamp {ts} comes after {last}");
                self.last_ts.fetch_max(ts, Ordering::Relaxed);
                return ts.into();
            }
            self.runtime.timer.sleep(PAUSE).await;
        }
    }

    /// Returns a start timestamp and a guard that keeps GC from removing the versions visible at
    /// it.
    pub(crate) async fn begin(&self) -> (TimeStamp, TsGuard) {
        let ts = self.timestamp().await;
        (ts, self.keep(ts))
    }

    /// Keeps the GC safe point below `ts` until the guard is dropped.
    pub(crate) fn keep(&self, ts: TimeStamp) -> TsGuard {
        *self.used.lock().entry(ts).or_default() += 1;
        TsGuard {
            ts,
            all: self.used.clone(),
        }
    }

    /// Returns the greatest timestamp below all those in use.
    pub(crate) async fn unused(&self) -> TimeStamp {
        let now = self.timestamp().await;
        let oldest = self.used.lock().keys().next().copied();
        oldest.unwrap_or(now).prev()
    }

    /// Returns the GC safe point, or `None` while there is no PD leader.
    pub(crate) fn safe_point(&self) -> Option<TimeStamp> {
        self.running()?;
        Some(self.safe_point.load(Ordering::Relaxed).into())
    }

    /// Advances the GC safe point. Returns false if a timestamp at or below `to` is still in use,
    /// even if only to resolve a lock.
    pub(crate) fn move_safe_point(&self, to: TimeStamp) -> bool {
        let is_unused = self.used.lock().range(..=to).next().is_none();
        if is_unused {
            self.safe_point
                .fetch_max(to.into_inner(), Ordering::Relaxed);
        }
        is_unused
    }

    /// Allocates an id, or returns `None` if PD is unavailable.
    pub(crate) async fn id(&self) -> Option<u64> {
        let pd = self.running()?;
        self.call(pd.ids(1)).await.ok()
    }

    /// Updates the routes from a region heartbeat. Stale heartbeats are ignored.
    pub(crate) fn heartbeat(&self, mut report: RegionHeartbeatRequest) {
        let new = Route {
            region: report.take_region(),
            leader: report.take_leader(),
            term: report.get_term(),
        };
        let mut routes = self.routes.lock();
        let age = |route: &Route| {
            let epoch = route.region.get_region_epoch();
            (epoch.get_version(), epoch.get_conf_ver(), route.term)
        };
        let overlaps = |known: &&Route| overlap(&known.region, &new.region);
        let known: Vec<_> = routes.values().filter(overlaps).collect();
        let is_older = |known: &&Route| match known.region.get_id() == new.region.get_id() {
            true => age(&new) < age(known),
            false => age(&new).0 < age(known).0,
        };
        if known.iter().any(is_older) {
            return;
        }
        let gone: Vec<_> = known
            .iter()
            .map(|it| it.region.get_start_key().to_vec())
            .collect();
        let mut stale = self.stale.lock();
        let gone = gone.iter().filter_map(|start| routes.remove(start));
        // A route is stale only if its region or leader has changed.
        stale.extend(gone.filter(|it| it.leader != new.leader || it.region != new.region));
        let too_many = stale.len().saturating_sub(STALE_ROUTES_MAX);
        stale.drain(..too_many);
        routes.insert(new.region.get_start_key().to_vec(), new);
    }

    /// Returns the route that a client uses for a key: the current one, or at times a stale one.
    pub(crate) fn route(&self, key: &[u8], rng: &Rng) -> Option<Route> {
        let stale = self.stale.lock();
        let known: Vec<_> = stale.iter().filter(|it| it.holds(key)).collect();
        if let Some(last) = known.last()
            && rng.chance(1, 3)
        {
            let any = &known[rng.below(known.len() as u64) as usize];
            let chosen = if rng.chance(1, 2) { last } else { any };
            return Some(Route::clone(chosen));
        }
        self.current_route(key)
    }

    /// Returns the current route of a key, according to the region heartbeats.
    pub(crate) fn current_route(&self, key: &[u8]) -> Option<Route> {
        let routes = self.routes.lock();
        let (_, route) = routes.range(..=key.to_vec()).next_back()?;
        Some(route).filter(|route| route.holds(key)).cloned()
    }

    /// Empties the region cache, which the next region heartbeats fill again.
    pub(crate) fn forget_routes(&self) {
        self.routes.lock().clear();
    }

    pub(crate) fn routes(&self) -> Vec<Route> {
        self.routes.lock().values().cloned().collect()
    }
}

//! Handles the region events of this store and the operator steps from PD.
//!
//! 1. A new leader may serve at once, but needs a `max_ts` above every timestamp that earlier
//!    leaders have read at. One TSO request covers all regions elected in the meantime, and is
//!    retried until PD responds.
//! 2. When a region's leader moves away, its lock waiters are woken with `NotLeader`.
//! 3. Every change is reported to PD immediately, not only at the next heartbeat interval.
//! 4. The store that leads the first region is the cluster's deadlock detector leader.
//!
//! An operator step can take as long as a conf change or a split, so each runs in its own task.

mod rejected_steps;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api_version::KvFormat;
use engine_traits::KvEngine;
use futures::channel::mpsc::{UnboundedReceiver, unbounded};
use futures::future::{Either, pending, select};
use futures::{FutureExt as _, StreamExt as _};
use kv::region_error;
use kvproto::pdpb::RegionHeartbeatResponse;
use lock_manager::{Detector, Role};
use pd_client::PdClient;
use raftkv::RaftEngine;
use runtime::{Runtime, Shutdown};
use storage::Storage;

use self::rejected_steps::RejectedSteps;
use crate::context::StoreContext;
use crate::region_event::RegionEvent;

/// Delay before a failed TSO request is retried.
const RETRY: Duration = Duration::from_millis(100);

/// How long region heartbeats wait for PD to acknowledge a split report.
const SPLIT_REPORT_MAX: Duration = Duration::from_secs(1);

/// Starts to handle the region events of `store`, and the operator steps from PD.
pub fn start_region_watch<E: KvEngine, F: KvFormat>(
    store: &StoreContext<'_, E>,
    storage: &Storage<RaftEngine<E>, Detector, F>,
    detector: &Detector,
    events: UnboundedReceiver<RegionEvent>,
) {
    let runtime = &store.node.runtime;
    let stop = store.node.tasks_stop();

    RegionWatch::new(storage, detector, store.dyn_pd(), runtime, stop).start(events);
}

/// The task that handles region events and operator steps.
pub(crate) struct RegionWatch<E: KvEngine, F: KvFormat> {
    storage: Storage<RaftEngine<E>, Detector, F>,
    detector: Detector,
    pd: Arc<dyn PdClient>,
    runtime: Runtime,
    shutdown: Shutdown,
    rejected: Arc<RejectedSteps>,
}

impl<E: KvEngine, F: KvFormat> RegionWatch<E, F> {
    pub(crate) fn new(
        storage: &Storage<RaftEngine<E>, Detector, F>,
        detector: &Detector,
        pd: Arc<dyn PdClient>,
        runtime: &Runtime,
        shutdown: Shutdown,
    ) -> Self {
        RegionWatch {
            storage: storage.clone(),
            detector: detector.clone(),
            pd,
            runtime: runtime.clone(),
            shutdown,
            rejected: Arc::default(),
        }
    }

    /// Handles events until the node stops.
    pub(crate) fn start(self, events: UnboundedReceiver<RegionEvent>) {
        // A joining store has no region, so no event would make its detector a follower.
        self.detector.set_role(Role::Follower);
        let (steps, step_rx) = unbounded();
        self.pd
            .handle_region_heartbeat_response(Arc::new(move |step| {
                // The receiver is gone if the node is shutting down.
                let _ = steps.unbounded_send(step);
            }));
        let spawner = self.runtime.spawner.clone();
        drop(spawner.spawn(self.run(events, step_rx)));
    }

    async fn run(
        self,
        mut events: UnboundedReceiver<RegionEvent>,
        mut steps: UnboundedReceiver<RegionHeartbeatResponse>,
    ) {
        let stop = self.shutdown.clone();
        let mut stop = pin!(stop.wait().fuse());
        // The regions whose leader has not synced `max_ts` yet, with their terms.
        let mut unsynced = BTreeMap::new();
        loop {
            let retry = match unsynced.is_empty() {
                true => pending().right_future(),
                false => self.runtime.timer.sleep(RETRY).left_future(),
            };
            let next = select(events.next(), select(steps.next(), retry));
            let received = match select(&mut stop, next).await {
                Either::Left(_) => return,
                Either::Right((received, _)) => received,
            };
            match received {
                Either::Left((None, _)) | Either::Right((Either::Left((None, _)), _)) => return,
                Either::Left((Some(first), _)) => {
                    let mut received = vec![first];
                    while let Some(Some(event)) = events.next().now_or_never() {
                        received.push(event);
                    }
                    self.handle_events(received, &mut unsynced).await;
                }
                Either::Right((Either::Left((Some(step), _)), _)) => self.execute_step(step),
                Either::Right((Either::Right(_), _)) => {}
            }
            self.sync_max_ts(&mut unsynced).await;
        }
    }

    fn execute_step(&self, step: RegionHeartbeatResponse) {
        let region_id = step.get_region_id();
        let done = self.storage.engine().execute_operator_step(step);
        let rejected = self.rejected.clone();
        drop(self.runtime.spawner.spawn(async move {
            match done.await {
                Ok(()) => rejected.forget(region_id),
                // PD sees that the region has not changed, and schedules it again.
                Err(error) if rejected.is_new_reason(region_id, &error.to_string()) => {
                    tracing::info!(region_id, %error, "failed to execute operator step from PD");
                }
                Err(error) => {
                    tracing::debug!(region_id, %error, "failed to execute repeated operator step from PD");
                }
            }
        }));
    }

    async fn handle_events(&self, events: Vec<RegionEvent>, unsynced: &mut BTreeMap<u64, u64>) {
        let mut changed = BTreeSet::new();
        for event in events {
            match event {
                RegionEvent::Elected { region_id, term } => {
                    unsynced.insert(region_id, term);
                    changed.insert(region_id);
                    if self.is_first(region_id) {
                        self.detector.region_changed(region_id, Role::Leader);
                    }
                }
                RegionEvent::Left { region_id } => {
                    unsynced.remove(&region_id);
                    self.rejected.forget(region_id);
                    self.forget_heartbeat(region_id);
                    self.on_leader_lost(region_id);
                    self.detector.region_changed(region_id, Role::Follower);
                }
                RegionEvent::Changed { region_id } => {
                    if !self.is_first(region_id) {
                        self.detector.region_changed(region_id, Role::Follower);
                    }
                    changed.insert(region_id);
                }
                RegionEvent::Split(regions) => {
                    changed.extend(regions.iter().map(|region| region.get_id()));
                    // Report all new regions at once: heartbeats arrive one by one, and between two
                    // of them clients would find no region for some keys. The heartbeats carry the
                    // same information, so losing this report is harmless.
                    let report = self.pd.report_batch_split(regions);
                    let report = self.runtime.timer.timeout(SPLIT_REPORT_MAX, report);
                    drop(report.await);
                }
                RegionEvent::Removed { region_id } => {
                    unsynced.remove(&region_id);
                    self.rejected.forget(region_id);
                    changed.remove(&region_id);
                    self.detector.region_changed(region_id, Role::Follower);
                    self.pd.forget_region(region_id);
                }
            }
        }
        if changed.is_empty() {
            return;
        }
        let changed = changed.into_iter().collect();
        for report in self.storage.engine().region_heartbeats(Some(changed)).await {
            if let Err(error) = self.pd.region_heartbeat(report) {
                tracing::warn!(%error, "failed to send region heartbeat");
            }
        }
    }

    /// A new PD leader would take the last heartbeat for a current one.
    fn forget_heartbeat(&self, region_id: u64) {
        fail::fail_point!("server_stale_heartbeat_kept", |_| ());
        self.pd.forget_region(region_id);
    }

    fn on_leader_lost(&self, region_id: u64) {
        if let Some(region) = self.storage.engine().region(region_id) {
            let reason = region_error::not_leader(region_id, None);
            self.storage.leader_left(&region, &reason);
        }
    }

    fn is_first(&self, region_id: u64) -> bool {
        let region = self.storage.engine().region(region_id);
        region.is_some_and(|region| region.get_start_key().is_empty())
    }

    async fn sync_max_ts(&self, unsynced: &mut BTreeMap<u64, u64>) {
        if unsynced.is_empty() {
            return;
        }
        // The timestamp must be newer than the last merge into each region too.
        let engine = self.storage.engine();
        let version = |id: &u64| {
            engine
                .region(*id)
                .unwrap_or_default()
                .get_region_epoch()
                .get_version()
        };
        let versions: BTreeMap<u64, u64> = unsynced.keys().map(|id| (*id, version(id))).collect();
        let ts = match self.pd.get_tso(1).await {
            Ok(ts) => ts,
            Err(error) => {
                tracing::warn!(%error, "failed to get a timestamp after an election, retrying");
                return;
            }
        };
        if let Err(error) = self.storage.leader_elected(ts).await {
            tracing::warn!(%error, "failed to update max_ts after an election");
            return;
        }
        unsynced.retain(|id, term| !engine.max_ts_synced(*id, *term, versions[id]));
    }
}

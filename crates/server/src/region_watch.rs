//! Sees to what follows when something happens to regions of this store, and to what the placement driver wants of them.
//!
//! 1. Whoever is elected may serve at once, but needs a timestamp that is above all that others have read at. It is asked
//!    for once for all regions that were elected meanwhile, until the placement driver answers.
//! 2. Whoever waits for locks of a region that is led elsewhere now is told.
//! 3. The placement driver hears of every change at once, not only at the next interval.
//! 4. The store that leads the first region finds the deadlocks of the cluster.
//!
//! Orders of the placement driver may take as long as a change of a region does, so each is carried out on its own.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api_version::KvFormat;
use futures::channel::mpsc::{UnboundedReceiver, unbounded};
use futures::future::{Either, pending, select};
use futures::stream::{self, Stream};
use futures::{FutureExt as _, StreamExt as _};
use kv::region_error;
use kvproto::pdpb::RegionHeartbeatResponse;
use lock_manager::{Detector, Role};
use pd_client::PdClient;
use runtime::{Runtime, Shutdown};
use storage::Storage;

use crate::node_engine::{NodeEngine, RegionEvent};
use crate::refused_orders::RefusedOrders;

/// How long it waits before it asks again for a timestamp that it did not get.
const RETRY: Duration = Duration::from_millis(100);

/// How long heartbeats wait for the placement driver to take note of a split.
const SPLIT_REPORT_MAX: Duration = Duration::from_secs(1);

/// See the module.
pub(crate) struct RegionWatch<N: NodeEngine, F: KvFormat> {
    pub(crate) storage: Storage<N, Detector, F>,
    pub(crate) detector: Detector,
    pub(crate) pd: Arc<dyn PdClient>,
    pub(crate) runtime: Runtime,
    pub(crate) shutdown: Shutdown,
    pub(crate) refused: Arc<RefusedOrders>,
}

impl<N: NodeEngine, F: KvFormat> RegionWatch<N, F> {
    /// Takes events until the node stops.
    pub(crate) fn start(self, mut events: UnboundedReceiver<RegionEvent>) {
        let first = match events.next().now_or_never() {
            // The engine has nothing to tell: its regions are always led here.
            Some(None) => return,
            Some(first) => first,
            None => None,
        };
        // A store that joins has no region, and never hears that another one leads the first.
        self.detector.set_role(Role::Follower);
        let (orders, given) = unbounded();
        self.pd
            .handle_region_heartbeat_response(Arc::new(move |order| {
                // A node that stops takes no more.
                let _ = orders.unbounded_send(order);
            }));
        let spawner = self.runtime.spawner.clone();
        let events = stream::iter(first).chain(events);
        drop(spawner.spawn(self.run(events, given)));
    }

    async fn run(
        self,
        mut events: impl Stream<Item = RegionEvent> + Unpin,
        mut orders: UnboundedReceiver<RegionHeartbeatResponse>,
    ) {
        let stop = self.shutdown.clone();
        let mut stop = pin!(stop.wait().fuse());
        // Regions whose leader does not know the timestamps of others, with their terms.
        let mut unsynced = BTreeMap::new();
        loop {
            let retry = match unsynced.is_empty() {
                true => pending().right_future(),
                false => self.runtime.timer.sleep(RETRY).left_future(),
            };
            let next = select(events.next(), select(orders.next(), retry));
            let happened = match select(&mut stop, next).await {
                Either::Left(_) => return,
                Either::Right((happened, _)) => happened,
            };
            match happened {
                Either::Left((None, _)) | Either::Right((Either::Left((None, _)), _)) => return,
                Either::Left((Some(first), _)) => {
                    let mut happened = vec![first];
                    while let Some(Some(event)) = events.next().now_or_never() {
                        happened.push(event);
                    }
                    self.heed(happened, &mut unsynced).await;
                }
                Either::Right((Either::Left((Some(order), _)), _)) => self.carry_out(order),
                Either::Right((Either::Right(_), _)) => {}
            }
            self.sync_max_ts(&mut unsynced).await;
        }
    }

    fn carry_out(&self, order: RegionHeartbeatResponse) {
        let region_id = order.get_region_id();
        let done = self.storage.engine().carry_out(order);
        let refused = self.refused.clone();
        drop(self.runtime.spawner.spawn(async move {
            match done.await {
                Ok(()) => refused.forget(region_id),
                // The placement driver sees that nothing has changed, and decides anew.
                Err(error) if refused.is_news(region_id, &error.to_string()) => {
                    tracing::info!(region_id, %error, "an order of the placement driver was not carried out");
                }
                Err(error) => {
                    tracing::debug!(region_id, %error, "nor was it when it was repeated");
                }
            }
        }));
    }

    async fn heed(&self, events: Vec<RegionEvent>, unsynced: &mut BTreeMap<u64, u64>) {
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
                    self.refused.forget(region_id);
                    self.left(region_id);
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
                    // All parts at once: the heartbeats bring them one by one, and between two of them clients would find
                    // no region for some keys. They also say the same, so it does not matter if this is lost.
                    let told = self.pd.report_batch_split(regions);
                    let told = self.runtime.timer.timeout(SPLIT_REPORT_MAX, told);
                    drop(told.await);
                }
                RegionEvent::Removed { region_id } => {
                    unsynced.remove(&region_id);
                    self.refused.forget(region_id);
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
        for report in self.storage.engine().region_reports(Some(changed)).await {
            if let Err(error) = self.pd.region_heartbeat(report) {
                tracing::warn!(%error, "region heartbeat failed");
            }
        }
    }

    fn left(&self, region_id: u64) {
        if let Some(region) = self.storage.engine().region_by_id(region_id) {
            let reason = region_error::not_leader(region_id, None);
            self.storage.leader_left(&region, &reason);
        }
    }

    fn is_first(&self, region_id: u64) -> bool {
        let region = self.storage.engine().region_by_id(region_id);
        region.is_some_and(|region| region.get_start_key().is_empty())
    }

    async fn sync_max_ts(&self, unsynced: &mut BTreeMap<u64, u64>) {
        if unsynced.is_empty() {
            return;
        }
        let ts = match self.pd.get_tso(1).await {
            Ok(ts) => ts,
            Err(error) => {
                tracing::warn!(%error, "no timestamp after an election, it is asked for again");
                return;
            }
        };
        if let Err(error) = self.storage.leader_elected(ts).await {
            tracing::warn!(%error, "the timestamp after an election is not accepted");
            return;
        }
        for (region_id, term) in std::mem::take(unsynced) {
            self.storage.engine().max_ts_synced(region_id, term);
        }
    }
}

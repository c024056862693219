//! The store's side of the control RPC: health probes and the steps of an unsafe recovery.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api_version::KvFormat;
use cluster_control::{
    CorruptRegion, LockWait, Probe, ProbeRequest, RegionGroup, Replica, Replicas, Request,
    Response, Step, WireRegion, id_digest,
};
use data_dir::ClusterFile;
use engine_traits::KvEngine;
use futures::future::{BoxFuture, FutureExt as _};
use kvproto::deadlock::WaitForEntry;
use kvproto::pdpb::StoreStats;
use lock_manager::Detector;
use raftkv::RaftEngine;
use raftstore::{LeaderProgress, RecoveryStep};
use runtime::{Runtime, Shutdown};
use storage::Storage;

use crate::context::StoreContext;
use crate::heartbeat::fill_space;
use crate::metrics;
use crate::shutdown::ShutdownPhase;

/// The regions of one query, so that a probe does not hold up the Raft threads.
const REGIONS_PAGE: usize = 1024;

const CATCH_UP_POLL: Duration = Duration::from_millis(20);

const CATCH_UP_MAX: Duration = Duration::from_secs(10);

const LOCK_WAITS_MAX: usize = 20;

/// Responds to the control requests of a store.
pub type ControlHandler =
    Arc<dyn Fn(Request) -> BoxFuture<'static, Result<Response, String>> + Send + Sync>;

/// Returns the handler for the control requests of `store`.
pub fn control_handler<E: KvEngine, F: KvFormat>(
    store: &StoreContext<'_, E>,
    storage: &Storage<RaftEngine<E>, Detector, F>,
) -> ControlHandler {
    let node = store.node;
    let leaving = node.shutdown.signal(ShutdownPhase::Leave);
    let capacity = store.config.raftstore.capacity.0;

    let mut control = Control::of(storage, &node.runtime, leaving);
    control.disk = Some((node.data_dir.path().to_owned(), capacity));
    control.cluster_file = Some(node.cluster_file.clone());
    control.into_handler()
}

pub(crate) struct Control<E: KvEngine> {
    regions: RaftEngine<E>,
    lock_waits: Box<dyn Fn() -> Vec<WaitForEntry> + Send + Sync>,
    /// The data directory and the configured capacity.
    disk: Option<(PathBuf, u64)>,
    cluster_file: Option<Arc<ClusterFile>>,
    leaving: Shutdown,
    runtime: Runtime,
}

impl<E: KvEngine> Control<E> {
    /// Returns the control of a store without a data directory.
    pub(crate) fn of<F: KvFormat>(
        storage: &Storage<RaftEngine<E>, Detector, F>,
        runtime: &Runtime,
        leaving: Shutdown,
    ) -> Self {
        let storage = storage.clone();
        Control {
            regions: storage.engine().clone(),
            lock_waits: Box::new(move || storage.lock_wait_info()),
            disk: None,
            cluster_file: None,
            leaving,
            runtime: runtime.clone(),
        }
    }

    pub(crate) fn into_handler(self) -> ControlHandler {
        let this = Arc::new(self);
        Arc::new(move |request| {
            let this = Arc::clone(&this);
            let response = async move {
                match request {
                    Request::Probe(request) => {
                        Ok(Response::Probe(Box::new(this.probe(request).await)))
                    }
                    Request::Recover(steps) => this.recover(steps).await.map(Response::Replicas),
                }
            };
            response.boxed()
        })
    }

    /// PD compares these lists to find the regions that have no intact replica.
    fn corrupt_regions(&self) -> Vec<CorruptRegion> {
        let describe = |id| {
            let region = self.regions.region(id)?;
            let stores = region.get_peers().iter().map(|peer| peer.get_store_id());

            Some(CorruptRegion {
                id,
                stores: stores.collect(),
            })
        };

        let region_ids = self.regions.meta().regions_with_corrupt_files();
        region_ids.into_iter().filter_map(describe).collect()
    }

    async fn probe(&self, request: ProbeRequest) -> Probe {
        if let Some((file, floors)) = self.cluster_file.as_ref().zip(request.floors) {
            file.follow_pd(floors, &self.runtime).await;
        }
        let timeout = Duration::from_millis(request.catch_up_ms).min(CATCH_UP_MAX);
        let (led, groups) = self.led_regions(timeout).await;
        let mut stats = StoreStats::default();
        let meta = self.regions.meta();
        meta.fill_store_stats(&mut stats);
        if let Some((dir, capacity)) = &self.disk {
            fill_space(&self.regions, Some(dir), *capacity, &mut stats);
        }
        Probe {
            unix_ms: self.runtime.clock.unix_millis(),
            is_stopping: self.leaving.is_triggered(),
            capacity: stats.get_capacity(),
            available: stats.get_available(),
            replicas: self.regions.region_count() as u64,
            quarantined: meta.corrupt_replica_count() as u64,
            corrupt_regions: self.corrupt_regions(),
            groups: groups
                .into_iter()
                .map(|(group, count)| RegionGroup { count, ..group })
                .collect(),
            digest: id_digest(led.iter().copied()),
            led: if request.lists_regions {
                led
            } else {
                Vec::new()
            },
            // The metrics are global, so a simulated store must not report them.
            traffic: self
                .disk
                .as_ref()
                .map(|_| metrics::traffic())
                .unwrap_or_default(),
            lock_waits: if request.lists_lock_waits {
                self.longest_lock_waits()
            } else {
                Vec::new()
            },
        }
    }

    /// Returns the regions that the store leads, and how many of them each group has. A follower
    /// lags if it does not reach the leader's current commit index within `timeout`.
    async fn led_regions(&self, timeout: Duration) -> (Vec<u64>, BTreeMap<RegionGroup, u64>) {
        let (mut led, mut groups) = (Vec::new(), BTreeMap::new());
        let mut count = |region_id, group| {
            led.push(region_id);
            *groups.entry(group).or_default() += 1;
        };
        let deadline = self.runtime.clock.now() + timeout;
        let (mut pending, mut targets) = (self.regions.led_regions(), BTreeMap::new());
        while !pending.is_empty() {
            let is_last = self.runtime.clock.now() >= deadline;
            for page in std::mem::take(&mut pending).chunks(REGIONS_PAGE) {
                for progress in self.regions.leader_progress(page.to_vec()).await {
                    let target = targets
                        .get(&progress.region_id)
                        .copied()
                        .unwrap_or(progress.committed);
                    let group = group_of(&progress, target);
                    if group.lagging.is_empty() || is_last {
                        let matched = progress.replicas.iter().map(|it| it.matched).min();
                        metrics::LOG_LAG.observe(progress.committed.saturating_sub(matched.unwrap_or(0)) as f64);
                        count(progress.region_id, group);
                    } else {
                        targets.insert(progress.region_id, target);
                        pending.push(progress.region_id);
                    }
                }
            }
            if !pending.is_empty() {
                self.runtime.timer.sleep(CATCH_UP_POLL).await;
            }
        }
        (led, groups)
    }

    fn longest_lock_waits(&self) -> Vec<LockWait> {
        let mut waits = (self.lock_waits)();
        waits.sort_by_key(|it| std::cmp::Reverse(it.get_wait_time()));
        let convert = |mut it: WaitForEntry| LockWait {
            key: it.take_key(),
            waiter: it.get_txn(),
            holder: it.get_wait_for_txn(),
            wait_ms: it.get_wait_time(),
        };
        waits
            .into_iter()
            .take(LOCK_WAITS_MAX)
            .map(convert)
            .collect()
    }

    async fn recover(&self, steps: Vec<Step>) -> Result<Replicas, String> {
        let steps = steps.into_iter().map(|step| match step {
            Step::Fence(id) => RecoveryStep::Fence(id),
            Step::ApplyLog(id) => RecoveryStep::ApplyLog(id),
            Step::Destroy(id) => RecoveryStep::Destroy(id),
            Step::Rebuild { source, regions } => RecoveryStep::Rebuild {
                source,
                regions: regions.into_iter().map(|it| it.0).collect(),
            },
        });
        let result = self.regions.recover(steps.collect()).await;
        let (reports, is_changing) =
            result.ok_or("the store is busy, is stopping or has a full disk")?;
        let replicas = reports.into_iter().map(|it| Replica {
            region: WireRegion(it.region),
            last_entry: it.last_entry,
            is_leader: it.is_leader,
            is_quarantined: it.is_quarantined,
            is_fenced: it.is_fenced,
            has_unapplied: it.has_unapplied,
        });
        Ok(Replicas {
            replicas: replicas.collect(),
            is_changing,
        })
    }
}

fn group_of(progress: &LeaderProgress, target: u64) -> RegionGroup {
    let mut group = RegionGroup::of(progress.replicas.iter().map(|it| (it.store_id, it.role)));
    for replica in &progress.replicas {
        if replica.is_down {
            group.down.push(replica.store_id);
        } else if replica.matched < target || replica.has_apply_lag {
            group.lagging.push(replica.store_id);
        }
    }
    group.down.sort_unstable();
    fail::fail_point!("server_lagging_replica_unnoticed", |_| RegionGroup {
        lagging: Vec::new(),
        ..group.clone()
    });
    group.lagging.sort_unstable();
    group
}

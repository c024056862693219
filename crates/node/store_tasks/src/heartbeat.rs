//! The node's periodic exchanges with PD.
//!
//! There are three loops: store heartbeats, region heartbeats for the regions that the store leads,
//! and a TSO request that refreshes the limits on the timestamps that clients may use. Before a
//! request is rejected for exceeding one, the TSO is queried once more. A failed heartbeat is
//! logged and the next one is sent on schedule. A store that PD has removed stops serving.

mod clock_skew;
mod process_usage;
mod quota_usage;
mod removal;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_control::extension::{Extension as _, LeaderPreferences, UnreachableStores};
use cluster_control::feeds::FeedStatus;
use cluster_control::store_warnings::StoreWarnings;
use concurrency_manager::{ConcurrencyManager, LimitSource, LocalTso, TsoView};
use data_dir::{ClusterFile, DataEncryption};
use engine_traits::KvEngine;
use futures::FutureExt as _;
use futures::future::{Either, pending, select};
use kv::DiskStatus;
use kvproto::{metapb, pdpb};
use node_config::{RaftstoreConfig, sys};
use pd_client::PdClient;
use raftkv::RaftEngine;
use runtime::{Instant, Runtime, Shutdown};
use security::Security;
use tokio::sync::Notify;
use txn_types::TimeStamp;

use self::clock_skew::ClockSkew;
use self::process_usage::UsageMeter;
use crate::context::StoreContext;
use crate::metrics;
use crate::shutdown::ShutdownPhase;

/// Interval at which the `max_ts` limit is refreshed.
const MAX_TS_SYNC_INTERVAL: Duration = Duration::from_secs(15);
/// How long a request beyond the `max_ts` limit waits for the TSO. On timeout the current limit
/// applies.
const MAX_TS_TIMEOUT: Duration = Duration::from_secs(1);
/// The region heartbeats that are built before they are queued. They age and take memory meanwhile.
const REGIONS_PAGE: usize = 512;

/// A store that gives no support at two checks in a row is reported to PD at once.
const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The mean duration of a synced Raft log write at which the slow score reaches its maximum, 100.
const SLOW_WRITE: Duration = Duration::from_millis(500);

/// The heartbeat intervals in milliseconds; they can change online.
#[derive(Debug)]
pub(crate) struct Intervals {
    store: AtomicU64,
    region: AtomicU64,
}

impl Intervals {
    /// Reads the intervals from the configuration.
    pub(crate) fn new(config: &RaftstoreConfig) -> Self {
        let intervals = Intervals {
            store: AtomicU64::new(0),
            region: AtomicU64::new(0),
        };
        intervals.set(config);
        intervals
    }

    /// Sets new intervals, effective from the next heartbeat.
    pub(crate) fn set(&self, config: &RaftstoreConfig) {
        let store = config.pd_store_heartbeat_tick_interval.as_millis();
        let region = config.pd_heartbeat_tick_interval.as_millis();
        self.store.store(store, Ordering::Relaxed);
        self.region.store(region, Ordering::Relaxed);
    }

    fn store(&self) -> Duration {
        Duration::from_millis(self.store.load(Ordering::Relaxed))
    }

    fn region(&self) -> Duration {
        Duration::from_millis(self.region.load(Ordering::Relaxed))
    }
}

/// Lists the consumers of a store's changes, once the store serves any.
pub type FeedReports = Arc<OnceLock<Box<dyn Fn() -> Vec<FeedStatus> + Send + Sync>>>;

/// A heartbeat names this many consumers, the slowest ones.
const REPORTED_FEEDS_MAX: usize = 32;

/// What the heartbeats report beside the regions.
pub struct HeartbeatSources {
    /// What the store has registered with PD.
    pub registered: metapb::Store,
    /// The consumers of the store's changes.
    pub feed_reports: FeedReports,
    /// The keys of the data directory, if it has any.
    pub encryption: Option<Arc<DataEncryption>>,
    /// The TSO of the embedded PD, if there is one.
    pub local_tso: Option<LocalTso>,
}

/// Starts the heartbeats of `store`. No client may have raised `max_ts` yet.
pub fn start_heartbeats<E: KvEngine>(store: &StoreContext<'_, E>, sources: HeartbeatSources) {
    let node = store.node;
    let runtime = &node.runtime;

    let intervals = Arc::new(Intervals::new(&store.config.raftstore));
    let changed = intervals.clone();
    let keys = &[
        "raftstore.pd-heartbeat-tick-interval",
        "raftstore.pd-store-heartbeat-tick-interval",
    ];
    node.controller
        .subscribe(keys, move |config| changed.set(&config.raftstore));

    let is_gc_paused = Arc::new(AtomicBool::new(store.config.gc.is_paused()));
    let reported = is_gc_paused.clone();
    node.controller
        .subscribe(&["gc.ratio-threshold"], move |config| {
            reported.store(config.gc.is_paused(), Ordering::Relaxed);
        });

    if let Some(encryption) = sources.encryption.clone() {
        let measuring = encryption.measure_until(runtime.timer.clone(), node.tasks_stop());
        runtime.spawner.spawn_dedicated("encryption", measuring);
    }

    let tso_view = TsoView::new(store.concurrency.max_ts(), sources.local_tso, runtime);
    let heartbeats = Heartbeats {
        store_id: store.identity.store_id,
        regions: store.regions.clone(),
        data_dir: Some(node.data_dir.path().to_owned()),
        capacity: store.config.raftstore.capacity.0,
        intervals,
        concurrency: store.concurrency.clone(),
        tso_view: Arc::new(tso_view),
        max_ts_drift: store.config.storage.storage.max_ts.max_drift.0,
        pd: store.dyn_pd(),
        security: node.security.clone(),
        runtime: runtime.clone(),
        shutdown: node.tasks_stop(),
        leaving: node.shutdown.signal(ShutdownPhase::Leave),
        registered: Some(sources.registered),
        feed_reports: sources.feed_reports,
        is_gc_paused,
        is_insecure: store.config.is_insecure(),
        encryption: sources.encryption,
        usage: Some(UsageMeter::start(
            runtime.clock.clone(),
            node.memory.root.clone(),
        )),
        cluster_file: Some(node.cluster_file.clone()),
        resend_regions: Notify::new(),
    };
    heartbeats.start();
}

/// The state shared by the three loops.
pub(crate) struct Heartbeats<E: KvEngine> {
    /// The id of this store.
    pub(crate) store_id: u64,
    /// The source of store statistics and region state.
    pub(crate) regions: RaftEngine<E>,
    /// The directory whose file system holds the data, if there is one.
    pub(crate) data_dir: Option<PathBuf>,
    /// Space that the store may use; 0 for the whole disk.
    pub(crate) capacity: u64,
    /// The heartbeat intervals, read after each heartbeat.
    pub(crate) intervals: Arc<Intervals>,
    /// Receives the `max_ts` limit.
    pub(crate) concurrency: ConcurrencyManager,
    /// Receives the timestamps from PD.
    pub(crate) tso_view: Arc<TsoView>,
    /// How far the limit is ahead of the last known TSO timestamp.
    pub(crate) max_ts_drift: Duration,
    /// The PD client.
    pub(crate) pd: Arc<dyn PdClient>,
    /// The certificates, whose expiry the store reports.
    pub(crate) security: Security,
    /// Clock and timers.
    pub(crate) runtime: Runtime,
    /// Stops the loops.
    pub(crate) shutdown: Shutdown,
    /// Triggered when the store begins to shut down. It then reports itself as busy at once, so
    /// that PD moves nothing to it.
    pub(crate) leaving: Shutdown,
    /// What the store has registered. It registers again with a PD that has lost its data.
    pub(crate) registered: Option<metapb::Store>,
    /// The consumers of the store's changes.
    pub(crate) feed_reports: FeedReports,
    /// Whether the configuration has stopped GC.
    pub(crate) is_gc_paused: Arc<AtomicBool>,
    /// Whether the server serves plain text beyond loopback.
    pub(crate) is_insecure: bool,
    /// The keys of the data directory, if it has any.
    pub(crate) encryption: Option<Arc<DataEncryption>>,
    /// `None` if the process does more than run this store.
    pub(crate) usage: Option<UsageMeter>,
    /// What the store remembers of PD, if it has a data directory.
    pub(crate) cluster_file: Option<Arc<ClusterFile>>,
    /// Makes all leaders send a region heartbeat at once.
    pub(crate) resend_regions: Notify,
}

impl<E: KvEngine> Heartbeats<E> {
    /// Starts the loops; the first heartbeats are sent immediately.
    pub(crate) fn start(self) {
        self.concurrency.set_limit_source(self.limit_source());
        self.concurrency.set_tso_view(self.tso_view.clone());

        let this = Arc::new(self);
        let spawner = &this.runtime.spawner;
        drop(spawner.spawn(this.clone().stores()));
        drop(spawner.spawn(this.clone().regions()));
        drop(spawner.spawn(this.clone().timestamps()));
    }

    /// Sleeps for `interval`; returns false if the node is shutting down.
    async fn pause(&self, interval: Duration) -> bool {
        let sleep = self.runtime.timer.sleep(interval);
        let stop = self.shutdown.wait();
        futures::pin_mut!(sleep, stop);
        let _ = futures::future::select(sleep, stop).await;
        !self.shutdown.is_triggered()
    }

    async fn stores(self: Arc<Self>) {
        let started = self.runtime.clock.unix_millis() / 1000;
        let mut last = started;
        // A new PD leader only has a heartbeat time that is minutes old, and would consider the
        // store disconnected.
        let reconnected = Arc::new(Notify::new());
        let notify = reconnected.clone();
        self.pd
            .handle_reconnect(Arc::new(move || notify.notify_one()));
        let (mut unreachable, mut writes) = (BTreeSet::new(), (0.0, 0));
        loop {
            let now = self.runtime.clock.unix_millis() / 1000;
            let mut stats = self.store_stats(started, last, now);
            let is_leaving = self.leaving.is_triggered();
            stats.set_is_busy(is_leaving || stats.get_is_busy());
            UnreachableStores {
                ids: unreachable.clone(),
            }
            .attach(&mut stats);
            if self.data_dir.is_some() {
                stats.set_slow_score(slow_score(&mut writes));
            }
            last = now;
            self.send_store_heartbeat(stats).await;
            let begins_to_leave = match is_leaving {
                true => pending().left_future(),
                false => self.leaving.wait().right_future(),
            };
            let reconnection = pin!(reconnected.notified());
            let changed = pin!(self.until_liveness_changes(&mut unreachable));
            let wakeup = select(select(begins_to_leave, reconnection), changed);
            let pause = pin!(self.pause(self.intervals.store()));
            if let Either::Left((false, _)) = select(pause, wakeup).await {
                return;
            }
        }
    }

    async fn send_store_heartbeat(&self, stats: pdpb::StoreStats) {
        let mut result = self.pd.store_heartbeat(stats.clone()).await;
        if let (Err(pd_client::Error::StoreNotFound(_)), Some(store)) = (&result, &self.registered)
            && self.pd.put_store(store.clone()).await.is_ok()
        {
            tracing::warn!("PD did not know this store, registered again");
            self.resend_regions.notify_one();
            result = self.pd.store_heartbeat(stats).await;
        }
        match result {
            Ok(response) => {
                let meta = self.regions.meta();
                meta.set_cluster_version(response.get_cluster_version());
                if let Some(preferences) = LeaderPreferences::of(&response) {
                    meta.set_leader_preferences(preferences.into_ranges());
                }
                if meta.needs_stores() && self.registered.is_some() {
                    // Without the list, the features stay off until the next heartbeat.
                    meta.set_stores(&self.pd.get_all_stores(true).await.unwrap_or_default());
                }
            }
            Err(error @ pd_client::Error::StoreTombstone(_)) if self.registered.is_some() => {
                removal::stop_serving(&self.regions).await;
                tracing::warn!(%error, "store was removed from the cluster and does not serve");
            }
            Err(error) => tracing::warn!(%error, "failed to send store heartbeat"),
        }
    }

    /// Completes when the stores that give no support differ from `reported`, and updates it.
    async fn until_liveness_changes(&self, reported: &mut BTreeSet<u64>) {
        let Some(liveness) = self.regions.liveness() else {
            return pending().await;
        };
        let mut earlier = liveness.unreachable_stores();
        loop {
            self.runtime.timer.sleep(LIVENESS_CHECK_INTERVAL).await;
            let missing = liveness.unreachable_stores();
            let confirmed = &missing & &earlier;
            if confirmed != *reported {
                *reported = confirmed;
                return;
            }
            earlier = missing;
        }
    }

    fn store_stats(&self, started: u64, last: u64, now: u64) -> pdpb::StoreStats {
        let mut stats = pdpb::StoreStats::default();
        stats.set_store_id(self.store_id);
        let regions = self.regions.region_count();
        stats.set_region_count(u32::try_from(regions).unwrap_or(u32::MAX));
        stats.set_start_time(u32::try_from(started).unwrap_or(u32::MAX));
        stats.mut_interval().set_start_timestamp(last);
        stats.mut_interval().set_end_timestamp(now);
        self.regions.meta().fill_store_stats(&mut stats);
        self.regions.report_traffic(&mut stats);
        self.warnings().attach(&mut stats);
        fill_space(
            &self.regions,
            self.data_dir.as_deref(),
            self.capacity,
            &mut stats,
        );
        metrics::write_stall(self.regions.kv_engine().stats().stall_micros);
        for (kind, count) in [
            ("region", regions),
            ("leader", self.regions.led_regions().len()),
        ] {
            metrics::HEARTBEAT_TICK
                .with_label_values(&[kind])
                .set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        stats
    }

    fn warnings(&self) -> StoreWarnings {
        let lost_writes = raftstore::old_copy::regions_with_lost_writes(self.regions.kv_engine());
        let stalls = self.regions.meta().stall_report();

        let mut feeds = self
            .feed_reports
            .get()
            .map(|report| report())
            .unwrap_or_default();
        feeds.truncate(REPORTED_FEEDS_MAX);

        let memory_quotas = self.usage.as_ref().map(UsageMeter::memory_quotas);

        StoreWarnings {
            feeds,
            memory_quotas: memory_quotas.unwrap_or_default(),
            is_gc_paused: self.is_gc_paused.load(Ordering::Relaxed),
            is_insecure: self.is_insecure,
            encryption: self.encryption.as_deref().map(DataEncryption::status),
            usage: self.usage.as_ref().and_then(UsageMeter::measure),
            floors: self.cluster_file.as_deref().map(pd_group::Host::floors),
            certificate_expires_at: self.security.certificate_expires_at(),
            // If the engine cannot be read, the heartbeat still reports these regions as damaged.
            regions_with_lost_writes: lost_writes.unwrap_or_default(),
            keeps_lost_pd_writes: self
                .cluster_file
                .as_deref()
                .is_some_and(ClusterFile::keeps_lost_pd_writes),
            stuck_replicas: stalls.stuck_replicas,
            prepared_merges: stalls.prepared_merges,
            link_fallbacks: raft_transport::fallbacks(),
        }
    }

    async fn regions(self: Arc<Self>) {
        let mut last = self.runtime.clock.unix_millis() / 1000;
        let mut sends_all = false;
        for round in 0.. {
            let now = self.runtime.clock.unix_millis() / 1000;
            let due = match sends_all {
                true => self.regions.led_regions(),
                false => self.regions.regions_to_report(round),
            };
            for page in due.chunks(REGIONS_PAGE) {
                self.send_region_heartbeats(page, last, now).await;
                // The region event may have been handled before the heartbeat was queued.
                let lost = page
                    .iter()
                    .filter(|id| self.regions.leading(**id).is_none());
                lost.for_each(|region_id| self.pd.forget_region(*region_id));
            }
            last = now;
            let pause = pin!(self.pause(self.intervals.region()));
            sends_all = match select(pause, pin!(self.resend_regions.notified())).await {
                Either::Left((false, _)) => return,
                Either::Left((true, _)) => false,
                Either::Right(_) => true,
            };
        }
    }

    async fn send_region_heartbeats(&self, region_ids: &[u64], start: u64, end: u64) {
        for mut report in self
            .regions
            .region_heartbeats(Some(region_ids.to_vec()))
            .await
        {
            // A report with traffic has the interval in which that was counted.
            if !report.has_interval() {
                report.mut_interval().set_start_timestamp(start);
                report.mut_interval().set_end_timestamp(end);
            }
            if let Err(error) = self.pd.region_heartbeat(report) {
                tracing::warn!(%error, "failed to send region heartbeat");
            }
        }
    }

    /// Returns a function that queries the TSO and derives the `max_ts` limit from the result.
    fn limit_source(&self) -> LimitSource {
        let pd = self.pd.clone();
        let timer = self.runtime.timer.clone();
        let view = self.tso_view.clone();
        let drift = self.max_ts_drift;

        Arc::new(move || {
            let request = pd.get_tso(1);
            let timer = timer.clone();
            let view = view.clone();

            Box::pin(async move {
                match timer.timeout(MAX_TS_TIMEOUT, request).await {
                    Ok(Ok(ts)) => {
                        view.observe(ts);
                        Some(later(ts, drift))
                    }
                    // The `timestamps` loop logs the failure, once for all callers.
                    Ok(Err(_)) | Err(_) => None,
                }
            })
        })
    }

    /// Keeps the `max_ts` limit `max_ts_drift` ahead of the TSO. While the TSO is unavailable, the
    /// limit advances with the local clock: PD may have restarted and be issuing newer timestamps
    /// before this node reconnects.
    async fn timestamps(self: Arc<Self>) {
        let mut known: Option<(TimeStamp, Instant)> = None;
        let mut skew = ClockSkew::default();
        loop {
            let now = self.runtime.clock.now();
            match self.pd.get_tso(1).await {
                Ok(ts) => {
                    self.tso_view.observe(ts);
                    known = Some((ts, now));
                    skew.check(ts, self.runtime.clock.unix_millis());
                }
                Err(error) => tracing::warn!(%error, "failed to get a timestamp from PD"),
            }
            if let Some((ts, at)) = known {
                let ahead = now.saturating_duration_since(at) + self.max_ts_drift;
                self.concurrency.set_max_ts_limit(later(ts, ahead));
            }
            if !self.pause(MAX_TS_SYNC_INTERVAL).await {
                return;
            }
        }
    }
}

/// Sets the capacity and the used and available space. A `capacity` of 0 is the whole disk.
pub(crate) fn fill_space(
    regions: &RaftEngine<impl KvEngine>,
    data_dir: Option<&Path>,
    capacity: u64,
    stats: &mut pdpb::StoreStats,
) {
    let engine = regions.kv_engine();
    let used = engine.disk_usage().unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read the disk usage of the engine");
        0
    });
    stats.set_used_size(used);
    match data_dir.map(sys::disk_space) {
        None => {}
        Some(Ok(space)) => {
            let capacity = match capacity {
                0 => space.capacity,
                set => set.min(space.capacity),
            };
            stats.set_capacity(capacity);
            stats.set_available(capacity.saturating_sub(used).min(space.available));
        }
        Some(Err(error)) => {
            tracing::warn!(%error, "failed to read the free space of the data directory")
        }
    }
    metrics::store_size("capacity", stats.get_capacity());
    metrics::store_size("available", stats.get_available());
    metrics::store_size("used", used);
    // The remaining space is the reserve and not available for data. PD then moves leaders to
    // other stores.
    if regions.disk_status() != DiskStatus::Normal {
        stats.set_available(0);
    }
}

/// Returns a score from 1 to 100 for the Raft log writes since `last`, their sum and count.
fn slow_score(last: &mut (f64, u64)) -> u64 {
    let now = (
        metrics::APPEND_SECONDS.get_sample_sum(),
        metrics::APPEND_SECONDS.get_sample_count(),
    );
    let (sum, count) = std::mem::replace(last, now);
    let mean = Duration::try_from_secs_f64((now.0 - sum) / (now.1 - count).max(1) as f64);
    let score = mean.unwrap_or_default().as_millis() * 100 / SLOW_WRITE.as_millis();
    u64::try_from(score).unwrap_or(u64::MAX).clamp(1, 100)
}

/// Returns the timestamp that is `ahead` later than `ts`.
pub(crate) fn later(ts: TimeStamp, ahead: Duration) -> TimeStamp {
    let millis = u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX);
    TimeStamp::compose(ts.physical().saturating_add(millis), ts.logical())
}

/// Returns the initial `max_ts` limit, used until the first refresh.
pub fn first_max_ts_limit(ts: TimeStamp, drift: Duration) -> TimeStamp {
    later(ts, MAX_TS_SYNC_INTERVAL + drift)
}

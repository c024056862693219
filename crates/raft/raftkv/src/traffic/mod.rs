//! The traffic of a store's regions, for heartbeats and for load-based split.
//!
//! Only regions with recent traffic have a tally. Each of the three consumers takes its own sum
//! from it. Writes count on the leader, when they are proposed.

mod load_split;
mod meter;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use engine_traits::KvEngine;
use futures::future::join_all;
use kv::Engine as _;
use kvproto::pdpb::{PeerStat, RegionHeartbeatRequest, StoreStats};
use parking_lot::{Mutex, MutexGuard};
use runtime::{Clock, Instant};

pub use self::load_split::LoadThresholds;
use self::load_split::{Overload, dominant_rate};
pub(crate) use self::meter::Meter;
use self::meter::{Flow, Listed};
use crate::engine::RaftEngine;
use crate::metrics;
use crate::regions::Regions;

/// A store heartbeat names at most this many regions.
const REPORTED_MAX: usize = 1000;
/// When regions are ranked, this many bytes weigh as much as a request.
const REQUEST_BYTES: u64 = 4096;

struct Tally {
    meter: Arc<Meter>,
    for_store_heartbeat: Flow,
    for_region_heartbeat: Flow,
    /// The start of `for_region_heartbeat`, in seconds since the Unix epoch.
    since: u64,
    for_split: Flow,
    overload: Overload,
}

#[derive(Default)]
pub(crate) struct Traffic {
    listed: Listed,
    tallies: Mutex<BTreeMap<u64, Tally>>,
    last_split_check: Mutex<Option<Instant>>,
    /// See [`RaftEngine::dominant_read_rate`].
    dominant_read_rate: Mutex<Option<u64>>,
}

impl Traffic {
    pub(crate) fn new_meter(&self, region_id: u64) -> Arc<Meter> {
        Arc::new(Meter::new(region_id, self.listed.clone()))
    }
}

/// Moves the counts from the meters to the tallies, and returns those.
fn collect<'a>(regions: &'a Regions, clock: &Clock) -> MutexGuard<'a, BTreeMap<u64, Tally>> {
    let mut tallies = regions.traffic.tallies.lock();
    let listed = take(&mut *regions.traffic.listed.lock());
    for view in listed.into_iter().filter_map(|id| regions.get(id)) {
        let new = || Tally {
            meter: view.meter.clone(),
            for_store_heartbeat: Flow::default(),
            for_region_heartbeat: Flow::default(),
            since: clock.unix_millis() / 1000,
            for_split: Flow::default(),
            overload: Overload::default(),
        };
        let tally = tallies.entry(view.region().get_id()).or_insert_with(new);
        if !Arc::ptr_eq(&tally.meter, &view.meter) {
            *tally = new();
        }
        let flow = view.meter.take();
        tally.for_store_heartbeat += flow;
        if view.leads {
            tally.for_region_heartbeat += flow;
            tally.for_split += flow;
        }
    }
    tallies
}

/// Fills in the traffic of each region since its last heartbeat, and that interval.
pub(crate) fn fill_heartbeats(
    regions: &Regions,
    clock: &Clock,
    all: &mut [RegionHeartbeatRequest],
) {
    let (mut tallies, now) = (collect(regions, clock), clock.unix_millis() / 1000);
    for heartbeat in all {
        let Some(tally) = tallies.get_mut(&heartbeat.get_region().get_id()) else {
            continue;
        };
        let flow = take(&mut tally.for_region_heartbeat);
        heartbeat.set_bytes_read(flow.read.bytes);
        heartbeat.set_keys_read(flow.read.keys);
        heartbeat.set_bytes_written(flow.written.bytes);
        heartbeat.set_keys_written(flow.written.keys);
        heartbeat.set_query_stats(flow.queries());
        let interval = heartbeat.mut_interval();
        interval.set_start_timestamp(std::mem::replace(&mut tally.since, now));
        interval.set_end_timestamp(now);
    }
}

impl<E: KvEngine> RaftEngine<E> {
    /// Fills in the traffic since the last call: that of the store, and that of its busiest
    /// regions.
    pub fn report_traffic(&self, stats: &mut StoreStats) {
        let (regions, mut total) = (&self.inner.regions, Flow::default());
        let mut flows = Vec::new();
        collect(regions, &self.inner.clock).retain(|region_id, tally| {
            let flow = take(&mut tally.for_store_heartbeat);
            total += flow;
            flows.extend((flow != Flow::default()).then_some((*region_id, flow)));
            let is_pending = tally.for_region_heartbeat != Flow::default();
            let view = regions.get(*region_id).filter(|it| it.leads);
            view.is_some_and(|it| Arc::ptr_eq(&it.meter, &tally.meter))
                && (is_pending || flow != Flow::default())
        });
        stats.set_bytes_read(total.read.bytes);
        stats.set_keys_read(total.read.keys);
        stats.set_bytes_written(total.written.bytes);
        stats.set_keys_written(total.written.keys);
        stats.set_query_stats(total.queries());
        flows.sort_by_key(|(_, Flow { read, written })| {
            Reverse(read.requests + written.requests + (read.bytes + written.bytes) / REQUEST_BYTES)
        });
        for (region_id, flow) in flows.into_iter().take(REPORTED_MAX) {
            let mut peer = PeerStat::default();
            peer.set_region_id(region_id);
            peer.set_read_bytes(flow.read.bytes);
            peer.set_read_keys(flow.read.keys);
            peer.set_written_bytes(flow.written.bytes);
            peer.set_written_keys(flow.written.keys);
            peer.set_query_stats(flow.queries());
            stats.mut_peer_stats().push(peer);
        }
    }

    /// Returns the reads per second of the region that had at least four fifths of the leaders'
    /// reads between the last two calls of [`split_by_load`](Self::split_by_load), if any had.
    #[must_use]
    pub fn dominant_read_rate(&self) -> Option<u64> {
        *self.inner.regions.traffic.dominant_read_rate.lock()
    }

    /// Splits the regions whose reads have been above a threshold for 5 s, at keys that divide the
    /// reads evenly. Call it about once a second. A failed split is tried again after as long.
    pub fn split_by_load(
        &self,
        thresholds: LoadThresholds,
    ) -> impl Future<Output = ()> + Send + 'static + use<E> {
        let (regions, now) = (&self.inner.regions, self.inner.clock.now());
        let last = regions.traffic.last_split_check.lock().replace(now);
        let mut due = Vec::new();
        let mut reads_per_region = Vec::new();

        for (region_id, tally) in collect(regions, &self.inner.clock).iter_mut() {
            let read = take(&mut tally.for_split).read;
            reads_per_region.push(read.requests);

            let Some(last) = last else {
                continue;
            };
            let keys = tally
                .overload
                .check(&tally.meter, (read, now - last), thresholds);
            let view = (!keys.is_empty())
                .then(|| regions.get(*region_id))
                .flatten();
            due.extend(view.map(|view| (view.context(), keys)));
        }

        if let Some(last) = last {
            let rate = dominant_rate(&reads_per_region, now - last);
            *regions.traffic.dominant_read_rate.lock() = rate;
        }

        let splits = due.into_iter().map(|(ctx, keys)| {
            let region_id = ctx.get_region_id();
            tracing::info!(
                region_id,
                parts = keys.len() + 1,
                "splitting region by load"
            );
            let split = self.split_region(ctx, keys);
            async move {
                let event = match split.await {
                    Ok(_) => "split_success",
                    Err(_) => "split_failed",
                };
                metrics::LOAD_SPLITS.with_label_values(&[event]).inc();
            }
        });
        let splits = join_all(splits.collect::<Vec<_>>());
        async move { drop(splits.await) }
    }
}

//! The recent traffic of stores and regions, from store heartbeats. It is kept in memory only.
//!
//! A region is hot while its leader reports enough load. Only the leader's report counts, and the
//! first one of a new leader cannot lower the load: it covers a part of the interval. So a region
//! keeps its load while it moves.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvproto::pdpb::{PeerStat, QueryStats, StoreStats};
use pd_core::regions::{RegionInfo, RegionTree};
use placement::RegionLoad;

/// This many bytes weigh as much as a request.
const REQUEST_BYTES: f64 = 4096.0;
/// The load from which a region is hot.
const HOT_LOAD: f64 = 20.0;
/// Rates are forgotten after this long without a report.
const EXPIRY: Duration = Duration::from_secs(60);
/// A heartbeat that follows another this closely says little about rates.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The history has this many samples at this spacing, each of this many of the hottest regions.
const SAMPLES_MAX: usize = 90;
const SAMPLE_SPACING_MS: u64 = 10_000;
const SAMPLE_REGIONS: usize = 128;

/// Reads or writes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Rate {
    pub(crate) requests: f64,
    pub(crate) keys: f64,
    pub(crate) bytes: f64,
}

impl Rate {
    pub(crate) fn load(&self) -> f64 {
        self.requests + self.bytes / REQUEST_BYTES
    }

    pub(crate) fn is_hot(&self) -> bool {
        self.load() >= HOT_LOAD
    }

    pub(crate) fn combine(self, other: Rate, with: impl Fn(f64, f64) -> f64) -> Rate {
        Rate {
            requests: with(self.requests, other.requests),
            keys: with(self.keys, other.keys),
            bytes: with(self.bytes, other.bytes),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Rates {
    pub(crate) read: Rate,
    pub(crate) write: Rate,
}

impl Rates {
    /// `counts` has the keys and the bytes that were read, and those that were written.
    fn new(queries: &QueryStats, counts: [[u64; 2]; 2], interval: Duration) -> Rates {
        let it = queries;
        let reads = [it.Get, it.Scan, it.Coprocessor];
        let raw_writes = [it.Put, it.Delete, it.DeleteRange];
        let txn_writes = [
            it.Prewrite,
            it.Commit,
            it.Rollback,
            it.AcquirePessimisticLock,
        ];
        let rate = |requests: &[u64], [keys, bytes]: [u64; 2]| Rate {
            requests: requests.iter().map(|it| *it as f64).sum::<f64>() / interval.as_secs_f64(),
            keys: keys as f64 / interval.as_secs_f64(),
            bytes: bytes as f64 / interval.as_secs_f64(),
        };
        Rates {
            read: rate(&reads, counts[0]),
            write: rate(&[&raw_writes[..], &txn_writes].concat(), counts[1]),
        }
    }

    fn of_peer(peer: &PeerStat, interval: Duration) -> Rates {
        let read = [peer.get_read_keys(), peer.get_read_bytes()];
        let written = [peer.get_written_keys(), peer.get_written_bytes()];
        Rates::new(peer.get_query_stats(), [read, written], interval)
    }

    fn combine(self, other: Rates, with: impl Fn(f64, f64) -> f64) -> Rates {
        Rates {
            read: self.read.combine(other.read, &with),
            write: self.write.combine(other.write, &with),
        }
    }

    fn load(&self) -> f64 {
        self.read.load() + self.write.load()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct HotRegion {
    pub(crate) rates: Rates,
    /// The number of reports in a row in which it was hot.
    pub(crate) degree: u64,
    /// The store that reported last.
    pub(crate) store_id: u64,
    pub(crate) unix_ms: u64,
    version: u64,
}

#[derive(Default)]
pub(crate) struct StoreTraffic {
    /// When its last heartbeat arrived, on the scheduler's clock.
    at: Duration,
    pub(crate) unix_ms: u64,
    pub(crate) total: Rates,
    /// The hot reads of regions that it does not lead.
    pub(crate) replica_reads: Vec<(u64, Rate)>,
}

/// A hot region in the history.
pub(crate) struct HotRange {
    pub(crate) region_id: u64,
    pub(crate) peer_id: u64,
    pub(crate) range: [Vec<u8>; 2],
    pub(crate) hot: HotRegion,
}

#[derive(Default)]
pub(crate) struct Traffic {
    pub(crate) stores: BTreeMap<u64, StoreTraffic>,
    pub(crate) regions: BTreeMap<u64, HotRegion>,
    /// Samples with their Unix time in milliseconds, oldest first.
    pub(crate) history: VecDeque<(u64, Vec<HotRange>)>,
    /// Counts the reports after which some region was hot.
    pub(super) changes: u64,
}

fn version(info: &RegionInfo) -> u64 {
    info.region.get_region_epoch().get_version()
}

impl Traffic {
    pub(super) fn record(&mut self, stats: &StoreStats, tree: &RegionTree, now: (Duration, u64)) {
        let (store_id, (at, unix_ms)) = (stats.get_store_id(), now);
        let is_recent = |then: u64| Duration::from_millis(unix_ms.abs_diff(then)) < EXPIRY;
        let before = self.stores.get(&store_id).map(|it| it.at);
        self.stores
            .retain(|id, it| *id == store_id || is_recent(it.unix_ms));
        let store = self.stores.entry(store_id).or_default();
        (store.at, store.unix_ms) = now;
        let interval = before.map(|before| at.saturating_sub(before));
        let Some(interval) = interval.filter(|it| *it >= INTERVAL_MIN) else {
            return;
        };
        let read = [stats.get_keys_read(), stats.get_bytes_read()];
        let written = [stats.get_keys_written(), stats.get_bytes_written()];
        store.total = Rates::new(stats.get_query_stats(), [read, written], interval);
        let leads = |info: &RegionInfo| {
            info.known_leader()
                .is_some_and(|it| it.store_id == store_id)
        };
        let mut reported = BTreeMap::new();
        store.replica_reads.clear();
        for peer in stats.get_peer_stats() {
            let (region_id, rates) = (peer.get_region_id(), Rates::of_peer(peer, interval));
            match tree.get(region_id) {
                Some(info) if leads(info) => reported.extend([(region_id, (version(info), rates))]),
                Some(_) if rates.read.is_hot() => store.replica_reads.push((region_id, rates.read)),
                _ => {}
            }
        }
        self.regions.retain(|region_id, hot| {
            let Some(info) = tree.get(*region_id).filter(|it| version(it) == hot.version) else {
                return false;
            };
            if !leads(info) {
                return is_recent(hot.unix_ms);
            }
            let (_, rates) = reported.remove(region_id).unwrap_or_default();
            let is_new_leader = std::mem::replace(&mut hot.store_id, store_id) != store_id;
            hot.rates = match hot.degree {
                _ if is_new_leader => hot.rates.combine(rates, f64::max),
                // The first report may have covered a part of its interval too.
                1 => rates,
                _ => hot.rates.combine(rates, f64::midpoint),
            };
            (hot.degree, hot.unix_ms) = (hot.degree + 1, unix_ms);
            is_new_leader || rates.load() >= HOT_LOAD
        });
        let new = reported
            .into_iter()
            .filter(|(_, (_, it))| it.load() >= HOT_LOAD);
        self.regions
            .extend(new.map(|(region_id, (version, rates))| {
                let hot = HotRegion {
                    rates,
                    degree: 1,
                    store_id,
                    unix_ms,
                    version,
                };
                (region_id, hot)
            }));
        self.changes += u64::from(!self.regions.is_empty());
        self.sample(tree, unix_ms);
    }

    fn sample(&mut self, tree: &RegionTree, unix_ms: u64) {
        let last = self.history.back().map(|(at, _)| *at);
        // Heartbeats at the same spacing arrive a little early as often as late.
        if last.is_some_and(|at| unix_ms.abs_diff(at) < SAMPLE_SPACING_MS * 19 / 20) {
            return;
        }
        let mut hottest: Vec<_> = self.regions.iter().collect();
        hottest.sort_by(|(_, one), (_, other)| other.rates.load().total_cmp(&one.rates.load()));
        let ranges = hottest
            .into_iter()
            .take(SAMPLE_REGIONS)
            .filter_map(|(region_id, hot)| {
                let region = &tree.get(*region_id)?.region;
                let peer = region
                    .get_peers()
                    .iter()
                    .find(|it| it.store_id == hot.store_id);
                Some(HotRange {
                    region_id: *region_id,
                    peer_id: peer?.get_id(),
                    range: [
                        region.get_start_key().to_vec(),
                        region.get_end_key().to_vec(),
                    ],
                    hot: *hot,
                })
            });
        if self.history.len() == SAMPLES_MAX {
            self.history.pop_front();
        }
        self.history.push_back((unix_ms, ranges.collect()));
    }

    /// Returns the loads of the regions that were hot in at least `degree` reports.
    pub(super) fn loads(&self, degree: u64) -> BTreeMap<u64, RegionLoad> {
        let sustained = self.regions.iter().filter(|(_, hot)| hot.degree >= degree);
        let loads = sustained.map(|(region_id, hot)| {
            let (read, write) = (hot.rates.read.load(), hot.rates.write.load());
            (*region_id, RegionLoad { read, write })
        });
        loads.collect()
    }
}

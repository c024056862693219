//! The recent traffic of stores and regions, from store heartbeats. It is kept in memory only.
//!
//! A region is hot while its leader reports enough load. Only the leader's report counts, and the
//! first one of a new leader cannot lower the load: it covers a part of the interval. So a region
//! keeps its load while it moves.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvproto_messages::pdpb::{PeerStat, QueryStats, StoreStats};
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
pub struct Rate {
    /// Requests per second.
    pub requests: f64,
    /// Keys per second.
    pub keys: f64,
    /// Bytes per second.
    pub bytes: f64,
}

impl Rate {
    fn new(requests: &[u64], keys: u64, bytes: u64, interval: Duration) -> Rate {
        let seconds = interval.as_secs_f64();
        let requests: f64 = requests.iter().map(|count| *count as f64).sum();
        Rate {
            requests: requests / seconds,
            keys: keys as f64 / seconds,
            bytes: bytes as f64 / seconds,
        }
    }

    /// Returns the requests and the bytes as one number, in requests per second.
    pub fn load(&self) -> f64 {
        self.requests + self.bytes / REQUEST_BYTES
    }

    /// Returns whether this rate alone makes a region hot.
    pub fn is_hot(&self) -> bool {
        self.load() >= HOT_LOAD
    }

    /// Applies `with` to each pair of fields.
    pub fn combine(self, other: Rate, with: impl Fn(f64, f64) -> f64) -> Rate {
        Rate {
            requests: with(self.requests, other.requests),
            keys: with(self.keys, other.keys),
            bytes: with(self.bytes, other.bytes),
        }
    }
}

/// The traffic of a store or of a region.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates {
    /// The reads.
    pub read: Rate,
    /// The writes.
    pub write: Rate,
}

fn read_requests(queries: &QueryStats) -> [u64; 3] {
    [queries.Get, queries.Scan, queries.Coprocessor]
}

fn write_requests(queries: &QueryStats) -> [u64; 7] {
    [
        queries.Put,
        queries.Delete,
        queries.DeleteRange,
        queries.Prewrite,
        queries.Commit,
        queries.Rollback,
        queries.AcquirePessimisticLock,
    ]
}

impl Rates {
    fn of_store(stats: &StoreStats, interval: Duration) -> Rates {
        let reads = read_requests(stats.get_query_stats());
        let writes = write_requests(stats.get_query_stats());
        Rates {
            read: Rate::new(&reads, stats.keys_read, stats.bytes_read, interval),
            write: Rate::new(&writes, stats.keys_written, stats.bytes_written, interval),
        }
    }

    fn of_peer(peer: &PeerStat, interval: Duration) -> Rates {
        let reads = read_requests(peer.get_query_stats());
        let writes = write_requests(peer.get_query_stats());
        Rates {
            read: Rate::new(&reads, peer.read_keys, peer.read_bytes, interval),
            write: Rate::new(&writes, peer.written_keys, peer.written_bytes, interval),
        }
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

/// The recent traffic of a hot region.
#[derive(Clone, Copy, Debug)]
pub struct HotRegion {
    /// The traffic, averaged over the recent reports.
    pub rates: Rates,
    /// The number of reports in a row in which it was hot.
    pub degree: u64,
    /// The store that reported last.
    pub store_id: u64,
    /// When that store reported.
    pub unix_ms: u64,
    /// The epoch version of the region. The rates do not apply after a split or a merge.
    version: u64,
}

impl HotRegion {
    /// Adds a report of the region's leader. Returns whether the region stays hot.
    fn update(&mut self, rates: Rates, store_id: u64, unix_ms: u64) -> bool {
        let is_new_leader = self.store_id != store_id;
        self.rates = if is_new_leader {
            self.rates.combine(rates, f64::max)
        } else if self.degree == 1 {
            // The first report may have covered a part of its interval too.
            rates
        } else {
            self.rates.combine(rates, f64::midpoint)
        };

        self.degree += 1;
        self.store_id = store_id;
        self.unix_ms = unix_ms;
        is_new_leader || rates.load() >= HOT_LOAD
    }
}

/// The recent traffic of a store.
#[derive(Default)]
pub struct StoreTraffic {
    /// When its last heartbeat arrived, on the scheduler's clock.
    at: Duration,
    /// When its last heartbeat arrived.
    pub unix_ms: u64,
    /// The traffic of all its regions.
    pub total: Rates,
    /// The hot reads of regions that it does not lead.
    pub replica_reads: Vec<(u64, Rate)>,
}

/// A hot region in the history.
pub struct HotRange {
    /// The region.
    pub region_id: u64,
    /// Its leader at that time.
    pub peer_id: u64,
    /// Its start key and end key at that time.
    pub range: [Vec<u8>; 2],
    /// Its traffic at that time.
    pub hot: HotRegion,
}

/// The recent traffic of the cluster.
#[derive(Default)]
pub struct Traffic {
    /// The stores that have reported recently, by id.
    pub stores: BTreeMap<u64, StoreTraffic>,
    /// The hot regions, by id.
    pub regions: BTreeMap<u64, HotRegion>,
    /// Samples with their Unix time in milliseconds, oldest first.
    pub history: VecDeque<(u64, Vec<HotRange>)>,
    /// Counts the reports after which some region was hot.
    pub(super) changes: u64,
}

fn version(info: &RegionInfo) -> u64 {
    info.region.get_region_epoch().get_version()
}

fn is_led_by(info: &RegionInfo, store_id: u64) -> bool {
    info.known_leader()
        .is_some_and(|leader| leader.store_id == store_id)
}

fn is_recent(report_unix_ms: u64, now_unix_ms: u64) -> bool {
    Duration::from_millis(now_unix_ms.abs_diff(report_unix_ms)) < EXPIRY
}

impl Traffic {
    /// Records a store heartbeat. `now` is the time on the scheduler's clock.
    pub(super) fn record(
        &mut self,
        stats: &StoreStats,
        tree: &RegionTree,
        now: Duration,
        unix_ms: u64,
    ) {
        let store_id = stats.get_store_id();
        let previous_at = self.stores.get(&store_id).map(|store| store.at);
        self.stores
            .retain(|id, store| *id == store_id || is_recent(store.unix_ms, unix_ms));

        let store = self.stores.entry(store_id).or_default();
        store.at = now;
        store.unix_ms = unix_ms;

        // A heartbeat has the counts since the previous one.
        let interval = previous_at.map(|previous_at| now.saturating_sub(previous_at));
        let Some(interval) = interval.filter(|interval| *interval >= INTERVAL_MIN) else {
            return;
        };
        store.total = Rates::of_store(stats, interval);

        let mut led_regions = BTreeMap::new();
        store.replica_reads.clear();
        for peer in stats.get_peer_stats() {
            let region_id = peer.get_region_id();
            let Some(info) = tree.get(region_id) else {
                continue;
            };

            let rates = Rates::of_peer(peer, interval);
            if is_led_by(info, store_id) {
                led_regions.insert(region_id, (version(info), rates));
            } else if rates.read.is_hot() {
                store.replica_reads.push((region_id, rates.read));
            }
        }

        self.update_hot_regions(led_regions, tree, store_id, unix_ms);
        if !self.regions.is_empty() {
            self.changes += 1;
        }
        self.sample(tree, unix_ms);
    }

    /// `reported` has the epoch version and the rates of regions that the store leads.
    fn update_hot_regions(
        &mut self,
        mut reported: BTreeMap<u64, (u64, Rates)>,
        tree: &RegionTree,
        store_id: u64,
        unix_ms: u64,
    ) {
        self.regions.retain(|region_id, hot| {
            let Some(info) = tree
                .get(*region_id)
                .filter(|info| version(info) == hot.version)
            else {
                return false;
            };
            if !is_led_by(info, store_id) {
                return is_recent(hot.unix_ms, unix_ms);
            }

            // A region that its leader does not report has no traffic.
            let (_, rates) = reported.remove(region_id).unwrap_or_default();
            hot.update(rates, store_id, unix_ms)
        });

        for (region_id, (version, rates)) in reported {
            if rates.load() >= HOT_LOAD {
                let hot = HotRegion {
                    rates,
                    degree: 1,
                    store_id,
                    unix_ms,
                    version,
                };
                self.regions.insert(region_id, hot);
            }
        }
    }

    fn sample(&mut self, tree: &RegionTree, unix_ms: u64) {
        // Heartbeats at the same spacing arrive a little early as often as late.
        let last = self.history.back().map(|(at, _)| *at);
        if last.is_some_and(|at| unix_ms.abs_diff(at) < SAMPLE_SPACING_MS * 19 / 20) {
            return;
        }

        let mut hottest: Vec<_> = self.regions.iter().collect();
        hottest.sort_by(|(_, one), (_, other)| other.rates.load().total_cmp(&one.rates.load()));
        hottest.truncate(SAMPLE_REGIONS);

        let ranges = hottest.into_iter().filter_map(|(region_id, hot)| {
            let region = &tree.get(*region_id)?.region;
            let leader = region
                .get_peers()
                .iter()
                .find(|peer| peer.store_id == hot.store_id)?;
            Some(HotRange {
                region_id: *region_id,
                peer_id: leader.get_id(),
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

    /// Returns the loads of the regions that were hot in at least `degree_min` reports.
    pub(super) fn loads(&self, degree_min: u64) -> BTreeMap<u64, RegionLoad> {
        let sustained = self
            .regions
            .iter()
            .filter(|(_, hot)| hot.degree >= degree_min);
        let loads = sustained.map(|(region_id, hot)| {
            let load = RegionLoad {
                read: hot.rates.read.load(),
                write: hot.rates.write.load(),
            };
            (*region_id, load)
        });
        loads.collect()
    }
}

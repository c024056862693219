//! `tikv-ctl hot`: the regions with the most reads and writes, and the traffic of each store.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::commands::cluster::placement::rounded;
use crate::connect::pd_api::PdApi;
use crate::text::boundaries::Boundaries;

#[derive(Default, Deserialize)]
#[serde(default)]
struct HotSpots {
    as_peer: BTreeMap<u64, StoreSpots>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoreSpots {
    store_query: f64,
    store_bytes: f64,
    statistics: Option<Vec<PeerSpot>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PeerSpot {
    region_id: u64,
    is_leader: bool,
    flow_query: f64,
    flow_bytes: f64,
}

/// The rates are per second.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct HotRegion {
    kind: &'static str,
    region: u64,
    store: u64,
    requests: u64,
    bytes: u64,
    start: String,
    end: String,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "kebab-case")]
struct StoreRates {
    reads: u64,
    read_bytes: u64,
    writes: u64,
    written_bytes: u64,
}

#[derive(Default, Serialize)]
pub(crate) struct HotReport {
    stores: BTreeMap<u64, StoreRates>,
    regions: Vec<HotRegion>,
}

impl HotReport {
    /// Fetches the `limit` regions with the most requests.
    pub(crate) fn fetch(pd_api: &PdApi, names: &Boundaries, limit: usize) -> anyhow::Result<Self> {
        let mut report = HotReport::default();
        for kind in ["read", "write"] {
            let spots: HotSpots = pd_api.read(&format!("/pd/api/v1/hotspot/regions/{kind}"))?;
            for (store, spots) in spots.as_peer {
                let rates = report.stores.entry(store).or_default();
                let total = (spots.store_query as u64, spots.store_bytes as u64);
                match kind {
                    "read" => (rates.reads, rates.read_bytes) = total,
                    _ => (rates.writes, rates.written_bytes) = total,
                }
                // Followers have the same writes as their leader.
                let peers = spots.statistics.into_iter().flatten();
                let peers = peers.filter(|it| it.is_leader || kind == "read");
                report.regions.extend(peers.map(|it| HotRegion {
                    kind,
                    region: it.region_id,
                    store,
                    requests: it.flow_query as u64,
                    bytes: it.flow_bytes as u64,
                    start: String::new(),
                    end: String::new(),
                }));
            }
        }
        report
            .regions
            .sort_by_key(|it| std::cmp::Reverse((it.requests, it.bytes)));
        report.regions.truncate(limit);
        for hot in &mut report.regions {
            let region = pd_api.region(hot.region)?.unwrap_or_default();
            (hot.start, hot.end) = (names.show(&region.start_key), names.show(&region.end_key));
        }
        Ok(report)
    }
}

impl fmt::Display for HotReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (store, it) in &self.stores {
            let (read, written) = (rounded(it.read_bytes), rounded(it.written_bytes));
            let StoreRates { reads, writes, .. } = it;
            writeln!(
                f,
                "store {store}  {reads} reads/s ({read}/s)  {writes} writes/s ({written}/s)"
            )?;
        }
        if self.regions.is_empty() {
            return write!(f, "no hot region in the last store heartbeats");
        }
        write!(f, "\nKIND   REGION  STORE  REQUESTS/S    BYTES/S  RANGE")?;
        for it in &self.regions {
            let HotRegion {
                kind,
                region,
                store,
                requests,
                start,
                end,
                ..
            } = it;
            let bytes = rounded(it.bytes);
            write!(
                f,
                "\n{kind:<5}  {region:>6}  {store:>5}  {requests:>10}  {bytes:>9}"
            )?;
            write!(f, "  \"{start}\" to \"{end}\"")?;
        }
        Ok(())
    }
}

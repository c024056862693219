//! Samples of the cluster's load: requests from the counters in the stores' probes, and CPU and
//! memory from their heartbeats. No IO.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_control::Traffic;
use runtime::Instant;
use serde::{Deserialize, Serialize};

use crate::survey::Survey;

/// Checks that follow each other more closely share a sample, unless a store has come or gone.
const SPACING: Duration = Duration::from_secs(5);

/// The state at a check, and the client requests since the sample before.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Sample {
    pub(super) unix_ms: u64,
    pub(super) stores_up: u64,
    pub(super) leaderless_regions: u64,
    /// `None` in the first sample of a PD leader, which has no earlier counters.
    pub(super) reads_per_second: Option<f64>,
    pub(super) writes_per_second: Option<f64>,
    /// Seconds; `None` without requests.
    pub(super) p50: Option<f64>,
    pub(super) p99: Option<f64>,
    /// By store id, for the stores that are up.
    pub(super) cpu_millicores: BTreeMap<u64, u64>,
    pub(super) memory_mib: BTreeMap<u64, u64>,
}

impl Sample {
    /// Combines consecutive samples, of which there is at least one. Rates and medians are
    /// averaged. The rest keep their worst value, so that a short incident stays visible.
    pub(super) fn merge(samples: &[&Sample]) -> Sample {
        let mean = |field: fn(&Sample) -> Option<f64>| {
            let values = Vec::from_iter(samples.iter().filter_map(|sample| field(sample)));
            (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
        };

        let mut merged = Sample {
            stores_up: u64::MAX,
            reads_per_second: mean(|sample| sample.reads_per_second),
            writes_per_second: mean(|sample| sample.writes_per_second),
            p50: mean(|sample| sample.p50),
            p99: samples
                .iter()
                .filter_map(|sample| sample.p99)
                .reduce(f64::max),
            ..Sample::default()
        };

        for sample in samples {
            merged.unix_ms = sample.unix_ms;
            merged.stores_up = merged.stores_up.min(sample.stores_up);
            merged.leaderless_regions = merged.leaderless_regions.max(sample.leaderless_regions);
            keep_peaks(&mut merged.cpu_millicores, &sample.cpu_millicores);
            keep_peaks(&mut merged.memory_mib, &sample.memory_mib);
        }
        merged
    }
}

fn keep_peaks(peaks: &mut BTreeMap<u64, u64>, values: &BTreeMap<u64, u64>) {
    for (store_id, value) in values {
        let peak = peaks.entry(*store_id).or_default();
        *peak = (*peak).max(*value);
    }
}

/// What the last sample has found.
struct Baseline {
    at: Instant,
    stores_up: u64,
    /// By store id.
    counters: BTreeMap<u64, Traffic>,
}

#[derive(Default)]
pub(super) struct Sampler {
    baseline: Option<Baseline>,
}

impl Sampler {
    /// Returns the sample of a check that began at `at`, if one is due.
    pub(super) fn sample(&mut self, at: Instant, survey: &Survey) -> Option<Sample> {
        let live_stores = || survey.stores.iter().filter(|(_, store)| store.is_live());
        let stores_up = live_stores().count() as u64;

        if let Some(baseline) = &self.baseline
            && at < baseline.at + SPACING
            && (stores_up == baseline.stores_up || at == baseline.at)
        {
            return None;
        }

        let probes = survey.stores.iter();
        let counters = probes.filter_map(|(id, store)| Some((*id, store.probe()?.traffic.clone())));
        let counters = BTreeMap::from_iter(counters);

        let mut sample = self
            .baseline
            .as_ref()
            .map_or_else(Sample::default, |baseline| {
                let pairs = counters.iter();
                let pairs = pairs.filter_map(|(id, now)| Some((baseline.counters.get(id)?, now)));
                traffic_of(at - baseline.at, pairs)
            });
        sample.unix_ms = survey.unix_ms;
        sample.stores_up = stores_up;
        sample.leaderless_regions = survey.leaderless.iter().map(|group| group.count).sum();

        for (id, store) in live_stores() {
            if let Some(usage) = store.usage() {
                sample.cpu_millicores.insert(*id, usage.cpu_millicores);
                sample.memory_mib.insert(*id, usage.resident_bytes >> 20);
            }
        }

        self.baseline = Some(Baseline {
            at,
            stores_up,
            counters,
        });
        Some(sample)
    }
}

/// Returns a sample with only the requests between pairs of counters.
fn traffic_of<'a>(
    elapsed: Duration,
    counters: impl Iterator<Item = (&'a Traffic, &'a Traffic)>,
) -> Sample {
    // The counters of a store that has restarted are lower than before.
    let increase = |before: u64, now: u64| now.saturating_sub(before) as f64;

    let mut reads = 0.0;
    let mut writes = 0.0;
    let mut buckets = Vec::<(f64, f64)>::new();

    for (before, now) in counters {
        reads += increase(before.reads, now.reads);
        writes += increase(before.writes, now.writes);

        buckets.resize(buckets.len().max(now.latency.len()), (0.0, 0.0));
        for (place, (bound, count)) in now.latency.iter().enumerate() {
            let earlier = before.latency.get(place).map_or(0, |(_, count)| *count);
            buckets[place] = (*bound, buckets[place].1 + increase(earlier, *count));
        }
    }

    Sample {
        reads_per_second: Some(reads / elapsed.as_secs_f64()),
        writes_per_second: Some(writes / elapsed.as_secs_f64()),
        p50: quantile(&buckets, 0.5),
        p99: quantile(&buckets, 0.99),
        ..Sample::default()
    }
}

/// Interpolates within the cumulative bucket that holds the quantile, as Prometheus does.
fn quantile(buckets: &[(f64, f64)], fraction: f64) -> Option<f64> {
    let rank = Some(buckets.last()?.1 * fraction).filter(|rank| *rank > 0.0)?;
    let place = buckets.iter().position(|(_, count)| *count >= rank)?;

    let (low, below) = buckets[..place].last().copied().unwrap_or((0.0, 0.0));
    let (high, count) = buckets[place];

    Some(low + (high - low) * (rank - below) / (count - below))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_sums_the_increase_of_all_stores() {
        let traffic = |reads, fast, all| Traffic {
            reads,
            writes: 0,
            latency: vec![(1.0, fast), (2.0, all)],
        };
        let before = traffic(10, 10, 10);
        let after = traffic(110, 60, 110);
        let restarted = traffic(0, 0, 0);
        let counters = [(&before, &after), (&before, &after), (&after, &restarted)];
        let found = traffic_of(Duration::from_secs(4), counters.into_iter());
        assert_eq!(
            (found.reads_per_second, found.p50, found.p99),
            (Some(50.0), Some(1.0), Some(1.98))
        );
        assert_eq!(
            traffic_of(SPACING, [(&after, &after)].into_iter()).p50,
            None
        );
    }
}

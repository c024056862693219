//! The recent throughput and latency of the cluster, from the counters in the stores' probes. It is
//! kept in memory, so a new PD leader starts without any.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cluster_control::Traffic;
use runtime::Instant;
use serde::Serialize;

use super::Survey;

/// Checks that follow each other more closely share a sample.
const SPACING: Duration = Duration::from_secs(2);
/// The age at which a sample is dropped.
const KEPT_MS: u64 = 30 * 60 * 1000;

/// The client requests between two checks.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Sample {
    unix_ms: u64,
    reads_per_second: f64,
    writes_per_second: f64,
    /// Seconds; `None` without requests.
    p50: Option<f64>,
    p99: Option<f64>,
}

#[derive(Default)]
pub(super) struct History {
    /// The time of the last sample, and the counters of each store then.
    last: Option<(Instant, BTreeMap<u64, Traffic>)>,
    samples: VecDeque<Sample>,
}

impl History {
    pub(super) fn samples(&self) -> Vec<Sample> {
        self.samples.iter().cloned().collect()
    }

    pub(super) fn record(&mut self, at: Instant, survey: &Survey) {
        if self
            .last
            .as_ref()
            .is_some_and(|(then, _)| at < *then + SPACING)
        {
            return;
        }
        let probes = survey.stores.iter();
        let now = probes.filter_map(|(id, it)| Some((*id, it.probe()?.traffic.clone())));
        let now: BTreeMap<_, _> = now.collect();
        if let Some((then, before)) = &self.last {
            let pairs = now
                .iter()
                .filter_map(|(id, now)| Some((before.get(id)?, now)));
            let sample = sample(survey.unix_ms, at - *then, pairs);
            self.samples.push_back(sample);
        }
        self.last = Some((at, now));
        let is_old = |it: &mut Sample| it.unix_ms.abs_diff(survey.unix_ms) > KEPT_MS;
        while self.samples.pop_front_if(is_old).is_some() {}
    }
}

fn sample<'a>(
    unix_ms: u64,
    elapsed: Duration,
    counters: impl Iterator<Item = (&'a Traffic, &'a Traffic)>,
) -> Sample {
    let (mut reads, mut writes, mut buckets) = (0.0, 0.0, Vec::<(f64, f64)>::new());
    // The counters of a store that has restarted are lower than before.
    let increase = |before: u64, now: u64| now.saturating_sub(before) as f64;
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
        unix_ms,
        reads_per_second: reads / elapsed.as_secs_f64(),
        writes_per_second: writes / elapsed.as_secs_f64(),
        p50: quantile(&buckets, 0.5),
        p99: quantile(&buckets, 0.99),
    }
}

/// Interpolates within the cumulative bucket that holds the quantile, as Prometheus does.
fn quantile(buckets: &[(f64, f64)], fraction: f64) -> Option<f64> {
    let rank = Some(buckets.last()?.1 * fraction).filter(|rank| *rank > 0.0)?;
    let place = buckets.iter().position(|(_, count)| *count >= rank)?;
    let (low, below) = place.checked_sub(1).map_or((0.0, 0.0), |it| buckets[it]);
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
        let (before, after) = (traffic(10, 10, 10), traffic(110, 60, 110));
        let restarted = traffic(0, 0, 0);
        let counters = [(&before, &after), (&before, &after), (&after, &restarted)];
        let found = sample(0, Duration::from_secs(4), counters.into_iter());
        assert_eq!(
            (found.reads_per_second, found.p50, found.p99),
            (50.0, Some(1.0), Some(1.98))
        );
        assert_eq!(sample(0, SPACING, [(&after, &after)].into_iter()).p50, None);
    }
}

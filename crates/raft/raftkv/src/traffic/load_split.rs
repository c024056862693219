//! Load-based split: finds the keys that divide the reads of a busy region evenly.
//!
//! 1. While a region is above a threshold, some of its reads are sampled.
//! 2. After some seconds, the earlier half of the samples proposes the keys, for parts of half the
//!    threshold each. So one split is enough even if the throughput then rises.
//! 3. The later half must confirm each key: it has reads on both sides, and few across it. That
//!    rules out a single hot key, a hot spot that moves on, and long scans.

use std::time::Duration;

use txn_types::Key;

use super::meter::{Count, Meter, Span};

/// A region is split after it was above a threshold for this long.
const SUSTAINED: Duration = Duration::from_secs(5);
/// The samples to aim at between two checks.
const SAMPLES_WANTED: u64 = 64;
/// With fewer samples, the region is observed for longer.
const SAMPLES_MIN: usize = 32;
const PARTS_MAX: usize = 8;
/// At most one in this many reads may span a split key, because it becomes two requests.
const CROSSING_MAX: usize = 10;

/// A region with this share of its store's reads dominates it. The parts of a split stay below that
/// once they are spread over a few stores, so they are not split again.
const DOMINANT_SHARE: f64 = 0.8;

/// The thresholds of load-based split. A threshold of 0 is never reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadThresholds {
    /// The reads per second at which a region is split.
    pub reads: u64,
    /// The bytes read per second at which a region is split.
    pub bytes: u64,
}

impl LoadThresholds {
    /// Returns the load as a multiple of the threshold that it is nearer to.
    fn ratio(self, read: Count, elapsed: Duration) -> f64 {
        let ratio = |count: u64, threshold: u64| match threshold {
            0 => 0.0,
            _ => count as f64 / (threshold as f64 * elapsed.as_secs_f64().max(0.001)),
        };
        ratio(read.requests, self.reads).max(ratio(read.bytes, self.bytes))
    }
}

/// The time for which a region has been above a threshold, and the samples of that time.
#[derive(Default)]
pub(super) struct Overload {
    lasted: Duration,
    samples: Vec<Span>,
}

impl Overload {
    /// Takes the reads since the last check. Returns the split keys once there are some.
    pub(super) fn check(
        &mut self,
        meter: &Meter,
        (read, elapsed): (Count, Duration),
        thresholds: LoadThresholds,
    ) -> Vec<Key> {
        let ratio = thresholds.ratio(read, elapsed);
        if ratio < 1.0 {
            *self = Overload::default();
            meter.take_samples(0);
            return Vec::new();
        }
        self.lasted += elapsed;
        let one_in = (read.requests / SAMPLES_WANTED).max(1);
        self.samples.extend(meter.take_samples(one_in));
        if self.lasted < SUSTAINED || self.samples.len() < SAMPLES_MIN {
            return Vec::new();
        }
        let parts = ((2.0 * ratio).ceil() as usize).min(PARTS_MAX);
        split_keys(&std::mem::take(self).samples, parts)
    }
}

/// Returns the reads per second of the region that dominates its store, if one does.
pub(super) fn dominant_rate(reads_per_region: &[u64], elapsed: Duration) -> Option<u64> {
    let store_reads = reads_per_region.iter().sum::<u64>() as f64;
    let region_reads = *reads_per_region.iter().max()? as f64;

    let is_dominant = region_reads >= store_reads * DOMINANT_SHARE;
    (is_dominant && !elapsed.is_zero()).then(|| (region_reads / elapsed.as_secs_f64()) as u64)
}

fn split_keys(samples: &[Span], parts: usize) -> Vec<Key> {
    let (earlier, later) = samples.split_at(samples.len() / 2);
    let mut starts: Vec<&Key> = earlier.iter().map(|(first, _)| first).collect();
    starts.sort();
    let count = |holds: &dyn Fn(&Span) -> bool| later.iter().filter(|it| holds(it)).count();
    let share_min = (later.len() / (4 * parts)).max(1);
    let mut keys: Vec<Key> = Vec::new();
    for key in (1..parts).map(|part| starts[part * starts.len() / parts]) {
        let is_past_last = |first: &Key| keys.last().is_none_or(|last| first >= last);
        let left = count(&|(first, last)| is_past_last(first) && last < key);
        let right = count(&|(first, _)| first >= key);
        let crossing = count(&|(first, last)| first < key && last >= key);
        if left.min(right) >= share_min && crossing * CROSSING_MAX <= later.len() {
            keys.push(key.clone());
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use kv::ReadMeter as _;
    use test_case::test_case;

    use super::*;

    #[test_case(&[] => None; "no reads")]
    #[test_case(&[100, 1800, 100] => Some(900); "one hot region")]
    #[test_case(&[1200, 800] => None; "two uneven parts")]
    fn region_with_most_reads_dominates(reads_per_region: &[u64]) -> Option<u64> {
        dominant_rate(reads_per_region, Duration::from_secs(2))
    }

    /// Sends `rate` reads a second with the keys that `span` gives for their number. The first
    /// split keys within 20 s must be near the expected ones.
    #[test_case(1500, |n| (n % 90, n % 90), &[30, 60]; "a hot range")]
    #[test_case(999, |n| (n % 90, n % 90), &[]; "below the threshold")]
    #[test_case(1500, |_| (7, 7), &[]; "one hot key")]
    #[test_case(1500, |n| (n, n), &[]; "a hot spot that moves on")]
    #[test_case(1500, |n| (n % 90, n % 90 + 60), &[]; "long scans")]
    #[test_case(9000, |n| (n % 2 * 50, n % 2 * 50), &[50]; "two hot keys")]
    fn split_keys_divide_the_reads(rate: u64, span: fn(u64) -> (u64, u64), expected: &[u64]) {
        let (meter, mut overload) = (Meter::new(1, Default::default()), Overload::default());
        let key = |number: u64| Key::from_raw(&number.to_be_bytes());
        let thresholds = LoadThresholds {
            reads: 1000,
            bytes: 0,
        };
        let mut checks = (0..20).map(|second| {
            for (first, last) in (second * rate..(second + 1) * rate).map(span) {
                meter.record(1, 10, meter.wants_sample().then(|| (key(first), key(last))));
            }
            let interval = (meter.take().read, Duration::from_secs(1));
            overload.check(&meter, interval, thresholds)
        });
        let keys = checks.find(|keys| !keys.is_empty()).unwrap_or_default();
        let number = |key: &Key| u64::from_be_bytes(key.to_raw().unwrap().try_into().unwrap());
        let found: Vec<u64> = keys.iter().map(number).collect();
        let is_near = |(found, expected): (&u64, &u64)| found.abs_diff(*expected) < 10;
        assert!(
            found.len() == expected.len() && found.iter().zip(expected).all(is_near),
            "{found:?}"
        );
    }
}

//! Counts the operations of the load, their latencies, and the pauses between its writes.

use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::Instant;

/// Significant digits of a latency.
const PRECISION: u8 = 2;

#[derive(Clone, Debug)]
pub(crate) struct Counts {
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
    /// Operations that were due while too many others were in flight.
    pub(crate) not_sent: u64,
    pub(crate) first_error: Option<String>,
    pub(crate) longest_write_pause: Duration,
    /// In microseconds, of the operations that were sent.
    latencies: Histogram<u64>,
}

impl Default for Counts {
    fn default() -> Counts {
        Counts {
            succeeded: 0,
            failed: 0,
            not_sent: 0,
            first_error: None,
            longest_write_pause: Duration::ZERO,
            latencies: Histogram::new(PRECISION).expect("the precision is valid"),
        }
    }
}

impl Counts {
    pub(crate) fn add(&mut self, other: Counts) {
        self.succeeded += other.succeeded;
        self.failed += other.failed;
        self.not_sent += other.not_sent;
        self.first_error = self.first_error.take().or(other.first_error);
        self.longest_write_pause = self.longest_write_pause.max(other.longest_write_pause);
        self.latencies += other.latencies;
    }

    pub(crate) fn latency_ms(&self, quantile: f64) -> f64 {
        self.latencies.value_at_quantile(quantile) as f64 / 1000.0
    }
}

#[derive(Default)]
pub(crate) struct Meter {
    counts: Counts,
    /// When the last write succeeded or the load began. `None` while there is no load.
    last_write: Option<Instant>,
}

impl Meter {
    pub(super) fn expect_writes(&mut self, now: Instant) {
        self.last_write.get_or_insert(now);
    }

    pub(super) fn expect_no_writes(&mut self, now: Instant) {
        self.count_pause(now);
        self.last_write = None;
    }

    pub(super) fn count_write(&mut self, now: Instant) {
        self.count_pause(now);

        // A write that ends after the load has stopped must not begin a pause.
        if self.last_write.is_some() {
            self.last_write = Some(now);
        }
    }

    pub(super) fn count_not_sent(&mut self) {
        self.counts.not_sent += 1;
    }

    pub(super) fn count_operation(&mut self, latency: Duration, result: client::Result<()>) {
        let counts = &mut self.counts;
        counts.latencies += latency.as_micros() as u64;

        match result {
            Ok(()) => counts.succeeded += 1,
            Err(error) => {
                counts.failed += 1;
                counts.first_error.get_or_insert_with(|| error.to_string());
            }
        }
    }

    /// Returns the counts since the last call.
    pub(crate) fn take(&mut self, now: Instant) -> Counts {
        self.count_pause(now);

        std::mem::take(&mut self.counts)
    }

    fn count_pause(&mut self, now: Instant) {
        let pause = self.last_write.map_or(Duration::ZERO, |last| now - last);

        self.counts.longest_write_pause = self.counts.longest_write_pause.max(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_pause_spans_samples_but_no_time_without_load() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let mut meter = Meter::default();

        meter.expect_writes(at(0));
        meter.count_write(at(1));
        assert_eq!(meter.take(at(4)).longest_write_pause.as_secs(), 3);

        meter.count_write(at(6));
        assert_eq!(meter.take(at(6)).longest_write_pause.as_secs(), 5);

        meter.expect_no_writes(at(7));
        meter.expect_writes(at(60));
        assert_eq!(meter.take(at(62)).longest_write_pause.as_secs(), 2);
    }
}

//! The result of one run of a load: operation counts, CPU time and latencies.

use std::time::Duration;

use anyhow::bail;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Larger latencies are clamped to this, which is longer than any run.
const LATENCY_MAX: Duration = Duration::from_secs(120);

/// What one worker counted while the window was open.
#[derive(Clone, Debug)]
pub(crate) struct Recorder {
    /// Latencies in nanoseconds, with 1 % precision.
    pub(crate) latencies: Histogram<u64>,
    /// Operations that succeeded.
    pub(crate) ops: u64,
    /// The number of rows or timestamps, or of operations for other loads.
    pub(crate) items: u64,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
}

impl Recorder {
    pub(crate) fn new() -> Recorder {
        let nanos = u64::try_from(LATENCY_MAX.as_nanos()).unwrap_or(u64::MAX);
        Recorder {
            latencies: Histogram::new_with_bounds(100, nanos, 2).expect("the bounds are valid"),
            ops: 0,
            items: 0,
            errors: 0,
            first_error: None,
        }
    }

    /// Records an operation, which has returned a number of items or failed.
    pub(crate) fn count(&mut self, latency: Duration, outcome: anyhow::Result<u64>) {
        match outcome {
            Ok(items) => self.done(latency, items),
            Err(error) => self.failed(&error),
        }
    }

    /// Records a successful operation on `items` items.
    pub(crate) fn done(&mut self, latency: Duration, items: u64) {
        self.ops += 1;
        self.items += items;
        self.latencies
            .saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }

    pub(crate) fn failed(&mut self, error: &anyhow::Error) {
        self.errors += 1;
        self.first_error.get_or_insert_with(|| format!("{error:#}"));
    }

    pub(crate) fn merge(&mut self, other: &Recorder) {
        self.ops += other.ops;
        self.items += other.items;
        self.errors += other.errors;
        if self.first_error.is_none() {
            self.first_error.clone_from(&other.first_error);
        }
        // Both have the same bounds.
        let _ = self.latencies.add(&other.latencies);
    }
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Percentiles {
    /// The median.
    pub p50: f64,
    /// The 90th percentile.
    pub p90: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The maximum.
    pub max: f64,
}

impl Percentiles {
    pub(crate) fn of(latencies: &Histogram<u64>) -> Percentiles {
        let micros = |nanos: u64| nanos as f64 / 1000.0;
        let at = |quantile| micros(latencies.value_at_quantile(quantile));
        Percentiles {
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: micros(latencies.max()),
        }
    }
}

/// One run of a load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The length of the window.
    pub seconds: f64,
    /// The number of operations that succeeded in the window.
    pub ops: u64,
    /// The number of rows, timestamps or other items that the operations returned.
    pub items: u64,
    /// The number of operations that failed in the window.
    pub errors: u64,
    /// The message of the first failure.
    pub first_error: Option<String>,
    /// The server's user and system CPU time in the window, or `None` without a server process.
    pub server_cpu_us: Option<f64>,
    /// The load generator's CPU time in the window, including any in-process engine.
    pub client_cpu_us: f64,
    /// Latencies from the start of an operation, or in an open loop from its due time.
    pub latency_us: Percentiles,
}

impl Sample {
    /// Returns the sample of a fixed amount of work, without latencies.
    pub(crate) fn of_work(ops: u64, elapsed: Duration, server_cpu: Duration) -> Sample {
        Sample {
            seconds: elapsed.as_secs_f64(),
            ops,
            items: ops,
            server_cpu_us: Some(server_cpu.as_secs_f64() * 1e6),
            ..Sample::default()
        }
    }

    /// Returns the operations per second.
    pub(crate) fn ops_per_second(&self) -> f64 {
        per(self.ops as f64, self.seconds)
    }

    /// Returns the items per second.
    pub(crate) fn items_per_second(&self) -> f64 {
        per(self.items as f64, self.seconds)
    }

    /// Returns the server's CPU time per operation in microseconds, or NaN without a server.
    pub(crate) fn server_cpu_us_per_op(&self) -> f64 {
        self.server_cpu_us
            .map_or(f64::NAN, |cpu| per(cpu, self.ops as f64))
    }

    /// Returns the median latency in microseconds.
    pub(crate) fn median_us(&self) -> f64 {
        self.latency_us.p50
    }

    /// Returns the sample if at least one operation succeeded and none failed.
    pub(crate) fn clean(self) -> anyhow::Result<Sample> {
        if self.errors > 0 {
            let first = self.first_error.as_deref().unwrap_or("no reason given");
            bail!("{} operations failed, the first: {first}", self.errors);
        }
        if self.ops == 0 {
            bail!("no operation finished within {:.1} s", self.seconds);
        }
        Ok(self)
    }
}

/// Divides `what` by `units`, or returns zero if there are no units.
fn per(what: f64, units: f64) -> f64 {
    if units > 0.0 { what / units } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_those_of_the_sequence() {
        let mut recorder = Recorder::new();
        for micros in 1..=1000 {
            recorder.done(Duration::from_micros(micros), 1);
        }
        let found = Percentiles::of(&recorder.latencies);
        let near = |value: f64, wanted: f64| (value / wanted - 1.0).abs() < 0.01;
        assert!(near(found.p50, 500.0), "{found:?}");
        assert!(near(found.p90, 900.0), "{found:?}");
        assert!(near(found.p99, 990.0), "{found:?}");
        assert!(near(found.p999, 999.0), "{found:?}");
        assert!(near(found.max, 1000.0), "{found:?}");
    }

    #[test]
    fn excessive_latency_is_clamped() {
        let mut recorder = Recorder::new();
        recorder.done(Duration::from_secs(3600), 1);
        assert_eq!(recorder.ops, 1);
        assert!(Percentiles::of(&recorder.latencies).max > 100e6);
    }

    #[test]
    fn workers_add_up() {
        let (mut one, mut two) = (Recorder::new(), Recorder::new());
        one.done(Duration::from_micros(10), 5);
        two.done(Duration::from_micros(1000), 7);
        two.failed(&anyhow::anyhow!("broken"));
        one.merge(&two);
        assert_eq!((one.ops, one.items, one.errors), (2, 12, 1));
        assert_eq!(one.first_error.as_deref(), Some("broken"));
        assert_eq!(one.latencies.len(), 2);
    }

    #[test]
    fn rates_and_costs() {
        let sample = Sample {
            seconds: 2.0,
            ops: 1000,
            items: 5000,
            server_cpu_us: Some(20_000.0),
            client_cpu_us: 5_000.0,
            ..Sample::default()
        };
        assert_eq!(sample.ops_per_second(), 500.0);
        assert_eq!(sample.items_per_second(), 2500.0);
        assert_eq!(sample.server_cpu_us_per_op(), 20.0);
        assert!(sample.clone().clean().is_ok());
        let failed = Sample {
            errors: 1,
            ..sample
        };
        assert!(failed.clean().is_err());
        assert!(Sample::default().clean().is_err());
        assert_eq!(Sample::default().ops_per_second(), 0.0);
    }
}

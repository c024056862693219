//! The figures of a sample, a step and a run. A figure that the servers have not given is `None`,
//! never 0, which would meet every upper bound.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::load::Counts;
use crate::plan::Step;

/// A figure at the end of a step comes from one of so many last samples, so one may be missed.
const LAST_SAMPLES: usize = 2;

/// What one server uses.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Usage {
    /// Resident memory.
    pub(crate) memory_bytes: f64,
    /// A store has no size and no count of regions before its first heartbeat.
    pub(crate) data_bytes: Option<f64>,
    regions: Option<f64>,
    /// Since the start of the process.
    pub(super) cpu_seconds: f64,
    /// In seconds since the Unix epoch.
    pub(super) started_at: f64,
}

impl Usage {
    /// Reads the output of `tikv-ctl metrics`. Returns `None` if a process metric is missing.
    pub(super) fn of(metrics: &Value) -> Option<Usage> {
        let metric = |series: &str| metrics[series].as_f64();
        let used_bytes = metric(r#"tikv_store_size_bytes{type="used"}"#);

        Some(Usage {
            memory_bytes: metric("process_resident_memory_bytes")?,
            data_bytes: used_bytes.filter(|bytes| *bytes > 0.0),
            regions: metric(r#"tikv_raftstore_region_count{type="region"}"#),
            cpu_seconds: metric("process_cpu_seconds_total")?,
            started_at: metric("process_start_time_seconds")?,
        })
    }
}

/// What has happened since the last sample.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Sample {
    pub(crate) step: Step,
    pub(crate) seconds: f64,
    pub(crate) succeeded: u64,
    /// Operations that failed, or were not sent.
    pub(crate) unserved: u64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
    /// Of all servers together. `None` unless all have responded to this sample and the last.
    pub(crate) cpu_seconds: Option<f64>,
    /// `None` for a server that did not respond.
    pub(crate) servers: Vec<Option<Usage>>,
}

impl Sample {
    /// Returns a figure of each server, or `None` if one of them has not given it.
    fn of_all_servers(&self, figure: fn(Usage) -> Option<f64>) -> Option<Vec<f64>> {
        let figures = self.servers.iter().map(|usage| usage.and_then(figure));

        figures.collect()
    }

    pub(super) fn largest_memory_bytes(&self) -> Option<f64> {
        let sizes = self.of_all_servers(|usage| Some(usage.memory_bytes))?;

        sizes.into_iter().reduce(f64::max)
    }

    pub(super) fn mean_data_bytes(&self) -> Option<f64> {
        mean(&self.of_all_servers(|usage| usage.data_bytes)?)
    }

    fn mean_regions(&self) -> Option<f64> {
        mean(&self.of_all_servers(|usage| usage.regions)?)
    }
}

/// The result of a step.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Summary {
    pub(crate) seconds: f64,
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
    pub(crate) not_sent: u64,
    pub(crate) first_error: Option<String>,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
    pub(crate) write_pause_seconds: f64,
    /// [`Totals::restarts`] at the end of the step.
    pub(crate) restarts: u64,
    /// Of all servers together.
    pub(crate) cpu_us_per_operation: Option<f64>,
    /// The mean over time of the largest server's memory.
    pub(crate) memory_bytes: Option<f64>,
    /// The means over the servers, during the step and at its end.
    pub(crate) mean_data_bytes: Option<f64>,
    pub(crate) last_data_bytes: Option<f64>,
    pub(crate) last_regions: Option<f64>,
}

impl Summary {
    pub(super) fn of(samples: &[Sample], counts: Counts, restarts: u64) -> Summary {
        let over_time = |figure: fn(&Sample) -> Option<f64>| mean(&of_most(samples, figure)?);
        let at_end = |figure: fn(&Sample) -> Option<f64>| {
            samples.iter().rev().take(LAST_SAMPLES).find_map(figure)
        };

        Summary {
            seconds: samples.iter().map(|sample| sample.seconds).sum(),
            succeeded: counts.succeeded,
            failed: counts.failed,
            not_sent: counts.not_sent,
            p50_ms: counts.latency_ms(0.5),
            p99_ms: counts.latency_ms(0.99),
            max_ms: counts.latency_ms(1.0),
            write_pause_seconds: counts.longest_write_pause.as_secs_f64(),
            first_error: counts.first_error,
            restarts,
            cpu_us_per_operation: cpu_us_per_operation(samples),
            memory_bytes: over_time(Sample::largest_memory_bytes),
            mean_data_bytes: over_time(Sample::mean_data_bytes),
            last_data_bytes: at_end(Sample::mean_data_bytes),
            last_regions: at_end(Sample::mean_regions),
        }
    }

    /// Returns the successful operations per second.
    pub(crate) fn rate(&self) -> f64 {
        self.succeeded as f64 / self.seconds
    }

    /// Returns the share of the due operations that has succeeded.
    pub(crate) fn served_share(&self) -> f64 {
        let due = self.succeeded + self.failed + self.not_sent;

        self.succeeded as f64 / due.max(1) as f64
    }
}

/// Returns a figure of each sample that has it, or `None` if most samples lack it.
fn of_most<T>(samples: &[Sample], figure: impl Fn(&Sample) -> Option<T>) -> Option<Vec<T>> {
    let figures = Vec::from_iter(samples.iter().filter_map(figure));

    (2 * figures.len() >= samples.len()).then_some(figures)
}

/// Counts only the operations of the samples that have a CPU time.
fn cpu_us_per_operation(samples: &[Sample]) -> Option<f64> {
    let measured = of_most(samples, |sample| {
        Some((sample.cpu_seconds?, sample.succeeded))
    })?;

    let cpu_seconds: f64 = measured.iter().map(|(seconds, _)| seconds).sum();
    let operations: u64 = measured.iter().map(|(_, operations)| operations).sum();

    (operations > 0).then(|| cpu_seconds * 1e6 / operations as f64)
}

fn mean(figures: &[f64]) -> Option<f64> {
    (!figures.is_empty()).then(|| figures.iter().sum::<f64>() / figures.len() as f64)
}

/// The figures of a whole run, its interrupted steps included.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Totals {
    pub(crate) load_seconds: f64,
    /// The longest time under load in which no server has restarted.
    pub(crate) seconds_without_restart: f64,
    pub(crate) write_pause_seconds: f64,
    /// How often a server has started, for whatever reason.
    pub(super) restarts: u64,
    pub(super) load_seconds_since_restart: f64,
    /// The last [`Usage::started_at`] of each server, by its status address.
    pub(super) start_times: BTreeMap<String, f64>,
}

impl Totals {
    pub(super) fn count_restart(&mut self) {
        self.restarts += 1;
        self.load_seconds_since_restart = 0.0;
    }

    /// Adds a sample of this length.
    pub(super) fn add(&mut self, counts: &Counts, seconds: f64) {
        let pause = counts.longest_write_pause.as_secs_f64();
        self.write_pause_seconds = self.write_pause_seconds.max(pause);

        if counts.succeeded + counts.failed > 0 {
            self.load_seconds += seconds;
            self.load_seconds_since_restart += seconds;
        }

        let longest = self.seconds_without_restart;
        self.seconds_without_restart = longest.max(self.load_seconds_since_restart);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn metrics() -> Value {
        json!({
            "process_resident_memory_bytes": 100,
            "process_cpu_seconds_total": 1,
            "process_start_time_seconds": 1,
            r#"tikv_store_size_bytes{type="used"}"#: 50,
        })
    }

    /// Returns a step of ten samples, to the last `missed` of which one server has not responded.
    fn summary(missed: usize) -> Summary {
        let usage = Usage::of(&metrics());
        let complete = Sample {
            step: Step::FirstQuiet,
            seconds: 10.0,
            succeeded: 1_000,
            unserved: 0,
            p99_ms: 1.0,
            max_ms: 1.0,
            cpu_seconds: Some(2.0),
            servers: vec![usage, usage],
        };
        let partial = Sample {
            cpu_seconds: None,
            servers: vec![usage, None],
            ..complete.clone()
        };

        let mut samples = vec![complete; 10 - missed];
        samples.resize(10, partial);
        Summary::of(&samples, Counts::default(), 0)
    }

    #[test]
    fn single_missed_sample_changes_no_figure() {
        let summary = summary(1);

        assert_eq!(summary.memory_bytes, Some(100.0));
        assert_eq!(summary.cpu_us_per_operation, Some(2_000.0));
        assert_eq!(summary.mean_data_bytes, Some(50.0));
        assert_eq!(summary.last_data_bytes, Some(50.0));
    }

    #[test]
    fn step_has_no_figures_if_a_server_mostly_did_not_respond() {
        let summary = summary(6);

        assert_eq!(summary.memory_bytes, None);
        assert_eq!(summary.cpu_us_per_operation, None);
        assert_eq!(summary.mean_data_bytes, None);
        assert_eq!(summary.last_data_bytes, None);
    }

    #[test]
    fn missing_metric_is_not_zero() {
        let mut metrics = metrics();
        assert_eq!(Usage::of(&metrics).unwrap().regions, None);

        metrics[r#"tikv_store_size_bytes{type="used"}"#].take();
        assert_eq!(Usage::of(&metrics).unwrap().data_bytes, None);

        metrics["process_resident_memory_bytes"].take();
        assert!(Usage::of(&metrics).is_none());
    }
}

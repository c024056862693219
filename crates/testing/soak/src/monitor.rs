//! Samples the load and the servers, sums the samples up for each step, and shows the progress.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::ensure;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use crate::cluster::{Access, Servers};
use crate::console;
use crate::load::{Counts, Problem, Workload};
use crate::plan::Step;
use crate::state::Directory;

pub(crate) const MIB: f64 = (1u64 << 20) as f64;
pub(crate) const GIB: f64 = (1u64 << 30) as f64;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const SAMPLES_PER_PROGRESS_LINE: u64 = 3;
/// Beyond this, a server is taken to be unable to run.
const EXITS_MAX: u64 = 10;

/// What one server uses.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Usage {
    /// Resident memory.
    pub(crate) memory_bytes: f64,
    pub(crate) data_bytes: f64,
    regions: f64,
    /// Since the start of its process.
    cpu_seconds: f64,
    /// In seconds since the Unix epoch.
    started_at: f64,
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
    /// Of all servers together.
    pub(crate) cpu_seconds: f64,
    /// `None` for a server that did not respond.
    pub(crate) servers: Vec<Option<Usage>>,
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
    /// Of all servers together.
    pub(crate) cpu_seconds: f64,
    /// The mean over time of the largest server's memory.
    pub(crate) memory_bytes: f64,
    /// The means over the servers, during the step and at its end.
    pub(crate) mean_data_bytes: f64,
    pub(crate) last_data_bytes: f64,
    pub(crate) last_regions: f64,
}

impl Summary {
    fn of(samples: &[Sample], counts: Counts) -> Summary {
        let over_time =
            |figure: fn(&Sample) -> Option<f64>| mean(samples.iter().filter_map(figure));
        let at_end = |figure: fn(&Sample) -> Option<f64>| samples.last().and_then(figure);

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
            cpu_seconds: samples.iter().map(|sample| sample.cpu_seconds).sum(),
            memory_bytes: over_time(Sample::largest_memory_bytes).unwrap_or(0.0),
            mean_data_bytes: over_time(Sample::mean_data_bytes).unwrap_or(0.0),
            last_data_bytes: at_end(Sample::mean_data_bytes).unwrap_or(0.0),
            last_regions: at_end(Sample::mean_regions).unwrap_or(0.0),
        }
    }

    /// Returns the successful operations per second.
    pub(crate) fn rate(&self) -> f64 {
        self.succeeded as f64 / self.seconds
    }

    pub(crate) fn cpu_us_per_operation(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.succeeded as f64
    }
}

impl Sample {
    fn usages(&self) -> impl Iterator<Item = &Usage> {
        self.servers.iter().flatten()
    }

    fn largest_memory_bytes(&self) -> Option<f64> {
        let sizes = self.usages().map(|usage| usage.memory_bytes);

        sizes.reduce(f64::max)
    }

    fn mean_data_bytes(&self) -> Option<f64> {
        mean(self.usages().map(|usage| usage.data_bytes))
    }

    fn mean_regions(&self) -> Option<f64> {
        mean(self.usages().map(|usage| usage.regions))
    }
}

fn mean(figures: impl Iterator<Item = f64>) -> Option<f64> {
    let figures = Vec::from_iter(figures);

    (!figures.is_empty()).then(|| figures.iter().sum::<f64>() / figures.len() as f64)
}

/// The figures of a whole run, its interrupted steps included.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Totals {
    pub(crate) load_seconds: f64,
    pub(crate) seconds_without_restart: f64,
    pub(crate) write_pause_seconds: f64,
}

pub(crate) struct Monitor<'a> {
    pub(crate) totals: Totals,
    directory: &'a Directory,
    access: &'a Access,
    own_servers: Option<&'a Servers>,
    workload: &'a Workload,
    status_addresses: Vec<String>,
    /// The last response of each server.
    last_usages: Vec<Option<Usage>>,
    last_sampled: Instant,
    seconds_since_restart: f64,
    step_samples: Vec<Sample>,
    step_counts: Counts,
}

impl<'a> Monitor<'a> {
    pub(crate) async fn new(
        directory: &'a Directory,
        access: &'a Access,
        own_servers: Option<&'a Servers>,
        workload: &'a Workload,
        totals: Totals,
    ) -> anyhow::Result<Monitor<'a>> {
        let status_addresses = match own_servers {
            Some(servers) => servers.status_addresses(),
            None => {
                let stores = access.ask(&["store"]).await?;
                let stores = stores.as_array().into_iter().flatten();

                let addresses = stores.filter_map(|store| store["status-address"].as_str());
                addresses.map(str::to_owned).collect()
            }
        };

        let mut monitor = Monitor {
            totals,
            directory,
            access,
            own_servers,
            workload,
            status_addresses,
            last_usages: Vec::new(),
            last_sampled: Instant::now(),
            seconds_since_restart: 0.0,
            step_samples: Vec::new(),
            step_counts: Counts::default(),
        };

        // The figures of a server that never responds would silently be missing.
        for number in 0..monitor.status_addresses.len() {
            let usage = monitor.usage(number).await;
            monitor.last_usages.push(match own_servers {
                Some(_) => usage.ok(),
                None => Some(usage?),
            });
        }
        Ok(monitor)
    }

    /// Samples until an error occurs. `title` begins each line of progress.
    pub(crate) async fn keep_sampling(&mut self, step: Step, title: &str) -> anyhow::Error {
        let began = Instant::now();
        let mut samples = 0;

        loop {
            sleep_until(self.last_sampled + SAMPLE_INTERVAL).await;

            let sample = match self.sample(step).await {
                Ok(sample) => sample,
                Err(error) => return error,
            };

            samples += 1;
            if samples % SAMPLES_PER_PROGRESS_LINE == 0 {
                let minutes = began.elapsed().as_secs_f64() / 60.0;
                let progress = self.progress(&sample);
                console::print_line(&format!("{title} {minutes:4.1} min: {progress}"));
            }
        }
    }

    /// Takes a last sample, and returns the result of the step.
    pub(crate) async fn end_step(&mut self, step: Step) -> anyhow::Result<Summary> {
        self.sample(step).await?;

        let samples = std::mem::take(&mut self.step_samples);
        Ok(Summary::of(&samples, std::mem::take(&mut self.step_counts)))
    }

    fn progress(&self, sample: &Sample) -> String {
        let mut parts = Vec::new();

        match self.workload.pass_percent.load(Ordering::Relaxed) {
            0 => {}
            percent => parts.push(format!("{percent} % of the rows")),
        }
        if sample.succeeded + sample.unserved > 0 {
            let rate = sample.succeeded as f64 / sample.seconds;
            parts.push(format!("{rate:.0} ops/s, p99 {:.1} ms", sample.p99_ms));
        }
        if sample.unserved > 0 {
            parts.push(format!("{} not served", sample.unserved));
        }

        let memory = sample.largest_memory_bytes().unwrap_or(0.0) / MIB;
        let data = sample.mean_data_bytes().unwrap_or(0.0) / GIB;
        parts.push(format!("memory {memory:.0} MiB, data {data:.2} GiB"));
        parts.join(", ")
    }

    async fn sample(&mut self, step: Step) -> anyhow::Result<Sample> {
        self.restart_exited()?;

        let requests = (0..self.status_addresses.len()).map(|number| self.usage(number));
        let servers = Vec::from_iter(join_all(requests).await.into_iter().map(Result::ok));

        // Nothing below awaits, so the end of a step cannot cancel half of it.
        let now = Instant::now();
        let seconds = (now - std::mem::replace(&mut self.last_sampled, now)).as_secs_f64();
        let counts = self.workload.meter.lock().take(now);

        self.add_to_totals(&counts, seconds);
        let sample = Sample {
            step,
            seconds,
            succeeded: counts.succeeded,
            unserved: counts.failed + counts.not_sent,
            p99_ms: counts.latency_ms(0.99),
            max_ms: counts.latency_ms(1.0),
            cpu_seconds: self.take_cpu_seconds(&servers),
            servers,
        };

        self.directory.add_sample(&sample)?;
        self.step_counts.add(counts);
        self.step_samples.push(sample.clone());
        Ok(sample)
    }

    fn restart_exited(&self) -> anyhow::Result<()> {
        let Some(servers) = self.own_servers else {
            return Ok(());
        };

        let exits = servers.restart_exited()?;
        let has_exits = !exits.is_empty();

        let problems = &self.workload.problems;
        for (problem, description) in exits {
            problems.report(problem, &description);
        }

        let count = problems.count(Problem::Exit) + problems.count(Problem::OutOfMemory);
        ensure!(!has_exits || count < EXITS_MAX, "the servers keep exiting");
        Ok(())
    }

    fn add_to_totals(&mut self, counts: &Counts, seconds: f64) {
        let totals = &mut self.totals;

        let pause = counts.longest_write_pause.as_secs_f64();
        totals.write_pause_seconds = totals.write_pause_seconds.max(pause);
        totals.seconds_without_restart = totals
            .seconds_without_restart
            .max(self.seconds_since_restart);

        if counts.succeeded + counts.failed > 0 {
            totals.load_seconds += seconds;
            self.seconds_since_restart += seconds;
        }
    }

    /// Returns the CPU time of all servers since their last responses, and notices restarts.
    fn take_cpu_seconds(&mut self, usages: &[Option<Usage>]) -> f64 {
        let mut cpu_seconds = 0.0;

        for (number, usage) in usages.iter().enumerate() {
            let Some(usage) = usage else { continue };
            cpu_seconds += usage.cpu_seconds;

            match self.last_usages[number].replace(*usage) {
                Some(last) if last.started_at == usage.started_at => {
                    cpu_seconds -= last.cpu_seconds;
                }
                _ => self.count_restart(number),
            }
        }
        cpu_seconds
    }

    fn count_restart(&mut self, number: usize) {
        self.seconds_since_restart = 0.0;

        // The run knows why its own servers restart.
        if self.own_servers.is_none() {
            let address = &self.status_addresses[number];
            let description = format!("the server at {address} has restarted");
            self.workload.problems.report(Problem::Exit, &description);
        }
    }

    async fn usage(&self, number: usize) -> anyhow::Result<Usage> {
        let address = &self.status_addresses[number];
        let words = ["--status-addr", address, "metrics"];

        let metrics = self.access.ask(&words).await?;
        let metric = |series: &str| metrics[series].as_f64().unwrap_or(0.0);

        let data_bytes = match self.own_servers {
            Some(servers) => servers.data_file_bytes(number) as f64,
            None => metric(r#"tikv_store_size_bytes{type="used"}"#),
        };

        Ok(Usage {
            memory_bytes: metric("process_resident_memory_bytes"),
            data_bytes,
            regions: metric(r#"tikv_raftstore_region_count{type="region"}"#),
            cpu_seconds: metric("process_cpu_seconds_total"),
            started_at: metric("process_start_time_seconds"),
        })
    }
}

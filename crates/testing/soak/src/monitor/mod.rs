//! Samples the load and the servers, sums the samples up for each step, and shows the progress.

mod figures;
mod server;

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::join_all;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::figures::{Sample, Summary, Totals, Usage};
use self::server::{SILENCE_SECONDS_MAX, SampledServer};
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

pub(crate) struct Monitor<'a> {
    pub(crate) totals: Totals,
    directory: &'a Directory,
    access: &'a Access,
    own_servers: Option<&'a Servers>,
    workload: &'a Workload,
    servers: Vec<SampledServer>,
    last_sampled: Instant,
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
            None => access.status_addresses().await?,
        };

        let mut monitor = Monitor {
            totals,
            directory,
            access,
            own_servers,
            workload,
            servers: Vec::from_iter(status_addresses.into_iter().map(SampledServer::new)),
            last_sampled: Instant::now(),
            step_samples: Vec::new(),
            step_counts: Counts::default(),
        };

        let responses = monitor.ask_servers().await;
        let usages = match own_servers {
            // The run has just started them. An earlier release may lack a metric.
            Some(_) => {
                monitor.totals.count_restart();
                Vec::from_iter(responses.into_iter().map(Result::ok))
            }
            // The user must learn of an unreachable status port now, and not hours later.
            None => {
                let usages = responses.into_iter().map(|response| response.map(Some));
                usages.collect::<anyhow::Result<_>>()?
            }
        };

        monitor.report_removed_servers();
        monitor.record_responses(&usages, 0.0);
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
        let counts = std::mem::take(&mut self.step_counts);
        Ok(Summary::of(&samples, counts, self.totals.restarts))
    }

    /// Reports the servers that have missed the last sample of the run, as no other will follow.
    pub(crate) fn end_run(&mut self) {
        self.report_silent_servers(0.0);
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

        match sample.largest_memory_bytes() {
            Some(bytes) => parts.push(format!("memory {:.0} MiB", bytes / MIB)),
            None => parts.push("a server has sent no metrics".to_owned()),
        }
        if let Some(bytes) = sample.mean_data_bytes() {
            parts.push(format!("data {:.2} GiB", bytes / GIB));
        }
        parts.join(", ")
    }

    async fn sample(&mut self, step: Step) -> anyhow::Result<Sample> {
        self.restart_exited()?;

        let responses = self.ask_servers().await;
        let usages = Vec::from_iter(responses.into_iter().map(Result::ok));

        // Nothing below awaits, so the end of a step cannot cancel half of it.
        let now = Instant::now();
        let seconds = (now - self.last_sampled).as_secs_f64();
        self.last_sampled = now;

        let counts = self.workload.meter.lock().take(now);
        let cpu_seconds = self.cpu_seconds_until(&usages);

        self.totals.add(&counts, seconds);
        self.record_responses(&usages, seconds);
        self.report_silent_servers(SILENCE_SECONDS_MAX);

        let sample = Sample {
            step,
            seconds,
            succeeded: counts.succeeded,
            unserved: counts.failed + counts.not_sent,
            p99_ms: counts.latency_ms(0.99),
            max_ms: counts.latency_ms(1.0),
            cpu_seconds,
            servers: usages,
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

    /// Returns the CPU time of all servers since the last sample.
    fn cpu_seconds_until(&self, usages: &[Option<Usage>]) -> Option<f64> {
        let responses = self.servers.iter().zip(usages);

        responses
            .map(|(server, usage)| server.cpu_seconds_until((*usage)?))
            .sum()
    }

    /// Records the responses to a sample of this length, and counts the restarts that they show.
    fn record_responses(&mut self, usages: &[Option<Usage>], seconds: f64) {
        for (server, usage) in self.servers.iter_mut().zip(usages) {
            let is_exit_reported = server.is_down();
            server.record(*usage, seconds);

            let Some(usage) = usage else { continue };
            let address = &server.status_address;

            let last_start = self
                .totals
                .start_times
                .insert(address.clone(), usage.started_at);
            if last_start == Some(usage.started_at) {
                continue;
            }
            self.totals.count_restart();

            // The run knows why its own servers restart.
            if self.own_servers.is_none() && last_start.is_some() && !is_exit_reported {
                let description = format!("the server at {address} has restarted");
                self.workload.problems.report(Problem::Exit, &description);
            }
        }
    }

    /// Counts an exit for each server of a given cluster that has been silent for this long.
    fn report_silent_servers(&mut self, silence_seconds: f64) {
        // The run sees the processes of its own servers.
        if self.own_servers.is_some() {
            return;
        }

        for server in &mut self.servers {
            if server.mark_down_after(silence_seconds) {
                let address = &server.status_address;
                let description = format!("the server at {address} has stopped responding");
                self.workload.problems.report(Problem::Exit, &description);
            }
        }
    }

    /// Counts an exit for each server that has left the cluster while the run was stopped.
    fn report_removed_servers(&mut self) {
        let is_removed = |address: &String, _: &mut f64| {
            let mut servers = self.servers.iter();
            servers.all(|server| server.status_address != *address)
        };

        for (address, _) in self.totals.start_times.extract_if(.., is_removed) {
            let description = format!("the server at {address} has left the cluster");
            self.workload.problems.report(Problem::Exit, &description);
        }
    }

    async fn ask_servers(&self) -> Vec<anyhow::Result<Usage>> {
        join_all((0..self.servers.len()).map(|number| self.usage(number))).await
    }

    async fn usage(&self, number: usize) -> anyhow::Result<Usage> {
        let address = &self.servers[number].status_address;
        let words = ["--status-addr", address, "metrics"];

        let metrics = self.access.ask(&words).await?;
        let mut usage = Usage::of(&metrics)
            .with_context(|| format!("the server at {address} has sent no process metrics"))?;

        if let Some(servers) = self.own_servers {
            usage.data_bytes = Some(servers.data_file_bytes(number) as f64);
        }
        Ok(usage)
    }
}

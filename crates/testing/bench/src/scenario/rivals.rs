//! Compares the cost of a fixed amount of work with its cost on TiKV or on the last release.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::line::{Line, Target};
use crate::lab::{Lab, Settings, summary};
use crate::load::program::Completed;
use crate::procfs::{self, Counts};
use crate::sample::Sample;
use crate::sequential::Estimate;
use crate::target::{Build, Stores};

/// The block cache of each store, on both sides.
pub(super) const BLOCK_CACHE_MIB: u64 = 256;

/// Returns the path in an environment variable, or the remark of a line that needs it.
pub(super) fn program(variable: &str) -> Result<PathBuf, String> {
    let path = std::env::var_os(variable).ok_or_else(|| format!("{variable} is not set"))?;

    // Servers start in their own directories. A bare name is left for the search in `PATH`.
    Ok(std::fs::canonicalize(&path).unwrap_or_else(|_| path.into()))
}

/// Scales the amount of work of the quick mode to the mode of `settings`.
pub(super) fn scaled(settings: Settings, quick_amount: u64) -> u64 {
    match settings {
        Settings::SMOKE => quick_amount / 8,
        Settings::QUICK => quick_amount,
        _ => quick_amount * 4,
    }
}

/// What this build is compared with.
pub(super) struct Rival {
    pub(super) name: &'static str,
    pub(super) build: Build,
}

impl Rival {
    fn tikv() -> Result<Rival, String> {
        let server = program("REAL_TIKV_SERVER")?;
        let pd = program("REAL_PD_SERVER")?;

        Ok(Rival {
            name: "TiKV",
            build: Build::Tikv { server, pd },
        })
    }

    pub(super) fn released() -> Result<Rival, String> {
        Ok(Rival {
            name: "the last release",
            build: Build::Released(program("TIKV_RELEASED_SERVER")?),
        })
    }

    /// Returns the line for a ratio to this rival. Only the ratios to TiKV have goals.
    pub(super) fn line(&self, scenario: &str, what: &str, goal: Target) -> Line {
        let line = Line::new(scenario, format!("{what} ÷ {}", self.name));

        match self.build {
            Build::Tikv { .. } => line.target(goal),
            Build::Ours | Build::Released(_) => line,
        }
    }
}

/// Returns the lines of `measure` for each rival that the environment names.
pub(super) fn against_each(
    scenario: &str,
    mut measure: impl FnMut(&Rival) -> anyhow::Result<Vec<Line>>,
) -> anyhow::Result<Vec<Line>> {
    let mut lines = match Rival::tikv() {
        Ok(tikv) => measure(&tikv)?,
        Err(reason) => not_measured(scenario, reason),
    };

    if let Ok(released) = Rival::released() {
        lines.extend(measure(&released)?);
    }
    Ok(lines)
}

/// Returns the one line of a scenario that lacks a program.
pub(super) fn not_measured(scenario: &str, reason: String) -> Vec<Line> {
    let what = format!("{scenario}: operations per server CPU-second ÷ TiKV");
    vec![Line::new(scenario, what).remark(reason)]
}

/// A value for this build, and one for its rival.
pub(super) struct Both<T> {
    pub(super) ours: T,
    pub(super) rival: T,
}

impl<T> Both<T> {
    pub(super) fn try_map<'a, U>(
        &'a self,
        mut convert: impl FnMut(&'a T) -> anyhow::Result<U>,
    ) -> anyhow::Result<Both<U>> {
        Ok(Both {
            ours: convert(&self.ours)?,
            rival: convert(&self.rival)?,
        })
    }

    pub(super) fn ratio(&self, metric: impl Fn(&T) -> f64) -> f64 {
        metric(&self.ours) / metric(&self.rival).max(f64::EPSILON)
    }
}

/// Starts a cluster of this build and one of `rival`.
pub(super) fn start_both<T>(
    lab: &Lab,
    rival: &Rival,
    start: impl Fn(&Build) -> anyhow::Result<T>,
) -> anyhow::Result<Both<T>> {
    let builds = Both {
        ours: &Build::Ours,
        rival: &rival.build,
    };

    let what = format!("start this build and {}", rival.name);
    let start_all = || builds.try_map(|build| start(build));
    lab.progress.prepare(&what, start_all)
}

/// What a cluster has spent on some work.
pub(super) struct Cost {
    pub(super) sample: Sample,
    pub(super) counts: Counts,
    /// The part of the CPU time that flushes and compactions have taken.
    background: Duration,
}

impl Cost {
    /// Runs `work`. Its cost includes all flushes and compactions since the cluster's last work,
    /// and those that go on after this one, but not the idle time of the other threads meanwhile.
    fn of(
        stores: &Stores,
        work: impl FnOnce() -> anyhow::Result<Completed>,
    ) -> anyhow::Result<Cost> {
        let pids = stores.pids();

        let background_before = stores.take_background_cpu()?;
        let counts_before = Counts::of(&pids)?;
        let cpu_before = procfs::total_cpu_time(&pids)?;
        let began = Instant::now();

        let completed = work()?;

        let elapsed = began.elapsed();
        let cpu_during = procfs::total_cpu_time(&pids)? - cpu_before;
        let background_during = stores.take_background_cpu()?;
        let switches = Counts::of(&pids)?.since(counts_before).context_switches;

        // They would slow the other side down.
        if !background_during.is_zero() {
            procfs::until_compactions_end(&pids)?;
        }
        let cpu_outside = background_before + stores.take_background_cpu()?;

        let counts = Counts {
            context_switches: switches,
            ..Counts::of(&pids)?.since(counts_before)
        };

        let mut sample = Sample::of_work(completed.ops, elapsed, cpu_during + cpu_outside);
        sample.latency_us.p99 = completed.p99_us;

        Ok(Cost {
            sample,
            counts,
            background: background_during + cpu_outside,
        })
    }

    fn cpu_us(&self) -> f64 {
        self.sample.server_cpu_us.unwrap_or(f64::NAN)
    }

    fn background_us(&self) -> f64 {
        self.background.as_secs_f64() * 1e6
    }

    fn ops_per_cpu_second(&self) -> f64 {
        self.sample.ops as f64 * 1e6 / self.cpu_us().max(1.0)
    }
}

/// Some work that runs on both sides, each of type `T`.
pub(super) struct Work<'a, T> {
    pub(super) scenario: &'a str,
    pub(super) name: &'a str,
    /// Returns the cluster of a side.
    pub(super) stores: fn(&T) -> &Stores,
    /// Does the work on a side, in the round with that number.
    pub(super) run: &'a dyn Fn(&T, usize) -> anyhow::Result<Completed>,
}

impl<T> Work<'_, T> {
    /// Runs one round. The side that goes first alternates, which cancels linear drift.
    pub(super) fn round(
        &self,
        lab: &mut Lab,
        sides: &Both<T>,
        number: usize,
    ) -> anyhow::Result<Both<Cost>> {
        if number.is_multiple_of(2) {
            let rival = self.measure(lab, &sides.rival, 'B', number)?;
            let ours = self.measure(lab, &sides.ours, 'A', number)?;
            Ok(Both { ours, rival })
        } else {
            let ours = self.measure(lab, &sides.ours, 'A', number)?;
            let rival = self.measure(lab, &sides.rival, 'B', number)?;
            Ok(Both { ours, rival })
        }
    }

    fn measure(&self, lab: &mut Lab, side: &T, letter: char, round: usize) -> anyhow::Result<Cost> {
        let place = format!("{letter}{round}");
        let what = format!("{}: {} {place}", self.scenario, self.name);

        let measure = || Cost::of((self.stores)(side), || (self.run)(side, round));
        let cost = lab
            .progress
            .during(&what, measure, |cost| summary(&cost.sample));
        let cost = cost.context(what)?;

        lab.record(self.scenario, self.name, &place, &cost.sample);
        Ok(cost)
    }

    /// Runs rounds until the ratio of operations per server CPU-second decides `goal`.
    pub(super) fn compare(
        &self,
        lab: &mut Lab,
        sides: &Both<T>,
        rival: &Rival,
        goal: f64,
    ) -> anyhow::Result<Comparison> {
        let what = format!("{}: operations per server CPU-second", self.name);
        let line = rival.line(self.scenario, &what, Target::AtLeast(goal));

        let mut rounds = Vec::new();
        let efficiency = lab.repeat(line.target, |lab, number| {
            let costs = self.round(lab, sides, number)?;
            let ratio = costs.ratio(Cost::ops_per_cpu_second);

            rounds.push(costs);
            Ok(ratio)
        })?;

        let ours = per_operation(rounds.iter().map(|costs| &costs.ours));
        let theirs = per_operation(rounds.iter().map(|costs| &costs.rival));

        Ok(Comparison {
            name: self.name.to_owned(),
            line: line
                .estimate(efficiency, "")
                .remark(format!("{ours} against {theirs}")),
            rounds,
        })
    }
}

/// The result of [`Work::compare`].
pub(super) struct Comparison {
    /// That of the work.
    pub(super) name: String,
    pub(super) line: Line,
    rounds: Vec<Both<Cost>>,
}

impl Comparison {
    /// Returns the ratio of the server CPU time for an operation.
    ///
    /// A flush falls into one round, but all rounds have caused it. So each side's background work
    /// is spread over its rounds.
    pub(super) fn cpu_ratio(&self) -> Estimate {
        let per_round = |side: fn(&Both<Cost>) -> &Cost| {
            let costs = self.rounds.iter().map(side);
            let background_us: f64 = costs.clone().map(Cost::background_us).sum();
            let share_us = background_us / self.rounds.len() as f64;

            costs.map(move |cost| {
                let cpu_us = cost.cpu_us() - cost.background_us() + share_us;
                cpu_us.max(1.0) / cost.sample.ops as f64
            })
        };

        let pairs = per_round(|costs| &costs.ours).zip(per_round(|costs| &costs.rival));
        let ratios: Vec<f64> = pairs.map(|(ours, theirs)| ours / theirs).collect();
        Estimate::of(&ratios)
    }

    /// Returns the ratio of another metric in the same rounds.
    pub(super) fn estimate(&self, metric: fn(&Sample) -> f64) -> Estimate {
        let ratio = |costs: &Both<Cost>| costs.ratio(|cost| metric(&cost.sample));

        let ratios: Vec<f64> = self.rounds.iter().map(ratio).collect();
        Estimate::of(&ratios)
    }
}

/// Describes the mean cost of an operation.
fn per_operation<'a>(costs: impl Iterator<Item = &'a Cost> + Clone) -> String {
    let ops: u64 = costs.clone().map(|cost| cost.sample.ops).sum();
    let mean = |metric: fn(&Cost) -> f64| costs.clone().map(metric).sum::<f64>() / ops as f64;

    format!(
        "{:.0} µs, {:.2} context switches and {:.1} KB written",
        mean(Cost::cpu_us),
        mean(|cost| cost.counts.context_switches as f64),
        mean(|cost| cost.counts.written_bytes as f64 / 1000.0),
    )
}

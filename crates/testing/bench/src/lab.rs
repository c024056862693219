//! The server that scenarios share, and the record of all runs.
//!
//! The server starts when a scenario first needs it, and is kept for later scenarios.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use grpcio::Environment;
use tokio::runtime::Runtime;

use crate::client;
use crate::procfs;
use crate::progress::Progress;
use crate::sample::Sample;
use crate::scenario::{Line, Run, Target};
use crate::sequential::{self, Estimate, ROUNDS_MAX, ROUNDS_PER_LOOK};
use crate::target::{KEYS, Tikv};
use crate::window::Timing;

/// The longest run within a round. Short runs keep both sides of a ratio close in time.
const ROUND_TIMING: Timing = Timing {
    warmup: Duration::from_millis(250),
    window: Duration::from_secs(1),
};

/// The window of a load in smoke mode. It stays open longer if no operation has ended by then.
const SMOKE_LOAD_WINDOW: Duration = Duration::from_millis(50);

/// The keys of the shared servers in smoke mode: more than the longest scan of `overload` reads.
const SMOKE_KEYS: u64 = 11_000;

/// The durations and sizes of a benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The timing of a run. Runs within a round are capped at a shorter timing.
    pub timing: Timing,
    /// The number of starts in a measurement of the startup time.
    pub starts: usize,
    /// The number of in-memory locks, and of lock waiters.
    pub locks: u64,
    /// Keys per bulk load transaction.
    pub bulk_keys: u64,
    /// The minimum idle time before a server's memory is sampled.
    pub settle: Duration,
}

impl Settings {
    /// Returns `all`, scaled down in smoke mode.
    pub(crate) fn amount(&self, all: u64) -> u64 {
        match *self == Settings::SMOKE {
            true => all / 64,
            false => all,
        }
    }

    /// Returns the number of keys with which a shared server is loaded.
    fn keys(&self) -> u64 {
        match *self == Settings::SMOKE {
            true => SMOKE_KEYS,
            false => KEYS,
        }
    }

    /// Returns the timing of a load that runs once.
    fn load_timing(&self) -> Timing {
        match *self == Settings::SMOKE {
            true => Timing {
                window: SMOKE_LOAD_WINDOW,
                ..self.timing
            },
            false => self.timing,
        }
    }

    /// Returns the budget of rounds for one measurement.
    pub(crate) fn rounds_max(&self) -> usize {
        if *self == Settings::SMOKE {
            2
        } else if *self == Settings::QUICK {
            ROUNDS_PER_LOOK
        } else {
            ROUNDS_MAX
        }
    }

    /// Returns the timing of a run in `round`. Only the first round has the full warm-up.
    pub(crate) fn round_timing(&self, round: usize) -> Timing {
        let Timing { warmup, window } = self.load_timing();
        Timing {
            warmup: match round {
                1 => warmup,
                _ => warmup.min(ROUND_TIMING.warmup),
            },
            window: window.min(ROUND_TIMING.window),
        }
    }

    /// The settings for a full report.
    pub const DEFAULT: Settings = Settings {
        timing: Timing {
            warmup: Duration::from_secs(2),
            window: Duration::from_secs(8),
        },
        starts: 5,
        locks: 100_000,
        bulk_keys: 1_000,
        settle: Duration::from_secs(4),
    };
    /// Fewer rounds, for rough results.
    pub const QUICK: Settings = Settings {
        timing: Timing {
            warmup: Duration::from_millis(500),
            window: Duration::from_millis(1500),
        },
        starts: 3,
        locks: 100_000,
        bulk_keys: 1_000,
        settle: Duration::from_secs(3),
    };
    /// The settings for a smoke test. The results are meaningless.
    pub const SMOKE: Settings = Settings {
        timing: Timing {
            warmup: Duration::from_millis(20),
            // Scenarios derive their own durations from this. Loads use `SMOKE_LOAD_WINDOW`.
            window: Duration::from_millis(500),
        },
        starts: 1,
        locks: 10_000,
        bulk_keys: 20,
        settle: Duration::from_millis(200),
    };
}

/// Runs loads, owns the server that scenarios share, and records every run.
pub struct Lab {
    pub(crate) settings: Settings,
    /// The path of etcd, if it is installed.
    pub(crate) etcd: Option<PathBuf>,
    pub(crate) progress: Progress,
    pub(crate) env: Arc<Environment>,
    pub(crate) tokio: Runtime,
    tikv: Option<Rc<Tikv>>,
    runs: Vec<Run>,
}

/// A named workload that can run repeatedly.
pub(crate) struct Load<'a> {
    pub(crate) name: String,
    pub(crate) run: Box<dyn Fn(Timing) -> anyhow::Result<Sample> + 'a>,
}

impl<'a> Load<'a> {
    pub(crate) fn new(
        name: impl Into<String>,
        run: impl Fn(Timing) -> anyhow::Result<Sample> + 'a,
    ) -> Load<'a> {
        Load {
            name: name.into(),
            run: Box::new(run),
        }
    }
}

impl Lab {
    /// Creates a lab without starting any server. Servers keep their data under `TMPDIR`, which
    /// must be on a disk for synced writes to be meaningful.
    pub fn new(
        settings: Settings,
        etcd: Option<PathBuf>,
        progress: Progress,
    ) -> anyhow::Result<Lab> {
        procfs::raise_file_limit();
        let tokio = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("failed to create the event loop")?;
        Ok(Lab {
            settings,
            etcd,
            progress,
            env: client::environment(),
            tokio,
            tikv: None,
            runs: Vec::new(),
        })
    }

    /// Returns all runs so far, in order.
    pub fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// Our server, loaded with data.
    pub(crate) fn tikv(&mut self) -> anyhow::Result<Rc<Tikv>> {
        if let Some(tikv) = &self.tikv {
            return Ok(tikv.clone());
        }
        let tikv = self.progress.during(
            "start tikv-server and load it",
            || Tikv::start_loaded(self, self.settings.keys()),
            |tikv| format!("pid {}", tikv.pid()),
        )?;
        Ok(self.tikv.insert(Rc::new(tikv)).clone())
    }

    /// Runs a load once, with the full timing. Fails if any operation fails.
    pub(crate) fn once(
        &mut self,
        scenario: &str,
        load: &Load<'_>,
        place: &str,
    ) -> anyhow::Result<Sample> {
        self.run_load(scenario, load, place, self.settings.load_timing())
    }

    /// Runs a load as side `side` (A, B or C) of `round`.
    pub(crate) fn in_round(
        &mut self,
        scenario: &str,
        load: &Load<'_>,
        side: char,
        round: usize,
    ) -> anyhow::Result<Sample> {
        let timing = self.settings.round_timing(round);
        self.run_load(scenario, load, &format!("{side}{round}"), timing)
    }

    fn run_load(
        &mut self,
        scenario: &str,
        load: &Load<'_>,
        place: &str,
        timing: Timing,
    ) -> anyhow::Result<Sample> {
        let what = format!("{scenario}: {} {place}", load.name);
        let sample = self
            .progress
            .during(&what, || (load.run)(timing)?.clean(), summary)
            .with_context(|| what.clone())?;
        self.record(scenario, &load.name, place, &sample);
        Ok(sample)
    }

    /// Runs both loads, A first in odd rounds and B first in even ones, which cancels linear drift.
    pub(crate) fn pair(
        &mut self,
        scenario: &str,
        a: &Load<'_>,
        b: &Load<'_>,
        round: usize,
    ) -> anyhow::Result<(Sample, Sample)> {
        if round.is_multiple_of(2) {
            let b = self.in_round(scenario, b, 'B', round)?;
            Ok((self.in_round(scenario, a, 'A', round)?, b))
        } else {
            let a = self.in_round(scenario, a, 'A', round)?;
            Ok((a, self.in_round(scenario, b, 'B', round)?))
        }
    }

    /// Repeats `round` until the interval decides `goal` or the budget ends.
    pub(crate) fn repeat(
        &mut self,
        goal: Option<Target>,
        mut round: impl FnMut(&mut Lab, usize) -> anyhow::Result<f64>,
    ) -> anyhow::Result<Estimate> {
        let rounds_max = self.settings.rounds_max();
        sequential::repeat(goal, rounds_max, |number| round(self, number))
    }

    /// Completes `line` with `metric` of A divided by `metric` of B, from paired rounds.
    pub(crate) fn compare(
        &mut self,
        line: Line,
        a: &Load<'_>,
        b: &Load<'_>,
        metric: impl Fn(&Sample) -> f64,
    ) -> anyhow::Result<Line> {
        let ratio = self.repeat(line.target, |lab, round| {
            let (a, b) = lab.pair(&line.scenario, a, b, round)?;
            Ok(metric(&a) / metric(&b).max(f64::EPSILON))
        })?;
        Ok(line.estimate(ratio, ""))
    }

    /// Keeps a run for the report.
    pub(crate) fn record(&mut self, scenario: &str, load: &str, place: &str, sample: &Sample) {
        self.runs.push(Run {
            scenario: scenario.to_owned(),
            load: load.to_owned(),
            place: place.to_owned(),
            sample: sample.clone(),
        });
    }
}

/// Formats a run for the progress output.
pub(crate) fn summary(sample: &Sample) -> String {
    format!(
        "{:>9.0}/s  p99 {:.0} µs",
        sample.ops_per_second(),
        sample.latency_us.p99
    )
}

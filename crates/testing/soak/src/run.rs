//! Performs the remaining steps of a run, and saves its state after each.
//!
//! A step that is interrupted starts again, so that no result spans a restart of the servers.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::cluster::{Access, LogBackup, Servers};
use crate::load::{Generator, Ledger, Pace, Problem, ProblemLog, Rows, Saved, Workload};
use crate::monitor::Monitor;
use crate::plan::{self, Demand, Step};
use crate::state::{Directory, State, remove_directory};
use crate::{console, report, stop};

const LEDGER: &str = "ledger";

/// Runs until the last step has ended, a signal arrives, or `stop_after` has passed.
pub(crate) async fn go_on(
    directory: &Arc<Directory>,
    state: &mut State,
    stop_after: Option<Duration>,
) -> anyhow::Result<()> {
    let steps = plan::steps(&state.settings);
    let Some(&(next_step, _)) = steps.get(state.finished.len()) else {
        return Ok(());
    };

    let filled_rows = Rows::count_for(state.settings.data.bytes())?;
    let mut stop = std::pin::pin!(stop::request(stop_after)?);

    let given = Access::of_given(&state.settings.given, directory.path("tikv-ctl.log"));
    let (access, own_servers) = if let Some(access) = given {
        (access, None)
    } else {
        console::notice("starting three servers");
        if Step::Peak < next_step && next_step <= Step::MiddleQuiet {
            console::notice(
                "warning: the servers restart between the peak and the end of the middle quiet \
                 step, so this run cannot meet the goals that need that time without a restart",
            );
        }

        let servers = tokio::select! {
            () = &mut stop => return Ok(()),
            servers = Servers::start(directory, &state.settings.own, next_step) => servers?,
        };
        (servers.access.clone(), Some(servers))
    };

    let workload = Arc::new(open_workload(directory, state, &access, filled_rows).await?);
    let own_servers = own_servers.as_ref();
    let totals = state.totals.clone();

    let mut run = Run {
        monitor: Monitor::new(directory, &access, own_servers, &workload, totals).await?,
        generator: Generator::new(Arc::clone(&workload)),
        watch: JoinSet::new(),
        work: Work {
            directory,
            access: &access,
            own_servers,
            workload: &workload,
            log_destination: state.settings.given.log_destination.clone(),
            logged_percent: state.settings.logged_percent,
            filled_rows,
        },
        state,
    };

    let outcome = tokio::select! {
        outcome = run.perform(&steps) => outcome,
        () = stop => {
            console::notice("stopping");
            Ok(())
        }
    };

    run.generator.stop().await;
    run.watch.shutdown().await;
    run.save(Saved::AfterLastWrite)?;

    workload.client.clone().close().await;
    outcome?;

    match own_servers {
        Some(servers) => servers.stop().await,
        None => Ok(()),
    }
}

/// Connects, and makes sure that the prefix is this run's.
async fn open_workload(
    directory: &Arc<Directory>,
    state: &mut State,
    access: &Access,
    filled_rows: u32,
) -> anyhow::Result<Workload> {
    let rows = Rows {
        prefix: state.settings.prefix.clone(),
        seed: state.seed,
    };

    let ledger = match directory.read(LEDGER)? {
        Some(bytes) => Ledger::decode(rows.clone(), &bytes)?,
        None => {
            ensure!(state.finished.is_empty(), "the file {LEDGER} is missing");
            Ledger::new(rows.clone(), filled_rows)
        }
    };

    if ledger.lacks_writes() {
        state.was_killed = true;
        directory.save_state(state)?;
    }
    if state.was_killed {
        console::notice(&format!("warning: {}", report::KILLED_EXPLANATION));
    }

    let client = access.connect().await?;
    let problems = ProblemLog::new(Arc::clone(directory), state.problems.clone());
    let workload = Workload::new(client, rows, filled_rows, ledger, problems);

    if state.has_claimed_prefix {
        workload.check_claim().await?;
    } else {
        workload.claim_prefix().await?;

        state.has_claimed_prefix = true;
        directory.save_state(state)?;
    }
    Ok(workload)
}

struct Run<'a> {
    state: &'a mut State,
    work: Work<'a>,
    monitor: Monitor<'a>,
    generator: Generator,
    /// The task of the watch, once it has started.
    watch: JoinSet<()>,
}

impl Run<'_> {
    async fn perform(&mut self, steps: &[(Step, Duration)]) -> anyhow::Result<()> {
        if self.work.directory.path(LEDGER).exists() {
            console::notice("verifying the rows that were written before the stop");
            self.perform_one(Step::Verification, Duration::ZERO, "verification")
                .await?;
            self.monitor.end_step(Step::Verification).await?;
        }
        self.save(Saved::BeforeMoreWrites)?;

        for (index, &(step, length)) in steps.iter().enumerate().skip(self.state.finished.len()) {
            let title = format!("step {} of {}, {}", index + 1, steps.len(), step.name());
            match length.as_secs() / 60 {
                0 => console::notice(&title),
                minutes => console::notice(&format!("{title}, for {minutes} min")),
            }

            self.prepare(step).await?;
            self.perform_one(step, length, step.name())
                .await
                .context(title)?;

            let summary = self.monitor.end_step(step).await?;
            if step.demand() == Demand::Saturating {
                let error = summary.first_error.as_deref().unwrap_or("none has ended");
                ensure!(summary.succeeded > 0, "no operation has succeeded: {error}");
            }

            if index + 1 == steps.len() {
                self.monitor.end_run();
            }

            self.state.finished.push((step, summary));
            self.save(Saved::BeforeMoreWrites)?;
        }
        Ok(())
    }

    /// Sets the load and the watch as the step needs them.
    async fn prepare(&mut self, step: Step) -> anyhow::Result<()> {
        let workload = self.work.workload;

        if step >= Step::Deletion {
            workload.avoid_deleted_half();
        }
        if step >= Step::Peak && self.watch.is_empty() {
            self.watch.spawn(Arc::clone(workload).keep_watching());
        }

        match step.demand() {
            Demand::None => self.generator.stop().await,
            Demand::Saturating => self.generator.run_at(Pace::Saturating).await,
            Demand::TimesPeak(factor) => {
                let peak = self.state.peak_rate().context("no peak is measured")?;
                self.generator.run_at(Pace::PerSecond(factor * peak)).await;
            }
        }
        Ok(())
    }

    /// Returns when the work of the step is done, and `length` has passed.
    async fn perform_one(
        &mut self,
        step: Step,
        length: Duration,
        title: &str,
    ) -> anyhow::Result<()> {
        let began = Instant::now();

        let work = async {
            self.work.perform(step, &mut self.state.log_backup).await?;

            let end = match step {
                // A store reports the size of its files only with its next heartbeat.
                Step::Compaction | Step::LastCompaction => Instant::now() + length,
                _ => began + length,
            };
            sleep_until(end).await;
            Ok(())
        };

        tokio::select! {
            result = work => result,
            error = self.monitor.keep_sampling(step, title) => Err(error),
        }
    }

    fn save(&mut self, saved: Saved) -> anyhow::Result<()> {
        let Work {
            directory,
            workload,
            ..
        } = self.work;

        let ledger = workload.ledger.lock().encode(saved);
        directory.replace(LEDGER, &ledger)?;

        self.state.totals = self.monitor.totals.clone();
        self.state.problems = workload.problems.save()?;
        directory.save_state(self.state)
    }
}

/// What the steps do to the cluster, beside the load.
struct Work<'a> {
    directory: &'a Directory,
    access: &'a Access,
    own_servers: Option<&'a Servers>,
    workload: &'a Arc<Workload>,
    /// The destination of the log backup on a given cluster.
    log_destination: Option<String>,
    logged_percent: u8,
    filled_rows: u32,
}

impl Work<'_> {
    async fn perform(&self, step: Step, log_backup: &mut LogBackup) -> anyhow::Result<()> {
        let own_servers = || {
            self.own_servers
                .context("a fault needs the run's own servers")
        };

        match step {
            Step::Fill => self.workload.fill().await,
            Step::Upgrade => own_servers()?.upgrade().await,
            Step::Kills => own_servers()?.kill_each().await,
            Step::Replacement => own_servers()?.replace_last().await,
            Step::StartLog => self.start_log(log_backup).await,
            Step::Backup => self.back_up().await,
            Step::Compaction | Step::LastCompaction => self.compact().await,
            Step::Deletion => self.workload.delete_half().await,
            Step::Verification => {
                self.workload.until_watch_catches_up().await;
                self.workload.verify().await
            }
            Step::StopLog => {
                let now = self.workload.client.timestamp().await?;
                log_backup.stop(self.access, now).await
            }
            Step::LogCheck => self.check_log(log_backup).await,
            Step::FirstPeak
            | Step::Peak
            | Step::WarmUp
            | Step::FirstQuiet
            | Step::AfterReplacement
            | Step::Overload
            | Step::AfterOverload
            | Step::MiddleQuiet
            | Step::LastQuiet
            | Step::Reclaim => Ok(()),
        }
    }

    /// Returns the destination of the log backup, if the run has one.
    fn log(&self) -> Option<String> {
        match self.own_servers {
            Some(_) => Some(self.directory.path("log").display().to_string()),
            None => self.log_destination.clone(),
        }
    }

    async fn start_log(&self, log_backup: &mut LogBackup) -> anyhow::Result<()> {
        let Some(log) = self.log() else {
            return Ok(());
        };
        let rows = &self.workload.rows;

        let last_row = match self.logged_percent {
            100 => u32::MAX,
            percent => (u64::from(self.filled_rows) * u64::from(percent)).div_ceil(100) as u32,
        };

        let start_key = rows.key(0);
        let end_key = rows.key(last_row);
        log_backup
            .start(self.access, &log, &start_key, &end_key)
            .await
    }

    async fn check_log(&self, log_backup: &mut LogBackup) -> anyhow::Result<()> {
        let log = self.log().context("the run has no log")?;

        for defect in log_backup.find_defects(self.access, &log).await? {
            self.workload.problems.report(Problem::LogDefect, &defect);
        }
        Ok(())
    }

    /// Takes a backup, verifies it, and frees its space.
    async fn back_up(&self) -> anyhow::Result<()> {
        let path = self.directory.path("backup");
        remove_directory(&path)?;

        let backup = path.display().to_string();
        let prefix = format!("--prefix={}", self.workload.rows.table());
        self.access
            .run(&["backup", &backup, "--txn", &prefix])
            .await?;
        self.access.run(&["backup", "verify", &backup]).await?;

        remove_directory(&path)
    }

    /// Compacts all keys. A compaction of the prefix alone would leave the garbage in blob files,
    /// and the report would take that for data.
    async fn compact(&self) -> anyhow::Result<()> {
        self.access.run(&["compact"]).await
    }
}

//! Records a log backup with `tikv-ctl`, and restores it to a random time in a second cluster.
//!
//! What that cluster holds goes into the history as a read of the source at that time. The log
//! chooses which times it offers, so the model also notices a gap that it has not reported.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::reads::values_of;
use super::tool::{RestoredCluster, TIMEOUT, ctl, run_ctl, verify};
use super::{LOG_SOURCE, Operation, random_pause};
use crate::combined::client::pause;
use crate::combined::history::{Interval, Read};
use crate::combined::layout::{Api, KeyMode, Table};
use crate::combined::world::World;

/// A base fails if a range deletion or a long fault meets it.
const BASE_ATTEMPTS_MAX: usize = 3;
/// How long operations on ranges spare the tables after the base.
const SPARED_TIME_MAX: Duration = Duration::from_secs(10);
/// How long the log then runs beside them.
const EXPOSED_TIME_MAX: Duration = Duration::from_secs(4);
const MOMENT_INTERVAL: Duration = Duration::from_millis(100);

/// A time to which the log may be restored.
struct Moment {
    ts: u64,
    /// When PD has allocated the timestamp.
    interval: Interval,
}

/// The log of the tables with one number.
struct Log<'a> {
    world: &'a World,
    table_number: usize,
    home: PathBuf,
    moments: Vec<Moment>,
}

pub(super) async fn run(world: &World, rng: &mut StdRng) {
    if world.release.is_running() {
        return;
    }

    let mut log = Log {
        world,
        table_number: world.client.layout.any_table(rng).number,
        home: world
            .backup_directory
            .join(format!("log-{}", world.now().as_millis())),
        moments: Vec::new(),
    };

    match log.record_and_restore(rng).await {
        // Otherwise the end of the run removes the files.
        Ok(()) => drop(std::fs::remove_dir_all(&log.home)),
        Err(error) => world.report_violation(format!("{}: {error:#}", log.home.display())),
    }
}

impl Log<'_> {
    fn destination(&self) -> String {
        self.home.join("log").display().to_string()
    }

    fn tables(&self) -> Vec<Table> {
        let mut tables = self.world.client.layout.tables();

        // Raw keys have versions only under API V2.
        let has_versions =
            |table: &Table| table.mode == KeyMode::Txn || self.world.profile.api == Api::V2;
        tables.retain(|table| table.number == self.table_number && has_versions(table));
        tables
    }

    async fn record_and_restore(&mut self, rng: &mut StdRng) -> anyhow::Result<()> {
        let world = self.world;
        std::fs::create_dir_all(&self.home)?;

        // The test's GC deletes the barriers that it finds in its way.
        let gc_hold = world.snapshot().await;

        *world.spared_tables.lock() = Some(self.table_number);
        let has_base = self.take_base().await?;
        if has_base {
            self.note_moments_for(SPARED_TIME_MAX.mul_f64(rng.random()))
                .await;
        }
        *world.spared_tables.lock() = None;

        if has_base {
            self.go_on_exposed(rng).await?;
            world.note_activity(Operation::LogBackup, &self.tables(), gc_hold.requested);
        }
        self.stop().await?;
        drop(gc_hold);

        match has_base {
            true => self.restore_and_read(rng).await,
            false => Ok(()),
        }
    }

    /// Runs a subcommand of `tikv-ctl log`, and returns whether it has succeeded.
    async fn command(&self, words: &[&str]) -> anyhow::Result<bool> {
        let mut command = ctl(&self.world.pd_endpoints)?;
        if self.world.profile.api == Api::V2 {
            command.arg("--keyspace=DEFAULT");
        }

        command.args([TIMEOUT, "log"]).args(words);
        run_ctl(self.world, command, &self.output_of(words[0])).await
    }

    fn output_of(&self, subcommand: &str) -> PathBuf {
        self.home.join(subcommand).with_extension("txt")
    }

    /// Starts the log unless it is running. Returns whether it has a new base.
    async fn take_base(&self) -> anyhow::Result<bool> {
        let prefix = format!("--prefix=t{}/", self.table_number);

        for _ in 0..BASE_ATTEMPTS_MAX {
            if self
                .command(&["start", &self.destination(), &prefix])
                .await?
            {
                return Ok(true);
            }
            self.world.client.back_off().await;
        }
        Ok(false)
    }

    async fn note_moments_for(&mut self, length: Duration) {
        let world = self.world;
        let end = world.now() + length;

        while world.now() < end && !world.is_stopping() {
            let snapshot = world.snapshot().await;
            self.moments.push(Moment {
                ts: snapshot.ts,
                interval: world.since(snapshot.requested),
            });
            pause(MOMENT_INTERVAL).await;
        }
    }

    /// Lets the log run beside range deletions and ingests. Some logs are paused meanwhile.
    async fn go_on_exposed(&mut self, rng: &mut StdRng) -> anyhow::Result<()> {
        let is_paused = rng.random() && self.command(&["pause"]).await?;
        self.note_moments_for(EXPOSED_TIME_MAX.mul_f64(rng.random()))
            .await;

        match is_paused {
            true => drop(self.command(&["resume"]).await?),
            false => random_pause(EXPOSED_TIME_MAX, rng).await,
        }
        Ok(())
    }

    /// Repeats the command until no task is left. The run fails if that does not happen in time.
    async fn stop(&self) -> anyhow::Result<()> {
        while !self.command(&["stop"]).await? {
            if std::fs::read_to_string(self.output_of("stop"))?.contains("has no log backup") {
                break;
            }
            self.world.client.back_off().await;
        }
        Ok(())
    }

    /// Returns the moments that the log says it can restore.
    async fn restorable_moments(&self) -> anyhow::Result<Vec<&Moment>> {
        let description = verify("log", Path::new(&self.destination())).await?;
        let mut moments = Vec::new();

        for window in description["windows"]
            .as_array()
            .context("a log has no windows")?
        {
            let bound = |name: &str| window[name].as_str().unwrap_or_default().parse::<u64>();
            let window = bound("from")?..=bound("to")?;
            moments.extend(
                self.moments
                    .iter()
                    .filter(|moment| window.contains(&moment.ts)),
            );
        }
        Ok(moments)
    }

    async fn restore_and_read(&self, rng: &mut StdRng) -> anyhow::Result<()> {
        let world = self.world;
        let moments = self.restorable_moments().await?;

        // The end of a window is where a checkpoint that is too high would show.
        let moment = match rng.random() {
            true => moments.last(),
            false => moments.choose(rng),
        };
        let Some(moment) = moment else {
            return Ok(());
        };

        let arguments = [self.destination(), format!("--to-time={}", moment.ts)];
        let target = RestoredCluster::start(world, &self.home, arguments).await?;

        for table in self.tables() {
            let span = table.all_rows();
            let pairs = target.scan(&span).await;

            // A later raw write may have taken an earlier timestamp from its store's cache.
            let (ts, interval) = match table.mode {
                KeyMode::Txn => (moment.ts, moment.interval),
                KeyMode::Raw => (u64::MAX, world.since(moment.interval.began)),
            };
            let read = Read {
                source: LOG_SOURCE.to_owned(),
                values: values_of(world, &span, pairs),
                span,
                ts,
                interval,
            };
            world.history.lock().reads.push(read);
        }
        Ok(())
    }
}

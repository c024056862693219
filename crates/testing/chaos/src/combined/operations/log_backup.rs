//! Records a log backup with `tikv-ctl`, and restores it to a random time in a second cluster.
//!
//! What that cluster holds goes into the history as a read of the source at that time. The log
//! chooses which times it offers, so the model also notices a gap that it has not reported.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join3;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::reads::values_of;
use super::tool::{RestoredCluster, try_ctl, verify};
use super::{LOG_SOURCE, Operation};
use crate::combined::history::{Interval, Read};
use crate::combined::layout::{Api, KeyMode, Table};
use crate::combined::world::World;
use crate::polling::pause;

/// A base fails if a long fault meets it.
const BASE_ATTEMPTS_MAX: usize = 3;
/// How long the log runs by itself after its first base.
const QUIET_TIME_MAX: Duration = Duration::from_secs(8);
/// How long it then runs beside further commands, and again after them.
const STEP_TIME_MAX: Duration = Duration::from_secs(3);
/// A raw write may take a timestamp that its store has fetched so much earlier.
const RAW_TS_AGE_MAX: Duration = Duration::from_millis(25);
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

        let has_base = self.take_base().await;
        if has_base {
            self.moments = self.go_on(rng).await;
            world.note_activity(Operation::LogBackup, &self.tables(), gc_hold.requested);
        }
        world
            .repeat_after_recovery(async || self.stop().await)
            .await;
        drop(gc_hold);

        match has_base {
            true => self.restore_and_read(rng).await,
            false => Ok(()),
        }
    }

    /// Runs a subcommand of `tikv-ctl log`, and returns whether it has succeeded.
    async fn command(&self, words: &[&str]) -> bool {
        try_ctl(self.world, &[&["log"], words].concat())
            .await
            .is_ok()
    }

    /// Starts the log unless it is running. Returns whether it has a new base.
    async fn take_base(&self) -> bool {
        let prefix = format!("--prefix=t{}/", self.table_number);

        for _ in 0..BASE_ATTEMPTS_MAX {
            if self.command(&["start", &self.destination(), &prefix]).await {
                return true;
            }
            self.world.client.back_off().await;
        }
        false
    }

    async fn moments_during(&self, length: Duration) -> Vec<Moment> {
        let world = self.world;
        let end = world.now() + length;
        let mut moments = Vec::new();

        while world.now() < end && !world.is_stopping() {
            let snapshot = world.snapshot().await;
            moments.push(Moment {
                ts: snapshot.ts,
                interval: world.since(snapshot.requested),
            });
            pause(MOMENT_INTERVAL).await;
        }
        moments
    }

    /// Lets the log run, either with a pause or with overlapping bases and truncations.
    async fn go_on(&self, rng: &mut StdRng) -> Vec<Moment> {
        let mut moments = self
            .moments_during(QUIET_TIME_MAX.mul_f64(rng.random()))
            .await;
        let step = STEP_TIME_MAX.mul_f64(rng.random());

        if rng.random() {
            self.command(&["pause"]).await;
            moments.extend(self.moments_during(step).await);
            self.command(&["resume"]).await;
        } else {
            let renew = async || {
                self.take_base().await;
                self.command(&["truncate", &self.destination(), "--until=now"])
                    .await;
            };
            let (during_renewals, (), ()) =
                join3(self.moments_during(step), renew(), renew()).await;
            moments.extend(during_renewals);
        }

        moments.extend(self.moments_during(step).await);
        moments
    }

    /// Repeats the command until no task is left. The run fails if that does not happen in time.
    async fn stop(&self) {
        while let Err(printed) = try_ctl(self.world, &["log", "stop"]).await
            && !printed.contains("has no log backup")
        {
            self.world.client.back_off().await;
        }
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

            let Interval { began, ended } = moment.interval;
            let (ts, ended) = match table.mode {
                KeyMode::Txn => (moment.ts, ended),
                // A value goes on expiring in the second cluster.
                KeyMode::Raw if world.profile.has(Operation::RawWriteWithTtl) => {
                    (u64::MAX, world.now())
                }
                KeyMode::Raw => (u64::MAX, ended + RAW_TS_AGE_MAX),
            };
            let read = Read {
                source: LOG_SOURCE.to_owned(),
                values: values_of(world, &span, pairs),
                span,
                ts,
                interval: Interval { began, ended },
            };
            world.history.lock().reads.push(read);
        }
        Ok(())
    }
}

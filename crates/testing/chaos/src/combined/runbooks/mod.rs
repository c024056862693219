//! Drills of the manual's runbooks, under the writes of the combined test and against its model.
//!
//! A seed drills one runbook four times: on servers that were killed and on ones that have stopped
//! cleanly, each with commands that run to their end and with ones that are killed and repeated.
//! The model accepts a lost write only if a command has announced the loss.

mod commands;
mod failures;
mod manual;
mod recoveries;

use anyhow::{Context as _, bail, ensure};
use tokio::time::Instant;

pub(super) use self::manual::Runbook;
use super::history::Outcome;
use super::maintenance::STOP_TIMEOUT;
use super::{CATCH_UP_TIMEOUT, HEALTH_POLL_INTERVAL, Run};
use crate::cluster::Server;
use crate::polling::pause;

/// So many acknowledged writes show that the clients make progress.
const PROGRESS_WRITES: usize = 30;

/// How the servers of a drill stop.
#[derive(Clone, Copy, Debug)]
enum Stop {
    Killed,
    Clean,
}

#[derive(Clone, Copy, Debug)]
enum Commands {
    Uninterrupted,
    KilledAndRepeated,
}

/// One failure, and the operator's response to it.
struct Drill<'r, 'a> {
    run: &'r mut Run<'a>,
    runbook: Runbook,
    stop: Stop,
    commands: Commands,
    /// The server that fails first.
    victim: usize,
    /// The number and the store id of a server that the operator names as lost.
    failed: Option<(usize, u64)>,
    /// All that the commands have printed.
    transcript: String,
}

impl Run<'_> {
    pub(super) async fn drill(&mut self, runbook: Runbook) -> anyhow::Result<()> {
        for commands in [Commands::Uninterrupted, Commands::KilledAndRepeated] {
            for stop in [Stop::Killed, Stop::Clean] {
                let name = format!("drill {runbook:?}, servers: {stop:?}, commands: {commands:?}");
                self.log(&name);

                let mut drill = Drill {
                    victim: self.world.profile.victim,
                    run: self,
                    runbook,
                    stop,
                    commands,
                    failed: None,
                    transcript: String::new(),
                };
                drill.perform().await.context(name)?;
            }
        }
        Ok(())
    }
}

impl Drill<'_, '_> {
    async fn perform(&mut self) -> anyhow::Result<()> {
        self.until_clients_write().await?;
        self.run.until_healthy().await?;

        match self.runbook {
            Runbook::MostServersLost => self.lose_most_servers().await?,
            Runbook::AllPdDataLost => self.lose_all_pd_data().await?,
            Runbook::MostStoresLost => self.lose_most_stores().await?,
            Runbook::MostPdMembersLost => self.lose_most_pd_members().await?,
            Runbook::MostServersFromCopies => self.restore_most_servers().await?,
            Runbook::OnlyCopiesLeft => self.keep_only_copies().await?,
            Runbook::ServerLost => self.lose_one_server().await?,
            Runbook::Restart => self.drain_and_restart().await?,
            Runbook::OneUnreachable => self.stop_one_server().await?,
            Runbook::TwoUnreachable => self.stop_two_servers().await?,
            Runbook::FullDisk => self.fill_disk().await?,
            Runbook::CorruptReplica => self.restore_one_server().await?,
            Runbook::CorruptSst => self.corrupt_sst().await?,
            Runbook::StartedByMistake => self.start_on_empty_directory().await?,
            Runbook::CorruptDocument => self.corrupt_document().await?,
        }

        self.until_clients_write().await?;
        self.run.until_healthy().await
    }

    fn server(&mut self, number: usize) -> &mut Server {
        &mut self.run.cluster.servers[number]
    }

    /// Returns the numbers of a cluster of three, the victim's first.
    fn three_servers(&self) -> [usize; 3] {
        [0, 1, 2].map(|offset| (self.victim + offset) % 3)
    }

    /// Returns how often a server has logged `words`, in all its runs.
    fn times_logged(&mut self, number: usize, words: &str) -> usize {
        self.server(number).process().log().matches(words).count()
    }

    /// Stops these servers at the same time.
    async fn stop(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        for &number in numbers {
            self.run.cluster.check_running_one(number)?;

            match self.stop {
                Stop::Killed => self.server(number).process().kill()?,
                Stop::Clean => self.server(number).process().terminate()?,
            }
        }

        if let Stop::Clean = self.stop {
            for &number in numbers {
                let status = self.server(number).process().wait(STOP_TIMEOUT).await?;
                ensure!(status.success(), "server {number} stopped with {status}");
            }
        }
        Ok(())
    }

    /// Polls `condition`. Unlike the waits of [`Run`], it lets servers be down.
    async fn until(
        &mut self,
        what: &str,
        mut condition: impl AsyncFnMut(&mut Self) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;

        while !condition(self).await? {
            if let Some(violation) = self.run.world.violation() {
                bail!(violation);
            }
            ensure!(Instant::now() < deadline, "timed out waiting for {what}");
            pause(HEALTH_POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn until_status_is(&mut self, exit_code: i32) -> anyhow::Result<()> {
        let what = format!("`status` to exit with {exit_code}");

        self.until(&what, async |drill| {
            let output = drill.run.cluster.ctl(&["status"])?;
            Ok(output.status.code() == Some(exit_code))
        })
        .await
    }

    async fn until_clients_write(&mut self) -> anyhow::Result<()> {
        let began = self.run.world.now();

        self.until("acknowledged writes", async |drill| {
            let history = drill.run.world.history.lock();
            let acknowledged = history
                .writes
                .iter()
                .filter(|write| write.outcome == Outcome::Applied && write.interval.began > began);

            Ok(acknowledged.count() >= PROGRESS_WRITES)
        })
        .await
    }
}

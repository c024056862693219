//! Runs the `tikv-ctl` commands of a runbook, and kills and repeats them.

use std::fs;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::RngExt as _;
use test_cluster::Process;
use tokio::time::Instant;

use super::{Commands, Drill};
use crate::combined::{CATCH_UP_TIMEOUT, HEALTH_POLL_INTERVAL};
use crate::polling::pause;

/// The first run of a command is killed after this time, and each further run later by a factor.
const FIRST_KILL_DELAY: Duration = Duration::from_millis(20);
const KILL_DELAY_FACTORS: std::ops::Range<f64> = 1.2..2.0;

/// The exit codes of `tikv-ctl status` for a cluster that is not healthy.
pub(super) const DEGRADED: i32 = 3;
pub(super) const AT_RISK: i32 = 4;
pub(super) const DOWN: i32 = 5;

/// An operator repeats a failed command only if its error asks for that.
const REQUESTS_TO_REPEAT: [&str; 3] = ["run this command again", "try again", "check again"];

impl Drill<'_, '_> {
    /// Runs all commands of the runbook.
    pub(super) async fn follow_manual(&mut self) -> anyhow::Result<()> {
        let commands = self.runbook.commands("tikv-ctl");
        ensure!(!commands.is_empty(), "the chapter has no commands");

        for command in commands {
            self.ctl(command).await?;
        }
        Ok(())
    }

    /// Runs a command of the manual until one run has ended by itself and has done its work.
    pub(super) async fn ctl(&mut self, command: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let mut kill_delay = match self.commands {
            Commands::Uninterrupted => CATCH_UP_TIMEOUT,
            Commands::KilledAndRepeated => FIRST_KILL_DELAY,
        };
        let mut kills = 0;

        loop {
            let (status, output) = self.run_for(command, kill_delay).await?;
            self.transcript += &output;
            ensure!(
                Instant::now() < deadline,
                "`{command}` does not end: {output}"
            );

            let Some(status) = status else {
                kills += 1;
                kill_delay = kill_delay.mul_f64(self.run.rng.random_range(KILL_DELAY_FACTORS));
                continue;
            };

            let is_verdict = matches!(status.code(), Some(DEGRADED | AT_RISK | DOWN));
            let was_done_before = kills > 0 && output.contains("nothing to recover");
            if status.success() || is_verdict || was_done_before {
                self.run
                    .log(&format!("  `{command}` has ended, after {kills} kills"));
                return Ok(());
            }

            let error = output.lines().last().unwrap_or_default();
            ensure!(
                REQUESTS_TO_REPEAT.iter().any(|text| error.contains(text)),
                "`{command}` has failed after {kills} kills: {output}"
            );
            self.run.log(&format!("  `{command}` says: {error}"));
            pause(HEALTH_POLL_INTERVAL).await;
        }
    }

    /// Returns the exit status, unless the command had to be killed, and all that it has printed.
    async fn run_for(
        &self,
        command: &str,
        limit: Duration,
    ) -> anyhow::Result<(Option<ExitStatus>, String)> {
        let line = self.fill_in(command);
        let cluster = &self.run.cluster;
        let command = cluster.ctl_command(&Vec::from_iter(line.split(' ')))?;

        let log = cluster.servers[self.victim].home().join("tikv-ctl.log");
        fs::write(&log, "").context("empty the log of tikv-ctl")?;

        let mut process = Process::spawn_command("tikv-ctl", command, &log)?;
        let status = process.wait(limit).await.ok();
        process.kill()?;

        Ok((status, process.log()))
    }

    /// Replaces the manual's placeholders, and confirms in advance.
    fn fill_in(&self, command: &str) -> String {
        let servers = &self.run.cluster.servers;
        let mut status_addresses =
            Vec::from_iter(servers.iter().map(|server| server.status.to_string()));

        let mut command = command.to_owned();
        if let Some((number, store_id)) = self.failed {
            status_addresses.remove(number);
            command += &format!(" --failed {store_id}");
        }

        let mut line = command
            .replace("STATUS_ADDRESSES", &status_addresses.join(","))
            .replace("ADDRESS", &servers[self.victim].store_proxy.to_string());

        if line.starts_with("recover") && !line.contains("--dry-run") {
            line += " --yes";
        }
        line
    }
}

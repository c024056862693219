//! The operations that an operator runs on whole servers, under load: upgrade, recovery, and the
//! return to copies.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::seq::IteratorRandom as _;
use test_cluster::binaries;

use super::damage::{Damage, copy_directory, copy_of};
use super::history::{Interval, NEVER, Time};
use super::operations::Operation;
use super::{CATCH_UP_TIMEOUT, Run};
use crate::POLL_INTERVAL;
use crate::cluster::Server;
use crate::polling::{pause, retry};

pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long the clients run before the copies are taken, and then in the abandoned history. After
/// that time, the timestamps of a restarted PD are no longer ahead of the clock.
const HISTORY_LENGTH: Duration = Duration::from_secs(6);

impl Run<'_> {
    /// Restarts each server with the current program. With `recovery_before`, a recovery runs
    /// before the step of that number, while the versions are mixed.
    pub(super) async fn upgrade(&mut self, recovery_before: Option<usize>) -> anyhow::Result<()> {
        let began = self.world.now();
        for number in 0..self.cluster.servers.len() {
            if recovery_before == Some(number) {
                self.recover().await?;
            }
            self.until_healthy().await?;

            let process = self.cluster.servers[number].process();
            let stopped = process.stop(STOP_TIMEOUT).await;
            stopped.with_context(|| format!("server {number}"))?;

            let server = &mut self.cluster.servers[number];
            server.program = binaries::tikv_server()?;
            if self.world.profile.is_encrypted {
                self.world.at_rest.configure(server.home(), 0)?;
            }
            self.cluster.restart(number)?;
            self.log(&format!("server {number} is upgraded"));
        }

        // Until the last store has registered again, PD and its clients see its old version.
        self.until_healthy().await?;

        self.world
            .note_activity_everywhere(Operation::Upgrade, began);

        if self.world.profile.is_encrypted {
            self.rewrite_plain_files().await?;
        }
        Ok(())
    }

    /// Repeats the command, because a store rejects it while a client's compaction runs.
    async fn rewrite_plain_files(&mut self) -> anyhow::Result<()> {
        let rewrite = async || self.cluster.ctl_checked(&["encryption", "rewrite"]);
        retry(CATCH_UP_TIMEOUT, RETRY_INTERVAL, rewrite).await?;

        self.world.at_rest.seal();
        self.log("all plain files are rewritten");
        Ok(())
    }

    /// Loses two of the four servers for good, recovers from the others, and adds two empty ones.
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        let victim = self.world.profile.victim;
        let others = (0..self.cluster.servers.len()).filter(|number| *number != victim);
        let second = others.choose(&mut self.rng).context("one server only")?;
        let lost = [victim, second];

        let began = self.begin_loss_period().await?;
        for number in lost {
            self.cluster.servers[number].wipe()?;
            self.cluster.servers[number].program = binaries::tikv_server()?;

            // The upgraded servers encrypt already, so the cluster rejects a new one that does not.
            let profile = &self.world.profile;
            if profile.is_encrypted && profile.has(Operation::Upgrade) {
                let home = self.cluster.servers[number].home();
                self.world.at_rest.configure(home, 0)?;
            }
        }
        self.log(&format!("servers {lost:?} are lost"));

        self.remove_lost_stores(lost).await?;
        self.end_loss_period();
        self.log("the recovery is complete");

        for number in lost {
            self.cluster.join_again(number)?;
        }
        self.until_healthy().await?;
        self.world
            .note_activity_everywhere(Operation::Recovery, began);
        Ok(())
    }

    /// Copies the directories of all servers, lets the cluster go on, and returns it to the copies.
    pub(super) async fn return_to_copies(&mut self) -> anyhow::Result<()> {
        self.within_timeout("a pause", pause(HISTORY_LENGTH))
            .await?;

        self.open_loss_period();
        let began =
            self.restart_all(|server| copy_directory(&server.data_directory(), &copy_of(server)))?;
        self.log("all servers are copied");

        self.until_healthy().await?;
        self.within_timeout("a pause", pause(HISTORY_LENGTH))
            .await?;

        let ended = self.restart_all(|server| {
            server.wipe()?;
            copy_directory(&copy_of(server), &server.data_directory())
        })?;
        self.world.history.lock().abandoned = Some(Interval { began, ended });
        self.log("all servers have returned to their copies");

        self.end_loss_period();
        self.until_healthy().await
    }

    /// Kills all servers, and starts them after `change`. Returns a time at which none has run.
    fn restart_all(
        &mut self,
        change: impl Fn(&mut Server) -> anyhow::Result<()>,
    ) -> anyhow::Result<Time> {
        for server in &mut self.cluster.servers {
            server.process().kill()?;
        }

        self.cluster.servers.iter_mut().try_for_each(change)?;
        let stopped_at = self.world.now();

        for number in 0..self.cluster.servers.len() {
            self.cluster.restart(number)?;
        }
        Ok(stopped_at)
    }

    /// Tells the model that the writes from now on may be lost, and returns that time.
    pub(super) async fn begin_loss_period(&mut self) -> anyhow::Result<Time> {
        // `healthy` promises that the survivors have every write that was acknowledged before. The
        // period opens first, so that no client misses it.
        self.until_healthy().await?;
        let began = self.open_loss_period();

        self.until_healthy().await?;
        Ok(began)
    }

    /// Like [`Run::begin_loss_period`], for survivors that are a majority of each region.
    pub(super) fn open_loss_period(&self) -> Time {
        let began = self.world.now();
        let period = Interval {
            began,
            ended: NEVER,
        };

        self.world.history.lock().recoveries.push(period);
        began
    }

    pub(super) fn end_loss_period(&self) {
        if let Some(period) = self.world.history.lock().recoveries.last_mut() {
            period.ended = self.world.now();
        }
    }

    /// Follows the runbook for a store that a corrupt SST keeps from starting. Returns `violation`
    /// if that is not what has happened.
    pub(super) async fn replace_victim_or(
        &mut self,
        violation: anyhow::Error,
    ) -> anyhow::Result<()> {
        let victim = self.world.profile.victim;
        let process = self.cluster.servers[victim].process();
        let last_error = process.complaints().pop().unwrap_or_default();
        let cannot_start = process.exit_status()?.is_some()
            && last_error.contains("failed to run the server")
            && last_error.contains("checksum mismatch");
        if !cannot_start || !self.damages.counts.contains_key(&Damage::FlippedBit) {
            return Err(violation);
        }

        // The other faults end first, because the removal needs PD.
        self.damages.heal(&mut self.cluster, &mut self.faults)?;
        self.faults.take_over(victim);
        while !self.faults.heal(&mut self.cluster)? {
            pause(POLL_INTERVAL).await;
        }
        self.cluster.servers[victim].wipe()?;

        let declare = async || self.declare_destroyed(victim);
        retry(CATCH_UP_TIMEOUT, RETRY_INTERVAL, declare).await?;
        self.cluster.join_again(victim)?;
        self.faults.release();

        self.log(&format!(
            "server {victim} does not start with its flipped bit, and is replaced"
        ));
        Ok(())
    }

    /// Repeats the recovery until PD lists no lost store. An attempt fails if a PD leader that has
    /// lost its quorum has not stepped down yet.
    async fn remove_lost_stores(&self, lost: [usize; 2]) -> anyhow::Result<()> {
        let log_failure =
            |error: &anyhow::Error| self.log(&format!("the recovery has failed: {error:#}"));

        let remove = async || self.try_to_remove(lost).inspect_err(log_failure);
        retry(CATCH_UP_TIMEOUT, RETRY_INTERVAL, remove).await
    }

    fn try_to_remove(&self, lost: [usize; 2]) -> anyhow::Result<()> {
        let output = self.cluster.ctl(&["recover", "--yes"])?;
        let printed = String::from_utf8_lossy(&output.stderr);
        let is_complete = output.status.success() || printed.contains("nothing to recover");
        ensure!(is_complete, "{}", printed.trim());

        // If every region has kept its quorum, the recovery has removed no store.
        lost.into_iter()
            .try_for_each(|number| self.declare_destroyed(number))
    }

    /// Frees the address of a wiped server, unless its store is a tombstone already.
    fn declare_destroyed(&self, number: usize) -> anyhow::Result<()> {
        let address = self.cluster.servers[number].store_proxy.to_string();
        let stores = self.cluster.ctl_list(&["store"])?;
        if stores
            .iter()
            .all(|store| store["address"] != address.as_str())
        {
            return Ok(());
        }

        let command = ["decommission", "--destroyed", &address];
        self.cluster.ctl_checked(&command).map(drop)
    }
}

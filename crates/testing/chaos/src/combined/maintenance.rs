//! The operations that an operator runs on whole servers, under load: upgrade and recovery.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use integration_tests::binaries;
use rand::seq::IteratorRandom as _;
use tokio::time::Instant;

use super::client::pause;
use super::history::{Interval, NEVER};
use super::operations::Operation;
use super::{CATCH_UP_TIMEOUT, Run};

const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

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
            process.terminate()?;
            let status = process.wait(STOP_TIMEOUT).await?;
            ensure!(status.success(), "server {number} stopped with {status}");

            self.cluster.servers[number].program = binaries::tikv_server()?;
            self.cluster.restart(number)?;
            self.log(&format!("server {number} is upgraded"));
        }

        self.until_healthy().await?;
        self.world
            .note_activity_everywhere(Operation::Upgrade, began);
        Ok(())
    }

    /// Loses two of the four servers for good, recovers from the others, and adds two empty ones.
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        let victim = self.world.profile.victim;
        let others = (0..self.cluster.servers.len()).filter(|number| *number != victim);
        let second = others.choose(&mut self.rng).context("one server only")?;
        let lost = [victim, second];

        // `healthy` promises that the survivors have every write that was acknowledged before. The
        // period opens first, so that no client misses it.
        self.until_healthy().await?;
        let began = self.world.now();
        let period = Interval {
            began,
            ended: NEVER,
        };
        self.world.history.lock().recoveries.push(period);
        self.until_healthy().await?;

        for number in lost {
            self.cluster.servers[number].wipe()?;
            self.cluster.servers[number].program = binaries::tikv_server()?;
        }
        self.log(&format!("servers {lost:?} are lost"));

        self.remove_lost_stores(lost).await?;
        if let Some(period) = self.world.history.lock().recoveries.last_mut() {
            period.ended = self.world.now();
        }
        self.log("the recovery is complete");

        for number in lost {
            self.cluster.join_again(number)?;
        }
        self.until_healthy().await?;
        self.world
            .note_activity_everywhere(Operation::Recovery, began);
        Ok(())
    }

    /// Repeats the recovery until PD lists no lost store. An attempt fails if a PD leader that has
    /// lost its quorum has not stepped down yet.
    async fn remove_lost_stores(&self, lost: [usize; 2]) -> anyhow::Result<()> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while let Err(error) = self.try_to_remove(lost) {
            ensure!(Instant::now() < deadline, "the recovery failed: {error:#}");
            self.log(&format!("the recovery is repeated: {error:#}"));
            pause(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    fn try_to_remove(&self, lost: [usize; 2]) -> anyhow::Result<()> {
        let output = self.cluster.ctl(&["recover", "--yes"])?;
        let printed = String::from_utf8_lossy(&output.stderr);
        let is_complete = output.status.success() || printed.contains("nothing to recover");
        ensure!(is_complete, "{}", printed.trim());

        // If every region has kept its quorum, the recovery has removed no store.
        let stores = self.cluster.ctl_list(&["store"])?;
        for number in lost {
            let address = self.cluster.servers[number].store_proxy.to_string();
            if stores
                .iter()
                .any(|store| store["address"] == address.as_str())
            {
                let output = self
                    .cluster
                    .ctl(&["decommission", "--destroyed", &address])?;
                ensure!(
                    output.status.success(),
                    "failed to remove {address}: {output:?}"
                );
            }
        }
        Ok(())
    }
}

//! The drills of `docs/operate/recovery.md`, and the old copies that lead there.

use std::fs;

use anyhow::{Context as _, bail};
use serde_json::Value;
use test_cluster::get;

use super::commands::DOWN;
use super::{Commands, Drill, Stop};
use crate::combined::damage::{COPY_AGE, copy_directory, copy_of};
use crate::polling::pause;

/// What `tikv-ctl recover` says before it loses writes.
const LOST_REPLICAS_NOTICE: &str = "writes that only the lost replicas had are lost";
const OLD_COPY_NOTICE: &str = "Writes after the newest copy";

impl Drill<'_, '_> {
    pub(super) async fn lose_most_servers(&mut self) -> anyhow::Result<()> {
        let [first, second, survivor] = self.three_servers();

        self.run.begin_loss_period().await?;
        self.stop(&[first, second, survivor]).await?;
        self.start_without_quorum(&[survivor]).await?;

        self.recover(LOST_REPLICAS_NOTICE).await?;
        self.replace(&[first, second])
    }

    pub(super) async fn lose_most_stores(&mut self) -> anyhow::Result<()> {
        let mut lost = None;
        self.until("two stores that share regions", async |drill| {
            lost = drill.stores_to_lose()?;
            Ok(lost.is_some())
        })
        .await?;
        let lost = lost.context("no stores were picked")?;

        self.run.begin_loss_period().await?;
        self.stop(&lost).await?;
        self.until_pd_serves().await?;

        self.recover(LOST_REPLICAS_NOTICE).await?;
        self.replace(&lost)
    }

    /// Returns the server without a PD member, and one with which it shares several regions.
    fn stores_to_lose(&self) -> anyhow::Result<Option<[usize; 2]>> {
        /// Some of them may move before the stores are lost.
        const SHARED_REGIONS_MIN: usize = 3;

        let cluster = &self.run.cluster;
        let members = Value::from(cluster.ctl_list(&["members"])?).to_string();
        let without_member = cluster
            .servers
            .iter()
            .position(|server| !members.contains(&server.pd_proxy.to_string()))
            .context("every server has a PD member")?;

        let client = &self.run.world.client;
        let stores = client.stores();
        let routes = client.routes();
        let shared_regions = |pair: &[usize; 2]| {
            let addresses = pair.map(|number| cluster.servers[number].store_proxy.to_string());

            let shared = routes.iter().filter(|route| {
                let peers = route.region.get_peers().iter();
                let hosts = Vec::from_iter(peers.filter_map(|peer| stores.get(&peer.store_id)));

                addresses.iter().all(|address| hosts.contains(&address))
            });
            shared.count()
        };

        Ok((0..cluster.servers.len())
            .filter(|number| *number != without_member)
            .map(|number| [without_member, number])
            .find(|pair| shared_regions(pair) >= SHARED_REGIONS_MIN))
    }

    /// The command is a server with one more flag, and is killed as soon as it leads.
    pub(super) async fn lose_most_pd_members(&mut self) -> anyhow::Result<()> {
        let [command] = self.runbook.commands("pd-server FLAGS")[..] else {
            bail!("the chapter has more than one start of PD");
        };

        let [first, second, survivor] = self.three_servers();
        self.stop(&[first, second, survivor]).await?;
        self.remove_pd_data(&[first, second])?;
        self.start_without_quorum(&[first, second]).await?;

        self.run.cluster.restart_with(survivor, &[command])?;
        if let Commands::KilledAndRepeated = self.commands {
            self.until_pd_serves().await?;
            self.server(survivor).process().kill()?;
            self.run.cluster.restart_with(survivor, &[command])?;
        }
        self.run.until_healthy().await?;

        // The flag acts again only after a start without it.
        self.stop(&[survivor]).await?;
        self.run.cluster.restart(survivor)
    }

    pub(super) async fn lose_all_pd_data(&mut self) -> anyhow::Result<()> {
        let servers = self.three_servers();
        self.stop(&servers).await?;
        self.remove_pd_data(&servers)?;
        self.start_without_quorum(&servers).await?;

        self.follow_manual().await
    }

    pub(super) async fn restore_most_servers(&mut self) -> anyhow::Result<()> {
        let [first, second, _] = self.three_servers();
        self.take_copies(&[first]).await?;
        self.take_copies(&[second]).await?;

        self.run.begin_loss_period().await?;
        self.restore_copies(&[first, second]).await?;

        self.recover(LOST_REPLICAS_NOTICE).await
    }

    pub(super) async fn keep_only_copies(&mut self) -> anyhow::Result<()> {
        let [first, second, current] = self.three_servers();

        match self.stop {
            // Two snapshots of one moment have every acknowledged write, but the last ones only in
            // a Raft log. So the model tolerates no loss right up to the kill.
            Stop::Killed => {
                self.until_clients_write().await?;
                self.run.open_loss_period();
                self.take_copies(&[first, second]).await?;
            }
            // The recovery must continue from the later copy.
            Stop::Clean => {
                self.take_copies(&[first]).await?;
                self.run.begin_loss_period().await?;
                self.take_copies(&[second]).await?;
            }
        }
        self.failed = Some((current, self.store_id(current)?));

        self.restore_copies(&[first, second]).await?;
        self.stop(&[current]).await?;

        self.recover(OLD_COPY_NOTICE).await?;
        self.replace(&[current])
    }

    fn store_id(&self, number: usize) -> anyhow::Result<u64> {
        let address = self.run.cluster.servers[number].store_proxy.to_string();

        let mut stores = self.run.world.client.stores().into_iter();
        let found = stores.find_map(|(store_id, other)| (other == address).then_some(store_id));
        found.with_context(|| format!("PD lists no store at {address}"))
    }

    /// Follows the runbook. Unless a command has printed `notice`, the model accepts no loss.
    async fn recover(&mut self, notice: &str) -> anyhow::Result<()> {
        self.until_status_is(DOWN).await?;
        self.follow_manual().await?;

        if self.transcript.contains(notice) {
            self.run.end_loss_period();
        } else {
            self.run.log("  no command has announced a loss");
            self.run.world.history.lock().recoveries.pop();
        }
        Ok(())
    }

    /// Copies the directories of servers, and lets the servers run until PD knows a later state.
    pub(super) async fn take_copies(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        self.stop(numbers).await?;

        for &number in numbers {
            let server = self.server(number);
            copy_directory(&server.data_directory(), &copy_of(server))?;
            self.run.cluster.restart(number)?;
        }

        self.run.until_healthy().await?;
        pause(COPY_AGE).await;
        Ok(())
    }

    /// Starts servers on their copies, and waits until each has learned that its copy is old.
    pub(super) async fn restore_copies(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        const DETECTION: &str = "data directory is an old copy";

        self.stop(numbers).await?;

        for &number in numbers {
            let server = self.server(number);
            copy_directory(&copy_of(server), &server.data_directory())?;

            let detections_before = self.times_logged(number, DETECTION);
            self.start_without_quorum(&[number]).await?;
            self.until("the detection of an old copy", async |drill| {
                Ok(drill.times_logged(number, DETECTION) > detections_before)
            })
            .await?;
        }
        Ok(())
    }

    /// Starts servers, and waits until each responds as PD. They need not become ready.
    async fn start_without_quorum(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        for &number in numbers {
            self.run.cluster.restart(number)?;
        }

        for &number in numbers {
            self.until("the start of a server", async |drill| {
                drill.run.cluster.check_running_one(number)?;

                let response = get(drill.server(number).pd, "/pd/api/v1/member/self").await;
                Ok(response.is_ok_and(|response| response.status == 200))
            })
            .await?;
        }
        Ok(())
    }

    async fn until_pd_serves(&mut self) -> anyhow::Result<()> {
        self.until("a PD leader", async |drill| {
            Ok(drill.run.world.client.pd.timestamp().await.is_ok())
        })
        .await
    }

    fn remove_pd_data(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        for &number in numbers {
            for name in ["pd", "pd-member"] {
                fs::remove_dir_all(self.server(number).data_directory().join(name))?;
            }
        }
        Ok(())
    }

    /// Brings lost servers back with empty directories.
    fn replace(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        for &number in numbers {
            self.server(number).wipe()?;
            self.run.cluster.join_again(number)?;
        }
        Ok(())
    }
}

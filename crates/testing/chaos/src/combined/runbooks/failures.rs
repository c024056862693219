//! The drills of `docs/operate/failures.md`. None of them may lose a write.

use std::fs;
use std::sync::Arc;

use anyhow::{bail, ensure};

use super::Drill;
use super::commands::{AT_RISK, DEGRADED, DOWN};
use crate::combined::damage::{Damage, copy_directory, copy_of, flip_a_bit};
use crate::combined::maintenance::STOP_TIMEOUT;
use crate::combined::profile::RESERVE_BYTES;

/// One of PD's documents. While it does not parse, PD schedules nothing.
const DOCUMENT: &str = "config";
/// What the manual stores in place of corrupt settings.
const HALTED_SETTINGS: &str = r#"{"schedule.halt-scheduling":true}"#;

impl Drill<'_, '_> {
    pub(super) async fn drain_and_restart(&mut self) -> anyhow::Result<()> {
        let [drain, end_drain] = self.runbook.commands("tikv-ctl")[..] else {
            bail!("the chapter has other commands than a drain and its end");
        };

        self.ctl(drain).await?;
        self.stop(&[self.victim]).await?;
        self.until_clients_write().await?;

        self.run.cluster.restart(self.victim)?;
        self.ctl(end_drain).await
    }

    pub(super) async fn stop_one_server(&mut self) -> anyhow::Result<()> {
        self.stop(&[self.victim]).await?;
        self.until_status_is(AT_RISK).await?;

        self.follow_manual().await?;
        self.until_clients_write().await?;
        self.run.cluster.restart(self.victim)
    }

    pub(super) async fn stop_two_servers(&mut self) -> anyhow::Result<()> {
        let [first, second, _] = self.three_servers();
        self.stop(&[first, second]).await?;
        self.until_status_is(DOWN).await?;

        self.follow_manual().await?;
        self.run.cluster.restart(first)?;
        self.until_clients_write().await?;
        self.run.cluster.restart(second)
    }

    pub(super) async fn lose_one_server(&mut self) -> anyhow::Result<()> {
        self.stop(&[self.victim]).await?;
        self.server(self.victim).wipe()?;
        self.until_status_is(AT_RISK).await?;

        self.follow_manual().await?;
        self.run.cluster.join_again(self.victim)
    }

    /// The server also restarts while its disk is full.
    pub(super) async fn fill_disk(&mut self) -> anyhow::Result<()> {
        // The run has reported that it skips disk faults.
        let Some(disk) = &self.server(self.victim).disk else {
            return Ok(());
        };
        disk.fill_except(RESERVE_BYTES / 2)?;
        self.until_status_is(AT_RISK).await?;

        self.follow_manual().await?;
        self.stop(&[self.victim]).await?;
        self.run.cluster.restart(self.victim)?;
        self.until_clients_write().await?;

        let mut disks = self.server(self.victim).disk.iter_mut();
        disks.try_for_each(|disk| disk.heal())
    }

    pub(super) async fn restore_one_server(&mut self) -> anyhow::Result<()> {
        self.take_copies(&[self.victim]).await?;
        self.restore_copies(&[self.victim]).await?;
        self.run.until_healthy().await?;

        self.follow_manual().await
    }

    /// Flips a bit in a file. A compaction finds it if no client does.
    pub(super) async fn corrupt_sst(&mut self) -> anyhow::Result<()> {
        let reports_before = self.corruption_reports();

        // A file can become obsolete before anything has read its flipped bit.
        self.until("the report of a corrupt SST", async |drill| {
            drill.restart_with_flipped_bit().await?;
            drill.run.compact_all().await?;
            drill.run.until_healthy().await?;

            Ok(drill.corruption_reports() > reports_before)
        })
        .await
    }

    fn corruption_reports(&mut self) -> usize {
        self.times_logged(self.victim, "SST is corrupt")
            + self.times_logged(self.victim, "checksum mismatch")
    }

    async fn restart_with_flipped_bit(&mut self) -> anyhow::Result<()> {
        self.run.compact_all().await?;
        self.stop(&[self.victim]).await?;

        let run = &mut *self.run;
        let server = &run.cluster.servers[self.victim];
        let keys = run.world.at_rest.keys_of(server)?;
        if flip_a_bit(&server.data_directory().join("db"), &keys, &mut run.rng)?.is_some() {
            *run.damages.counts.entry(Damage::FlippedBit).or_default() += 1;
        }

        run.cluster.restart(self.victim)
    }

    /// Starts a server whose volume is not mounted, and then again with its data.
    pub(super) async fn start_on_empty_directory(&mut self) -> anyhow::Result<()> {
        self.stop(&[self.victim]).await?;

        let server = self.server(self.victim);
        let directory = server.data_directory();
        let volume = copy_of(server);
        copy_directory(&directory, &volume)?;
        fs::remove_dir_all(&directory)?;

        self.run.cluster.join_again(self.victim)?;
        let status = self
            .server(self.victim)
            .process()
            .wait(STOP_TIMEOUT)
            .await?;
        ensure!(
            status.code() == Some(1),
            "the empty server exited with {status}"
        );

        self.follow_manual().await?;
        copy_directory(&volume, &directory)?;
        self.run.cluster.restart(self.victim)
    }

    /// A server also restarts while the document is corrupt.
    pub(super) async fn corrupt_document(&mut self) -> anyhow::Result<()> {
        let world = Arc::clone(&self.run.world);
        let pd = &world.client.pd;

        self.until("the write of the document", async |_| {
            Ok(pd.set_document(DOCUMENT, "{").await.is_ok())
        })
        .await?;

        self.stop(&[self.victim]).await?;
        self.run.cluster.restart(self.victim)?;
        self.until_clients_write().await?;
        self.until_status_is(DEGRADED).await?;

        self.follow_manual().await?;
        ensure!(
            self.transcript.contains(&format!("/{DOCUMENT}")),
            "`status` does not name the key: {}",
            self.transcript
        );

        self.until("the replacement of the document", async |_| {
            Ok(pd.set_document(DOCUMENT, HALTED_SETTINGS).await.is_ok())
        })
        .await?;

        self.ctl("recover --resume-scheduling").await
    }
}

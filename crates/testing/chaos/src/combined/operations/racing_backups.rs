//! Starts two backups of different keys together, with one destination. Only one may succeed.

use std::path::Path;

use anyhow::{Context as _, ensure};
use futures::future::join;

use super::Operation;
use super::tool::{try_ctl, verify};
use crate::combined::world::World;

/// A backup is complete once it has this file.
const METADATA_FILE: &str = "backupmeta";

pub(super) async fn run(world: &World) {
    let began = world.now();
    let name = format!("race-{}", began.as_millis());
    let destination = world.backup_directory.join(name);

    match race(world, &destination).await {
        Ok(()) => {
            world.note_activity_everywhere(Operation::RacingBackups, began);

            // A failure leaves files that the end of the run removes.
            let _ = std::fs::remove_dir_all(&destination);
        }
        Err(error) => world.report_violation(format!("{}: {error:#}", destination.display())),
    }
}

/// A fault may fail both backups. They race again then, and the destination's owner resumes.
async fn race(world: &World, destination: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(&world.backup_directory)?;
    let path = destination.to_str().context("the path is not UTF-8")?;

    let back_up = async |prefix: &str| {
        let words = ["backup", "--allow-empty", "--prefix", prefix, path];
        try_ctl(world, &words).await.is_ok()
    };

    loop {
        let (has_first_succeeded, has_second_succeeded) =
            join(back_up("t0/"), back_up("t1/")).await;
        ensure!(
            !(has_first_succeeded && has_second_succeeded),
            "two backups to one destination have both succeeded"
        );

        if has_first_succeeded || has_second_succeeded || destination.join(METADATA_FILE).exists() {
            return verify("backup", destination).await.map(drop);
        }
        world.client.back_off().await;
    }
}

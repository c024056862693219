//! Jobs of `tikv-ctl`: imports, backups, logs and `undo`.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use client::Client;
use test_cluster::{Wait, last_document};

use super::transactions::write_pairs;
use super::{PREFIX, VALUE_BYTES, key};
use crate::growth::site::Site;

const IMPORTED_FILE: &str = "imported.csv";
const BACKUP: &str = "backup";
const LOG: &str = "log";
/// Has the timestamp to which `undo` returns.
const PAST_FILE: &str = "past";

/// How long a log may take for its next flush.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(60);

async fn ctl(site: &Site, arguments: &[&str]) -> anyhow::Result<()> {
    site.target.ctl(arguments).await?;
    Ok(())
}

async fn write_rows(client: &Client, count: usize, byte: u8) -> anyhow::Result<()> {
    let pair = |number| (key(number).into_bytes(), vec![byte; VALUE_BYTES]);

    write_pairs(client, count, pair).await
}

pub(super) fn write_csv(site: &Site, rows: usize) -> anyhow::Result<()> {
    let mut file = BufWriter::new(File::create(site.path(IMPORTED_FILE))?);

    writeln!(file, "key,value")?;
    for number in 0..rows {
        writeln!(file, "{},{number:v>VALUE_BYTES$}", key(number))?;
    }
    Ok(file.flush()?)
}

pub(super) async fn import(site: &Site) -> anyhow::Result<()> {
    ctl(site, &["import", &site.path(IMPORTED_FILE)]).await
}

pub(super) async fn load(site: &Site, rows: usize) -> anyhow::Result<()> {
    write_csv(site, rows)?;
    import(site).await
}

pub(super) async fn export(site: &Site) -> anyhow::Result<()> {
    ctl(site, &["export", &site.path("exported.csv")]).await
}

pub(super) async fn back_up(site: &Site) -> anyhow::Result<()> {
    ctl(site, &["backup", &site.path(BACKUP)]).await
}

pub(super) async fn load_and_back_up(site: &Site, rows: usize) -> anyhow::Result<()> {
    load(site, rows).await?;
    back_up(site).await
}

pub(super) async fn restore(site: &Site) -> anyhow::Result<()> {
    ctl(site, &["restore", "--overwrite", &site.path(BACKUP)]).await
}

pub(super) async fn overwrite_rows(site: &Site, rows: usize) -> anyhow::Result<()> {
    let client = site.client().await?;
    write_rows(&client, rows, b'a').await?;

    let past_ts = site.target.timestamps(1).await?;
    fs::write(site.path(PAST_FILE), past_ts.to_string())?;

    write_rows(&client, rows, b'b').await
}

pub(super) async fn undo(site: &Site) -> anyhow::Result<()> {
    let past_ts = fs::read_to_string(site.path(PAST_FILE))?;

    let arguments = ["undo", "--yes", "--prefix", PREFIX, "--to-time", &past_ts];
    ctl(site, &arguments).await
}

pub(super) async fn log_rows(site: &Site, rows: usize) -> anyhow::Result<()> {
    ctl(site, &["log", "start", &site.path(LOG)]).await?;

    write_rows(&site.client().await?, rows, b'v').await?;
    until_logged(site).await
}

/// Writes a little for each flush, until the log has `count` more files than at its start.
pub(super) async fn log_objects(site: &Site, count: usize) -> anyhow::Result<()> {
    let log = site.path(LOG);
    ctl(site, &["log", "start", &log]).await?;

    let client = site.client().await?;
    let mut files = count_files(Path::new(&log))?;
    let wanted_files = files + count;

    while files < wanted_files {
        write_rows(&client, 1, b'v').await?;

        let mut wait = Wait::up_to(FLUSH_TIME_MAX);
        while count_files(Path::new(&log))? <= files {
            ensure!(!wait.is_over(), "the log does not flush");
            wait.until_next_poll().await;
        }
        files = count_files(Path::new(&log))?;
    }
    until_logged(site).await
}

pub(super) async fn verify_log(site: &Site) -> anyhow::Result<()> {
    ctl(site, &["log", "verify", &site.path(LOG)]).await
}

/// Waits until the log's checkpoint has passed the present.
async fn until_logged(site: &Site) -> anyhow::Result<()> {
    let now_ts = site.target.timestamps(1).await?;
    let mut wait = Wait::up_to(FLUSH_TIME_MAX);

    loop {
        let output = site.target.ctl(&["--json", "log", "status"]).await?;
        let status = last_document(&output).unwrap_or_default();

        let checkpoint = status["task"]["checkpoint"].as_str().unwrap_or_default();
        if checkpoint.parse::<u64>().is_ok_and(|ts| ts >= now_ts) {
            return Ok(());
        }

        ensure!(!wait.is_over(), "the log stays behind: {status}");
        wait.until_next_poll().await;
    }
}

fn count_files(directory: &Path) -> anyhow::Result<usize> {
    let mut count = 0;

    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        count += if path.is_dir() {
            count_files(&path)?
        } else {
            1
        };
    }
    Ok(count)
}

//! `tikv-ctl restore`: its options and its output.

use anyhow::{Context as _, ensure};
use bulk::{Location, Restore, RestoreOptions, RestoreSummary};
use serde_json::json;

use super::advice::{self, Job};
use super::backup::{location_of, show_totals};
use super::connection::Console;
use crate::flags::bulk::RestoreArgs;
use crate::output::Output;

pub(super) fn run(console: &Console, args: &RestoreArgs) -> anyhow::Result<Output> {
    if args.abandon {
        return abandon(console);
    }

    let locations = args.sources.iter().map(|url| location_of(url, &args.key));
    let locations = locations.collect::<anyhow::Result<Vec<Location>>>()?;

    let mut options = RestoreOptions::default();
    options.overwrites = args.overwrite;
    options.skips_verification = args.skip_verify;
    options.source_keyspace.clone_from(&args.from_keyspace);
    options.keeps_keyspace_ids = args.keep_keyspace_ids;
    options.rewrites_all_files = args.new_timestamps;

    let cluster = console.connect()?;
    let restore =
        Restore::prepare(&cluster, &locations, &options).context("nothing was changed")?;

    match restore.run() {
        Ok(summary) => Ok(describe(&summary)),
        Err(error) => Err(advice::after_failure_of(Job::Restore, error)),
    }
}

fn abandon(console: &Console) -> anyhow::Result<Output> {
    let count = console.connect()?.abandon_restores()?;
    ensure!(count > 0, "the cluster has no unfinished restore");

    let text =
        format!("unfinished restores abandoned: {count}; the data that they have loaded stays");
    Ok(Output::both(
        text,
        json!({"result": "abandoned", "restores": count}),
    ))
}

fn describe(restore: &RestoreSummary) -> Output {
    let mut lines = Vec::new();

    if !restore.created_keyspaces.is_empty() {
        lines.push(format!(
            "created keyspaces: {}",
            restore.created_keyspaces.join(", ")
        ));
    }
    for (backup, totals) in restore.backups.iter().zip(&restore.totals) {
        lines.push(format!(
            "restored {}: {}",
            backup.name,
            show_totals(*totals)
        ));
    }
    lines.push(restore.check.to_string());

    let text = lines.join("\n");
    let caveats: Vec<String> = restore
        .check
        .caveats
        .iter()
        .map(ToString::to_string)
        .collect();

    let json = json!({
        "result": text,
        "totals": restore.totals,
        "created-keyspaces": restore.created_keyspaces,
        "caveats": caveats,
    });
    Output::both(text, json)
}

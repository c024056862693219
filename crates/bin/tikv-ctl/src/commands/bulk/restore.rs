//! `tikv-ctl restore`: its options and its output.

use anyhow::{Context as _, bail, ensure};
use bulk::{Location, PointRestore, Restore, RestoreOptions, RestoreSummary, TimeStamp};
use futures::executor::block_on;
use serde_json::json;

use super::advice::{self, Job};
use super::backup::{location_of, show_totals};
use super::connection::Console;
use crate::flags::bulk::RestoreArgs;
use crate::print_notice;
use crate::text::output::{Output, split_lines};
use crate::text::timestamp;

const TARGET_IS_IN_USE: &str = "the target range is not empty, and a restore would leave the keys \
    that are newer than the restored time; restore into an empty cluster or keyspace, or discard \
    the newer data with `tikv-ctl undo --log DEST --to-time TIME`";

const TARGET_DIFFERS: &str = "the restore has failed; stop the clients of the range, and run \
    `tikv-ctl restore --abandon`; then restore into an empty cluster or keyspace, or discard their \
    writes with `tikv-ctl undo --log DEST --to-time TIME`";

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
    options.allows_gaps = args.allow_gaps;

    if let Some(time) = &args.to_time {
        // The restore may have yet to create the keyspace, and an age needs only PD.
        let mut target = console.target.clone();
        target.keyspace = None;

        let ts = match time.as_str() {
            "latest" => TimeStamp::max(),
            time => block_on(timestamp::parse(time, &target))?,
        };
        return restore_point(console, &locations, ts, &options);
    }

    let cluster = console.connect()?;
    let restore =
        Restore::prepare(&cluster, &locations, &options).context("nothing was changed")?;

    match restore.run() {
        Ok(summary) => Ok(describe(&summary, None)),
        Err(error) => Err(advice::after_failure_of(Job::Restore, error)),
    }
}

fn restore_point(
    console: &Console,
    locations: &[Location],
    ts: TimeStamp,
    options: &RestoreOptions,
) -> anyhow::Result<Output> {
    let [log] = locations else {
        bail!("--to-time takes one log, which has its base backups in it");
    };

    let cluster = console.connect()?;
    let restore = match PointRestore::prepare(&cluster, log, ts, options) {
        Err(bulk::Error::TargetNotEmpty) => bail!("nothing was changed: {TARGET_IS_IN_USE}"),
        prepared => prepared.context("nothing was changed")?,
    };

    // An age, or the latest time, would name another timestamp in the next run.
    print_notice(&format!(
        "restoring the time {}",
        timestamp::show(restore.ts().into_inner())
    ));
    let incomplete = format!(
        "the restore is incomplete; repeat it within an hour with --to-time {}",
        restore.ts()
    );
    let restored = match restore.run() {
        // A repetition would not help: another restore or a client has come first.
        Err(error @ bulk::Error::Invalid(_)) => return Err(error.into()),
        Err(bulk::Error::TargetNotEmpty) => bail!("{TARGET_IS_IN_USE}"),
        Err(error @ bulk::Error::Mismatch(_)) => return Err(error).context(TARGET_DIFFERS),
        restored => restored.context(incomplete)?,
    };

    let mut replay = format!(
        "replayed the log up to {}: {} keys, all read back",
        timestamp::show(restored.ts.into_inner()),
        restored.changed_keys
    );
    if let Some(comparison) = restored.comparison {
        replay += &format!("\nthe log is {comparison}");
    }
    Ok(describe(&restored.base, Some(replay)))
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

fn describe(restore: &RestoreSummary, replay: Option<String>) -> Output {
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
    lines.extend(replay.iter().flat_map(|text| split_lines(text)));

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
    Output::lines(lines, json)
}

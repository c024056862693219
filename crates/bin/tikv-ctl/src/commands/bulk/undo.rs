//! `tikv-ctl undo`: its options, its preview and its confirmation.

use anyhow::{Context as _, ensure};
use bulk::{ApiVersion, KeyRange, TimeStamp, Undo, UndoCounts, UndoOptions};
use client::{RejectionKind, Scan};
use futures::TryStreamExt as _;
use futures::executor::block_on;
use serde_json::json;

use super::backup::location_of;
use super::connection::Console;
use super::{kind_of, range_of};
use crate::commands::data::operations::connect;
use crate::commands::storage::maintenance::is_confirmed;
use crate::flags::Target;
use crate::flags::bulk::{RangeArgs, UndoArgs};
use crate::print_notice;
use crate::text::output::{Output, split_lines};
use crate::text::timestamp;

/// Why an undo cannot bring raw keys back.
const NO_RAW_PAST: &str = "raw keys have no past under API V1";

fn options_of(console: &Console, target: &Target, args: &UndoArgs) -> anyhow::Result<UndoOptions> {
    let RangeArgs { prefix, from, to } = &args.range;
    ensure!(
        [prefix, from, to, &target.keyspace]
            .iter()
            .any(|flag| flag.is_some()),
        "name the keys with --prefix, --from, --to or --keyspace; --from '' names all"
    );
    ensure!(
        prefix.as_deref() != Some(""),
        "the prefix is empty; --from '' names all keys"
    );
    ensure!(
        args.log.is_some() || args.key.key_file.is_none(),
        "--key-file needs --log: the cluster has the key of its running log"
    );

    let log = args.log.as_ref().map(|url| location_of(url, &args.key));
    Ok(UndoOptions {
        kind: kind_of(args.raw),
        range: range_of(&args.range, console.style)?,
        ts: block_on(timestamp::parse_for_read(&args.to_time, target))?,
        skips_verification: args.skip_verify,
        log: log.transpose()?,
    })
}

fn show(ts: TimeStamp) -> String {
    timestamp::show(ts.into_inner())
}

/// Fails if the user probably expects raw keys back, which no undo can do under API V1.
///
/// Deleted raw keys leave no trace. A range without any transactional key is the only sign of them.
fn check_is_transactional(
    target: &Target,
    range: &KeyRange,
    counts: UndoCounts,
) -> anyhow::Result<()> {
    ensure!(
        counts.differences() > 0 || counts.keep > 0,
        "the range has no transactional key, now or at that time, and {NO_RAW_PAST}; check the \
         range, restore raw keys from a backup, or pass --txn to accept an empty range"
    );

    let has_raw_keys = block_on(has_raw_keys(target, range))
        .context("failed to look for raw keys in the range; --txn leaves them out")?;
    ensure!(
        !has_raw_keys,
        "the range has raw keys, and {NO_RAW_PAST}; restore them from a backup, and pass --txn to \
         undo only the transactional keys"
    );
    Ok(())
}

async fn has_raw_keys(target: &Target, range: &KeyRange) -> anyhow::Result<bool> {
    let scan = if range.end.is_empty() {
        Scan::from(range.start.clone()..)
    } else {
        Scan::from(range.start.clone()..range.end.clone())
    };

    let raw = connect(target).await?.raw();
    let mut pairs = raw.scan(scan.keys_only().limit(1));

    match pairs.try_next().await {
        Ok(first) => Ok(first.is_some()),

        // The raw keys of the range belong to another client.
        Err(client::Error::Rejected(rejection))
            if rejection.kind() == RejectionKind::PermissionDenied =>
        {
            Ok(false)
        }

        Err(error) => Err(error.into()),
    }
}

pub(super) fn run(console: &Console, target: &Target, args: &UndoArgs) -> anyhow::Result<Output> {
    let options = options_of(console, target, args)?;
    let cluster = console.connect()?;
    let undo = Undo::prepare(&cluster, &options).context("nothing was changed")?;

    let is_api_v2 = cluster.api_version() == ApiVersion::V2;
    if !is_api_v2 && !args.txn {
        check_is_transactional(target, &options.range, undo.counts)
            .context("nothing was changed")?;
    }

    let UndoCounts {
        add,
        change,
        delete,
        keep,
    } = undo.counts;
    let source = undo.log_name.as_deref().unwrap_or("the retained versions");

    let mut preview = format!(
        "undo to {}, from {source}: add {add}, change {change}, delete {delete} and keep {keep} {} keys",
        show(options.ts),
        options.kind
    );
    if !is_api_v2 {
        preview += "\nleft out: raw keys, which have no past under API V1";
    } else if !args.raw {
        preview += "\nleft out: raw keys, which need --raw";
    }

    let mut json = json!({
        "result": "nothing was changed",
        "ts": options.ts.to_string(),
        "log": undo.log_name,
        "kind": options.kind.to_string(),
        "keys": undo.counts,
    });
    if args.dry_run || undo.counts.differences() == 0 {
        let lines = split_lines(&format!("{preview}\nnothing was changed"));
        return Ok(Output::lines(lines, json));
    }

    print_notice(&preview);
    ensure!(
        args.yes || is_confirmed(&mut std::io::stdin().lock(), &mut std::io::stderr())?,
        "nothing was changed; pass --yes to skip the confirmation"
    );

    let previous_ts = undo.present()?;
    print_notice(&format!(
        "the state before the undo is at {}",
        show(previous_ts)
    ));

    undo.run().with_context(|| {
        format!(
            "the undo is incomplete; repeat it within an hour with --to-time {}",
            options.ts
        )
    })?;

    json["previous-ts"] = previous_ts.to_string().into();
    json["result"] = "undone".into();
    Ok(Output::both("undone, and read back".to_owned(), json))
}

//! `tikv-ctl export`: writes the pairs of a range to a file, which appears only when it is whole.

use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::{Context as _, ensure};
use bulk::Totals;
use futures::executor::block_on;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::backup::show_totals;
use super::connection::Console;
use super::{kind_of, pairs, range_of};
use crate::flags::bulk::ExportArgs;
use crate::text::output::Output;
use crate::text::timestamp;

const PAIRS_PER_REPORT: u64 = 4096;

/// Returns `None` if the pairs have gone to standard output.
pub(super) fn run(console: &Console, args: &ExportArgs) -> anyhow::Result<Option<Output>> {
    let path = &args.pairs.file;
    if path.as_os_str() == "-" {
        write(console, args, &mut std::io::stdout().lock())?;
        return Ok(None);
    }

    let name = path.display();
    let name_is_taken = format!("{name} exists; pass --overwrite to replace it");
    ensure!(args.overwrite || !path.exists(), "{name_is_taken}");

    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    let file = NamedTempFile::new_in(parent.unwrap_or(Path::new(".")));
    let mut file = file.with_context(|| format!("failed to create {name}"))?;

    let totals =
        write(console, args, &mut file).with_context(|| format!("{name} was not written"))?;
    file.as_file().sync_all()?;

    if args.overwrite {
        file.persist(path)?;
    } else if let Err(rejected) = file.persist_noclobber(path) {
        // Another export may have taken the name meanwhile. If not, the file system has no
        // exclusive rename.
        ensure!(!path.exists(), "{name_is_taken}");
        rejected.file.persist(path)?;
    }

    let text = format!(
        "exported {} of {} keys to {name}",
        show_totals(totals),
        kind_of(args.raw)
    );
    let json = json!({"result": "exported", "totals": totals});
    Ok(Some(Output::both(text, json)))
}

fn write(console: &Console, args: &ExportArgs, output: &mut dyn Write) -> anyhow::Result<Totals> {
    let format = pairs::format_of(&args.pairs)?;
    let range = range_of(&args.range, console.style)?;
    let ts = args
        .at
        .as_deref()
        .map(|time| block_on(timestamp::parse_for_read(time, &console.target)))
        .transpose()?;
    let cluster = console.connect()?;

    let mut output = BufWriter::new(output);
    pairs::write_header(format, &mut output)?;

    let mut count = 0_u64;
    let take = |key: &[u8], value: &[u8]| {
        // With --json, progress goes to standard output, which may be the file.
        count += 1;
        if count.is_multiple_of(PAIRS_PER_REPORT) && !console.style.json {
            console.report(&format!("export: {count} pairs"), &Value::Null);
        }

        anyhow::Ok(pairs::write(format, &mut output, key, value)?)
    };
    let totals = match ts {
        Some(ts) => cluster.export_at(&range, ts, take)?,
        None => cluster.export(kind_of(args.raw), &range, take)?,
    };

    output.flush()?;
    Ok(totals)
}

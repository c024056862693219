//! `tikv-ctl import`: passes the pairs of a file to an import, and describes the result.

use std::fs::File;
use std::io::{BufRead, BufReader};

use anyhow::{Context as _, anyhow, bail};
use bulk::{Import, ImportOptions};
use serde_json::json;

use super::backup::show_totals;
use super::connection::Console;
use super::csv::Layout;
use super::{kind_of, pairs};
use crate::flags::bulk::ImportArgs;
use crate::output::Output;

const BUFFER_BYTES: usize = 256 << 10;
const ROWS_PER_REPORT: u64 = 100_000;

pub(super) fn run(console: &Console, args: &ImportArgs) -> anyhow::Result<Output> {
    let name = args.pairs.file.display();
    let nothing_imported = || format!("nothing was imported from {name}");

    let mut options = ImportOptions::default();
    options.kind = kind_of(args.raw);
    options.overwrites = args.overwrite;

    let cluster = console.connect()?;
    let mut import = Import::prepare(&cluster, &options).with_context(nothing_imported)?;
    let layout = read(console, args, &mut import).with_context(nothing_imported)?;

    let summary = match import.run() {
        Ok(summary) => summary,
        Err(bulk::Error::NoKeys) => bail!("{name} has no pairs"),
        Err(error @ bulk::Error::TargetNotEmpty) => {
            return Err(anyhow!(error).context(nothing_imported()));
        }
        Err(error) => {
            let outcome = "the import is incomplete; run it again with --overwrite";
            return Err(anyhow!(error).context(outcome));
        }
    };

    let mut lines = vec![format!(
        "imported {}; {}",
        show_totals(summary.totals),
        summary.check
    )];
    lines.extend(layout.as_ref().map(Layout::to_string));
    if summary.replaced_pairs > 0 {
        let rows = summary.replaced_pairs;
        lines.push(format!(
            "{rows} rows were replaced by later rows with the same key"
        ));
    }

    let json = json!({
        "result": summary.check.to_string(),
        "totals": summary.totals,
        "replaced-rows": summary.replaced_pairs,
        "layout": layout,
    });
    Ok(Output::both(lines.join("\n"), json))
}

/// Returns how the file was read, if it is a table.
fn read(
    console: &Console,
    args: &ImportArgs,
    import: &mut Import<'_>,
) -> anyhow::Result<Option<Layout>> {
    let format = pairs::format_of(&args.pairs)?;
    let path = &args.pairs.file;
    let input: Box<dyn BufRead> = match path.as_os_str() == "-" {
        true => Box::new(std::io::stdin().lock()),
        false => Box::new(BufReader::with_capacity(BUFFER_BYTES, File::open(path)?)),
    };

    let mut rows = 0_u64;
    let layout = pairs::read(format, &args.table, input, &mut |(key, value)| {
        rows += 1;
        if rows.is_multiple_of(ROWS_PER_REPORT) {
            let document = json!({"phase": "reading", "rows": rows});
            console.report(&format!("reading: {rows} rows"), &document);
        }

        Ok(import.add(&key, &value)?)
    })?;

    console.clear();
    Ok(layout)
}

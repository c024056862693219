//! `tikv-ctl import`: passes the pairs of a file to an import, and describes the result.
//!
//! A file is first read as one whose keys ascend. At the first key that does not, it is read anew
//! and sorted. So is a pipe, which cannot be read twice.

use std::fs::{self, File, Metadata};
use std::io::{BufRead, BufReader, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use bulk::{AscendingImport, Cluster, Import, ImportOptions, ImportSummary, Order, Visit};
use serde_json::json;

use super::backup::show_totals;
use super::connection::Console;
use super::csv::Layout;
use super::kind_of;
use super::pairs::{self, Take};
use super::size_limit::SizeLimit;
use crate::flags::bulk::ImportArgs;
use crate::text::output::Output;

const BUFFER_BYTES: usize = 256 << 10;
const ROWS_PER_REPORT: u64 = 100_000;

pub(super) fn run(console: &Console, args: &ImportArgs) -> anyhow::Result<Output> {
    let name = args.pairs.file.display();
    let nothing_imported = || format!("nothing was imported from {name}");

    let mut options = ImportOptions::default();
    options.kind = kind_of(args.raw);
    options.overwrites = args.overwrite;

    let cluster = console.connect()?;
    let source = Source { console, args };
    let Loaded { layout, result } = source
        .import(&cluster, &options)
        .with_context(nothing_imported)?;

    let summary = match result {
        Ok(summary) => summary,
        Err(bulk::Error::NoKeys) => bail!("{name} has no pairs"),
        Err(error @ bulk::Error::TargetNotEmpty) => {
            return Err(anyhow!(error).context(nothing_imported()));
        }
        Err(error @ bulk::Error::PermissionDenied(_)) => {
            return Err(anyhow!(error).context("an import needs the role admin"));
        }
        Err(error @ bulk::Error::Mismatch(_)) => {
            let outcome = "the import is incomplete; stop the clients of the range, and save what \
                they have written with `tikv-ctl export`; --overwrite then replaces their values";
            return Err(anyhow!(error).context(outcome));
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
    Ok(Output::lines(lines, json))
}

/// The load of a valid file.
struct Loaded {
    /// How the file was read, if it is a table.
    layout: Option<Layout>,
    result: bulk::Result<ImportSummary>,
}

/// Ends the attempt to read a file as one whose keys ascend.
#[derive(Debug, thiserror::Error)]
#[error("the keys do not ascend")]
struct Unsorted;

/// The file of an import.
struct Source<'a> {
    console: &'a Console,
    args: &'a ImportArgs,
}

impl Source<'_> {
    fn path(&self) -> &Path {
        &self.args.pairs.file
    }

    fn is_stdin(&self) -> bool {
        self.path().as_os_str() == "-"
    }

    /// An error has changed nothing in the cluster.
    fn import(&self, cluster: &Cluster, options: &ImportOptions) -> anyhow::Result<Loaded> {
        if !self.is_stdin()
            && self.path().is_file()
            && let Some(loaded) = self.import_ascending(cluster, options)?
        {
            return Ok(loaded);
        }

        let mut import = Import::prepare(cluster, options)?;
        let layout = self.read(&mut |_, key, value| Ok(import.add(key, value)?))?;
        Ok(Loaded {
            layout,
            result: import.run(),
        })
    }

    /// Returns `None` if the keys do not ascend.
    fn import_ascending(
        &self,
        cluster: &Cluster,
        options: &ImportOptions,
    ) -> anyhow::Result<Option<Loaded>> {
        let path = self.path();
        let version = FileVersion::of(&fs::metadata(path)?);

        let mut import = AscendingImport::prepare(cluster, options)?;
        let first_pass = self.read(
            &mut |bytes, key, value| match import.add(bytes, key, value)? {
                Order::Ascending => Ok(()),
                Order::Unsorted => Err(Unsorted.into()),
            },
        );

        let layout = match first_pass {
            Err(error) if error.is::<Unsorted>() => return Ok(None),
            result => result?,
        };
        version.require_current(&File::open(path)?)?;

        let result = import.run(&|bytes, visit| {
            let result = read_again(path, version, layout.as_ref(), bytes, visit);
            result.map_err(|error| format!("{}: {error:#}", path.display()))
        });
        Ok(Some(Loaded { layout, result }))
    }

    /// Returns how the file was read, if it is a table.
    fn read(&self, take: &mut Take<'_>) -> anyhow::Result<Option<Layout>> {
        let format = pairs::format_of(&self.args.pairs)?;
        let input: Box<dyn BufRead> = match self.is_stdin() {
            true => Box::new(std::io::stdin().lock()),
            false => Box::new(BufReader::with_capacity(
                BUFFER_BYTES,
                File::open(self.path())?,
            )),
        };

        let mut rows = 0_u64;
        let mut count_and_take = |bytes, key: &[u8], value: &[u8]| {
            rows += 1;
            if rows.is_multiple_of(ROWS_PER_REPORT) {
                let document = json!({"phase": "reading", "rows": rows});
                self.console
                    .report(&format!("reading: {rows} rows"), &document);
            }

            take(bytes, key, value)
        };

        let limit = SizeLimit(self.args.max_value_size);
        let layout = pairs::read(format, &self.args.table, limit, input, &mut count_and_take)?;

        self.console.clear();
        Ok(layout)
    }
}

/// What changes when a file is written or replaced.
#[derive(Clone, Copy, PartialEq)]
struct FileVersion {
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
}

impl FileVersion {
    fn of(metadata: &Metadata) -> FileVersion {
        FileVersion {
            inode: metadata.ino(),
            bytes: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
        }
    }

    fn require_current(self, file: &File) -> anyhow::Result<()> {
        let current = FileVersion::of(&file.metadata()?);

        ensure!(current == self, "the file has changed during the import");
        Ok(())
    }
}

/// Reads the pairs in `bytes` of a file for the second time.
fn read_again(
    path: &Path,
    version: FileVersion,
    layout: Option<&Layout>,
    bytes: Range<u64>,
    visit: &mut Visit<'_>,
) -> anyhow::Result<()> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(bytes.start))?;

    let input = BufReader::with_capacity(BUFFER_BYTES, (&file).take(bytes.end - bytes.start));
    let result = pairs::read_again(layout, input, visit);

    // A change also explains an error of the parser.
    version.require_current(&file)?;
    result
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use super::*;

    #[test]
    fn file_that_has_changed_since_the_first_pass_is_an_error() {
        let line = "{\"key\":\"a\",\"value\":\"1\"}\n";
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, line).unwrap();

        let version = FileVersion::of(&fs::metadata(&file).unwrap());
        let second_pass = || {
            let bytes = 0..line.len() as u64;
            read_again(file.path(), version, None, bytes, &mut |_, _| {
                ControlFlow::Continue(())
            })
        };
        second_pass().unwrap();

        fs::write(&file, line.repeat(2)).unwrap();
        assert!(
            second_pass()
                .unwrap_err()
                .to_string()
                .contains("has changed")
        );
    }
}

//! The import of a file with one very long line.

use std::fs::File;
use std::io::Write as _;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use super::{MIB, Outcome, Target};

/// What `import` accepts, `export` must return.
pub(super) async fn import_long_line(
    target: &Target,
    name: &str,
    value_mib: usize,
) -> anyhow::Result<Outcome> {
    let directory = TempDir::with_prefix("tikv-test-")?;
    let imported = format!("{}/imported.csv", directory.path().display());
    let exported = format!("{}/exported.csv", directory.path().display());
    let key = format!("{}{name}line", target.text_prefix);

    let mut file = File::create(&imported)?;
    let one_mib = vec![b'v'; MIB];
    write!(file, "key,value\n{key},")?;
    for _ in 0..value_mib {
        file.write_all(&one_mib)?;
    }
    writeln!(file)?;

    let outcome = Outcome::of(target.ctl(&["import", &imported])).await?;
    if outcome.is_rejection() {
        return Ok(outcome);
    }

    let export = target.ctl(&["export", &exported, "--prefix", &key]).await;
    export.context("the imported value cannot be exported")?;

    let exported_bytes = std::fs::metadata(&exported)?.len();
    ensure!(
        exported_bytes > (value_mib * MIB) as u64,
        "the export lacks the value"
    );
    Ok(outcome)
}

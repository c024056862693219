//! Makes sure that the servers which the tests start have enough free disk space.
//!
//! PD places no replica on a store that is low on space, so on a nearly full disk every cluster
//! test times out. Cargo never deletes old build products, which is how the disk usually fills up.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, ensure};

use crate::process;

/// PD's limit of 8 GiB for a small store, and room for the data of the tests.
const REQUIRED_GIB: u64 = 10;

/// Fails if the directory for temporary files is short of space. Before that, it deletes the
/// incremental compilation cache in `target_directory` if it may help.
pub(super) fn ensure_enough(target_directory: &Path) -> anyhow::Result<()> {
    let temporary = env::temp_dir();
    let cache = target_directory.join("debug/incremental");
    if free_gib(&temporary)? < REQUIRED_GIB && cache.exists() {
        println!("the disk is nearly full: deleting {}", cache.display());
        fs::remove_dir_all(&cache)?;
    }
    let free = free_gib(&temporary)?;
    ensure!(
        free >= REQUIRED_GIB,
        "{} has {free} GiB free, and the cluster tests need {REQUIRED_GIB} GiB: free some space, \
         or set TMPDIR to a directory on another disk",
        temporary.display()
    );
    Ok(())
}

fn free_gib(directory: &Path) -> anyhow::Result<u64> {
    let output = process::read(Command::new("df").arg("-Pk").arg(directory))?;
    let output = String::from_utf8_lossy(&output);
    parse_free_gib(&output).with_context(|| format!("unexpected output of df: {output}"))
}

/// Reads the column before the percentage, since the names of disks may contain spaces.
fn parse_free_gib(df: &str) -> Option<u64> {
    let columns = df.lines().nth(1)?.split_whitespace();
    let kib = columns.take_while(|it| !it.ends_with('%')).last()?;
    Some(kib.parse::<u64>().ok()? >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_read_from_the_output_of_df() {
        let header = "Filesystem 1024-blocks Used Available Capacity Mounted on\n";
        let df = format!("{header}my disk 264212084 92274688 3774873 97% /my data\n");
        assert_eq!(parse_free_gib(&df), Some(3));
        assert_eq!(parse_free_gib(header), None);
        free_gib(&env::temp_dir()).unwrap();
    }
}

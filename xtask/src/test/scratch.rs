//! The directory in which the tests keep their data, and its free space.
//!
//! It is below the target directory, because `/tmp` is often a small tmpfs. PD places no replica on
//! a store that is low on space, so on a nearly full disk every cluster test would time out.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, ensure};

use crate::process;

/// PD's limit of 8 GiB for a small store, and room for the data of the tests.
const REQUIRED_GIB: u64 = 10;

/// Names another directory for the data of the tests.
const VARIABLE: &str = "TIKV_TEST_TMPDIR";

/// Creates the directory, and returns it.
pub(super) fn directory(target_directory: &Path) -> anyhow::Result<PathBuf> {
    let directory = match env::var_os(VARIABLE) {
        Some(directory) => std::path::absolute(directory)?,
        None => target_directory.join("test-data"),
    };

    fs::create_dir_all(&directory)
        .with_context(|| format!("failed to create {}", directory.display()))?;
    Ok(directory)
}

/// Fails if `directory` has too little space for clusters. Cargo never deletes old build products,
/// which is how the disk usually fills up, so the incremental cache on the same disk goes first.
pub(super) fn ensure_space(directory: &Path, target_directory: &Path) -> anyhow::Result<()> {
    let cache = target_directory.join("debug/incremental");
    let can_free_space = directory.starts_with(target_directory) && cache.exists();
    if can_free_space && free_gib(directory)? < REQUIRED_GIB {
        println!("the disk is nearly full: deleting {}", cache.display());
        fs::remove_dir_all(&cache)?;
    }

    let free = free_gib(directory)?;
    ensure!(
        free >= REQUIRED_GIB,
        "{} has {free} GiB free, and the cluster tests need {REQUIRED_GIB} GiB: free some space, \
         set {VARIABLE} to a directory on another disk, or leave them out with --quick",
        directory.display()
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

//! A file system of a few megabytes, in memory, that a test can fill up.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tempfile::TempDir;
use test_tools::skip::{Missing, skip};

use crate::tikv_server::data_dir;

/// A small in-memory file system, mounted as the data directory in a server's home. Dropping it
/// removes everything, so it must outlive the server.
#[derive(Debug)]
pub struct SmallDisk {
    home: PathBuf,
}

impl SmallDisk {
    /// Creates a home whose data directory has `mib` MiB. If the user may not mount, reports the
    /// test as skipped and returns `None`.
    pub fn mount(mib: u64) -> anyhow::Result<Option<(SmallDisk, TempDir)>> {
        SmallDisk::mount_for_files(mib, 0)
    }

    /// Like [`SmallDisk::mount`], with a limit on the number of files; 0 is unlimited.
    pub fn mount_for_files(mib: u64, files: u64) -> anyhow::Result<Option<(SmallDisk, TempDir)>> {
        let home = TempDir::with_prefix("tikv-test-").context("create a directory")?;
        let data = data_dir(home.path());
        fs::create_dir(&data).context("create the data directory")?;
        let output = Command::new("mount")
            .args([
                "-t",
                "tmpfs",
                "-o",
                &format!("size={mib}m,nr_inodes={files},mode=700"),
                "tmpfs",
            ])
            .arg(&data)
            .output();
        match output {
            Ok(output) if output.status.success() => {
                let disk = SmallDisk {
                    home: home.path().to_owned(),
                };
                Ok(Some((disk, home)))
            }
            // `mount` is missing, or the user may not run it.
            Ok(_) | Err(_) => {
                skip(Missing::Mount);
                Ok(None)
            }
        }
    }

    fn filler(&self) -> PathBuf {
        data_dir(&self.home).join("filler")
    }

    /// Fills all free space with a filler file.
    pub fn fill(&self) -> anyhow::Result<()> {
        let mut file = File::create(self.filler()).context("create the filler")?;
        let block = vec![0xa5; 64 << 10];
        for size in [64 << 10, 4096] {
            while file.write_all(&block[..size]).is_ok() {}
        }
        let taken = file.metadata()?.len();
        ensure!(taken > 0, "the disk was already full");
        Ok(())
    }

    /// Removes the filler file.
    pub fn empty(&self) -> anyhow::Result<()> {
        fs::remove_file(self.filler()).context("remove the filler")
    }

    /// Creates empty files until no inode is left.
    pub fn fill_with_files(&self) -> anyhow::Result<()> {
        fs::create_dir(self.filler()).context("create a directory for the fillers")?;
        let made = (0..).map(|n| File::create(self.filler().join(format!("{n}"))));
        let made = made.take_while(Result::is_ok).count();
        ensure!(made > 0, "no inode was free");
        Ok(())
    }

    /// Removes the empty files.
    pub fn empty_of_files(&self) -> anyhow::Result<()> {
        fs::remove_dir_all(self.filler()).context("remove the fillers")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(&data_dir(&self.home));
        // The home's `TempDir` could not remove the mount point.
        let _ = fs::remove_dir_all(&self.home);
    }
}

fn unmount(path: &Path) {
    // Unmount lazily, because an exiting process may still use the file system.
    let _ = Command::new("umount").arg("-l").arg(path).output();
}

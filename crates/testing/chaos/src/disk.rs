//! The disk of one server: a loop-mounted file system that can be filled or frozen.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// Size of the file system. The image is sparse.
const BYTES: u64 = 4 << 30;
/// A full disk has less free space than this.
const FREE_BYTES_MAX: u64 = 64 << 10;

/// A mounted file system, unmounted on drop. The server must have exited by then.
pub(crate) struct Disk {
    dir: PathBuf,
    hangs: bool,
}

fn command(args: &[&str], path: &Path) -> anyhow::Result<()> {
    let output = Command::new(args[0])
        .args(&args[1..])
        .arg(path)
        .output()
        .with_context(|| format!("start {}", args[0]))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{args:?}: {stderr}");
    Ok(())
}

impl Disk {
    /// Creates a file system in `image` and mounts it at `dir`. Fails without the permission to
    /// mount.
    pub(crate) fn mount(image: &Path, dir: &Path) -> anyhow::Result<Disk> {
        fs::create_dir_all(dir)?;
        File::create(image)?.set_len(BYTES)?;
        command(&["mkfs.ext4", "-q", "-F"], image)?;
        let image = image.display().to_string();
        command(&["mount", "-o", "loop", &image], dir)?;
        Ok(Disk {
            dir: dir.to_owned(),
            hangs: false,
        })
    }

    fn filler(&self) -> PathBuf {
        self.dir.join("filler")
    }

    /// Freezes the file system. A process that writes to it blocks and cannot be killed.
    pub(crate) fn hang(&mut self) -> anyhow::Result<()> {
        command(&["fsfreeze", "--freeze"], &self.dir)?;
        self.hangs = true;
        Ok(())
    }

    /// Allocates all free space to a filler file.
    pub(crate) fn fill(&self) -> anyhow::Result<()> {
        let file = File::create(self.filler())?;
        let (mut taken, mut step) = (0, BYTES);
        // The file system needs an unknown share of the space for its own metadata.
        while step >= FREE_BYTES_MAX {
            match fallocate(&file, FallocateFlags::empty(), taken, step) {
                Ok(()) => taken += step,
                Err(_) => step /= 2,
            }
        }
        ensure!(taken > 0, "the disk was already full");
        Ok(())
    }

    /// Allocates the free space to a filler file, except for `bytes`.
    pub(crate) fn fill_except(&self, bytes: u64) -> anyhow::Result<()> {
        let file = File::create(self.filler())?;
        let filler_bytes = self.free_bytes()?.saturating_sub(bytes);
        Ok(fallocate(&file, FallocateFlags::empty(), 0, filler_bytes)?)
    }

    /// Returns the space that a server counts as free, which excludes the blocks reserved for root.
    pub(crate) fn free_bytes(&self) -> anyhow::Result<u64> {
        let stats = statvfs(&self.dir)?;
        Ok(stats.f_bavail * stats.f_frsize)
    }

    /// Unfreezes the file system and removes the filler file.
    pub(crate) fn heal(&mut self) -> anyhow::Result<()> {
        if self.hangs {
            command(&["fsfreeze", "--unfreeze"], &self.dir)?;
            self.hangs = false;
        }
        if self.filler().exists() {
            fs::remove_file(self.filler())?;
        }
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Errors cannot be reported from `drop`. A mount that remains stays until the next reboot.
        let _ = self.heal();
        let _ = command(&["umount", "--lazy"], &self.dir);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use test_tools::skip::{Missing, skip};

    use super::*;

    #[test]
    fn a_disk_fills_up_and_is_emptied() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("data");
        let Ok(mut disk) = Disk::mount(&home.path().join("image"), &dir) else {
            return skip(Missing::Mount);
        };
        let write = |name: &str| File::create(dir.join(name))?.write_all(&[0xa5; 1 << 20]);
        write("before").unwrap();
        disk.fill().unwrap();
        write("meanwhile").unwrap_err();
        disk.heal().unwrap();
        write("after").unwrap();
        disk.hang().unwrap();
        disk.heal().unwrap();
        write("later").unwrap();
    }
}

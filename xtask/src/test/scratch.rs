//! The directory in which the tests keep their data.
//!
//! The gate uses a tmpfs if the machine has room for it. Its servers sync thousands of small files,
//! so on a disk its duration would depend on that disk and on its other users. `--full` always uses
//! a disk.

use std::env;
use std::fs::{self, DirBuilder};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::Selection;
use crate::repo::Repo;
use crate::setup::resources::{self, GIB};

/// Names another directory.
const VARIABLE: &str = "TIKV_TEST_TMPDIR";

/// PD places no replica on a store with less than 8 GiB free, and the tests write some data.
const NEEDED_BYTES: u64 = 10 * GIB;

const TMPFS: &str = "/dev/shm";
const OWNER_ONLY: u32 = 0o700;

pub(super) struct Scratch {
    pub(super) directory: PathBuf,
    is_in_tmpfs: bool,
}

impl Scratch {
    /// No other run may use the target directory of `repo` at the same time.
    pub(super) fn create(repo: &Repo, selection: &Selection) -> anyhow::Result<Scratch> {
        if let Some(directory) = env::var_os(VARIABLE) {
            return Scratch::at(std::path::absolute(directory)?);
        }

        let target = repo.target_directory();
        if !selection.full
            && is_tmpfs_usable()
            && let Ok(scratch) = Scratch::in_tmpfs(Path::new(TMPFS), &target)
        {
            return Ok(scratch);
        }

        // `/tmp` is often too small.
        Scratch::at(target.join("test-data"))
    }

    fn at(directory: PathBuf) -> anyhow::Result<Scratch> {
        fs::create_dir_all(&directory)
            .with_context(|| format!("failed to create {}", directory.display()))?;

        Ok(Scratch {
            directory,
            is_in_tmpfs: false,
        })
    }

    /// Each target directory has one directory in the tmpfs, so a run frees what a failed or
    /// interrupted one has left.
    fn in_tmpfs(tmpfs: &Path, target: &Path) -> anyhow::Result<Scratch> {
        let mut hasher = DefaultHasher::new();
        target.hash(&mut hasher);
        let directory = tmpfs.join(format!("tikv-test-data-{:016x}", hasher.finish()));

        // Every user can write to the tmpfs, so a run never adopts an existing directory.
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        DirBuilder::new().mode(OWNER_ONLY).create(&directory)?;

        Ok(Scratch {
            directory,
            is_in_tmpfs: true,
        })
    }

    /// Fails unless clusters still fit after a build has written `build_bytes` beside them.
    pub(super) fn ensure_space(&self, build_bytes: u64) -> anyhow::Result<()> {
        resources::ensure_space(&self.directory, NEEDED_BYTES + build_bytes, VARIABLE)
    }

    /// Frees the memory of a directory in the tmpfs. Any other directory may have further users.
    pub(super) fn release(self) -> anyhow::Result<()> {
        if !self.is_in_tmpfs {
            return Ok(());
        }

        fs::remove_dir_all(&self.directory)
            .with_context(|| format!("failed to remove {}", self.directory.display()))
    }
}

fn is_tmpfs_usable() -> bool {
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();

    // The size of a tmpfs is only a limit, which the memory need not cover.
    allows_programs(&mounts)
        && resources::free_bytes(Path::new(TMPFS)).is_ok_and(|bytes| bytes >= NEEDED_BYTES)
        && resources::available_memory().is_some_and(|bytes| bytes >= NEEDED_BYTES)
}

/// Some tests, and rustdoc, run programs that they have written to the directory.
fn allows_programs(mounts: &str) -> bool {
    // A later mount hides an earlier one.
    for mount in mounts.lines().rev() {
        if let [_device, TMPFS, _kind, options, ..] = Vec::from_iter(mount.split(' '))[..] {
            return options.split(',').all(|option| option != "noexec");
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_mount_decides_whether_programs_run() {
        let permissive = "tmpfs /dev/shm tmpfs rw,nosuid 0 0\n";
        let strict = "shm /dev/shm tmpfs rw,noexec,size=65536k 0 0\n";

        assert!(allows_programs(&[strict, permissive].concat()));
        assert!(!allows_programs(&[permissive, strict].concat()));
        assert!(!allows_programs("/dev/vda / ext4 rw 0 0\n"));
    }

    #[test]
    fn run_removes_only_the_tmpfs_data_of_its_target_directory() {
        let root = env::temp_dir().join(format!("xtask-scratch-{}", std::process::id()));
        let on_disk = Scratch::at(root.clone()).unwrap();

        let failed_run = Scratch::in_tmpfs(&root, &root).unwrap();
        let directory = failed_run.directory;
        let log = directory.join("server.log");
        fs::write(&log, "").unwrap();

        let other_clone = Scratch::in_tmpfs(&root, &root.join("other")).unwrap();
        other_clone.release().unwrap();
        assert!(log.exists());

        let next_run = Scratch::in_tmpfs(&root, &root).unwrap();
        assert!(directory.exists() && !log.exists());

        next_run.release().unwrap();
        on_disk.release().unwrap();
        assert!(root.exists() && !directory.exists());

        fs::remove_dir_all(root).unwrap();
    }
}

//! A memory cgroup, in which the kernel kills a server that exceeds its limit.
//!
//! The cgroup is a child of the test's own, so every limit on the test still holds. No setting of
//! an existing cgroup is changed.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Context as _;
use tempfile::NamedTempFile;

use crate::{ServerBuilder, binaries};

/// Makes the names of one process's cgroups unique.
static NEXT_NUMBER: AtomicU32 = AtomicU32::new(0);

/// Where a version of cgroups keeps its files.
struct Hierarchy {
    mount_point: &'static str,
    /// Its second field in `/proc/self/cgroup`.
    controllers: &'static str,
    limit_file: &'static str,
    /// Writing 0 to it keeps the cgroup out of swap.
    swap_file: &'static str,
}

const V1: Hierarchy = Hierarchy {
    mount_point: "/sys/fs/cgroup/memory",
    controllers: "memory",
    limit_file: "memory.limit_in_bytes",
    swap_file: "memory.swappiness",
};

const V2: Hierarchy = Hierarchy {
    mount_point: "/sys/fs/cgroup",
    controllers: "",
    limit_file: "memory.max",
    swap_file: "memory.swap.max",
};

/// A cgroup for one server. Dropping it removes the cgroup, so drop the server first.
#[derive(Debug)]
pub struct MemoryCgroup {
    directory: PathBuf,
    /// A shell script that enters the cgroup, and then becomes the server.
    launcher: NamedTempFile,
}

impl MemoryCgroup {
    /// Creates a cgroup with a limit.
    ///
    /// # Errors
    ///
    /// Fails if this process may not create one, or if its children have no memory controller.
    pub fn create(limit_bytes: u64) -> anyhow::Result<MemoryCgroup> {
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let (hierarchy, parent) = [V1, V2]
            .into_iter()
            .find_map(|hierarchy| {
                let parent = hierarchy.own_directory(&memberships)?;
                Some((hierarchy, parent))
            })
            .context("this process is in no memory cgroup")?;

        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let directory = parent.join(format!("tikv-test-{}-{number}", std::process::id()));
        let launcher = NamedTempFile::with_prefix("tikv-test-")?;

        fs::create_dir(&directory).with_context(|| format!("create {}", directory.display()))?;
        let cgroup = MemoryCgroup {
            directory,
            launcher,
        };

        let limit_file = cgroup.directory.join(hierarchy.limit_file);
        fs::write(limit_file, limit_bytes.to_string()).context("set the memory limit")?;

        // A kernel without swap may lack the file.
        let _ = fs::write(cgroup.directory.join(hierarchy.swap_file), "0");

        // A process that is moved later leaves the memory that it has in its old cgroup.
        let script = format!(
            "echo $$ > '{}/cgroup.procs' && exec '{}' \"$@\"\n",
            cgroup.directory.display(),
            binaries::tikv_server()?.display()
        );
        fs::write(cgroup.launcher.path(), script)?;

        Ok(cgroup)
    }

    /// Makes a server start in this cgroup.
    #[must_use]
    pub fn confine(&self, builder: ServerBuilder) -> ServerBuilder {
        let launcher = self.launcher.path().display().to_string();

        builder.program(PathBuf::from("/bin/sh"), &launcher)
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // This fails only while a process is in the cgroup.
        let _ = fs::remove_dir(&self.directory);
    }
}

impl Hierarchy {
    /// Finds this process's cgroup among lines such as `4:memory:/user/1`.
    fn own_directory(&self, memberships: &str) -> Option<PathBuf> {
        memberships.lines().find_map(|line| {
            let (_id, rest) = line.split_once(':')?;
            let (controllers, path) = rest.split_once(':')?;

            let directory = Path::new(self.mount_point).join(path.trim_start_matches('/'));
            let is_cgroup = directory.join("cgroup.procs").exists();
            (controllers == self.controllers && is_cgroup).then_some(directory)
        })
    }
}

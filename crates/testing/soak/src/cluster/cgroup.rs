//! A memory limit that the kernel enforces, under cgroup v1 or v2. It includes the page cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail};

const V1_MOUNT: &str = "/sys/fs/cgroup/memory";
const V2_MOUNT: &str = "/sys/fs/cgroup";

const V1_MEMORY_LIMIT: &str = "memory.limit_in_bytes";
const V1_MEMORY_AND_SWAP_LIMIT: &str = "memory.memsw.limit_in_bytes";
const V2_MEMORY_LIMIT: &str = "memory.max";
const V2_SWAP_LIMIT: &str = "memory.swap.max";

const ADVICE: &str = "failed to enforce the memory limit: run as root, name a delegated cgroup \
    with --cgroup, or pass --memory 0 to do without a limit";

/// A cgroup that this program has created. Dropping it removes it, once its process has ended.
pub(super) struct Cgroup {
    directory: PathBuf,
}

impl Cgroup {
    pub(super) fn create(parent: Option<&Path>, name: &str, bytes: u64) -> anyhow::Result<Cgroup> {
        let parent = parent.map_or_else(default_parent, Path::to_owned);
        let directory = parent.join(name);

        fs::create_dir(&directory)
            .with_context(|| format!("create {}", directory.display()))
            .context(ADVICE)?;

        let cgroup = Cgroup { directory };
        cgroup.set_limit(bytes).context(ADVICE)?;
        Ok(cgroup)
    }

    fn set_limit(&self, bytes: u64) -> anyhow::Result<()> {
        let has_file = |name: &str| self.directory.join(name).exists();
        let write =
            |name: &str, limit: u64| fs::write(self.directory.join(name), limit.to_string());

        // The server gets no swap, which would hide what a container without it gets killed for.
        // A kernel that does not account for swap lacks the file.
        if has_file(V1_MEMORY_LIMIT) {
            write(V1_MEMORY_LIMIT, bytes)?;

            // Cgroup v1 limits the sum, so the same limit leaves nothing for swap.
            if has_file(V1_MEMORY_AND_SWAP_LIMIT) {
                write(V1_MEMORY_AND_SWAP_LIMIT, bytes)?;
            }
        } else if has_file(V2_MEMORY_LIMIT) {
            write(V2_MEMORY_LIMIT, bytes)?;

            if has_file(V2_SWAP_LIMIT) {
                write(V2_SWAP_LIMIT, 0)?;
            }
        } else {
            bail!("{} has no memory controller", self.directory.display());
        }
        Ok(())
    }

    /// Returns a command that runs `program` in this cgroup, from its first allocation on.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("/bin/sh");

        // The shell moves itself into the cgroup, and then becomes the program. `sh -c` takes the
        // first argument after the script as `$0`, and the others as `$@`, so none needs quoting.
        command.args(["-c", r#"echo $$ > "$0" && exec "$@""#]);
        command
            .arg(self.directory.join("cgroup.procs"))
            .arg(program);
        command
    }

    /// Returns how many processes the kernel has killed for exceeding the limit.
    pub(super) fn kills(&self) -> u64 {
        let count_in = |name: &str| {
            let text = fs::read_to_string(self.directory.join(name)).ok()?;
            let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));

            count?.parse().ok()
        };

        let count = count_in("memory.oom_control").or_else(|| count_in("memory.events"));
        count.unwrap_or(0)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // An empty cgroup that stays behind is harmless.
        let _ = fs::remove_dir(&self.directory);
    }
}

/// Under v2, a cgroup with processes of its own cannot limit its children, except for the root.
fn default_parent() -> PathBuf {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = cgroups
        .lines()
        .find_map(|line| line.split_once(":memory:/"));

    match own {
        Some((_, path)) => Path::new(V1_MOUNT).join(path),
        None => PathBuf::from(V2_MOUNT),
    }
}

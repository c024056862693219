//! A memory limit that the kernel enforces, under cgroup v1 or v2. It includes the page cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;

const V1_MOUNT: &str = "/sys/fs/cgroup/memory";
const V2_MOUNT: &str = "/sys/fs/cgroup";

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
        // Swap would hide what a container without it gets killed for.
        let versions = [
            (
                "memory.limit_in_bytes",
                "memory.memsw.limit_in_bytes",
                bytes,
            ),
            ("memory.max", "memory.swap.max", 0),
        ];

        let has_file = |name: &str| self.directory.join(name).exists();
        let (memory_file, swap_file, swap_limit) = versions
            .into_iter()
            .find(|(memory_file, ..)| has_file(memory_file))
            .with_context(|| format!("{} has no memory controller", self.directory.display()))?;

        fs::write(self.directory.join(memory_file), bytes.to_string())?;
        if has_file(swap_file) {
            fs::write(self.directory.join(swap_file), swap_limit.to_string())?;
        }
        Ok(())
    }

    /// Returns a command that runs `program` in this cgroup, from its first allocation on.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("/bin/sh");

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

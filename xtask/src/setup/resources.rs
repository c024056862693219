//! The memory and disk space that a build needs, and the time that it takes.
//!
//! A compiler that runs out of either fails late, with an error that does not name the cause. So
//! they are checked before the build starts.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

use crate::process;

pub(crate) const GIB: u64 = 1 << 30;

/// The memory of the largest compiler run, with some room.
const JOB_MEMORY_BYTES: u64 = 5 * GIB / 2;

/// Beyond this number of jobs, a build waits for its longest chain of dependencies.
const USEFUL_JOBS_MAX: usize = 6;

/// Returns how many compilers to run at once: one for each core, as far as the memory allows.
pub(crate) fn jobs() -> usize {
    jobs_within(available_memory(), process::cores())
}

fn jobs_within(memory_bytes: Option<u64>, cores: usize) -> usize {
    let fitting = memory_bytes.and_then(|bytes| usize::try_from(bytes / JOB_MEMORY_BYTES).ok());

    fitting.unwrap_or(cores).clamp(1, cores)
}

/// Describes the duration of work that takes `cpu_minutes` on a recent processor. An older one
/// takes twice as long.
pub(crate) fn estimate(cpu_minutes: usize) -> String {
    let minutes = cpu_minutes.div_ceil(jobs().min(USEFUL_JOBS_MAX));

    format!("{minutes} to {} minutes", 2 * minutes)
}

/// Fails if not even one compiler fits into the memory.
pub(crate) fn ensure_memory() -> anyhow::Result<()> {
    available_memory().map_or(Ok(()), check_memory)
}

fn check_memory(available_bytes: u64) -> anyhow::Result<()> {
    ensure!(
        available_bytes >= JOB_MEMORY_BYTES,
        "{} of memory are available, and the build needs {}: stop other programs, or give this \
         machine or container more memory",
        show(available_bytes),
        show(JOB_MEMORY_BYTES)
    );
    Ok(())
}

/// Fails if the disk of `directory` has less than `needed_bytes` free. `variable` moves the
/// directory.
pub(crate) fn ensure_space(
    directory: &Path,
    needed_bytes: u64,
    variable: &str,
) -> anyhow::Result<()> {
    let free_bytes = free_bytes(directory)?;

    ensure!(
        free_bytes >= needed_bytes,
        "{} has {} free, and needs {}: free some space, or set {variable} to a directory on \
         another disk",
        directory.display(),
        show(free_bytes),
        show(needed_bytes)
    );
    Ok(())
}

/// Returns the size of the files below `directory`, or 0 if there is none.
pub(crate) fn used_bytes(directory: &Path) -> u64 {
    let output = process::ask(Command::new("du").arg("-sk").arg(directory));

    output.and_then(|line| parse_kibibytes(&line)).unwrap_or(0)
}

fn show(bytes: u64) -> String {
    format!("{:.1} GiB", bytes as f64 / GIB as f64)
}

pub(crate) fn free_bytes(directory: &Path) -> anyhow::Result<u64> {
    let existing = directory.ancestors().find(|path| path.exists());
    let existing = existing.unwrap_or(directory);

    let output = process::read(Command::new("df").arg("-Pk").arg(existing))?;
    let output = String::from_utf8_lossy(&output);
    parse_free_bytes(&output).with_context(|| format!("unexpected output of df: {output}"))
}

/// Reads the column before the percentage, since the names of disks may contain spaces.
fn parse_free_bytes(df: &str) -> Option<u64> {
    let columns = df.lines().nth(1)?.split_whitespace();
    let available = columns.take_while(|column| !column.ends_with('%')).last()?;

    parse_kibibytes(available)
}

/// Returns the first word of `text` in bytes.
fn parse_kibibytes(text: &str) -> Option<u64> {
    let kibibytes: u64 = text.split_whitespace().next()?.parse().ok()?;

    Some(kibibytes * 1024)
}

/// Returns the available memory within the limits of this process's cgroups, if the system tells.
pub(crate) fn available_memory() -> Option<u64> {
    available_memory_in(|path| fs::read_to_string(path).ok())
}

fn available_memory_in(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let meminfo = read(Path::new("/proc/meminfo"))?;
    let (_, amount) = meminfo.split_once("MemAvailable:")?;
    let mut available = parse_kibibytes(amount)?;

    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    for line in cgroups.lines() {
        let (root, cgroup, limit_file) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", cgroup] => ("/sys/fs/cgroup", cgroup, "memory.max"),
            [_, "memory", cgroup] => ("/sys/fs/cgroup/memory", cgroup, "memory.limit_in_bytes"),
            _ => continue,
        };

        // The limit of each parent applies too. Without a limit, the file says `max`.
        for ancestor in Path::new(cgroup.trim_start_matches('/')).ancestors() {
            let limit = read(&Path::new(root).join(ancestor).join(limit_file));
            let limit = limit.and_then(|text| text.trim().parse().ok());
            available = available.min(limit.unwrap_or(u64::MAX));
        }
    }
    Some(available)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_read_from_the_output_of_df() {
        let header = "Filesystem 1024-blocks Used Available Capacity Mounted on\n";
        let df = format!("{header}my disk 264212084 92274688 3145728 97% /my data\n");

        assert_eq!(parse_free_bytes(&df), Some(3 * GIB));
        assert_eq!(parse_free_bytes(header), None);
    }

    #[test]
    fn lack_of_space_names_the_directory_and_the_variable() {
        let directory = std::env::temp_dir().join("not/created/yet");
        ensure_space(&directory, 0, "ELSEWHERE").unwrap();

        let error = ensure_space(&directory, u64::MAX, "ELSEWHERE").unwrap_err();
        assert!(error.to_string().contains("not/created/yet has"), "{error}");
        assert!(error.to_string().contains("set ELSEWHERE"), "{error}");
    }

    #[test]
    fn available_memory_is_the_least_of_meminfo_and_the_cgroups() {
        let available = |cgroups: &str| {
            available_memory_in(|path| {
                let text = match path.to_str()? {
                    "/proc/meminfo" => "MemTotal: 9 kB\nMemAvailable:    2048 kB\n",
                    "/proc/self/cgroup" => cgroups,
                    "/sys/fs/cgroup/pod/memory.max" => "4096\n",
                    "/sys/fs/cgroup/pod/build/memory.max" => "max\n",
                    "/sys/fs/cgroup/memory/memory.limit_in_bytes" => "8192\n",
                    _ => return None,
                };
                Some(text.to_owned())
            })
        };

        assert_eq!(available("0::/"), Some(2 << 20));
        assert_eq!(available("0::/pod/build"), Some(4096));
        assert_eq!(available("5:cpu:/pod\n4:memory:/docker/1"), Some(8192));
        assert_eq!(available_memory_in(|_| None), None);
    }

    #[test]
    fn little_memory_reduces_the_jobs_and_too_little_is_an_error() {
        assert_eq!(jobs_within(None, 16), 16);
        assert_eq!(jobs_within(Some(64 * GIB), 2), 2);
        assert_eq!(jobs_within(Some(8 * GIB), 16), 3);
        assert_eq!(jobs_within(Some(GIB), 16), 1);

        check_memory(3 * GIB).unwrap();
        let error = check_memory(GIB).unwrap_err().to_string();
        assert!(error.starts_with("1.0 GiB of memory"), "{error}");
    }
}

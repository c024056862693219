//! Resource usage of processes and a description of the machine, from `/proc`.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

const ROCKSDB_THREAD_PREFIX: &str = "rocksdb";

// Fields of `/proc/PID/stat`, numbered as in proc(5).
const NAME_FIELD: usize = 2;
const USER_TIME_FIELD: usize = 14;
const CHILDREN_USER_TIME_FIELD: usize = 16;

/// RocksDB counts as idle after this time without CPU use.
const COMPACTION_PAUSE: Duration = Duration::from_millis(500);
const COMPACTIONS_MAX: Duration = Duration::from_secs(600);

/// Returns the user and system CPU time of a process and all its threads, with 10 ms resolution.
pub(crate) fn cpu_time(pid: u32) -> anyhow::Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&path).with_context(|| format!("failed to read {path}"))?;
    let ticks = cpu_ticks(&stat).with_context(|| format!("failed to parse {path}"))?;
    Ok(duration_of(ticks))
}

/// Returns the sum of [`cpu_time`] over these processes.
pub(crate) fn total_cpu_time(pids: &[u32]) -> anyhow::Result<Duration> {
    pids.iter().copied().map(cpu_time).sum()
}

/// Returns the user and system CPU time of the children that this process has reaped.
pub(crate) fn cpu_time_of_ended_children() -> anyhow::Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat")?;

    let ticks = user_and_system_ticks(&stat, CHILDREN_USER_TIME_FIELD);
    Ok(duration_of(
        ticks.context("failed to parse /proc/self/stat")?,
    ))
}

/// Returns the CPU time of a process since [`cpu_time`] has returned `earlier`, rounded up by a
/// tick. So it is never zero, which a geometric mean could not take.
pub(crate) fn cpu_time_since(pid: u32, earlier: Duration) -> anyhow::Result<Duration> {
    Ok(cpu_time(pid)? - earlier + duration_of(1))
}

/// Returns the CPU time of the flushes and compactions of these processes.
pub(crate) fn rocksdb_cpu_time(pids: &[u32]) -> anyhow::Result<Duration> {
    let mut ticks = 0;

    for pid in pids {
        for stat in thread_files(*pid, "stat")? {
            if let Some((_, name_and_rest)) = stat.split_once('(')
                && name_and_rest.starts_with(ROCKSDB_THREAD_PREFIX)
            {
                ticks += cpu_ticks(&stat).unwrap_or(0);
            }
        }
    }
    Ok(duration_of(ticks))
}

/// Returns a file of each thread of a process. Skips the threads that end meanwhile.
fn thread_files(pid: u32, name: &str) -> anyhow::Result<impl Iterator<Item = String>> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();

    Ok(threads.filter_map(move |thread| fs::read_to_string(thread.path().join(name)).ok()))
}

fn duration_of(ticks: u64) -> Duration {
    let per_second = rustix::param::clock_ticks_per_second().max(1);
    Duration::from_secs_f64(ticks as f64 / per_second as f64)
}

/// What processes have used, in counts that do not depend on the speed of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    /// Those of the threads that are alive.
    pub(crate) context_switches: u64,
    /// The bytes for the disk, without those of files that were deleted before their writeback.
    pub(crate) written_bytes: u64,
}

impl Counts {
    pub(crate) fn of(pids: &[u32]) -> anyhow::Result<Counts> {
        let mut counts = Counts::default();

        for pid in pids {
            let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
            let cancelled_bytes = count_of(&io, "cancelled_write_bytes:");
            counts.written_bytes += count_of(&io, "write_bytes:").saturating_sub(cancelled_bytes);

            for status in thread_files(*pid, "status")? {
                counts.context_switches += count_of(&status, "voluntary_ctxt_switches:");
                counts.context_switches += count_of(&status, "nonvoluntary_ctxt_switches:");
            }
        }
        Ok(counts)
    }

    pub(crate) fn since(self, earlier: Counts) -> Counts {
        Counts {
            context_switches: self
                .context_switches
                .saturating_sub(earlier.context_switches),
            written_bytes: self.written_bytes.saturating_sub(earlier.written_bytes),
        }
    }
}

fn count_of(text: &str, name: &str) -> u64 {
    let count = value_of(text, name).and_then(|value| value.parse().ok());
    count.unwrap_or(0)
}

/// Waits until the RocksDB threads of these processes have been idle for a moment.
pub(crate) fn until_compactions_end(pids: &[u32]) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut before = rocksdb_cpu_time(pids)?;

    loop {
        // Another process sends no notification, so poll its CPU time.
        std::thread::sleep(COMPACTION_PAUSE);
        let now = rocksdb_cpu_time(pids)?;
        if std::mem::replace(&mut before, now) == now {
            return Ok(());
        }
        ensure!(
            began.elapsed() < COMPACTIONS_MAX,
            "the RocksDB threads stay busy"
        );
    }
}

fn cpu_ticks(stat: &str) -> Option<u64> {
    user_and_system_ticks(stat, USER_TIME_FIELD)
}

/// Adds a field with a user time and the next one, which has the system time. The name may contain
/// anything, so the fields are counted from its end.
fn user_and_system_ticks(stat: &str, user_field: usize) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name
        .split_whitespace()
        .skip(user_field - NAME_FIELD - 1);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// Returns the child processes that have not been reaped.
pub(crate) fn children(parent: u32) -> Vec<u32> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(|pid: &u32| {
        // A process may exit during the scan.
        fs::read_to_string(format!("/proc/{pid}/stat"))
            .is_ok_and(|stat| parent_of(&stat) == Some(parent))
    })
    .collect()
}

/// Field 4, counted as above.
fn parent_of(stat: &str) -> Option<u32> {
    let (_, after_name) = stat.rsplit_once(')')?;
    after_name.split_whitespace().nth(1)?.parse().ok()
}

fn value_of<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let found = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(found.trim())
}

/// Returns the CPU model and the number of cores.
pub(crate) fn processors() -> (String, usize) {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let name = value_of(&info, "model name")
        .and_then(|value| value.split_once(':'))
        .map_or("unknown", |(_, name)| name.trim());
    let count = std::thread::available_parallelism().map_or(1, usize::from);
    (name.to_owned(), count)
}

/// Bytes of memory of the machine.
pub(crate) fn memory_bytes() -> u64 {
    let info = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib: u64 = value_of(&info, "MemTotal:")
        .and_then(|value| value.trim_end_matches("kB").trim().parse().ok())
        .unwrap_or(0);
    kib * 1024
}

/// The kernel's version.
pub(crate) fn kernel() -> String {
    fs::read_to_string("/proc/sys/kernel/osrelease")
        .map_or_else(|_| "unknown".to_owned(), |text| text.trim().to_owned())
}

/// Returns the 1-minute load average.
pub(crate) fn load_average() -> f64 {
    fs::read_to_string("/proc/loadavg")
        .ok()
        .and_then(|text| text.split_whitespace().next()?.parse().ok())
        .unwrap_or(0.0)
}

/// Raises the open file limit of this process and its children to the hard limit.
pub(crate) fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // This fails only if the limit is already at its maximum.
    let _ = setrlimit(Resource::Nofile, limit);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_behind_any_name() {
        let stat = "12 (a) b (c) S 1 1 1 0 -1 4194304 100 0 0 0 250 50 7 8 20 0 1 0 5 6 7";
        assert_eq!(cpu_ticks(stat), Some(300));
        assert_eq!(cpu_ticks("12 (a) S 1"), None);
        assert_eq!(parent_of(stat), Some(1));
        assert_eq!(parent_of("12 (a) S"), None);
    }

    #[test]
    fn this_process_is_seen() {
        let own = std::process::id();
        cpu_time(own).unwrap();
        assert!(cpu_time(u32::MAX).is_err());
        assert!(memory_bytes() > 0);
        assert!(processors().1 > 0);
    }
}

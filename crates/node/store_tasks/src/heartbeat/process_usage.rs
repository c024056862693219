//! Measures the CPU and the memory of this process for the store heartbeat.

use std::time::Duration;

use cluster_control::store_warnings::{ProcessUsage, QuotaUsage};
use node_config::sys;
use parking_lot::Mutex;
use procfs::WithCurrentSystemInfo as _;
use procfs::process::Process;
use runtime::quota::Quota;
use runtime::{Clock, Instant};

use super::quota_usage::half_full_quotas;

/// The kernel counts CPU time in ticks of 10 ms, so a shorter interval would be imprecise.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
struct Reading {
    at: Instant,
    cpu_ticks: u64,
    resident_bytes: u64,
}

pub(crate) struct UsageMeter {
    clock: Clock,
    /// The root of the process's memory quotas.
    memory: Quota,
    /// The start of the current interval, and the result of the last one.
    last: Mutex<(Option<Reading>, Option<ProcessUsage>)>,
}

impl UsageMeter {
    pub(crate) fn start(clock: Clock, memory: Quota) -> UsageMeter {
        let last = Mutex::new((read(&clock), None));
        UsageMeter {
            clock,
            memory,
            last,
        }
    }

    /// Returns the memory quotas that an operator should know about.
    pub(crate) fn memory_quotas(&self) -> Vec<QuotaUsage> {
        half_full_quotas(&self.memory.usage())
    }

    /// Returns the usage since the previous call, or `None` if the system does not report it.
    pub(crate) fn measure(&self) -> Option<ProcessUsage> {
        let mut last = self.last.lock();
        let (before, last_usage) = *last;

        let before = before?;
        let now = read(&self.clock)?;
        let elapsed = now.at - before.at;
        if elapsed < INTERVAL_MIN {
            return last_usage;
        }

        let ticks = now.cpu_ticks.saturating_sub(before.cpu_ticks);
        let cpu_seconds = ticks as f64 / procfs::ticks_per_second() as f64;
        let usage = ProcessUsage {
            cpu_millicores: (1000.0 * cpu_seconds / elapsed.as_secs_f64()) as u64,
            cores: sys::cpu_count() as u64,
            resident_bytes: now.resident_bytes,
            memory_bytes: sys::memory_total(),
        };

        *last = (Some(now), Some(usage));
        Some(usage)
    }
}

fn read(clock: &Clock) -> Option<Reading> {
    let stat = Process::myself().ok()?.stat().ok()?;

    Some(Reading {
        at: clock.now(),
        cpu_ticks: stat.utime + stat.stime,
        resident_bytes: stat.rss_bytes().get(),
    })
}

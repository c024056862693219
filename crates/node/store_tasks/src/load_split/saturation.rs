//! Decides whether a store is short of CPU or disk for its reads.
//!
//! Only then does it help to spread a hot range. Otherwise that costs CPU: clients batch their
//! requests by store, and most of the cost of a small request is that of its message.
//!
//! A check finds the store short in one of these cases:
//!
//! - A gRPC thread is nearly always busy. It serves the cached gets of its connections alone.
//! - The process uses nearly all its cores.
//! - Reads queue up in the read pool, which happens when its threads compute or wait for the disk.

use std::collections::VecDeque;
use std::time::Duration;

use node_config::sys;
use procfs::ProcResult;
use procfs::process::Process;
use runtime::{Clock, Instant};
use yatp::Pool;

/// A store is saturated if most of this many recent checks have found it short.
const WINDOW: usize = 5;

/// The prefix of the names of gRPC's polling threads. Its other threads have an underscore.
const GRPC_THREAD_PREFIX: &str = "grpc-";

/// What limits the reads of a store. It is saturated unless it keeps up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreLoad {
    KeepsUp,
    /// The cause may be other work than reads. With a CPU threshold of 0, an idle store has this.
    LacksCpu,
    /// The read pool is the bottleneck.
    QueuesReads,
}

/// The CPU time that the process or one of its threads has used.
struct CpuMeter {
    /// `None` for the process.
    thread_id: Option<i32>,
    used_ticks: u64,
}

impl CpuMeter {
    fn new(thread_id: Option<i32>) -> CpuMeter {
        CpuMeter {
            thread_id,
            used_ticks: cpu_ticks(thread_id).unwrap_or_default(),
        }
    }

    /// Returns the share of its cores that it has used since the last call, `elapsed` ago.
    fn take_share(&mut self, elapsed: Duration, process_cores: usize) -> Option<f64> {
        let used_ticks = cpu_ticks(self.thread_id).ok()?;
        let added_ticks = used_ticks.saturating_sub(self.used_ticks);
        self.used_ticks = used_ticks;

        let cores = match self.thread_id {
            Some(_) => 1,
            None => process_cores,
        };
        let seconds = added_ticks as f64 / procfs::ticks_per_second() as f64;
        Some(seconds / (elapsed.as_secs_f64() * cores as f64))
    }
}

/// The verdicts of the last checks.
#[derive(Default)]
struct RecentChecks(VecDeque<bool>);

impl RecentChecks {
    /// Adds a verdict, and returns whether most of the recent ones have found the store short.
    fn record(&mut self, is_short: bool) -> bool {
        if self.0.len() == WINDOW {
            self.0.pop_front();
        }
        self.0.push_back(is_short);

        let short_checks = self.0.iter().filter(|is_short| **is_short).count();
        short_checks > WINDOW / 2
    }
}

/// Watches the threads that serve the reads of this process.
pub(crate) struct Saturation {
    clock: Clock,
    read_pool: Pool,
    cores: usize,
    meters: Vec<CpuMeter>,
    checked_at: Instant,
    shortages: RecentChecks,
    queues: RecentChecks,
}

impl Saturation {
    /// The gRPC threads must be running.
    pub(crate) fn new(read_pool: Pool, clock: Clock) -> Saturation {
        let mut meters = vec![CpuMeter::new(None)];
        for thread_id in grpc_thread_ids().unwrap_or_default() {
            meters.push(CpuMeter::new(Some(thread_id)));
        }

        Saturation {
            checked_at: clock.now(),
            clock,
            read_pool,
            cores: sys::cpu_count(),
            meters,
            shortages: RecentChecks::default(),
            queues: RecentChecks::default(),
        }
    }

    /// Returns the load of the store. To be called about once a second. A thread or the
    /// process is short of CPU from a share of `cpu_threshold` on.
    pub(crate) fn check(&mut self, cpu_threshold: f64) -> StoreLoad {
        let now = self.clock.now();
        let elapsed = now.saturating_duration_since(self.checked_at);
        self.checked_at = now;

        let meters = self.meters.iter_mut();
        let shares = meters.filter_map(|meter| meter.take_share(elapsed, self.cores));

        // Without `/proc` the store counts as short, so that its hot ranges are still spread.
        let highest_share = shares.reduce(f64::max);
        let lacks_cpu = highest_share.is_none_or(|share| share >= cpu_threshold);
        let has_queue = self.read_pool.queued() >= self.read_pool.threads().max(1);

        let is_saturated = self.shortages.record(lacks_cpu || has_queue);
        let queues_reads = self.queues.record(has_queue);

        if queues_reads {
            StoreLoad::QueuesReads
        } else if is_saturated || cpu_threshold == 0.0 {
            StoreLoad::LacksCpu
        } else {
            StoreLoad::KeepsUp
        }
    }
}

fn grpc_thread_ids() -> ProcResult<Vec<i32>> {
    // A thread may end during the scan.
    let threads = Process::myself()?.tasks()?.flatten();
    let stats = threads.filter_map(|thread| thread.stat().ok());

    let grpc_stats = stats.filter(|stat| stat.comm.starts_with(GRPC_THREAD_PREFIX));
    Ok(grpc_stats.map(|stat| stat.pid).collect())
}

/// Returns the user and system time of a thread, or of the process.
fn cpu_ticks(thread_id: Option<i32>) -> ProcResult<u64> {
    let process = Process::myself()?;

    let stat = match thread_id {
        Some(thread_id) => process.task_from_tid(thread_id)?.stat()?,
        None => process.stat()?,
    };
    Ok(stat.utime + stat.stime)
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;
    use yatp::TaskOptions;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Returns the verdict after a whole window of checks, an hour of virtual time apart. No real
    /// CPU time counts for much in that.
    fn verdict(queued_reads: usize, cpu_threshold: f64) -> StoreLoad {
        let stepper = Stepper::new(1);
        let pool = yatp::Builder::new("read")
            .threads(2)
            .build_stepped(&stepper);
        for _ in 0..queued_reads {
            pool.spawn(TaskOptions::default(), async {}).unwrap();
        }

        // The pool does not run, because its stepper does not.
        let time = Stepper::new(2);
        let runtime = time.runtime();
        let mut saturation = Saturation::new(pool, runtime.clock.clone());

        let mut load = StoreLoad::KeepsUp;
        for _ in 0..WINDOW {
            time.block_on(runtime.timer.sleep(HOUR));
            load = saturation.check(cpu_threshold);
        }
        load
    }

    #[test]
    fn idle_store_is_saturated_only_with_a_threshold_of_zero() {
        assert_eq!(verdict(1, 0.8), StoreLoad::KeepsUp);
        assert_eq!(verdict(0, 0.0), StoreLoad::LacksCpu);
    }

    #[test]
    fn queue_of_reads_saturates_a_store() {
        assert_eq!(verdict(2, 0.8), StoreLoad::QueuesReads);
    }

    #[test]
    fn single_checks_do_not_change_the_verdict() {
        let mut recent = RecentChecks::default();

        let checks = [true, false, true, true, false, true, false, false];
        let verdicts = checks.map(|is_short| recent.record(is_short));

        assert_eq!(
            verdicts,
            [false, false, false, true, true, true, true, false]
        );
    }

    fn own_thread_id() -> i32 {
        let directory = std::fs::read_link("/proc/thread-self").unwrap();
        let name = directory.file_name().unwrap().to_str().unwrap();
        name.parse().unwrap()
    }

    #[test]
    fn busy_thread_has_its_share() {
        let thread_id = own_thread_id();
        let mut meter = CpuMeter::new(Some(thread_id));

        let tenth_of_a_second = procfs::ticks_per_second() / 10;
        while cpu_ticks(Some(thread_id)).unwrap() < meter.used_ticks + tenth_of_a_second {}

        let share = meter.take_share(Duration::from_millis(200), 64).unwrap();
        assert!((0.5..0.8).contains(&share), "{share}");
    }
}

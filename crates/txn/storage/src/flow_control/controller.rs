//! The write rate controller: a state machine that periodically samples the engine's backlog.
//!
//! 1. Each kind of backlog in each column family has a *threshold*, the lower of the configured
//!    value and a safe fraction of the engine's limit, and a *band*, from slightly below the
//!    threshold to the point where the engine stalls writes. *Severity* is the position in that
//!    band, from 0 to 1; the highest severity counts.
//! 2. Writes are not throttled until a backlog reaches its threshold. Throttling ends once all
//!    backlogs have been below their bands for 1 s.
//! 3. While throttling, the rate is `mean flow * gain(severity)`. The gain is 1 a quarter into the
//!    band, higher below and lower above. The mean flow tracks the bytes actually written, over
//!    seconds, and is the integral term: it falls above the equilibrium and rises below it, until
//!    the write rate matches the engine's throughput. The gain is the proportional term, which acts
//!    immediately. The speed of the disk need not be known.
//! 4. When pending compaction bytes reach their hard limit, space and read amplification are
//!    already high, and new data is rejected.
//! 5. If the engine stalls writes anyway, the severity is 1.
//!
//! Must never: read a clock, wait, or know about individual writers.

use std::time::Duration;

use engine_traits::{Backlog, Cf, WritePressure, WriteStall};
use runtime::Instant;

use crate::FlowControlConfig;

/// Minimum rate in bytes per second: whatever the backlog, the largest write must pass within
/// seconds.
pub(super) const RATE_MIN: f64 = 1024.0 * 1024.0;
/// Time constant of the moving average of the flow.
const FLOW_MEMORY: Duration = Duration::from_secs(3);
/// How long all backlogs must stay below their bands before throttling ends.
const CALM: Duration = Duration::from_secs(1);
/// Files and memtables are counted in integers, so the gain must be small well before the end of
/// the band.
const GAIN_MAX: f64 = 1.5;
const GAIN_SLOPE: f64 = 2.0;
const GAIN_MIN: f64 = 0.02;

/// The backlog that causes throttling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Immutable memtables are waiting to be flushed.
    MemTables(Cf),
    /// L0 files are waiting to be compacted.
    Level0Files(Cf),
    /// Too many pending compaction bytes.
    PendingCompaction(Cf),
    /// The engine is stalling writes.
    Engine,
}

impl Cause {
    /// The column family, as metrics name it.
    pub(crate) fn cf(self) -> &'static str {
        match self {
            Cause::MemTables(cf) | Cause::Level0Files(cf) | Cause::PendingCompaction(cf) => {
                cf.name()
            }
            Cause::Engine => "all",
        }
    }

    /// The kind, as metrics name it.
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Cause::MemTables(_) => "memtable",
            Cause::Level0Files(_) => "l0",
            Cause::PendingCompaction(_) => "pending_compaction_bytes",
            Cause::Engine => "stall",
        }
    }

    /// Returns the reason to report to a rejected client.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Cause::MemTables(_) => "too many immutable memtables",
            Cause::Level0Files(_) => "too many L0 files",
            Cause::PendingCompaction(_) => "too many pending compaction bytes",
            Cause::Engine => "the engine is stalling writes",
        }
    }
}

/// The limit on writes until the next sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Verdict {
    /// No limit.
    Free,
    /// A limit in bytes per second.
    Rate(f64, Cause),
    /// New data is rejected. Commands that finish transactions still count against this rate.
    Reject(f64, Cause),
}

/// Turns samples of the engine's backlog into a write rate.
#[derive(Debug)]
pub(crate) struct Controller {
    config: FlowControlConfig,
    /// Recent write rate in bytes per second. `None` before the second sample.
    flow: Option<f64>,
    last_look: Option<Instant>,
    held: bool,
    /// The time since which all backlogs have been below their bands.
    calm_since: Option<Instant>,
}

impl Controller {
    pub(crate) fn new(config: FlowControlConfig) -> Self {
        Self {
            config,
            flow: None,
            last_look: None,
            held: false,
            calm_since: None,
        }
    }

    /// Sets new thresholds, effective from the next sample.
    pub(crate) fn reconfigure(&mut self, config: FlowControlConfig) {
        self.config = config;
    }

    /// Returns the recent write rate in bytes per second.
    pub(crate) fn flow(&self) -> f64 {
        self.flow.unwrap_or(0.0)
    }

    /// Evaluates a sample of `pressure`. `written` bytes were admitted since the last sample.
    pub(crate) fn look(&mut self, now: Instant, pressure: &WritePressure, written: u64) -> Verdict {
        self.count(now, written);
        let worst = worst(&self.config, pressure);
        if !self.config.enable {
            self.held = false;
        } else if worst.reached {
            self.held = true;
        }
        if worst.severity >= 0.0 {
            self.calm_since = None;
        } else {
            let since = *self.calm_since.get_or_insert(now);
            if now.saturating_duration_since(since) >= CALM {
                self.held = false;
            }
        }
        if !self.held {
            return Verdict::Free;
        }
        let rate = (self.flow() * gain(worst.severity)).max(RATE_MIN);
        if worst.beyond {
            Verdict::Reject(rate, worst.cause)
        } else {
            Verdict::Rate(rate, worst.cause)
        }
    }

    fn count(&mut self, now: Instant, written: u64) {
        let Some(last) = self.last_look.replace(now) else {
            return;
        };
        let passed = now.saturating_duration_since(last).as_secs_f64();
        if passed <= 0.0 {
            // An empty interval has no rate; its bytes count towards the next one.
            self.last_look = Some(last);
            return;
        }
        let seen = written as f64 / passed;
        self.flow = Some(match self.flow {
            None => seen,
            Some(flow) => {
                let weight = 1.0 - (-passed / FLOW_MEMORY.as_secs_f64()).exp();
                flow + (seen - flow) * weight
            }
        });
    }
}

fn gain(severity: f64) -> f64 {
    (GAIN_MAX - GAIN_SLOPE * severity).clamp(GAIN_MIN, GAIN_MAX)
}

/// The worst of all backlogs.
struct Worst {
    severity: f64,
    cause: Cause,
    /// Whether any backlog has reached its threshold.
    reached: bool,
    /// Whether the hard limit is reached.
    beyond: bool,
}

fn worst(config: &FlowControlConfig, pressure: &WritePressure) -> Worst {
    let mut worst = Worst {
        severity: -1.0,
        cause: Cause::Engine,
        reached: false,
        beyond: false,
    };
    if pressure.held_back != WriteStall::Free {
        worst.severity = 1.0;
        worst.reached = true;
    }
    for cf in &pressure.cfs {
        let Backlog {
            immutable_mem_tables,
            level0_files,
            pending_compaction_bytes,
        } = cf.backlog;
        let hard = config.hard_pending_compaction_bytes_limit.0;
        let soft = config.soft_pending_compaction_bytes_limit.0;
        let bears = &cf.limit;
        for (value, threshold, limit, cause) in [
            (
                immutable_mem_tables,
                config
                    .memtables_threshold
                    .min(bears.immutable_mem_tables.div_ceil(2)),
                bears.immutable_mem_tables,
                Cause::MemTables(cf.cf),
            ),
            (
                level0_files,
                config
                    .l0_files_threshold
                    .min(bears.level0_files - bears.level0_files / 4),
                bears.level0_files,
                Cause::Level0Files(cf.cf),
            ),
            (
                pending_compaction_bytes,
                soft.min(bears.pending_compaction_bytes - bears.pending_compaction_bytes / 4),
                hard.min(bears.pending_compaction_bytes),
                Cause::PendingCompaction(cf.cf),
            ),
        ] {
            let severity = severity(value, threshold, limit);
            if severity > worst.severity {
                worst.severity = severity;
                worst.cause = cause;
            }
            worst.reached |= value >= threshold;
        }
        if pending_compaction_bytes >= hard {
            worst.beyond = true;
            worst.severity = 1.0;
            worst.cause = Cause::PendingCompaction(cf.cf);
        }
    }
    worst
}

/// Returns the position of `value` in the band of `threshold`: at most 1, negative below the band.
fn severity(value: u64, threshold: u64, limit: u64) -> f64 {
    let low = threshold.saturating_sub((threshold / 5).max(1));
    let width = limit.saturating_sub(low).max(1);
    if value <= low {
        return -1.0;
    }
    ((value - low) as f64 / width as f64).min(1.0)
}

#[cfg(test)]
mod tests;

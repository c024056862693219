//! Measures the age of a log's past for its retention, so that a jump of the clock deletes nothing.
//!
//! Timestamps jump ahead when PD runs with a wrong clock, and after a forced `reset-ts`. A base
//! that is a minute old may then look a month old. So retention counts only the time that a store
//! has seen pass on its monotonic clock:
//!
//! 1. The store that tends the log reads a timestamp and its monotonic clock in each run.
//! 2. What the timestamps have gained on that clock since its previous run is a jump. Without a
//!    previous run, all time since the last recorded one is: a downtime cannot be told from a jump.
//! 3. PD keeps the jumps, because a retention period outlasts processes and leaders.
//! 4. The age of a timestamp is its distance from the present, without the jumps in between.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Clock, Instant};
use serde::{Deserialize, Serialize};
use txn_types::TimeStamp;

use super::schedule::millis_of;
use super::task::Task;
use crate::Result;

/// The timestamps may gain this much between two runs without a jump.
const TOLERANCE_MS: u64 = 5_000;

/// Beyond this number, two jumps are recorded as one.
const JUMPS_MAX: usize = 64;

/// The memory of one store between its calls of [`tend_log`](crate::tend_log).
pub struct RetentionClock {
    clock: Clock,
    /// `None` until a reading has been recorded in PD.
    previous: Mutex<Option<Reading>>,
}

/// The physical part of a timestamp, and the monotonic time at which it was received.
#[derive(Clone, Copy)]
struct Reading {
    physical_ms: u64,
    at: Instant,
}

/// A span of physical time that no store has seen pass.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Jump {
    from_ms: u64,
    to_ms: u64,
}

/// The time of a log from its start to the last reading, as PD has it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Timeline {
    /// The start of the task. A late write may have left the timeline of an earlier one.
    start_ts: u64,
    last_reading_ms: u64,
    /// Disjoint, and in ascending order.
    jumps: Vec<Jump>,
}

impl RetentionClock {
    /// Creates the memory of a store that has not tended the log yet.
    #[must_use]
    pub fn new(clock: Clock) -> RetentionClock {
        RetentionClock {
            clock,
            previous: Mutex::default(),
        }
    }

    /// Extends the timeline in PD to the present, and returns it.
    pub(super) fn read(&self, task: &Task<'_, '_>) -> Result<Timeline> {
        let session = task.session;
        let key = task.name.clock_jumps();
        let start_ts = task.info.start_ts;

        let stored = session.meta_get(&key)?;
        let stored = stored.and_then(|bytes| serde_json::from_slice::<Timeline>(&bytes).ok());
        let mut timeline = stored
            .filter(|timeline| timeline.start_ts == start_ts)
            .unwrap_or_else(|| Timeline::new(start_ts.into()));

        let physical_ms = session.timestamp()?.physical();
        let current = Reading {
            physical_ms,
            at: self.clock.now(),
        };
        timeline.advance(*self.previous.lock(), current);

        let bytes = serde_json::to_vec(&timeline).expect("it has no map");
        session.meta_put(&key, &bytes)?;

        *self.previous.lock() = Some(current);
        Ok(timeline)
    }
}

impl Timeline {
    fn new(start_ts: TimeStamp) -> Timeline {
        Timeline {
            start_ts: start_ts.into_inner(),
            last_reading_ms: start_ts.physical(),
            jumps: Vec::new(),
        }
    }

    /// Adds the time up to `current`. `previous` is the reading before it by the same store.
    fn advance(&mut self, previous: Option<Reading>, current: Reading) {
        let added_ms = current.physical_ms.saturating_sub(self.last_reading_ms);

        let jump_ms = match previous {
            None => added_ms,
            Some(previous) => {
                let by_timestamps_ms = current.physical_ms.saturating_sub(previous.physical_ms);
                let gained_ms =
                    by_timestamps_ms.saturating_sub(millis_of(current.at - previous.at));

                // Two stores may overlap. If the other one has overwritten this store's record with
                // an older one, a jump may be missing there.
                let overwritten_ms = previous.physical_ms.saturating_sub(self.last_reading_ms);

                added_ms.min(gained_ms + overwritten_ms)
            }
        };

        // Its place within the added time is unknown. At the end, it makes nothing look too old.
        if jump_ms > TOLERANCE_MS {
            self.jumps.push(Jump {
                from_ms: current.physical_ms - jump_ms,
                to_ms: current.physical_ms,
            });
        }
        self.last_reading_ms += added_ms;

        // The time between the two oldest jumps stops counting, which only keeps the log longer.
        if self.jumps.len() > JUMPS_MAX {
            let oldest = self.jumps.remove(0);
            self.jumps[0].from_ms = oldest.from_ms;
        }
    }

    /// Returns the latest timestamp that is certain to be as old as `age`.
    pub(super) fn ago(&self, age: Duration) -> TimeStamp {
        let mut physical_ms = self.last_reading_ms.saturating_sub(millis_of(age));

        for jump in self.jumps.iter().rev() {
            if jump.to_ms > physical_ms {
                physical_ms = physical_ms.saturating_sub(jump.to_ms - jump.from_ms);
            }
        }
        TimeStamp::compose(physical_ms, 0)
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    const RETENTION: Duration = Duration::from_millis(7 * DAY_MS);
    const START_DAY: u64 = 1000;

    fn day(number: u64) -> TimeStamp {
        TimeStamp::compose(number * DAY_MS, 0)
    }

    /// A store that tends a log from its start on.
    struct Store {
        time: VirtualClock,
        previous: Option<Reading>,
        timeline: Timeline,
    }

    impl Store {
        fn new() -> Store {
            let mut store = Store {
                time: VirtualClock::new(),
                previous: None,
                timeline: Timeline::new(day(START_DAY)),
            };
            store.read_after(0, START_DAY);
            store
        }

        /// Lets `real_days` pass, and then reads a timestamp of the day `timestamp_day`. Returns
        /// the end of what retention may delete.
        fn read_after(&mut self, real_days: u64, timestamp_day: u64) -> TimeStamp {
            self.time.advance(Duration::from_millis(real_days * DAY_MS));

            let current = Reading {
                physical_ms: timestamp_day * DAY_MS,
                at: self.time.now(),
            };
            self.timeline
                .advance(self.previous.replace(current), current);
            self.timeline.ago(RETENTION)
        }
    }

    #[test]
    fn jump_ages_nothing_and_retention_goes_on_afterwards() {
        let mut store = Store::new();
        assert_eq!(store.read_after(10, 1010), day(1003));

        assert_eq!(store.read_after(0, 1040), day(1003));
        assert_eq!(store.read_after(6, 1046), day(1009));
        assert_eq!(store.read_after(2, 1048), day(1041));
    }

    #[test]
    fn start_with_a_wrong_clock_ages_nothing() {
        let mut store = Store::new();
        store.read_after(10, 1010);

        store.previous = None;
        assert_eq!(store.read_after(0, 1040), day(1003));

        // Another restart forgets neither the jump nor the time that has passed since.
        store.read_after(3, 1043);
        store.previous = None;
        assert_eq!(store.read_after(0, 1043), day(1006));
    }

    #[test]
    fn jump_survives_a_late_write_of_another_store() {
        let mut store = Store::new();
        store.read_after(0, 1030);

        store.timeline = Timeline::new(day(START_DAY));

        assert_eq!(store.read_after(1, 1031), day(994));
    }

    #[test]
    fn number_of_jumps_is_bounded_and_none_is_forgotten() {
        let mut store = Store::new();

        for jump_days in 1..=2 * JUMPS_MAX as u64 {
            assert_eq!(store.read_after(0, START_DAY + jump_days), day(993));
        }
        assert_eq!(store.timeline.jumps.len(), JUMPS_MAX);
    }
}

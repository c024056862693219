//! Limits the time and the memory of an evaluation, from inside the loops that spend them.
//!
//! A meter cannot suspend a function. It fails the evaluation and records an [`Interruption`]. The
//! caller then evaluates again with fewer rows, with more memory, or on a thread of its own.
//!
//! Code whose cost grows with its arguments must call [`Meter::work`] as it goes, and
//! [`Meter::reserve`] before it allocates.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runtime::{Clock, Instant};

use crate::{Error, Result, code};

/// An evaluation is interrupted after this time, unless its pace is unlimited or it has a thread of
/// its own.
pub const TIME_SLICE: Duration = Duration::from_millis(4);

/// The work between two readings of the clock. A unit is about a byte, or a nanosecond.
const WORK_PER_CHECK: usize = 32 << 10;

/// The most time that counts between two checks. A thread that the kernel has preempted is not
/// slow, and repeating its work would only add to the load.
const TIME_PER_CHECK_MAX: Duration = Duration::from_millis(1);

/// The least time that counts for [`WORK_PER_CHECK`] units. So a slice also ends under a virtual
/// clock, which stands still during a poll.
const TIME_PER_CHECK_MIN: Duration = Duration::from_micros(4);

/// When an evaluation must give up its thread.
#[derive(Clone)]
pub enum Pace {
    /// Never.
    Unlimited,
    /// After [`TIME_SLICE`], because other requests share the thread.
    Shared(Clock),
    /// When the flag is set, which means that the request is cancelled.
    OwnThread(Clock, Arc<AtomicBool>),
}

/// Why a meter has failed an evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// The time slice is over.
    TimeSlice,
    /// A function is about to make a long call into a library, which no meter can interrupt.
    LongCall,
    /// An allocation exceeds the limit.
    Memory {
        /// The bytes by which it does.
        missing: usize,
    },
    /// The request is cancelled.
    Cancelled,
}

/// The time and the memory that an evaluation has left.
pub struct Meter {
    /// The memory that is free, including what is retained. A caller that has freed everything
    /// since an earlier point sets it back to its value at that point.
    pub bytes_left: usize,
    /// The memory that functions keep between evaluations, such as compiled patterns.
    retained_bytes: usize,

    pace: Pace,
    work_since_check: usize,
    /// `None` until the first check of a slice, so that cheap evaluations never read the clock.
    checked_at: Option<Instant>,
    time_used: Duration,

    interruption: Option<Interruption>,
}

impl Meter {
    /// Returns a meter that limits only memory.
    pub fn new(bytes_left: usize) -> Meter {
        Meter {
            bytes_left,
            retained_bytes: 0,
            pace: Pace::Unlimited,
            work_since_check: 0,
            checked_at: None,
            time_used: Duration::ZERO,
            interruption: None,
        }
    }

    /// Begins a time slice.
    pub fn begin_slice(&mut self, pace: Pace) {
        self.pace = pace;
        self.work_since_check = 0;
        self.checked_at = None;
        self.time_used = Duration::ZERO;
    }

    /// Returns about the time that the current slice has taken.
    pub fn time_used(&self) -> Duration {
        self.time_used
    }

    /// Returns the cause of the last failure, if the meter was that, and forgets it.
    pub fn take_interruption(&mut self) -> Option<Interruption> {
        self.interruption.take()
    }

    /// Fails again if the meter has failed. A statement that is not strict may have turned that
    /// error into a warning and NULL.
    #[inline]
    pub fn check_uninterrupted(&mut self) -> Result<()> {
        match self.interruption {
            Some(interruption) => Err(self.interrupt(interruption)),
            None => Ok(()),
        }
    }

    /// Counts work. Fails if the evaluation must give up its thread.
    #[inline]
    pub fn work(&mut self, units: usize) -> Result<()> {
        self.work_since_check += units;

        if self.work_since_check < WORK_PER_CHECK {
            return Ok(());
        }
        self.check_time()
    }

    #[cold]
    fn check_time(&mut self) -> Result<()> {
        let checks = (std::mem::take(&mut self.work_since_check) / WORK_PER_CHECK) as u32;
        let now = match &self.pace {
            Pace::Unlimited => return Ok(()),
            Pace::Shared(clock) | Pace::OwnThread(clock, _) => clock.now(),
        };

        let previous = self.checked_at.replace(now).unwrap_or(now);
        let elapsed = now.saturating_duration_since(previous);
        self.time_used += elapsed.clamp(TIME_PER_CHECK_MIN * checks, TIME_PER_CHECK_MAX * checks);

        match &self.pace {
            Pace::Shared(_) if self.time_used >= TIME_SLICE => {
                Err(self.interrupt(Interruption::TimeSlice))
            }
            Pace::OwnThread(_, is_cancelled) if is_cancelled.load(Ordering::Relaxed) => {
                Err(self.interrupt(Interruption::Cancelled))
            }
            _ => Ok(()),
        }
    }

    /// Announces a call that may take longer than a time slice. Fails if the thread is shared.
    pub fn begin_long_call(&mut self) -> Result<()> {
        match self.pace {
            Pace::Shared(_) => Err(self.interrupt(Interruption::LongCall)),
            Pace::Unlimited | Pace::OwnThread(..) => self.check_time(),
        }
    }

    /// Fails unless `bytes` are free.
    #[inline]
    pub fn check_size(&mut self, bytes: usize) -> Result<()> {
        let needed = bytes.saturating_add(self.retained_bytes);

        if needed > self.bytes_left {
            let missing = needed - self.bytes_left;
            return Err(self.interrupt(Interruption::Memory { missing }));
        }
        Ok(())
    }

    /// Takes `bytes` from the free memory, or fails.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.check_size(bytes)?;
        self.bytes_left -= bytes;
        Ok(())
    }

    /// Records that a function now keeps `bytes` between evaluations, in place of `counted`.
    #[inline]
    pub fn retain(&mut self, counted: &mut usize, bytes: usize) {
        self.retained_bytes = self.retained_bytes - *counted + bytes;
        *counted = bytes;
    }

    /// Returns the memory that functions keep between evaluations.
    pub fn retained_bytes(&self) -> usize {
        self.retained_bytes
    }

    #[cold]
    fn interrupt(&mut self, interruption: Interruption) -> Error {
        self.interruption.get_or_insert(interruption);

        match interruption {
            Interruption::Memory { .. } => memory_limit_exceeded(),
            _ => Error::sql(code::UNKNOWN, "the evaluation was interrupted"),
        }
    }
}

/// Returns the error for a plan or a row that needs more memory than a request may have.
#[cold]
pub fn memory_limit_exceeded() -> Error {
    Error::sql(
        code::UNKNOWN,
        "the plan or its values for one row exceed the memory limit of a request; \
         raise storage.max-read-size",
    )
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    /// Returns how many checks pass, if each takes `interval`.
    fn checks_in_a_slice(interval: Duration) -> usize {
        let time = VirtualClock::new();
        let mut meter = Meter::new(0);
        meter.begin_slice(Pace::Shared(time.clock()));

        let mut checks = 0;
        while meter.work(WORK_PER_CHECK).is_ok() {
            time.advance(interval);
            checks += 1;
        }

        assert_eq!(meter.take_interruption(), Some(Interruption::TimeSlice));
        checks
    }

    #[test]
    fn slice_ends_by_elapsed_time() {
        assert_eq!(checks_in_a_slice(Duration::from_micros(500)), 8);
    }

    #[test]
    fn one_preemption_does_not_end_a_slice() {
        assert_eq!(checks_in_a_slice(Duration::from_secs(1)), 4);
    }

    #[test]
    fn slice_ends_under_a_clock_that_stands_still() {
        assert_eq!(checks_in_a_slice(Duration::ZERO), 999);
    }

    #[test]
    fn own_thread_runs_until_it_is_cancelled() {
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let pace = Pace::OwnThread(VirtualClock::new().clock(), is_cancelled.clone());
        let mut meter = Meter::new(0);
        meter.begin_slice(pace);
        meter.work(1 << 30).unwrap();
        meter.begin_long_call().unwrap();

        is_cancelled.store(true, Ordering::Relaxed);
        assert!(meter.work(WORK_PER_CHECK).is_err());
        assert_eq!(meter.take_interruption(), Some(Interruption::Cancelled));
    }

    #[test]
    fn retained_memory_counts_until_it_is_replaced() {
        let mut meter = Meter::new(100);
        let mut counted = 0;

        meter.retain(&mut counted, 70);
        assert!(meter.reserve(40).is_err());
        let missing = 10;
        assert_eq!(
            meter.take_interruption(),
            Some(Interruption::Memory { missing })
        );

        meter.retain(&mut counted, 60);
        assert_eq!(meter.reserve(40), Ok(()));
    }
}

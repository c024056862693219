//! Detects that wall time has jumped against monotonic time.
//!
//! The monotonic clock stands still while the machine is suspended, and in some virtual machines
//! while they are paused. The wall clock makes up for that time afterwards, with a jump. NTP slews
//! both clocks alike, so the offset between them changes only when the wall clock jumps.
//!
//! A jump does not prove that time has passed: an operator may have set the clock. So monotonic
//! time never follows it.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use crate::time::Instant;

/// A smaller change of the offset is no jump. Such changes add up until they are one.
const TOLERANCE: Duration = Duration::from_millis(1);

/// A monotonic clock and a wall clock.
pub(crate) trait ClockPair {
    fn monotonic(&self) -> Instant;

    fn unix_nanos(&self) -> u64;
}

/// The monotonic time at which the last jump was noticed.
#[derive(Debug, Default)]
pub(crate) struct LastJump {
    /// 0 before the first jump.
    nanos: AtomicU64,
}

impl LastJump {
    pub(crate) fn record(&self, now: Instant) {
        self.nanos.fetch_max(now.as_nanos(), Ordering::SeqCst);
    }

    pub(crate) fn get(&self) -> Option<Instant> {
        match self.nanos.load(Ordering::SeqCst) {
            0 => None,
            nanos => Some(Instant::from_nanos(nanos)),
        }
    }
}

/// Compares two clocks whenever it is asked. It needs no thread, which could run too late.
pub(crate) struct JumpDetector<C> {
    pub(crate) clocks: C,
    /// Wall time minus monotonic time, as measured at the start or after the last jump.
    offset_nanos: AtomicI64,
    last_jump: LastJump,
}

impl<C: ClockPair> JumpDetector<C> {
    pub(crate) fn new(clocks: C) -> Self {
        let offset_nanos = Reading::precise(&clocks).offset_nanos();

        JumpDetector {
            clocks,
            offset_nanos: AtomicI64::new(offset_nanos),
            last_jump: LastJump::default(),
        }
    }

    /// Returns when the last jump was noticed. Every jump before this call counts.
    pub(crate) fn last_jump(&self) -> Option<Instant> {
        let known_offset = self.offset_nanos.load(Ordering::SeqCst);

        // A thread that is preempted between the two clocks also finds a different offset.
        if Reading::quick(&self.clocks).differs_from(known_offset) {
            let reading = Reading::precise(&self.clocks);

            if reading.differs_from(known_offset) {
                // In this order, a thread that sees the new offset also sees the jump.
                self.last_jump.record(reading.monotonic);
                self.offset_nanos
                    .store(reading.offset_nanos(), Ordering::SeqCst);
            }
        }

        self.last_jump.get()
    }
}

/// The times of both clocks.
struct Reading {
    unix_nanos: u64,
    /// Read after the wall time, and so after every jump that the wall time shows.
    monotonic: Instant,
}

impl Reading {
    fn quick(clocks: &impl ClockPair) -> Reading {
        let unix_nanos = clocks.unix_nanos();
        let monotonic = clocks.monotonic();

        Reading {
            unix_nanos,
            monotonic,
        }
    }

    /// Reads the clocks until the thread was not preempted in between.
    fn precise(clocks: &impl ClockPair) -> Reading {
        loop {
            let began = clocks.monotonic();
            let reading = Reading::quick(clocks);

            if reading.monotonic - began <= TOLERANCE / 4 {
                return reading;
            }
        }
    }

    fn offset_nanos(&self) -> i64 {
        let offset = self.unix_nanos.wrapping_sub(self.monotonic.as_nanos());

        offset.cast_signed()
    }

    fn differs_from(&self, offset_nanos: i64) -> bool {
        Duration::from_nanos(self.offset_nanos().abs_diff(offset_nanos)) > TOLERANCE
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::VirtualClock;

    const SECOND: Duration = Duration::from_secs(1);
    const SECOND_NANOS: i64 = 1_000_000_000;

    #[derive(Default)]
    struct Machine {
        time: VirtualClock,
        /// The thread loses the CPU for this long after its next read of the wall clock.
        preemption: Cell<Duration>,
    }

    impl ClockPair for Machine {
        fn monotonic(&self) -> Instant {
            self.time.now()
        }

        fn unix_nanos(&self) -> u64 {
            let unix_nanos = self.time.unix_nanos();
            self.time.advance(self.preemption.take());

            unix_nanos
        }
    }

    #[test]
    fn jump_in_either_direction_is_noticed_once_by_the_next_call() {
        let detector = JumpDetector::new(Machine::default());
        let time = &detector.clocks.time;

        time.advance(SECOND);
        assert_eq!(detector.last_jump(), None);

        for jump_nanos in [SECOND_NANOS, -SECOND_NANOS] {
            time.jump_unix(jump_nanos);
            let noticed_at = time.now();
            assert_eq!(detector.last_jump(), Some(noticed_at));

            time.advance(SECOND);
            assert_eq!(detector.last_jump(), Some(noticed_at));
        }
    }

    #[test]
    fn small_steps_add_up_to_a_jump() {
        let detector = JumpDetector::new(Machine::default());
        let time = &detector.clocks.time;
        let step_nanos = 600_000;

        time.jump_unix(step_nanos);
        assert_eq!(detector.last_jump(), None);

        time.jump_unix(step_nanos);
        assert_eq!(detector.last_jump(), Some(time.now()));
    }

    #[test]
    fn preemption_between_the_clocks_is_no_jump() {
        let machine = Machine::default();
        machine.preemption.set(SECOND);
        let detector = JumpDetector::new(machine);
        assert_eq!(detector.last_jump(), None);

        detector.clocks.preemption.set(SECOND);
        assert_eq!(detector.last_jump(), None);
    }
}

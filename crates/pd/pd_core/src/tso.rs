//! The timestamp oracle (TSO) as a state machine, without a clock or a disk.
//!
//! A timestamp consists of milliseconds (`physical`) and a counter within the millisecond
//! (`logical`). It never goes back, because:
//!
//! 1. A *bound* is on disk, and no timestamp is allocated whose physical part reaches it.
//! 2. A restarted TSO begins 1 ms after the bound on disk, or at the clock's time if that is later,
//!    and persists a new bound before the first timestamp. So every timestamp allocated before a
//!    crash is below every timestamp allocated after it.
//! 3. While the TSO runs, the physical part only grows. If the clock steps back, the TSO waits for
//!    it. If the clock stalls, the physical part advances once half of the logical counter is used.
//! 4. Only the tick moves the bound: it plans a `BoundWrite`, the caller makes it durable without
//!    holding the TSO's lock, and `Tso::persisted` applies it. Requests continue under the old
//!    bound meanwhile.
//!
//! A request that exhausts the logical counter moves on to the next millisecond. TTLs and GC read
//! timestamps as times, so `allocate_paced` keeps that slower than the clock.

use fail::fail_point;
use kvproto::pdpb;

/// The exclusive upper bound of the logical counter.
pub(crate) const LOGICAL_END: u64 = 1 << 18;
/// The interval between ticks.
pub(crate) const TICK_MS: u64 = 50;
/// How far ahead of the physical part a new bound is set.
pub(crate) const BOUND_AHEAD_MS: u64 = 5_000;
/// The minimum window that a start reserves. A start computes its bound from the clock: if it used
/// the previous bound, each leader change would push timestamps further ahead, where they stall and
/// no lock expires.
const START_WINDOW_MS: u64 = 100;
/// The clock must be ahead by more than this before a tick follows it, and a bound is renewed when
/// no more than this is left of it.
const GUARD_MS: u64 = 1;
/// Physical parts have 46 bits. A later clock is clamped to this value, which leaves space for
/// bounds.
pub(crate) const PHYSICAL_MAX: u64 = (1 << 46) - 1 - 2 * BOUND_AHEAD_MS;

/// The milliseconds that requests may use up between two ticks. A TSO that is far ahead of the
/// clock also advances by half of each tick, and the clock must still gain on it.
const USED_MS_MAX: u32 = 20;
const _: () = assert!((USED_MS_MAX as u64) < TICK_MS / 2 && USED_MS_MAX > LOGICAL_END.ilog2());

/// The highest timestamp of an allocated range.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Timestamp {
    /// Milliseconds since the Unix epoch.
    pub physical: u64,
    /// The counter within the millisecond.
    pub logical: u64,
}

impl Timestamp {
    /// Composes both parts into one number, as clients compare them.
    pub fn to_u64(self) -> u64 {
        (self.physical << 18) | self.logical
    }

    /// Splits a composed timestamp into its parts.
    pub(crate) fn from_u64(number: u64) -> Timestamp {
        Timestamp {
            physical: number >> 18,
            logical: number & (LOGICAL_END - 1),
        }
    }
}

impl Timestamp {
    /// Converts to the wire message.
    pub fn to_message(self) -> pdpb::Timestamp {
        let mut message = pdpb::Timestamp::default();
        // Both parts are far below the sign bit.
        message.set_physical(self.physical.cast_signed());
        message.set_logical(self.logical.cast_signed());
        message
    }
}

/// A bound that has to be on disk before `next` may be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use = "the TSO cannot advance until the bound is written"]
pub(crate) struct BoundWrite {
    /// The bound to persist.
    pub(crate) bound: u64,
    next: u64,
}

/// The outcome of an allocation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Allocation {
    /// The last timestamp of the allocated range.
    Granted(Timestamp),
    /// The logical counter is exhausted and the bound allows no later millisecond. Retry after a
    /// tick.
    Exhausted,
    /// No bound is on disk yet.
    NotStarted,
    /// The count exceeds the logical counter's range.
    TooMany,
}

/// The TSO state machine.
#[derive(Debug)]
pub(crate) struct Tso {
    /// 0 until the first bound of this run is on disk.
    physical: u64,
    logical: u64,
    /// The bound on disk.
    bound: u64,
    /// The milliseconds that requests have used up since the last tick.
    used_ms: u32,
}

impl Tso {
    /// Creates the TSO before its first write. `saved_bound` is the bound on disk, or 0 if there is
    /// none.
    pub(crate) fn new(saved_bound: u64) -> Tso {
        Tso {
            physical: 0,
            logical: 0,
            bound: saved_bound,
            used_ms: 0,
        }
    }

    /// Returns the bound to persist before the first timestamp, or `None` if the physical range is
    /// exhausted, which only a corrupt bound can cause.
    pub(crate) fn start(&self, now_ms: u64) -> Option<BoundWrite> {
        let now_ms = now_ms.min(PHYSICAL_MAX);
        let next = now_ms.max(self.bound + GUARD_MS);
        (next <= PHYSICAL_MAX + BOUND_AHEAD_MS).then_some(BoundWrite {
            bound: (now_ms + BOUND_AHEAD_MS).max(next + START_WINDOW_MS),
            next,
        })
    }

    /// Follows the clock. If the bound is too close, changes nothing and returns the bound to
    /// persist first.
    pub(crate) fn tick(&mut self, now_ms: u64) -> Option<BoundWrite> {
        self.used_ms = 0;
        if self.physical == 0 {
            return self.start(now_ms);
        }
        let now_ms = now_ms.min(PHYSICAL_MAX);
        fail_point!(
            "pd_tso_follows_clock_back",
            now_ms + BOUND_AHEAD_MS < self.physical,
            |_| {
                self.physical = now_ms;
                None
            }
        );
        let next = if now_ms > self.physical + GUARD_MS {
            now_ms
        } else if self.logical > LOGICAL_END / 2 {
            self.physical + 1
        } else {
            return None;
        };
        if self.may_use(next) {
            self.advance(next);
            None
        } else if next > PHYSICAL_MAX {
            None
        } else {
            Some(BoundWrite {
                bound: next + BOUND_AHEAD_MS,
                next,
            })
        }
    }

    /// Leaves out the timestamps of the current millisecond up to `target`.
    pub(crate) fn skip_to(&mut self, target: Timestamp) {
        assert!(target.physical == self.physical && target.logical < LOGICAL_END);
        self.logical = self.logical.max(target.logical);
    }

    /// Follows the clock between two ticks, as far as the bound allows. So a write that begins
    /// after some time has a later timestamp.
    pub(crate) fn follow_clock(&mut self, now_ms: u64) {
        if self.physical != 0 && now_ms > self.physical && now_ms < self.bound - GUARD_MS {
            self.advance(now_ms);
        }
    }

    /// Returns the bound to persist if the clock is about to reach the current one.
    pub(crate) fn plan_renewal(&self, now_ms: u64) -> Option<BoundWrite> {
        let now_ms = now_ms.min(PHYSICAL_MAX);

        (now_ms + 2 * TICK_MS >= self.bound).then_some(BoundWrite {
            bound: now_ms + BOUND_AHEAD_MS,
            next: self.physical,
        })
    }

    /// Returns the bound to persist before timestamps continue above `target`, or `None` if the
    /// current bound suffices.
    pub(crate) fn plan_reset(&self, target: Timestamp) -> Option<BoundWrite> {
        let next = target.physical + 1;
        (!self.may_use(next)).then_some(BoundWrite {
            bound: next + BOUND_AHEAD_MS,
            next,
        })
    }

    /// Advances above `target`, whose bound must be on disk.
    pub(crate) fn reset(&mut self, target: Timestamp) {
        if target >= self.current() {
            self.advance(target.physical + 1);
        }
    }

    /// Applies a bound that is now on disk.
    pub(crate) fn persisted(&mut self, write: BoundWrite) {
        assert!(write.bound > self.bound, "bounds only grow");
        self.bound = write.bound;
        // Requests may have pushed the physical part this far in the meantime.
        if write.next > self.physical {
            self.advance(write.next);
        }
    }

    /// Allocates `count` timestamps, at least 1.
    pub(crate) fn allocate(&mut self, count: u32) -> Allocation {
        let count = u64::from(count);
        if count >= LOGICAL_END {
            return Allocation::TooMany;
        }
        if self.physical == 0 {
            return Allocation::NotStarted;
        }
        if self.logical + count >= LOGICAL_END {
            let next = self.physical + 1;
            if !self.may_use(next) {
                return Allocation::Exhausted;
            }
            self.advance(next);
            self.used_ms += 1;
        }
        self.logical += count;
        assert!(self.physical < self.bound && self.logical < LOGICAL_END);
        Allocation::Granted(self.current())
    }

    /// Allocates one range per count, in order, and appends the last timestamp of each to
    /// `granted`. Stops at the first count that fails, and returns the reason.
    pub(crate) fn allocate_each(
        &mut self,
        counts: &[u32],
        granted: &mut Vec<Timestamp>,
    ) -> Option<Allocation> {
        for count in counts {
            match self.allocate(*count) {
                Allocation::Granted(timestamp) => granted.push(timestamp),
                failure => return Some(failure),
            }
        }
        None
    }

    /// Like [`allocate_each`](Self::allocate_each), but uses up only some milliseconds in each
    /// tick. A larger count gets fewer, so a flood of those leaves room for ordinary clients.
    pub(crate) fn allocate_paced(
        &mut self,
        counts: &[u32],
        granted: &mut Vec<Timestamp>,
    ) -> Option<Allocation> {
        counts.iter().find_map(|count| {
            let wanted = u64::from(*count);
            let needs_next_ms = wanted < LOGICAL_END && self.logical + wanted >= LOGICAL_END;

            if needs_next_ms && self.used_ms + count.ilog2() >= USED_MS_MAX {
                return Some(Allocation::Exhausted);
            }
            self.allocate_each(&[*count], granted)
        })
    }

    /// Returns the highest timestamp allocated since the start.
    pub(crate) fn current(&self) -> Timestamp {
        Timestamp {
            physical: self.physical,
            logical: self.logical,
        }
    }

    fn may_use(&self, physical: u64) -> bool {
        physical + GUARD_MS < self.bound
    }

    fn advance(&mut self, next: u64) {
        assert!(next > self.physical && next < self.bound);
        self.physical = next;
        self.logical = 0;
    }
}

#[cfg(test)]
mod tests;

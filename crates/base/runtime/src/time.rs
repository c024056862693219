//! Instants and clocks. This module owns the process's time origin and is the only product code in
//! the workspace that reads the system clocks. It never schedules anything; `timer` does.

use std::{
    ops::{Add, AddAssign, Sub},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::jumps::{ClockPair, JumpDetector, LastJump};

/// A point in monotonic time. All system clocks of a process share one time axis; each virtual
/// clock has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

/// The start of every axis. It is not zero, so that code can subtract from "now" right after
/// startup.
const ORIGIN: Instant = Instant(3_600 * 1_000_000_000);

/// Unix time at which a virtual clock begins: 2024-01-01T00:00:00Z, a plausible time for code that
/// packs it in 46 bits.
const VIRTUAL_UNIX_START_NANOS: u64 = 1_704_067_200 * 1_000_000_000;

impl Instant {
    /// Later than every instant that a clock returns within centuries.
    pub const MAX: Self = Self(u64::MAX);

    pub(crate) const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the start of the axis.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time from `earlier` to `self`, or zero if `earlier` is later.
    #[must_use]
    pub const fn saturating_duration_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns `self - d`, or `None` if that is before the start of the axis.
    #[must_use]
    pub fn checked_sub(self, d: Duration) -> Option<Self> {
        self.0
            .checked_sub(u64::try_from(d.as_nanos()).ok()?)
            .map(Self)
    }
}

/// Saturates at [`Instant::MAX`], so an infinite timeout is not an error.
impl Add<Duration> for Instant {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(
            self.0
                .saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)),
        )
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, d: Duration) {
        *self = *self + d;
    }
}

/// Same as [`Instant::saturating_duration_since`]: clocks of other threads may be read in any
/// order.
impl Sub for Instant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.saturating_duration_since(earlier)
    }
}

/// A source of monotonic and wall time. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Clock(Source);

#[derive(Clone, Debug)]
enum Source {
    System,
    Virtual(VirtualClock),
    Corrected(Arc<Corrected>),
}

struct Corrected {
    base: Clock,
    unix_nanos: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl std::fmt::Debug for Corrected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Corrected").field(&self.base).finish()
    }
}

impl Clock {
    /// Returns the system clock.
    #[must_use]
    pub const fn system() -> Self {
        Self(Source::System)
    }

    /// Returns a clock with the monotonic time of this one and the wall time of `unix_nanos`.
    #[must_use]
    pub fn with_wall_time(&self, unix_nanos: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self(Source::Corrected(Arc::new(Corrected {
            base: self.clone(),
            unix_nanos: Box::new(unix_nanos),
        })))
    }

    /// Returns the current monotonic time. It may stand still while the machine is suspended: see
    /// [`Clock::last_jump`].
    #[must_use]
    pub fn now(&self) -> Instant {
        match &self.0 {
            Source::System => SYSTEM.clocks.monotonic(),
            Source::Corrected(clock) => clock.base.now(),
            Source::Virtual(clock) => clock.now(),
        }
    }

    /// Returns wall time in nanoseconds since the Unix epoch. It may jump in both directions.
    #[must_use]
    pub fn unix_nanos(&self) -> u64 {
        match &self.0 {
            Source::System => SYSTEM.clocks.unix_nanos(),
            Source::Corrected(clock) => (clock.unix_nanos)(),
            Source::Virtual(clock) => clock.unix_nanos(),
        }
    }

    /// Returns the monotonic time at which the last jump of the machine's wall clock was noticed.
    /// Every jump before this call counts.
    ///
    /// The machine may have been suspended then, so any amount of time may have passed since an
    /// instant that is not later than the result. The holder of a lease must check this.
    #[must_use]
    pub fn last_jump(&self) -> Option<Instant> {
        match &self.0 {
            Source::System => SYSTEM.last_jump(),
            Source::Corrected(clock) => clock.base.last_jump(),
            Source::Virtual(clock) => clock.last_jump.get(),
        }
    }

    /// Converts `at` from this clock's axis to the axis of the timers.
    pub(crate) fn timer_axis(&self, at: Instant) -> Instant {
        match &self.0 {
            Source::System => at,
            Source::Corrected(clock) => clock.base.timer_axis(at),
            Source::Virtual(clock) => clock.shared_at(at),
        }
    }

    /// Returns wall time in milliseconds since the Unix epoch. It may jump in both directions.
    #[must_use]
    pub fn unix_millis(&self) -> u64 {
        self.unix_nanos() / 1_000_000
    }
}

/// The detector starts with the axis, so it misses no jump after any instant of this process.
static SYSTEM: LazyLock<JumpDetector<SystemClocks>> =
    LazyLock::new(|| JumpDetector::new(SystemClocks::new()));

#[expect(
    clippy::disallowed_types,
    reason = "this is the wrapper that the lint points to"
)]
struct SystemClocks {
    start: std::time::Instant,
}

#[expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is the wrapper that the lint points to"
)]
impl SystemClocks {
    fn new() -> Self {
        Self {
            start: std::time::Instant::now(),
        }
    }
}

impl ClockPair for SystemClocks {
    fn monotonic(&self) -> Instant {
        ORIGIN + self.start.elapsed()
    }

    #[expect(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "this is the wrapper that the lint points to"
    )]
    fn unix_nanos(&self) -> u64 {
        // A system time before 1970 reads as 1970; the range ends in the year 2554.
        std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .map_or(0, |d| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX))
    }
}

/// The rate of a clock without drift, in millionths.
const REGULAR_RATE: u64 = 1_000_000;

/// A clock that advances only explicitly. Clones share it.
#[derive(Clone, Debug)]
pub struct VirtualClock {
    /// Shared by all clocks of a stepper.
    shared: Arc<AtomicU64>,
    /// Offset of wall time from elapsed time, caused by injected clock jumps.
    unix_jump_nanos: Arc<AtomicI64>,
    last_jump: Arc<LastJump>,
    /// How fast this clock runs, in millionths of the shared time.
    rate: u64,
}

impl Default for VirtualClock {
    fn default() -> Self {
        Self::new()
    }
}

impl VirtualClock {
    /// Creates a clock at the start of its axis.
    #[must_use]
    pub fn new() -> Self {
        Self {
            shared: Arc::new(AtomicU64::new(ORIGIN.0)),
            unix_jump_nanos: Arc::default(),
            last_jump: Arc::default(),
            rate: REGULAR_RATE,
        }
    }

    /// Returns a clock driven by the same time that runs `faster` ppm fast. It has its own axis and
    /// its own wall time jumps.
    #[must_use]
    pub fn drifting(&self, faster: i32) -> Self {
        Self {
            shared: self.shared.clone(),
            unix_jump_nanos: Arc::default(),
            last_jump: Arc::default(),
            rate: REGULAR_RATE.saturating_add_signed(faster.into()),
        }
    }

    /// The shared time at which this clock first shows `at`.
    fn shared_at(&self, at: Instant) -> Instant {
        let shared = (u128::from(at.0) * u128::from(REGULAR_RATE)).div_ceil(self.rate.into());
        Instant(u64::try_from(shared).unwrap_or(u64::MAX))
    }

    /// Returns this clock as a [`Clock`].
    #[must_use]
    pub fn clock(&self) -> Clock {
        Clock(Source::Virtual(self.clone()))
    }

    /// Returns the current time on this clock's axis.
    #[must_use]
    pub fn now(&self) -> Instant {
        let shared = self.shared.load(Ordering::SeqCst);
        let now = u128::from(shared) * u128::from(self.rate) / u128::from(REGULAR_RATE);
        Instant(u64::try_from(now).unwrap_or(u64::MAX))
    }

    /// Returns wall time: a fixed start plus the elapsed time and the jumps.
    #[must_use]
    pub fn unix_nanos(&self) -> u64 {
        let elapsed = Instant(self.shared.load(Ordering::SeqCst)) - ORIGIN;
        let regular = VIRTUAL_UNIX_START_NANOS
            .saturating_add(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX));
        regular.saturating_add_signed(self.unix_jump_nanos.load(Ordering::SeqCst))
    }

    /// Advances monotonic and wall time. It wakes no task: under a stepper use `Stepper::advance`.
    pub fn advance(&self, d: Duration) {
        self.advance_to(self.now() + d);
    }

    /// Advances monotonic time to `at`, unless it is already later.
    pub fn advance_to(&self, at: Instant) {
        let at = self.shared_at(at);
        self.shared.fetch_max(at.0, Ordering::SeqCst);
    }

    /// Makes wall time jump by `nanos`, forward or backward. Monotonic time is unaffected, as it is
    /// by a suspend.
    pub fn jump_unix(&self, nanos: i64) {
        self.last_jump.record(self.now());
        self.unix_jump_nanos.fetch_add(nanos, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_time_moves_forward_on_one_axis() {
        let a = Clock::system().now();
        let b = Clock::system().now();
        assert!(b >= a);
        assert!(a >= ORIGIN);
        assert!(Clock::system().unix_millis() > 1_700_000_000_000);
    }

    #[test]
    fn arithmetic_saturates() {
        let a = ORIGIN;
        let b = a + Duration::from_millis(5);
        assert_eq!(b - a, Duration::from_millis(5));
        assert_eq!(a - b, Duration::ZERO);
        assert_eq!(a + Duration::MAX, Instant::MAX);
        assert_eq!(b.checked_sub(Duration::from_millis(5)), Some(a));
        assert_eq!(a.checked_sub(Duration::MAX), None);
    }

    #[test]
    fn virtual_time_advances_only_explicitly() {
        let time = VirtualClock::new();
        let clock = time.clock();
        let (start, unix) = (clock.now(), clock.unix_millis());
        time.advance(Duration::from_secs(2));
        assert_eq!(clock.now() - start, Duration::from_secs(2));
        assert_eq!(clock.unix_millis(), unix + 2_000);
        time.advance_to(start);
        assert_eq!(clock.now() - start, Duration::from_secs(2));
        time.jump_unix(-5_000_000_000);
        assert_eq!(clock.unix_millis(), unix - 3_000);
        assert_eq!(clock.now() - start, Duration::from_secs(2));
    }

    #[test]
    fn drifting_clock_reaches_its_deadline_on_the_timer_axis() {
        let time = VirtualClock::new();
        for faster in [-24_000, -1, 0, 7, 24_000] {
            let drifting = time.drifting(faster);
            let before = drifting.now();
            for nanos in [1, 41, 1_000_003] {
                let at = drifting.now() + Duration::from_nanos(nanos);
                time.advance_to(drifting.shared_at(at));
                assert!(drifting.now() >= at, "{faster}: {:?}", drifting.now());
            }
            time.advance(Duration::from_secs(1_000));
            let shown = (drifting.now() - before).as_micros() as i128;
            let expected = 1_000 * (1_000_000 + i128::from(faster));
            assert!((shown - expected).abs() < 2_000, "{faster}: {shown}");
        }
    }
}

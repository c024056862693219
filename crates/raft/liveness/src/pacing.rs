//! Adapts the heartbeats to one store to the delays that are measured on the way there and back.
//!
//! 1. A receiver renews support only while few heartbeats are unacknowledged. So on a long link,
//!    heartbeats are sent less often.
//! 2. The requested support duration grows by the round-trip time and by the longer interval, which
//!    keeps the margin of a short link.
//! 3. A starved CPU or a congested link causes gaps between two renewals. If they recur, the
//!    duration grows to cover them, until they have ended for a while. A single gap changes
//!    nothing, and neither does one that no support duration could cover.
//!
//! Safety does not depend on any of this: each heartbeat names its duration, and the sender relies
//! on no more than that.

use std::collections::VecDeque;
use std::time::Duration;

use runtime::Instant;

use crate::settings::{SUPPORT_DURATION_MAX, Settings};

/// The heartbeats that are in flight at most, with a margin to the limit of the receiver.
const IN_FLIGHT_MAX: f64 = 2.5;
/// Support is requested for this multiple of the gaps that recur.
const GAP_MARGIN: f64 = 1.5;
/// How long a gap is remembered.
const GAP_WINDOW: Duration = Duration::from_secs(30);
/// The responses that one pause has delayed arrive within this time of each other.
const SAME_PAUSE: Duration = Duration::from_millis(200);
/// A longer gap is an outage.
const GAP_MAX: Duration = SUPPORT_DURATION_MAX.saturating_add(SAME_PAUSE);
/// The number of round trips whose minimum counts as the latency of the link.
const SAMPLES: usize = 4;

#[derive(Default)]
pub(crate) struct Pacing {
    /// The last round-trip times, newest first.
    round_trips: VecDeque<Duration>,
    /// When the last heartbeat that renewed the support was sent.
    renewed_by: Option<Instant>,
    /// The gaps that needed more than the configured duration, each with its end, oldest first.
    gaps: VecDeque<(Instant, Duration)>,
    /// The heartbeat intervals since the last heartbeat.
    skipped: u32,
}

impl Pacing {
    /// Records the response to the newest acknowledged heartbeat.
    pub(crate) fn record(
        &mut self,
        (sent_at, now): (Instant, Instant),
        is_renewal: bool,
        settings: &Settings,
    ) {
        self.round_trips.truncate(SAMPLES - 1);
        self.round_trips.push_front(now - sent_at);
        self.gaps.retain(|(end, _)| now < *end + GAP_WINDOW);
        if !is_renewal {
            return;
        }
        let gap = self.renewed_by.replace(sent_at).map(|before| now - before);
        let is_relevant =
            |gap: &Duration| *gap <= GAP_MAX && gap.mul_f64(GAP_MARGIN) > settings.support_duration;
        match (gap.filter(is_relevant), self.gaps.back_mut()) {
            (None, _) => {}
            (Some(gap), Some((end, longest))) if now < *end + SAME_PAUSE => {
                *longest = gap.max(*longest);
            }
            (Some(gap), _) => self.gaps.push_back((now, gap)),
        }
    }

    /// Returns the latency of the link, without outliers.
    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trips.iter().min().copied().unwrap_or_default()
    }

    /// Returns the number of heartbeat intervals to skip after each heartbeat.
    fn skips(&self, settings: &Settings) -> u32 {
        let last = self.round_trips.front().copied().unwrap_or_default();
        (last.div_duration_f64(settings.beat_interval) / IN_FLIGHT_MAX) as u32
    }

    /// Counts a heartbeat interval, and returns whether a heartbeat is due.
    pub(crate) fn tick(&mut self, settings: &Settings) -> bool {
        let is_due = self.skipped >= self.skips(settings);
        self.skipped = if is_due { 0 } else { self.skipped + 1 };
        is_due
    }

    /// Returns the support duration to request.
    pub(crate) fn duration(&self, settings: &Settings) -> Duration {
        let for_link = settings.support_duration
            + self.round_trip()
            + settings.beat_interval * self.skips(settings);
        let mut longest = [Duration::ZERO; 2];
        for (_, gap) in &self.gaps {
            longest = [longest[0].max(*gap), longest[0].min(*gap).max(longest[1])];
        }
        let for_gaps = longest[1].mul_f64(GAP_MARGIN);
        for_link.max(for_gaps).min(SUPPORT_DURATION_MAX)
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    /// Records a renewal for each round-trip time, 100 ms after the previous response. Returns the
    /// support duration after them, in milliseconds.
    fn after(pacing: &mut Pacing, clock: &VirtualClock, round_trips_ms: &[u64]) -> u128 {
        let settings = Settings::default();
        for round_trip in round_trips_ms {
            clock.advance(settings.beat_interval);
            let sent_at = clock.now();
            clock.advance(Duration::from_millis(*round_trip));
            pacing.record((sent_at, clock.now()), true, &settings);
        }
        pacing.duration(&settings).as_millis()
    }

    #[test]
    fn only_recurring_gaps_extend_the_support_and_only_for_a_while() {
        let (mut pacing, clock) = (Pacing::default(), VirtualClock::new());
        let pause = |ms| [0, ms, 0, 0, 0, 0];
        assert_eq!(after(&mut pacing, &clock, &pause(0)), 450);
        assert_eq!(after(&mut pacing, &clock, &pause(500)), 450);
        assert_eq!(after(&mut pacing, &clock, &pause(5_000)), 450);
        assert_eq!(after(&mut pacing, &clock, &pause(400)), 750);
        assert_eq!(after(&mut pacing, &clock, &pause(900)), 900);
        assert_eq!(after(&mut pacing, &clock, &pause(900)), 1_000);
        assert_eq!(after(&mut pacing, &clock, &[0; 250]), 1_000);
        assert_eq!(after(&mut pacing, &clock, &[0; 50]), 450);
    }

    #[test]
    fn long_link_gets_fewer_heartbeats_and_longer_support() {
        let (mut pacing, clock) = (Pacing::default(), VirtualClock::new());
        assert_eq!(after(&mut pacing, &clock, &[300]), 850);
        let due = [(); 4].map(|()| pacing.tick(&Settings::default()));
        assert_eq!(due, [false, true, false, true]);
    }
}

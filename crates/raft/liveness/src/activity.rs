//! Decides whether a store is idle, and so may send its heartbeats less often.
//!
//! Heartbeats are most of the work of an idle store. It asks for longer support in return, so it
//! tolerates the same delays. Its failure is noticed that much later, while no client is using it.

use std::time::Duration;

use runtime::Instant;

use crate::settings::{SUPPORT_DURATION_MAX, Settings};

/// A store is idle when it has had no request for this long.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// An idle store leaves out so many heartbeats after each that it sends.
const SKIPPED_HEARTBEATS: u32 = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Pace {
    #[default]
    Normal,
    Idle,
}

impl Pace {
    /// Returns the timing at this pace.
    pub(crate) fn timing(self, configured: &Settings) -> Settings {
        let skipped = match self {
            Pace::Normal => Duration::ZERO,
            Pace::Idle => configured.beat_interval * SKIPPED_HEARTBEATS,
        };

        Settings {
            beat_interval: configured.beat_interval + skipped,
            support_duration: configured.support_duration + skipped,
            ..*configured
        }
    }
}

#[derive(Default)]
pub(crate) struct Activity {
    pub(crate) pace: Pace,
    /// The first check since the store was last busy.
    quiet_since: Option<Instant>,
}

impl Activity {
    /// Records that the store has had a request, or has a slow or failed link.
    pub(crate) fn record_busy(&mut self) {
        *self = Activity::default();
    }

    pub(crate) fn record_quiet(&mut self, now: Instant, configured: &Settings) {
        let quiet_since = *self.quiet_since.get_or_insert(now);

        // One interval is left for what the round trip adds to the support.
        let longest_support =
            Pace::Idle.timing(configured).support_duration + configured.beat_interval;

        if now >= quiet_since + IDLE_AFTER && longest_support <= SUPPORT_DURATION_MAX {
            self.pace = Pace::Idle;
        }
    }
}

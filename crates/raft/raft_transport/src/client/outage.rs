//! Detects that liveness heartbeats reach a store while Raft messages do not.
//!
//! The followers on that store would stay bound to leaders that cannot replicate to them, and no
//! message could release them. So this store stops its heartbeats there and loses the support.

use std::time::Duration;

use runtime::Instant;

/// Streams that have failed for this long are down. One that is not retried within this time has no
/// messages to send.
const OUTAGE: Duration = Duration::from_secs(10);

/// The failures of the Raft streams to one store.
#[derive(Default)]
pub(crate) struct Outage {
    /// The first and the last of the failures that no success has interrupted.
    failures: Option<(Instant, Instant)>,
}

impl Outage {
    pub(super) fn stream_failed(&mut self, now: Instant) {
        let current = self.failures.filter(|(_, last)| now < *last + OUTAGE);
        self.failures = Some((current.map_or(now, |(first, _)| first), now));
    }

    /// Records that a stream has connected, or that a heartbeat has failed too.
    pub(crate) fn end(&mut self) {
        self.failures = None;
    }

    pub(crate) fn stops_heartbeats(&self, now: Instant) -> bool {
        let failures = self.failures;
        failures.is_some_and(|(first, last)| last >= first + OUTAGE && now < last + OUTAGE)
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    #[test]
    fn heartbeats_stop_only_while_streams_keep_failing() {
        let start = VirtualClock::new().now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut outage = Outage::default();
        let stops = [0, 9, 10, 19, 30, 39, 41].map(|seconds| {
            outage.stream_failed(at(seconds));
            outage.stops_heartbeats(at(seconds))
        });
        assert_eq!(stops, [false, false, true, true, false, false, true]);
        assert!(!outage.stops_heartbeats(at(51)));
        outage.end();
        assert!(!outage.stops_heartbeats(at(41)));
    }
}

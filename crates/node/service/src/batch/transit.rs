//! Estimates how long messages were in transit between the client and this server.
//!
//! Under overload that is where they wait: in the buffers of both transports, where no storage
//! limit or deadline sees them. The client stamps each message with its send time, by a clock that
//! need not agree with the server's. So only the intervals *between* messages are compared. If the
//! receive interval is longer than the send interval, the wait has grown by the difference; if it
//! is shorter, the wait has shrunk, down to zero (Lindley's recursion for the waiting time in a
//! queue).

use std::time::Duration;

use runtime::Instant;

/// Maximum growth of the wait between two messages. An idle stream has no queue; without this cap,
/// a client clock that is set back while it is idle would look like a permanent one.
const STALL_MAX: Duration = Duration::from_secs(1);
/// Clock rates differ by at most one part in this (the maximum NTP slew).
const DRIFT: u32 = 2000;

/// The transit time estimator of one stream.
#[derive(Default)]
pub(super) struct Transit {
    /// The last message's send time (client clock) and receive time (server clock).
    last: Option<(u64, Instant)>,
    waited: Duration,
}

impl Transit {
    /// Records a message received at `now` and sent at `sent_ns` on the client's clock. Zero means
    /// that the client sends no timestamps.
    pub(super) fn take_in(&mut self, sent_ns: u64, now: Instant) {
        if sent_ns == 0 {
            *self = Transit::default();
            return;
        }
        let Some((last_sent_ns, last_taken)) = self.last.replace((sent_ns, now)) else {
            return;
        };
        // A stream is ordered, so an earlier send time means that the clock was set back.
        if let Some(send_interval) = sent_ns.checked_sub(last_sent_ns) {
            let receive_interval = now.saturating_duration_since(last_taken).min(STALL_MAX);
            let send_interval = Duration::from_nanos(send_interval) + receive_interval / DRIFT;
            self.waited = (self.waited + receive_interval).saturating_sub(send_interval);
        }
    }

    /// Returns how long the last message waited.
    pub(super) fn waited(&self) -> Duration {
        self.waited
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Returns the estimated wait of each message, given its send and receive times, all in
    /// milliseconds. The client's clock is more than an hour ahead of the server's.
    fn waits(messages: &[(u64, u64)]) -> Vec<u64> {
        let (time, mut transit) = (VirtualClock::new(), Transit::default());
        let start = time.now();
        let mut waits = Vec::new();
        for &(sent, taken) in messages {
            time.advance_to(start + Duration::from_millis(taken));
            transit.take_in((2 * HOUR_MS + sent) * 1_000_000, time.now());
            // Rounded: the allowance for clock drift is below 0.5 ms here.
            waits.push((transit.waited() + Duration::from_micros(500)).as_millis() as u64);
        }
        waits
    }

    #[test]
    fn wait_grows_with_the_delay_between_messages() {
        // A queue that builds up and drains again.
        let queue = [(0, 0), (10, 10), (20, 50), (30, 90), (100, 120), (200, 200)];
        assert_eq!(waits(&queue), [0, 0, 30, 60, 20, 0]);
        // The first message had already waited, which shows once a message does not wait.
        let late = [(0, 50), (10, 60), (60, 60), (70, 90)];
        assert_eq!(waits(&late), [0, 0, 0, 20]);
    }

    #[test]
    fn clock_step_is_not_counted_as_waiting() {
        let ahead = [(0, 0), (HOUR_MS, 10), (HOUR_MS + 10, 40)];
        assert_eq!(waits(&ahead), [0, 0, 20]);
        let back = [(HOUR_MS, 0), (HOUR_MS + 10, 30), (0, 40), (10, 60)];
        assert_eq!(waits(&back), [0, 20, 20, 30]);
        // Set back by 30 minutes while the stream was idle for longer.
        let silent = [
            (0, 0),
            (HOUR_MS / 2, HOUR_MS),
            (HOUR_MS / 2 + 10, HOUR_MS + 20),
        ];
        assert_eq!(waits(&silent), [0, 0, 10]);
    }

    #[test]
    fn clock_drift_is_not_counted_as_waiting() {
        // A clock that loses 1 s per hour, which is 278 ppm.
        let slow: Vec<_> = (0..10 * 3600)
            .map(|second| (second * 1000 - second * 1000 / 3600, second * 1000))
            .collect();
        assert_eq!(waits(&slow).into_iter().max(), Some(1));
    }

    #[test]
    fn message_without_send_time_has_no_wait() {
        let (time, mut transit) = (VirtualClock::new(), Transit::default());
        for sent_ns in [1_000_000, 1_000_001, 0, 0] {
            transit.take_in(sent_ns, time.now());
            assert_eq!(transit.waited().is_zero(), sent_ns != 1_000_001);
            time.advance(Duration::from_millis(100));
        }
    }
}

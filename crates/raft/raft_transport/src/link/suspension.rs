//! Keeps the streams to a server on gRPC after a link has failed while gRPC still worked.
//!
//! Such a network passes the handshake and then stalls, like one that drops large packets. Each
//! attempt then stops replication for seconds, whereas a pause costs only CPU.

use std::time::Duration;

use runtime::Instant;

const PAUSE_MIN: Duration = Duration::from_secs(60);
const PAUSE_GROWTH: u32 = 4;
/// After links have worked for this long, the pauses begin again at the shortest.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The last failure of a link to one server. All streams to that server share it.
#[derive(Default)]
pub(crate) struct Suspension(Option<Failure>);

struct Failure {
    /// The token of the server's offers. A new one shows a restart, which ends the suspension.
    token: u128,
    reason: String,
    pause: Duration,
    ends_at: Instant,
}

impl Suspension {
    pub(super) fn record_failure(&mut self, token: u128, reason: &str, now: Instant) {
        let pause = match self.last_failure(token) {
            // Another stream has already reported this fault.
            Some(last) if now < last.ends_at => return,
            Some(last) if now < last.ends_at + PAUSE_MAX => {
                (last.pause * PAUSE_GROWTH).min(PAUSE_MAX)
            }
            Some(_) | None => PAUSE_MIN,
        };

        self.0 = Some(Failure {
            token,
            reason: format!("{reason}, although gRPC works; next attempt after {pause:?}"),
            pause,
            ends_at: now + pause,
        });
    }

    /// Returns why no link may be opened with this token now.
    pub(super) fn reason(&self, token: u128, now: Instant) -> Option<String> {
        let last = self.last_failure(token)?;

        (now < last.ends_at).then(|| last.reason.clone())
    }

    fn last_failure(&self, token: u128) -> Option<&Failure> {
        self.0.as_ref().filter(|failure| failure.token == token)
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    const TOKEN: u128 = 1;
    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn pauses_grow_until_a_link_lasts_for_an_hour() {
        let clock = VirtualClock::new();
        let mut suspension = Suspension::default();

        let minutes_of_links = [0, 0, 59, 0, 0, 60];
        let minutes_of_pauses = minutes_of_links.map(|lasted| {
            clock.advance(lasted * MINUTE);

            // Two streams meet the same fault.
            suspension.record_failure(TOKEN, "stalled", clock.now());
            suspension.record_failure(TOKEN, "stalled", clock.now());

            let mut minutes = 0;
            while suspension.reason(TOKEN, clock.now()).is_some() {
                clock.advance(MINUTE);
                minutes += 1;
            }
            minutes
        });

        assert_eq!(minutes_of_pauses, [1, 4, 16, 60, 60, 1]);
    }

    #[test]
    fn restart_of_the_server_ends_the_suspension() {
        let now = VirtualClock::new().now();
        let mut suspension = Suspension::default();

        suspension.record_failure(TOKEN, "stalled", now);

        assert!(suspension.reason(TOKEN, now).is_some());
        assert_eq!(suspension.reason(TOKEN + 1, now), None);
    }
}

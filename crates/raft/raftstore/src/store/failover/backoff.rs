//! How long a peer waits before it campaigns again.
//!
//! A campaign aborts the pending election. An election needs two round trips and three
//! fsyncs in sequence before the voters hear from the winner. So on slow disks or links, retries at
//! a fixed interval would never let one complete. Two rules prevent that:
//!
//! - The interval doubles with each failed campaign, whatever the cause.
//! - When the term has advanced, a candidate is collecting votes. The peer then waits for as long
//!   as an election takes with the fsync times of its own store and the measured round trips.

use std::time::Duration;

use fail::fail_point;
use runtime::Instant;

use super::TURN;

/// The campaigns that follow each other at the shortest interval. One lost message or split vote
/// does not mean that anything is slow.
const FAST_CAMPAIGNS: u32 = 2;

/// The interval grows to 2.4 s, before jitter.
const DOUBLINGS_MAX: u32 = 4;

/// The rounds that an election takes: its three fsyncs, each of which may first wait for a round of
/// other regions.
const ELECTION_ROUNDS: u32 = 6;

/// A store with longer rounds loses its liveness support anyway.
const ROUND_TIME_MAX: Duration = Duration::from_millis(1_500);

/// How long a slow round is remembered.
const ROUND_TIME_WINDOW: Duration = Duration::from_secs(10);

/// The longest recent round of a store. Most rounds have no fsync, so an average would hide those
/// that have one.
#[derive(Default)]
pub(super) struct RoundTime {
    /// Its duration and its end.
    longest: Option<(Duration, Instant)>,
}

impl RoundTime {
    pub(super) fn record(&mut self, time: Duration, now: Instant) {
        let time = time.min(ROUND_TIME_MAX);
        if time >= self.get(now) {
            self.longest = Some((time, now));
        }
    }

    pub(super) fn get(&self, now: Instant) -> Duration {
        let recent = self
            .longest
            .filter(|(_, end)| now < *end + ROUND_TIME_WINDOW);
        recent.map_or(Duration::ZERO, |(time, _)| time)
    }
}

/// The back-off of one peer, while its region has no leader.
#[derive(Debug)]
pub(super) struct Backoff {
    campaigns: u32,
    /// The peer's term at the last check.
    term: u64,
    /// The time that the election for that term has to complete.
    paused_until: Option<Instant>,
}

impl Backoff {
    pub(super) fn new(term: u64) -> Self {
        Backoff {
            campaigns: 0,
            term,
            paused_until: None,
        }
    }

    pub(super) fn has_campaigned(&self) -> bool {
        self.campaigns > 0
    }

    /// Counts a campaign, and returns the interval before the next one.
    pub(super) fn campaigned(&mut self) -> Duration {
        self.campaigns = self.campaigns.saturating_add(1);
        self.interval()
    }

    /// Returns to the shortest interval.
    pub(super) fn shorten(&mut self) {
        self.campaigns = self.campaigns.min(1);
    }

    /// Returns until when a peer in `term` must not campaign, because an election is pending.
    pub(super) fn pause(
        &mut self,
        term: u64,
        (round_time, network_time): (Duration, Duration),
        now: Instant,
    ) -> Option<Instant> {
        fail_point!("raftstore_election_without_backoff", |_| None);
        if term > self.term {
            self.term = term;
            let election = round_time * ELECTION_ROUNDS + network_time;
            let for_delays = (election > TURN).then_some(election);
            let for_others = (self.campaigns > FAST_CAMPAIGNS).then(|| self.interval());
            self.paused_until = for_delays.max(for_others).map(|pause| now + pause);
        }
        self.paused_until.filter(|end| now < *end)
    }

    fn interval(&self) -> Duration {
        fail_point!("raftstore_election_without_backoff", |_| TURN);
        let doublings = self.campaigns.saturating_sub(FAST_CAMPAIGNS);
        TURN * (1 << doublings.min(DOUBLINGS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    #[test]
    fn interval_doubles_after_two_campaigns_up_to_a_limit() {
        let mut backoff = Backoff::new(5);
        let intervals = [(); 7].map(|()| backoff.campaigned().as_millis());
        assert_eq!(intervals, [150, 150, 300, 600, 1_200, 2_400, 2_400]);
        backoff.shorten();
        assert_eq!(backoff.campaigned(), TURN);
    }

    #[test]
    fn only_a_new_term_on_a_slow_store_pauses_the_first_campaigns() {
        let now = VirtualClock::new().now();
        let slow = Duration::from_millis(200);
        let mut backoff = Backoff::new(5);
        assert_eq!(backoff.pause(5, (slow, Duration::ZERO), now), None);
        assert_eq!(
            backoff.pause(6, (Duration::from_millis(5), TURN / 2), now),
            None
        );
        let end = now + slow * ELECTION_ROUNDS;
        assert_eq!(backoff.pause(7, (slow, Duration::ZERO), now), Some(end));
        assert_eq!(
            backoff.pause(7, (slow, Duration::ZERO), now + slow),
            Some(end)
        );
        assert_eq!(backoff.pause(7, (slow, Duration::ZERO), end), None);
        assert_eq!(
            backoff.pause(8, (Duration::ZERO, slow), end),
            Some(end + slow)
        );
    }

    #[test]
    fn slow_round_outlasts_fast_ones_until_its_window_ends() {
        let now = VirtualClock::new().now();
        let (slow, fast) = (Duration::from_millis(200), Duration::from_millis(1));
        let mut time = RoundTime::default();
        time.record(slow, now);
        time.record(fast, now + slow);
        assert_eq!(time.get(now + slow), slow);
        time.record(fast, now + ROUND_TIME_WINDOW);
        assert_eq!(time.get(now + ROUND_TIME_WINDOW), fast);
    }
}

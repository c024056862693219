//! Tells a leader whose quorum is slow from one that has lost its quorum.
//!
//! Silence alone does not tell the two apart. But a quorum that has fallen silent and then
//! responded again is slow, and none of its peers would be a better leader. So for a while the
//! leader skips check quorum, and waits longer for its own apply.
//!
//! 1. Both only postpone a step-down. The lease still expires by the leader's clock, and a read
//!    without it waits for a quorum.
//! 2. The followers campaign and vote as before, so they replace a silent leader on time.
//! 3. One slow or dead follower among healthy ones does not make the quorum slow.

use crate::Config;

/// A quorum counts as slow for this many election timeouts after its last silence. For PD that is
/// 7.2 s: a slow disk shows only at a write, and an idle PD writes every few seconds.
const SLOW_TIMEOUTS: usize = 12;

/// How promptly a quorum has lately responded to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::peer) enum QuorumPace {
    Normal,
    Slow,
}

/// A leader's record of its quorum's silences. It outlasts the term: a leader that has stepped down
/// for lack of a quorum and is elected again has seen that quorum return.
#[derive(Default)]
pub(super) struct QuorumWatch {
    /// Whether the quorum was silent at the last tick.
    was_silent: bool,
    slow_ticks_left: usize,
}

impl QuorumWatch {
    /// Counts a tick at which no quorum has responded recently.
    pub(super) fn tick_silent(&mut self) {
        self.was_silent = true;
        self.slow_ticks_left = self.slow_ticks_left.saturating_sub(1);
    }

    /// Counts a tick at which a quorum has responded recently.
    pub(super) fn tick_responsive(&mut self, config: &Config) {
        self.slow_ticks_left = match self.was_silent {
            true => SLOW_TIMEOUTS * config.election_ticks,
            false => self.slow_ticks_left.saturating_sub(1),
        };
        self.was_silent = false;
    }

    pub(super) fn pace(&self) -> QuorumPace {
        match self.slow_ticks_left {
            0 => QuorumPace::Normal,
            _ => QuorumPace::Slow,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_slow_for_a_while_after_it_has_returned() {
        let config = Config::default();
        let mut watch = QuorumWatch::default();

        watch.tick_responsive(&config);
        watch.tick_silent();
        assert_eq!(watch.pace(), QuorumPace::Normal, "it may be lost");

        watch.tick_responsive(&config);
        for _ in 0..SLOW_TIMEOUTS * config.election_ticks {
            assert_eq!(watch.pace(), QuorumPace::Slow);
            watch.tick_silent();
        }
        assert_eq!(watch.pace(), QuorumPace::Normal);
    }
}

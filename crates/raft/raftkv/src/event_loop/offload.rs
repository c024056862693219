//! Decides whether a Raft thread passes its log writes and its committed entries to the pools.
//!
//! Each stage in a pool costs two thread switches, which is more than the work of a short round.
//! The pools pay once rounds are long, because the disk is slow or because the load has made the
//! batches large. With the pools at work a round says nothing about either, so the thread tries
//! without them again after a while.

use std::time::Duration;

use raftstore::Offload;
use runtime::Instant;

/// So many long rounds in a row are no accident of the scheduler or of one large write.
const LONG_ROUNDS_MAX: u32 = 64;

/// The time until the next try without the pools.
const OFFLOAD_PERIOD: Duration = Duration::from_secs(10);

/// After one round or log write that took this long, even a store without pools uses its workers.
const STALLED_ROUND: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Mode {
    Inline { long_rounds: u32 },
    Offloaded { until: Instant },
}

#[derive(Clone)]
pub(crate) struct OffloadPolicy {
    /// The stages that have a pool.
    pools: Offload,
    /// With zero, the pools do all work.
    inline_round_max: Duration,
    mode: Mode,
}

impl OffloadPolicy {
    pub(crate) fn new(pools: Offload, inline_round_max: Duration) -> OffloadPolicy {
        OffloadPolicy {
            pools,
            inline_round_max,
            mode: Mode::Inline { long_rounds: 0 },
        }
    }

    /// Records a round that has appended entries.
    pub(super) fn record_round(&mut self, took: Duration, now: Instant) {
        self.mode = match self.mode {
            Mode::Offloaded { until } if now < until => return,
            Mode::Inline { long_rounds } if took > self.inline_round_max => match long_rounds + 1 {
                LONG_ROUNDS_MAX => Mode::Offloaded {
                    until: now + OFFLOAD_PERIOD,
                },
                long_rounds => Mode::Inline { long_rounds },
            },
            Mode::Offloaded { .. } | Mode::Inline { .. } => Mode::Inline { long_rounds: 0 },
        };
    }

    /// Returns the stages to offload, given the longest round of the last seconds.
    pub(super) fn stages(&self, longest_round: Duration) -> Offload {
        if longest_round >= STALLED_ROUND {
            return Offload {
                log_writes: true,
                apply: true,
            };
        }

        match self.mode {
            Mode::Inline { .. } if !self.inline_round_max.is_zero() => Offload::default(),
            Mode::Inline { .. } | Mode::Offloaded { .. } => self.pools,
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    const LIMIT: Duration = Duration::from_millis(1);
    const LOG_POOL: Offload = Offload {
        log_writes: true,
        apply: false,
    };

    #[test]
    fn pools_take_over_for_a_while_after_consecutive_long_rounds() {
        let clock = VirtualClock::new();
        let mut policy = OffloadPolicy::new(LOG_POOL, LIMIT);
        let mut stages_after = |rounds, took| {
            for _ in 0..rounds {
                policy.record_round(took, clock.now());
            }
            policy.stages(took)
        };

        assert_eq!(
            stages_after(LONG_ROUNDS_MAX - 1, 2 * LIMIT),
            Offload::default()
        );
        assert_eq!(stages_after(1, LIMIT), Offload::default());
        assert_eq!(
            stages_after(LONG_ROUNDS_MAX - 1, 2 * LIMIT),
            Offload::default()
        );
        assert_eq!(stages_after(1, 2 * LIMIT), LOG_POOL);
        assert_eq!(stages_after(1000, LIMIT), LOG_POOL);

        clock.advance(OFFLOAD_PERIOD);
        assert_eq!(stages_after(1, LIMIT), Offload::default());
        assert!(stages_after(1, STALLED_ROUND).apply);
    }

    #[test]
    fn limit_of_zero_always_uses_the_pools() {
        let policy = OffloadPolicy::new(LOG_POOL, Duration::ZERO);

        assert_eq!(policy.stages(Duration::ZERO), LOG_POOL);
    }
}

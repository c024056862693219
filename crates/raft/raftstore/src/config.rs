//! The raftstore settings and their validation.

use std::time::Duration;

/// The default of [`Config::snapshots_max`], which no key of a server changes.
const SNAPSHOTS_MAX: usize = 8;

/// Settings for all regions of a store. The caller ticks the peers once per `tick_interval`.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Interval between two ticks. Must be the same on all stores of a cluster. Default 1 s.
    pub tick_interval: Duration,
    /// Ticks between two Raft heartbeats of a leader. Default 2.
    pub heartbeat_ticks: usize,
    /// The election timeout: a follower campaigns after one to two times this many ticks without a
    /// message from the leader. Must be the same on all stores of a cluster. Default 10.
    pub election_ticks: usize,
    /// Whether check quorum and running elections get more time after the store has stalled, for
    /// an election timeout that is shorter than a slow fsync. A leader also stays while its quorum
    /// is slow. Leases, vote guards and the wait for a silent leader stay as they are. Default
    /// false.
    pub adapts_election_timeout: bool,
    /// A peer without a leader sends a stale peer check to the other peers each time this many
    /// ticks have passed. Default 60.
    pub missing_leader_ticks: usize,
    /// The fraction by which one store's clock may run faster than another's. Leases are shortened
    /// accordingly. Default 0.2.
    pub max_clock_drift: f64,
    /// Maximum size of a log entry in bytes. Default 8 MiB.
    pub entry_max_bytes: usize,
    /// Writes are batched into one entry up to this many bytes. Default 1 MiB.
    pub shared_entry_max_bytes: usize,
    /// Maximum bytes of entries in one `MsgAppend`. Default 1 MiB.
    pub message_max_bytes: u64,
    /// Maximum number of unacknowledged `MsgAppend` messages per follower. Default 256.
    pub inflight_messages: usize,
    /// Maximum bytes of new entries that all leaders together have sent to one store without an
    /// acknowledgement. Followers that catch up get half as much in addition. Default 32 MiB.
    pub inflight_max_bytes: u64,
    /// Maximum number of snapshots that a store generates, keeps and sends at the same time, and
    /// also the number that it admits from other stores. Default 8.
    pub snapshots_max: usize,
    /// Log GC runs ahead of its interval once this many bytes were appended. Default 64 MiB.
    pub log_gc_bytes: u64,
    /// Log GC runs only if it removes more than this many entries. Default 50.
    pub log_min_removed: u64,
    /// A log with this many entries is compacted even if a follower lags behind; that follower then
    /// needs a snapshot. Default 196,608.
    pub log_max_entries: u64,
    /// A log of roughly this many bytes is compacted even if a follower lags behind. Default 192
    /// MiB.
    pub log_max_bytes: u64,
    /// Maximum bytes of committed entries that a region applies in one round. Default 16 MiB.
    pub apply_max_bytes: u64,
    /// With [`Store::enable_async_apply`](crate::Store::enable_async_apply), a region applies
    /// asynchronously when it has at least this many bytes of committed entries. Default 512 KiB.
    pub apply_apart_bytes: usize,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            tick_interval: Duration::from_secs(1),
            heartbeat_ticks: 2,
            election_ticks: 10,
            adapts_election_timeout: false,
            missing_leader_ticks: 60,
            max_clock_drift: liveness::CLOCK_DRIFT_MAX,
            entry_max_bytes: 8 << 20,
            shared_entry_max_bytes: 1 << 20,
            message_max_bytes: 1 << 20,
            inflight_messages: 256,
            inflight_max_bytes: 32 << 20,
            snapshots_max: SNAPSHOTS_MAX,
            log_gc_bytes: 64 << 20,
            log_min_removed: 50,
            log_max_entries: 196_608,
            log_max_bytes: 192 << 20,
            apply_max_bytes: 16 << 20,
            apply_apart_bytes: 512 << 10,
        }
    }
}

impl Config {
    /// Returns the duration of a time-based leader lease, counted from the start of the quorum
    /// round. A follower that has acknowledged the leader does not vote for `election_ticks` ticks,
    /// but its first tick may come at once and its clock may be faster.
    #[must_use]
    pub fn lease(&self) -> Duration {
        let ticks = u32::try_from(self.election_ticks - 1).unwrap_or(u32::MAX);
        (self.tick_interval * ticks).div_f64(1.0 + self.max_clock_drift)
    }

    /// Returns all problems with these settings.
    #[must_use]
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |holds: bool, what: &str| {
            if !holds {
                problems.push(what.to_owned());
            }
        };
        require(
            !self.tick_interval.is_zero(),
            "the tick interval must not be zero",
        );
        require(
            self.heartbeat_ticks > 0,
            "the Raft heartbeat interval must be at least 1 tick",
        );
        require(
            self.election_ticks > self.heartbeat_ticks,
            "the election timeout must be longer than the heartbeat interval",
        );
        require(
            self.missing_leader_ticks > 2 * self.election_ticks,
            "the missing-leader timeout must be longer than twice the election timeout",
        );
        require(
            (0.0..1.0).contains(&self.max_clock_drift),
            "the maximum clock drift must be at least 0 and less than 1",
        );
        require(
            self.entry_max_bytes > 0,
            "the maximum entry size must not be zero",
        );
        require(
            self.inflight_messages > 0,
            "the maximum number of in-flight messages must not be zero",
        );
        require(
            self.inflight_max_bytes > 0,
            "the maximum of in-flight bytes must not be zero",
        );
        require(
            self.snapshots_max > 0,
            "the maximum number of concurrent snapshots must not be zero",
        );
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_before_any_follower_may_vote() {
        let config = Config::default();
        assert!(config.validate().is_empty());

        // chrony slews the leader's clock down by 1/12, and the follower's up by as much.
        let fastest_follower = Duration::from_secs(9).mul_f64(11.0 / 13.0);
        assert!(config.lease() <= fastest_follower, "{:?}", config.lease());
        assert!(config.lease() > Duration::from_secs(7));
    }

    #[test]
    fn validate_reports_all_problems() {
        let config = Config {
            tick_interval: Duration::ZERO,
            heartbeat_ticks: 0,
            election_ticks: 0,
            missing_leader_ticks: 0,
            max_clock_drift: f64::NAN,
            entry_max_bytes: 0,
            inflight_messages: 0,
            inflight_max_bytes: 0,
            snapshots_max: 0,
            ..Config::default()
        };
        assert_eq!(config.validate().len(), 9);
    }
}

//! Configuration of pessimistic transactions. A key has TiKV's name where the meaning is the same.
//! Must never: hold a setting that is not used.

use std::time::Duration;

use online_config::{ConfigProblem, ReadableDuration, ReadableSize, duration_or_millis};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Bounds on the lock wait timeout. Clients expect a response within seconds.
const WAIT_TIMEOUT_MIN: ReadableDuration = ReadableDuration(Duration::from_millis(1));
const WAIT_TIMEOUT_MAX: ReadableDuration = ReadableDuration(Duration::from_secs(60 * 60));

/// Smallest useful memory limit for waiting requests.
const WAIT_MEMORY_MIN: ReadableSize = ReadableSize::kb(64);

/// The `[pessimistic-txn]` section: how pessimistic transactions lock and wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct Config {
    /// Maximum time that a request waits for a lock before it fails with the lock's holder; also
    /// the wait of a request that sets no timeout. The client then checks whether the holder is
    /// alive, and retries. In a long queue the time counts from the last change of the holder, up
    /// to 10 s in all, if the request allows that. Lower it if transactions often crash while they
    /// hold locks.
    #[serde(deserialize_with = "duration_or_millis")]
    pub wait_for_lock_timeout: ReadableDuration,
    /// When a lock is released, the oldest waiting transaction is woken first; the others are woken
    /// to retry after this delay, unless the lock has been taken by then. New requests also wait
    /// this long for a transaction that was overtaken after its last wake-up. Raise it if many
    /// transactions wait for the same keys and often retry; lower it if they wait although the lock
    /// is free.
    #[serde(deserialize_with = "duration_or_millis")]
    pub wake_up_delay_duration: ReadableDuration,
    /// Whether to respond to a pessimistic lock request as soon as its write is proposed, instead
    /// of when it is applied. Such a lock can be lost if the store fails; the transaction's
    /// prewrite then detects that. Set it to `false` if locks must never be lost.
    pub pipelined: bool,
    /// Whether to keep exclusive pessimistic locks in memory instead of writing them. Requires
    /// `pipelined`. Such a lock can be lost if the store fails. Set it to `false` if locks must
    /// never be lost.
    pub in_memory: bool,
    /// Memory limit for the in-memory pessimistic locks of one region; further locks are written.
    /// Raise it if transactions lock very many keys of a region.
    pub in_memory_peer_size_limit: ReadableSize,
    /// Memory limit for the in-memory pessimistic locks of all regions of the store; further locks
    /// are written. The default is capped at its share of `memory-usage-limit`.
    pub in_memory_instance_size_limit: ReadableSize,
    /// Memory limit for waiting lock requests; beyond it a request fails immediately with the
    /// lock's holder, as if it had timed out. The wait-for graph of the deadlock detector may use
    /// the same amount again. The default is enough for about 190,000 waiters on one key, and is
    /// capped at its share of `memory-usage-limit`. Raise it if more clients than that wait at a
    /// time.
    pub wait_memory_limit: ReadableSize,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            wait_for_lock_timeout: ReadableDuration::secs(1),
            wake_up_delay_duration: ReadableDuration::millis(20),
            pipelined: true,
            in_memory: true,
            in_memory_peer_size_limit: ReadableSize::kb(512),
            in_memory_instance_size_limit: ReadableSize::mb(100),
            wait_memory_limit: ReadableSize::mb(64),
        }
    }
}

impl Config {
    /// Checks the configuration, and returns every setting that is out of range as the error.
    pub fn validate(&self) -> Result<(), Vec<ConfigProblem>> {
        let mut problems = Vec::new();
        let mut require = |ok: bool, key, value: String, allowed: String| {
            if !ok {
                problems.push(ConfigProblem {
                    key,
                    value,
                    allowed,
                });
            }
        };
        require(
            (WAIT_TIMEOUT_MIN..=WAIT_TIMEOUT_MAX).contains(&self.wait_for_lock_timeout),
            "wait-for-lock-timeout",
            self.wait_for_lock_timeout.to_string(),
            format!("from {WAIT_TIMEOUT_MIN} to {WAIT_TIMEOUT_MAX}"),
        );
        require(
            self.wake_up_delay_duration <= self.wait_for_lock_timeout,
            "wake-up-delay-duration",
            self.wake_up_delay_duration.to_string(),
            "at most pessimistic-txn.wait-for-lock-timeout, the longest wait for a lock".to_owned(),
        );
        require(
            self.in_memory_peer_size_limit <= self.in_memory_instance_size_limit,
            "in-memory-peer-size-limit",
            self.in_memory_peer_size_limit.to_string(),
            "at most pessimistic-txn.in-memory-instance-size-limit".to_owned(),
        );
        require(
            self.wait_memory_limit >= WAIT_MEMORY_MIN,
            "wait-memory-limit",
            self.wait_memory_limit.to_string(),
            format!("at least {WAIT_MEMORY_MIN}"),
        );
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_every_problem_is_reported() {
        assert_eq!(Config::default().validate(), Ok(()));
        let config = Config {
            wait_for_lock_timeout: ReadableDuration::secs(0),
            wake_up_delay_duration: ReadableDuration::secs(1),
            in_memory_instance_size_limit: ReadableSize(1),
            wait_memory_limit: ReadableSize(1),
            ..Config::default()
        };
        let problems = config.validate().unwrap_err();
        let keys: Vec<_> = problems.iter().map(|problem| problem.key).collect();
        assert_eq!(
            keys,
            [
                "wait-for-lock-timeout",
                "wake-up-delay-duration",
                "in-memory-peer-size-limit",
                "wait-memory-limit"
            ]
        );
    }
}

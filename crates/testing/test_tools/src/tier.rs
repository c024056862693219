//! Lets one test serve both tiers.
//!
//! The gate, `cargo xtask test`, must be quick and give the same result under any load. So there a
//! test runs a sample of its campaign, and bounds neither time nor resident memory. With `--full`,
//! and outside `xtask`, it checks everything.

use std::time::Duration;

/// How long the gate waits for any event. It is half of the runner's limit for a test, so that the
/// test can still say what it has waited for.
const GATE_TIME_LIMIT: Duration = Duration::from_secs(300);

/// Returns whether this run checks everything.
#[must_use]
pub fn is_full() -> bool {
    std::env::var_os("TIKV_TEST_TIER").is_none_or(|tier| tier != "gate")
}

/// Returns the size of a campaign in this tier.
pub fn sample<T>(in_gate: T, in_full: T) -> T {
    if is_full() { in_full } else { in_gate }
}

/// Returns how long to wait for an event that an otherwise idle machine reaches within `expected`.
#[must_use]
pub fn time_limit(expected: Duration) -> Duration {
    sample(GATE_TIME_LIMIT.max(expected), expected)
}

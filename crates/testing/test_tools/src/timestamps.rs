//! A checker for the timestamps that clients get from PD.

use std::collections::BTreeSet;

use anyhow::ensure;

/// Checks that each timestamp exceeds all that were known when it was requested.
#[derive(Debug, Default)]
pub struct Timestamps {
    highest: u64,
    given: BTreeSet<u64>,
}

impl Timestamps {
    /// Returns the value that the next timestamp must exceed. Call it before sending the request.
    pub fn lower_bound(&self) -> u64 {
        self.highest
    }

    /// Checks and records a timestamp that was requested when `lower_bound` was the highest known.
    pub fn note(&mut self, lower_bound: u64, ts: u64) -> anyhow::Result<()> {
        ensure!(
            ts > lower_bound,
            "timestamp {ts} was given after {lower_bound}"
        );
        ensure!(self.given.insert(ts), "timestamp {ts} was given twice");
        self.highest = self.highest.max(ts);
        Ok(())
    }

    /// Forgets individual timestamps and keeps the highest: after a restart all must exceed it.
    pub fn settle(&mut self) {
        self.given.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_that_go_back_or_repeat_are_caught() {
        let mut timestamps = Timestamps::default();
        timestamps.note(0, 10).unwrap();
        let lower_bound = timestamps.lower_bound();
        timestamps.note(lower_bound, 12).unwrap();
        // Requested concurrently with 12, so either order is valid.
        timestamps.note(lower_bound, 11).unwrap();
        assert!(timestamps.note(lower_bound, 11).is_err());
        timestamps.settle();
        assert!(timestamps.note(timestamps.lower_bound(), 12).is_err());
        timestamps.note(timestamps.lower_bound(), 13).unwrap();
    }
}

//! Decides which versions of one API V2 raw key are obsolete.
//!
//! A read sees the newest version, or nothing if that is a tombstone or has expired. Versions at or
//! above the safe point are kept. Of the older ones the newest is kept for historical reads (backup
//! and CDC at the safe point), unless it reads as absent.
//!
//! GC must never expose a version that a newer one hides.

use api_version::RawValue;
use txn_types::TimeStamp;

use crate::decision::VersionAction;

/// The GC decisions for the versions of one raw key.
#[derive(Clone, Debug)]
pub struct RawDecision {
    safe_point: TimeStamp,
    now_secs: u64,
    newest_below_met: bool,
}

impl RawDecision {
    /// Creates a decision at `safe_point`. `now_secs` is the Unix time for TTL checks.
    pub fn new(safe_point: TimeStamp, now_secs: u64) -> Self {
        RawDecision {
            safe_point,
            now_secs,
            newest_below_met: false,
        }
    }

    /// Returns the action for the next version. Versions must be passed from newest to oldest.
    pub fn next(&mut self, ts: TimeStamp, value: &RawValue<&[u8]>) -> VersionAction {
        if ts >= self.safe_point {
            return VersionAction::Keep;
        }
        if self.newest_below_met {
            return VersionAction::Drop;
        }
        self.newest_below_met = true;
        if value.is_visible(self.now_secs) {
            VersionAction::Keep
        } else {
            VersionAction::Tombstone
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use VersionAction::{Drop, Keep, Tombstone};
    use test_case::test_case;

    const LIVE: RawValue<&[u8]> = RawValue::new(b"v");
    const DELETED: RawValue<&[u8]> = RawValue {
        user_value: b"",
        expire_ts: None,
        is_delete: true,
    };
    const UNTIL_50: RawValue<&[u8]> = RawValue {
        user_value: b"v",
        expire_ts: Some(50),
        is_delete: false,
    };

    #[test_case(&[(9, LIVE), (8, LIVE), (7, LIVE)], &[Keep, Keep, Drop]; "the newest below stays")]
    #[test_case(&[(8, DELETED), (7, LIVE)], &[Tombstone, Drop]; "a deletion goes after what it hides")]
    #[test_case(&[(9, DELETED), (8, LIVE)], &[Keep, Keep]; "a version at the safe point stays")]
    #[test_case(&[(8, UNTIL_50), (7, LIVE)], &[Tombstone, Drop]; "an expired value is like a deletion")]
    fn versions(given: &[(u64, RawValue<&[u8]>)], expected: &[VersionAction]) {
        let mut decision = RawDecision::new(TimeStamp::new(9), 50);
        let actions: Vec<_> = given
            .iter()
            .map(|(ts, value)| decision.next(TimeStamp::new(*ts), value))
            .collect();
        assert_eq!(actions, expected);
    }

    #[test]
    fn unexpired_value_is_kept() {
        let mut decision = RawDecision::new(TimeStamp::new(9), 49);
        assert_eq!(decision.next(TimeStamp::new(8), &UNTIL_50), Keep);
    }
}

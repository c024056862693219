//! The statuses that clients broadcast for large (pipelined) transactions.
//!
//! The locks of a pipelined transaction exist for as long as it runs, and hold back the resolved
//! timestamp, which must stay below every unfinished transaction. So its client periodically pushes
//! its `min_commit_ts` and broadcasts that, and finally its outcome, to all stores. Only the
//! resolved timestamp may be computed from this; a reader that meets a lock still checks the
//! transaction's primary.
//!
//! The statuses are hints, so the cache keeps a bounded number of transactions, each for a bounded
//! time after its last broadcast.
//! Must never: be used to determine whether a lock may be ignored or removed.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use kvproto_core::kvrpcpb;
use parking_lot::Mutex;
use runtime::{Clock, Instant};
use txn_types::TimeStamp;

/// How long a status is kept: three times the longest silence of a client.
const RETENTION: Duration = Duration::from_secs(30);

/// Maximum number of transactions; they use at most 2 MiB.
const TXNS_MAX: usize = 10_000;

/// The last broadcast status of a large transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LargeTxnStatus {
    /// It runs and will not commit below this timestamp.
    Ongoing(TimeStamp),
    /// It is committed at this timestamp; not all of its locks need be gone.
    Committed(TimeStamp),
    /// It is rolled back; not all of its locks need be gone.
    RolledBack,
}

impl LargeTxnStatus {
    /// Merges two statuses, which may arrive in any order: a transaction only moves forward.
    fn after(self, earlier: Self) -> Self {
        match (earlier, self) {
            (Self::Ongoing(before), Self::Ongoing(now)) => Self::Ongoing(before.max(now)),
            (Self::Ongoing(_), ended) => ended,
            (ended, _) => ended,
        }
    }
}

#[derive(Debug, Default)]
struct Txns {
    /// Each with its place in `ages`.
    by_start: HashMap<TimeStamp, (u64, LargeTxnStatus)>,
    /// Ordered by the last update.
    ages: BTreeMap<u64, (Instant, TimeStamp)>,
    updates: u64,
}

impl Txns {
    fn forget(&mut self, start_ts: TimeStamp) -> Option<LargeTxnStatus> {
        let (age, status) = self.by_start.remove(&start_ts)?;
        self.ages.remove(&age);
        Some(status)
    }

    /// Drops expired entries, and the oldest ones beyond `capacity`.
    fn drop_old(&mut self, now: Instant, capacity: usize) {
        while let Some((_, &(since, start_ts))) = self.ages.first_key_value() {
            let is_old = now.saturating_duration_since(since) >= RETENTION;
            if !is_old && self.ages.len() <= capacity {
                return;
            }
            self.forget(start_ts);
        }
    }
}

/// A bounded cache of the recently broadcast statuses of large transactions.
#[derive(Debug)]
pub(crate) struct LargeTxns {
    txns: Mutex<Txns>,
    clock: Clock,
}

impl LargeTxns {
    /// Creates an empty cache whose entries expire by `clock`.
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            txns: Mutex::default(),
            clock,
        }
    }

    /// Records a broadcast message. An invalid one is ignored, since the client would not check for
    /// an error.
    pub(crate) fn record_message(&self, status: &kvrpcpb::TxnStatus) {
        let start_ts = TimeStamp::from(status.get_start_ts());
        let commit_ts = TimeStamp::from(status.get_commit_ts());
        let min_commit_ts = TimeStamp::from(status.get_min_commit_ts());
        if start_ts.is_zero() || start_ts.is_max() {
            return;
        }
        if status.get_is_completed() {
            self.forget(start_ts);
        } else if status.get_rolled_back() {
            self.record(start_ts, LargeTxnStatus::RolledBack);
        } else if commit_ts > start_ts {
            self.record(start_ts, LargeTxnStatus::Committed(commit_ts));
        } else if commit_ts.is_zero() && min_commit_ts > start_ts {
            self.record(start_ts, LargeTxnStatus::Ongoing(min_commit_ts));
        }
    }

    /// Records the status of the transaction `start_ts`.
    pub(crate) fn record(&self, start_ts: TimeStamp, status: LargeTxnStatus) {
        let now = self.clock.now();
        let mut txns = self.txns.lock();
        let status = match txns.forget(start_ts) {
            Some(earlier) => status.after(earlier),
            None => status,
        };
        txns.drop_old(now, TXNS_MAX - 1);
        txns.updates += 1;
        let age = txns.updates;
        txns.by_start.insert(start_ts, (age, status));
        txns.ages.insert(age, (now, start_ts));
    }

    /// Removes a transaction whose client reports that all its locks are resolved.
    pub(crate) fn forget(&self, start_ts: TimeStamp) {
        self.txns.lock().forget(start_ts);
    }

    /// Returns the recorded status of a transaction. `None` implies nothing about it.
    pub(crate) fn status(&self, start_ts: TimeStamp) -> Option<LargeTxnStatus> {
        let now = self.clock.now();
        let mut txns = self.txns.lock();
        txns.drop_old(now, TXNS_MAX);
        txns.by_start.get(&start_ts).map(|(_, status)| *status)
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::LargeTxnStatus::{Committed, Ongoing, RolledBack};
    use super::*;

    fn ts(ts: u64) -> TimeStamp {
        TimeStamp::new(ts)
    }

    #[test]
    fn a_transaction_only_moves_forward() {
        let stepper = Stepper::new(1);
        let txns = LargeTxns::new(stepper.clock());
        assert_eq!(txns.status(ts(10)), None);
        for (sent, known) in [
            (Ongoing(ts(20)), Ongoing(ts(20))),
            (Ongoing(ts(15)), Ongoing(ts(20))),
            (Ongoing(ts(30)), Ongoing(ts(30))),
            (Committed(ts(40)), Committed(ts(40))),
            (Ongoing(ts(50)), Committed(ts(40))),
            (RolledBack, Committed(ts(40))),
        ] {
            txns.record(ts(10), sent);
            assert_eq!(txns.status(ts(10)), Some(known), "after {sent:?}");
        }
        txns.forget(ts(10));
        assert_eq!(txns.status(ts(10)), None);
        txns.forget(ts(10));
    }

    #[test]
    fn messages_are_understood() {
        let stepper = Stepper::new(1);
        let txns = LargeTxns::new(stepper.clock());
        let record_message = |min_commit: u64, commit: u64, rolled_back, is_completed| {
            let mut status = kvrpcpb::TxnStatus::default();
            status.set_start_ts(10);
            status.set_min_commit_ts(min_commit);
            status.set_commit_ts(commit);
            status.set_rolled_back(rolled_back);
            status.set_is_completed(is_completed);
            txns.record_message(&status);
            txns.status(ts(10))
        };
        assert_eq!(record_message(20, 0, false, false), Some(Ongoing(ts(20))));
        assert_eq!(
            record_message(20, 30, false, false),
            Some(Committed(ts(30)))
        );
        // All its locks are resolved, whatever the other fields say.
        assert_eq!(record_message(0, 30, false, true), None);
        assert_eq!(record_message(0, 0, true, false), Some(RolledBack));
        assert_eq!(record_message(0, 0, false, true), None);
        // Neither is possible.
        assert_eq!(record_message(10, 0, false, false), None);
        assert_eq!(record_message(20, 10, false, false), None);
        for start in [0, u64::MAX] {
            let mut status = kvrpcpb::TxnStatus::default();
            status.set_start_ts(start);
            status.set_rolled_back(true);
            txns.record_message(&status);
            assert_eq!(txns.status(ts(start)), None);
        }
    }

    #[test]
    fn status_expires_unless_it_is_broadcast_again() {
        let stepper = Stepper::new(1);
        let txns = LargeTxns::new(stepper.clock());
        txns.record(ts(10), Ongoing(ts(20)));
        txns.record(ts(11), Ongoing(ts(21)));
        stepper.advance(Duration::from_secs(20));
        txns.record(ts(10), Ongoing(ts(20)));
        stepper.advance(Duration::from_secs(10));
        assert_eq!(txns.status(ts(11)), None);
        assert_eq!(txns.status(ts(10)), Some(Ongoing(ts(20))));
        stepper.advance(Duration::from_secs(20));
        assert_eq!(txns.status(ts(10)), None);
    }

    #[test]
    fn a_flood_drops_the_oldest_and_grows_nothing() {
        let stepper = Stepper::new(1);
        let txns = LargeTxns::new(stepper.clock());
        let flood = 3 * TXNS_MAX as u64;
        for start in 1..=flood {
            txns.record(ts(start), RolledBack);
        }
        let inner = txns.txns.lock();
        assert_eq!(inner.by_start.len(), TXNS_MAX);
        assert_eq!(inner.ages.len(), TXNS_MAX);
        assert!(inner.by_start.contains_key(&ts(flood)));
        assert!(!inner.by_start.contains_key(&ts(flood - TXNS_MAX as u64)));
    }
}

//! One GC run's pass over the locks of all regions, and the safe point that it allows.
//!
//! A *segment* is the key range of one scan: from its start key to the end of the region of its
//! last page. Regions may split and merge meanwhile, but segments are always adjacent, so together
//! they cover the whole key space.

use std::collections::BTreeSet;

use client::{Collected, LockCollector, LockOutcome};
use logger::Redacted;

use crate::metrics::GC_RESOLVED_LOCKS;

/// The maximum number of scans of one segment. The second finds nothing to do unless responses were
/// lost.
const SCANS_MAX: u32 = 8;

/// The result of resolving locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resolved {
    /// No lock of a transaction that began at or before it is left.
    pub(crate) safe_point: u64,
    /// The oldest transaction that keeps it from the target.
    pub(crate) holder: Option<Holder>,
    /// Locks that were resolved.
    pub(crate) locks: u64,
    /// The number of segments scanned: the regions that can have locks, unless they changed.
    pub(crate) regions: u64,
}

/// The transaction that holds the safe point back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    /// The start of the transaction.
    pub(crate) start_ts: u64,
    /// Its primary key.
    pub(crate) primary: Vec<u8>,
    /// Why its locks were not resolved.
    pub(crate) reason: String,
}

/// Why a run has not seen all regions.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RunError {
    #[error("{0}")]
    Call(client::Error),
    /// The redacted message of a store that has rejected a request.
    #[error("{0}")]
    Rejected(String),
    #[error("locks are left after {SCANS_MAX} scans, although the stores report them resolved")]
    LocksLeft,
}

impl From<client::Error> for RunError {
    fn from(error: client::Error) -> RunError {
        match error {
            // A store may quote a key when it rejects a request.
            client::Error::Rejected(rejection) => RunError::Rejected(redacted(rejection.message())),
            error => RunError::Call(error),
        }
    }
}

/// A run in progress.
pub(super) struct Run {
    collector: LockCollector,
    target: u64,
    /// The start timestamps of the transactions that keep their locks. They are not checked again,
    /// or each one that ends during the run would cost its regions another scan.
    kept: BTreeSet<u64>,
    /// The oldest of them.
    holder: Option<Holder>,
    resolved_locks: u64,
}

impl Run {
    pub(super) fn new(collector: LockCollector, target: u64) -> Run {
        Run {
            collector,
            target,
            kept: BTreeSet::new(),
            holder: None,
            resolved_locks: 0,
        }
    }

    pub(super) async fn resolve_all(mut self) -> Result<Resolved, RunError> {
        let mut start = self.resolve_segment(&[]).await?;
        let mut segments = 1;

        while !start.is_empty() {
            start = self.resolve_segment(&start).await?;
            segments += 1;
        }

        let safe_point = match &self.holder {
            Some(holder) => self.target.min(holder.start_ts.saturating_sub(1)),
            None => self.target,
        };
        Ok(Resolved {
            safe_point,
            holder: self.holder,
            locks: self.resolved_locks,
            regions: segments,
        })
    }

    /// Scans a segment until no work is left. Returns the start of the next segment, which is empty
    /// at the end of the key space.
    async fn resolve_segment(&mut self, start: &[u8]) -> Result<Vec<u8>, RunError> {
        for _ in 0..SCANS_MAX {
            let resolved_before = self.resolved_locks;
            let next_segment = self.scan_segment(start).await?;

            if self.resolved_locks == resolved_before {
                return Ok(next_segment);
            }
        }
        Err(RunError::LocksLeft)
    }

    async fn scan_segment(&mut self, start: &[u8]) -> Result<Vec<u8>, RunError> {
        let mut page_start = start.to_vec();

        loop {
            let mut page = self.collector.scan(&page_start, self.target.into()).await?;

            // A shared lock has no start timestamp of its own: each of its holders has one.
            page.locks.retain(|lock| {
                !lock.shared_lock_infos.is_empty() || !self.kept.contains(&lock.lock_version)
            });

            for collected in self.collector.resolve(page.locks).await? {
                self.account(collected);
            }

            match page.next_page {
                Some(next_page) => page_start = next_page,
                None => return Ok(page.next_region),
            }
        }
    }

    fn account(&mut self, collected: Collected) {
        match &collected.outcome {
            LockOutcome::Committed => self.count("committed", &collected),
            LockOutcome::RolledBack => self.count("rolled_back", &collected),
            LockOutcome::Removed => self.count("pessimistic", &collected),
            LockOutcome::Alive => self.hold_back(&collected, "its TTL has not expired".to_owned()),
            LockOutcome::Rejected(reason) => {
                let reason = format!("failed to resolve its locks: {}", redacted(reason));
                self.hold_back(&collected, reason);
            }
        }
    }

    fn count(&mut self, outcome: &str, collected: &Collected) {
        let lock_count = collected.lock_count as u64;
        let counter = GC_RESOLVED_LOCKS.with_label_values(&[outcome]);

        counter.inc_by(lock_count);
        self.resolved_locks += lock_count;
    }

    fn hold_back(&mut self, collected: &Collected, reason: String) {
        let start_ts = collected.start_ts.into_inner();
        self.kept.insert(start_ts);

        if self.kept.first() == Some(&start_ts) {
            self.holder = Some(Holder {
                start_ts,
                primary: collected.primary.clone(),
                reason,
            });
        }
    }
}

fn redacted(text: &str) -> String {
    Redacted(text).to_string()
}

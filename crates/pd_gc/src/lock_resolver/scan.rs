//! Scans all regions for locks during a GC run.
//!
//! A *segment* is the key range of one scan: from its start key to the end of the region of its
//! last page. Regions may split and merge meanwhile, but segments are always adjacent, so together
//! they cover the whole key space.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kvproto::kvrpcpb::{LockInfo, ScanLockRequest};
use pd_core::regions::before_end;

use super::LockResolver;
use super::attempts::{is_too_large, key_error};
use super::page::{TxnKey, TxnLocks, by_txn, decoded, encoded, extent};
use super::stores::{CallError, Location};
use super::txn_status::{Holder, TxnStatus, TxnStatusCache};
use crate::metrics::GC_RESOLVED_LOCKS;

/// The number of transactions of a page that are checked concurrently.
const TXNS_AT_A_TIME: usize = 16;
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
    /// The number of segments scanned, which is the number of regions unless they changed.
    pub(crate) regions: u64,
}

/// A run in progress.
struct Run {
    target: u64,
    statuses: TxnStatusCache,
    holder: Option<Holder>,
    locks: u64,
    /// The last error that a store returned, for the error message.
    store_error: Option<String>,
}

struct Page {
    locks: Vec<LockInfo>,
    /// Where the next one begins; none when the region is through.
    next: Option<Vec<u8>>,
    /// The end of the region.
    end: Vec<u8>,
}

/// The outcome for one transaction's locks on a page.
struct Settled {
    txn: TxnKey,
    locks: u64,
    status: TxnStatus,
    store_error: Option<String>,
}

impl LockResolver {
    /// Resolves every lock of a transaction that started at or before `target`. The future may be
    /// dropped at any point: it does nothing that a client could not have done.
    pub(crate) async fn resolve_up_to(&self, target: u64) -> Result<Resolved, CallError> {
        let mut run = Run {
            target,
            statuses: TxnStatusCache::default(),
            holder: None,
            locks: 0,
            store_error: None,
        };
        let scanned = self.resolve_all(&mut run).await;
        self.caller.stores().run_ended();
        let regions = scanned?;
        let allowed = run.holder.as_ref().map_or(target, |holder| {
            target.min(holder.start_ts.saturating_sub(1))
        });
        Ok(Resolved {
            safe_point: allowed,
            holder: run.holder,
            locks: run.locks,
            regions,
        })
    }

    /// Returns the number of segments.
    async fn resolve_all(&self, run: &mut Run) -> Result<u64, CallError> {
        let mut start = Vec::new();
        let mut segments = 0;
        loop {
            start = self.resolve_segment(run, &start).await?;
            segments += 1;
            if start.is_empty() {
                return Ok(segments);
            }
        }
    }

    /// Scans a segment until no work is left. Returns the start of the next segment, which is empty
    /// at the end of the key space.
    async fn resolve_segment(&self, run: &mut Run, start: &[u8]) -> Result<Vec<u8>, CallError> {
        for _ in 0..SCANS_MAX {
            let before = run.locks;
            let end = self.scan_segment(run, start).await?;
            if run.locks == before {
                return Ok(end);
            }
        }
        let store_error = run.store_error.take();
        Err(CallError::Failed(format!(
            "locks are left after {SCANS_MAX} scans; last store error: {}",
            store_error.unwrap_or_else(|| "none".to_owned())
        )))
    }

    async fn scan_segment(&self, run: &mut Run, start: &[u8]) -> Result<Vec<u8>, CallError> {
        let mut cursor = start.to_vec();
        let mut limit = self.page_locks;
        loop {
            let page = self.page(run.target, &cursor, &mut limit).await?;
            self.settle(run, page.locks).await?;
            match page.next {
                Some(next) => cursor = next,
                None => return Ok(page.end),
            }
        }
    }

    /// The locks from `cursor` on, at most `limit`, which shrinks when that is too much.
    async fn page(&self, target: u64, cursor: &[u8], limit: &mut u32) -> Result<Page, CallError> {
        loop {
            let requested = *limit;
            let build = |location: &Location| {
                let mut request = ScanLockRequest::default();
                request.set_max_version(target);
                request.set_start_key(decoded(cursor));
                request.set_end_key(decoded(&location.end));
                request.set_limit(requested);
                request
            };
            let result = self.caller.call(cursor, build).await;
            let too_large = match &result {
                Ok((_, response)) => is_too_large(response.get_error()),
                Err(error) => matches!(error, CallError::TooLarge(_)),
            };
            if too_large && requested > 1 {
                *limit = requested / 2;
                continue;
            }
            let (location, mut response) = result?;
            if response.has_error() {
                return Err(CallError::Failed(format!(
                    "failed to scan locks on store {}: {}",
                    location.store_id,
                    key_error(response.get_error())
                )));
            }
            let locks = response.take_locks().into_vec();
            let (count, last) = extent(&locks);
            let is_full = count >= requested as usize;
            let next = last.filter(|_| is_full).map(|last| {
                // The smallest key above it.
                let mut next = last.to_vec();
                next.push(0);
                encoded(&next)
            });
            let next = next.filter(|next| before_end(next, &location.end));
            return Ok(Page {
                locks,
                next,
                end: location.end,
            });
        }
    }

    async fn settle(&self, run: &mut Run, locks: Vec<LockInfo>) -> Result<(), CallError> {
        let mut each = Vec::new();
        for (txn, locks) in by_txn(locks) {
            let known = run.statuses.get(&txn).cloned();
            each.push(self.settle_txn(txn, locks, known));
        }
        let settled: Vec<Settled> = stream::iter(each)
            .buffer_unordered(TXNS_AT_A_TIME)
            .try_collect()
            .await?;
        for settled in settled {
            run.account(settled);
        }
        Ok(())
    }

    async fn settle_txn(
        &self,
        txn: TxnKey,
        locks: TxnLocks,
        known: Option<TxnStatus>,
    ) -> Result<Settled, CallError> {
        let status = match known {
            Some(status) => status,
            None => self.txn_status(&txn, &locks).await?,
        };
        let store_error = match &status {
            TxnStatus::Alive(_) => None,
            _ if txn.pessimistic => self.forget(&txn, &locks).await?,
            TxnStatus::Committed(commit_ts) => self.finish(&txn, &locks, Some(*commit_ts)).await?,
            TxnStatus::RolledBack | TxnStatus::Abandoned => self.finish(&txn, &locks, None).await?,
        };
        Ok(Settled {
            locks: locks.keys.len() as u64,
            txn,
            status,
            store_error,
        })
    }
}

impl Run {
    fn account(&mut self, settled: Settled) {
        let Settled {
            txn,
            locks,
            status,
            store_error,
        } = settled;
        let outcome = match &status {
            TxnStatus::Alive(reason) => {
                self.hold(&txn, reason);
                None
            }
            _ if txn.pessimistic => Some("pessimistic"),
            TxnStatus::Committed(_) => Some("committed"),
            TxnStatus::RolledBack | TxnStatus::Abandoned => Some("rolled_back"),
        };
        if let Some(outcome) = outcome {
            let series = GC_RESOLVED_LOCKS.with_label_values(&[outcome]);
            series.inc_by(locks);
            self.locks += locks;
        }
        self.store_error = store_error.or(self.store_error.take());
        self.statuses.insert(txn, status);
    }

    fn hold(&mut self, txn: &TxnKey, reason: &str) {
        let oldest = self.holder.as_ref().map(|holder| holder.start_ts);
        if oldest.is_some_and(|oldest| oldest <= txn.start_ts) {
            return;
        }
        self.holder = Some(Holder {
            start_ts: txn.start_ts,
            primary: txn.primary.clone(),
            reason: reason.to_owned(),
        });
    }
}

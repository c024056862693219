//! The memory limit of a coprocessor request.
//!
//! TiDB does not page the scan of `ADD INDEX`, the table side of an index lookup, or `ANALYZE`. It
//! cannot ask for fewer keys, so a result as large as a region must succeed on a store of any size:
//!
//! 1. A result counts against the memory quota while it fits there and into `max-read-size`.
//! 2. Beyond that, one request at a time continues outside the quota. Any other such request fails
//!    with `ServerIsBusy`, and TiDB retries it. So one of them always makes progress.
//! 3. A request fails for good only if its result is out of proportion to the rows it has scanned.

use crate::limits::{Limits, ReadBudget};
use crate::memory::{MemoryQuota, OversizePermit};
use crate::{Error, Result};

/// The most that TiDB's chunk encoding expands a stored byte: every decimal takes 40 bytes.
const EXPANSION_MAX: usize = 40;
/// The expansion that is allowed however little memory the store has.
const EXPANSION_GUARANTEED: usize = 2;
/// Further expansion may take this many times the quota: by default, less than half of
/// `memory-usage-limit`.
const QUOTAS_MAX: usize = 4;
/// A gRPC message has less than 2 GiB. The rest is left for the last batch of rows.
const RESULT_BYTES_MAX: usize = 1_792 << 20;

/// Where the memory of a result is counted.
enum Account {
    Quota(ReadBudget),
    Oversize { _permit: OversizePermit },
}

/// Tracks the memory of one request.
pub(crate) struct RangeBudget {
    account: Account,
    quota: MemoryQuota,
    max_read_size: usize,
    scanned_bytes: usize,
    peak_bytes: usize,
}

impl RangeBudget {
    pub(crate) fn new(limits: &Limits, quota: &MemoryQuota) -> Self {
        RangeBudget {
            account: Account::Quota(ReadBudget::new(limits, quota)),
            quota: quota.clone(),
            max_read_size: limits.max_read_size(),
            scanned_bytes: 0,
            peak_bytes: 0,
        }
    }

    /// Counts a scanned row, or a large plan, which raises the limit of the result.
    #[inline]
    pub(crate) fn add_scanned(&mut self, bytes: usize) {
        self.scanned_bytes += bytes;
    }

    /// Records that the request now holds `bytes`.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<()> {
        if bytes <= self.peak_bytes {
            return Ok(());
        }

        let limit = self.limit();
        if bytes > limit {
            return Err(Error::ReadTooLarge { limit });
        }

        if let Account::Quota(budget) = &mut self.account
            && budget.take(bytes - self.peak_bytes).is_err()
        {
            // Dropping the budget returns its share of the quota to the other requests.
            self.account = Account::Oversize {
                _permit: self.quota.take_oversize_permit()?,
            };
        }
        self.peak_bytes = bytes;
        Ok(())
    }

    fn limit(&self) -> usize {
        let guaranteed = self.scanned_bytes.saturating_mul(EXPANSION_GUARANTEED);
        let plausible = self.scanned_bytes.saturating_mul(EXPANSION_MAX);
        let affordable = self.quota.capacity().saturating_mul(QUOTAS_MAX);

        let for_rows = affordable.clamp(guaranteed, plausible);
        self.max_read_size
            .saturating_add(for_rows)
            .min(RESULT_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use online_config::ReadableSize;

    use super::*;
    use crate::Config;

    fn budget(quota: &MemoryQuota, scanned_bytes: usize) -> RangeBudget {
        let config = Config {
            max_read_size: ReadableSize(1_000),
            ..Config::default()
        };
        let mut budget = RangeBudget::new(&Limits::new(&config), quota);
        budget.add_scanned(scanned_bytes);
        budget
    }

    #[test]
    fn oversize_results_run_one_at_a_time_beside_small_ones() {
        let quota = MemoryQuota::new(1_200);
        let mut first = budget(&quota, 50_000);
        first.hold(800).unwrap();
        first.hold(50_000).unwrap();

        let mut second = budget(&quota, 50_000);
        second.hold(800).unwrap();
        let rejected = second.hold(50_000);
        assert!(matches!(rejected, Err(Error::MemoryQuotaExceeded { .. })));

        drop(first);
        budget(&quota, 50_000).hold(50_000).unwrap();
    }

    #[test]
    fn result_out_of_proportion_to_its_rows_is_rejected() {
        let rejected = budget(&MemoryQuota::new(1_200), 10).hold(2_000);
        assert!(matches!(
            rejected,
            Err(Error::ReadTooLarge { limit: 1_400 })
        ));
    }
}

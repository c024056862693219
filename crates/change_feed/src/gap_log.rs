//! The cluster's record of range deletions and ingests, for consumers that were away.
//!
//! A gap may be deleted once GC has passed it, because no consumer can resume from there.

use cluster_control::internal::gap_records;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use pd_client::RpcClient;
use pd_client::internal::{meta_delete, meta_put, meta_scan};
use txn_types::{KeyRange, TimeStamp};

/// A change to a range that leaves no versions behind: a range deletion or an ingest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The encoded keys.
    pub range: KeyRange,
    /// It takes effect after this timestamp, and before any resolved timestamp passes it.
    pub ts: TimeStamp,
}

impl Gap {
    /// Returns the part of the gap in `range`.
    pub(crate) fn within(&self, range: &KeyRange) -> Option<Gap> {
        let range = self.range.intersection(range)?;
        Some(Gap { range, ts: self.ts })
    }
}

/// Keeps gaps durably, for all stores of a cluster.
pub trait GapLog: Send + Sync {
    /// Adds a gap. No two have the same timestamp.
    fn record(&self, gap: Gap) -> BoxFuture<'_, pd_client::Result<()>>;

    /// Returns the gaps above a timestamp.
    fn list_after(&self, ts: TimeStamp) -> BoxFuture<'_, pd_client::Result<Vec<Gap>>>;

    /// Deletes the gaps below a timestamp.
    fn delete_before(&self, ts: TimeStamp) -> BoxFuture<'_, pd_client::Result<()>>;
}

/// The gap log of a real cluster.
pub struct PdGapLog(pub RpcClient);

impl GapLog for PdGapLog {
    fn record(&self, gap: Gap) -> BoxFuture<'_, pd_client::Result<()>> {
        let (key, value) = gap_records::encode(gap.ts, gap.range);

        async move { meta_put(&self.0, &key, value).await }.boxed()
    }

    fn list_after(&self, ts: TimeStamp) -> BoxFuture<'_, pd_client::Result<Vec<Gap>>> {
        async move {
            let pairs = meta_scan(&self.0, gap_records::after(ts)).await?;

            let records = pairs
                .iter()
                .filter_map(|(key, value)| gap_records::decode(key, value));
            Ok(records.map(|(ts, range)| Gap { range, ts }).collect())
        }
        .boxed()
    }

    fn delete_before(&self, ts: TimeStamp) -> BoxFuture<'_, pd_client::Result<()>> {
        async move {
            for (key, _) in meta_scan(&self.0, gap_records::before(ts)).await? {
                meta_delete(&self.0, &key).await?;
            }
            Ok(())
        }
        .boxed()
    }
}

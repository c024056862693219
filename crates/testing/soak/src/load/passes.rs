//! The passes over all rows: the fill, the deletion of half of them, and their verification.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use client::Scan;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::{Instant, sleep_until};

use super::ledger::Intent;
use super::operations::Workload;
use super::problems::Problem;
use super::rows::Row;

/// The rows of one transaction or scan of a pass.
pub(super) const BLOCK_ROWS: Row = 128;
const CONCURRENT_BLOCKS: usize = 8;

/// A pass gives up if one block fails for this long.
const BLOCK_TIME_MAX: Duration = Duration::from_secs(180);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How a store with API V2 rejects a key outside all keyspaces. The client has it only as text.
const KEY_MODE_MISMATCH: &str = "Key mode mismatched";

/// Every other block is deleted, so that no SST and no region becomes empty as a whole.
pub(super) fn is_in_deleted_half(row: Row) -> bool {
    (row / BLOCK_ROWS) % 2 == 1
}

/// Adds advice to an error of the first transaction of a run.
fn explain_failed_claim(prefix: &str, error: client::Error) -> anyhow::Error {
    // Of two runs that claim a prefix together, one has a write conflict.
    let advice = if error.is_retryable() {
        format!("another run has just claimed the prefix {prefix}: pass another --prefix")
    } else if error.to_string().contains(KEY_MODE_MISMATCH) {
        "a cluster with API V2 needs --keyspace, such as DEFAULT".to_owned()
    } else {
        format!("failed to claim the prefix {prefix}")
    };

    anyhow::Error::new(error).context(advice)
}

impl Workload {
    /// Marks the prefix as that of this run. Fails if it has any other key.
    pub(crate) async fn claim_prefix(&self) -> anyhow::Result<()> {
        let prefix = &self.rows.prefix;
        let claim = (self.rows.claim_key().into_bytes(), self.claim_value());
        let explain = |error| explain_failed_claim(prefix, error);

        let mut txn = self.client.begin().await?;
        let scan = txn.scan(Scan::prefix(prefix).limit(2));
        let pairs: Vec<_> = scan.try_collect().await.map_err(explain)?;

        if let Some((key, _)) = pairs.iter().find(|pair| **pair != claim) {
            let key = key.escape_ascii();
            bail!(
                "the prefix {prefix} has other data, such as {key}, perhaps of another run: pass \
                 another --prefix"
            );
        }

        let (key, value) = claim;
        txn.put(key, value).await?;
        txn.commit().await.map_err(explain)?;
        Ok(())
    }

    /// Fails unless the cluster is the one in which this run has claimed its prefix.
    pub(crate) async fn check_claim(&self) -> anyhow::Result<()> {
        let key = self.rows.claim_key();

        ensure!(
            self.client.get(&key).await? == Some(self.claim_value()),
            "the key {key} does not name this run: the cluster is another one, or has lost data"
        );
        Ok(())
    }

    fn claim_value(&self) -> Vec<u8> {
        self.rows.seed.to_string().into_bytes()
    }

    pub(crate) async fn fill(&self) -> anyhow::Result<()> {
        self.for_each_block(self.filled_rows, async |block| {
            self.write_block(block, Intent::Fill).await
        })
        .await
    }

    pub(crate) async fn delete_half(&self) -> anyhow::Result<()> {
        let row_count = self.ledger.lock().row_count();

        self.for_each_block(row_count, async |block| {
            if is_in_deleted_half(block.start) {
                self.write_block(block, Intent::Delete).await?;
            }
            Ok(())
        })
        .await
    }

    /// Reads every row. No write may be in flight.
    pub(crate) async fn verify(&self) -> anyhow::Result<()> {
        let snapshot = self.client.snapshot().await?;
        let last = Scan::prefix(self.rows.table()).reverse().limit(1);

        let last_pair = snapshot.scan(last).try_next().await?;
        let last_identity = last_pair.and_then(|(key, value)| self.identify(&key, &value));

        // A killed run may have inserted rows that the ledger lacks.
        if let Some((last_row, _)) = last_identity {
            let extension = self.ledger.lock().extend_to(last_row);

            if let Err(description) = extension {
                self.problems.report(Problem::WrongValue, &description);
            }
        }

        let row_count = self.ledger.lock().row_count();
        self.for_each_block(row_count, async |block| Ok(self.scan(block).await?))
            .await
    }

    async fn write_block(&self, block: Range<Row>, intent: Intent) -> anyhow::Result<()> {
        let versions = {
            let mut ledger = self.ledger.lock();

            let is_busy = block.clone().any(|row| ledger.is_in_flight(row));
            ensure!(!is_busy, "an earlier write has not ended");

            let mut versions = Vec::new();
            for row in block {
                if ledger.needs(row, intent) {
                    versions.push((row, ledger.begin_write(row, intent)));
                }
            }
            versions
        };

        if !versions.is_empty() {
            self.write(versions).await?;
        }
        Ok(())
    }

    /// Calls `work` for each block until it succeeds.
    async fn for_each_block(
        &self,
        row_count: Row,
        work: impl AsyncFn(Range<Row>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let complete = async |start: Row| {
            let block = start..row_count.min(start + BLOCK_ROWS);
            let deadline = Instant::now() + BLOCK_TIME_MAX;

            while let Err(error) = work(block.clone()).await {
                if Instant::now() >= deadline {
                    return Err(error).with_context(|| format!("the rows {block:?} keep failing"));
                }
                sleep_until(Instant::now() + RETRY_PAUSE).await;
            }

            let percent = u64::from(block.end) * 100 / u64::from(row_count);
            self.pass_percent.store(percent, Ordering::Relaxed);
            Ok(())
        };

        let starts = stream::iter((0..row_count).step_by(BLOCK_ROWS as usize));
        let blocks = starts.map(&complete).buffer_unordered(CONCURRENT_BLOCKS);

        let result = blocks.try_collect().await;
        self.pass_percent.store(0, Ordering::Relaxed);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loser_of_two_claims_is_told_of_the_other_run() {
        let error = explain_failed_claim("soak/", client::Error::LockLost);

        assert!(
            error
                .to_string()
                .starts_with("another run has just claimed")
        );
    }
}

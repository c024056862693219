//! Makes a transaction serializable without locking what it only reads.
//!
//! A lock on each read key would also prevent write skew. But readers of one key would then exclude
//! each other, and no lock keeps a new key out of a range. Instead the committer validates:
//!
//! 1. It prewrites its keys, for 2PC. Only there does the client choose the commit timestamp.
//! 2. It takes the commit timestamp, and repeats its reads there. Like any read, they find every
//!    write that commits at or below that timestamp, and force later writes above it.
//! 3. If the results are the same, it commits at exactly that timestamp. The whole transaction has
//!    then taken effect there.
//!
//! A key that the transaction writes needs no validation, because its prewrite fails on any newer
//! version. So a transaction that writes all keys that it reads keeps 1PC and async commit.
//!
//! Readers cannot push the locks of step 1, or each of them would force another validation. They
//! wait, also those at the maximum timestamp. Two validations could then wait for each other, so
//! one that meets the lock of a younger transaction gives way, as a prewrite does.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use txn_types::TimeStamp;

use super::Transaction;
use crate::{Error, KeySpan, Result, Scan, Snapshot};

/// What one request of a validation should return. It fails at twice as much, because values have
/// grown then.
const BATCH_BYTES: usize = 1 << 20;
/// Counts for each key beside its bytes, and leaves room for the error of a lock.
const KEY_OVERHEAD_BYTES: usize = 1 << 10;

/// What a transaction has read at its snapshot, by user key.
#[derive(Debug, Default)]
pub struct ReadSet {
    keys: BTreeMap<Vec<u8>, KeyRead>,
    ranges: Vec<RangeRead>,
    validates_written_keys: bool,
}

#[derive(Debug)]
struct KeyRead {
    /// `None` for an absent key.
    version: Option<TimeStamp>,
    bytes: usize,
}

#[derive(Debug)]
struct RangeRead {
    span: KeySpan,
    /// In ascending order.
    keys: Vec<Vec<u8>>,
}

impl ReadSet {
    /// Records that `key` has this version and a value of this size, or is absent.
    pub fn add_key(&mut self, key: &[u8], version: Option<TimeStamp>, value_bytes: usize) {
        let bytes = key.len() + value_bytes + KEY_OVERHEAD_BYTES;

        self.keys.insert(key.to_vec(), KeyRead { version, bytes });
    }

    /// Records that `span` has exactly these keys, apart from those that the transaction writes.
    /// Their values may change.
    pub fn add_range(&mut self, span: KeySpan, mut keys: Vec<Vec<u8>>) {
        keys.sort_unstable();

        self.ranges.push(RangeRead { span, keys });
    }

    /// Also validates the keys that the transaction writes. A prewrite misses a version that was
    /// ingested after the read, if its timestamp lies below the transaction's start.
    pub fn validate_written_keys(&mut self) {
        self.validates_written_keys = true;
    }

    /// Lets `transaction` commit only if these reads have the same results at its commit timestamp.
    /// Otherwise its commit fails with [`Error::Conflict`].
    pub fn bind(self, transaction: &mut Transaction) {
        transaction.read_set = self;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    pub(super) fn forget_keys(&mut self, is_written: impl Fn(&[u8]) -> bool) {
        if !self.validates_written_keys {
            self.keys.retain(|key, _| !is_written(key));
        }
    }

    /// Repeats the reads at `snapshot`, which has no write of the transaction itself.
    pub(super) async fn validate(
        &self,
        snapshot: &Snapshot,
        is_written: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Result<()> {
        for batch in self.batches() {
            self.validate_keys(snapshot, &batch).await?;
        }

        for range in &self.ranges {
            range.validate(snapshot, is_written).await?;
        }
        Ok(())
    }

    /// Groups the keys. A batch's length times its largest pair is at most [`BATCH_BYTES`].
    fn batches(&self) -> Vec<Vec<&[u8]>> {
        let mut batches = Vec::new();
        let mut batch = Vec::new();
        let mut largest_bytes = 0;

        for (key, read) in &self.keys {
            largest_bytes = read.bytes.max(largest_bytes);

            if !batch.is_empty() && (batch.len() + 1) * largest_bytes > BATCH_BYTES {
                batches.push(std::mem::take(&mut batch));
                largest_bytes = read.bytes;
            }
            batch.push(key.as_slice());
        }

        batches.extend((!batch.is_empty()).then_some(batch));
        batches
    }

    async fn validate_keys(&self, snapshot: &Snapshot, keys: &[&[u8]]) -> Result<()> {
        let pair_bytes_max = (keys.len() > 1).then(|| 2 * BATCH_BYTES / keys.len());

        let Some(stored) = snapshot.batch_get_within(keys, pair_bytes_max).await? else {
            return Err(conflict_on(keys[0]));
        };

        for key in keys {
            let version = stored.get(*key).map(|stored| stored.commit_ts);

            if version != self.keys[*key].version {
                return Err(conflict_on(key));
            }
        }
        Ok(())
    }
}

impl RangeRead {
    /// The scan ends at the first difference, however many keys have been inserted.
    async fn validate(
        &self,
        snapshot: &Snapshot,
        is_written: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Result<()> {
        let mut stored = snapshot.scan(Scan::from(self.span.clone()).keys_only());
        let mut expected = Vec::from_iter(self.keys.iter().rev().filter(|key| !is_written(key)));

        while let Some((key, _)) = stored.try_next().await? {
            if !is_written(&key) && expected.pop() != Some(&key) {
                return Err(conflict_on(&key));
            }
        }

        match expected.pop() {
            Some(deleted_key) => Err(conflict_on(deleted_key)),
            None => Ok(()),
        }
    }
}

fn conflict_on(key: &[u8]) -> Error {
    Error::Conflict { key: key.to_vec() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_value_is_validated_apart_from_small_ones() {
        let mut read_set = ReadSet::default();
        let value_sizes = [1, 1, BATCH_BYTES, 1, 1, 1, BATCH_BYTES / 3, 1];

        for (number, value_bytes) in (0..).zip(value_sizes) {
            read_set.add_key(&[number], None, value_bytes);
        }

        let lengths = Vec::from_iter(read_set.batches().iter().map(Vec::len));
        assert_eq!(lengths, [2, 1, 3, 2]);
    }
}

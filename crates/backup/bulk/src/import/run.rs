//! A run: pairs in ascending order, each key once, that an import loads as a whole.

use std::ops::ControlFlow;

use cluster_control::Digest;
use txn_types::{KeyRange, successor};

use crate::{Result, Totals};

/// Receives a key and its value.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// A run, wherever its pairs are.
pub(crate) trait Run: Sync {
    fn summary(&self) -> &RunSummary;

    /// Passes the pairs to `visit` until it breaks. Their keys have the prefix of the keyspace.
    fn read(&self, visit: &mut Visit<'_>) -> Result<()>;

    /// Is called after the last read.
    fn release(&self) {}
}

/// What an import keeps in memory of a run.
#[derive(Default)]
pub(crate) struct RunSummary {
    pub(super) first_key: Vec<u8>,
    pub(super) last_key: Vec<u8>,
    pub(super) totals: Totals,
    /// Of the keys without their prefix.
    pub(super) digest: Digest,
}

impl RunSummary {
    /// Adds the next pair. The first `prefix_bytes` of its key are the prefix of the keyspace.
    pub(super) fn add(&mut self, prefix_bytes: usize, key: &[u8], value: &[u8]) {
        if self.totals.pairs == 0 {
            self.first_key = key.to_vec();
        }
        key.clone_into(&mut self.last_key);

        let crc = self.totals.add_pair(&[], key, value);
        match prefix_bytes {
            0 => self.digest.add_pair_with_crc(key, value, 0, crc),
            _ => self.digest.add_pair(&key[prefix_bytes..], value, 0),
        }
    }

    pub(super) fn range(&self) -> KeyRange {
        KeyRange::new(&self.first_key, &successor(&self.last_key))
    }
}

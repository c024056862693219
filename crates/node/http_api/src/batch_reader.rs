//! Reads many keys in batches. The size of a value is unknown until it has arrived, so the batches
//! start small, and grow only while the values are small.

use client::Gateway;
use txn_types::TimeStamp;

use crate::error::Result;
use crate::wire::Item;

const FIRST_BATCH_KEYS: usize = 2;
const BATCH_KEYS_MAX: usize = 64;
/// What a batch should return, judged by the largest value so far.
const BATCH_BYTES: usize = 1 << 20;
/// The stores reject a batch of several keys that would return more.
const BATCH_BYTES_MAX: usize = 2 * BATCH_BYTES;

pub(crate) struct BatchReader<'a> {
    gateway: &'a Gateway,
    ts: TimeStamp,
    unread: &'a [&'a [u8]],
    batch_keys: usize,
    largest_bytes: usize,
}

impl<'a> BatchReader<'a> {
    /// `keys` has no duplicate.
    pub(crate) fn new(gateway: &'a Gateway, keys: &'a [&'a [u8]], ts: TimeStamp) -> Self {
        BatchReader {
            gateway,
            ts,
            unread: keys,
            batch_keys: FIRST_BATCH_KEYS,
            largest_bytes: 1,
        }
    }

    /// Returns the next keys in their order, each with its item unless it is absent. The result is
    /// empty at the end.
    pub(crate) async fn next_batch(&mut self) -> Result<Vec<(&'a [u8], Option<Item>)>> {
        if self.unread.is_empty() {
            return Ok(Vec::new());
        }

        let (keys, mut values) = loop {
            let (keys, rest) = self.unread.split_at(self.batch_keys.min(self.unread.len()));
            let pair_bytes_max = (keys.len() > 1).then(|| BATCH_BYTES_MAX / keys.len());

            if let Some(values) = self
                .gateway
                .batch_get(keys, self.ts, pair_bytes_max)
                .await?
            {
                self.unread = rest;
                break (keys, values);
            }
            self.batch_keys = 1;
        };

        let mut batch = Vec::new();
        for key in keys {
            let stored = values.remove_entry(*key);
            let item = stored
                .map(|(key, stored)| Item::new(key, stored))
                .transpose()?;

            let bytes = item.as_ref().map_or(0, Item::bytes);
            self.largest_bytes = self.largest_bytes.max(bytes);
            batch.push((*key, item));
        }

        let affordable_keys = (BATCH_BYTES / self.largest_bytes).clamp(1, BATCH_KEYS_MAX);
        self.batch_keys = affordable_keys.min(4 * self.batch_keys);
        Ok(batch)
    }
}

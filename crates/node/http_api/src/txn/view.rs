//! Runs the operations of one attempt: on the keys that it has read, with its own writes on top.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use client::{ReadSet, Scan, Transaction};
use futures::TryStreamExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use txn_types::{TimeStamp, successor};

use super::request::{Operation, Range};
use crate::batch_reader::BatchReader;
use crate::call::Call;
use crate::error::{Code, Result};
use crate::limits::{TXN_RANGE_KEYS_MAX, TXN_READ_BYTES_MAX};
use crate::memory::Charge;
use crate::query::span_of;
use crate::records::{Ttl, expire_after};
use crate::wire::{Data, Item, Timestamp};

/// The version of a value that the transaction itself has put, until the commit is known.
pub(super) const UNCOMMITTED: Timestamp = Timestamp(TimeStamp::max());

/// What an operation returns.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum OperationResult {
    /// Of `get`, and of `add` with the sum.
    Item(Item),
    /// Of `get_range`.
    Items { items: Vec<Item> },
    /// Of `delete_range`: the number of keys.
    Deleted { deleted: usize },
}

impl OperationResult {
    pub(super) fn items_mut(&mut self) -> &mut [Item] {
        match self {
            OperationResult::Item(item) => slice::from_mut(item),
            OperationResult::Items { items } => items,
            OperationResult::Deleted { .. } => &mut [],
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            OperationResult::Item(item) => item.bytes(),
            OperationResult::Items { items } => items.iter().map(Item::bytes).sum(),
            OperationResult::Deleted { .. } => 0,
        }
    }
}

pub(super) fn check_read_size(bytes: usize) -> Result<()> {
    if bytes > TXN_READ_BYTES_MAX {
        let reason = format!("a transaction may read {TXN_READ_BYTES_MAX} bytes");
        return Err(Code::TooLarge.because(reason));
    }
    Ok(())
}

pub(super) struct View<'a> {
    call: &'a Call,
    transaction: &'a mut Transaction,
    /// `None` for an absent key.
    items: BTreeMap<Vec<u8>, Option<Item>>,
    /// The keys that it has written, each with the TTL of its last write.
    written: BTreeMap<Vec<u8>, Option<Duration>>,
    read_set: ReadSet,
    loaded_bytes: usize,
    /// The keys that its ranges have had so far.
    range_keys: usize,
    charges: Vec<Charge>,
}

impl<'a> View<'a> {
    pub(super) fn new(call: &'a Call, transaction: &'a mut Transaction) -> View<'a> {
        View {
            call,
            transaction,
            items: BTreeMap::new(),
            written: BTreeMap::new(),
            read_set: ReadSet::default(),
            loaded_bytes: 0,
            range_keys: 0,
            charges: Vec::new(),
        }
    }

    /// Makes the commit depend on all that was read. Returns when the request takes effect.
    pub(super) async fn finish(self) -> Result<Timestamp> {
        if self.written.is_empty() {
            return Ok(Timestamp(self.transaction.start_timestamp()));
        }

        for (key, ttl) in self.written {
            if let Some(ttl) = ttl {
                expire_after(self.call, self.transaction, &key, ttl).await?;
            }
        }

        self.read_set.bind(self.transaction);
        Ok(UNCOMMITTED)
    }

    /// The key must be loaded.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Item> {
        self.items[key].as_ref()
    }

    /// Reads those of `keys` that it does not have yet.
    pub(super) async fn load(&mut self, mut keys: Vec<&[u8]>) -> Result<()> {
        keys.retain(|key| !self.items.contains_key(*key));
        keys.sort_unstable();
        keys.dedup();

        let ts = self.transaction.start_timestamp();
        let mut reader = BatchReader::new(self.call.gateway(), &keys, ts);
        loop {
            let batch = reader.next_batch().await?;
            if batch.is_empty() {
                return Ok(());
            }

            let mut batch_bytes = 0;
            for (key, item) in batch {
                let version = item.as_ref().map(|item| item.version.0);
                let value_bytes = item.as_ref().map_or(0, |item| item.value.0.len());
                self.read_set.add_key(key, version, value_bytes);

                batch_bytes += item.as_ref().map_or(0, Item::bytes);
                self.items.insert(key.to_vec(), item);
            }
            self.count_loaded(batch_bytes)?;
        }
    }

    fn count_loaded(&mut self, bytes: usize) -> Result<()> {
        self.loaded_bytes += bytes;
        check_read_size(self.loaded_bytes)?;

        self.charges.push(self.call.memory.charge(bytes)?);
        Ok(())
    }

    /// Returns the result of `operation`. Its [read key](Operation::read_key) must be loaded.
    pub(super) async fn apply(&mut self, operation: &Operation) -> Result<Option<OperationResult>> {
        match operation {
            Operation::Get { key } => Ok(self.get(&key.0).cloned().map(OperationResult::Item)),
            Operation::Put { key, value, ttl } => {
                let ttl = ttl.map(Ttl::duration).transpose()?;

                self.put(key, value.clone(), ttl).await?;
                Ok(None)
            }
            Operation::Delete { key } => {
                self.delete(key.0.clone()).await?;
                Ok(None)
            }
            Operation::Add { key, delta } => {
                let stored = self.get(&key.0).map(|item| item.value.0.as_slice());
                let sum = add(&key.0, stored, *delta)?;

                let value = Data(sum.to_string().into_bytes());
                self.put(key, value, None).await?;
                Ok(self.get(&key.0).cloned().map(OperationResult::Item))
            }
            Operation::GetRange(range) => {
                let keys = self.keys_in(range).await?;
                self.load(keys.iter().map(Vec::as_slice).collect()).await?;

                // A range deletion since the scan also removes the versions of this snapshot.
                let items = keys.iter().filter_map(|key| self.get(key).cloned());
                Ok(Some(OperationResult::Items {
                    items: items.collect(),
                }))
            }
            Operation::DeleteRange(range) => {
                let keys = self.keys_in(range).await?;
                let deleted = keys.len();

                for key in keys {
                    self.delete(key).await?;
                }
                Ok(Some(OperationResult::Deleted { deleted }))
            }
        }
    }

    async fn put(&mut self, key: &Data, value: Data, ttl: Option<Duration>) -> Result<()> {
        self.transaction.put(&key.0, value.0.clone()).await?;
        self.written.insert(key.0.clone(), ttl);

        let item = Item {
            key: key.clone(),
            value,
            version: UNCOMMITTED,
        };
        self.items.insert(key.0.clone(), Some(item));
        Ok(())
    }

    async fn delete(&mut self, key: Vec<u8>) -> Result<()> {
        self.transaction.delete(&key).await?;
        self.written.insert(key.clone(), None);

        self.items.insert(key, None);
        Ok(())
    }

    /// Returns the keys that `range` selects, in its order.
    async fn keys_in(&mut self, range: &Range) -> Result<Vec<Vec<u8>>> {
        let mut bounds = range.bounds()?;
        let allowed_keys = TXN_RANGE_KEYS_MAX - self.range_keys;
        let limit = range.limit.unwrap_or(usize::MAX);

        // The extra key shows that there are too many.
        let mut scan = Scan::from(span_of(&bounds)).keys_only();
        scan = scan.limit(limit.min(allowed_keys + 1));
        if range.reverse {
            scan = scan.reverse();
        }

        let keys = self.transaction.scan(scan).map_ok(|(key, _)| key);
        let keys: Vec<Vec<u8>> = keys.try_collect().await?;
        if keys.len() > allowed_keys {
            return Err(Code::RangeTooLarge.because(format!(
                "the ranges of a transaction may have {TXN_RANGE_KEYS_MAX} keys together: set a \
                 limit, and repeat the transaction"
            )));
        }

        self.range_keys += keys.len();
        self.count_loaded(keys.iter().map(Vec::len).sum())?;

        // Beyond a reached limit the result depends on no key. So the consumer of a queue does not
        // conflict with the producers.
        if let Some(last_key) = keys.last().filter(|_| keys.len() == limit) {
            match range.reverse {
                true => bounds.start.clone_from(last_key),
                false => bounds.end = successor(last_key),
            }
        }

        self.read_set.add_range(span_of(&bounds), keys.clone());
        Ok(keys)
    }
}

/// Adds `delta` to the decimal value of `key`. An absent key counts as 0.
fn add(key: &[u8], stored: Option<&[u8]>, delta: i64) -> Result<i64> {
    let key = key.escape_ascii();

    let text = str::from_utf8(stored.unwrap_or(b"0")).unwrap_or_default();
    let Ok(number) = text.parse::<i64>() else {
        let reason = format!("the value of \"{key}\" is not a decimal 64-bit integer");
        return Err(Code::NotANumber.because(reason));
    };

    number.checked_add(delta).ok_or_else(|| {
        let reason = format!("\"{key}\" has {number}, and {delta} more would exceed 64 bits");
        Code::Overflow.because(reason)
    })
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(None, -3 => Ok(-3); "absent key")]
    #[test_case(Some("-5"), 7 => Ok(2); "negative value")]
    #[test_case(Some("9223372036854775806"), 1 => Ok(i64::MAX); "largest sum")]
    #[test_case(Some("9223372036854775807"), 1 => Err(Code::Overflow); "above the largest")]
    #[test_case(Some("-1"), i64::MIN => Err(Code::Overflow); "below the smallest")]
    #[test_case(Some("9223372036854775808"), -1 => Err(Code::NotANumber); "value of 65 bits")]
    #[test_case(Some(""), 1 => Err(Code::NotANumber); "empty value")]
    #[test_case(Some("1.5"), 1 => Err(Code::NotANumber); "fraction")]
    #[test_case(Some("1\n"), 1 => Err(Code::NotANumber); "line break")]
    fn sum(stored: Option<&str>, delta: i64) -> Result<i64, Code> {
        add(b"key", stored.map(str::as_bytes), delta).map_err(|error| error.code)
    }
}

//! Finds split keys by scanning a region and counting its entries.
//!
//! All versions of a key must stay in one region, so a split key never has a timestamp.

use codec::bytes::encoded_prefix_len;
use engine_traits::{Cf, EngineIterator as _, IterOptions, Iterable};
use kvproto::metapb::Region;
use txn_types::KeyRange;
use txn_types::split_keys::KEY_BYTES_MAX;

use super::Limits;

/// Length of the timestamp suffix of a key.
const TIMESTAMP_BYTES: usize = 8;
/// Minimum number of samples kept to find the middle of a large region.
const PARTS: usize = 512;

/// A size in bytes and in entries.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Amount {
    pub(super) bytes: u64,
    pub(super) keys: u64,
}

impl Amount {
    /// Returns whether the bytes or the entries reach those of `other`.
    pub(super) fn reaches(self, other: Amount) -> bool {
        self.bytes >= other.bytes || self.keys >= other.keys
    }

    fn plus(self, other: Amount) -> Amount {
        Amount {
            bytes: self.bytes.saturating_add(other.bytes),
            keys: self.keys.saturating_add(other.keys),
        }
    }
}

/// Returns the keys that split the region into parts of the size `limits.split`, or none if the
/// region needs no split. `stop` aborts the scan.
pub(super) fn by_limits(
    engine: &impl Iterable,
    region: &Region,
    limits: &Limits,
    stop: &impl Fn() -> bool,
) -> engine_traits::Result<Vec<Vec<u8>>> {
    let mut split_keys = Vec::new();
    let mut since = Amount::default();
    scan(engine, region, stop, |key, amount| {
        if let Some(key) = key.filter(|_| since.reaches(limits.split)) {
            if split_keys.len() == limits.at_once {
                return false;
            }
            split_keys.push(key.to_vec());
            since = Amount::default();
        }
        since = since.plus(amount);
        true
    })?;
    // The remainder joins the previous part if together they stay below the split threshold.
    if split_keys.len() < limits.at_once && !since.plus(limits.split).reaches(limits.max) {
        split_keys.pop();
    }
    Ok(split_keys)
}

/// Returns the key that splits a region in half.
pub(super) fn middle(
    engine: &impl Iterable,
    region: &Region,
    stop: &impl Fn() -> bool,
) -> engine_traits::Result<Option<Vec<u8>>> {
    let (mut step, mut since) = (0, 0);
    let mut split_keys = Vec::new();
    scan(engine, region, stop, |key, Amount { bytes, .. }| {
        if let Some(key) = key.filter(|_| since > step) {
            split_keys.push(key.to_vec());
            since = 0;
        }
        since += bytes;
        if split_keys.len() == 2 * PARTS {
            // Keep every second sample from here on.
            let mut number = 0;
            split_keys.retain(|_| {
                number += 1;
                number % 2 == 0
            });
            step = (2 * step).max(bytes);
        }
        true
    })?;
    let middle = split_keys.len() / 2;
    Ok((!split_keys.is_empty()).then(|| split_keys.swap_remove(middle)))
}

/// Calls `visit` for each entry of a region in key order, until it returns `false`. The arguments
/// are the key, if the entry is the first of that key, and the entry's size. The region's first key
/// is not passed, because a split there would create an empty region.
fn scan(
    engine: &impl Iterable,
    region: &Region,
    stop: &impl Fn() -> bool,
    mut visit: impl FnMut(Option<&[u8]>, Amount) -> bool,
) -> engine_traits::Result<()> {
    let lower = keys::data_key(region.get_start_key());
    let upper = keys::data_end_key(region.get_end_key());
    let within = || IterOptions {
        fill_cache: false,
        ..IterOptions::between(lower.clone(), upper.clone())
    };
    let mut data = engine.iter(Cf::Default, within())?;
    let mut versions = engine.iter(Cf::Write, within())?;
    data.seek_to_first()?;
    versions.seek_to_first()?;
    let mut last: Option<Vec<u8>> = None;
    while (data.valid() || versions.valid()) && !stop() {
        let from_data = data.valid() && (!versions.valid() || data.key() <= versions.key());
        let next = match from_data {
            true => &mut data,
            false => &mut versions,
        };
        let bytes = (next.key().len() + next.value().len()) as u64;
        // The iterator bounds admit only data keys.
        let key = without_timestamp(keys::origin_key(next.key()).unwrap_or_default());
        let begins = last.as_deref().is_some_and(|last| last != key);
        if begins || last.is_none() {
            let last = last.get_or_insert_default();
            last.clear();
            last.extend_from_slice(key);
        }
        // As in TiKV, only MVCC versions count as keys. Raw data is split by its size.
        let keys = u64::from(!from_data);
        // An ingested file may have longer keys than a client can write.
        let is_candidate = begins && key.len() <= KEY_BYTES_MAX;
        if !visit(is_candidate.then_some(key), Amount { bytes, keys }) {
            return Ok(());
        }
        next.next()?;
    }
    Ok(())
}

/// Strips the timestamp from a memcomparable key. An unversioned raw key is either not
/// memcomparable and returned unchanged, or truncated to a prefix. The split falls between two keys
/// in both cases.
fn without_timestamp(key: &[u8]) -> &[u8] {
    match encoded_prefix_len(key) {
        Ok(length) if length + TIMESTAMP_BYTES == key.len() => &key[..length],
        _ => key,
    }
}

/// Rounds a split key down to the encoded key that it begins with, if the store has a lock or a
/// write record of that key. The split would separate them from each other, or from a long value.
///
/// The form alone must not decide: raw keys may share such a prefix, and outgrow any region.
pub(crate) fn round_to_boundary<'k>(
    engine: &impl Iterable,
    key: &'k [u8],
) -> engine_traits::Result<&'k [u8]> {
    let encoded_key = match encoded_prefix_len(key) {
        Ok(length) if length < key.len() => &key[..length],
        _ => return Ok(key),
    };
    let entries = KeyRange::with_prefix(&keys::data_key(encoded_key));

    for cf in [Cf::Lock, Cf::Write] {
        let options = IterOptions::between(entries.start.clone(), entries.end.clone());
        if engine.iter(cf, options)?.seek_to_first()? {
            return Ok(encoded_key);
        }
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use engine_traits::{KvEngine as _, WriteBatch as _, WriteOptions};
    use txn_types::Key;

    use super::*;

    fn limits(split: u64, max: u64) -> Limits {
        let keys = |keys| Amount {
            bytes: keys << 30,
            keys,
        };
        Limits {
            split: keys(split),
            max: keys(max),
            at_once: 3,
        }
    }

    /// Returns an engine with the keys `numbers`, each with `versions` versions.
    fn filled(numbers: std::ops::Range<u64>, versions: u64) -> MemEngine {
        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        for number in numbers {
            for version in 1..=versions {
                let key = key(number).append_ts(version.into());
                batch.put(Cf::Write, &keys::data_key(key.as_encoded()), b"value");
            }
        }
        engine.write(batch, &WriteOptions::SYNCED).unwrap();
        engine
    }

    fn key(number: u64) -> Key {
        Key::from_raw(format!("{number:03}").as_bytes())
    }

    fn split_keys(engine: &MemEngine, limits: &Limits) -> Vec<Key> {
        let split_keys = by_limits(engine, &Region::default(), limits, &|| false).unwrap();
        split_keys.into_iter().map(Key::from_encoded).collect()
    }

    #[test]
    fn split_parts_have_the_configured_size() {
        assert_eq!(split_keys(&filled(0..10, 1), &limits(7, 11)), []);
        assert_eq!(split_keys(&filled(0..11, 1), &limits(7, 11)), [key(7)]);
        assert_eq!(
            split_keys(&filled(0..21, 1), &limits(7, 11)),
            [key(7), key(14)]
        );
        // Further splits are left to the next check.
        let all = [key(7), key(14), key(21)];
        assert_eq!(split_keys(&filled(0..99, 1), &limits(7, 11)), all);
    }

    #[test]
    fn versions_of_a_key_stay_together() {
        assert_eq!(split_keys(&filled(0..4, 5), &limits(7, 11)), [key(2)]);
        assert_eq!(split_keys(&filled(0..1, 100), &limits(7, 11)), []);
    }

    #[test]
    fn middle_key_splits_region_in_half() {
        let middle = |engine: &MemEngine, region: &Region| {
            let found = middle(engine, region, &|| false).unwrap();
            found.map(Key::from_encoded)
        };
        let all = Region::default();
        assert_eq!(middle(&filled(0..100, 1), &all), Some(key(50)));
        assert_eq!(middle(&filled(0..2, 1), &all), Some(key(1)));
        assert_eq!(middle(&filled(0..1, 100), &all), None);
        assert_eq!(middle(&filled(0..0, 1), &all), None);
        let mut upper = Region::default();
        upper.set_start_key(key(60).into_encoded());
        assert_eq!(middle(&filled(0..100, 1), &upper), Some(key(80)));
    }

    #[test]
    fn raw_data_is_split_by_size_only_and_at_unchanged_keys() {
        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        for number in 0..12 {
            let key = format!("plain{number:02}");
            batch.put(Cf::Default, &keys::data_key(key.as_bytes()), b"value");
        }
        engine.write(batch, &WriteOptions::SYNCED).unwrap();
        let found = by_limits(&engine, &Region::default(), &limits(7, 11), &|| false);
        assert!(found.unwrap().is_empty());

        let mut by_size = limits(7, 11);
        let pair_bytes = "zplain00value".len() as u64;
        (by_size.split.bytes, by_size.max.bytes) = (7 * pair_bytes, 11 * pair_bytes);
        let found = by_limits(&engine, &Region::default(), &by_size, &|| false);
        assert_eq!(found.unwrap(), [b"plain07".to_vec()]);
    }
}

//! Hashes the data of a range that GC has not removed on any store, to compare replicas.
//!
//! Each store collects garbage at its own pace. The hash therefore covers what GC would keep at a
//! [`Horizon`] that no store has reached: locks, the versions that are visible at it or newer, and
//! raw values that outlive it.

use api_version::{KeyMode, KvFormat};
use concurrency_manager::SafePoints;
use engine_traits::{Cf, EngineIterator as _, IterOptions, Iterable, Peekable, Result};
use txn_types::{Key, TimeStamp, WriteRef, WriteType};

use crate::{Decision, RawDecision, VersionAction};

/// Values that expire within this many seconds are left out, because clocks differ.
const EXPIRY_MARGIN_SECS: u64 = 600;

/// The timestamp as of which replicas are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon(pub TimeStamp);

impl Horizon {
    /// Encodes the horizon for other stores.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        self.0.into_inner().to_be_bytes().to_vec()
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes).
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Horizon> {
        Some(Horizon(u64::from_be_bytes(bytes.try_into().ok()?).into()))
    }

    /// Returns whether a store with these safe points and this Unix time may have removed data that
    /// the hash covers.
    #[must_use]
    pub fn is_passed(self, points: &SafePoints, now_secs: u64) -> bool {
        let mut all = points.own().map(|(_, ts)| ts).chain([points.common()]);
        all.any(|point| point > self.0) || now_secs > self.expiry_secs()
    }

    fn expiry_secs(self) -> u64 {
        self.0.physical() / 1000 + EXPIRY_MARGIN_SECS
    }
}

/// Hashes the live data of format `F` between two encoded keys. An empty `end` is unbounded.
///
/// # Errors
///
/// Fails if the data cannot be read.
pub fn hash_live_data<F: KvFormat>(
    view: &(impl Iterable + Peekable),
    (start, end): (&[u8], &[u8]),
    horizon: Horizon,
) -> Result<u32> {
    let has_transactions = !F::IS_TTL_ENABLED || F::HAS_VERSIONS;
    let mut hasher = crc32fast::Hasher::new();
    let mut add = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_be_bytes());
        hasher.update(bytes);
    };
    for cf in Cf::DATA {
        add(cf.name().as_bytes());
        let mut within = IterOptions::between(keys::data_key(start), keys::data_end_key(end));
        within.fill_cache = false;
        let mut entries = view.iter(cf, within)?;
        let mut versions = Versions::new(horizon);
        let mut more = entries.seek_to_first()?;
        while more {
            let (key, value) = (entries.key(), entries.value());
            let coverage = match cf {
                Cf::Write if has_transactions => versions.of_write(key, value),
                Cf::Default => versions.of_default::<F>(key, value),
                _ => Coverage::Live,
            };
            if coverage != Coverage::Skipped {
                add(key);
                add(value);
            }
            if let Coverage::LiveWithValue(key) = coverage {
                add(&view.get(Cf::Default, &key)?.unwrap_or_default());
            }
            more = entries.next()?;
        }
    }
    Ok(hasher.finalize())
}

#[derive(PartialEq)]
enum Coverage {
    Skipped,
    Live,
    /// A write record whose value is in the default CF, under this key.
    LiveWithValue(Vec<u8>),
}

/// The GC decisions for the versions of the current user key.
struct Versions {
    horizon: Horizon,
    user_key: Vec<u8>,
    writes: Decision,
    raw: RawDecision,
}

impl Versions {
    fn new(horizon: Horizon) -> Self {
        Versions {
            horizon,
            user_key: Vec::new(),
            writes: Decision::new(horizon.0),
            raw: RawDecision::new(horizon.0, horizon.expiry_secs()),
        }
    }

    /// Moves on to a versioned key, and returns its timestamp.
    fn enter(&mut self, key: &[u8]) -> Option<TimeStamp> {
        let (user_key, ts) = Key::split_on_ts_for(key).ok()?;
        if self.user_key != user_key {
            *self = Versions::new(self.horizon);
            self.user_key.extend_from_slice(user_key);
        }
        Some(ts)
    }

    fn of_write(&mut self, key: &[u8], value: &[u8]) -> Coverage {
        let (Some(commit_ts), Ok(write)) = (self.enter(key), WriteRef::parse(value)) else {
            return Coverage::Live;
        };
        if self.writes.next(commit_ts, &write) != VersionAction::Keep {
            Coverage::Skipped
        } else if write.write_type == WriteType::Put && write.short_value.is_none() {
            let key = Key::from_encoded(self.user_key.clone()).append_ts(write.start_ts);
            Coverage::LiveWithValue(key.into_encoded())
        } else {
            Coverage::Live
        }
    }

    fn of_default<F: KvFormat>(&mut self, key: &[u8], stored: &[u8]) -> Coverage {
        let encoded = keys::origin_key(key).unwrap_or(key);
        let is_raw = match (F::HAS_VERSIONS, F::IS_TTL_ENABLED) {
            (true, _) => F::key_mode(encoded) == KeyMode::Raw,
            (false, true) => true,
            (false, false) => !is_versioned(encoded),
        };
        // The value of a transaction is hashed with its write record.
        if !is_raw {
            return Coverage::Skipped;
        }
        let Ok(value) = F::decode_raw_value(stored) else {
            return Coverage::Live;
        };
        let ts = F::HAS_VERSIONS.then(|| self.enter(key)).flatten();
        let is_kept = ts.is_none_or(|ts| self.raw.next(ts, &value) == VersionAction::Keep);
        match is_kept && value.is_visible(self.horizon.expiry_secs()) {
            true => Coverage::Live,
            false => Coverage::Skipped,
        }
    }
}

/// Returns whether `key` is an encoded key followed by a timestamp.
fn is_versioned(key: &[u8]) -> bool {
    let user_key = Key::split_on_ts_for(key).map(|(it, _)| Key::from_encoded(it.to_vec()));
    user_key.is_ok_and(|it| it.to_raw().is_ok())
}

#[cfg(test)]
mod tests {
    use api_version::{ApiV1, ApiV1Ttl, ApiV2, RawValue};
    use engine_mem::MemEngine;
    use engine_traits::{KvEngine as _, WriteBatch as _, WriteOptions};
    use txn_types::Write;

    use super::*;

    type Entry = (Cf, Vec<u8>, Vec<u8>);

    fn hash<F: KvFormat>(entries: &[&Entry]) -> u32 {
        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        for (cf, key, value) in entries {
            batch.put(*cf, &keys::data_key(key), value);
        }
        engine.write(batch, &WriteOptions::SYNCED).unwrap();
        hash_live_data::<F>(&engine.snapshot(), (b"", b""), Horizon(50.into())).unwrap()
    }

    fn at(key: &[u8], ts: u64) -> Vec<u8> {
        Key::from_raw(key).append_ts(ts.into()).into_encoded()
    }

    /// Asserts that the hash depends on each entry of `live`, and on none of `garbage`.
    fn assert_covers<F: KvFormat>(live: &[Entry], garbage: &[Entry]) {
        let all = hash::<F>(&live.iter().chain(garbage).collect::<Vec<_>>());
        assert_eq!(hash::<F>(&live.iter().collect::<Vec<_>>()), all);
        for lost in live {
            let rest: Vec<_> = live.iter().filter(|it| *it != lost).collect();
            assert_ne!(hash::<F>(&rest), all, "{lost:?}");
        }
    }

    #[test]
    fn hash_covers_the_versions_that_gc_keeps() {
        let write = |key: &[u8], ts: u64, kind| {
            let record = Write::new(kind, (ts - 1).into(), None);
            (Cf::Write, at(key, ts), record.to_bytes())
        };
        let value = |key: &[u8], ts| (Cf::Default, at(key, ts), b"long".to_vec());
        let live = [
            write(b"a", 60, WriteType::Delete),
            write(b"a", 40, WriteType::Put),
            value(b"a", 39),
            (Cf::Lock, b"a".to_vec(), b"lock".to_vec()),
            (Cf::Default, b"a raw key".to_vec(), b"v".to_vec()),
        ];
        let garbage = [
            write(b"a", 30, WriteType::Put),
            value(b"a", 29),
            write(b"b", 45, WriteType::Rollback),
            write(b"b", 40, WriteType::Delete),
            write(b"b", 30, WriteType::Put),
        ];
        assert_covers::<ApiV1>(&live, &garbage);
    }

    fn raw<F: KvFormat>(key: Vec<u8>, expire_ts: Option<u64>) -> Entry {
        let value = RawValue {
            expire_ts,
            ..RawValue::new(&b"v"[..])
        };
        (Cf::Default, key, F::encode_raw_value(value))
    }

    #[test]
    fn hash_covers_the_raw_values_that_outlive_the_horizon() {
        let (soon, late) = (Some(EXPIRY_MARGIN_SECS), Some(EXPIRY_MARGIN_SECS + 1));
        let live = [
            raw::<ApiV1Ttl>(b"a".to_vec(), None),
            raw::<ApiV1Ttl>(b"b".to_vec(), late),
        ];
        assert_covers::<ApiV1Ttl>(&live, &[raw::<ApiV1Ttl>(b"c".to_vec(), soon)]);
        let version = |key: &[u8], ts, expiry| raw::<ApiV2>(at(key, ts), expiry);
        let live = [
            version(b"r\0\0\0a", 60, None),
            version(b"r\0\0\0a", 40, late),
        ];
        let garbage = [
            version(b"r\0\0\0a", 30, None),
            version(b"r\0\0\0b", 40, soon),
            version(b"r\0\0\0b", 30, None),
        ];
        assert_covers::<ApiV2>(&live, &garbage);
    }

    #[test]
    fn horizon_is_passed_by_any_later_safe_point_or_clock() {
        let horizon = Horizon::from_bytes(&Horizon(50.into()).to_bytes()).unwrap();
        let points = |own: u64| SafePoints::new(10.into(), [(7, own.into())]);
        assert!(!horizon.is_passed(&points(50), EXPIRY_MARGIN_SECS));
        assert!(horizon.is_passed(&points(51), 0));
        assert!(horizon.is_passed(&points(50), EXPIRY_MARGIN_SECS + 1));
    }
}

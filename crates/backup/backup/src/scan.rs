//! Selects the entries of a backup from the snapshot of a region. A backup has one version per key.

use std::borrow::Cow;

use api_version::{ApiV2, ApiVersion, KvFormat as _, RawValue};
use cluster_control::{Contents, DigestRequest};
use engine_traits::{Cf, EngineIterator, IterOptions};
use kv::Snapshot;
use mvcc::{
    IsolationLevel, POINTER_DISTANCE_MIN, ReplicaRead, TxnEntries, check_lock_conflict, is_raw_key,
};
use txn_types::reserved::is_encoded_reserved;
use txn_types::{
    Key, KeyRange, LastChange, Lock, LockValue, TimeStamp, TsSet, WriteRef, WriteType,
};

use crate::error::{Error, Result};

/// After this many steps over the old versions of a key, a seek is cheaper.
const STEPS_MAX: usize = 8;

/// The prefix of raw keys in the default keyspace.
pub(crate) const DEFAULT_RAW_PREFIX: &[u8] = b"r\0\0\0";

/// Receives the entries of one part of a backup.
pub(crate) trait Entries {
    /// Adds an entry as it is stored, without the data prefix.
    fn add(&mut self, cf: Cf, key: &[u8], value: &[u8]) -> Result<()>;

    /// Counts a user key and its value towards the checksum of the file of `cf`.
    fn count(&mut self, cf: Cf, key: &[u8], value: &[u8]);

    /// Returns the digests of the raw pairs so far.
    fn contents(&mut self) -> &mut Contents;

    /// Returns whether the part should end before the next key.
    fn is_full(&self) -> bool;
}

/// Receives each copied user key with its value, or with `None` for a deletion.
pub(crate) type OnCopy<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> Result<()> + 'a;

/// What a request reads.
pub(crate) enum Scan {
    Txn(TxnScan),
    Raw(RawScan),
}

/// Reads the versions that were committed after `start_ts`, up to and including `end_ts`.
pub(crate) struct TxnScan {
    pub(crate) start_ts: TimeStamp,
    pub(crate) end_ts: TimeStamp,
    /// The transactions whose locks do not block the scan.
    pub(crate) resolved: TsSet,
    pub(crate) raw_keys: RawKeys,
}

/// What a transactional scan does at a raw key of API V1 among the locks or the write records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RawKeys {
    Skipped,
    /// The backup is meant to have all raw keys, and would silently lack this one.
    Rejected,
}

pub(crate) struct RawScan {
    pub(crate) cf: Cf,
    pub(crate) from: ApiVersion,
    pub(crate) to: ApiVersion,
    pub(crate) now_secs: u64,
    pub(crate) digests: Option<DigestRequest>,
}

/// Returns a bound of a range in the form in which `None` is unbounded.
pub(crate) fn bound(encoded: &[u8]) -> Option<Key> {
    (!encoded.is_empty()).then(|| Key::from_encoded_slice(encoded))
}

fn iter_of<S: Snapshot>(snapshot: &S, cf: Cf, range: &KeyRange) -> Result<S::Iter> {
    let options = IterOptions {
        upper: Some(range.end.clone()).filter(|end| !end.is_empty()),
        fill_cache: false,
        ..IterOptions::default()
    };
    let mut entries = snapshot.iter(cf, options)?;
    entries.seek(&range.start)?;
    Ok(entries)
}

/// Moves past the remaining versions of `key`.
fn skip_versions(entries: &mut impl EngineIterator, key: &[u8]) -> Result<()> {
    let mut steps = 0;
    while Key::is_user_key_eq(entries.key(), key) {
        steps += 1;
        match steps == STEPS_MAX {
            true => entries.seek(
                Key::from_encoded_slice(key)
                    .append_ts(TimeStamp::zero())
                    .as_encoded(),
            )?,
            false => entries.next()?,
        };
    }
    Ok(())
}

impl Scan {
    /// Returns whether region boundaries are encoded user keys, not the user keys themselves.
    pub(crate) fn encodes_keys(&self) -> bool {
        match self {
            Scan::Txn(_) => true,
            Scan::Raw(raw) => raw.from == ApiVersion::V2,
        }
    }
}

impl TxnScan {
    /// Returns the timestamp that the GC safe point must not pass.
    pub(crate) fn oldest_ts(&self) -> TimeStamp {
        if self.start_ts.is_zero() {
            self.end_ts
        } else {
            self.start_ts
        }
    }

    pub(crate) fn check_lock(&self, key: &Key, lock: &Lock) -> Result<()> {
        if is_encoded_reserved(key.as_encoded()) {
            return Ok(());
        }

        let (level, reader) = (IsolationLevel::Si, ReplicaRead::Yes);
        Ok(check_lock_conflict(
            lock,
            key,
            self.end_ts,
            level,
            &self.resolved,
            reader,
        )?)
    }

    /// Moves past raw keys. Returns whether `entries` is on a lock or a write record then.
    fn skip_raw_keys(&self, cf: Cf, entries: &mut impl EngineIterator) -> Result<bool> {
        while entries.valid() && is_raw_key(cf, entries.key()) {
            if self.raw_keys == RawKeys::Rejected {
                return Err(Error::Failed(format!(
                    "the column family {cf} has raw keys, which no backup can hold; move them to \
                     the default column family, or leave them out with one backup of only \
                     transactional keys and one of only raw keys"
                )));
            }
            entries.next()?;
        }
        Ok(entries.valid())
    }

    /// Fails if a transaction may still commit in the range, at or below `end_ts`.
    pub(crate) fn check_locks(&self, snapshot: &impl Snapshot, range: &KeyRange) -> Result<()> {
        let mut locks = iter_of(snapshot, Cf::Lock, range)?;
        while self.skip_raw_keys(Cf::Lock, &mut locks)? {
            if let LockValue::Exclusive(lock) = LockValue::parse(locks.value())? {
                self.check_lock(&Key::from_encoded_slice(locks.key()), &lock)?;
            }
            locks.next()?;
        }
        Ok(())
    }

    /// Copies the start of `range` until `part` is full. Returns the key at which the rest starts.
    pub(crate) fn fill(
        &self,
        snapshot: &impl Snapshot,
        range: &KeyRange,
        part: &mut impl Entries,
        on_copy: &mut OnCopy<'_>,
    ) -> Result<Option<Vec<u8>>> {
        let mut records = iter_of(snapshot, Cf::Write, range)?;
        let (mut values, mut key) = (iter_of(snapshot, Cf::Default, range)?, Vec::new());
        while self.skip_raw_keys(Cf::Write, &mut records)? {
            Key::truncate_ts_for(records.key())?.clone_into(&mut key);
            if part.is_full() {
                return Ok(Some(key));
            }

            if !is_encoded_reserved(&key) && self.find_change(&mut records, &key)? {
                let record = WriteRef::parse(records.value())?;
                self.copy(records.key(), record, &mut values, part, on_copy)?;
            }
            skip_versions(&mut records, &key)?;
        }
        Ok(None)
    }

    /// Moves to the Put or Delete that a client reads at `end_ts`. Returns `false` if there is none
    /// above `start_ts`.
    ///
    /// It follows last-change pointers as that read does. A version that was ingested below a
    /// rollback record is hidden from both.
    fn find_change(&self, records: &mut impl EngineIterator, key: &[u8]) -> Result<bool> {
        while Key::is_user_key_eq(records.key(), key) {
            let commit_ts = Key::decode_ts_from(records.key())?;
            if commit_ts <= self.start_ts {
                break;
            }
            if commit_ts > self.end_ts {
                records.next()?;
                continue;
            }

            let record = WriteRef::parse(records.value())?;
            if !record.is_valid_at(self.end_ts) {
                break;
            }
            if record.write_type.is_data() {
                return Ok(true);
            }

            match record.last_change {
                LastChange::NotExist => break,
                LastChange::Exist { ts, versions }
                    if versions >= POINTER_DISTANCE_MIN && ts < commit_ts =>
                {
                    let target = Key::from_encoded_slice(key).append_ts(ts);
                    if !records.seek(target.as_encoded())? || records.key() != target.as_encoded() {
                        break;
                    }
                }
                _ => {
                    records.next()?;
                }
            }
        }
        Ok(false)
    }

    /// Copies a Put with its value, or the Delete of an incremental backup.
    fn copy(
        &self,
        version: &[u8],
        record: WriteRef<'_>,
        values: &mut impl EngineIterator,
        part: &mut impl Entries,
        on_copy: &mut OnCopy<'_>,
    ) -> Result<()> {
        if record.write_type == WriteType::Delete && self.start_ts.is_zero() {
            return Ok(());
        }
        let key = Key::truncate_ts_for(version)?;
        let user_key = Key::raw_from_encoded(key)?;
        // The fence names a newer version, which the backup lacks. It would hide the restored one.
        let record = WriteRef {
            gc_fence: None,
            ..record
        };
        part.add(Cf::Write, version, &record.to_bytes())?;
        if record.write_type == WriteType::Delete || record.short_value.is_some() {
            part.count(Cf::Write, &user_key, record.short_value.unwrap_or_default());

            let is_put = record.write_type == WriteType::Put;
            return on_copy(&user_key, record.short_value.filter(|_| is_put));
        }
        let wanted = Key::from_encoded_slice(key).append_ts(record.start_ts);
        let wanted = wanted.as_encoded();
        if values.key() != wanted && (!values.seek(wanted)? || values.key() != wanted) {
            let start_ts = record.start_ts;
            return Err(Error::Failed(format!(
                "a value of the transaction {start_ts} is missing"
            )));
        }
        part.add(Cf::Default, wanted, values.value())?;
        part.count(Cf::Default, &user_key, values.value());
        on_copy(&user_key, Some(values.value()))?;

        values.next()?;
        Ok(())
    }
}

impl RawScan {
    pub(crate) fn converts(&self) -> bool {
        self.from != self.to
    }

    fn skips_txn_values(&self) -> bool {
        let is_requested = matches!(&self.digests, Some(request) if request.skips_txn_values);
        is_requested && self.from == ApiVersion::V1
    }

    /// Copies the start of `range` until `part` is full. Returns the key at which the rest starts.
    pub(crate) fn fill(
        &self,
        snapshot: &impl Snapshot,
        range: &KeyRange,
        part: &mut impl Entries,
    ) -> Result<Option<Vec<u8>>> {
        let has_versions = self.from == ApiVersion::V2;

        let mut entries = iter_of(snapshot, self.cf, range)?;
        let mut txn_entries = TxnEntries::of(snapshot);

        let mut key = Vec::new();
        while entries.valid() {
            if self.skips_txn_values()
                && txn_entries.has_entry(self.cf, entries.key(), entries.value())?
            {
                entries.next()?;
                continue;
            }

            match has_versions {
                true => Key::truncate_ts_for(entries.key())?.clone_into(&mut key),
                false => entries.key().clone_into(&mut key),
            }
            if part.is_full() {
                return Ok(Some(key));
            }

            let value = self.from.decode_raw_value(entries.value());
            let value = value.map_err(Error::failed)?;
            if value.is_visible(self.now_secs) {
                self.copy(entries.key(), entries.value(), value, part)?;
            }

            entries.next()?;
            if has_versions {
                skip_versions(&mut entries, &key)?;
            }
        }
        Ok(None)
    }

    /// Copies an entry, whose decoded value is `value`.
    fn copy(
        &self,
        stored_key: &[u8],
        stored_value: &[u8],
        value: RawValue<&[u8]>,
        part: &mut impl Entries,
    ) -> Result<()> {
        if self.converts() {
            let user_key = [DEFAULT_RAW_PREFIX, stored_key].concat();
            let new_key = ApiV2::encode_raw_key(&user_key, Some(TimeStamp::new(1)));

            part.add(
                self.cf,
                new_key.as_encoded(),
                &ApiV2::encode_raw_value(value),
            )?;
            part.count(self.cf, &user_key, value.user_value);
            return Ok(());
        }

        let (user_key, ts) = match self.from {
            ApiVersion::V2 => {
                let (encoded, ts) = Key::split_on_ts_for(stored_key)?;
                (Cow::Owned(Key::raw_from_encoded(encoded)?), Some(ts))
            }
            _ => (Cow::Borrowed(stored_key), None),
        };
        part.add(self.cf, stored_key, stored_value)?;
        part.count(self.cf, &user_key, value.user_value);

        let Some(request) = &self.digests else {
            return Ok(());
        };
        if self.skips_txn_values() && encoded_key_in(stored_key).is_some() {
            part.contents()
                .lookalikes
                .add_pair(stored_key, stored_value, 0);
        } else if ts.is_none_or(|ts| request.counts(ts.into_inner())) {
            request.add_to(
                part.contents(),
                &user_key,
                value.user_value,
                value.expire_ts,
            );
        }
        Ok(())
    }
}

/// Returns the encoded user key of a stored key that has the form of a version.
fn encoded_key_in(stored_key: &[u8]) -> Option<&[u8]> {
    let key = Key::truncate_ts_for(stored_key).ok()?;
    Key::raw_from_encoded(key).is_ok().then_some(key)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine_mem::MemEngine;
    use engine_traits::{KvEngine as _, WriteBatch as _, WriteOptions};
    use kv::in_memory_locks::{LockTableLimits, LockTableQuota, RegionLocks, RegionStamp};
    use kv::{RegionBounds, RegionSnapshot};
    use test_case::test_case;
    use txn_types::{LockType, Write};

    use super::*;
    use crate::digest::{Copied, TxnDigest};

    /// The counted pairs as `key:length`, and the stored values. It is full after `limit` pairs.
    #[derive(Default)]
    struct Listed {
        pairs: Vec<String>,
        stored: Vec<Vec<u8>>,
        limit: usize,
        contents: Contents,
    }

    impl Entries for Listed {
        fn add(&mut self, _: Cf, _: &[u8], value: &[u8]) -> Result<()> {
            self.stored.push(value.to_vec());
            Ok(())
        }

        fn count(&mut self, _: Cf, key: &[u8], value: &[u8]) {
            self.pairs
                .push(format!("{}:{}", key.escape_ascii(), value.len()));
        }

        fn contents(&mut self) -> &mut Contents {
            &mut self.contents
        }

        fn is_full(&self) -> bool {
            self.pairs.len() >= self.limit
        }
    }

    fn snapshot(entries: Vec<(Cf, Key, Vec<u8>)>) -> impl Snapshot {
        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        for (cf, key, value) in entries {
            batch.put(cf, &keys::data_key(key.as_encoded()), &value);
        }
        engine.write(batch, &WriteOptions::default()).unwrap();
        let stamp = RegionStamp {
            term: 1,
            version: 1,
        };
        let locks = RegionLocks::new(stamp, LockTableQuota::new(LockTableLimits::default()));
        let bounds = Arc::new(RegionBounds::new(Default::default()));
        RegionSnapshot::new(engine.snapshot(), bounds, None, locks.at(stamp))
    }

    /// Scans everything in parts of two pairs.
    fn scan_all(scan: &Scan, snapshot: &impl Snapshot) -> Listed {
        let (mut all, mut next) = (Listed::default(), Some(Vec::new()));
        while let Some(start) = next {
            all.limit = all.pairs.len() + 2;

            let range = KeyRange::new(&start, b"");
            let filled = match scan {
                Scan::Txn(scan) => scan.fill(snapshot, &range, &mut all, &mut |_, _| Ok(())),
                Scan::Raw(scan) => scan.fill(snapshot, &range, &mut all),
            };
            next = filled.unwrap();
        }
        all
    }

    fn txn_scan(start_ts: u64, end_ts: u64) -> TxnScan {
        let (start_ts, end_ts) = (start_ts.into(), end_ts.into());
        TxnScan {
            start_ts,
            end_ts,
            resolved: TsSet::from_u64s(&[]),
            raw_keys: RawKeys::Skipped,
        }
    }

    #[test]
    fn raw_keys_among_locks_and_records_fail_only_a_backup_of_both_kinds() {
        let record = Write::new(WriteType::Put, 5.into(), Some(b"v".to_vec())).to_bytes();
        let raw_key = Key::from_encoded_slice;
        let snapshot = snapshot(vec![
            (Cf::Lock, raw_key(b"a"), b"raw".to_vec()),
            (Cf::Write, raw_key(b"a"), b"raw".to_vec()),
            (Cf::Write, Key::from_raw(b"k").append_ts(6.into()), record),
            (Cf::Write, raw_key(b"the last raw key"), b"raw".to_vec()),
        ]);
        let range = KeyRange::default();

        let only_txn = txn_scan(0, 10);
        only_txn.check_locks(&snapshot, &range).unwrap();
        assert_eq!(scan_all(&Scan::Txn(only_txn), &snapshot).pairs, ["k:1"]);

        let both_kinds = TxnScan {
            raw_keys: RawKeys::Rejected,
            ..txn_scan(0, 10)
        };
        let mut part = Listed::default();
        let filled = both_kinds.fill(&snapshot, &range, &mut part, &mut |_, _| Ok(()));
        assert!(filled.is_err());
        assert!(both_kinds.check_locks(&snapshot, &range).is_err());
    }

    #[test_case(0, 15, "a:0 b:256 c:255 d:1 e:2 f:1")]
    #[test_case(0, 25, "a:0 b:300 d:1 e:2 f:1")]
    #[test_case(15, 25, "b:300 c:0")]
    #[test_case(0, 35, "a:0 b:300 d:1 f:1")]
    #[test_case(25, 35, "")]
    fn b04_scan_takes_the_newest_change_between_its_timestamps(
        start_ts: u64,
        end_ts: u64,
        expected: &str,
    ) {
        use WriteType::{Delete, Lock, Put, Rollback};
        let history = [
            ("a", 10, Put, 0),
            ("b", 10, Put, 256),
            ("b", 20, Put, 300),
            ("c", 10, Put, 255),
            ("c", 20, Delete, 0),
            ("d", 10, Put, 1),
            ("d", 20, Lock, 0),
            ("d", 22, Rollback, 0),
            ("e", 10, Put, 2),
        ];
        let many_versions = (1..15).map(|ts| ("f", ts, Put, 1));
        let mut entries = Vec::new();
        for (name, ts, kind, length) in history.into_iter().chain(many_versions) {
            let (key, value) = (Key::from_raw(name.as_bytes()), vec![7; length]);
            let short_value = (kind == Put && length < 256).then(|| value.clone());
            let mut record = Write::new(kind, (ts - 1).into(), short_value);
            record.gc_fence = (name == "e").then(|| 30.into());
            entries.push((
                Cf::Write,
                key.clone().append_ts(ts.into()),
                record.to_bytes(),
            ));
            entries.extend(
                (length > 255).then(|| (Cf::Default, key.append_ts(record.start_ts), value)),
            );
        }
        let found = scan_all(&Scan::Txn(txn_scan(start_ts, end_ts)), &snapshot(entries));
        assert_eq!(found.pairs.join(" "), expected);
        let mut records = found.stored.iter().filter_map(|it| Write::parse(it).ok());
        assert!(records.all(|it| it.gc_fence.is_none()));
    }

    #[test]
    fn only_a_lock_that_may_commit_below_the_backup_blocks_it() {
        let lock = Lock::new(LockType::Put, b"k".to_vec(), 10.into(), 1).to_bytes();
        let snapshot = snapshot(vec![(Cf::Lock, Key::from_raw(b"k"), lock)]);
        let check = |ts| txn_scan(0, ts).check_locks(&snapshot, &KeyRange::default());
        assert!(check(9).is_ok());
        assert!(matches!(check(10), Err(Error::Locked(lock)) if lock.key == b"k"));
    }

    #[test_case(ApiVersion::V2, ApiVersion::V2, "a:2 d:1 e:1")]
    #[test_case(ApiVersion::V1ttl, ApiVersion::V1ttl, "a:2 d:1 e:1")]
    #[test_case(
        ApiVersion::V1ttl,
        ApiVersion::V2,
        r"r\x00\x00\x00a:2 r\x00\x00\x00d:1 r\x00\x00\x00e:1"
    )]
    fn raw_scan_takes_the_visible_values(from: ApiVersion, to: ApiVersion, expected: &str) {
        let entry = |key: &[u8], ts: u64, value: &[u8], expire_ts| {
            let value = from.encode_raw_value(RawValue {
                expire_ts,
                ..RawValue::new(value)
            });
            (
                Cf::Default,
                from.encode_raw_key(key, Some(ts.into())),
                value,
            )
        };
        let entries = vec![
            entry(b"a", 1, b"1", None),
            entry(b"a", 2, b"22", None),
            entry(b"b", 1, b"1", None),
            entry(b"b", 2, b"1", Some(100)),
            entry(b"d", 1, b"1", Some(101)),
            entry(b"e", 1, b"1", None),
        ];
        let scan = Scan::Raw(RawScan {
            cf: Cf::Default,
            from,
            to,
            now_secs: 100,
            digests: None,
        });
        assert_eq!(
            scan_all(&scan, &snapshot(entries)).pairs.join(" "),
            expected
        );
    }

    #[test]
    fn raw_scan_skips_only_the_values_of_transactions() {
        let version = |key: &str, ts: u64| Key::from_raw(key.as_bytes()).append_ts(ts.into());
        let record = Write::new(WriteType::Put, 5.into(), None).to_bytes();
        let lock = Lock::new(LockType::Put, b"locked".to_vec(), 5.into(), 1).to_bytes();

        let entries = vec![
            (Cf::Default, version("done", 5), vec![0; 300]),
            (Cf::Write, version("done", 6), record),
            (Cf::Default, version("locked", 5), vec![0; 301]),
            (Cf::Lock, Key::from_raw(b"locked"), lock),
            // A raw key that has the form of a version.
            (Cf::Default, version("like", 5), vec![0; 1]),
            (Cf::Default, Key::from_encoded_slice(b"plain"), vec![0; 2]),
        ];
        let scan = Scan::Raw(RawScan {
            cf: Cf::Default,
            from: ApiVersion::V1,
            to: ApiVersion::V1,
            now_secs: 100,
            digests: Some(DigestRequest {
                skips_txn_values: true,
                ..DigestRequest::default()
            }),
        });

        let found = scan_all(&scan, &snapshot(entries));
        assert_eq!(found.stored, [vec![0; 1], vec![0; 2]]);
        assert_eq!(found.contents.lasting.pairs, 1);
        assert_eq!(found.contents.lookalikes.pairs, 1);
    }

    /// A rollback record at 30 points past a version that was ingested at 20.
    #[test_case(LastChange::Unknown, 0, true)]
    #[test_case(LastChange::Unknown, 25, true)]
    #[test_case(LastChange::NotExist, 0, true)]
    #[test_case(LastChange::NotExist, 25, false)]
    #[test_case(LastChange::Exist { ts: TimeStamp::new(10), versions: 7 }, 0, true)]
    #[test_case(LastChange::Exist { ts: TimeStamp::new(10), versions: 8 }, 0, true)]
    #[test_case(LastChange::Exist { ts: TimeStamp::new(10), versions: 8 }, 25, false)]
    fn files_give_what_a_client_reads_or_the_store_notices(
        last_change: LastChange,
        start_ts: u64,
        leads_to_the_end: bool,
    ) {
        let put = |value: &[u8]| Write::new(WriteType::Put, 1.into(), Some(value.to_vec()));
        let mut rollback = Write::new(WriteType::Rollback, 30.into(), None);
        rollback.last_change = last_change;

        let records = [(10, put(b"old")), (20, put(b"ingested")), (30, rollback)];
        let entry = |(ts, record): (u64, Write)| {
            (
                Cf::Write,
                Key::from_raw(b"k").append_ts(ts.into()),
                record.to_bytes(),
            )
        };
        let snapshot = snapshot(records.map(entry).into());

        let request = DigestRequest::default();
        let range = KeyRange::default();
        let mut copied = Copied::new(&snapshot, &request, start_ts.into());
        let mut part = Listed {
            limit: usize::MAX,
            ..Listed::default()
        };
        let on_copy = &mut |key: &[u8], value: Option<&[u8]>| copied.add(key, value);
        txn_scan(start_ts, 40)
            .fill(&snapshot, &range, &mut part, on_copy)
            .unwrap();

        let digest = TxnDigest {
            snapshot: &snapshot,
            range: &range,
            request: &request,
            is_throttled: false,
        };
        let [at_start, at_end] = [start_ts, 40].map(|ts| digest.at(ts.into()).unwrap());
        assert_eq!(copied.leads(&at_start, &at_end), leads_to_the_end);
    }
}

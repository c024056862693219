//! A GC pass: one scan of a column family that removes the versions made obsolete by the safe
//! point.
//!
//! It runs in steps. Each step reads a bounded number of keys and versions, deletes the garbage in
//! one batch, and records where to continue. No snapshot is held between steps. A key with too many
//! versions for one step is continued in the next. Its tombstone is deleted in the same batch as
//! its oldest version, so no intermediate state, even after a crash, exposes an older version.
//!
//! A snapshot restore, an ingest or a range deletion may replace a key between the read and the
//! deletion. The pass then deletes no further version of that key, and leaves it to the next pass
//! (ADR 0017).
//!
//! Deletions are written to the WAL but not synced: garbage that a crash restores is found again.
//!
//! A pass must never remove a record that a read at or above the safe point needs, or one that it
//! cannot parse.

use std::ops::Range;

use api_version::{ApiV2, KvFormat};
use concurrency_manager::SafePoints;
use engine_traits::{
    Cf, EngineIterator, EngineRange, IterOptions, KvEngine, ReplacedRanges, ReplacementWatch,
    WriteBatch, WriteOptions,
};
use txn_types::{Key, TimeStamp, WriteRef, WriteType};

use crate::decision::{self, Decision, VersionAction};
use crate::progress::NextDue;
use crate::raw::RawDecision;
use crate::removed_values::RemovedValues;
use crate::staged::{ListStagedRanges, StagedRanges};
use crate::tracked_range::FutureGarbage;

/// Bytes of deletions after which a step ends, in the middle of a key if need be.
const BATCH_BYTES: usize = 32 << 10;
/// Versions per allowed key after which a step ends, because a hot key can have millions.
const VERSIONS_PER_KEY: usize = 16;
/// The engine key range of API V2 raw keys.
const RAW_LOWER: &[u8] = b"zr";
const RAW_UPPER: &[u8] = b"zs";
/// Entries after which a scanned range is closed. A range is the unit of compaction.
pub(crate) const RANGE_ENTRIES: u64 = 1 << 18;
/// A range is worth a compaction if it has lost one in this many of its entries, or of its bytes.
/// Less is left to the regular compactions, or steady overwrites would rewrite all data in each
/// pass.
const COMPACT_SHARE: u64 = 4;
/// Fewer bytes alone are not worth a compaction, however small the range is.
const COMPACT_BYTES_MIN: u64 = 1 << 20;

/// The kind of data that a pass scans.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Data {
    /// Records of transactions, in the write column family, and their values in the default one.
    Transactions,
    /// Raw values with versions (API V2), in the default column family.
    RawVersions,
}

/// The counters of a pass.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Totals {
    /// User keys scanned.
    pub keys: u64,
    /// Versions scanned.
    pub versions: u64,
    /// Versions removed.
    pub removed: u64,
    /// Entries that could not be parsed, and were kept with all older versions of their key.
    pub unreadable: u64,
    /// Batches written.
    pub batches: u64,
    /// Bytes of the keys that were deleted.
    pub written_bytes: u64,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Whether the pass is complete.
    pub is_done: bool,
    /// Bytes of deletions that the step wrote.
    pub written_bytes: u64,
    /// The scanned range that ended with this step, if any.
    pub walked: Option<ScannedRange>,
}

/// A key range that a pass has finished scanning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedRange {
    /// The range of engine keys. It never separates the versions of a user key.
    pub range: Range<Vec<u8>>,
    /// Whether enough was removed that the range should be compacted.
    pub is_thinned_out: bool,
}

/// How the records of the current key are judged.
enum Judge {
    Transactions(Decision),
    RawVersions(RawDecision),
}

/// The user key that the pass is currently processing.
struct Current {
    /// Encoded, without prefix.
    user: Vec<u8>,
    /// The keyspace prefix, if the keyspace has its own safe point.
    prefix: Option<u32>,
    judge: Judge,
    /// The version to delete once all versions of the key are processed.
    tombstone: Option<Garbage>,
    /// The oldest data version above the safe point. Older versions become garbage once the safe
    /// point reaches it.
    hides_from: Option<TimeStamp>,
    /// An entry could not be parsed, so no further version of this key is removed.
    unreadable: bool,
    /// The key was replaced after the pass began to read it, so `judge` is outdated.
    is_replaced: bool,
}

/// The engine keys of an obsolete version.
struct Garbage {
    /// The write record, or the raw value.
    record: Vec<u8>,
    /// The value of a write record that has no short value. It is in the default column family.
    long_value: Option<Vec<u8>>,
}

impl Garbage {
    fn key_bytes(&self) -> usize {
        self.record.len() + self.long_value.as_ref().map_or(0, Vec::len)
    }

    /// Returns the range of all versions of the same user key.
    fn all_versions(&self) -> EngineRange {
        versions_of(user_of(&self.record).unwrap_or_default())
    }
}

/// The range scanned since the last one was closed.
#[derive(Default)]
struct OpenRange {
    start: Vec<u8>,
    entries: u64,
    removed: u64,
    removed_values: RemovedValues,
    future_garbage: FutureGarbage,
}

/// A GC pass over one kind of data, run in bounded steps with [`Pass::step`].
pub struct Pass<E> {
    engine: E,
    data: Data,
    safe_points: SafePoints,
    now_secs: u64,
    /// The engine key at which to continue.
    next: Vec<u8>,
    end: Vec<u8>,
    current: Option<Current>,
    replacements: ReplacementWatch,
    staged_ranges: StagedRanges,
    open_range: OpenRange,
    /// Entries after which a range is closed.
    range_entries: u64,
    /// That of the range that was closed last.
    rescan_at: Option<TimeStamp>,
    totals: Totals,
    next_due: NextDue,
    next_expiry: Option<u64>,
}

impl<E: KvEngine> Pass<E> {
    /// Creates a pass at `safe_point`, which must already be published to readers. `now_secs` is
    /// the Unix time for TTL checks.
    pub fn new(engine: E, data: Data, safe_point: TimeStamp, now_secs: u64) -> Self {
        Pass::by_keyspace(engine, data, safe_point.into(), now_secs)
    }

    /// Like [`Pass::new`], for keyspaces that may have their own safe points.
    pub fn by_keyspace(engine: E, data: Data, safe_points: SafePoints, now_secs: u64) -> Self {
        let (start, end) = match data {
            Data::Transactions => (keys::DATA_MIN_KEY, keys::DATA_MAX_KEY),
            Data::RawVersions => (RAW_LOWER, RAW_UPPER),
        };
        Pass {
            replacements: engine.range_latches().watch(),
            staged_ranges: StagedRanges::default(),
            engine,
            data,
            safe_points,
            now_secs,
            next: start.to_vec(),
            end: end.to_vec(),
            current: None,
            open_range: OpenRange {
                start: start.to_vec(),
                ..OpenRange::default()
            },
            range_entries: RANGE_ENTRIES,
            rescan_at: None,
            totals: Totals::default(),
            next_due: NextDue::default(),
            next_expiry: None,
        }
    }

    /// Restricts the pass to a range that an earlier pass returned.
    #[must_use]
    pub fn over(mut self, range: Range<Vec<u8>>) -> Self {
        self.next.clone_from(&range.start);
        self.open_range.start = range.start;
        self.end = range.end;
        self
    }

    /// Keeps the tombstones in the ranges for which the store has staged SSTs.
    #[must_use]
    pub fn with_staged_ranges(mut self, list: ListStagedRanges) -> Self {
        self.staged_ranges = StagedRanges::new(list);
        self
    }

    /// Returns the counters so far.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the lowest safe point at which a kept version becomes garbage, or the largest
    /// timestamp if none ever does. Expiry is not counted, because it does not depend on the safe
    /// point.
    pub fn next_due(&self) -> TimeStamp {
        self.next_due.least()
    }

    /// Like [`Pass::next_due`], for each safe point.
    pub(crate) fn all_next_due(&self) -> &NextDue {
        &self.next_due
    }

    /// Returns the safe point at which the last [`ScannedRange`] has much garbage again, even
    /// without further writes.
    pub(crate) fn rescan_at(&self) -> Option<TimeStamp> {
        self.rescan_at
    }

    /// Returns the earliest Unix time, in seconds, at which a kept value expires.
    pub fn next_expiry(&self) -> Option<u64> {
        self.next_expiry
    }

    /// Scans up to `keys` keys and removes their obsolete versions.
    pub fn step(&mut self, keys: usize) -> engine_traits::Result<Step> {
        let cf = match self.data {
            Data::Transactions => Cf::Write,
            Data::RawVersions => Cf::Default,
        };

        // Of the reads before the pause, only those of the current key still matter.
        let replaced = self.replacements.take_replaced();
        self.abandon_current_if_in(&replaced);
        self.staged_ranges.begin_step();

        let mut opts = IterOptions::between(self.next.clone(), self.end.clone());
        opts.fill_cache = false;
        let mut iter = self.engine.iter(cf, opts)?;
        let mut gone: Vec<Garbage> = Vec::new();
        let keys = keys.max(1);
        let versions = keys.saturating_mul(VERSIONS_PER_KEY);
        let (mut bytes, mut begun, mut met) = (0, 0, 0);
        let mut valid = iter.seek_to_first()?;
        while valid {
            let is_same = self.is_in_current(iter.key());
            if bytes >= BATCH_BYTES || met >= versions || (!is_same && begun >= keys) {
                break;
            }
            met += 1;
            if !is_same {
                self.end_key(&mut gone);
                self.begin_key(iter.key());
                begun += 1;
            }
            let before = gone.len();
            self.judge(iter.key(), iter.value(), &mut gone);
            bytes += gone[before..].iter().map(Garbage::key_bytes).sum::<usize>();
            self.open_range.entries += 1;
            valid = iter.next()?;
        }
        let is_done = !valid;
        let bound = if is_done {
            self.end_key(&mut gone);
            Some(self.end.clone())
        } else {
            self.next = iter.key().to_vec();
            let is_long = self.open_range.entries >= self.range_entries;
            let may_end = is_long && !self.is_in_current(&self.next);
            may_end.then(|| bound_before(&self.next)).flatten()
        };
        drop(iter);

        self.count_values(&gone)?;
        let written_bytes = self.delete(cf, gone)?;

        Ok(Step {
            is_done,
            written_bytes,
            walked: bound.map(|bound| self.close_range(bound)).transpose()?,
        })
    }

    fn is_in_current(&self, engine_key: &[u8]) -> bool {
        let user = user_of(engine_key);
        self.current
            .as_ref()
            .is_some_and(|current| Some(current.user.as_slice()) == user)
    }

    fn begin_key(&mut self, engine_key: &[u8]) {
        self.totals.keys += 1;
        let user = user_of(engine_key).unwrap_or_default();
        // A raw key stored next to transactional data need not be an encoded key with a timestamp,
        // and must not be mistaken for one because of its last bytes.
        let unreadable = Key::raw_from_encoded(user).is_err();
        let (prefix, safe_point) = self.safe_points.of(user);
        let judge = match self.data {
            Data::Transactions => Judge::Transactions(Decision::new(safe_point)),
            Data::RawVersions => Judge::RawVersions(RawDecision::new(safe_point, self.now_secs)),
        };
        self.current = Some(Current {
            user: user.to_vec(),
            prefix,
            judge,
            tombstone: None,
            hides_from: None,
            unreadable,
            is_replaced: false,
        });
    }

    /// Queues the tombstone for deletion. No older version of the key is left when it is deleted.
    fn end_key(&mut self, gone: &mut Vec<Garbage>) {
        let Some(current) = self.current.take() else {
            return;
        };
        if current.unreadable || current.is_replaced {
            return;
        }
        let Some(tombstone) = current.tombstone else {
            return;
        };

        if self.staged_ranges.contains(&tombstone.record) {
            // A discarded SST causes no write, so nothing else would make a later pass due.
            let ts = Key::decode_ts_from(&tombstone.record).unwrap_or_default();
            self.next_due.note(current.prefix, ts);
        } else {
            gone.push(tombstone);
        }
    }

    /// Judges one record of the current key.
    fn judge(&mut self, engine_key: &[u8], value: &[u8], gone: &mut Vec<Garbage>) {
        self.totals.versions += 1;
        let Some(current) = self.current.as_mut().filter(|current| !current.is_replaced) else {
            return;
        };
        let judged = match &mut current.judge {
            Judge::Transactions(decision) => judge_write(decision, engine_key, value),
            Judge::RawVersions(decision) => judge_raw(decision, engine_key, value),
        };
        let judged = judged.filter(|_| !current.unreadable);
        let Some(judged) = judged else {
            current.unreadable = true;

            if self.data == Data::RawVersions || !is_raw_key_of_v1(engine_key) {
                self.totals.unreadable += 1;
            }
            return;
        };
        match judged.action {
            VersionAction::Drop => gone.extend(judged.garbage),
            VersionAction::Tombstone => current.tombstone = judged.garbage,
            VersionAction::Keep => {
                // This version is kept, and becomes garbage when the safe point reaches the version
                // that hides it.
                let due = current.hides_from.take();
                if judged.hides {
                    current.hides_from = Some(judged.ts);
                }
                if let Some(due) = due.into_iter().chain(judged.due).min() {
                    self.next_due.note(current.prefix, due);
                    self.open_range.future_garbage.add(due);
                }
                let expiry = self.next_expiry.into_iter().chain(judged.expiry);
                self.next_expiry = expiry.min();
            }
        }
    }

    fn abandon_current_if_in(&mut self, replaced: &ReplacedRanges) {
        if let Some(current) = &mut self.current {
            current.is_replaced |= replaced.overlaps(&versions_of(&current.user));
        }
    }

    fn count_values(&mut self, versions: &[Garbage]) -> engine_traits::Result<()> {
        for version in versions {
            let value_key = match self.data {
                Data::Transactions => version.long_value.as_ref(),
                Data::RawVersions => Some(&version.record),
            };

            if let Some(value_key) = value_key {
                let removed_values = &mut self.open_range.removed_values;
                removed_values.add(&self.engine, value_key)?;
            }
        }
        Ok(())
    }

    /// Deletes versions from `cf`, except those of keys that were replaced since the step began.
    /// The versions are ordered by user key. Returns the bytes of the deleted keys.
    fn delete(&mut self, cf: Cf, mut versions: Vec<Garbage>) -> engine_traits::Result<u64> {
        let Some((first, last)) = versions.first().zip(versions.last()) else {
            return Ok(0);
        };
        let range = first.all_versions().start..last.all_versions().end;

        let (_latch, replaced) = self.replacements.latch(range);
        if !replaced.is_empty() {
            self.abandon_current_if_in(&replaced);
            versions.retain(|version| !replaced.overlaps(&version.all_versions()));
        }
        if versions.is_empty() {
            return Ok(0);
        }

        let mut batch = self.engine.write_batch();
        let mut bytes = 0;
        for version in &versions {
            batch.delete(cf, &version.record);
            if let Some(long_value) = &version.long_value {
                batch.delete(Cf::Default, long_value);
            }
            bytes += version.key_bytes() as u64;
        }
        self.engine.write(batch, &WriteOptions::default())?;

        self.open_range.removed += versions.len() as u64;
        self.totals.removed += versions.len() as u64;
        self.totals.batches += 1;
        self.totals.written_bytes += bytes;
        Ok(bytes)
    }

    fn close_range(&mut self, end: Vec<u8>) -> engine_traits::Result<ScannedRange> {
        let next = OpenRange {
            start: end.clone(),
            ..OpenRange::default()
        };
        let OpenRange {
            start,
            entries,
            removed,
            removed_values,
            future_garbage,
        } = std::mem::replace(&mut self.open_range, next);

        let is_worth_a_rescan = future_garbage.versions > entries / COMPACT_SHARE;
        self.rescan_at = future_garbage
            .mean_safe_point()
            .filter(|_| is_worth_a_rescan);

        let range = start..end;
        let has_lost_many_entries = removed > 0 && removed >= entries / COMPACT_SHARE;
        let is_thinned_out = has_lost_many_entries
            || self.is_large_part_of(&range, removed_values.estimated_bytes())?;

        Ok(ScannedRange {
            range,
            is_thinned_out,
        })
    }

    /// The size of the range still includes the removed values, until they are compacted.
    fn is_large_part_of(
        &self,
        range: &EngineRange,
        removed_bytes: u64,
    ) -> engine_traits::Result<bool> {
        if removed_bytes < COMPACT_BYTES_MIN {
            return Ok(false);
        }

        let engine = &self.engine;
        let bytes_in = |cf| engine.approximate_data_size(cf, &range.start, &range.end);
        let range_bytes = bytes_in(Cf::Write)? + bytes_in(Cf::Default)?;

        Ok(removed_bytes >= range_bytes / COMPACT_SHARE)
    }
}

/// The decision for a record, and its consequences.
struct Judged {
    action: VersionAction,
    ts: TimeStamp,
    /// `None` if the record is kept.
    garbage: Option<Garbage>,
    /// Whether it hides older versions once the safe point has reached it.
    hides: bool,
    /// When it becomes garbage itself, without anything newer.
    due: Option<TimeStamp>,
    /// The second at which it expires.
    expiry: Option<u64>,
}

/// Returns `None` if the record cannot be parsed.
fn judge_write(decision: &mut Decision, engine_key: &[u8], value: &[u8]) -> Option<Judged> {
    let key = engine_key.strip_prefix(keys::DATA_PREFIX_KEY)?;
    let (user, commit_ts) = Key::split_on_ts_for(key).ok()?;
    let write = WriteRef::parse(value).ok()?;
    let action = decision.next(commit_ts, &write);

    let has_long_value = write.write_type == WriteType::Put && write.short_value.is_none();
    let long_value_key = || {
        let key = Key::from_encoded_slice(user).append_ts(write.start_ts);
        keys::data_key(key.as_encoded())
    };
    let garbage = (action != VersionAction::Keep).then(|| Garbage {
        record: engine_key.to_vec(),
        long_value: has_long_value.then(long_value_key),
    });

    Some(Judged {
        action,
        ts: commit_ts,
        garbage,
        hides: write.write_type.is_data(),
        due: decision::due(commit_ts, &write),
        expiry: None,
    })
}

fn judge_raw(decision: &mut RawDecision, engine_key: &[u8], value: &[u8]) -> Option<Judged> {
    let key = engine_key.strip_prefix(keys::DATA_PREFIX_KEY)?;
    let (_, ts) = Key::split_on_ts_for(key).ok()?;
    let value = ApiV2::decode_raw_value(value).ok()?;
    let action = decision.next(ts, &value);
    // A version goes when the safe point is above it.
    let passed = TimeStamp::from(ts.into_inner().saturating_add(1));
    Some(Judged {
        action,
        ts: passed,
        garbage: (action != VersionAction::Keep).then(|| Garbage {
            record: engine_key.to_vec(),
            long_value: None,
        }),
        hides: true,
        due: value.is_delete.then_some(passed),
        expiry: value.expire_ts,
    })
}

/// Returns the range of engine keys that holds all versions of an encoded user key.
fn versions_of(user: &[u8]) -> EngineRange {
    let oldest = Key::from_encoded_slice(user).append_ts(TimeStamp::zero());
    let mut after_oldest = keys::data_key(oldest.as_encoded());
    after_oldest.push(0);

    keys::data_key(user)..after_oldest
}

/// The encoded user key of an engine key.
fn user_of(engine_key: &[u8]) -> Option<&[u8]> {
    let key = engine_key.strip_prefix(keys::DATA_PREFIX_KEY)?;
    Key::truncate_ts_for(key).ok()
}

/// Returns whether a key of the write column family is a raw one, which is no sign of corruption.
fn is_raw_key_of_v1(engine_key: &[u8]) -> bool {
    keys::origin_key(engine_key).is_ok_and(|key| Key::raw_from_encoded(key).is_err())
}

/// Returns the key before all versions of an engine key, including future ones. Returns `None` if
/// the key is not a version of an encoded key, because it might lie between the versions of one.
fn bound_before(engine_key: &[u8]) -> Option<Vec<u8>> {
    let user = user_of(engine_key)?;
    Key::raw_from_encoded(user).ok()?;
    Some(keys::data_key(user))
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use txn_types::Write;

    use super::*;

    fn stored(key: &[u8], ts: u64) -> Vec<u8> {
        let key = Key::from_raw(key).append_ts(TimeStamp::new(ts));
        keys::data_key(key.as_encoded())
    }

    #[test]
    fn only_a_corrupt_record_counts_as_unreadable() {
        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        batch.put(Cf::Write, &keys::data_key(b"raw"), b"?");
        batch.put(Cf::Write, &keys::data_key(b"a longer raw key"), b"?");
        batch.put(Cf::Write, &stored(b"corrupt", 5), b"?");
        engine.write(batch, &WriteOptions::SYNCED).unwrap();

        let mut pass = Pass::new(engine, Data::Transactions, TimeStamp::new(10), 0);
        assert!(pass.step(10).unwrap().is_done);

        assert_eq!(pass.totals().unreadable, 1);
        assert_eq!(pass.totals().removed, 0);
    }

    /// Otherwise a pass over a single range could remove a key's tombstone and leave the versions
    /// that it hides.
    #[test]
    fn no_range_separates_the_versions_of_a_key() {
        let engine = MemEngine::new();
        let names: Vec<Vec<u8>> = (0..20).map(|n| vec![b'k'; 1 + n]).collect();
        let mut batch = engine.write_batch();
        for name in &names {
            for ts in 1..=40 {
                let write = Write::new(WriteType::Put, TimeStamp::new(ts), Some(Vec::new()));
                batch.put(Cf::Write, &stored(name, ts), &write.to_bytes());
            }
        }
        engine.write(batch, &WriteOptions::SYNCED).unwrap();
        let mut pass = Pass::new(engine, Data::Transactions, TimeStamp::new(1), 0);
        pass.range_entries = 4;
        let mut ranges = Vec::new();
        loop {
            let step = pass.step(1).unwrap();
            ranges.extend(step.walked.map(|scanned| scanned.range));
            if step.is_done {
                break;
            }
        }
        assert!(ranges.len() > 5, "{ranges:?}");
        assert!(ranges.windows(2).all(|two| two[0].end == two[1].start));
        for name in &names {
            // Including future versions.
            let ends = [stored(name, u64::MAX), stored(name, 0)];
            let holds = |range: &Range<Vec<u8>>| ends.iter().all(|key| range.contains(key));
            assert!(ranges.iter().any(holds), "{name:?} in {ranges:?}");
        }
    }
}

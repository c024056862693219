//! Computes the modifications that delete the keys of one kind from a range.
//!
//! Under API V1, raw pairs and the entries of transactions share the column families
//! ([`mvcc::TxnEntries`]). A deletion spares the other kind: it covers only the stretches between
//! entries of that kind. So it reads its range first, and `txn::range_deletions` keeps new entries
//! of the other kind out meanwhile.
//!
//! Only the leader reads, but every replica applies the result. The replicas have the same raw
//! keys. They do not have the same versions, because each store runs GC at its own pace. So a
//! `KvDeleteRange` gives every stretch a range tombstone, even if the leader finds it empty. A
//! follower would otherwise lose a write record and keep its long value, which then counts as raw.

use engine_traits::{Cf, EngineIterator as _, IterOptions};
use kv::{Modify, Snapshot};
use mvcc::TxnEntries;
use txn_types::{Key, KeyRange, successor};

use crate::log_restore::LogRestore;
use crate::reads::{SCAN_YIELD_KEYS, yield_now};
use crate::{Error, Result};

/// A stretch with at most this many raw keys is deleted key by key, because every range tombstone
/// slows down all reads of its memtable.
const FEW_KEYS_MAX: usize = 4;

/// With keys of usual sizes, this many modifications fit into one Raft entry.
const MODIFIES_MAX: usize = 50_000;

/// A `KvDeleteRange` takes one range tombstone for each raw key that it spares.
const TRANSACTIONAL_TOMBSTONES_MAX: usize = 10_000;

/// The two kinds of keys that a client can write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Transactional,
    Raw,
}

/// Whether keys of both kinds can lie in one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// API V1.
    Mixed,
    /// The other formats have only raw keys, or a prefix for each kind.
    Separate,
}

impl Layout {
    pub(crate) fn of(api_version: api_version::ApiVersion) -> Layout {
        match api_version {
            api_version::ApiVersion::V1 => Layout::Mixed,
            _ => Layout::Separate,
        }
    }
}

/// A `KvDeleteRange` or a `RawDeleteRange`.
pub(crate) struct RangeDeletion {
    pub(crate) kind: KeyKind,
    pub(crate) layout: Layout,
    /// Ranges of stored keys. An empty end is the end of the region.
    pub(crate) ranges: Vec<(Cf, KeyRange)>,
}

impl RangeDeletion {
    /// Returns the label in metrics and logs.
    pub(crate) fn label(&self) -> &'static str {
        match self.kind {
            KeyKind::Transactional => "delete_range",
            KeyKind::Raw => "raw_delete_range",
        }
    }

    /// Returns the modifications that delete everything in the ranges.
    pub(crate) fn tombstones(&self) -> Vec<Modify> {
        self.ranges
            .iter()
            .map(|(cf, range)| tombstone(*cf, range.clone()))
            .collect()
    }

    /// Returns the modifications that spare the keys of the other kind in `snapshot`.
    pub(crate) async fn sparing_other_kind<S: Snapshot>(
        &self,
        snapshot: &S,
        log_restore: LogRestore,
    ) -> Result<Vec<Modify>> {
        let is_raw_in_default =
            self.kind == KeyKind::Raw && self.ranges.iter().all(|(cf, _)| *cf == Cf::Default);
        if is_raw_in_default
            && log_restore == LogRestore::NotRunning
            && !may_have_transactions(snapshot)?
        {
            return Ok(self.tombstones());
        }

        let mut modifies = Vec::new();
        for (cf, range) in &self.ranges {
            if self.kind == KeyKind::Raw && *cf != Cf::Default {
                delete_raw_keys(snapshot, *cf, range, &mut modifies).await?;
            } else {
                self.delete_stretches(snapshot, log_restore, *cf, range, &mut modifies)
                    .await?;
            }

            if modifies.len() > self.modifies_max() {
                return self.beyond_limit(snapshot);
            }
        }
        Ok(modifies)
    }

    fn modifies_max(&self) -> usize {
        match self.kind {
            KeyKind::Transactional => TRANSACTIONAL_TOMBSTONES_MAX,
            KeyKind::Raw => MODIFIES_MAX,
        }
    }

    /// Returns the result for a range with too many stretches.
    fn beyond_limit(&self, snapshot: &impl Snapshot) -> Result<Vec<Modify>> {
        if self.kind == KeyKind::Raw {
            return Err(Error::InvalidRequest(
                "raw and transactional keys alternate too often in this range, and nothing was \
                 deleted from its region; delete it in smaller parts"
                    .to_owned(),
            ));
        }

        if may_have_transactions(snapshot)? {
            return Err(Error::InvalidRequest(format!(
                "this range has about {TRANSACTIONAL_TOMBSTONES_MAX} raw keys or more, and nothing \
                 was deleted from its region; delete it in smaller parts"
            )));
        }

        // The region has only raw keys. Any version on a follower is garbage, which its GC removes.
        for (cf, range) in &self.ranges {
            check_within_region(snapshot, *cf, range)?;
        }
        Ok(Vec::new())
    }

    /// Adds the deletions for one column family. It stops early if they exceed the limit.
    async fn delete_stretches<S: Snapshot>(
        &self,
        snapshot: &S,
        log_restore: LogRestore,
        cf: Cf,
        range: &KeyRange,
        modifies: &mut Vec<Modify>,
    ) -> Result<()> {
        let options = IterOptions {
            lower: Some(range.start.clone()),
            upper: Some(range.end.clone()).filter(|end| !end.is_empty()),
            fill_cache: false,
            key_only: cf == Cf::Default,
            ..IterOptions::default()
        };
        let mut entries = snapshot.iter(cf, options)?;
        entries.seek_to_first().map_err(kv::Error::from)?;

        let mut txn_entries = TxnEntries::of(snapshot);
        let mut stretch = Stretch::first_of(range);
        let mut entry_count: usize = 0;

        while entries.valid() {
            let kind = if txn_entries.has_entry(cf, entries.key(), entries.value())? {
                KeyKind::Transactional
            } else {
                KeyKind::Raw
            };

            if kind == KeyKind::Raw && self.kind == KeyKind::Raw {
                log_restore.check_is_raw(cf, entries.key())?;
            }

            if kind == self.kind {
                stretch.add(entries.key());
            } else {
                let ended = std::mem::replace(&mut stretch, Stretch::after(entries.key()));

                // An empty end would stand for the end of the region. Nothing precedes that key.
                if !entries.key().is_empty() {
                    self.delete(cf, ended, entries.key(), modifies);
                }
            }

            if modifies.len() > self.modifies_max() {
                return Ok(());
            }

            entry_count += 1;
            if entry_count.is_multiple_of(SCAN_YIELD_KEYS) {
                yield_now().await;
            }
            entries.next().map_err(kv::Error::from)?;
        }

        stretch.has_bound_of_request |= !range.end.is_empty();
        self.delete(cf, stretch, &range.end, modifies);
        Ok(())
    }

    /// Adds the deletion of a stretch that ends before `end`.
    fn delete(&self, cf: Cf, stretch: Stretch, end: &[u8], modifies: &mut Vec<Modify>) {
        let is_empty_range = !end.is_empty() && stretch.start == end;
        if is_empty_range {
            return;
        }

        // Watches and log backups learn of removed locks and write records only from a tombstone,
        // and only a tombstone reaches the long values that a follower has and the leader lacks.
        let needs_tombstone = self.kind == KeyKind::Transactional
            || stretch.has_bound_of_request
            || stretch.first_keys.len() > FEW_KEYS_MAX;

        if needs_tombstone {
            modifies.push(tombstone(cf, KeyRange::new(&stretch.start, end)));
        } else {
            let deletion = |key| Modify::Delete(cf, key);
            modifies.extend(stretch.first_keys.into_iter().map(deletion));
        }
    }
}

/// Deletes the raw keys of `lock` or `write` one by one. A range tombstone there would reset the
/// watches of the range, and drop its in-memory locks.
async fn delete_raw_keys<S: Snapshot>(
    snapshot: &S,
    cf: Cf,
    range: &KeyRange,
    modifies: &mut Vec<Modify>,
) -> Result<()> {
    check_within_region(snapshot, cf, range)?;

    let options = IterOptions {
        lower: Some(range.start.clone()),
        upper: Some(range.end.clone()).filter(|end| !end.is_empty()),
        fill_cache: false,
        ..IterOptions::default()
    };
    let mut entries = snapshot.iter(cf, options)?;
    entries.seek_to_first().map_err(kv::Error::from)?;

    let mut txn_entries = TxnEntries::of(snapshot);
    let mut entry_count: usize = 0;

    while entries.valid() {
        if !txn_entries.has_entry(cf, entries.key(), entries.value())? {
            modifies.push(Modify::Delete(cf, Key::from_encoded_slice(entries.key())));
        }

        if modifies.len() > MODIFIES_MAX {
            return Err(Error::InvalidRequest(format!(
                "this range has more than {MODIFIES_MAX} raw keys in the column family {cf}, and \
                 nothing was deleted from its region; delete it in smaller parts"
            )));
        }

        entry_count += 1;
        if entry_count.is_multiple_of(SCAN_YIELD_KEYS) {
            yield_now().await;
        }
        entries.next().map_err(kv::Error::from)?;
    }
    Ok(())
}

/// Rejects a range that exceeds the region, as the engine would reject its tombstone. An iterator
/// would silently stop at the region's bounds.
fn check_within_region(snapshot: &impl Snapshot, cf: Cf, range: &KeyRange) -> Result<()> {
    snapshot.get(cf, &Key::from_encoded_slice(&range.start))?;
    if range.end.is_empty() {
        return Ok(());
    }

    let Err(error) = snapshot.get(cf, &Key::from_encoded_slice(&range.end)) else {
        return Ok(());
    };

    // The end is exclusive, so it may be the first key after the region.
    let ends_with_region = error.region_error().is_some_and(|region_error| {
        region_error.get_key_not_in_region().get_end_key() == range.end.as_slice()
    });
    if ends_with_region {
        Ok(())
    } else {
        Err(error.into())
    }
}

/// A part of the range without a key of the other kind.
struct Stretch {
    start: Vec<u8>,
    /// Its keys, or the first of them if they are more than [`FEW_KEYS_MAX`].
    first_keys: Vec<Key>,
    /// Such a stretch gets a tombstone even without keys, so that the engine rejects a request
    /// whose range exceeds the region.
    has_bound_of_request: bool,
}

impl Stretch {
    fn first_of(range: &KeyRange) -> Stretch {
        Stretch {
            start: range.start.clone(),
            first_keys: Vec::new(),
            has_bound_of_request: true,
        }
    }

    fn after(spared_key: &[u8]) -> Stretch {
        Stretch {
            start: successor(spared_key),
            first_keys: Vec::new(),
            has_bound_of_request: false,
        }
    }

    fn add(&mut self, stored_key: &[u8]) {
        if self.first_keys.len() <= FEW_KEYS_MAX {
            self.first_keys.push(Key::from_encoded_slice(stored_key));
        }
    }
}

fn tombstone(cf: Cf, range: KeyRange) -> Modify {
    let start = Key::from_encoded(range.start);
    let end = Key::from_encoded(range.end);

    Modify::DeleteRange(cf, start, end)
}

/// Returns `false` for a region without locks and write records, which needs no scan.
fn may_have_transactions(snapshot: &impl Snapshot) -> Result<bool> {
    for cf in [Cf::Write, Cf::Lock] {
        let mut entries = snapshot.iter(cf, IterOptions::default())?;

        if entries.seek_to_first().map_err(kv::Error::from)? {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use engine_traits::{KvEngine as _, WriteBatch as _, WriteOptions};
    use futures::FutureExt as _;
    use kv::RegionSnapshot;

    use super::*;

    #[test]
    fn transactional_deletion_covers_a_version_that_only_a_follower_has() {
        // The leader's GC has removed every version of `k`, which lay between two raw keys.
        let leader = MemEngine::new();
        let mut batch = leader.write_batch();
        for raw_key in [b"c", b"x"] {
            batch.put(Cf::Default, &keys::data_key(raw_key), b"raw");
        }
        leader.write(batch, &WriteOptions::default()).unwrap();

        let range = KeyRange::new(b"a", b"z").encoded();
        let deletion = RangeDeletion {
            kind: KeyKind::Transactional,
            layout: Layout::Mixed,
            ranges: Cf::DATA.map(|cf| (cf, range.clone())).into(),
        };

        let snapshot = RegionSnapshot::of_store(leader.snapshot());
        let modifies = deletion
            .sparing_other_kind(&snapshot, LogRestore::NotRunning)
            .now_or_never();
        let modifies = modifies.unwrap().unwrap();

        let deletes = |cf: Cf, key: &Key| {
            modifies.iter().any(|modify| match modify {
                Modify::DeleteRange(deleted_cf, start, end) => {
                    *deleted_cf == cf && start <= key && key < end
                }
                Modify::Put(..) | Modify::Delete(..) => false,
            })
        };

        let version = Key::from_raw(b"k").append_ts(10.into());
        assert!(deletes(Cf::Write, &version));
        assert!(deletes(Cf::Default, &version));
        assert!(!deletes(Cf::Default, &Key::from_encoded_slice(b"c")));
    }
}

//! Finds the spans of a range that `UnsafeDestroyRange` may destroy without losing a raw key.
//!
//! A span is destroyed in all column families at once, so they are read together, in key order.

use engine_traits::{Cf, EngineIterator as _, IterOptions};
use kv::Snapshot;
use mvcc::TxnEntries;
use txn_types::{KeyRange, successor};

use crate::range_deletion::KeyKind;
use crate::{Error, Result};

/// Each span costs a synced write, and a record in PD if a watch or a log backup covers it.
const SPANS_MAX: usize = 10_000;

/// Returns the spans between the raw keys of `range` that have entries of transactions, in key
/// order. A range without raw keys is one span even if it is empty, because it may take space.
pub(crate) fn transactional_spans<S: Snapshot>(
    snapshot: &S,
    range: &KeyRange,
) -> Result<Vec<KeyRange>> {
    let mut keys = StoredKeys::new(snapshot, range)?;
    let mut spans = Vec::new();
    let mut span_start = range.start.clone();
    let mut previous_kind = None;

    while let Some(kind) = keys.next_kind()? {
        if kind == KeyKind::Raw {
            if previous_kind == Some(KeyKind::Transactional) {
                spans.push(KeyRange::new(&span_start, &keys.current));
            }
            span_start = successor(&keys.current);
        }
        previous_kind = Some(kind);

        if spans.len() > SPANS_MAX {
            return Err(inseparable("alternate too often"));
        }
    }

    if previous_kind != Some(KeyKind::Raw) {
        spans.push(KeyRange::new(&span_start, &range.end));
    }
    Ok(spans)
}

fn inseparable(reason: &str) -> Error {
    Error::InvalidRequest(format!(
        "raw and transactional keys {reason} in this range, so this store has not destroyed it; \
         delete the transactional keys with KvDeleteRange, or destroy both kinds with \
         `tikv-ctl unsafe-destroy-range`"
    ))
}

/// The distinct stored keys of all data column families.
struct StoredKeys<'s, S: Snapshot> {
    iterators: Vec<(Cf, S::Iter)>,
    txn_entries: TxnEntries<'s, S>,
    /// The key whose kind was returned last.
    current: Vec<u8>,
}

impl<'s, S: Snapshot> StoredKeys<'s, S> {
    fn new(snapshot: &'s S, range: &KeyRange) -> Result<Self> {
        let mut iterators = Vec::new();

        for cf in Cf::DATA {
            let options = IterOptions {
                fill_cache: false,
                // The kind of these entries does not depend on their values, which may be blobs.
                key_only: cf == Cf::Default,
                ..IterOptions::between(range.start.clone(), range.end.clone())
            };
            let mut entries = snapshot.iter(cf, options)?;
            entries.seek_to_first().map_err(kv::Error::from)?;

            iterators.push((cf, entries));
        }

        Ok(StoredKeys {
            iterators,
            txn_entries: TxnEntries::of(snapshot),
            current: Vec::new(),
        })
    }

    /// Moves to the next key and returns its kind, or `None` at the end of the range.
    fn next_kind(&mut self) -> Result<Option<KeyKind>> {
        let smallest = self
            .iterators
            .iter()
            .filter(|(_, entries)| entries.valid())
            .map(|(_, entries)| entries.key())
            .min();
        let Some(smallest) = smallest else {
            return Ok(None);
        };

        self.current.clear();
        self.current.extend_from_slice(smallest);

        let mut kind_of_key = None;
        for (cf, entries) in &mut self.iterators {
            if !entries.valid() || entries.key() != self.current.as_slice() {
                continue;
            }

            let kind = if self
                .txn_entries
                .has_entry(*cf, entries.key(), entries.value())?
            {
                KeyKind::Transactional
            } else {
                KeyKind::Raw
            };
            if kind_of_key.is_some_and(|other| other != kind) {
                return Err(inseparable("share a stored key"));
            }

            kind_of_key = Some(kind);
            entries.next().map_err(kv::Error::from)?;
        }
        Ok(kind_of_key)
    }
}

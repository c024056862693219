//! The parts that a backup has copied so far, and the segments that they become. No IO.

use std::collections::{BTreeMap, BTreeSet};

use cluster_control::Contents;
use cluster_control::extension::Extension;
use kvproto::brpb::{BackupRange, File};
use serde::{Deserialize, Serialize};
use txn_types::{KeyRange, RangeSet, overlapping};

use crate::KeyKind;
use crate::manifest::{CopyMode, Segment};

/// What a checkpoint records of a part, beside its range and its files.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Record {
    pub(super) kind: KeyKind,
    pub(super) copy: CopyMode,
    /// What the changes apply to: what the source had at the earlier backup's timestamp, as of the
    /// time of this copy.
    pub(super) base: Option<Contents>,
    pub(super) contents: Option<Contents>,
}

impl Extension for Record {
    type Of = BackupRange;
}

#[derive(Clone, Debug)]
pub(super) struct CopiedPart {
    pub(super) range: KeyRange,
    pub(super) files: Vec<File>,
    pub(super) record: Record,
}

/// The parts of one kind are disjoint.
#[derive(Debug, Default)]
pub(super) struct CopiedParts(BTreeMap<(KeyKind, Vec<u8>), CopiedPart>);

impl CopiedParts {
    /// Reads the parts of a checkpoint. One without a record is copied again.
    pub(super) fn from_checkpoint(ranges: Vec<BackupRange>) -> CopiedParts {
        let mut parts = CopiedParts::default();

        for saved in ranges {
            if let Some(record) = Record::of(&saved) {
                parts.add(CopiedPart {
                    range: KeyRange::new(&saved.start_key, &saved.end_key),
                    files: saved.files.into_vec(),
                    record,
                });
            }
        }
        parts
    }

    pub(super) fn to_checkpoint(&self) -> Vec<BackupRange> {
        let encode = |part: &CopiedPart| {
            let mut saved = BackupRange::default();
            saved.set_start_key(part.range.start.clone());
            saved.set_end_key(part.range.end.clone());
            saved.set_files(part.files.clone().into());
            part.record.attach(&mut saved);
            saved
        };

        self.0.values().map(encode).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn add(&mut self, part: CopiedPart) {
        self.0
            .insert((part.record.kind, part.range.start.clone()), part);
    }

    /// Returns the parts of a kind, in key order.
    fn of(&self, kind: KeyKind) -> impl Iterator<Item = &CopiedPart> {
        self.0.values().filter(move |part| part.record.kind == kind)
    }

    pub(super) fn files(&self, kind: KeyKind) -> impl Iterator<Item = &File> {
        self.of(kind).flat_map(|part| &part.files)
    }

    pub(super) fn all_files(&self) -> impl Iterator<Item = &File> {
        self.0.values().flat_map(|part| &part.files)
    }

    /// Drops the parts that have a file with one of these names. Returns all their files.
    pub(super) fn drop_with(&mut self, names: &BTreeSet<String>) -> Vec<File> {
        let has_named_file =
            |part: &CopiedPart| part.files.iter().any(|file| names.contains(&file.name));

        let dropped = self.0.extract_if(.., |_, part| has_named_file(part));
        dropped.flat_map(|(_, part)| part.files).collect()
    }

    pub(super) fn covered(&self, kind: KeyKind) -> RangeSet {
        self.of(kind).map(|part| part.range.clone()).collect()
    }

    /// Drops the changes in each of the `earlier` segments unless they apply to what that segment
    /// has recorded. Returns their files.
    pub(super) fn drop_inapplicable_changes(
        &mut self,
        kind: KeyKind,
        earlier: &[Segment],
    ) -> Vec<File> {
        let parts: Vec<&CopiedPart> = self.of(kind).collect();

        let mut inapplicable = Vec::new();
        for segment in earlier {
            let inside = overlapping(&parts, |part| &part.range, &segment.range);

            if segment.contents.is_none() || base_of(inside) != segment.contents {
                let changes = inside
                    .iter()
                    .filter(|part| part.record.copy == CopyMode::Changes);
                inapplicable.extend(changes.map(|part| (kind, part.range.start.clone())));
            }
        }

        let dropped = inapplicable.iter().filter_map(|key| self.0.remove(key));
        dropped.flat_map(|part| part.files).collect()
    }

    /// Returns the segments of the parts. An empty part joins its neighbour, unless one of the
    /// sorted `bounds` lies between them: regions come and go, and a chain would collect them all.
    pub(super) fn segments(&self, kind: KeyKind, bounds: &[Vec<u8>]) -> Vec<Segment> {
        let is_empty = |contents: &Contents| contents.total().pairs == 0;
        let mut segments: Vec<Segment> = Vec::new();

        for part in self.of(kind) {
            if let Some(last) = segments.last_mut()
                && last.copy == part.record.copy
                && bounds.binary_search(&part.range.start).is_err()
                && let Some(before) = &mut last.contents
                && let Some(added) = &part.record.contents
                && (is_empty(before) || is_empty(added))
            {
                before.add(added);
                last.range.end.clone_from(&part.range.end);
                continue;
            }

            segments.push(Segment {
                range: part.range.clone(),
                copy: part.record.copy,
                contents: part.record.contents.clone(),
            });
        }
        segments
    }
}

/// Returns what the changes of `parts` apply to, or `None` if one of them does not say.
fn base_of(parts: &[&CopiedPart]) -> Option<Contents> {
    let mut base = Contents::default();

    for part in parts {
        base.add(part.record.base.as_ref()?);
    }
    Some(base)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: KeyKind = KeyKind::Txn;

    /// Returns the contents with a pair for each letter.
    fn contents(keys: &str) -> Option<Contents> {
        let mut contents = Contents::default();
        for key in keys.bytes() {
            contents.lasting.add_pair(&[key], b"value", 0);
        }
        Some(contents)
    }

    fn range(start: &str, end: &str) -> KeyRange {
        KeyRange::new(start.as_bytes(), end.as_bytes())
    }

    /// Returns parts without changes, by their bounds and their keys.
    fn unchanged(parts: &[(&str, &str, &str)]) -> CopiedParts {
        let mut copied = CopiedParts::default();

        for (start, end, keys) in parts {
            copied.add(CopiedPart {
                range: range(start, end),
                files: Vec::new(),
                record: Record {
                    kind: KIND,
                    copy: CopyMode::Changes,
                    base: contents(keys),
                    contents: contents(keys),
                },
            });
        }
        copied
    }

    #[test]
    fn changes_stay_only_where_their_base_is_what_the_earlier_backup_has() {
        let earlier = unchanged(&[("", "f", "ad"), ("f", "m", "gk"), ("m", "", "p")]);
        let earlier = earlier.segments(KIND, &[]);

        // The first two regions have split, and a range deletion has removed `k`.
        let mut parts = unchanged(&[
            ("", "c", "a"),
            ("c", "f", "d"),
            ("f", "h", "g"),
            ("h", "m", ""),
            ("m", "", "p"),
        ]);
        parts = CopiedParts::from_checkpoint(parts.to_checkpoint());
        parts.drop_inapplicable_changes(KIND, &earlier);

        let missing = parts.covered(KIND).gaps_in(&KeyRange::default());
        assert_eq!(missing, [range("f", "m")]);
    }

    #[test]
    fn empty_part_joins_its_neighbour_within_a_keyspace() {
        let parts = unchanged(&[
            ("", "b", ""),
            ("b", "d", "c"),
            ("d", "f", "e"),
            ("f", "", ""),
        ]);

        let segments = parts.segments(KIND, &[b"f".to_vec()]);

        let ranges: Vec<KeyRange> = segments.into_iter().map(|segment| segment.range).collect();
        assert_eq!(ranges, [range("", "d"), range("d", "f"), range("f", "")]);
    }
}

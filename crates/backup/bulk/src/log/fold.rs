//! Folds a log into the change of each key since a base, in bounded memory.
//!
//! The log is a set of entries without an order, and has duplicates. They are sorted by key, then
//! by [`Tag`], then from the newest to the oldest. So the first version of a key decides, and its
//! long value follows.

use std::collections::BTreeSet;

use api_version::{ApiV2, ApiVersion, KvFormat as _};
use kvproto::brpb::{DataFileInfo, FileType};
use log_format::objects::ChainId;
use log_format::{copy_number_of, term_of};
use txn_types::{
    Key, KeyRange, RangeSet, TS_LEN, TimeStamp, Write, WriteType, index_containing, user_keys_in,
};

use super::base_pairs::BasePairs;
use super::flushes::Flush;
use super::gaps::WholeCopy;
use super::past::{Cut, Past};
use crate::changes::Change;
use crate::import::{Sorted, Sorter, temporary_file_error};
use crate::{Error, KeyKind, Result};

/// The byte between the key and the timestamp of a sorted entry. The entries of the log that count
/// are newer than those of a copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tag {
    Commit,
    Raw,
    LongValue,
    CopiedCommit,
    CopiedRaw,
    CopiedLongValue,
    /// The base has this key in a range that a copy replaces.
    ReplacedCommit,
    ReplacedRaw,
}

/// In the order of their bytes.
const TAGS: [Tag; 8] = [
    Tag::Commit,
    Tag::Raw,
    Tag::LongValue,
    Tag::CopiedCommit,
    Tag::CopiedRaw,
    Tag::CopiedLongValue,
    Tag::ReplacedCommit,
    Tag::ReplacedRaw,
];

/// A chain, and the number of a copy in it.
type CopyId = (ChainId, u64);

/// Encoded keys that are folded alike.
struct Part<'a> {
    range: KeyRange,
    until: TimeStamp,
    /// It takes the place of the base.
    copy: Option<&'a WholeCopy>,
}

impl Part<'_> {
    fn copy_id(&self) -> Option<CopyId> {
        self.copy.map(|whole| (whole.chain, whole.copy.number))
    }
}

struct StoredPiece<'a> {
    flush: &'a Flush,
    object: &'a str,
    info: &'a DataFileInfo,
    copy_id: Option<CopyId>,
}

/// The sorted entries. The keys of its changes have the prefix of their keyspace in the source.
pub(crate) struct Folded(Sorted);

pub(super) fn damaged(error: impl ToString) -> Error {
    Error::Damaged(format!(
        "the log has a malformed entry: {}",
        error.to_string()
    ))
}

pub(super) fn raw_change(encoded_key: &[u8], stored: &[u8]) -> Result<Change> {
    let raw = ApiV2::decode_raw_value(stored).map_err(damaged)?;

    Ok(Change {
        kind: KeyKind::Raw,
        key: Key::raw_from_encoded(encoded_key).map_err(damaged)?,
        value: (!raw.is_delete).then(|| raw.user_value.to_vec()),
        expires_at: raw.expire_ts,
    })
}

fn push(sorter: &mut Sorter, key: &[u8], tag: Tag, ts: TimeStamp, value: &[u8]) -> Result<()> {
    let sort_key = Key::from_encoded([key, &[tag as u8]].concat()).append_ts(ts);

    sorter
        .push(sort_key.as_encoded(), value)
        .map_err(temporary_file_error)
}

impl Past<'_> {
    /// Finds the changes that turn the base into the state of each cut.
    pub(crate) fn fold(&self, cuts: &[Cut]) -> Result<Folded> {
        let mut parts = Vec::new();
        for cut in cuts {
            let gaps = &self.log.gaps;

            for (range, copy) in gaps.copies_at(&cut.range.encoded(), self.base.settled_at, cut.ts)
            {
                let until = cut.ts;
                parts.push(Part { range, until, copy });
            }
        }

        let mut sorter = Sorter::in_temp_dir(&self.storages.runtime)?;
        for piece in self.pieces_for(&parts) {
            self.monitor.check_stop()?;
            self.add_piece(&mut sorter, &parts, &piece)?;
        }

        let copied = parts.iter().filter(|part| part.copy.is_some());
        let replaced: RangeSet = copied.map(|part| user_keys_in(&part.range)).collect();

        for (kind, tag) in [
            (KeyKind::Txn, Tag::ReplacedCommit),
            (KeyKind::Raw, Tag::ReplacedRaw),
        ] {
            let mut pairs = BasePairs::new(&self.backup, kind, &replaced, self.monitor);

            while let Some(pair) = pairs.next_pair()? {
                let key = Key::from_raw(&pair.key);
                push(&mut sorter, key.as_encoded(), tag, TimeStamp::zero(), &[])?;
            }
        }
        sorter.finish().map(Folded).map_err(temporary_file_error)
    }

    fn add_piece(
        &self,
        sorter: &mut Sorter,
        parts: &[Part<'_>],
        piece: &StoredPiece<'_>,
    ) -> Result<()> {
        let meta = &self.backup.meta;
        let has_raw_keys = ApiVersion::from(meta.get_api_version()) == ApiVersion::V2;
        let raw_keys = KeyKind::Raw.in_all_keyspaces();

        for (versioned_key, value) in self
            .log
            .read(piece.flush, piece.object, piece.info)?
            .entries()
        {
            let (key, ts) = Key::split_on_ts_for(versioned_key).map_err(damaged)?;

            let index = index_containing(parts, |part| &part.range, key);
            let Some(part) = index
                .map(|index| &parts[index])
                .filter(|part| ts <= part.until)
            else {
                continue;
            };
            let copied_until = part.copy.map(|whole| whole.copy.until);

            // The base has a snapshot only of the transactional keys.
            let (tag, tag_in_copy, known_until) = if piece.info.get_cf() == "write" {
                if !Write::parse(value).map_err(damaged)?.write_type.is_data() {
                    continue;
                }
                (
                    Tag::Commit,
                    Tag::CopiedCommit,
                    copied_until.unwrap_or(meta.end_version),
                )
            } else if has_raw_keys && raw_keys.contains(key) {
                (
                    Tag::Raw,
                    Tag::CopiedRaw,
                    copied_until.unwrap_or(self.base.settled_at),
                )
            } else {
                (Tag::LongValue, Tag::CopiedLongValue, 0)
            };

            match piece.copy_id {
                None if ts.into_inner() > known_until => push(sorter, key, tag, ts, value)?,
                Some(id) if part.copy_id() == Some(id) => {
                    push(sorter, key, tag_in_copy, ts, value)?
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the pieces that `parts` need, in the order in which their entries were written.
    ///
    /// The order matters only for a pipelined transaction, which may write several long values
    /// under one key and timestamp. The sorter keeps the last.
    fn pieces_for(&self, parts: &[Part<'_>]) -> Vec<StoredPiece<'_>> {
        let after = self.base.settled_at;
        let until = parts.iter().map(|part| part.until.into_inner()).max();
        let copy_ids = BTreeSet::from_iter(parts.iter().filter_map(Part::copy_id));

        let mut pieces = Vec::new();
        for flush in &self.log.flushes {
            pieces.extend(flush.pieces().map(|(object, info)| StoredPiece {
                flush,
                object,
                info,
                copy_id: copy_number_of(info).map(|number| (flush.id.chain, number)),
            }));
        }

        // Deletes remove the values of transactions that were rolled back. No commit names those.
        pieces.retain(|piece| {
            piece.info.get_field_type() == FileType::Put && Some(piece.info.min_ts) <= until
        });
        let oldest_start_ts = oldest_needed(pieces.iter().map(|piece| piece.info), after);

        pieces.retain(|piece| match (piece.copy_id, piece.info.get_cf()) {
            (Some(id), _) => copy_ids.contains(&id),
            (None, "write") => piece.info.max_ts > after,
            (None, _) => piece.info.max_ts >= oldest_start_ts,
        });

        // The epoch version of a key's region only grows, and within one version so does the term.
        // The sort is stable, and the flushes of one leader are in order already.
        pieces.sort_by_key(|piece| {
            let version = piece.info.region_epoch.first().map(|epoch| epoch.version);
            (version, term_of(piece.info))
        });
        pieces
    }
}

/// Returns the oldest timestamp in the keys that a fold from `settled_at` reads, apart from copies.
/// A long value has the start timestamp of its transaction.
pub(super) fn oldest_needed<'a>(
    pieces: impl Iterator<Item = &'a DataFileInfo>,
    settled_at: u64,
) -> u64 {
    let commits = pieces.filter(|piece| {
        piece.get_cf() == "write" && piece.max_ts > settled_at && copy_number_of(piece).is_none()
    });

    commits
        .map(|piece| piece.min_begin_ts_in_default_cf)
        .fold(settled_at, u64::min)
}

/// The key whose entries are being read.
#[derive(Default)]
struct Current {
    encoded: Vec<u8>,
    /// Whether its first version has come.
    is_decided: bool,
    /// The long value for which that version waits.
    awaited: Option<(Tag, TimeStamp)>,
}

impl Current {
    fn finish(&self) -> Result<()> {
        match self.awaited {
            Some((_, start_ts)) => Err(Error::Damaged(format!(
                "the log lacks a value that the transaction {start_ts} has committed"
            ))),
            None => Ok(()),
        }
    }

    /// Takes the next sorted entry, and returns the change that it completes.
    fn advance(&mut self, sort_key: &[u8], value: &[u8]) -> Result<Option<Change>> {
        let ts = Key::decode_ts_from(sort_key).map_err(damaged)?;
        let tagged_key = &sort_key[..sort_key.len() - TS_LEN];
        let (tag, encoded) = tagged_key.split_last().expect("each sort key has a tag");
        let tag = TAGS[usize::from(*tag)];

        if *encoded != *self.encoded {
            self.finish()?;
            encoded.clone_into(&mut self.encoded);
            self.is_decided = false;
        }

        let is_wanted = match tag {
            Tag::LongValue | Tag::CopiedLongValue => self
                .awaited
                .take_if(|awaited| *awaited == (tag, ts))
                .is_some(),
            _ => !std::mem::replace(&mut self.is_decided, true),
        };
        if !is_wanted {
            return Ok(None);
        }

        let (kind, value) = match tag {
            Tag::Commit | Tag::CopiedCommit => {
                let write = Write::parse(value).map_err(damaged)?;

                if write.write_type == WriteType::Put && write.short_value.is_none() {
                    self.awaited = Some(match tag {
                        Tag::Commit => (Tag::LongValue, write.start_ts),
                        _ => (Tag::CopiedLongValue, write.start_ts),
                    });
                    return Ok(None);
                }
                (KeyKind::Txn, write.short_value)
            }
            Tag::LongValue | Tag::CopiedLongValue => (KeyKind::Txn, Some(value.to_vec())),
            Tag::Raw | Tag::CopiedRaw => return raw_change(encoded, value).map(Some),
            Tag::ReplacedCommit => (KeyKind::Txn, None),
            Tag::ReplacedRaw => (KeyKind::Raw, None),
        };

        Ok(Some(Change {
            kind,
            key: Key::raw_from_encoded(encoded).map_err(damaged)?,
            value,
            expires_at: None,
        }))
    }
}

impl Folded {
    /// Passes the changes to `visit` in key order.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(Change) -> Result<()>) -> Result<()> {
        let mut current = Current::default();

        self.0.for_each(|sort_key, value| {
            current.advance(sort_key, value)?.map_or(Ok(()), &mut visit)
        })?;
        current.finish()
    }
}

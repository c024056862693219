//! Folds a span of a log into the last change of each key, in bounded memory.
//!
//! The log is a set of entries without an order, and has duplicates. They are sorted by key, then
//! with the commits before the long values, then from the newest to the oldest. So the first entry
//! of a key is its last commit, and that commit's value follows.

use std::ops::ControlFlow;

use api_version::{ApiV2, ApiVersion, KvFormat as _};
use kvproto::brpb::{DataFileInfo, FileType};
use log_format::internal::term_of;
use txn_types::{Key, TS_LEN, TimeStamp, Write, WriteType};

use super::flushes::Flush;
use super::stored::StoredLog;
use crate::import::{Run as _, Sorted, Sorter, temporary_file_error};
use crate::ingest::REGION_BYTES;
use crate::session::Session;
use crate::{Error, KeyKind, Result};

/// The byte between the key and the timestamp of a sorted entry.
const COMMIT_TAG: u8 = 0;
const RAW_TAG: u8 = 1;
const LONG_VALUE_TAG: u8 = 2;

/// The last change of a key.
pub(crate) struct Change {
    pub(crate) kind: KeyKind,
    /// With the prefix of its keyspace in the source.
    pub(crate) key: Vec<u8>,
    /// `None` for a deletion.
    pub(crate) value: Option<Vec<u8>>,
    /// When a raw value expires, in seconds since the Unix epoch.
    pub(crate) expires_at: Option<u64>,
}

/// The sorted entries of a span.
pub(crate) struct Folded(Sorted);

fn damaged(error: impl ToString) -> Error {
    Error::Damaged(format!(
        "the log has a malformed entry: {}",
        error.to_string()
    ))
}

/// Reads the commits above `after` and up to `until`.
pub(crate) fn fold(
    session: &Session<'_>,
    log: &StoredLog,
    after: TimeStamp,
    until: TimeStamp,
) -> Result<Folded> {
    let spawner = session.runtime().spawner.clone();
    let sorter = Sorter::new(&std::env::temp_dir(), spawner, Vec::new(), REGION_BYTES);
    let mut sorter = sorter.map_err(temporary_file_error)?;

    let has_raw_keys = session.cluster.api_version == ApiVersion::V2;
    let is_in_span = |ts| after < ts && ts <= until;

    for (object, info) in pieces_of(log, after.into_inner(), until.into_inner()) {
        session.check_stop()?;

        for (versioned_key, value) in log.read(object, info)?.entries() {
            let (key, ts) = Key::split_on_ts_for(versioned_key).map_err(damaged)?;

            let tag = if info.get_cf() == "write" {
                let write_type = Write::parse(value).map_err(damaged)?.write_type;
                Some(COMMIT_TAG).filter(|_| write_type.is_data() && is_in_span(ts))
            } else if has_raw_keys && KeyKind::Raw.in_all_keyspaces().contains(key) {
                Some(RAW_TAG).filter(|_| is_in_span(ts))
            } else {
                Some(LONG_VALUE_TAG).filter(|_| ts <= until)
            };

            if let Some(tag) = tag {
                let sort_key = [key, &[tag], &versioned_key[key.len()..]].concat();
                sorter
                    .push(&sort_key, value)
                    .map_err(temporary_file_error)?;
            }
        }
    }
    sorter.finish().map(Folded).map_err(temporary_file_error)
}

/// Returns the pieces that the span needs, in the order in which their entries were written.
///
/// The order matters only for a pipelined transaction, which may write several long values under
/// one key and timestamp. The sorter keeps the last.
fn pieces_of(log: &StoredLog, after: u64, until: u64) -> Vec<(&str, &DataFileInfo)> {
    // Deletes remove the values of transactions that were rolled back, and no commit names those.
    let mut pieces = Vec::from_iter(log.flushes.iter().flat_map(Flush::pieces));
    pieces.retain(|(_, piece)| piece.get_field_type() == FileType::Put && piece.min_ts <= until);

    let has_commits = |piece: &DataFileInfo| piece.get_cf() == "write" && piece.max_ts > after;
    let with_commits = pieces.iter().filter(|(_, piece)| has_commits(piece));
    let oldest_start_ts = with_commits.map(|(_, piece)| piece.min_begin_ts_in_default_cf);
    let oldest_start_ts = oldest_start_ts.fold(after, u64::min);

    pieces.retain(|(_, piece)| match piece.get_cf() {
        "write" => has_commits(piece),
        _ => piece.max_ts >= oldest_start_ts,
    });

    // The epoch version of a key's region only grows, and within one version so does the term. The
    // sort is stable, and the flushes of one leader are in order already.
    pieces.sort_by_key(|(_, piece)| {
        let version = piece.region_epoch.first().map(|epoch| epoch.version);
        (version, term_of(piece))
    });
    pieces
}

/// The key whose entries are being read.
#[derive(Default)]
struct Current {
    encoded: Vec<u8>,
    /// The start timestamp of its last commit, while that waits for its long value.
    awaited: Option<TimeStamp>,
}

impl Current {
    fn finish(&self) -> Result<()> {
        match self.awaited {
            Some(start_ts) => Err(Error::Damaged(format!(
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

        let is_first = *encoded != *self.encoded;
        if is_first {
            self.finish()?;
            encoded.clone_into(&mut self.encoded);
        }

        let (kind, value, expires_at) = match *tag {
            COMMIT_TAG if is_first => {
                let write = Write::parse(value).map_err(damaged)?;
                if write.write_type == WriteType::Put && write.short_value.is_none() {
                    self.awaited = Some(write.start_ts);
                    return Ok(None);
                }
                (KeyKind::Txn, write.short_value, None)
            }
            RAW_TAG if is_first => {
                let raw = ApiV2::decode_raw_value(value).map_err(damaged)?;
                let value = (!raw.is_delete).then(|| raw.user_value.to_vec());
                (KeyKind::Raw, value, raw.expire_ts)
            }
            LONG_VALUE_TAG if self.awaited == Some(ts) => {
                self.awaited = None;
                (KeyKind::Txn, Some(value.to_vec()), None)
            }
            _ => return Ok(None),
        };

        Ok(Some(Change {
            kind,
            key: Key::raw_from_encoded(encoded).map_err(damaged)?,
            value,
            expires_at,
        }))
    }
}

impl Folded {
    /// Passes the changes to `visit` in key order.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(Change) -> Result<()>) -> Result<()> {
        let mut current = Current::default();
        let mut result = Ok(());

        for run in &self.0.runs {
            run.read(&mut |sort_key, value| {
                let change = current.advance(sort_key, value);
                result = change.and_then(|change| change.map_or(Ok(()), &mut visit));

                match result {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            })?;
            result.clone()?;
        }
        current.finish()
    }
}

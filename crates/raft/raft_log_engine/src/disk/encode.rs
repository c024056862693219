//! Encodes batches for raft-engine.
//!
//! A region has TiKV's layout: its entries, and its Raft state under the key `R`. An additional
//! key, which TiKV does not have, stores the log's first index. raft-engine forgets a compaction
//! once it has deleted the file that recorded it, although older entries may have been rewritten to
//! another file, so they would reappear at the next start. Recovery therefore compacts each log to
//! its stored first index again. An empty log has a first index above all indexes and is compacted
//! to it at once, because after an overwrite raft-engine may still find old entries after the last
//! new one.

use std::ops::RangeInclusive;

use kvproto_core::eraftpb::Entry;
use raft_engine::{Command, MessageExt};

use crate::span::{Span, Spans};
use crate::{Error, LogBatch, LogChange, Result};

/// The key of the Raft state.
pub(super) const STATE: &[u8] = b"R";
/// The key of the log's first index, a big-endian `u64`.
const FIRST_INDEX: &[u8] = b"first_index";
/// The first index of an empty log.
const NOWHERE: u64 = u64::MAX;
/// The Raft group id for data that belongs to no region.
pub(super) const STORE: u64 = 0;

/// Gives raft-engine the index of an entry.
pub(super) struct Indexed;

impl MessageExt for Indexed {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// An encoded batch, with the properties that its writer needs.
#[derive(Default)]
pub(super) struct Encoded {
    pub(super) batch: raft_engine::LogBatch,
    pub(super) removed: Vec<u64>,
    /// Whether the batch removes entries from the end of a log.
    pub(super) truncates: bool,
}

/// Validates and encodes a batch. An invalid append panics here, before anything is written.
pub(super) fn encode(
    batch: LogBatch,
    stored: impl Fn(u64) -> Span,
) -> raft_engine::Result<Encoded> {
    let mut encoded = Encoded::default();
    let mut spans = Spans::new(stored);
    for (region_id, change) in batch.into_changes() {
        let (before, after) = spans.follow(region_id, &change);
        let begins = |span: &Span| span.as_ref().map_or(NOWHERE, |span| *span.start());
        let ends = |span: &Span| span.as_ref().map(|span| *span.end());
        let into = &mut encoded.batch;
        match change {
            LogChange::Append(entries) => {
                let from = entries.first().map(|entry| entry.index);
                encoded.truncates |= from <= ends(&before);
                into.add_entries::<Indexed>(region_id, &entries)?;
            }
            LogChange::State(state) => into.put_message(region_id, STATE.to_vec(), &state)?,
            LogChange::Compact(_) if begins(&before) == begins(&after) => {}
            LogChange::Compact(_) => {
                encoded.truncates |= after.is_none();
                let index = begins(&after);
                into.add_command(region_id, Command::Compact { index });
            }
            LogChange::Remove => {
                encoded.truncates = true;
                encoded.removed.push(region_id);
                into.add_command(region_id, Command::Clean);
                // The removal has deleted the first index too.
                continue;
            }
        }
        if begins(&before) != begins(&after) {
            let index = begins(&after).to_be_bytes();
            into.put(region_id, FIRST_INDEX.to_vec(), index.to_vec())?;
        }
    }
    Ok(encoded)
}

/// Compacts a region to its stored first index if older entries have reappeared. Fails if the log
/// starts after that index.
pub(super) fn compact_again(
    region_id: u64,
    stored: &RangeInclusive<u64>,
    first_index: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
) -> Result<Option<Command>> {
    let start = *stored.start();
    let index = first_index(FIRST_INDEX).and_then(|index| index.try_into().ok());
    match index.map(u64::from_be_bytes) {
        Some(index) if index == start => Ok(None),
        Some(index) if index > start => Ok(Some(Command::Compact { index })),
        _ => Err(Error::Corruption(format!(
            "the log of region {region_id} begins with entry {start}, and those before it are missing"
        ))),
    }
}

//! Reads the values that a scan finds in the default column family.
//!
//! The first few are point reads. After them an iterator pays off, because the values are in the
//! order of the scan. Between two values there may be any number of tombstones, such as those
//! outside the ranges of an index lookup. The engine stops a step that passes too many, and point
//! reads take over again.

use engine_traits::{Cf, IterOptions};
use kv::Snapshot;
use txn_types::TimeStamp;

use super::Direction;
use crate::cursor::Cursor;
use crate::view::load_long_value;
use crate::{CfStatistics, Error, ReadView, Result};

const POINT_READS: usize = 4;
/// The tombstones and other hidden entries that one step may pass. They take a few times as long as
/// a point read.
const SKIPPED_MAX: u64 = 256;

pub(super) struct LongValues<S: Snapshot> {
    /// The bounds of the scan.
    lower: Option<Vec<u8>>,
    upper: Option<Vec<u8>>,
    point_reads: usize,
    /// The cursor takes over after this many point reads. It doubles whenever the cursor gives up.
    point_reads_max: usize,
    cursor: Option<Cursor<S::Iter>>,
    /// The value of the last point read, or the cursor's last target.
    buffer: Vec<u8>,
    statistics: CfStatistics,
}

impl<S: Snapshot> LongValues<S> {
    pub(super) fn new(lower: Option<Vec<u8>>, upper: Option<Vec<u8>>) -> Self {
        Self {
            lower,
            upper,
            point_reads: 0,
            point_reads_max: POINT_READS,
            cursor: None,
            buffer: Vec::new(),
            statistics: CfStatistics::default(),
        }
    }

    /// Returns the value that a transaction wrote to a key. The keys of the calls must be in the
    /// order of `direction`.
    pub(super) fn get(
        &mut self,
        snapshot: &S,
        view: &ReadView,
        direction: Direction,
        user_key: &[u8],
        start_ts: TimeStamp,
    ) -> Result<&[u8]> {
        if self.point_reads == self.point_reads_max {
            match self.move_cursor(snapshot, view, direction, user_key, start_ts) {
                Ok(()) => {
                    let cursor = self.cursor.as_ref().expect("it has just moved");
                    return Ok(cursor.value());
                }
                Err(error) if error.has_skipped_too_many() => self.close_cursor(),
                Err(error) => return Err(error),
            }
        }

        self.point_reads += 1;
        self.buffer = load_long_value(
            snapshot,
            user_key,
            start_ts,
            &view.read_options(),
            &mut self.statistics,
        )?;
        Ok(&self.buffer)
    }

    /// Moves the cursor to a value, and opens it first if necessary.
    fn move_cursor(
        &mut self,
        snapshot: &S,
        view: &ReadView,
        direction: Direction,
        user_key: &[u8],
        start_ts: TimeStamp,
    ) -> Result<()> {
        user_key.clone_into(&mut self.buffer);
        codec::number::encode_u64_desc(&mut self.buffer, start_ts.into_inner());

        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            none => {
                let options = IterOptions {
                    lower: self.lower.clone(),
                    upper: self.upper.clone(),
                    fill_cache: view.fill_cache,
                    max_skipped_internal: SKIPPED_MAX,
                    ..IterOptions::default()
                };
                let cursor = none.insert(Cursor::new(snapshot.iter(Cf::Default, options)?));
                cursor.seek(&self.buffer)?;
                cursor
            }
        };

        let is_valid = match direction {
            Direction::Forward => cursor.near_seek(&self.buffer)?,
            Direction::Backward => cursor.near_seek_for_prev(&self.buffer)?,
        };
        if !is_valid || cursor.key() != self.buffer {
            return Err(Error::DefaultNotFound {
                key: self.buffer.clone(),
            });
        }

        cursor.count_processed();
        Ok(())
    }

    fn close_cursor(&mut self) {
        if let Some(mut cursor) = self.cursor.take() {
            self.statistics.add(&cursor.take_statistics());
        }
        self.point_reads_max *= 2;
    }

    pub(super) fn take_statistics(&mut self) -> CfStatistics {
        if let Some(cursor) = &mut self.cursor {
            self.statistics.add(&cursor.take_statistics());
        }
        std::mem::take(&mut self.statistics)
    }
}

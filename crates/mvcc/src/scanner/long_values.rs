//! Reads the values that a scan finds in the default column family.
//!
//! The first few are point reads. After them an iterator pays off, because the values are in the
//! order of the scan.

use engine_traits::{Cf, IterOptions};
use kv::Snapshot;
use txn_types::TimeStamp;

use super::Direction;
use crate::cursor::Cursor;
use crate::view::load_long_value;
use crate::{CfStatistics, Error, ReadView, Result};

const POINT_READS: usize = 4;

pub(super) struct LongValues<S: Snapshot> {
    /// The bounds of the scan, until the cursor exists.
    lower: Option<Vec<u8>>,
    upper: Option<Vec<u8>>,
    point_reads: usize,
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
        (user_key, start_ts): (&[u8], TimeStamp),
    ) -> Result<&[u8]> {
        if self.point_reads < POINT_READS {
            self.point_reads += 1;
            self.buffer = load_long_value(
                snapshot,
                user_key,
                start_ts,
                &view.read_options(),
                &mut self.statistics,
            )?;
            return Ok(&self.buffer);
        }
        user_key.clone_into(&mut self.buffer);
        codec::number::encode_u64_desc(&mut self.buffer, start_ts.into_inner());
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            none => {
                let options = IterOptions {
                    lower: self.lower.take(),
                    upper: self.upper.take(),
                    fill_cache: view.fill_cache,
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
        Ok(cursor.value())
    }

    pub(super) fn take_statistics(&mut self) -> CfStatistics {
        if let Some(cursor) = &mut self.cursor {
            self.statistics.add(&cursor.take_statistics());
        }
        std::mem::take(&mut self.statistics)
    }
}

//! Row format 2: a marker, flags, the counts and the ids of the columns with a value and of those
//! that are NULL, the end of each value, and the values. A large row has wider ids and offsets.

use sql_types::datum::{take, unsigned_cell};
use sql_types::{Error, Result};

pub(super) const MARKER: u8 = 0x80;
/// The marker, the flags and both counts.
const FIXED_BYTES: usize = 6;
const LARGE_FLAG: u8 = 1;

/// Where a row has a column.
#[derive(Clone, Copy)]
pub(super) enum Slot {
    /// It is the value with this index.
    Value(usize),
    Null,
    Absent,
}

pub(super) struct Row<'a> {
    /// All up to the last id. Rows with equal headers have equal slots.
    pub(super) header: &'a [u8],
    is_large: bool,
    value_count: usize,
    ends: &'a [u8],
    data: &'a [u8],
}

fn malformed() -> Error {
    Error::corrupt("malformed row")
}

impl<'a> Row<'a> {
    #[inline(always)]
    pub(super) fn parse(mut bytes: &'a [u8]) -> Result<Row<'a>> {
        let &[
            MARKER,
            flags,
            values_low,
            values_high,
            nulls_low,
            nulls_high,
            ..,
        ] = bytes
        else {
            return Err(malformed());
        };
        let value_count = usize::from(u16::from_le_bytes([values_low, values_high]));
        let null_count = usize::from(u16::from_le_bytes([nulls_low, nulls_high]));

        let is_large = flags & LARGE_FLAG != 0;
        let id_bytes = (value_count + null_count) * id_width(is_large);
        let end_width = if is_large { 4 } else { 2 };

        Ok(Row {
            header: take(&mut bytes, FIXED_BYTES + id_bytes)?,
            is_large,
            value_count,
            ends: take(&mut bytes, value_count * end_width)?,
            data: bytes,
        })
    }

    pub(super) fn find(&self, id: i64) -> Slot {
        let mut stored_ids = self.header[FIXED_BYTES..].chunks(id_width(self.is_large));

        match stored_ids.position(|stored| unsigned_cell(stored) == Ok(id as u64)) {
            Some(index) if index < self.value_count => Slot::Value(index),
            Some(_) => Slot::Null,
            None => Slot::Absent,
        }
    }

    /// Returns the cell of a [`Slot::Value`].
    #[inline(always)]
    pub(super) fn cell(&self, index: usize) -> Result<&'a [u8]> {
        let end_of = |index: usize| match self.is_large {
            true => u32::from_le_bytes(self.ends.as_chunks().0[index]) as usize,
            false => u16::from_le_bytes(self.ends.as_chunks().0[index]).into(),
        };

        let start = index.checked_sub(1).map_or(0, end_of);
        self.data.get(start..end_of(index)).ok_or_else(malformed)
    }
}

#[inline(always)]
fn id_width(is_large: bool) -> usize {
    if is_large { 4 } else { 1 }
}

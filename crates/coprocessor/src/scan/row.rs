//! Row format 2: a marker, flags, the counts and the ids of the columns with a value and of those
//! that are NULL, the end of each value, and the values. A large row has wider ids and offsets.

use sql_types::datum::{take, unsigned_cell};
use sql_types::{Error, Result};

pub(super) const MARKER: u8 = 0x80;
const FIXED_BYTES: usize = 6;

/// Where a row has a column.
#[derive(Clone, Copy)]
pub(super) enum Slot {
    Value(usize),
    Null,
    Absent,
}

pub(super) struct Row<'a> {
    /// All up to the last id. Rows with equal headers have equal slots.
    pub(super) header: &'a [u8],
    is_large: bool,
    values: usize,
    ends: &'a [u8],
    data: &'a [u8],
}

fn malformed() -> Error {
    Error::corrupt("malformed row")
}

impl<'a> Row<'a> {
    #[inline(always)]
    pub(super) fn parse(mut bytes: &'a [u8]) -> Result<Row<'a>> {
        let &[MARKER, flags, a, b, c, d, ..] = bytes else {
            return Err(malformed());
        };
        let (values, nulls) = (
            usize::from(u16::from_le_bytes([a, b])),
            usize::from(u16::from_le_bytes([c, d])),
        );
        let is_large = flags & 1 != 0;
        let (id_bytes, end_bytes) = if is_large { (4, 4) } else { (1, 2) };
        Ok(Row {
            header: take(&mut bytes, FIXED_BYTES + (values + nulls) * id_bytes)?,
            is_large,
            values,
            ends: take(&mut bytes, values * end_bytes)?,
            data: bytes,
        })
    }

    pub(super) fn find(&self, id: i64) -> Slot {
        let mut ids = self.header[FIXED_BYTES..].chunks(if self.is_large { 4 } else { 1 });
        match ids.position(|it| unsigned_cell(it).is_ok_and(|it| it == id as u64)) {
            Some(index) if index < self.values => Slot::Value(index),
            Some(_) => Slot::Null,
            None => Slot::Absent,
        }
    }

    /// Returns the cell of a [`Slot::Value`].
    #[inline(always)]
    pub(super) fn cell(&self, index: usize) -> Result<&'a [u8]> {
        let end = |index: usize| match self.is_large {
            true => u32::from_le_bytes(self.ends.as_chunks().0[index]) as usize,
            false => u16::from_le_bytes(self.ends.as_chunks().0[index]).into(),
        };
        self.data
            .get(index.checked_sub(1).map_or(0, end)..end(index))
            .ok_or_else(malformed)
    }
}

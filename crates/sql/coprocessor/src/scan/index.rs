//! Decodes the entries of an index.
//!
//! The key has the indexed values, with sort keys in place of strings, and then the handle unless
//! the entry is unique. A value of more than 9 bytes has the length of its tail, a version if the
//! table has a common handle, options, and the tail. The options are a common handle, a partition
//! id, and a row of restored data: what the sort keys have lost.

use codec::bytes::decode_bytes;
use codec::number::{decode_i64, decode_u64};
use sql_expr::EvalContext;
use sql_types::datum::{self, take};
use sql_types::{Column, Error, EvalType, FieldType, Result, take_prefix};
use tipb::IndexScan;

use super::row::{Row, Slot};
use super::{PARTITION_ID, PHYSICAL_TABLE_ID, index_datums_of, table_id_of};
use crate::batch::{Pair, PairRun};

/// A value of up to this length has no options.
const SHORT_VALUE_BYTES_MAX: usize = 9;

// The tags of the options.
const VERSION: u8 = 0x7d;
const PARTITION: u8 = 0x7e;
const COMMON_HANDLE: u8 = 0x7f;

#[derive(Default)]
struct IndexValue<'a> {
    has_version: bool,
    common_handle: Option<&'a [u8]>,
    partition_id: Option<i64>,
    restored: Option<Row<'a>>,
    /// Starts with the integer handle of a unique entry.
    tail: &'a [u8],
}

impl<'a> IndexValue<'a> {
    fn parse(mut bytes: &'a [u8]) -> Result<IndexValue<'a>> {
        let mut value = IndexValue::default();

        if bytes.len() > SHORT_VALUE_BYTES_MAX {
            let tail_bytes = usize::from(take(&mut bytes, 1)?[0]);
            let option_bytes = bytes.len().wrapping_sub(tail_bytes);
            value.parse_options(take(&mut bytes, option_bytes)?)?;
        }

        value.tail = bytes;
        Ok(value)
    }

    fn parse_options(&mut self, mut options: &'a [u8]) -> Result<()> {
        self.has_version = take_prefix(&mut options, &[VERSION, 1]);

        if take_prefix(&mut options, &[COMMON_HANDLE]) {
            let length = take(&mut options, 2)?;
            let length = u16::from_be_bytes([length[0], length[1]]);
            self.common_handle = Some(take(&mut options, length.into())?);
        }
        if take_prefix(&mut options, &[PARTITION]) {
            self.partition_id = Some(decode_i64(&mut options)?);
        }
        if !options.is_empty() {
            self.restored = Some(Row::parse(options)?);
        }
        Ok(())
    }

    /// Returns the restored data of a column, if it has any.
    fn restored_cell(&self, column_id: i64) -> Result<Option<&'a [u8]>> {
        match self.restored.as_ref().map(|row| (row, row.find(column_id))) {
            Some((row, Slot::Value(index))) => row.cell(index).map(Some),
            _ => Ok(None),
        }
    }

    /// Decodes a datum of the key or of the handle, with its restored data.
    fn decode(
        &self,
        cx: &mut EvalContext,
        (column_id, field_type): (i64, &FieldType),
        datum: &[u8],
        to: &mut Column,
    ) -> Result<()> {
        let restored = match field_type.eval_type == EvalType::String && !datum::is_null(datum) {
            true => self.restored_cell(column_id)?,
            false => None,
        };

        match restored {
            None => return datum::decode(datum, field_type, &cx.zone, to),
            // A sort key of bytes has lost only the spaces at its end, and the cell counts them.
            Some(cell) if self.has_version && field_type.collation.is_bytewise() => {
                let spaces = u16::try_from(datum::unsigned_cell(cell)?).map_err(Error::corrupt)?;
                cx.meter.reserve(spaces.into())?;

                let mut text = decode_bytes(&mut &datum[1..])?;
                text.resize(text.len() + usize::from(spaces), b' ');
                to.push_bytes(&text);
            }
            Some(text) => to.push_bytes(text),
        }
        Ok(())
    }
}

/// The columns are the indexed ones, those of the handle, and those for the partition id.
pub(super) struct IndexDecoder {
    column_ids: Vec<i64>,
    /// The offsets of the columns of the handle.
    handle: std::ops::Range<usize>,
    has_int_handle: bool,
}

impl IndexDecoder {
    pub(super) fn new(scan: &IndexScan) -> Result<IndexDecoder> {
        let columns = scan.get_columns();
        let column_ids = Vec::from_iter(columns.iter().map(|column| column.get_column_id()));

        let is_partition = |id: &&i64| matches!(**id, PARTITION_ID | PHYSICAL_TABLE_ID);
        let handle_end =
            column_ids.len() - column_ids.iter().rev().take_while(is_partition).count();
        let has_int_handle = columns[..handle_end]
            .last()
            .is_some_and(|column| column.get_pk_handle());

        let handle_columns = match has_int_handle {
            true => 1,
            false => scan.get_primary_column_ids().len(),
        };
        let Some(handle_start) = handle_end.checked_sub(handle_columns) else {
            return Err(Error::plan("an index scan lacks the columns of its handle"));
        };

        Ok(IndexDecoder {
            column_ids,
            handle: handle_start..handle_end,
            has_int_handle,
        })
    }

    pub(super) fn decode(
        &self,
        cx: &mut EvalContext,
        pairs: PairRun<'_>,
        schema: &[FieldType],
        to: &mut [Column],
    ) -> Result<()> {
        pairs
            .iter()
            .try_for_each(|pair| self.decode_entry(cx, pair, schema, to))
    }

    fn decode_entry(
        &self,
        cx: &mut EvalContext,
        pair: Pair<'_>,
        schema: &[FieldType],
        to: &mut [Column],
    ) -> Result<()> {
        let mut datums = index_datums_of(pair.key)?;
        let mut value = IndexValue::parse(pair.value)?;

        for (offset, column) in to.iter_mut().enumerate() {
            if offset == self.handle.start {
                // The key of a global index may name the partition before the handle.
                if take_prefix(&mut datums, &[PARTITION]) {
                    value.partition_id = Some(decode_i64(&mut datums)?);
                }
                datums = value.common_handle.unwrap_or(datums);
            }

            if offset >= self.handle.end {
                let partition_id = value.partition_id.unwrap_or(table_id_of(pair.key)?);
                column.push_word(partition_id as u64);
            } else if offset == self.handle.start && self.has_int_handle && datums.is_empty() {
                column.push_word(decode_u64(&mut value.tail)?);
            } else {
                let described = (self.column_ids[offset], &schema[offset]);
                value.decode(cx, described, datum::split(&mut datums)?, column)?;
            }
        }
        Ok(())
    }
}

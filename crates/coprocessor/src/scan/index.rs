//! Decodes the entries of an index.
//!
//! The key has the indexed values, with sort keys in place of strings, and then the handle unless
//! the entry is unique. A value of more than 9 bytes has the length of its tail, a version if the
//! table has a common handle, options, and the tail. The options are a common handle, a partition
//! id, and a row of restored data: what the sort keys have lost.

use codec::bytes::decode_bytes;
use codec::number::{decode_i64, decode_u64};
use sql_types::datum::{self, take};
use sql_types::{Column, Context, Error, EvalType, FieldType, Result};
use tipb::IndexScan;

use super::row::{Row, Slot};
use super::{PARTITION_ID, PHYSICAL_TABLE_ID, index_datums_of, table_id_of};
use crate::batch::Pairs;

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

/// Takes the byte `tag` if it is next.
fn accept(input: &mut &[u8], tag: u8) -> bool {
    input.first() == Some(&tag) && input.split_off_first().is_some()
}

impl<'a> IndexValue<'a> {
    fn parse(mut bytes: &'a [u8]) -> Result<IndexValue<'a>> {
        let mut value = IndexValue::default();
        if bytes.len() > 9 {
            let tail_bytes = usize::from(take(&mut bytes, 1)?[0]);
            let option_bytes = bytes.len().wrapping_sub(tail_bytes);
            let mut options = take(&mut bytes, option_bytes)?;
            value.has_version = accept(&mut options, VERSION) && accept(&mut options, 1);
            if accept(&mut options, COMMON_HANDLE) {
                let length = take(&mut options, 2)?;
                value.common_handle = Some(take(
                    &mut options,
                    u16::from_be_bytes([length[0], length[1]]).into(),
                )?);
            }
            value.partition_id = accept(&mut options, PARTITION)
                .then(|| decode_i64(&mut options))
                .transpose()?;
            value.restored = (!options.is_empty())
                .then(|| Row::parse(options))
                .transpose()?;
        }
        value.tail = bytes;
        Ok(value)
    }

    /// Decodes a datum of the key or of the handle, with its restored data.
    fn decode(
        &self,
        cx: &Context,
        (id, field_type): (i64, &FieldType),
        found: &[u8],
        to: &mut Column,
    ) -> Result<()> {
        let is_string = field_type.eval_type == EvalType::String && !datum::is_null(found);
        let restored = self.restored.as_ref().filter(|_| is_string);
        let Some((row, Slot::Value(index))) = restored.map(|row| (row, row.find(id))) else {
            return datum::decode(found, field_type, &cx.zone, to);
        };
        if self.has_version && field_type.collation.is_bytewise() {
            let (mut text, spaces) = (
                decode_bytes(&mut &found[1..])?,
                datum::unsigned_cell(row.cell(index)?)?,
            );
            text.resize(
                text.len() + usize::from(u16::try_from(spaces).map_err(Error::corrupt)?),
                b' ',
            );
            to.push_bytes(&text);
        } else {
            to.push_bytes(row.cell(index)?);
        }
        Ok(())
    }
}

/// The columns are the indexed ones, those of the handle, and those for the partition id.
pub(super) struct IndexDecoder {
    ids: Vec<i64>,
    handle_start: usize,
    handle_end: usize,
    has_int_handle: bool,
}

impl IndexDecoder {
    pub(super) fn new(scan: &IndexScan) -> Result<IndexDecoder> {
        let ids = Vec::from_iter(scan.get_columns().iter().map(|it| it.get_column_id()));
        let extra = ids
            .iter()
            .rev()
            .take_while(|id| matches!(**id, PARTITION_ID | PHYSICAL_TABLE_ID));
        let handle_end = ids.len() - extra.count();
        let has_int_handle = scan.get_columns()[..handle_end]
            .last()
            .is_some_and(|it| it.get_pk_handle());
        let handle_start = handle_end.checked_sub(if has_int_handle {
            1
        } else {
            scan.get_primary_column_ids().len()
        });
        let handle_start = handle_start
            .ok_or_else(|| Error::plan("an index scan lacks the columns of its handle"))?;
        Ok(IndexDecoder {
            ids,
            handle_start,
            handle_end,
            has_int_handle,
        })
    }

    pub(super) fn decode(
        &self,
        cx: &Context,
        pairs: &Pairs,
        schema: &[FieldType],
        to: &mut [Column],
    ) -> Result<()> {
        for pair in pairs.iter() {
            let (mut rest, mut value) =
                (index_datums_of(pair.key)?, IndexValue::parse(pair.value)?);
            for (offset, to) in to.iter_mut().enumerate() {
                if offset == self.handle_start {
                    if accept(&mut rest, PARTITION) {
                        value.partition_id = Some(decode_i64(&mut rest)?);
                    }
                    rest = value.common_handle.unwrap_or(rest);
                }
                if offset >= self.handle_end {
                    to.push_word(value.partition_id.unwrap_or(table_id_of(pair.key)?) as u64);
                } else if offset == self.handle_start && self.has_int_handle && rest.is_empty() {
                    to.push_word(decode_u64(&mut value.tail)?);
                } else {
                    value.decode(
                        cx,
                        (self.ids[offset], &schema[offset]),
                        datum::split(&mut rest)?,
                        to,
                    )?;
                }
            }
        }
        Ok(())
    }
}

//! Decodes the rows of a table, in either row format.
//!
//! A column that a row lacks comes from the common handle, or has its default, or is NULL.

use codec::number::decode_i64;
use sql_types::field_type::flag;
use sql_types::{Column, Context, Error, FieldType, Result, datum};
use tipb::ColumnInfo;

use super::row::{MARKER, Row, Slot};
use super::{COMMIT_TS, PARTITION_ID, PHYSICAL_TABLE_ID, handle_of, table_id_of};
use crate::batch::{Pair, Pairs};

/// This many rows of a usual size fit the L1 cache.
const RUN_ROWS_MAX: usize = 64;

/// Returns a column that is not in the value of a row.
type Derive = fn(Pair<'_>) -> Result<i64>;

struct StoredColumn {
    offset: usize,
    id: i64,
    /// Where it is in a row with the last header.
    slot: Slot,
    handle_position: Option<usize>,
    /// A datum, or empty.
    default: Vec<u8>,
}

#[derive(Default)]
pub(super) struct TableDecoder {
    derived: Vec<(usize, Derive)>,
    stored: Vec<StoredColumn>,
    last_header: Vec<u8>,
}

impl StoredColumn {
    fn decode_absent(
        &self,
        cx: &mut Context,
        key: &[u8],
        field_type: &FieldType,
        to: &mut Column,
    ) -> Result<()> {
        let found = match self.handle_position {
            Some(position) => {
                let mut handle = handle_of(key)?;
                (0..=position).try_fold(handle, |_, _| datum::split(&mut handle))?
            }
            None if !self.default.is_empty() => &self.default,
            None if field_type.has(flag::NOT_NULL) => {
                return Err(Error::corrupt(format!(
                    "a row lacks the NOT NULL column {}",
                    self.id
                )));
            }
            None => &[0][..],
        };
        cx.take_bytes(found.len())?;
        datum::decode(found, field_type, &cx.zone, to)
    }
}

impl TableDecoder {
    pub(super) fn new(columns: &[ColumnInfo], primary_ids: &[i64]) -> TableDecoder {
        let (mut derived, mut stored) = (Vec::<(usize, Derive)>::new(), Vec::new());
        for (offset, column) in columns.iter().enumerate() {
            match column.get_column_id() {
                _ if column.get_pk_handle() => {
                    derived.push((offset, |it| Ok(decode_i64(&mut handle_of(it.key)?)?)))
                }
                PARTITION_ID | PHYSICAL_TABLE_ID => {
                    derived.push((offset, |it| table_id_of(it.key)))
                }
                COMMIT_TS => derived.push((offset, |it| Ok(it.commit_ts as i64))),
                id => stored.push(StoredColumn {
                    offset,
                    id,
                    slot: Slot::Absent,
                    handle_position: primary_ids.iter().position(|it| *it == id),
                    default: column.get_default_val().to_vec(),
                }),
            }
        }
        TableDecoder {
            derived,
            stored,
            last_header: Vec::new(),
        }
    }

    pub(super) fn reads_values(&self) -> bool {
        !self.stored.is_empty()
    }

    /// Keeps the marked columns, and returns a decoder for the others.
    pub(super) fn split_off(&mut self, is_marked: &[bool]) -> TableDecoder {
        TableDecoder {
            derived: self.derived.extract_if(.., |it| !is_marked[it.0]).collect(),
            stored: self
                .stored
                .extract_if(.., |it| !is_marked[it.offset])
                .collect(),
            last_header: Vec::new(),
        }
    }

    pub(super) fn decode(
        &mut self,
        cx: &mut Context,
        (pairs, rows): (&Pairs, &[u16]),
        schema: &[FieldType],
        to: &mut [Column],
    ) -> Result<()> {
        let mut run = Vec::with_capacity(rows.len().min(RUN_ROWS_MAX));
        for pair in rows.iter().map(|row| pairs.get((*row).into())) {
            for (offset, derive) in &self.derived {
                to[*offset].push_word(derive(pair)? as u64);
            }
            match pair.value {
                _ if self.stored.is_empty() => {}
                [MARKER, ..] => {
                    let row = Row::parse(pair.value)?;
                    if row.header != self.last_header {
                        self.decode_run(cx, &mut run, schema, to)?;
                        row.header.clone_into(&mut self.last_header);
                        self.stored
                            .iter_mut()
                            .for_each(|it| it.slot = row.find(it.id));
                    } else if run.len() == RUN_ROWS_MAX {
                        self.decode_run(cx, &mut run, schema, to)?;
                    }
                    run.push((pair.key, row));
                }
                _ => {
                    self.decode_run(cx, &mut run, schema, to)?;
                    self.decode_format_1(cx, pair, schema, to)?;
                }
            }
        }
        self.decode_run(cx, &mut run, schema, to)
    }

    /// Takes keys with rows of format 2 that have the last header, and decodes them by column.
    fn decode_run(
        &self,
        cx: &mut Context,
        run: &mut Vec<(&[u8], Row<'_>)>,
        schema: &[FieldType],
        to: &mut [Column],
    ) -> Result<()> {
        if run.is_empty() {
            return Ok(());
        }
        let cells = &mut [&[][..]; RUN_ROWS_MAX][..run.len()];
        for column in &self.stored {
            let (field_type, to) = (&schema[column.offset], &mut to[column.offset]);
            match column.slot {
                Slot::Value(index) => {
                    // A lazy iterator over the cells would cost a call for each.
                    for (cell, (_, row)) in cells.iter_mut().zip(&*run) {
                        *cell = row.cell(index)?;
                    }
                    datum::decode_cells(cells.iter().copied().map(Ok), field_type, &cx.zone, to)?
                }
                Slot::Null => run.iter().for_each(|_| to.push_null()),
                Slot::Absent => run
                    .iter()
                    .try_for_each(|(key, _)| column.decode_absent(cx, key, field_type, to))?,
            }
        }
        run.clear();
        Ok(())
    }

    /// The row has a datum with the id before each value, or a single NULL.
    fn decode_format_1(
        &self,
        cx: &mut Context,
        pair: Pair<'_>,
        schema: &[FieldType],
        to: &mut [Column],
    ) -> Result<()> {
        let (mut rest, mut cells) = (pair.value, Vec::new());
        while !rest.is_empty() && !datum::is_null(pair.value) {
            cells.push((
                datum::integer(datum::split(&mut rest)?)? as i64,
                datum::split(&mut rest)?,
            ));
        }
        for column in &self.stored {
            let (field_type, to) = (&schema[column.offset], &mut to[column.offset]);
            match cells.iter().find(|(id, _)| *id == column.id) {
                Some((_, found)) => datum::decode(found, field_type, &cx.zone, to)?,
                None => column.decode_absent(cx, pair.key, field_type, to)?,
            }
        }
        Ok(())
    }
}

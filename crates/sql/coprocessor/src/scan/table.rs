//! Decodes the rows of a table, in either row format.
//!
//! A column that a row lacks comes from the common handle, or has its default, or is NULL.

use codec::number::decode_i64;
use sql_expr::EvalContext;
use sql_types::field_type::flag;
use sql_types::{Column, Error, FieldType, Result, datum, datum_flag};
use tipb::ColumnInfo;

use super::row::{MARKER, Row, Slot};
use super::{COMMIT_TS, PARTITION_ID, PHYSICAL_TABLE_ID, handle_of, table_id_of};
use crate::batch::{Pair, PairRun};

/// This many rows of a usual size fit the L1 cache.
const RUN_ROWS_MAX: usize = 64;

/// Returns a column that is not in the value of a row.
type Derive = fn(Pair<'_>) -> Result<i64>;

struct DerivedColumn {
    offset: usize,
    derive: Derive,
}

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
    derived: Vec<DerivedColumn>,
    stored: Vec<StoredColumn>,
    last_header: Vec<u8>,
}

/// Consecutive rows of format 2 that have one header, with their keys.
type Run<'a> = Vec<(&'a [u8], Row<'a>)>;

fn derivation_of(column: &ColumnInfo) -> Option<Derive> {
    match column.get_column_id() {
        _ if column.get_pk_handle() => Some(|pair| Ok(decode_i64(&mut handle_of(pair.key)?)?)),
        PARTITION_ID | PHYSICAL_TABLE_ID => Some(|pair| table_id_of(pair.key)),
        COMMIT_TS => Some(|pair| Ok(pair.commit_ts as i64)),
        _ => None,
    }
}

impl StoredColumn {
    fn decode_absent(
        &self,
        cx: &mut EvalContext,
        key: &[u8],
        field_type: &FieldType,
        to: &mut Column,
    ) -> Result<()> {
        let datum = match self.handle_position {
            Some(position) => {
                let mut handle = handle_of(key)?;
                for _ in 0..position {
                    datum::split(&mut handle)?;
                }
                datum::split(&mut handle)?
            }
            None if !self.default.is_empty() => {
                // Each row gets a copy, however short the row is.
                cx.meter.reserve(self.default.len())?;
                &self.default
            }
            None if field_type.has(flag::NOT_NULL) => {
                let reason = format!("a row lacks the NOT NULL column {}", self.id);
                return Err(Error::corrupt(reason));
            }
            None => &[datum_flag::NULL][..],
        };

        datum::decode(datum, field_type, &cx.zone, to)
    }
}

impl TableDecoder {
    pub(super) fn new(columns: &[ColumnInfo], primary_ids: &[i64]) -> TableDecoder {
        let mut decoder = TableDecoder::default();

        for (offset, column) in columns.iter().enumerate() {
            let id = column.get_column_id();
            match derivation_of(column) {
                Some(derive) => decoder.derived.push(DerivedColumn { offset, derive }),
                None => decoder.stored.push(StoredColumn {
                    offset,
                    id,
                    slot: Slot::Absent,
                    handle_position: primary_ids.iter().position(|primary| *primary == id),
                    default: column.get_default_val().to_vec(),
                }),
            }
        }
        decoder
    }

    pub(super) fn reads_values(&self) -> bool {
        !self.stored.is_empty()
    }

    /// Keeps the marked columns, and returns a decoder for the others.
    pub(super) fn split_off(&mut self, is_marked: &[bool]) -> TableDecoder {
        let derived = self
            .derived
            .extract_if(.., |column| !is_marked[column.offset]);
        let stored = self
            .stored
            .extract_if(.., |column| !is_marked[column.offset]);

        TableDecoder {
            derived: derived.collect(),
            stored: stored.collect(),
            last_header: Vec::new(),
        }
    }

    pub(super) fn decode(
        &mut self,
        cx: &mut EvalContext,
        pairs: PairRun<'_>,
        rows: &[u16],
        schema: &[FieldType],
        to: &mut [Column],
    ) -> Result<()> {
        let selected = || rows.iter().map(|row| pairs.get((*row).into()));

        for column in &self.derived {
            for pair in selected() {
                to[column.offset].push_word((column.derive)(pair)? as u64);
            }
        }
        if self.stored.is_empty() {
            return Ok(());
        }

        let mut run = Run::with_capacity(rows.len().min(RUN_ROWS_MAX));
        for pair in selected() {
            if pair.value.first() != Some(&MARKER) {
                self.decode_run(cx, &mut run, schema, to)?;
                self.decode_format_1(cx, pair, schema, to)?;
                continue;
            }

            let row = Row::parse(pair.value)?;
            if row.header != self.last_header {
                self.decode_run(cx, &mut run, schema, to)?;
                self.find_slots(cx, &row)?;
            } else if run.len() == RUN_ROWS_MAX {
                self.decode_run(cx, &mut run, schema, to)?;
            }
            run.push((pair.key, row));
        }
        self.decode_run(cx, &mut run, schema, to)
    }

    fn find_slots(&mut self, cx: &mut EvalContext, row: &Row<'_>) -> Result<()> {
        cx.meter.work(self.stored.len() * row.header.len())?;

        row.header.clone_into(&mut self.last_header);
        for column in &mut self.stored {
            column.slot = row.find(column.id);
        }
        Ok(())
    }

    /// Decodes the rows of a run by column, and empties it.
    fn decode_run(
        &self,
        cx: &mut EvalContext,
        run: &mut Run<'_>,
        schema: &[FieldType],
        to: &mut [Column],
    ) -> Result<()> {
        if run.is_empty() {
            return Ok(());
        }

        let cells = &mut [&[][..]; RUN_ROWS_MAX][..run.len()];
        for column in &self.stored {
            let field_type = &schema[column.offset];
            let to = &mut to[column.offset];

            match column.slot {
                Slot::Value(index) => {
                    // A lazy iterator over the cells would cost a call for each.
                    for (cell, (_, row)) in cells.iter_mut().zip(&*run) {
                        *cell = row.cell(index)?;
                    }
                    datum::decode_cells(cells.iter().copied().map(Ok), field_type, &cx.zone, to)?;
                }
                Slot::Null => run.iter().for_each(|_| to.push_null()),
                Slot::Absent => {
                    for (key, _) in &*run {
                        column.decode_absent(cx, key, field_type, to)?;
                    }
                }
            }
        }

        run.clear();
        Ok(())
    }

    /// The row has a datum with the id before each value, or a single NULL.
    fn decode_format_1(
        &self,
        cx: &mut EvalContext,
        pair: Pair<'_>,
        schema: &[FieldType],
        to: &mut [Column],
    ) -> Result<()> {
        let mut rest = if datum::is_null(pair.value) {
            &[]
        } else {
            pair.value
        };
        let mut cells = Vec::new();
        while !rest.is_empty() {
            let id = datum::integer(datum::split(&mut rest)?)? as i64;
            cells.push((id, datum::split(&mut rest)?));
        }
        cx.meter.work(self.stored.len() * cells.len())?;

        for column in &self.stored {
            let field_type = &schema[column.offset];
            let to = &mut to[column.offset];

            match cells.iter().find(|(id, _)| *id == column.id) {
                Some((_, datum)) => datum::decode(datum, field_type, &cx.zone, to)?,
                None => column.decode_absent(cx, pair.key, field_type, to)?,
            }
        }
        Ok(())
    }
}

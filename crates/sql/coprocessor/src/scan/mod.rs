//! Table scans and index scans: they decode scanned pairs into columns.

mod index;
mod row;
mod table;

use codec::number::decode_i64;
use index::IndexDecoder;
use sql_expr::{EvalContext, all_rows};
use sql_types::{Error, EvalType, FieldType, Result};
use table::TableDecoder;
use tipb::{ColumnInfo, ExecType, Executor};

use crate::batch::{Batch, PairRun};
use crate::job::ScanPlan;

/// Twice the columns that a table of TiDB can have.
pub(crate) const COLUMNS_MAX: usize = 8192;
/// The ids of columns that are not stored.
const PARTITION_ID: i64 = -2;
const PHYSICAL_TABLE_ID: i64 = -3;
const COMMIT_TS: i64 = -5;

/// The length of `t`, a table id, and `_r` or `_i`.
const TABLE_PREFIX_BYTES: usize = 11;
const INDEX_ID_BYTES: usize = 8;

/// Returns what follows `t`, the table id and `_r`.
#[inline]
pub(crate) fn handle_of(key: &[u8]) -> Result<&[u8]> {
    match key.split_at_checked(TABLE_PREFIX_BYTES) {
        Some(([b't', .., b'_', b'r'], handle)) => Ok(handle),
        _ => Err(Error::corrupt("a key is not that of a table row")),
    }
}

/// Returns what follows `t`, the table id, `_i` and the index id.
pub(crate) fn index_datums_of(key: &[u8]) -> Result<&[u8]> {
    let datums = match key.split_at_checked(TABLE_PREFIX_BYTES) {
        Some(([b't', .., b'_', b'i'], rest)) => rest.get(INDEX_ID_BYTES..),
        _ => None,
    };

    datums.ok_or_else(|| Error::corrupt("a key is not that of an index entry"))
}

fn table_id_of(key: &[u8]) -> Result<i64> {
    Ok(decode_i64(&mut key.get(1..).unwrap_or_default())?)
}

fn type_of(column: &ColumnInfo) -> Result<FieldType> {
    let field_type = FieldType::of_column(column)?;
    let id = column.get_column_id();

    let is_number =
        column.get_pk_handle() || matches!(id, PARTITION_ID | PHYSICAL_TABLE_ID | COMMIT_TS);
    if is_number && field_type.eval_type != EvalType::Int {
        return Err(Error::plan(format!("the column {id} must be an integer")));
    }
    Ok(field_type)
}

pub(crate) fn schema_of(columns: &[ColumnInfo]) -> Result<Vec<FieldType>> {
    if columns.len() > COLUMNS_MAX {
        return Err(Error::plan(format!(
            "a scan has more than {COLUMNS_MAX} columns"
        )));
    }

    columns.iter().map(type_of).collect()
}

enum Decoder {
    Table {
        first: TableDecoder,
        /// Decodes the columns that a filter does not read, for the rows that pass it.
        rest: TableDecoder,
    },
    Index(IndexDecoder),
}

pub(crate) struct Scan {
    pub(crate) schema: Vec<FieldType>,
    pub(crate) plan: ScanPlan,
    decoder: Decoder,
}

impl Scan {
    pub(crate) fn new(executor: &Executor) -> Result<Scan> {
        match (
            executor.get_tp(),
            executor.tbl_scan.as_ref(),
            executor.idx_scan.as_ref(),
        ) {
            (ExecType::TypeTableScan, Some(table), _) => {
                let mut scan = Scan::of_table(table.get_columns(), table.get_primary_column_ids())?;
                scan.plan.is_reversed = table.get_desc();
                Ok(scan)
            }
            (ExecType::TypeIndexScan, _, Some(index)) => Ok(Scan {
                schema: schema_of(index.get_columns())?,
                plan: ScanPlan {
                    is_reversed: index.get_desc(),
                    has_point_ranges: index.get_unique(),
                    ..ScanPlan::default()
                },
                decoder: Decoder::Index(IndexDecoder::new(index)?),
            }),
            _ => Err(Error::plan(
                "the first executor must be a table scan or an index scan",
            )),
        }
    }

    /// `primary_ids` are the columns of a common handle.
    pub(crate) fn of_table(columns: &[ColumnInfo], primary_ids: &[i64]) -> Result<Scan> {
        let schema = schema_of(columns)?;
        let decoder = TableDecoder::new(columns, primary_ids);

        let plan = ScanPlan {
            is_reversed: false,
            is_key_only: !decoder.reads_values(),
            needs_commit_ts: columns
                .iter()
                .any(|column| column.get_column_id() == COMMIT_TS),
            // Under a common handle, such a range may be the prefix of many keys.
            has_point_ranges: primary_ids.is_empty(),
        };
        Ok(Scan {
            schema,
            plan,
            decoder: Decoder::Table {
                first: decoder,
                rest: TableDecoder::default(),
            },
        })
    }

    /// Leaves the columns of a table that are not marked to [`Scan::decode_rest`].
    pub(crate) fn decode_first(&mut self, is_marked: &[bool]) {
        if let Decoder::Table { first, rest } = &mut self.decoder {
            *rest = first.split_off(is_marked);
        }
    }

    pub(crate) fn decode(&mut self, cx: &mut EvalContext, pairs: PairRun<'_>) -> Result<Batch> {
        // The columns copy the stored strings.
        cx.meter.reserve(pairs.byte_count())?;

        let mut batch = Batch::new(&self.schema, pairs.len());
        let columns = &mut batch.columns;
        match &mut self.decoder {
            Decoder::Table { first, .. } => {
                first.decode(cx, pairs, all_rows(pairs.len()), &self.schema, columns)?;
            }
            Decoder::Index(index) => index.decode(cx, pairs, &self.schema, columns)?,
        }
        Ok(batch)
    }

    /// Decodes the other columns of some rows into a batch that has only those rows.
    pub(crate) fn decode_rest(
        &mut self,
        cx: &mut EvalContext,
        pairs: PairRun<'_>,
        rows: &[u16],
        batch: &mut Batch,
    ) -> Result<()> {
        match &mut self.decoder {
            Decoder::Table { rest, .. } => {
                rest.decode(cx, pairs, rows, &self.schema, &mut batch.columns)
            }
            Decoder::Index(_) => Ok(()),
        }
    }
}

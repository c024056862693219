//! The least rows of the input, or of each run of rows with equal `partition_by` values. Of equal
//! rows the earlier ones win. Only a row that is among the least so far is copied.

use std::collections::BTreeMap;

use sql_expr::{BATCH_ROWS_MAX, EvalContext};
use sql_types::{Context, FieldType, Result, Value};

use super::keys::{KeyValues, Keys};
use super::{DRAINED_BYTES_MAX, Operator};
use crate::batch::Batch;

/// About the memory of an entry besides its key and its values.
const ENTRY_BYTES: usize = 128;

struct KeptRow {
    /// See [`KeyValues::first_word`].
    first_word: Option<i128>,
    values: Vec<Value<'static>>,
    memory: usize,
}

#[derive(Default)]
struct LeastRows {
    /// By sort key and order of arrival.
    rows: BTreeMap<(Vec<u8>, u64), KeptRow>,
    arrivals: u64,
    memory: usize,
}

impl LeastRows {
    fn offer(
        &mut self,
        limit: usize,
        keys: &mut KeyValues<'_>,
        batch: &Batch,
        row: usize,
    ) -> Result<()> {
        let first_word = keys.first_word(row);
        let is_full = self.rows.len() >= limit;

        // Most rows lose on their first expression, and need no key.
        let greatest = self.rows.last_key_value();
        if is_full && greatest.is_none_or(|(_, greatest)| first_word > greatest.first_word) {
            return Ok(());
        }

        let key = keys.key(row)?;
        if is_full {
            if greatest.is_some_and(|((greatest_key, _), _)| *key >= **greatest_key) {
                return Ok(());
            }
            self.memory -= self
                .rows
                .pop_last()
                .map_or(0, |(_, dropped)| dropped.memory);
        }

        let columns = batch.columns.iter();
        let values = Vec::from_iter(columns.map(|column| column.value(row).into_owned()));
        let memory = ENTRY_BYTES + key.len() + values.iter().map(Value::memory).sum::<usize>();
        let kept = KeptRow {
            first_word,
            values,
            memory,
        };

        self.memory += memory;
        self.arrivals += 1;
        self.rows.insert((key.to_vec(), self.arrivals), kept);
        Ok(())
    }

    /// Moves the least row to a batch. Returns its memory, or `None` if there is no row.
    fn pop_into(&mut self, batch: &mut Batch) -> Option<usize> {
        let (_, row) = self.rows.pop_first()?;
        self.memory -= row.memory;

        for (column, value) in batch.columns.iter_mut().zip(&row.values) {
            column.push(value);
        }
        batch.rows += 1;
        Some(row.memory)
    }
}

pub(super) struct TopN {
    limit: usize,
    order_by: Keys,
    partition_by: Keys,
    last_partition: Vec<u8>,
    least: LeastRows,
    schema: Vec<FieldType>,
}

impl TopN {
    pub(super) fn new(
        cx: &mut Context,
        message: &tipb::TopN,
        schema: &[FieldType],
    ) -> Result<TopN> {
        Ok(TopN {
            limit: message.get_limit() as usize,
            order_by: Keys::of_items(cx, message.get_order_by(), schema)?,
            partition_by: Keys::of_items(cx, message.get_partition_by(), schema)?,
            last_partition: Vec::new(),
            least: LeastRows::default(),
            schema: schema.to_vec(),
        })
    }
}

impl Operator for TopN {
    fn push(&mut self, cx: &mut EvalContext, batch: &mut Batch) -> Result<Option<Batch>> {
        let mut partitions = self.partition_by.eval(cx, batch)?;
        let mut keys = self.order_by.eval(cx, batch)?;

        let mut ready = Batch::new(&self.schema, 0);
        for row in 0..batch.rows {
            if partitions.starts_run(row, &mut self.last_partition)? {
                while self.least.pop_into(&mut ready).is_some() {}
            }
            self.least.offer(self.limit, &mut keys, batch, row)?;
        }
        Ok(Some(ready))
    }

    fn drain(&mut self) -> Option<Batch> {
        let mut batch = Batch::new(&self.schema, 0);

        let mut bytes = self.least.pop_into(&mut batch)?;
        while batch.rows < BATCH_ROWS_MAX
            && bytes < DRAINED_BYTES_MAX
            && let Some(row_bytes) = self.least.pop_into(&mut batch)
        {
            bytes += row_bytes;
        }
        Some(batch)
    }

    fn rows_held(&self) -> usize {
        self.least.rows.len()
    }

    fn memory(&self) -> usize {
        self.least.memory
    }
}

//! The least rows of the input, or of each run of rows with equal `partition_by` values. Of equal
//! rows the earlier ones win. Only a row that is among the least so far is copied.

use std::collections::BTreeMap;

use sql_types::{Context, FieldType, Result, Value};

use super::Operator;
use super::keys::Keys;
use crate::batch::Batch;

/// About the memory of an entry besides its key and its values.
const ENTRY_BYTES: usize = 96;

#[derive(Default)]
struct LeastRows {
    /// By sort key and order of arrival.
    rows: BTreeMap<(Vec<u8>, u64), Vec<Value<'static>>>,
    arrivals: u64,
    memory: usize,
}

fn entry_bytes(key: &[u8], values: &[Value<'_>]) -> usize {
    ENTRY_BYTES + key.len() + values.iter().map(Value::memory).sum::<usize>()
}

impl LeastRows {
    fn offer(&mut self, limit: usize, key: &[u8], batch: &Batch, row: usize) {
        if self.rows.len() >= limit {
            let Some(last) = self.rows.last_entry().filter(|last| *key < *last.key().0) else {
                return;
            };
            let ((key, _), values) = last.remove_entry();
            self.memory -= entry_bytes(&key, &values);
        }
        let values = Vec::from_iter(batch.columns.iter().map(|it| it.value(row).into_owned()));
        self.memory += entry_bytes(key, &values);
        self.arrivals += 1;
        self.rows.insert((key.to_vec(), self.arrivals), values);
    }

    fn drain_into(&mut self, batch: &mut Batch) {
        for values in std::mem::take(self).rows.into_values() {
            batch
                .columns
                .iter_mut()
                .zip(&values)
                .for_each(|(column, it)| column.push(it));
            batch.rows += 1;
        }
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
    fn push(&mut self, cx: &mut Context, batch: Batch) -> Result<Option<Batch>> {
        let (mut partitions, mut keys) = (
            self.partition_by.eval(cx, &batch)?,
            self.order_by.eval(cx, &batch)?,
        );
        let mut ready = Batch::new(&self.schema, 0);
        for row in 0..batch.rows {
            if partitions.starts_run(row, &mut self.last_partition)? {
                self.least.drain_into(&mut ready);
            }
            self.least.offer(self.limit, keys.key(row)?, &batch, row);
        }
        Ok(Some(ready))
    }

    fn finish(&mut self) -> Option<Batch> {
        let mut batch = Batch::new(&self.schema, 0);
        self.least.drain_into(&mut batch);
        Some(batch)
    }

    fn rows_held(&self) -> usize {
        self.least.rows.len()
    }

    fn memory(&self) -> usize {
        self.least.memory
    }
}

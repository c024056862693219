//! Hash and stream aggregation. Rows are mapped to group numbers, and then each function runs one
//! loop over the batch.
//!
//! The output has the aggregates and then the first values of the group keys, in the order in which
//! the groups appear. Without input there is no row, even without GROUP BY.

use hashbrown::HashMap;
use sql_types::{Column, Context, FieldType, Result};
use tipb::{ExecType, Executor};

use super::Operator;
use super::aggregate::Aggregate;
use super::keys::Keys;
use crate::batch::Batch;

/// About the memory of a hash table entry, or of one aggregate of a group.
const SLOT_BYTES: usize = 64;

enum Groups {
    /// The input is sorted. This is the key of the last row.
    Adjacent(Vec<u8>),
    Hashed(HashMap<Vec<u8>, usize>),
}

pub(super) struct Aggregation {
    aggregates: Vec<Aggregate>,
    group_by: Keys,
    groups: Groups,
    group_count: usize,
    key_columns: Vec<Column>,
}

impl Aggregation {
    pub(super) fn new(
        cx: &mut Context,
        executor: &Executor,
        schema: &mut Vec<FieldType>,
    ) -> Result<Aggregation> {
        let (message, mut aggregates) = (executor.get_aggregation(), Vec::new());
        for function in message.get_agg_func() {
            aggregates.extend(Aggregate::build(cx, function, schema)?);
        }
        let group_by = Keys::new(cx, message.get_group_by(), schema)?;
        let key_types = group_by.exprs.iter().map(|it| &it.field_type);
        *schema = aggregates
            .iter()
            .map(|it| &it.field_type)
            .chain(key_types.clone())
            .cloned()
            .collect();
        Ok(Aggregation {
            key_columns: key_types.map(|it| Column::new(it, 0)).collect(),
            aggregates,
            group_by,
            groups: match executor.get_tp() {
                ExecType::TypeStreamAgg => Groups::Adjacent(Vec::new()),
                _ => Groups::Hashed(HashMap::new()),
            },
            group_count: 0,
        })
    }

    /// Returns the group number of each row.
    fn assign(&mut self, cx: &mut Context, batch: &Batch) -> Result<Vec<usize>> {
        let (mut keys, mut numbers) = (self.group_by.eval(cx, batch)?, vec![0; batch.rows]);
        if keys.values.is_empty() {
            self.group_count = 1;
            return Ok(numbers);
        }
        for (row, number) in numbers.iter_mut().enumerate() {
            *number = match &mut self.groups {
                Groups::Adjacent(last) => {
                    self.group_count - usize::from(!keys.starts_run(row, last)?)
                }
                Groups::Hashed(known) => {
                    *known.entry_ref(keys.key(row)?).or_insert(self.group_count)
                }
            };
            if *number == self.group_count {
                self.group_count += 1;
                self.key_columns
                    .iter_mut()
                    .zip(&keys.values)
                    .for_each(|(to, it)| to.push(&it.get(row)));
            }
        }
        Ok(numbers)
    }
}

impl Operator for Aggregation {
    fn push(&mut self, cx: &mut Context, batch: Batch) -> Result<Option<Batch>> {
        let numbers = self.assign(cx, &batch)?;
        for aggregate in &mut self.aggregates {
            aggregate.update(cx, &batch, &numbers, self.group_count)?;
        }
        Ok(None)
    }

    fn finish(&mut self) -> Option<Batch> {
        let results = self.aggregates.drain(..).map(Aggregate::finish);
        Some(Batch {
            columns: results.chain(self.key_columns.drain(..)).collect(),
            rows: self.group_count,
        })
    }

    fn rows_held(&self) -> usize {
        self.group_count
    }

    fn memory(&self) -> usize {
        let keys: usize = self.key_columns.iter().map(Column::memory).sum();
        let values: usize = self.aggregates.iter().map(|it| it.value_bytes).sum();
        // A sort key in the table takes up to twice the bytes of its value.
        3 * keys + values + self.group_count * (1 + self.aggregates.len()) * SLOT_BYTES
    }
}

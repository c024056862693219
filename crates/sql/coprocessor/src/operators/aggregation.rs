//! Hash and stream aggregation. Rows are mapped to group numbers, and then each function runs one
//! loop over the batch.
//!
//! The output has the aggregates and then the first values of the group keys, in the order in which
//! the groups appear. Without input there is no row, even without GROUP BY.

use hashbrown::HashMap;
use sql_expr::{BATCH_ROWS_MAX, EvalContext, Expr, all_rows};
use sql_types::{Column, Context, FieldType, Result};
use tipb::{ExecType, Executor};

use super::aggregate::Aggregate;
use super::keys::{KeyValues, Keys};
use super::{DRAINED_BYTES_MAX, Operator};
use crate::batch::Batch;

/// About the memory of a hash table entry, or of one aggregate of a group.
const SLOT_BYTES: usize = 64;
/// The work of adding a row to one aggregate.
const UPDATE_WORK: usize = 4;

/// Finds the number of a group.
enum GroupIndex {
    /// The input is sorted. This is the key of the last row.
    Adjacent(Vec<u8>),
    Hashed {
        /// The groups of a single integer, time or duration.
        by_word: HashMap<i128, usize>,
        by_key: HashMap<Vec<u8>, usize>,
    },
}

struct Groups {
    index: GroupIndex,
    count: usize,
    /// The values of the keys in the first row of each group.
    key_columns: Vec<Column>,
}

impl Groups {
    /// Returns the group number of each row.
    fn assign(&mut self, mut keys: KeyValues<'_>, rows: usize) -> Result<Vec<usize>> {
        if keys.values.is_empty() {
            self.count = 1;
            return Ok(vec![0; rows]);
        }

        let mut numbers = Vec::with_capacity(rows);
        let mut last_word = None;
        for row in 0..rows {
            let word = keys.first_word(row).filter(|_| keys.values.len() == 1);
            let number = match numbers.last() {
                // The rows of a group often follow each other, as in the order of a primary key.
                Some(last_number) if word.is_some() && word == last_word => *last_number,
                _ => self.find_or_add(&mut keys, row, word)?,
            };

            numbers.push(number);
            last_word = word;
        }
        Ok(numbers)
    }

    fn find_or_add(
        &mut self,
        keys: &mut KeyValues<'_>,
        row: usize,
        word: Option<i128>,
    ) -> Result<usize> {
        let new_number = self.count;

        let number = match (&mut self.index, word) {
            (GroupIndex::Adjacent(last_key), _) => match keys.starts_run(row, last_key)? {
                true => new_number,
                false => new_number - 1,
            },
            (GroupIndex::Hashed { by_word, .. }, Some(word)) => {
                *by_word.entry(word).or_insert(new_number)
            }
            (GroupIndex::Hashed { by_key, .. }, None) => {
                *by_key.entry_ref(keys.key(row)?).or_insert(new_number)
            }
        };

        if number == new_number {
            self.count += 1;
            for (column, values) in self.key_columns.iter_mut().zip(&keys.values) {
                column.push(&values.get(row));
            }
        }
        Ok(number)
    }
}

pub(super) struct Aggregation {
    /// The argument of each aggregate.
    args: Vec<Expr>,
    aggregates: Vec<Aggregate>,
    group_by: Keys,
    groups: Groups,
    /// The groups that [`Operator::drain`] has returned.
    drained_groups: usize,
}

impl Aggregation {
    pub(super) fn new(
        cx: &mut Context,
        executor: &Executor,
        schema: &mut Vec<FieldType>,
    ) -> Result<Aggregation> {
        let message = executor.get_aggregation();

        let mut built = Vec::new();
        for function in message.get_agg_func() {
            built.extend(Aggregate::build(cx, function, schema)?);
        }
        let (aggregates, args): (Vec<_>, _) = built.into_iter().unzip();

        let group_by = Keys::new(cx, message.get_group_by(), schema)?;
        let key_types = Vec::from_iter(group_by.exprs.iter().map(|key| key.field_type.clone()));
        let index = match executor.get_tp() {
            ExecType::TypeStreamAgg => GroupIndex::Adjacent(Vec::new()),
            _ => GroupIndex::Hashed {
                by_word: HashMap::new(),
                by_key: HashMap::new(),
            },
        };
        let groups = Groups {
            index,
            count: 0,
            key_columns: Batch::new(&key_types, 0).columns,
        };

        let result_types = aggregates.iter().map(|result| result.field_type.clone());
        *schema = result_types.chain(key_types).collect();

        Ok(Aggregation {
            args,
            aggregates,
            group_by,
            groups,
            drained_groups: 0,
        })
    }
}

impl Operator for Aggregation {
    fn push(&mut self, cx: &mut EvalContext, batch: &mut Batch) -> Result<Option<Batch>> {
        let keys = self.group_by.eval(cx, batch)?;
        let mut arg_values = Vec::with_capacity(self.args.len());
        for arg in &mut self.args {
            let values = arg.eval(cx, &batch.columns, all_rows(batch.rows))?;

            // MIN, MAX and FIRST may copy the value of every row into a group of its own.
            let bytes = super::keys::selected_bytes(&values);
            cx.meter.work(batch.rows * UPDATE_WORK + bytes)?;
            cx.meter.reserve(bytes)?;
            arg_values.push(values);
        }

        let numbers = self.groups.assign(keys, batch.rows)?;
        for (aggregate, values) in self.aggregates.iter_mut().zip(&arg_values) {
            aggregate.update(values, &numbers, self.groups.count)?;
        }
        Ok(None)
    }

    fn drain(&mut self) -> Option<Batch> {
        let start = self.drained_groups;
        if start == self.groups.count {
            return None;
        }

        let group_bytes = self.memory().div_ceil(self.groups.count);
        let rows_max = (DRAINED_BYTES_MAX / group_bytes).clamp(1, BATCH_ROWS_MAX);
        self.drained_groups = self.groups.count.min(start + rows_max);
        let groups = start..self.drained_groups;

        let results = self.aggregates.iter();
        let results = results.map(|aggregate| aggregate.results(groups.clone()));
        let keys = self.groups.key_columns.iter();
        let keys = keys.map(|column| column.gather(groups.clone()));
        Some(Batch {
            columns: results.chain(keys).collect(),
            rows: groups.len(),
        })
    }

    fn rows_held(&self) -> usize {
        self.groups.count - self.drained_groups
    }

    fn memory(&self) -> usize {
        let keys: usize = self.groups.key_columns.iter().map(Column::memory).sum();
        let values: usize = self.aggregates.iter().map(|kept| kept.value_bytes).sum();
        let slots = self.groups.count * (1 + self.aggregates.len());

        // A sort key in the table takes up to twice the bytes of its value.
        3 * keys + values + slots * SLOT_BYTES
    }
}

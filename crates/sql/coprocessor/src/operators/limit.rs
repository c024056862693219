//! The first rows of the input, or of each run of rows with equal `partition_by` values.

use sql_expr::EvalContext;
use sql_types::{Context, FieldType, Result};

use super::Operator;
use super::keys::Keys;
use crate::batch::Batch;

pub(super) struct Limit {
    limit: usize,
    /// The rows that the current partition still gets.
    left: usize,
    partition_by: Keys,
    last_partition: Vec<u8>,
    /// Rows beyond the limit are returned too while these equal those of the row before.
    ties_by: Keys,
    last_tie: Vec<u8>,
    /// Whether the last row was returned, and a next one can tie with it.
    is_tied: bool,
}

impl Limit {
    pub(super) fn new(
        cx: &mut Context,
        message: &tipb::Limit,
        schema: &[FieldType],
    ) -> Result<Limit> {
        Ok(Limit {
            limit: message.get_limit() as usize,
            left: message.get_limit() as usize,
            partition_by: Keys::of_items(cx, message.get_partition_by(), schema)?,
            last_partition: Vec::new(),
            ties_by: Keys::new(cx, message.get_truncate_key_expr(), schema)?,
            last_tie: Vec::new(),
            is_tied: false,
        })
    }
}

impl Operator for Limit {
    fn push(&mut self, cx: &mut EvalContext, batch: &mut Batch) -> Result<Option<Batch>> {
        let mut partitions = self.partition_by.eval(cx, batch)?;
        let mut ties = self.ties_by.eval(cx, batch)?;

        let mut kept = Vec::with_capacity(batch.rows);
        for row in 0..batch.rows {
            if partitions.starts_run(row, &mut self.last_partition)? {
                self.left = self.limit;
            }

            let continues_tie = !ties.starts_run(row, &mut self.last_tie)? && self.is_tied;
            let is_kept = self.left > 0 || continues_tie;
            if is_kept {
                kept.push(row as u16);
            }

            self.left = self.left.saturating_sub(1);
            self.is_tied = is_kept && !ties.values.is_empty();
        }

        batch.retain(&kept);
        Ok(Some(std::mem::take(batch)))
    }

    fn rows_wanted(&self) -> usize {
        if self.is_tied || !self.partition_by.exprs.is_empty() {
            usize::MAX
        } else {
            self.left
        }
    }
}

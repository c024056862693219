//! The executors above a scan. Their results are partial: TiDB combines those of all regions.

mod aggregate;
mod aggregation;
mod keys;
mod limit;
mod top_n;

use sql_expr::{EvalContext, Expr, all_rows};
use sql_types::{Context, Error, FieldType, Result};
use tipb::{ExecType, Executor};

use crate::batch::Batch;
use crate::scan::COLUMNS_MAX;

/// [`Operator::drain`] ends a batch at about this size.
const DRAINED_BYTES_MAX: usize = 1 << 20;

pub(crate) trait Operator: Send {
    /// Takes rows, and returns those that are ready.
    ///
    /// It must evaluate all its expressions before it changes itself or `batch`: see
    /// [`Task`](crate::task::Task).
    fn push(&mut self, cx: &mut EvalContext, batch: &mut Batch) -> Result<Option<Batch>>;

    /// After the last input, returns the next batch of the rows that it holds.
    fn drain(&mut self) -> Option<Batch> {
        None
    }

    fn rows_held(&self) -> usize {
        0
    }

    /// Returns the number of input rows that it can still use.
    fn rows_wanted(&self) -> usize {
        usize::MAX
    }

    fn memory(&self) -> usize {
        0
    }
}

/// Builds an operator over columns of the types `schema`, which become those of its output.
pub(crate) fn build(
    cx: &mut Context,
    executor: &Executor,
    schema: &mut Vec<FieldType>,
) -> Result<Box<dyn Operator>> {
    let operator: Box<dyn Operator> = match executor.get_tp() {
        ExecType::TypeSelection => Box::new(Selection::new(cx, executor.get_selection(), schema)?),
        ExecType::TypeProjection => {
            let exprs = build_all(cx, executor.get_Projection().get_exprs(), schema)?;
            *schema = exprs.iter().map(|expr| expr.field_type.clone()).collect();
            Box::new(Projection(exprs))
        }
        ExecType::TypeLimit => Box::new(limit::Limit::new(cx, executor.get_limit(), schema)?),
        ExecType::TypeTopN => Box::new(top_n::TopN::new(cx, executor.get_topN(), schema)?),
        ExecType::TypeAggregation | ExecType::TypeStreamAgg => {
            Box::new(aggregation::Aggregation::new(cx, executor, schema)?)
        }
        other => {
            return Err(Error::plan(format!(
                "the executor {other:?} is not supported above a scan"
            )));
        }
    };

    match schema.len() {
        ..=COLUMNS_MAX => Ok(operator),
        _ => Err(Error::plan(format!(
            "an executor has more than {COLUMNS_MAX} columns"
        ))),
    }
}

fn build_all<'a>(
    cx: &mut Context,
    messages: impl IntoIterator<Item = &'a tipb::Expr>,
    schema: &[FieldType],
) -> Result<Vec<Expr>> {
    messages
        .into_iter()
        .map(|message| Expr::build(cx, message, schema))
        .collect()
}

/// Evaluates each condition only for the rows that have passed those before it.
pub(crate) struct Selection(Vec<Expr>);

impl Selection {
    pub(crate) fn new(
        cx: &mut Context,
        message: &tipb::Selection,
        schema: &[FieldType],
    ) -> Result<Selection> {
        build_all(cx, message.get_conditions(), schema).map(Selection)
    }

    /// Marks those of the input columns that it reads.
    pub(crate) fn inputs(&self, columns: usize) -> Vec<bool> {
        let mut is_read = vec![false; columns];

        for condition in &self.0 {
            condition.mark_inputs(&mut is_read);
        }
        is_read
    }

    /// Returns the rows that pass.
    pub(crate) fn select(&mut self, cx: &mut EvalContext, batch: &Batch) -> Result<Vec<u16>> {
        let mut rows = all_rows(batch.rows).to_vec();

        for condition in &mut self.0 {
            rows = condition.filter(cx, &batch.columns, &rows)?;
            if rows.is_empty() {
                break;
            }
        }
        Ok(rows)
    }
}

impl Operator for Selection {
    fn push(&mut self, cx: &mut EvalContext, batch: &mut Batch) -> Result<Option<Batch>> {
        let rows = self.select(cx, batch)?;

        batch.retain(&rows);
        Ok(Some(std::mem::take(batch)))
    }
}

struct Projection(Vec<Expr>);

impl Operator for Projection {
    fn push(&mut self, cx: &mut EvalContext, batch: &mut Batch) -> Result<Option<Batch>> {
        let rows = batch.rows;

        let mut columns = Vec::with_capacity(self.0.len());
        for expr in &mut self.0 {
            let values = expr.eval(cx, &batch.columns, all_rows(rows))?;
            columns.push(values.into_column(&mut cx.meter)?);
        }
        Ok(Some(Batch { columns, rows }))
    }
}

//! The executors above a scan. Their results are partial: TiDB combines those of all regions.

mod aggregate;
mod aggregation;
mod keys;
mod limit;
mod top_n;

use sql_expr::{Expr, all_rows};
use sql_types::{Context, Error, FieldType, Result};
use tipb::{ExecType, Executor};

use crate::batch::Batch;
use crate::scan::COLUMNS_MAX;

pub(crate) trait Operator: Send {
    /// Takes rows, and returns those that are ready.
    fn push(&mut self, cx: &mut Context, batch: Batch) -> Result<Option<Batch>>;

    /// Returns the rows that it holds.
    fn finish(&mut self) -> Option<Batch> {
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
            *schema = exprs.iter().map(|it| it.field_type.clone()).collect();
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
        .map(|it| Expr::build(cx, it, schema))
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
        self.0.iter().for_each(|it| it.mark_inputs(&mut is_read));
        is_read
    }

    pub(crate) fn select(&mut self, cx: &mut Context, batch: &Batch) -> Result<Vec<u16>> {
        let all = all_rows(batch.rows).to_vec();
        self.0
            .iter_mut()
            .try_fold(all, |rows, it| it.filter(cx, &batch.columns, &rows))
    }
}

impl Operator for Selection {
    fn push(&mut self, cx: &mut Context, mut batch: Batch) -> Result<Option<Batch>> {
        batch.retain(&self.select(cx, &batch)?);
        Ok(Some(batch))
    }
}

struct Projection(Vec<Expr>);

impl Operator for Projection {
    fn push(&mut self, cx: &mut Context, Batch { columns, rows }: Batch) -> Result<Option<Batch>> {
        let results = self
            .0
            .iter_mut()
            .map(|it| it.eval(cx, &columns, all_rows(rows))?.into_column(cx));
        Ok(Some(Batch {
            columns: results.collect::<Result<_>>()?,
            rows,
        }))
    }
}

//! The forms that evaluate an operand only for the rows that need it, so that the others raise no
//! error and no warning.

use sql_types::{Column, Context, Result, Value};

use crate::expr::Expr;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lazy {
    And,
    Or,
    /// The first argument that is not NULL.
    Coalesce,
    /// Pairs of a condition and a result, and optionally a last result.
    Case,
}

/// Evaluates `arg` for the rows at the `open` positions, and removes those that `settle` accepts.
fn advance(
    cx: &mut Context,
    arg: &mut Expr,
    (input, rows): (&[Column], &[u16]),
    open: &mut Vec<usize>,
    mut settle: impl FnMut(usize, Value<'_>) -> bool,
) -> Result<()> {
    if open.is_empty() {
        return Ok(());
    }
    let rows = Vec::from_iter(open.iter().map(|at| rows[*at]));
    let column = arg.eval(cx, input, &rows)?.into_column(cx)?;
    let mut values = (0..).map(|row| column.value(row));
    open.retain(|at| !values.next().is_some_and(|value| settle(*at, value)));
    Ok(())
}

impl Lazy {
    pub(crate) fn eval(
        self,
        cx: &mut Context,
        args: &mut [Expr],
        batch: (&[Column], &[u16]),
        out: &mut Column,
    ) -> Result<()> {
        let (mut open, mut results) = (
            Vec::from_iter(0..batch.1.len()),
            vec![Value::Null; batch.1.len()],
        );
        let is_logical = matches!(self, Lazy::And | Lazy::Or);
        if is_logical {
            results.fill(Value::Int((self == Lazy::And).into()));
        }
        let mut settle = |at: usize, value: Value<'_>| {
            results[at] = match value {
                Value::Int(it) if is_logical && (it != 0) == (self == Lazy::And) => return false,
                Value::Int(it) if is_logical => Value::Int((it != 0).into()),
                other => other.into_owned(),
            };
            !results[at].is_null()
        };
        for step in args.chunks_mut(if self == Lazy::Case { 2 } else { 1 }) {
            let (mut chosen, bytes_left) = (Vec::new(), cx.bytes_left);
            if let [condition, result] = step {
                advance(cx, condition, batch, &mut open, |at, value| {
                    let holds = matches!(value, Value::Int(it) if it != 0);
                    chosen.extend(holds.then_some(at));
                    holds
                })?;
                cx.bytes_left = bytes_left;
                advance(cx, result, batch, &mut chosen, &mut settle)?;
            } else {
                advance(cx, &mut step[0], batch, &mut open, &mut settle)?;
                cx.bytes_left = if is_logical {
                    bytes_left
                } else {
                    cx.bytes_left
                };
            }
        }
        results.iter().for_each(|it| out.push(it));
        Ok(())
    }
}

//! The aggregate functions, each with the states of all groups in one vector.

use std::cmp::Ordering;

use sql_expr::{Expr, all_rows};
use sql_types::field_type::{flag, tp};
use sql_types::{Column, Context, Decimal, Error, EvalType, FieldType, Result, Value};
use tipb::ExprType;

use crate::batch::Batch;

/// In a state, `None` means that the group has had only NULLs.
enum States {
    Count(Vec<u64>),
    /// With the initial state and the operator.
    Bits(Vec<u64>, u64, fn(u64, u64) -> u64),
    DecimalSum(Vec<Option<Decimal>>),
    RealSum(Vec<Option<f64>>),
    IntSum(Vec<Option<i128>>),
    First(Vec<Value<'static>>),
    /// A value replaces the state if it compares like this.
    Extreme(Vec<Value<'static>>, Ordering),
}

pub(super) struct Aggregate {
    pub(super) field_type: FieldType,
    /// The memory of the values that FIRST, MIN and MAX keep.
    pub(super) value_bytes: usize,
    arg: Expr,
    states: States,
}

/// MIN and MAX compare an ENUM or a SET by its name.
fn compare(field_type: &FieldType, a: &Value<'_>, b: &Value<'_>) -> Result<Ordering> {
    match (a, b, field_type.tp) {
        (Value::Int(a), Value::Int(b), tp::ENUM | tp::SET) => {
            let [a, b] = [a, b].map(|it| field_type.hybrid_text(*it as u64));
            Ok(field_type.collation.compare(&a, &b))
        }
        _ => a.compare(b, field_type.collation),
    }
}

impl Aggregate {
    /// Returns one aggregate for each output column. AVG has a count and a sum.
    pub(super) fn build(
        cx: &mut Context,
        message: &tipb::Expr,
        schema: &[FieldType],
    ) -> Result<Vec<Aggregate>> {
        let [child] = message.get_children() else {
            return Err(Error::plan("an aggregate takes one argument"));
        };
        let (child, field_type) = (
            tipb::parse(child).map_err(Error::Plan)?,
            FieldType::of(message.get_field_type())?,
        );
        let functions = match message.get_tp() {
            ExprType::Avg => vec![ExprType::Count, ExprType::Sum],
            other => vec![other],
        };
        let build = |it| Aggregate::new(it, Expr::build(cx, &child, schema)?, field_type.clone());
        functions.into_iter().map(build).collect()
    }

    fn new(function: ExprType, mut arg: Expr, mut field_type: FieldType) -> Result<Aggregate> {
        let states = match (function, field_type.eval_type) {
            (ExprType::Count, _) => States::Count(Vec::new()),
            (ExprType::Sum, EvalType::Decimal) => States::DecimalSum(Vec::new()),
            (ExprType::Sum, EvalType::Real) => States::RealSum(Vec::new()),
            (ExprType::SumInt, EvalType::Int) => States::IntSum(Vec::new()),
            (ExprType::Agg_BitAnd, EvalType::Int) => {
                States::Bits(Vec::new(), u64::MAX, |a, b| a & b)
            }
            (ExprType::Agg_BitOr, EvalType::Int) => States::Bits(Vec::new(), 0, |a, b| a | b),
            (ExprType::Agg_BitXor, EvalType::Int) => States::Bits(Vec::new(), 0, |a, b| a ^ b),
            (ExprType::First, _) => States::First(Vec::new()),
            (ExprType::Min, _) => States::Extreme(Vec::new(), Ordering::Less),
            (ExprType::Max, _) => States::Extreme(Vec::new(), Ordering::Greater),
            (_, result) => {
                return Err(Error::plan(format!(
                    "the aggregate {function:?} of type {result:?} is not supported"
                )));
            }
        };
        match states {
            States::Count(_) => field_type = FieldType::new(tp::LONGLONG.into())?,
            _ => arg = arg.cast_to(field_type.eval_type)?,
        }
        Ok(Aggregate {
            field_type,
            value_bytes: 0,
            arg,
            states,
        })
    }

    /// Adds a batch whose rows belong to the groups `numbers`, which are below `count`.
    pub(super) fn update(
        &mut self,
        cx: &mut Context,
        batch: &Batch,
        numbers: &[usize],
        count: usize,
    ) -> Result<()> {
        // TiDB adds up a FLOAT expression after it has stored its values in single precision.
        let is_float = self.arg.field_type.tp == tp::FLOAT;
        let values = self.arg.eval(cx, &batch.columns, all_rows(batch.rows))?;
        let (column, all) = (
            &*values.column,
            numbers.iter().copied().zip(values.indexes()),
        );
        let mut present = all.clone().filter(|(_, row)| !column.is_null(*row));
        let overflow = |name| Error::out_of_range(name, "sum");
        match &mut self.states {
            States::Count(counts) => {
                counts.resize(count, 0);
                present.for_each(|(group, _)| counts[group] += 1);
            }
            States::Bits(bits, initial, step) => {
                bits.resize(count, *initial);
                present.for_each(|(group, row)| bits[group] = step(bits[group], column.word(row)));
            }
            States::DecimalSum(sums) => {
                sums.resize(count, None);
                let added = present.try_for_each(|(group, row)| {
                    sums[group]
                        .get_or_insert_default()
                        .accumulate(column.decimal(row))
                });
                added.ok_or_else(|| overflow("DECIMAL"))?;
            }
            States::RealSum(sums) => {
                sums.resize(count, None);
                present.for_each(|(group, row)| {
                    let value = f64::from_bits(column.word(row));
                    *sums[group].get_or_insert(0.0) += if is_float {
                        f64::from(value as f32)
                    } else {
                        value
                    };
                });
            }
            States::IntSum(sums) => {
                sums.resize(count, None);
                let least = if self.field_type.has(flag::UNSIGNED) {
                    0
                } else {
                    i128::from(i64::MIN)
                };
                for (group, row) in present {
                    let sum = sums[group].get_or_insert(0);
                    *sum += column.int(row);
                    u64::try_from(*sum - least).map_err(|_| overflow("BIGINT"))?;
                }
            }
            States::First(kept) => {
                for (group, row) in all {
                    if group == kept.len() {
                        kept.push(column.value(row).into_owned());
                        self.value_bytes += kept[group].memory();
                    }
                }
            }
            States::Extreme(kept, wanted) => {
                kept.resize(count, Value::Null);
                for (group, value) in present.map(|(group, row)| (group, column.value(row))) {
                    if kept[group].is_null()
                        || compare(&self.field_type, &value, &kept[group])? == *wanted
                    {
                        self.value_bytes = self.value_bytes + value.memory() - kept[group].memory();
                        kept[group] = value.into_owned();
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Column {
        let mut column = Column::new(&self.field_type, 0);
        let push = |value: Option<Value<'_>>| column.push(&value.unwrap_or(Value::Null));
        match self.states {
            States::Count(all) | States::Bits(all, ..) => {
                all.into_iter().for_each(|it| column.push_word(it))
            }
            States::DecimalSum(all) => all
                .into_iter()
                .map(|it| it.map(Value::Decimal))
                .for_each(push),
            States::RealSum(all) => all.into_iter().map(|it| it.map(Value::Real)).for_each(push),
            States::IntSum(all) => all.into_iter().map(|it| it.map(Value::Int)).for_each(push),
            States::First(all) | States::Extreme(all, _) => {
                all.into_iter().map(Some).for_each(push)
            }
        }
        column
    }
}

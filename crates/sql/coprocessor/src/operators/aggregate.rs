//! The aggregate functions, each with the states of all groups in one vector.

use std::cmp::Ordering;
use std::ops::Range;

use sql_expr::{Expr, Values};
use sql_types::field_type::{flag, tp};
use sql_types::{Column, Context, Decimal, Error, EvalType, FieldType, Result, Value};
use tipb::ExprType;

use crate::job::parse;

/// In a state, `None` or NULL means that the group has had only NULLs.
enum States {
    Count(Vec<u64>),
    Bits {
        states: Vec<u64>,
        initial: u64,
        combine: fn(u64, u64) -> u64,
    },
    DecimalSum(Vec<Option<Decimal>>),
    RealSum {
        sums: Vec<Option<f64>>,
        /// TiDB adds up a FLOAT expression after it has stored its values in single precision.
        is_float: bool,
    },
    IntSum(Vec<Option<i128>>),
    First(Vec<Value<'static>>),
    /// MIN or MAX. A value replaces the state if it compares like this.
    Extreme(Vec<Value<'static>>, Ordering),
}

impl States {
    fn new(function: ExprType, result: EvalType, arg: &FieldType) -> Result<States> {
        let bits = |initial, combine| States::Bits {
            states: Vec::new(),
            initial,
            combine,
        };

        Ok(match (function, result) {
            (ExprType::Count, _) => States::Count(Vec::new()),
            (ExprType::Sum, EvalType::Decimal) => States::DecimalSum(Vec::new()),
            (ExprType::Sum, EvalType::Real) => States::RealSum {
                sums: Vec::new(),
                is_float: arg.tp == tp::FLOAT,
            },
            (ExprType::SumInt, EvalType::Int) => States::IntSum(Vec::new()),
            (ExprType::Agg_BitAnd, EvalType::Int) => bits(u64::MAX, |a, b| a & b),
            (ExprType::Agg_BitOr, EvalType::Int) => bits(0, |a, b| a | b),
            (ExprType::Agg_BitXor, EvalType::Int) => bits(0, |a, b| a ^ b),
            (ExprType::First, _) => States::First(Vec::new()),
            (ExprType::Min, _) => States::Extreme(Vec::new(), Ordering::Less),
            (ExprType::Max, _) => States::Extreme(Vec::new(), Ordering::Greater),
            _ => {
                return Err(Error::plan(format!(
                    "the aggregate {function:?} of type {result:?} is not supported"
                )));
            }
        })
    }

    /// Gives new groups their initial states. FIRST takes those from their rows.
    fn grow(&mut self, group_count: usize) {
        match self {
            States::Count(counts) => counts.resize(group_count, 0),
            States::Bits {
                states, initial, ..
            } => states.resize(group_count, *initial),
            States::DecimalSum(sums) => sums.resize(group_count, None),
            States::RealSum { sums, .. } => sums.resize(group_count, None),
            States::IntSum(sums) => sums.resize(group_count, None),
            States::Extreme(values, _) => values.resize(group_count, Value::Null),
            States::First(_) => {}
        }
    }
}

pub(super) struct Aggregate {
    pub(super) field_type: FieldType,
    /// The memory of the values that FIRST, MIN and MAX keep.
    pub(super) value_bytes: usize,
    states: States,
}

/// MIN and MAX compare an ENUM or a SET by its name, unlike ORDER BY.
fn compare(field_type: &FieldType, a: &Value<'_>, b: &Value<'_>) -> Result<Ordering> {
    match (a, b, field_type.tp) {
        (Value::Int(a), Value::Int(b), tp::ENUM | tp::SET) => {
            let [a, b] = [a, b].map(|number| field_type.hybrid_text(*number as u64));
            Ok(field_type.collation.compare(&a, &b))
        }
        _ => a.compare(b, field_type.collation),
    }
}

fn overflow(type_name: &str) -> Error {
    Error::out_of_range(type_name, "sum")
}

impl Aggregate {
    /// Returns an aggregate and its argument for each output column. AVG has a count and a sum.
    pub(super) fn build(
        cx: &mut Context,
        message: &tipb::Expr,
        schema: &[FieldType],
    ) -> Result<Vec<(Aggregate, Expr)>> {
        let [child] = message.get_children() else {
            return Err(Error::plan("an aggregate takes one argument"));
        };
        let child = parse(cx, child)?;
        let field_type = FieldType::of(message.get_field_type())?;

        let functions = match message.get_tp() {
            ExprType::Avg => vec![ExprType::Count, ExprType::Sum],
            other => vec![other],
        };
        let build = |function| {
            let arg = Expr::build(cx, &child, schema)?;
            Aggregate::new(function, arg, field_type.clone())
        };
        functions.into_iter().map(build).collect()
    }

    fn new(function: ExprType, arg: Expr, declared: FieldType) -> Result<(Aggregate, Expr)> {
        let (field_type, arg) = match function {
            ExprType::Count => (FieldType::new(tp::LONGLONG.into())?, arg),
            _ => (declared.clone(), arg.cast_to(declared.eval_type)?),
        };

        let aggregate = Aggregate {
            states: States::new(function, field_type.eval_type, &arg.field_type)?,
            field_type,
            value_bytes: 0,
        };
        Ok((aggregate, arg))
    }

    /// Adds values that belong to the groups `numbers`, which are below `group_count`.
    pub(super) fn update(
        &mut self,
        values: &Values<'_>,
        numbers: &[usize],
        group_count: usize,
    ) -> Result<()> {
        let column = &*values.column;
        let all_rows = numbers.iter().copied().zip(values.indexes());
        let present = all_rows.clone().filter(|(_, row)| !column.is_null(*row));
        self.states.grow(group_count);

        match &mut self.states {
            States::Count(counts) => present.for_each(|(group, _)| counts[group] += 1),
            States::Bits {
                states, combine, ..
            } => {
                for (group, row) in present {
                    states[group] = combine(states[group], column.word(row));
                }
            }
            States::DecimalSum(sums) => {
                for (group, row) in present {
                    let sum = sums[group].get_or_insert_default();
                    sum.accumulate(column.decimal(row))
                        .ok_or_else(|| overflow("DECIMAL"))?;
                }
            }
            States::RealSum { sums, is_float } => {
                for (group, row) in present {
                    let real = f64::from_bits(column.word(row));
                    let term = if *is_float {
                        f64::from(real as f32)
                    } else {
                        real
                    };
                    *sums[group].get_or_insert(0.0) += term;
                }
            }
            States::IntSum(sums) => {
                let range = match self.field_type.has(flag::UNSIGNED) {
                    true => 0..=i128::from(u64::MAX),
                    false => i128::from(i64::MIN)..=i128::from(i64::MAX),
                };
                for (group, row) in present {
                    let sum = sums[group].get_or_insert(0);
                    *sum += column.int(row);
                    if !range.contains(sum) {
                        return Err(overflow("BIGINT"));
                    }
                }
            }
            States::First(kept) => {
                for (group, row) in all_rows {
                    if group == kept.len() {
                        self.value_bytes += kept.push_mut(column.value(row).into_owned()).memory();
                    }
                }
            }
            States::Extreme(kept, wanted) => {
                for (group, row) in present {
                    let value = column.value(row);
                    let state = &mut kept[group];
                    if state.is_null() || compare(&self.field_type, &value, state)? == *wanted {
                        self.value_bytes = self.value_bytes + value.memory() - state.memory();
                        *state = value.into_owned();
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the results of some groups.
    pub(super) fn results(&self, groups: Range<usize>) -> Column {
        let mut column = Column::new(&self.field_type, groups.len());

        for group in groups {
            match &self.states {
                States::Count(states) | States::Bits { states, .. } => {
                    column.push_word(states[group]);
                }
                States::DecimalSum(sums) => {
                    column.push(&sums[group].clone().map_or(Value::Null, Value::Decimal));
                }
                States::RealSum { sums, .. } => {
                    column.push(&sums[group].map_or(Value::Null, Value::Real));
                }
                States::IntSum(sums) => column.push(&sums[group].map_or(Value::Null, Value::Int)),
                States::First(values) | States::Extreme(values, _) => column.push(&values[group]),
            }
        }
        column
    }
}

//! Comparisons, IN and FIELD. The collation is that of the function, not of its arguments.

use std::cmp::Ordering;

use hashbrown::HashSet;
use sql_types::{EvalType, Result, Value};

use crate::call::Call;
use crate::expr::Expr;
use crate::types::{Any, Date, Dec, Exact, Real, Str};

pub(super) fn comparison(call: Call, operands: EvalType, results: [bool; 3]) -> Result<Expr> {
    let holds = move |order: Ordering| Ok(results[(order as i8 + 1) as usize]);
    let collation = call.field_type.collation;
    match operands {
        EvalType::Int => call.binary((Exact, Exact), move |_, a, b| holds(a.cmp(&b))),
        EvalType::Real => call.binary((Real, Real), move |_, a, b| holds((a > b).cmp(&(a < b)))),
        EvalType::Decimal => call.binary((Dec, Dec), move |_, a, b| holds(a.cmp(b))),
        EvalType::String => call.binary((Str, Str), move |_, a, b| holds(collation.compare(a, b))),
        EvalType::Time => call.binary((Date, Date), move |_, a, b| {
            holds(a.order().cmp(&b.order()))
        }),
        _ => call
            .takes(2.., &[], &[Some(operands)])?
            .binary((Any, Any), move |_, a, b| holds(a.compare(&b, collation)?)),
    }
}

pub(super) fn null_safe_equal(call: Call, operands: EvalType) -> Result<Expr> {
    let (collation, call) = (
        call.field_type.collation,
        call.takes(2.., &[Some(operands); 2], &[])?,
    );
    call.nullable(move |_, row| Ok(row.at(0, Any).compare(&row.at(1, Any), collation)?.is_eq()))
}

/// Looks constants up in a set, and compares the other items one by one.
pub(super) fn is_in(call: Call, operands: EvalType) -> Result<Expr> {
    let (collation, mut call) = (
        call.field_type.collation,
        call.takes(1.., &[], &[Some(operands)])?,
    );
    let (mut constants, mut key) = (HashSet::new(), Vec::new());
    for item in call.args.split_off(1) {
        match item.as_constant() {
            Some(value) if !value.is_null() && operands != EvalType::Json => {
                value.write_key(collation, &mut key)?;
                constants.insert(std::mem::take(&mut key));
            }
            _ => call.args.push(item),
        }
    }
    call.nullable(move |_, row| {
        let Some(value) = row.get(0, Any) else {
            return Ok(None);
        };
        key.clear();
        value.write_key(collation, &mut key)?;
        let is_found = constants.contains(&key) || position(&value, row, collation)? > 0;
        Ok((is_found || row.rest(1, Any).all(|it| it.is_some())).then_some(is_found))
    })
}

/// Returns the number of the first further argument that equals `value`, or 0.
fn position(
    value: &Value<'_>,
    row: crate::call::Row<'_>,
    collation: sql_types::Collation,
) -> Result<usize> {
    for number in 1..row.len() {
        if value.compare(&row.at(number, Any), collation)?.is_eq() {
            return Ok(number);
        }
    }
    Ok(0)
}

pub(super) fn field(call: Call, operands: EvalType) -> Result<Expr> {
    let (collation, call) = (
        call.field_type.collation,
        call.takes(1.., &[], &[Some(operands)])?,
    );
    call.nullable(move |_, row| {
        row.get(0, Any)
            .map_or(Ok(0), |it| position(&it, row, collation))
    })
}

//! NOT and XOR, the tests for truth and NULL, and the bit operators. AND and OR are
//! [`Lazy`](crate::lazy::Lazy).

use sql_types::json::{JsonRef, View};
use sql_types::{Result, Value, vector_elements};

use super::number_cast::read_as_real;
use crate::context::EvalContext;

/// Returns whether a value counts as true in a condition.
pub(crate) fn is_true(cx: &mut EvalContext, value: &Value<'_>) -> Result<bool> {
    Ok(match value {
        Value::Null => false,
        Value::Int(integer) => *integer != 0,
        Value::Real(real) => *real != 0.0,
        Value::String(_) => read_as_real(cx, value)? != 0.0,
        Value::Decimal(decimal) => !decimal.is_zero(),
        Value::Time(time) => !time.is_zero(),
        Value::Duration(duration) => duration.nanos() != 0,
        // A document is true unless it equals 0, so JSON's `false` and `null` are true.
        Value::Json(document) => {
            let view = JsonRef::new(document).view()?;
            view.compare_shallow(View::Integer(0)).is_ne()
        }
        Value::Vector(vector) => vector_elements(vector).len() > 0,
    })
}

pub(crate) fn not_int(integer: i64) -> bool {
    integer == 0
}

pub(crate) fn not(cx: &mut EvalContext, value: Value<'_>) -> Result<bool> {
    Ok(!is_true(cx, &value)?)
}

pub(crate) fn xor(a: i64, b: i64) -> bool {
    (a != 0) != (b != 0)
}

/// Like `IS TRUE`, but NULL for NULL.
pub(crate) fn truth(cx: &mut EvalContext, value: Value<'_>) -> Result<bool> {
    is_true(cx, &value)
}

/// `IS TRUE`
pub(crate) fn is_known_true(cx: &mut EvalContext, value: Option<Value<'_>>) -> Result<bool> {
    value.map_or(Ok(false), |value| truth(cx, value))
}

/// `IS FALSE`
pub(crate) fn is_known_false(cx: &mut EvalContext, value: Option<Value<'_>>) -> Result<bool> {
    value.map_or(Ok(false), |value| not(cx, value))
}

pub(crate) fn is_null(value: Option<Value<'_>>) -> bool {
    value.is_none()
}

pub(crate) fn bit_and(a: u64, b: u64) -> u64 {
    a & b
}

pub(crate) fn bit_or(a: u64, b: u64) -> u64 {
    a | b
}

pub(crate) fn bit_xor(a: u64, b: u64) -> u64 {
    a ^ b
}

pub(crate) fn bit_not(bits: u64) -> u64 {
    !bits
}

/// The count is unsigned, so `1 << -1` is 0.
pub(crate) fn shift_left(bits: u64, count: u64) -> u64 {
    bits.unbounded_shl(count.min(64) as u32)
}

pub(crate) fn shift_right(bits: u64, count: u64) -> u64 {
    bits.unbounded_shr(count.min(64) as u32)
}

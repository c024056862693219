//! The arithmetic operators. An overflow is an error in every SQL mode.

use std::fmt::Display;

use sql_types::decimal::Rounding;
use sql_types::field_type::flag;
use sql_types::{Decimal, Error, FieldType, Result};

use crate::call::Call;
use crate::context::EvalContext;
use crate::params::NodeState;

/// The operands and the operator, for an error message.
type Operation<T> = (T, &'static str, T);

#[cold]
fn overflow(type_name: &str, (a, operator, b): Operation<impl Display>) -> Error {
    Error::out_of_range(type_name, format!("({a} {operator} {b})"))
}

/// The type of an integer result. As a parameter, it follows from the operands: one unsigned
/// operand makes the result unsigned, so `CAST(1 AS UNSIGNED) + -2` overflows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IntType {
    Signed,
    Unsigned,
}

impl NodeState for IntType {
    fn new(call: &mut Call) -> Result<IntType> {
        let mut types = call.args.iter().map(|arg| IntType::of(&arg.field_type));

        match types.any(|int_type| int_type == IntType::Unsigned) {
            true => Ok(IntType::Unsigned),
            false => Ok(IntType::Signed),
        }
    }
}

impl IntType {
    fn of(field_type: &FieldType) -> IntType {
        match field_type.has(flag::UNSIGNED) {
            true => IntType::Unsigned,
            false => IntType::Signed,
        }
    }

    /// Returns the bits of an exact result, if it has this type.
    #[inline(always)]
    fn fit(self, exact: i128, operation: Operation<impl Display>) -> Result<i64> {
        match self {
            IntType::Signed if i64::try_from(exact).is_ok() => Ok(exact as i64),
            IntType::Unsigned if u64::try_from(exact).is_ok() => Ok(exact as i64),
            IntType::Signed => Err(overflow("BIGINT", operation)),
            IntType::Unsigned => Err(overflow("BIGINT UNSIGNED", operation)),
        }
    }
}

pub(crate) fn add_int(result: &IntType, a: i128, b: i128) -> Result<i64> {
    result.fit(a + b, (a, "+", b))
}

/// The declared type counts, because under NO_UNSIGNED_SUBTRACTION the result is signed.
pub(crate) fn subtract_int(
    operands: &IntType,
    result: &FieldType,
    a: i128,
    b: i128,
) -> Result<i64> {
    // TiDB misses this one overflow: `0 - -9223372036854775808` is -9223372036854775808.
    if a == 0 && b == i128::from(i64::MIN) && *operands == IntType::Signed {
        return Ok(i64::MIN);
    }

    IntType::of(result).fit(a - b, (a, "-", b))
}

pub(crate) fn multiply_int(a: i64, b: i64) -> Result<i64> {
    IntType::Signed.fit(i128::from(a) * i128::from(b), (a, "*", b))
}

/// TiDB reads both operands as unsigned: `CAST(1 AS UNSIGNED) * -1` is 18446744073709551615.
pub(crate) fn multiply_unsigned(a: i128, b: i128) -> Result<i64> {
    let product = i128::from(a as u64).saturating_mul((b as u64).into());

    IntType::Unsigned.fit(product, (a, "*", b))
}

pub(crate) fn int_divide_int(
    result: &IntType,
    cx: &mut EvalContext,
    a: i128,
    b: i128,
) -> Result<Option<i64>> {
    if b == 0 {
        return cx.divide_by_zero();
    }

    result.fit(a / b, (a, "DIV", b)).map(Some)
}

/// The remainder has the sign of the dividend.
pub(crate) fn remainder_int(cx: &mut EvalContext, a: i128, b: i128) -> Result<Option<i64>> {
    if b == 0 {
        return cx.divide_by_zero();
    }

    Ok(Some((a % b) as i64))
}

pub(crate) fn negate_int(integer: i128) -> Result<i64> {
    IntType::Signed.fit(-integer, (0, "-", integer))
}

#[inline(always)]
fn finite(result: f64, operation: Operation<f64>) -> Result<f64> {
    match result.is_finite() {
        true => Ok(result),
        false => Err(overflow("DOUBLE", operation)),
    }
}

pub(crate) fn add_real(a: f64, b: f64) -> Result<f64> {
    finite(a + b, (a, "+", b))
}

pub(crate) fn subtract_real(a: f64, b: f64) -> Result<f64> {
    finite(a - b, (a, "-", b))
}

pub(crate) fn multiply_real(a: f64, b: f64) -> Result<f64> {
    finite(a * b, (a, "*", b))
}

pub(crate) fn divide_real(cx: &mut EvalContext, a: f64, b: f64) -> Result<Option<f64>> {
    if b == 0.0 {
        return cx.divide_by_zero();
    }

    finite(a / b, (a, "/", b)).map(Some)
}

pub(crate) fn remainder_real(cx: &mut EvalContext, a: f64, b: f64) -> Result<Option<f64>> {
    if b == 0.0 {
        return cx.divide_by_zero();
    }

    Ok(Some(a % b))
}

pub(crate) fn negate_real(real: f64) -> f64 {
    -real
}

#[inline(always)]
fn in_range(result: Option<Decimal>, operation: Operation<&Decimal>) -> Result<Decimal> {
    result.ok_or_else(|| overflow("DECIMAL", operation))
}

#[inline(always)]
pub(crate) fn add_decimal(a: &Decimal, b: &Decimal) -> Result<Decimal> {
    in_range(a.checked_add(b), (a, "+", b))
}

#[inline(always)]
pub(crate) fn subtract_decimal(a: &Decimal, b: &Decimal) -> Result<Decimal> {
    in_range(a.checked_sub(b), (a, "-", b))
}

#[inline(always)]
pub(crate) fn multiply_decimal(a: &Decimal, b: &Decimal) -> Result<Decimal> {
    in_range(a.checked_mul(b), (a, "*", b))
}

fn quotient(cx: &mut EvalContext, a: &Decimal, b: &Decimal) -> Result<Option<Decimal>> {
    if b.is_zero() {
        return cx.divide_by_zero();
    }

    let increment = cx.div_precision_increment;
    let quotient = in_range(a.checked_div(b, increment), (a, "/", b))?;
    if a.is_quotient_truncated(b, increment) {
        cx.tolerate(Error::truncated("DECIMAL", quotient.to_string()), ())?;
    }
    Ok(Some(quotient))
}

/// A quotient is padded to the declared scale, and keeps any digits beyond it.
pub(crate) fn divide_decimal(
    result: &FieldType,
    cx: &mut EvalContext,
    a: &Decimal,
    b: &Decimal,
) -> Result<Option<Decimal>> {
    let declared_scale = result.scale.unwrap_or(0);

    Ok(match quotient(cx, a, b)? {
        Some(quotient) if quotient.scale() < declared_scale => {
            Some(quotient.round(declared_scale, Rounding::Nearest))
        }
        quotient => quotient,
    })
}

pub(crate) fn int_divide_decimal(
    result: &IntType,
    cx: &mut EvalContext,
    a: &Decimal,
    b: &Decimal,
) -> Result<Option<i64>> {
    let Some(quotient) = quotient(cx, a, b)? else {
        return Ok(None);
    };

    let whole = quotient.to_units(0, Rounding::Truncate);
    result.fit(whole, (a, "DIV", b)).map(Some)
}

pub(crate) fn remainder_decimal(
    cx: &mut EvalContext,
    a: &Decimal,
    b: &Decimal,
) -> Result<Option<Decimal>> {
    match a.checked_rem(b) {
        Some(remainder) => Ok(Some(remainder)),
        None => cx.divide_by_zero(),
    }
}

pub(crate) fn negate_decimal(decimal: &Decimal) -> Decimal {
    decimal.negated()
}

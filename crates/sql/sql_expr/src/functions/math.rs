//! The mathematical functions. A transcendental result may differ from TiDB's in its last bits.

use std::f64::consts::PI;

use sql_types::decimal::{Rounding, split_sign};
use sql_types::{Decimal, Error, Result, code, trim_space};

use crate::context::EvalContext;

/// ABS of an unsigned integer, and CEIL, FLOOR and ROUND of any.
pub(crate) fn same_int(bits: i64) -> i64 {
    bits
}

pub(crate) fn int_as_decimal(integer: i128) -> Decimal {
    Decimal::new(integer, 0)
}

pub(crate) fn abs_int(integer: i64) -> Result<i64> {
    integer
        .checked_abs()
        .ok_or_else(|| Error::out_of_range("BIGINT", format!("abs({integer})")))
}

pub(crate) fn abs_decimal(decimal: &Decimal) -> Decimal {
    match decimal.is_negative() {
        true => decimal.negated(),
        false => decimal.clone(),
    }
}

fn decimal_to_int(decimal: &Decimal, rounding: Rounding) -> Result<i64> {
    i64::try_from(decimal.to_units(0, rounding)).map_err(|_| Error::out_of_range("BIGINT", decimal))
}

pub(crate) fn ceil_decimal_to_int(decimal: &Decimal) -> Result<i64> {
    decimal_to_int(decimal, Rounding::Ceiling)
}

pub(crate) fn floor_decimal_to_int(decimal: &Decimal) -> Result<i64> {
    decimal_to_int(decimal, Rounding::Floor)
}

pub(crate) fn ceil_decimal(decimal: &Decimal) -> Decimal {
    decimal.round(0, Rounding::Ceiling)
}

pub(crate) fn floor_decimal(decimal: &Decimal) -> Decimal {
    decimal.round(0, Rounding::Floor)
}

/// A decimal rounds away from zero at a tie, unlike a double: 2.5 gives 3, and 2.5e0 gives 2.
pub(crate) fn round_decimal(decimal: &Decimal) -> Decimal {
    decimal.round(0, Rounding::Nearest)
}

pub(crate) fn sign(real: f64) -> i64 {
    i64::from(real > 0.0) - i64::from(real < 0.0)
}

fn finite(result: f64, function: &str, argument: f64) -> Result<f64> {
    match result.is_finite() {
        true => Ok(result),
        false => Err(Error::out_of_range(
            "DOUBLE",
            format!("{function}({argument})"),
        )),
    }
}

/// An argument outside the domain gives NULL, without a warning: `SQRT(-1)`.
fn if_defined(result: f64) -> Option<f64> {
    (!result.is_nan()).then_some(result)
}

/// An argument outside the domain gives NULL and a warning, even in a strict statement: `LN(0)`.
fn logarithm(cx: &mut EvalContext, result: f64) -> Option<f64> {
    if !result.is_finite() {
        let warning = Error::sql(code::INVALID_LOGARITHM, "Invalid argument for logarithm");
        cx.warn(warning);
        return None;
    }

    Some(result)
}

pub(crate) fn ln(cx: &mut EvalContext, real: f64) -> Option<f64> {
    logarithm(cx, real.ln())
}

pub(crate) fn log2(cx: &mut EvalContext, real: f64) -> Option<f64> {
    logarithm(cx, real.log2())
}

pub(crate) fn log10(cx: &mut EvalContext, real: f64) -> Option<f64> {
    logarithm(cx, real.log10())
}

pub(crate) fn log(cx: &mut EvalContext, base: f64, real: f64) -> Option<f64> {
    // With the base 0 the quotient would be a finite 0.
    match base > 0.0 {
        true => logarithm(cx, real.ln() / base.ln()),
        false => logarithm(cx, f64::NAN),
    }
}

pub(crate) fn pow(base: f64, exponent: f64) -> Result<f64> {
    finite(base.powf(exponent), "pow", base)
}

pub(crate) fn exp(exponent: f64) -> Result<f64> {
    finite(exponent.exp(), "exp", exponent)
}

pub(crate) fn sqrt(real: f64) -> Option<f64> {
    if_defined(real.sqrt())
}

pub(crate) fn cot(angle: f64) -> Result<f64> {
    finite(1.0 / angle.tan(), "cot", angle)
}

pub(crate) fn asin(sine: f64) -> Option<f64> {
    if_defined(sine.asin())
}

pub(crate) fn acos(cosine: f64) -> Option<f64> {
    if_defined(cosine.acos())
}

/// TiDB multiplies first, which rounds differently from the method of `f64`.
pub(crate) fn degrees(radians: f64) -> Result<f64> {
    finite(radians * 180.0 / PI, "degrees", radians)
}

pub(crate) fn pi() -> f64 {
    PI
}

/// Returns the first number of MySQL's generator. A NULL seed counts as 0.
pub(crate) fn first_random(seed: Option<i64>) -> f64 {
    const MODULUS: u64 = (1 << 30) - 1;

    let seed = seed.unwrap_or(0) as u32;
    let first_state = u64::from(seed.wrapping_mul(65_537).wrapping_add(55_555_555));
    let second_state = u64::from(seed.wrapping_mul(268_435_457));

    ((3 * first_state + second_state) % MODULUS) as f64 / MODULUS as f64
}

/// Converts between number bases. A negative base means a signed number, so `CONV('-1', 10, 16)` is
/// sixteen Fs, and `CONV('-1', 10, -16)` is -1.
pub(crate) fn conv(text: &[u8], from: i64, to: i64) -> Result<Option<String>> {
    let from_base = from.unsigned_abs();
    let to_base = to.unsigned_abs();
    if !(2..=36).contains(&from_base) || !(2..=36).contains(&to_base) {
        return Ok(None);
    }

    let mut text = trim_space(text);
    let is_negative = split_sign(&mut text);
    let mut magnitude = parse_digits(text, from_base)?;
    if from < 0 {
        magnitude = magnitude.min(i64::MAX as u64 + u64::from(is_negative));
    }

    let bits = match is_negative {
        true => magnitude.wrapping_neg(),
        false => magnitude,
    };
    Ok(Some(match to < 0 && (bits as i64) < 0 {
        true => format!("-{}", digits(bits.wrapping_neg(), to_base)),
        false => digits(bits, to_base),
    }))
}

/// Returns the value of the digits at the start of a text, or 0 if there are none.
fn parse_digits(text: &[u8], base: u64) -> Result<u64> {
    let mut digits = text
        .iter()
        .map_while(|byte| char::from(*byte).to_digit(base as u32));

    digits
        .try_fold(0_u64, |number, digit| {
            number.checked_mul(base)?.checked_add(digit.into())
        })
        .ok_or_else(|| Error::out_of_range("BIGINT UNSIGNED", text.escape_ascii()))
}

fn digits(number: u64, base: u64) -> String {
    let places = (0..=number.max(1).ilog(base)).rev();

    places
        .map(|place| number / base.pow(place) % base)
        .filter_map(|digit| char::from_digit(digit as u32, 36))
        .map(|digit| digit.to_ascii_uppercase())
        .collect()
}

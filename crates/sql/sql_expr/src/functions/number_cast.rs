//! Conversions of any value to an integer, a double or a decimal.
//!
//! TiDB reports some overflows as a truncation if they are warnings, and as out of range if they
//! fail a strict statement.

use std::fmt::Display;

use sql_types::decimal::{Parsed, Rounding, split_digits, split_sign};
use sql_types::field_type::flag;
use sql_types::json::{JsonRef, View};
use sql_types::{
    Decimal, Error, FieldType, Result, Value, code, json, real_text, take_prefix, trim_space,
};

use crate::context::EvalContext;

/// The range of an integer result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Signedness {
    Signed,
    Unsigned,
}

impl Signedness {
    /// Returns the range that has all integers with the sign of `integer`.
    fn widest_for(integer: i128) -> Signedness {
        match integer < 0 {
            true => Signedness::Signed,
            false => Signedness::Unsigned,
        }
    }

    /// Returns the bits of the nearest integer in the range, and reports `error` if that is
    /// another.
    fn clamp(
        self,
        cx: &mut EvalContext,
        value: i128,
        error: impl FnOnce() -> Error,
    ) -> Result<i64> {
        let clamped = match self {
            Signedness::Signed => value.clamp(i64::MIN.into(), i64::MAX.into()),
            Signedness::Unsigned => value.clamp(0, u64::MAX.into()),
        };

        match clamped == value {
            true => Ok(value as i64),
            false => cx.tolerate(error(), clamped as i64),
        }
    }
}

pub(super) fn vector_cast() -> Error {
    Error::sql(
        code::UNKNOWN,
        "a vector can only be cast to a vector or a string",
    )
}

fn overflows(value: impl Display) -> Error {
    Error::sql(
        code::OUT_OF_RANGE,
        format!("constant {value} overflows bigint"),
    )
}

/// Returns the error for a JSON value that has no value of the type `type_name`.
pub(super) fn wrong_json(
    cx: &mut EvalContext,
    value: JsonRef<'_>,
    type_name: &str,
) -> Result<Error> {
    let mut text = Vec::new();
    json::print(value, &mut cx.meter, &mut text)?;

    Ok(Error::truncated(type_name, text))
}

/// Returns the number or the string in a JSON document. Any other value counts as 0.
fn json_scalar<'a>(cx: &mut EvalContext, document: &'a [u8], type_name: &str) -> Result<Value<'a>> {
    let value = JsonRef::new(document);

    match value.view()? {
        View::Boolean(boolean) => Ok(Value::Int(boolean.into())),
        View::Integer(integer) => Ok(Value::Int(integer.into())),
        View::Unsigned(integer) => Ok(Value::Int(integer.into())),
        View::Double(double) => Ok(Value::Real(double)),
        View::String(text) => Ok(Value::String(text.into())),
        _ => {
            let error = wrong_json(cx, value, type_name)?;
            cx.tolerate(error, Value::Int(0))
        }
    }
}

/// Returns the longest start of a text that is a floating-point number, or an empty one.
fn float_prefix<'a>(cx: &mut EvalContext, text: &'a [u8]) -> Result<&'a str> {
    let text = trim_space(text);

    let mut rest = text;
    split_sign(&mut rest);
    let mut digit_count = split_digits(&mut rest).len();
    if take_prefix(&mut rest, b".") {
        digit_count += split_digits(&mut rest).len();
    }

    let mut after_exponent = rest;
    if let [b'e' | b'E', exponent @ ..] = rest {
        after_exponent = exponent;
        split_sign(&mut after_exponent);
        if !split_digits(&mut after_exponent).is_empty() {
            rest = after_exponent;
        }
    }
    if digit_count == 0 {
        rest = text;
    }

    // A zero byte ends a number silently, as in a padded BINARY column. It may follow an exponent
    // without digits.
    let is_padded = digit_count > 0 && after_exponent.starts_with(&[0]);
    if !rest.is_empty() && !is_padded {
        cx.tolerate(Error::truncated("DOUBLE", text), ())?;
    }

    let prefix = &text[..text.len() - rest.len()];
    Ok(std::str::from_utf8(prefix).unwrap_or_default())
}

/// A string gives only its leading integer: `'1.9'` is 1, and `'1e2'` is 1.
///
/// The sign of the text selects the range, and the bits are then read by the type of the cast:
/// `CAST('-1' AS UNSIGNED)` is 18446744073709551615, with a warning.
fn string_to_int(cx: &mut EvalContext, text: &[u8], target: Signedness) -> Result<i64> {
    let text = trim_space(text);
    let truncated = || Error::truncated("INTEGER", text);

    let mut rest = text;
    let is_negative = split_sign(&mut rest) && !rest.is_empty();
    let digits = split_digits(&mut rest);

    // A strict statement reports an overflow rather than a truncation, so this error comes last.
    let truncation = match digits.is_empty() || !rest.is_empty() {
        true => cx.tolerate(truncated(), ()),
        false => Ok(()),
    };

    // Any larger number overflows in the same way.
    let magnitude = digits.iter().fold(0, |number, digit| {
        (number * 10 + i128::from(digit - b'0')).min(1 << 65)
    });
    let value = if is_negative { -magnitude } else { magnitude };

    let only_fits_unsigned = u64::try_from(value).is_ok() && i64::try_from(value).is_err();
    if target == Signedness::Unsigned && is_negative && i64::try_from(value).is_ok() {
        let message = "Cast to unsigned converted negative integer to it's positive complement";
        cx.warn(Error::sql(code::CAST_TO_UNSIGNED, message));
    } else if target == Signedness::Signed && only_fits_unsigned {
        let message =
            "Cast to signed converted positive out-of-range integer to its negative complement";
        cx.warn(Error::sql(code::CAST_TO_SIGNED, message));
    }

    let type_name = if is_negative {
        "BIGINT"
    } else {
        "BIGINT UNSIGNED"
    };
    let bits = Signedness::widest_for(value)
        .clamp(cx, value, truncated)
        .map_err(|_| Error::out_of_range(type_name, text.escape_ascii()))?;

    truncation.map(|()| bits)
}

/// A tie rounds to the even integer.
fn real_to_int(cx: &mut EvalContext, real: f64, target: Signedness) -> Result<i64> {
    match (real.round_ties_even() as i128, target) {
        // Except in an INSERT, a negative number keeps its bits: `CAST(-1e0 AS UNSIGNED)` is large.
        (negative @ ..0, Signedness::Unsigned) if !cx.clips_to_zero() => {
            cx.tolerate(overflows(real), negative.max(i64::MIN.into()) as i64)
        }
        // The largest integer becomes this double, and so it does not overflow.
        (whole, Signedness::Signed) if whole == 1 << 63 => Ok(i64::MAX),
        (whole, _) => target.clamp(cx, whole, || overflows(real)),
    }
}

fn json_to_int(cx: &mut EvalContext, document: &[u8], target: Signedness) -> Result<i64> {
    match json_scalar(cx, document, "INTEGER")? {
        Value::Int(integer) if integer >= 0 || cx.clips_to_zero() => {
            target.clamp(cx, integer, || overflows(integer))
        }
        // Unlike an SQL string, a JSON string is rounded: `"12.6"` is 13.
        Value::String(text) if !trim_space(&text).is_empty() => {
            let (number, _) = Decimal::parse(float_prefix(cx, &text)?.as_bytes());
            let whole = number.to_units(0, Rounding::Nearest);
            Signedness::widest_for(whole).clamp(cx, whole, || overflows(whole))
        }
        other => to_int(cx, &other, target),
    }
}

/// Returns the bits of the nearest integer.
#[inline]
pub(super) fn to_int(cx: &mut EvalContext, value: &Value<'_>, target: Signedness) -> Result<i64> {
    let whole = |decimal: Decimal| decimal.to_units(0, Rounding::Truncate) as i64;

    match value {
        Value::Int(integer) => Ok(*integer as i64),
        Value::Real(real) => real_to_int(cx, *real, target),
        Value::Decimal(decimal) => {
            let rounded = decimal.to_units(0, Rounding::Nearest);
            let truncated = || Error::truncated("DECIMAL", decimal.to_string());
            target
                .clamp(cx, rounded, truncated)
                .map_err(|_| Error::out_of_range("BIGINT", decimal))
        }
        Value::String(text) => string_to_int(cx, text, target),
        Value::Time(time) => Ok(whole(time.round(0)?.to_decimal())),
        Value::Duration(duration) => Ok(whole(duration.round(0).to_decimal(0))),
        Value::Json(document) => json_to_int(cx, document, target),
        Value::Null | Value::Vector(_) => Err(vector_cast()),
    }
}

/// `fsp` is that of a duration.
#[inline]
pub(super) fn to_real(cx: &mut EvalContext, value: &Value<'_>, fsp: u8) -> Result<f64> {
    match value {
        Value::Int(integer) => Ok(*integer as f64),
        Value::Real(real) => Ok(*real),
        Value::String(text) => {
            let real: f64 = float_prefix(cx, text)?.parse().unwrap_or(0.0);
            match real.is_finite() {
                true => Ok(real),
                false => cx.tolerate(Error::truncated("DOUBLE", text), f64::MAX.copysign(real)),
            }
        }
        Value::Json(document) => {
            let scalar = json_scalar(cx, document, "FLOAT")?;
            read_as_real(cx, &scalar)
        }
        _ => Ok(to_decimal(cx, value, fsp)?.to_f64()),
    }
}

/// Converts a condition or the scalar in a document. Unlike a cast, this reports a blank string.
pub(super) fn read_as_real(cx: &mut EvalContext, value: &Value<'_>) -> Result<f64> {
    match value {
        Value::String(text) if trim_space(text).is_empty() => {
            cx.tolerate(Error::truncated("DOUBLE", ""), 0.0)
        }
        _ => to_real(cx, value, 0),
    }
}

fn string_to_decimal(cx: &mut EvalContext, text: &[u8]) -> Result<Decimal> {
    let (decimal, parsed) = Decimal::parse(text);

    let error = match parsed {
        Parsed::Exact => return Ok(decimal),
        Parsed::Overflow => Error::out_of_range("DECIMAL", text.escape_ascii()),
        Parsed::Invalid => Error::truncated("DECIMAL", text),
        // `'3x'` has the message of `'x'`, but another code.
        Parsed::Truncated => {
            let message = Error::truncated("DECIMAL", text).to_string();
            Error::sql(code::DATA_TRUNCATED, message)
        }
    };
    cx.tolerate(error, decimal)
}

/// `fsp` is that of a duration.
#[inline]
pub(super) fn to_decimal(cx: &mut EvalContext, value: &Value<'_>, fsp: u8) -> Result<Decimal> {
    match value {
        Value::Int(integer) => Ok(Decimal::new(*integer, 0)),
        Value::Real(real) => match Decimal::from_f64(*real) {
            (largest, Parsed::Overflow) => cx
                .tolerate(Error::truncated("DECIMAL", format!("{real:e}")), largest)
                .map_err(|_| Error::out_of_range("DECIMAL", format!("{real:e}"))),
            (decimal, _) => Ok(decimal),
        },
        Value::Decimal(decimal) => Ok(decimal.clone()),
        Value::String(text) => string_to_decimal(cx, text),
        Value::Time(time) => Ok(time.to_decimal()),
        Value::Duration(duration) => Ok(duration.to_decimal(fsp)),
        Value::Json(document) => match json_scalar(cx, document, "DECIMAL")? {
            // A double in a document has the warnings of its text.
            Value::Real(real) => string_to_decimal(cx, real_text(real).as_bytes()),
            scalar => to_decimal(cx, &scalar, fsp),
        },
        Value::Null | Value::Vector(_) => Err(vector_cast()),
    }
}

/// Rounds and clamps a decimal to the precision and the scale of a type.
pub(super) fn fit_decimal(cx: &mut EvalContext, value: Decimal, to: &FieldType) -> Result<Decimal> {
    let fitted = match to.length.zip(to.scale) {
        Some((precision, scale)) => fit_digits(cx, &value, precision, scale)?,
        None => value,
    };

    match fitted.is_negative() && to.has(flag::UNSIGNED) {
        true => Ok(Decimal::default()),
        false => Ok(fitted),
    }
}

/// Rounding comes first, so 9.99 overflows DECIMAL(2, 1). Rounding alone never fails a statement.
fn fit_digits(
    cx: &mut EvalContext,
    value: &Decimal,
    precision: usize,
    scale: u8,
) -> Result<Decimal> {
    let rounded = value.round(scale, Rounding::Nearest);

    if rounded.integer_digits() > precision.saturating_sub(scale.into()) {
        let error = Error::out_of_range("DECIMAL", format!("({precision}, {scale})"));
        let largest = cx.tolerate(error, Decimal::largest(precision, scale))?;
        return Ok(match value.is_negative() {
            true => largest.negated(),
            false => largest,
        });
    }

    if rounded != *value {
        cx.warn(Error::truncated("DECIMAL", value.to_string()));
    }
    Ok(rounded)
}

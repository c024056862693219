//! Conversions of any value to an integer, a double or a decimal.
//!
//! TiDB reports some overflows as a truncation if they are warnings, and as out of range if they
//! fail a strict statement.

use sql_types::decimal::{Parsed, Rounding, split_digits, split_sign};
use sql_types::field_type::flag;
use sql_types::{Context, Decimal, Error, FieldType, Json, Result, Value, code, real_text};

pub(super) fn vector_cast() -> Error {
    Error::sql(
        code::UNKNOWN,
        "a vector can only be cast to a vector or a string",
    )
}

/// Returns the number or the string in a JSON document. `name` is the type of the target.
fn json_scalar(cx: &mut Context, document: &[u8], name: &str) -> Result<Value<'static>> {
    match Json::decode(document)? {
        Json::Boolean(it) => Ok(Value::Int(it.into())),
        Json::Integer(it) => Ok(Value::Int(it.into())),
        Json::Unsigned(it) => Ok(Value::Int(it.into())),
        Json::Double(it) => Ok(Value::Real(it)),
        Json::String(it) => Ok(Value::String(it.into())),
        other => cx.tolerate(Error::truncated(name, other.to_string()), Value::Int(0)),
    }
}

/// Returns the longest start of a text that is a floating-point number, or an empty one.
fn float_prefix<'a>(cx: &mut Context, text: &'a [u8]) -> Result<&'a str> {
    let text = text.trim_ascii();
    let mut rest = text;
    split_sign(&mut rest);
    let mut digits = split_digits(&mut rest).len();
    if let Some(fraction) = rest.strip_prefix(b".") {
        rest = fraction;
        digits += split_digits(&mut rest).len();
    }
    if let [b'e' | b'E', exponent @ ..] = rest {
        let mut exponent = exponent;
        split_sign(&mut exponent);
        if !split_digits(&mut exponent).is_empty() {
            rest = exponent;
        }
    }
    let (prefix, rest) = text.split_at(if digits == 0 {
        0
    } else {
        text.len() - rest.len()
    });
    if !(rest.is_empty() || digits > 0 && rest[0] == 0) {
        cx.tolerate(Error::truncated("DOUBLE", text), ())?;
    }
    Ok(std::str::from_utf8(prefix).unwrap_or_default())
}

fn clamp(
    cx: &mut Context,
    value: i128,
    is_unsigned: bool,
    error: impl FnOnce() -> Error,
) -> Result<i64> {
    let clamped = match is_unsigned {
        true => value.clamp(0, u64::MAX.into()),
        false => value.clamp(i64::MIN.into(), i64::MAX.into()),
    };
    if clamped == value {
        Ok(value as i64)
    } else {
        cx.tolerate(error(), clamped as i64)
    }
}

fn string_to_int(cx: &mut Context, text: &[u8], is_unsigned: bool) -> Result<i64> {
    let (mut rest, truncated) = (text.trim_ascii(), || {
        Error::truncated("INTEGER", text.trim_ascii())
    });
    let (is_negative, digits) = (
        split_sign(&mut rest) && !rest.is_empty(),
        split_digits(&mut rest),
    );
    if digits.is_empty() || !rest.is_empty() {
        cx.tolerate(truncated(), ())?;
    }
    let magnitude = digits
        .iter()
        .fold(0, |sum, it| (sum * 10 + i128::from(it - b'0')).min(1 << 65));
    if is_unsigned && is_negative && magnitude <= 1 << 63 {
        let text = "Cast to unsigned converted negative integer to it's positive complement";
        cx.warn(Error::sql(code::CAST_TO_UNSIGNED, text));
    } else if !is_unsigned && !is_negative && magnitude >> 63 == 1 {
        let text =
            "Cast to signed converted positive out-of-range integer to its negative complement";
        cx.warn(Error::sql(code::CAST_TO_SIGNED, text));
    }
    clamp(
        cx,
        if is_negative { -magnitude } else { magnitude },
        !is_negative,
        truncated,
    )
    .map_err(|_| {
        let name = if is_negative {
            "BIGINT"
        } else {
            "BIGINT UNSIGNED"
        };
        Error::out_of_range(name, text.trim_ascii().escape_ascii())
    })
}

fn overflows(value: impl std::fmt::Display) -> Error {
    Error::sql(
        code::OUT_OF_RANGE,
        format!("constant {value} overflows bigint"),
    )
}

/// Returns the bits of the nearest integer.
pub(super) fn to_int(cx: &mut Context, value: &Value<'_>, is_unsigned: bool) -> Result<i64> {
    match value {
        Value::Int(it) => Ok(*it as i64),
        Value::Real(it) => match it.round_ties_even() as i128 {
            whole @ ..0 if is_unsigned && !cx.clips_to_zero() => {
                cx.tolerate(overflows(it), whole.max(i64::MIN.into()) as i64)
            }
            // The largest integer becomes this double, and so it does not overflow.
            whole if whole == 1 << 63 && !is_unsigned => Ok(i64::MAX),
            whole => clamp(cx, whole, is_unsigned, || overflows(it)),
        },
        Value::Decimal(it) => clamp(cx, it.to_units(0, Rounding::Nearest), is_unsigned, || {
            Error::truncated("DECIMAL", it.to_string())
        })
        .map_err(|_| Error::out_of_range("BIGINT", it)),
        Value::String(it) => string_to_int(cx, it, is_unsigned),
        Value::Time(it) => Ok(it.round(0)?.to_decimal().to_units(0, Rounding::Truncate) as i64),
        Value::Duration(it) => Ok(it.round(0).to_decimal(0).to_units(0, Rounding::Truncate) as i64),
        Value::Json(it) => match json_scalar(cx, it, "INTEGER")? {
            Value::Int(it) if it >= 0 || cx.clips_to_zero() => {
                clamp(cx, it, is_unsigned, || overflows(it))
            }
            Value::String(text) if !text.trim_ascii().is_empty() => {
                let whole = Decimal::parse(float_prefix(cx, &text)?.as_bytes())
                    .0
                    .to_units(0, Rounding::Nearest);
                clamp(cx, whole, whole >= 0, || overflows(whole))
            }
            number => to_int(cx, &number, is_unsigned),
        },
        Value::Null | Value::Vector(_) => Err(vector_cast()),
    }
}

/// `fsp` is that of a duration.
pub(super) fn to_real(cx: &mut Context, value: &Value<'_>, fsp: u8) -> Result<f64> {
    match value {
        Value::Int(it) => Ok(*it as f64),
        Value::Real(it) => Ok(*it),
        Value::String(text) => match float_prefix(cx, text)?.parse().unwrap_or(0_f64) {
            it if it.is_finite() => Ok(it),
            it => cx.tolerate(Error::truncated("DOUBLE", text), f64::MAX.copysign(it)),
        },
        Value::Json(it) => json_scalar(cx, it, "FLOAT").and_then(|it| read_as_real(cx, &it)),
        _ => Ok(to_decimal(cx, value, fsp)?.to_f64()),
    }
}

/// Converts a condition or the scalar in a document. Unlike a cast, this reports a blank string.
pub(crate) fn read_as_real(cx: &mut Context, value: &Value<'_>) -> Result<f64> {
    match value {
        Value::String(it) if it.trim_ascii().is_empty() => {
            cx.tolerate(Error::truncated("DOUBLE", ""), 0.0)
        }
        _ => to_real(cx, value, 0),
    }
}

/// `fsp` is that of a duration.
pub(super) fn to_decimal(cx: &mut Context, value: &Value<'_>, fsp: u8) -> Result<Decimal> {
    match value {
        Value::Int(it) => Ok(Decimal::new(*it, 0)),
        Value::Real(it) => match Decimal::from_f64(*it) {
            (largest, Parsed::Overflow) => cx
                .tolerate(Error::truncated("DECIMAL", format!("{it:e}")), largest)
                .map_err(|_| Error::out_of_range("DECIMAL", format!("{it:e}"))),
            (value, _) => Ok(value),
        },
        Value::Decimal(it) => Ok(it.clone()),
        Value::String(text) => match Decimal::parse(text) {
            (value, Parsed::Exact) => Ok(value),
            (largest, Parsed::Overflow) => {
                cx.tolerate(Error::out_of_range("DECIMAL", text.escape_ascii()), largest)
            }
            (value, Parsed::Truncated) => {
                let message = Error::truncated("DECIMAL", text).to_string();
                cx.tolerate(Error::sql(code::DATA_TRUNCATED, message), value)
            }
            (value, Parsed::Invalid) => cx.tolerate(Error::truncated("DECIMAL", text), value),
        },
        Value::Time(it) => Ok(it.to_decimal()),
        Value::Duration(it) => Ok(it.to_decimal(fsp)),
        Value::Json(it) => match json_scalar(cx, it, "DECIMAL")? {
            // A double in a document has the warnings of its text.
            Value::Real(it) => to_decimal(cx, &Value::String(real_text(it).as_bytes().into()), fsp),
            scalar => to_decimal(cx, &scalar, fsp),
        },
        Value::Null | Value::Vector(_) => Err(vector_cast()),
    }
}

/// Rounds and clamps a decimal to the precision and the scale of a type.
pub(super) fn fit_decimal(cx: &mut Context, mut value: Decimal, to: &FieldType) -> Result<Decimal> {
    if let (Some(precision), Some(scale)) = (to.length, to.scale) {
        let mut fitted = value.round(scale, Rounding::Nearest);
        if fitted.integer_digits() > precision.saturating_sub(scale.into()) {
            let error = Error::out_of_range("DECIMAL", format!("({precision}, {scale})"));
            let largest = cx.tolerate(error, Decimal::largest(precision, scale))?;
            fitted = if value.is_negative() {
                largest.negated()
            } else {
                largest
            };
        } else if fitted != value {
            cx.warn(Error::truncated("DECIMAL", value.to_string()));
        }
        value = fitted;
    }
    Ok(if value.is_negative() && to.has(flag::UNSIGNED) {
        Decimal::default()
    } else {
        value
    })
}

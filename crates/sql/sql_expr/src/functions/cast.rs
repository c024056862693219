//! Casts. The field types of the argument and of the result select the conversion, not the
//! signature: TiDB sends `CastIntAsString` for a BIT, and `CastStringAsTime` for an ENUM.

use sql_types::collation::Charset;
use sql_types::field_type::{flag, tp};
use sql_types::json::{JsonRef, View};
use sql_types::time::{DAY, FSP_MAX, Kind};
use sql_types::{
    Collation, Context, Decimal, Duration, Error, EvalType, FieldType, Result, Time, Value, code,
    is_continuation, json, push_display, real_text, trim_space,
};

use super::number_cast::{self, Signedness, vector_cast, wrong_json};
use super::vector;
use crate::call::Call;
use crate::context::EvalContext;
use crate::expr::Expr;
use crate::function::Function as _;
use crate::params::{JsonOut, NodeState, Vector};

/// The largest TIME as the number hhmmss.
const DURATION_NUMBER_MAX: i64 = 8_385_959;
/// The least number that a cast to TIME reads as a DATETIME.
const DATETIME_NUMBER_MIN: i64 = 10_000_000_000;

pub(crate) fn bind(mut call: Call) -> Result<Expr> {
    // TiDB sends the collation of the connection, even for a cast to a binary string.
    if call.field_type.charset == Charset::Binary {
        call.field_type.collation = Collation::BINARY;
    }

    // An ENUM or a SET gives its number to numeric types, and its name to the others.
    let target = call.field_type.eval_type;
    let has_names = matches!(call.arg_type(0)?.tp, tp::ENUM | tp::SET);
    if has_names && matches!(target, EvalType::Time | EvalType::Duration | EvalType::Json) {
        call.require_arg(0, EvalType::String)?;
    }

    match target {
        EvalType::Int => Cast::int.bind(call),
        EvalType::Real => Cast::real.bind(call),
        EvalType::Decimal => Cast::decimal.bind(call),
        EvalType::String => Cast::string.bind(call),
        EvalType::Time => Cast::time.bind(call),
        EvalType::Duration => Cast::duration.bind(call),
        EvalType::Json => Cast::json.bind(call),
        EvalType::Vector => vector::check_dimensions.bind(call),
    }
}

/// Adds a duration to today's midnight.
pub(super) fn on_today(cx: &Context, duration: Duration) -> Result<Time> {
    let time = Time::from_total_micros(cx.now().day_number() * DAY + duration.micros());

    time.ok_or_else(|| Error::wrong_time(duration.text(0)))
}

/// Returns the time, the duration or the string in a JSON document.
fn json_temporal<'a>(
    cx: &mut EvalContext,
    document: &'a [u8],
    type_name: &str,
) -> Result<Value<'a>> {
    let value = JsonRef::new(document);

    match value.view()? {
        View::Time(time) => Ok(Value::Time(time)),
        View::Duration(duration) => Ok(Value::Duration(duration)),
        View::String(text) => Ok(Value::String(text.into())),
        _ => Err(wrong_json(cx, value, type_name)?),
    }
}

struct Cast {
    from: FieldType,
    to: FieldType,
    /// Whether a negative number becomes 0, as in an unsigned column of a UNION.
    clips_to_zero: bool,
}

impl NodeState for Cast {
    fn new(call: &mut Call) -> Result<Cast> {
        Ok(Cast {
            from: call.arg_type(0)?.clone(),
            to: call.field_type.clone(),
            clips_to_zero: call.is_in_union && call.field_type.has(flag::UNSIGNED),
        })
    }
}

/// Casts to numbers.
impl Cast {
    /// Applies the signedness of the target.
    #[inline]
    fn with_target_sign<'a>(&self, value: Value<'a>) -> Value<'a> {
        if self.clips_to_zero && is_negative(&value) {
            return Value::Int(0);
        }

        match value {
            Value::Int(integer) if self.to.has(flag::UNSIGNED) => {
                Value::Int((integer as u64).into())
            }
            other => other,
        }
    }

    fn int(&self, cx: &mut EvalContext, value: Value<'_>) -> Result<i64> {
        let target = match self.to.has(flag::UNSIGNED) {
            true => Signedness::Unsigned,
            false => Signedness::Signed,
        };

        number_cast::to_int(cx, &self.with_target_sign(value), target)
    }

    fn real(&self, cx: &mut EvalContext, value: Value<'_>) -> Result<f64> {
        number_cast::to_real(cx, &self.with_target_sign(value), self.from.fsp())
    }

    fn decimal(&self, cx: &mut EvalContext, value: Value<'_>) -> Result<Decimal> {
        let exact = number_cast::to_decimal(cx, &self.with_target_sign(value), self.from.fsp())?;

        number_cast::fit_decimal(cx, exact, &self.to)
    }
}

fn is_negative(value: &Value<'_>) -> bool {
    match value {
        Value::Int(integer) => *integer < 0,
        Value::Real(real) => *real < 0.0,
        Value::Decimal(decimal) => decimal.is_negative(),
        Value::String(text) => trim_space(text).starts_with(b"-"),
        _ => false,
    }
}

/// Casts to strings and to JSON.
impl Cast {
    fn string(&self, cx: &mut EvalContext, value: Value<'_>, out: &mut Vec<u8>) -> Result<()> {
        let start = out.len();

        match value {
            Value::Null => {}
            Value::String(text) => out.extend_from_slice(&text),
            Value::Int(number) if self.from.is_hybrid() => {
                out.extend(self.from.hybrid_text(number as u64));
            }
            Value::Int(year) if self.from.tp == tp::YEAR => {
                push_display(out, format_args!("{year:04}"));
            }
            Value::Int(integer) => push_display(out, integer),
            Value::Real(real) if self.from.tp == tp::FLOAT => {
                push_display(out, real_text(real as f32));
            }
            Value::Real(real) => push_display(out, real_text(real)),
            Value::Decimal(decimal) => push_display(out, decimal),
            Value::Time(time) => push_display(out, time),
            Value::Duration(duration) => push_display(out, duration.text(self.from.fsp())),
            Value::Json(document) => json::print(JsonRef::new(&document), &mut cx.meter, out)?,
            Value::Vector(stored) => vector::as_text(Vector(&stored), out),
        }

        match self.to.length {
            Some(length) => self.fit_string(cx, length, start, out),
            None => Ok(()),
        }
    }

    /// Truncates or pads the string at `start` to `length` characters, or bytes if it is binary.
    fn fit_string(
        &self,
        cx: &mut EvalContext,
        length: usize,
        start: usize,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let is_binary = self.to.charset == Charset::Binary;

        if out.len() - start <= length {
            // BINARY(n) is padded with zero bytes, but not in a cast from JSON.
            if is_binary && self.to.tp == tp::STRING && self.from.tp != tp::JSON {
                cx.meter.reserve(length)?;
                out.resize(start + length, 0);
            }
            return Ok(());
        }

        let mut unit_starts =
            (start..out.len()).filter(|offset| is_binary || !is_continuation(out[*offset]));
        let Some(end) = unit_starts.nth(length) else {
            return Ok(());
        };
        let full_length = length + 1 + unit_starts.count();
        let loses_only_space = !is_binary && out[end..].trim_ascii().is_empty();
        out.truncate(end);

        // Lost spaces are silent in a CHAR, and only a warning in a VARCHAR.
        let sizes = format!("field len {length}, data len {full_length}");
        match (loses_only_space, self.to.tp) {
            (true, tp::STRING) => {}
            (true, tp::VARCHAR) => {
                let message = format!("Data truncated, {sizes}");
                cx.warn(Error::sql(code::DATA_TRUNCATED, message));
            }
            _ => {
                let message = format!("Data Too Long, {sizes}");
                cx.tolerate(Error::sql(code::DATA_TOO_LONG, message), ())?;
            }
        }
        Ok(())
    }

    fn json(&self, cx: &mut EvalContext, value: Value<'_>, out: JsonOut<'_>) -> Result<()> {
        let from = &self.from;

        let scalar = match &value {
            // `CAST(1 > 0 AS JSON)` is `true`.
            Value::Int(integer) if from.has(flag::BOOLEAN) => View::Boolean(*integer != 0),
            Value::Int(integer) if from.has(flag::UNSIGNED) || from.tp == tp::YEAR => {
                View::Unsigned(*integer as u64)
            }
            Value::Int(integer) => View::Integer(*integer as i64),
            Value::Real(real) => View::Double(*real),
            Value::Decimal(decimal) => View::Double(decimal.to_f64()),
            Value::Time(time) => View::Time(*time),
            Value::Duration(duration) => View::Duration(*duration),
            Value::String(bytes) if from.charset == Charset::Binary => View::Opaque(from.tp, bytes),
            // An explicit cast parses its text, and an argument of JSON_ARRAY stays a string.
            Value::String(text) if self.to.has(flag::PARSE_TO_JSON) => {
                return json::parse(text, &mut cx.meter, out.0);
            }
            Value::String(text) => View::String(text),
            Value::Json(document) => {
                JsonRef::new(document).write(out.0);
                return Ok(());
            }
            Value::Null | Value::Vector(_) => return Err(vector_cast()),
        };

        json::write_scalar(scalar, out.0);
        Ok(())
    }
}

/// Casts to times and to durations.
impl Cast {
    fn time(&self, cx: &mut EvalContext, value: Value<'_>) -> Result<Option<Time>> {
        let time = self.valid_time(cx, &value);

        cx.or_null(time)
    }

    fn valid_time(&self, cx: &mut EvalContext, value: &Value<'_>) -> Result<Time> {
        let kind = self.to.time_kind();
        let fsp = self.to.fsp();
        let is_from_json = self.from.tp == tp::JSON;

        let time = match value {
            // The YEAR 2024 becomes `2024-00-00 00:00:00`, whatever the target.
            Value::Int(0) if self.from.tp == tp::YEAR => {
                return Ok(Time::default().with_type(Kind::Date, 0));
            }
            Value::Int(year) if self.from.tp == tp::YEAR => {
                return Ok(Time::new([*year as i64, 0, 0, 0, 0, 0]).unwrap_or_default());
            }
            Value::Int(integer) => Time::from_number(cx, *integer as i64)?,
            Value::Real(real) if real.to_bits() == 0 => return Ok(Time::default()),
            Value::Real(real) => Time::from_fractional(cx, &real_text(*real), fsp)?,
            Value::Decimal(decimal) => Time::from_fractional(cx, &decimal.to_string(), fsp)?,
            // The default SQL mode has NO_ZERO_DATE, which TiDB applies only to a string.
            Value::String(text) => match Time::parse(cx, text, Kind::DateTime, fsp)? {
                zero if zero.is_zero() && !is_from_json => return Err(Error::wrong_time(zero)),
                time => time,
            },
            // TiDB rounds neither the zero date nor the times and durations in JSON.
            Value::Time(zero) if zero.is_zero() => return Ok(zero.with_type(kind, zero.fsp())),
            Value::Time(time) if is_from_json => *time,
            // TiDB validates only a time whose type changes.
            Value::Time(time) if time.kind() == kind => return time.round(fsp),
            Value::Time(time) => time.with_type(kind, FSP_MAX).round(fsp)?,
            Value::Duration(duration) => {
                let today = on_today(cx, *duration)?;
                today.with_type(kind, FSP_MAX).round(fsp)?
            }
            Value::Json(document) => match json_temporal(cx, document, "datetime")? {
                Value::Time(date) if date.kind() == Kind::Date => {
                    return Ok(date.with_type(kind, 0));
                }
                other => self.valid_time(cx, &other)?,
            },
            Value::Null | Value::Vector(_) => return Err(vector_cast()),
        };

        // The number 0 gives the zero date without fraction digits.
        let fsp = if time.is_zero() && !is_from_json {
            0
        } else {
            fsp
        };
        time.with_type(kind, fsp).validate(cx)
    }

    fn duration(&self, cx: &mut EvalContext, value: Value<'_>) -> Result<Option<Duration>> {
        let fsp = self.to.fsp();
        let is_from_json = self.from.tp == tp::JSON;

        let converted = match value {
            Value::Time(time) if is_from_json => Ok(time.time_of_day()),
            Value::Duration(duration) if is_from_json => Ok(duration),
            Value::Time(time) => Ok(time.time_of_day().round(fsp)),
            Value::Duration(duration) => Ok(duration.round(fsp)),
            Value::String(text) => return self.string_to_duration(cx, &text),
            Value::Json(document) => match json_temporal(cx, &document, "TIME") {
                Ok(inner) => return self.duration(cx, inner),
                Err(error) => Err(error),
            },
            Value::Int(integer) => int_to_duration(cx, integer as i64, fsp),
            Value::Real(real) => number_to_duration(cx, &real_text(real), fsp),
            Value::Decimal(decimal) => number_to_duration(cx, &decimal.to_string(), fsp),
            Value::Null | Value::Vector(_) => Err(vector_cast()),
        };
        cx.or_null(converted)
    }

    /// A string keeps what could be read of it. If that is nothing, a JSON string gives 00:00:00.
    fn string_to_duration(&self, cx: &mut EvalContext, text: &[u8]) -> Result<Option<Duration>> {
        let (error, substitute) = match Duration::parse(cx, text, self.to.fsp()) {
            Ok(duration) => return Ok(Some(duration)),
            Err(failure) => failure,
        };

        let fallback = (self.from.tp == tp::JSON).then(Duration::default);
        cx.tolerate(error, substitute.or(fallback))
    }
}

/// Unlike a string, a number that is out of range has no substitute.
fn number_to_duration(cx: &mut EvalContext, text: &str, fsp: u8) -> Result<Duration> {
    Duration::parse(cx, text.as_bytes(), fsp).map_err(|(error, _)| error)
}

fn int_to_duration(cx: &mut EvalContext, number: i64, fsp: u8) -> Result<Duration> {
    if (-DURATION_NUMBER_MAX..=DURATION_NUMBER_MAX).contains(&number) {
        return number_to_duration(cx, &number.to_string(), fsp);
    }

    match Time::from_number(cx, number) {
        Ok(time) if number >= DATETIME_NUMBER_MIN => Ok(time.time_of_day()),
        _ => Err(Error::out_of_range("Duration", number)),
    }
}

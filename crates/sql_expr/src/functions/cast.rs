//! Casts. The field types of the argument and of the result select the conversion.

use sql_types::collation::Charset;
use sql_types::field_type::{flag, tp};
use sql_types::time::{DAY, FSP_MAX, Kind};
use sql_types::{
    Collation, Context, Duration, Error, EvalType, FieldType, Json, Result, Time, Value, code,
    real_text, vector_elements,
};

use super::number_cast::{fit_decimal, to_decimal, to_int, to_real, vector_cast};
use super::vector;
use crate::call::Call;
use crate::expr::Expr;
use crate::types::{Any, Vector};

struct Cast {
    from: FieldType,
    to: FieldType,
    /// Whether a negative number becomes 0.
    clips: bool,
}

/// Adds a duration to today's midnight.
pub(super) fn on_today(cx: &Context, duration: Duration) -> Result<Time> {
    let time = Time::from_total_micros(cx.now().day_number() * DAY + duration.micros());
    time.ok_or_else(|| Error::wrong_time(duration.text(0)))
}

/// Returns the time, the duration or the string in a JSON document.
fn json_temporal(document: &[u8], name: &str) -> Result<Value<'static>> {
    match Json::decode(document)? {
        Json::Time(it) => Ok(Value::Time(it)),
        Json::Duration(it) => Ok(Value::Duration(it)),
        Json::String(it) => Ok(Value::String(it.into())),
        other => Err(Error::truncated(name, other.to_string())),
    }
}

impl Cast {
    /// Applies the signedness of a numeric target.
    fn number<'a>(&self, value: Value<'a>) -> Value<'a> {
        match value {
            Value::Int(..0) if self.clips => Value::Int(0),
            Value::Real(it) if self.clips && it < 0.0 => Value::Int(0),
            Value::Decimal(it) if self.clips && it.is_negative() => Value::Int(0),
            Value::String(it) if self.clips && it.trim_ascii().starts_with(b"-") => Value::Int(0),
            Value::Int(it) if self.to.has(flag::UNSIGNED) => Value::Int((it as u64).into()),
            other => other,
        }
    }

    fn text(&self, value: &Value<'_>) -> Result<Vec<u8>> {
        let text = match value {
            Value::String(it) => return Ok(it.to_vec()),
            Value::Int(it) if self.from.is_hybrid() => {
                return Ok(self.from.hybrid_text(*it as u64));
            }
            Value::Int(it) if self.from.tp == tp::YEAR => format!("{it:04}"),
            Value::Int(it) => it.to_string(),
            Value::Real(it) if self.from.tp == tp::FLOAT => real_text(*it as f32),
            Value::Real(it) => real_text(*it),
            Value::Decimal(it) => it.to_string(),
            Value::Time(it) => it.to_string(),
            Value::Duration(it) => it.text(self.from.fsp()),
            Value::Json(it) => Json::decode(it)?.to_string(),
            Value::Vector(it) => vector::text(it),
            Value::Null => String::new(),
        };
        Ok(text.into())
    }

    /// Truncates or pads a string to the length of the target.
    fn fit_text(&self, cx: &mut Context, mut text: Vec<u8>) -> Result<Vec<u8>> {
        let (Some(length), is_binary) = (self.to.length, self.to.charset == Charset::Binary) else {
            return Ok(text);
        };
        let mut starts = (0..text.len()).filter(|at| is_binary || text[*at] & 0xc0 != 0x80);
        if text.len() > length
            && let Some(end) = starts.nth(length)
        {
            let sizes = format!(
                "field len {length}, data len {}",
                length + 1 + starts.count()
            );
            match (
                text.split_off(end).trim_ascii().is_empty() && !is_binary,
                self.to.tp,
            ) {
                (true, tp::STRING) => {}
                (true, tp::VARCHAR) => cx.warn(Error::sql(
                    code::DATA_TRUNCATED,
                    format!("Data truncated, {sizes}"),
                )),
                _ => cx.tolerate(
                    Error::sql(code::DATA_TOO_LONG, format!("Data Too Long, {sizes}")),
                    (),
                )?,
            }
        } else if is_binary && self.to.tp == tp::STRING && self.from.tp != tp::JSON {
            cx.check_size(length)?;
            text.resize(length, 0);
        }
        Ok(text)
    }

    fn time(&self, cx: &mut Context, value: &Value<'_>) -> Result<Time> {
        let (kind, fsp) = (self.to.time_kind(), self.to.fsp());
        let time = match value {
            Value::Int(0) if self.from.tp == tp::YEAR => {
                return Ok(Time::default().with_type(Kind::Date, 0));
            }
            Value::Int(it) if self.from.tp == tp::YEAR => {
                return Ok(Time::new([*it as i64, 0, 0, 0, 0, 0]).unwrap_or_default());
            }
            Value::Int(it) => Time::from_number(cx, *it as i64)?,
            Value::Real(it) if it.to_bits() == 0 => return Ok(Time::default()),
            Value::Real(it) => Time::from_fractional(cx, &real_text(*it), fsp)?,
            Value::Decimal(it) => Time::from_fractional(cx, &it.to_string(), fsp)?,
            Value::String(it) => match Time::parse(cx, it, Kind::DateTime, fsp)? {
                time if time.is_zero() && self.from.tp != tp::JSON => {
                    return Err(Error::wrong_time(time));
                }
                time => time,
            },
            // TiDB rounds neither the zero date nor the times and durations in JSON.
            Value::Time(it) if it.is_zero() => return Ok(it.with_type(kind, it.fsp())),
            Value::Time(it) if self.from.tp == tp::JSON => *it,
            // TiDB validates only a time whose type changes.
            Value::Time(it) if it.kind() == kind => return it.round(fsp),
            Value::Time(it) => it.with_type(kind, FSP_MAX).round(fsp)?,
            Value::Duration(it) => on_today(cx, *it)?.with_type(kind, FSP_MAX).round(fsp)?,
            Value::Json(it) => match json_temporal(it, "datetime")? {
                Value::Time(it) if it.kind() == Kind::Date => return Ok(it.with_type(kind, 0)),
                other => self.time(cx, &other)?,
            },
            Value::Null | Value::Vector(_) => return Err(vector_cast()),
        };
        let is_zero_number = time.is_zero() && self.from.tp != tp::JSON;
        time.with_type(kind, if is_zero_number { 0 } else { fsp })
            .validate(cx)
    }

    fn duration(&self, cx: &mut Context, value: &Value<'_>) -> Result<Option<Duration>> {
        let (fsp, is_json) = (self.to.fsp(), self.from.tp == tp::JSON);
        let converted = match value {
            Value::Time(it) if is_json => Ok(it.time_of_day()),
            Value::Duration(it) if is_json => Ok(*it),
            Value::Time(it) => Ok(it.time_of_day().round(fsp)),
            Value::Duration(it) => Ok(it.round(fsp)),
            Value::String(it) => {
                return Duration::parse(cx, it, fsp)
                    .map(Some)
                    .or_else(|(error, it)| {
                        cx.tolerate(error, it.or(is_json.then(Duration::default)))
                    });
            }
            Value::Json(it) => {
                return cx
                    .or_null(json_temporal(it, "TIME"))?
                    .map_or(Ok(None), |it| self.duration(cx, &it));
            }
            Value::Int(it) => match *it as i64 {
                it @ -8_385_959..=8_385_959 => {
                    Duration::parse(cx, it.to_string().as_bytes(), fsp).map_err(|it| it.0)
                }
                it => {
                    let time = Time::from_number(cx, it)
                        .ok()
                        .filter(|_| it >= 10_000_000_000);
                    time.map(Time::time_of_day)
                        .ok_or_else(|| Error::out_of_range("Duration", it))
                }
            },
            Value::Real(it) => {
                Duration::parse(cx, real_text(*it).as_bytes(), fsp).map_err(|it| it.0)
            }
            _ => Duration::parse(cx, &self.text(value)?, fsp).map_err(|it| it.0),
        };
        cx.or_null(converted)
    }

    fn json(&self, value: Value<'_>) -> Result<Json> {
        let from = &self.from;
        Ok(match value {
            Value::Int(it) if from.has(flag::BOOLEAN) => Json::Boolean(it != 0),
            Value::Int(it) if from.has(flag::UNSIGNED) || from.tp == tp::YEAR => {
                Json::Unsigned(it as u64)
            }
            Value::Int(it) => Json::Integer(it as i64),
            Value::Real(it) => Json::Double(it),
            Value::Decimal(it) => Json::Double(it.to_f64()),
            Value::Time(it) => Json::Time(it),
            Value::Duration(it) => Json::Duration(it),
            Value::String(it) if from.charset == Charset::Binary => {
                Json::Opaque(from.tp, it.into())
            }
            Value::String(it) if self.to.has(flag::PARSE_TO_JSON) => Json::parse(&it)?,
            Value::String(it) => Json::String(it.into()),
            Value::Json(it) => Json::decode(&it)?,
            Value::Null | Value::Vector(_) => return Err(vector_cast()),
        })
    }
}

pub(crate) fn cast(mut call: Call, is_in_union: bool) -> Result<Expr> {
    // TiDB sends the collation of the connection, even for a cast to a binary string.
    if call.field_type.charset == Charset::Binary {
        call.field_type.collation = Collation::BINARY;
    }
    let (to, is_named) = (
        call.field_type.clone(),
        matches!(call.arg_type(0)?.tp, tp::ENUM | tp::SET),
    );
    if is_named
        && matches!(
            to.eval_type,
            EvalType::Time | EvalType::Duration | EvalType::Json
        )
    {
        call = call.takes(1.., &[Some(EvalType::String)], &[])?;
    }
    let (from, is_unsigned) = (call.arg_type(0)?, to.has(flag::UNSIGNED));
    let (fsp, cast) = (
        from.fsp(),
        Cast {
            from,
            to,
            clips: is_in_union && is_unsigned,
        },
    );
    match cast.to.eval_type {
        EvalType::Int => call.unary(Any, move |cx, it| to_int(cx, &cast.number(it), is_unsigned)),
        EvalType::Real => call.unary(Any, move |cx, it| to_real(cx, &cast.number(it), fsp)),
        EvalType::Decimal => call.unary(Any, move |cx, it| {
            to_decimal(cx, &cast.number(it), fsp).and_then(|it| fit_decimal(cx, it, &cast.to))
        }),
        EvalType::String => call.unary(Any, move |cx, it| cast.fit_text(cx, cast.text(&it)?)),
        EvalType::Time => call.unary(Any, move |cx, it| {
            let time = cast.time(cx, &it);
            cx.or_null(time)
        }),
        EvalType::Duration => call.unary(Any, move |cx, it| cast.duration(cx, &it)),
        EvalType::Json => call.unary(Any, move |_, it| cast.json(it)),
        EvalType::Vector => call.unary(Vector, move |_, it| {
            match (vector_elements(it).len(), cast.to.length) {
                (found, Some(wanted)) if found != wanted => Err(Error::sql(
                    code::UNKNOWN,
                    format!("vector has {found} dimensions, does not fit VECTOR({wanted})"),
                )),
                _ => Ok(Value::Vector(it.to_vec().into())),
            }
        }),
    }
}

//! DATE_ADD and DATE_SUB, for every type of date and of interval.

use sql_types::decimal::{Parsed, Rounding, split_digits, split_sign};
use sql_types::time::calendar::{day_number, days_in_month};
use sql_types::time::{DAY, FSP_MAX, Kind, SECOND, is_date_only, number};
use sql_types::{
    Decimal, Duration, Error, EvalType, Result, Time, Value, code, push_display, real_text,
    trim_space,
};

use super::cast::on_today;
use crate::call::Call;
use crate::context::EvalContext;
use crate::expr::Expr;
use crate::function::Function as _;
use crate::params::NodeState;

pub(crate) const ADD: i64 = 1;
pub(crate) const SUBTRACT: i64 = -1;

/// The fields from which units such as DAY_SECOND are made, and the microseconds of each.
const CLOCK_NAMES: [&str; 5] = ["DAY", "HOUR", "MINUTE", "SECOND", "MICROSECOND"];
static CLOCK_FIELDS: [i64; 5] = [DAY, 3600 * SECOND, 60 * SECOND, SECOND, MICROSECOND];
const MICROSECOND: i64 = 1;

/// An amount beyond this overflows in every unit.
const AMOUNT_MAX: i128 = 1 << 60;

/// The unit of an interval.
#[derive(Clone, Copy)]
pub(super) struct Unit {
    /// Whether amounts are months, not microseconds.
    is_months: bool,
    /// The size of each field.
    fields: &'static [i64],
}

/// The months or the microseconds of an interval.
struct Amount {
    value: i64,
    /// It is reported only if there is a date to add to.
    error: Option<Error>,
}

impl Amount {
    fn new(value: i128, error: Option<Error>) -> Amount {
        Amount {
            value: value.clamp(-AMOUNT_MAX, AMOUNT_MAX) as i64,
            error,
        }
    }
}

fn overflow(type_name: &str) -> Error {
    Error::sql(
        code::DATETIME_OVERFLOW,
        format!("Datetime function: {type_name} field overflow"),
    )
}

/// Returns the fields of a unit such as HOUR or DAY_SECOND.
fn clock_fields(name: &str) -> Option<&'static [i64]> {
    let (first, last) = name.split_once('_').unwrap_or((name, name));
    let index_of = |name| CLOCK_NAMES.iter().position(|known| *known == name);

    let fields = CLOCK_FIELDS.get(index_of(first)?..=index_of(last)?)?;
    (!fields.is_empty()).then_some(fields)
}

impl Unit {
    /// Removes a constant argument from a call, and returns the unit that it names.
    pub(super) fn take(call: &mut Call, index: usize) -> Result<Unit> {
        let Some(Value::String(name)) = call.args.get(index).and_then(Expr::as_constant) else {
            return Err(call.wrong_arguments());
        };
        let name = String::from_utf8_lossy(&name).to_uppercase();
        call.args.remove(index);

        let (is_months, fields): (_, &[i64]) = match &*name {
            "YEAR" => (true, &[12]),
            "QUARTER" => (true, &[3]),
            "MONTH" => (true, &[1]),
            "YEAR_MONTH" => (true, &[12, 1]),
            "WEEK" => (false, &[7 * DAY]),
            _ => match clock_fields(&name) {
                Some(fields) => (false, fields),
                None => return Err(Error::plan(format!("unknown interval unit {name}"))),
            },
        };
        Ok(Unit { is_months, fields })
    }

    /// Returns whether it has a field that is shorter than a day.
    fn has_clock(self) -> bool {
        !self.is_months && self.fields.iter().any(|size| *size < DAY)
    }

    /// Returns the whole units between two times.
    pub(super) fn count(self, start: Time, end: Time) -> i64 {
        let size = self.fields[0];
        if !self.is_months {
            return (end.total_micros() - start.total_micros()) / size;
        }

        // If every month has 32 days, one is complete when its day and time come again.
        let position = |time: Time| {
            let months = time.year() * 12 + time.month();
            (months * 32 + time.day()) * DAY + time.time_of_day().micros()
        };
        (position(end) - position(start)) / (32 * DAY * size)
    }

    /// Returns the amount of a unit with several fields, which runs of digits fill from the right:
    /// `'1:2' DAY_SECOND` is a minute and two seconds.
    fn compound_amount(self, text: &[u8]) -> Amount {
        let mut runs = text
            .rsplit(|byte| !byte.is_ascii_digit())
            .filter(|run| !run.is_empty());

        let mut total = 0;
        for (size, digits) in self.fields.iter().rev().zip(&mut runs) {
            // Microseconds are a fraction: `'1.5' SECOND_MICROSECOND` is 1,500,000 of them.
            let is_fraction = *size == MICROSECOND && !self.is_months;
            let padding = match is_fraction {
                true => usize::from(FSP_MAX).saturating_sub(digits.len()),
                false => 0,
            };
            total += i128::from(number(digits)) * i128::from(size * 10_i64.pow(padding as u32));
        }

        if runs.next().is_some() {
            return Amount::new(0, Some(Error::wrong_time(text.escape_ascii())));
        }
        let is_negative = trim_space(text).starts_with(b"-");
        Amount::new(if is_negative { -total } else { total }, None)
    }

    fn add(self, time: Time, amount: i64) -> Option<Time> {
        let total_micros = match self.is_months {
            true => add_months(time, amount)?,
            false => time.total_micros() + amount,
        };
        let mut sum = Time::from_total_micros(total_micros)?;

        // The year 0 has no dates: a day before `0001-01-01 10:00` is `0000-00-00 10:00`.
        if sum.year() == 0 {
            sum = sum.with_zero_date();
        }

        let fsp = if sum.micros() > 0 { FSP_MAX } else { 0 };
        Some(sum.with_type(time.kind(), fsp))
    }
}

/// Returns the microseconds of the sum. A month after January 31 is the last day of February.
fn add_months(time: Time, amount: i64) -> Option<i64> {
    let months = time.year() * 12 + time.month() - 1 + amount;
    if !(0..10_000 * 12).contains(&months) {
        return None;
    }

    let year = months / 12;
    let month = months % 12 + 1;
    let day = time.day().min(days_in_month(year, month));
    Some(day_number(year, month, day) * DAY + time.time_of_day().micros())
}

/// Before a number of seconds TiDB skips only spaces and tabs: `'\n5' SECOND` is 0, with a warning.
fn starts_with_rare_space(text: &[u8]) -> bool {
    let first = text.iter().find(|byte| !matches!(byte, b' ' | b'\t'));

    first != trim_space(text).first()
}

/// Returns the amount of a unit with one field of this size, from the text of an interval.
///
/// Only SECOND keeps a fraction. For the other units a number is rounded, but a string is
/// truncated: `1.9 DAY` is two days, and `'1.9' DAY` is one.
fn simple_amount(
    cx: &mut EvalContext,
    size: i64,
    interval: &Value<'_>,
    mut text: &[u8],
) -> Result<Amount> {
    let mut truncated = &[][..];
    if size != SECOND && matches!(interval, Value::String(_)) {
        text = trim_space(text);
        truncated = text;
        split_sign(&mut truncated);
        split_digits(&mut truncated);
    } else if starts_with_rare_space(text) {
        truncated = text;
    }

    let (number, parsed) = Decimal::parse(&text[..text.len() - truncated.len()]);
    if parsed != Parsed::Exact || !truncated.is_empty() {
        cx.tolerate(Error::truncated("DECIMAL", text), ())?;
    }

    // An amount beyond 64 bits is reported before the overflow that it causes.
    let whole = number.to_units(0, Rounding::Truncate);
    if i64::try_from(whole).is_err() {
        let error = Error::wrong_time(text.escape_ascii());
        return Ok(Amount::new(whole, Some(error)));
    }

    if size == SECOND {
        let micros = number.to_units(FSP_MAX, Rounding::Truncate);
        return Ok(Amount::new(micros, None));
    }

    // Rounding a double is reported, and rounding a decimal is not.
    let is_reported = matches!(interval, Value::Real(real) if real.fract() != 0.0);
    let error = is_reported.then(|| Error::truncated("DECIMAL", text));
    let count = number.to_units(0, Rounding::Nearest);
    Ok(Amount::new(count.saturating_mul(size.into()), error))
}

/// A call of DATE_ADD or DATE_SUB. `SIGN` is [`ADD`] or [`SUBTRACT`].
struct Shift<const SIGN: i64> {
    unit: Unit,
    /// The declared scale of an interval that is a real number.
    interval_scale: Option<u8>,
    result_fsp: u8,
}

impl<const SIGN: i64> NodeState for Shift<SIGN> {
    fn new(call: &mut Call) -> Result<Self> {
        Ok(Shift {
            unit: Unit::take(call, 2)?,
            interval_scale: call.arg_type(1)?.scale,
            result_fsp: call.field_type.fsp(),
        })
    }
}

/// The declared type of the result selects the function, not the signature.
pub(crate) fn bind<const SIGN: i64>(call: Call) -> Result<Expr> {
    match call.field_type.eval_type {
        EvalType::Duration => Shift::<SIGN>::duration.bind(call),
        EvalType::Time => Shift::<SIGN>::time.bind(call),
        _ => Shift::<SIGN>::text.bind(call),
    }
}

impl<const SIGN: i64> Shift<SIGN> {
    fn amount(&self, cx: &mut EvalContext, interval: &Value<'_>) -> Result<Amount> {
        let text: Vec<u8> = match (interval, self.unit.fields, self.interval_scale) {
            // An unsigned integer is read as a signed one.
            (Value::Int(count), [size], _) => {
                let amount = i128::from(*count as i64) * i128::from(*size);
                return Ok(Amount::new(amount, None));
            }
            (Value::Int(count), ..) => (*count as i64).to_string().into(),
            (Value::Real(real), _, Some(scale)) => format!("{real:.*}", scale.into()).into(),
            (Value::Real(real), ..) => real_text(*real).into(),
            (Value::Decimal(decimal), ..) => decimal.to_string().into(),
            (Value::String(text), ..) => text.to_vec(),
            _ => return Err(Error::plan("an interval must be a number or a string")),
        };

        match self.unit.fields {
            [size] => simple_amount(cx, *size, interval, &text),
            _ => Ok(self.unit.compound_amount(&text)),
        }
    }

    /// Converts the first argument. It stays a DATE only if the unit has no clock field.
    fn date(&self, cx: &mut EvalContext, value: &Value<'_>) -> Result<Time> {
        let time = match value {
            Value::Time(time) => *time,
            Value::Duration(duration) => on_today(cx, *duration)?,
            Value::String(text) => {
                let is_date = is_date_only(text) && !self.unit.has_clock();
                let kind = if is_date { Kind::Date } else { Kind::DateTime };

                let time = Time::parse(cx, text, kind, FSP_MAX)?;
                if time.year() == 0 || time.has_zero_in_date() {
                    return Err(Error::wrong_time(time));
                }
                time
            }
            Value::Int(integer) => Time::from_number(cx, *integer as i64)?,
            // Unlike a cast, this takes the exact value of a double, and truncates a decimal.
            Value::Real(real) => Time::from_fractional(cx, &format!("{real:.30}"), FSP_MAX)
                .map_err(|_| Error::wrong_time(real))?,
            Value::Decimal(decimal) => {
                let truncated = decimal.round(FSP_MAX, Rounding::Truncate);
                Time::from_fractional(cx, &truncated.to_string(), FSP_MAX)?
            }
            _ => return Err(Error::wrong_time("")),
        };

        match time.kind() {
            Kind::Date if !self.unit.has_clock() => Ok(time),
            _ => Ok(time.with_type(Kind::DateTime, 0)),
        }
    }

    /// TiDB converts both arguments, with their warnings, even if one is NULL.
    fn shifted(
        &self,
        cx: &mut EvalContext,
        date: Option<Value<'_>>,
        interval: Option<Value<'_>>,
    ) -> Result<Option<Time>> {
        let date = date.map(|date| self.date(cx, &date)).transpose();
        let date = cx.or_null(date)?.flatten();
        let amount = interval.map(|interval| self.amount(cx, &interval));
        let Some((date, amount)) = date.zip(amount.transpose()?) else {
            return Ok(None);
        };

        if let Some(error) = amount.error {
            cx.tolerate(error, ())?;
        }
        if !date.exists() {
            return cx.tolerate(Error::wrong_time(date), None);
        }

        let sum = self.unit.add(date, SIGN * amount.value);
        cx.or_null(sum.ok_or_else(|| overflow("datetime")))
    }

    fn time(
        &self,
        cx: &mut EvalContext,
        date: Option<Value<'_>>,
        interval: Option<Value<'_>>,
    ) -> Result<Option<Time>> {
        let sum = self.shifted(cx, date, interval)?;

        Ok(sum.map(|sum| sum.with_type(sum.kind(), self.result_fsp)))
    }

    /// The text has six fraction digits or none.
    fn text(
        &self,
        cx: &mut EvalContext,
        date: Option<Value<'_>>,
        interval: Option<Value<'_>>,
        out: &mut Vec<u8>,
    ) -> Result<Option<()>> {
        let sum = self.shifted(cx, date, interval)?;

        Ok(sum.map(|sum| push_display(out, sum)))
    }

    /// The interval must be in the range of a TIME, but the sum need not.
    fn duration(
        &self,
        cx: &mut EvalContext,
        duration: Option<Duration>,
        interval: Value<'_>,
    ) -> Result<Option<Duration>> {
        let amount = self.amount(cx, &interval)?;
        let Some(duration) = duration else {
            return Ok(None);
        };

        // TiDB's limit for MICROSECOND is the number of milliseconds in the longest duration.
        let limit = match self.unit.fields {
            [MICROSECOND] => Duration::MAX.micros() / 1000,
            _ => Duration::MAX.micros(),
        };
        if self.unit.is_months || amount.value.abs() > limit {
            return cx.tolerate(overflow("time"), None);
        }
        if let Some(error) = amount.error {
            return cx.tolerate(error, None);
        }

        let sum = duration.micros() + SIGN * amount.value;
        Ok(Some(Duration::from_micros(sum)))
    }
}

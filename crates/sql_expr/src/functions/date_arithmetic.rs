//! DATE_ADD and DATE_SUB, for every type of date and of interval.

use sql_types::decimal::{Parsed, Rounding, split_digits, split_sign};
use sql_types::time::calendar::{day_number, days_in_month};
use sql_types::time::{DAY, FSP_MAX, Kind, SECOND, is_date_only, number};
use sql_types::{
    Context, Decimal, Duration, Error, EvalType, Result, Time, Value, code, real_text,
};

use super::cast::on_today;
use crate::call::{Call, Row};
use crate::expr::Expr;
use crate::types::{Any, Arg as _, Dur};

const CLOCK_NAMES: [&str; 5] = ["DAY", "HOUR", "MINUTE", "SECOND", "MICROSECOND"];
static CLOCK_FIELDS: [i64; 5] = [DAY, 3600 * SECOND, 60 * SECOND, SECOND, 1];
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

fn overflow(name: &str) -> Error {
    Error::sql(
        code::DATETIME_OVERFLOW,
        format!("Datetime function: {name} field overflow"),
    )
}

impl Unit {
    /// Returns the unit that a constant argument names.
    pub(super) fn of(call: &Call, arg: usize) -> Result<Unit> {
        let Some(Value::String(name)) = call.args.get(arg).and_then(Expr::as_constant) else {
            return Err(call.wrong_arguments());
        };
        let name = String::from_utf8_lossy(&name).to_uppercase();
        let (is_months, fields): (_, &[i64]) = match &*name {
            "YEAR" => (true, &[12]),
            "QUARTER" => (true, &[3]),
            "MONTH" => (true, &[1]),
            "YEAR_MONTH" => (true, &[12, 1]),
            "WEEK" => (false, &[7 * DAY]),
            name => {
                let (first, last) = name.split_once('_').unwrap_or((name, name));
                match [first, last].map(|name| CLOCK_NAMES.iter().position(|it| *it == name)) {
                    [Some(first), Some(last)] if first <= last => {
                        (false, &CLOCK_FIELDS[first..=last])
                    }
                    _ => return Err(Error::plan(format!("unknown interval unit {name}"))),
                }
            }
        };
        Ok(Unit { is_months, fields })
    }

    fn has_clock(self) -> bool {
        !self.is_months && self.fields.iter().any(|it| *it < DAY)
    }

    /// Returns the whole units between two times.
    pub(super) fn count(self, from: Time, to: Time) -> i64 {
        if !self.is_months {
            return (to.total_micros() - from.total_micros()) / self.fields[0];
        }
        let position = |it: Time| {
            let [year, month, day, ..] = it.fields();
            ((year * 12 + month) * 32 + day) * DAY + it.time_of_day().micros()
        };
        (position(to) - position(from)) / (32 * DAY * self.fields[0])
    }

    /// Returns the amount of a unit with several fields, which runs of digits fill from the right.
    fn compound_amount(self, text: &[u8]) -> Amount {
        let mut runs = text
            .rsplit(|it| !it.is_ascii_digit())
            .filter(|it| !it.is_empty());
        let amounts = self
            .fields
            .iter()
            .rev()
            .zip(&mut runs)
            .map(|(size, digits)| {
                let padding = if *size == 1 && !self.is_months {
                    6_usize.saturating_sub(digits.len())
                } else {
                    0
                };
                i128::from(number(digits)) * i128::from(size * 10_i64.pow(padding as u32))
            });
        match (amounts.sum::<i128>(), runs.next()) {
            (_, Some(_)) => Amount::new(0, Some(Error::wrong_time(text.escape_ascii()))),
            (sum, None) if text.trim_ascii().starts_with(b"-") => Amount::new(-sum, None),
            (sum, None) => Amount::new(sum, None),
        }
    }

    /// Converts an interval. `scale` is that of a real number.
    fn amount(self, cx: &mut Context, interval: &Value<'_>, scale: Option<u8>) -> Result<Amount> {
        let text: Vec<u8> = match (interval, self.fields, scale) {
            (Value::Int(it), [size], _) => {
                return Ok(Amount::new(
                    i128::from(*it as i64) * i128::from(*size),
                    None,
                ));
            }
            (Value::Int(it), ..) => (*it as i64).to_string().into(),
            (Value::Real(it), _, Some(scale)) => format!("{it:.*}", scale.into()).into(),
            (Value::Real(it), ..) => real_text(*it).into(),
            (Value::Decimal(it), ..) => it.to_string().into(),
            (Value::String(it), ..) => it.to_vec(),
            _ => return Err(Error::plan("an interval must be a number or a string")),
        };
        let &[size] = self.fields else {
            return Ok(self.compound_amount(&text));
        };
        let mut unused = &[][..];
        if size != SECOND && matches!(interval, Value::String(_)) {
            unused = &text;
            split_sign(&mut unused);
            split_digits(&mut unused);
        }
        let (value, parsed) = Decimal::parse(&text[..text.len() - unused.len()]);
        let is_rounded = size != SECOND && matches!(interval, Value::Real(it) if it.fract() != 0.0);
        if parsed != Parsed::Exact || !unused.is_empty() {
            cx.tolerate(Error::truncated("DECIMAL", &text), ())?;
        }
        let amount = match size {
            SECOND => value.to_units(FSP_MAX, Rounding::Truncate),
            _ => value
                .to_units(0, Rounding::Nearest)
                .saturating_mul(size.into()),
        };
        Ok(Amount::new(
            amount,
            is_rounded.then(|| Error::truncated("DECIMAL", &text)),
        ))
    }

    fn date(self, cx: &mut Context, value: &Value<'_>) -> Result<Time> {
        let time = match value {
            Value::Time(it) => *it,
            Value::Duration(it) => on_today(cx, *it)?,
            Value::String(it) if is_date_only(it) && !self.has_clock() => {
                Time::parse(cx, it, Kind::Date, FSP_MAX)?
            }
            Value::String(it) => Time::parse(cx, it, Kind::DateTime, FSP_MAX)?,
            Value::Int(it) => Time::from_number(cx, *it as i64)?,
            // Unlike a cast, this takes the exact value of a double, and truncates a decimal.
            Value::Real(it) => Time::from_fractional(cx, &format!("{it:.30}"), FSP_MAX)
                .map_err(|_| Error::wrong_time(it))?,
            Value::Decimal(it) => Time::from_fractional(
                cx,
                &it.round(FSP_MAX, Rounding::Truncate).to_string(),
                FSP_MAX,
            )?,
            _ => return Err(Error::wrong_time("")),
        };
        match time.kind() {
            _ if time.fields()[..3].contains(&0) && matches!(value, Value::String(_)) => {
                Err(Error::wrong_time(time))
            }
            Kind::Date if !self.has_clock() => Ok(time),
            _ => Ok(time.with_type(Kind::DateTime, 0)),
        }
    }

    fn add(self, time: Time, amount: i64) -> Option<Time> {
        let total = if self.is_months {
            let [year, month, day, ..] = time.fields();
            let months =
                Some(year * 12 + month - 1 + amount).filter(|it| (0..120_000).contains(it))?;
            let (year, month) = (months / 12, months % 12 + 1);
            day_number(year, month, day.min(days_in_month(year, month))) * DAY
                + time.time_of_day().micros()
        } else {
            time.total_micros() + amount
        };
        let sum = Time::from_total_micros(total)?;
        // The year 0 has no dates.
        let dropped = if sum.fields()[0] == 0 {
            sum.with_type(Kind::Date, 0).order() << 4
        } else {
            0
        };
        Some(
            Time::from_bits(sum.bits() - dropped)
                .with_type(time.kind(), if sum.micros() > 0 { FSP_MAX } else { 0 }),
        )
    }
}

/// Builds DATE_ADD for a `sign` of 1, and DATE_SUB for -1.
pub(super) fn build(call: Call, sign: i64) -> Result<Expr> {
    let (unit, scale) = (Unit::of(&call, 2)?, call.arg_type(1)?.scale);
    let (result, fsp) = (call.field_type.eval_type, call.field_type.fsp());
    let date_type = Dur::TYPE.filter(|it| *it == result);
    let call = call.takes(3.., &[date_type, Any::TYPE, Any::TYPE], &[])?;
    let amount = move |cx: &mut Context, row: Row<'_>| {
        row.get(1, Any)
            .map(|it| unit.amount(cx, &it, scale))
            .transpose()
    };
    let add = move |cx: &mut Context, row: Row<'_>| {
        let date = row.get(0, Any).map(|it| unit.date(cx, &it)).transpose();
        let (Some(Some(date)), Some(amount)) = (cx.or_null(date)?, amount(cx, row)?) else {
            return Ok(None);
        };
        amount.error.map_or(Ok(()), |it| cx.tolerate(it, ()))?;
        cx.or_null(match date.exists() {
            true => unit
                .add(date, sign * amount.value)
                .ok_or_else(|| overflow("datetime")),
            false => Err(Error::wrong_time(date)),
        })
    };
    match result {
        EvalType::Duration => call.nullable(move |cx, row| {
            let (Some(duration), Some(amount)) = (row.get(0, Dur), amount(cx, row)?) else {
                return Ok(None);
            };
            // TiDB's limit for MICROSECOND is the number of milliseconds in the longest duration.
            let limit = Duration::MAX.micros() / if unit.fields == [1] { 1000 } else { 1 };
            let is_too_long = amount.value.abs() > limit || unit.is_months;
            match is_too_long.then(|| overflow("time")).or(amount.error) {
                Some(error) => cx.tolerate(error, None),
                None => Ok(Some(Duration::from_micros(
                    duration.micros() + sign * amount.value,
                ))),
            }
        }),
        EvalType::Time => {
            call.nullable(move |cx, row| Ok(add(cx, row)?.map(|it| it.with_type(it.kind(), fsp))))
        }
        _ => call.nullable(move |cx, row| Ok(add(cx, row)?.map(|it| it.to_string()))),
    }
}

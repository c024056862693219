//! The functions of dates and times, except for adding an interval.

use sql_types::decimal::Rounding;
use sql_types::time::calendar::{self, day_number, weekday, widen_year};
use sql_types::time::{DAY, FSP_MAX, Kind, SECOND, unit_of};
use sql_types::{Decimal, Duration, Error, FieldType, Result, Time};

use super::date_arithmetic::Unit;
use super::date_format;
use crate::call::Call;
use crate::context::EvalContext;
use crate::params::{NodeState, Omittable};

/// The end of the Unix times that MySQL accepts, in the year 3001.
const UNIX_MICROS_END: i64 = 32_536_771_200 * SECOND;

/// The mode of WEEK that follows ISO 8601.
const ISO_WEEK_MODE: i64 = 3;

/// Makes NULL of a date whose month or day is zero.
fn complete(cx: &mut EvalContext, time: Time) -> Result<Option<Time>> {
    match time.has_zero_in_date() {
        true => cx.tolerate(Error::wrong_time(time), None),
        false => Ok(Some(time)),
    }
}

/// Makes NULL of `0000-00-00`, but not of `2024-05-00`.
fn not_zero(cx: &mut EvalContext, time: Time) -> Result<Option<Time>> {
    match time.is_zero() {
        true => complete(cx, time),
        false => Ok(Some(time)),
    }
}

pub(crate) fn hour(duration: Duration) -> i64 {
    let [hours, ..] = duration.fields();
    hours
}

pub(crate) fn minute(duration: Duration) -> i64 {
    let [_, minutes, ..] = duration.fields();
    minutes
}

pub(crate) fn second(duration: Duration) -> i64 {
    let [.., seconds, _] = duration.fields();
    seconds
}

pub(crate) fn microsecond(duration: Duration) -> i64 {
    let [.., micros] = duration.fields();
    micros
}

pub(crate) fn time_to_sec(duration: Duration) -> i64 {
    duration.micros() / SECOND
}

pub(crate) fn date(cx: &mut EvalContext, time: Time) -> Result<Option<Time>> {
    Ok(not_zero(cx, time)?.map(|time| time.with_type(Kind::Date, 0)))
}

pub(crate) fn month_name(cx: &mut EvalContext, time: Time) -> Result<Option<&'static str>> {
    Ok(not_zero(cx, time)?.and_then(date_format::month_name))
}

/// Sunday is 1.
pub(crate) fn day_of_week(cx: &mut EvalContext, time: Time) -> Result<Option<i64>> {
    Ok(complete(cx, time)?.map(|time| weekday(time.day_number()) + 1))
}

pub(crate) fn day_of_year(cx: &mut EvalContext, time: Time) -> Result<Option<i64>> {
    Ok(complete(cx, time)?.map(date_format::day_of_year))
}

/// A date whose month or day is zero is in week 0. The zero date warns even if the mode is NULL.
pub(crate) fn week(
    cx: &mut EvalContext,
    time: Time,
    mode: Omittable<Option<i64>>,
) -> Result<Option<i64>> {
    let Some((time, mode)) = not_zero(cx, time)?.zip(mode.or(Some(0))) else {
        return Ok(None);
    };
    if time.has_zero_in_date() {
        return Ok(Some(0));
    }

    let (_, number) = calendar::week(time.day_number(), mode);
    Ok(Some(number))
}

pub(crate) fn week_of_year(cx: &mut EvalContext, time: Time) -> Result<Option<i64>> {
    week(cx, time, Omittable(Some(Some(ISO_WEEK_MODE))))
}

fn write_in_layout(
    cx: &mut EvalContext,
    time: Time,
    layout: &[u8],
    out: &mut Vec<u8>,
) -> Result<()> {
    let bytes_max = layout.len().div_ceil(2) * date_format::SPECIFIED_BYTES_MAX;
    cx.meter.reserve(bytes_max)?;
    cx.meter.work(4 * bytes_max)?;

    date_format::write(time, layout, out);
    Ok(())
}

pub(crate) fn format(
    cx: &mut EvalContext,
    time: Time,
    layout: &[u8],
    out: &mut Vec<u8>,
) -> Result<Option<()>> {
    // TiDB returns this one layout even for the zero date.
    if layout == b"0" {
        out.push(b'0');
        return Ok(Some(()));
    }
    // The zero date warns only if it has fraction digits.
    if time.is_zero() && time.fsp() == 0 {
        return Ok(None);
    }

    complete(cx, time)?
        .map(|time| write_in_layout(cx, time, layout, out))
        .transpose()
}

pub(crate) fn date_diff(cx: &mut EvalContext, end: Time, start: Time) -> Result<Option<i64>> {
    let dates = complete(cx, end)?.zip(complete(cx, start)?);

    Ok(dates.map(|(end, start)| end.day_number() - start.day_number()))
}

/// The unit in the first argument of TIMESTAMPDIFF.
pub(crate) struct TimestampDiff(Unit);

impl NodeState for TimestampDiff {
    fn new(call: &mut Call) -> Result<TimestampDiff> {
        Unit::take(call, 0).map(TimestampDiff)
    }
}

impl TimestampDiff {
    pub(crate) fn count(
        &self,
        cx: &mut EvalContext,
        start: Time,
        end: Time,
    ) -> Result<Option<i64>> {
        let times = complete(cx, start)?.zip(complete(cx, end)?);

        Ok(times.map(|(start, end)| self.0.count(start, end)))
    }
}

fn date_of(day_number: i64) -> Option<Time> {
    let midnight = Time::from_total_micros(day_number.checked_mul(DAY)?)?;

    Some(midnight.with_type(Kind::Date, 0))
}

/// Numbers before the year 1 give the zero date. So do those from 3652500, while the 75 days before
/// them, in the year 10000, give NULL.
pub(crate) fn from_days(day_number: i64) -> Option<Time> {
    match day_number {
        366..3_652_500 => date_of(day_number),
        _ => Some(Time::default().with_type(Kind::Date, 0)),
    }
}

/// The day may lie in a later year.
pub(crate) fn make_date(year: i64, day_of_year: i64) -> Option<Time> {
    if day_of_year <= 0 || !(0..=9999).contains(&year) {
        return None;
    }

    date_of(day_number(widen_year(year), 1, 0).saturating_add(day_of_year))
}

/// Hours beyond the range of a TIME give its limit, without a warning.
pub(crate) fn make_time(
    result: &FieldType,
    hours: i128,
    minutes: i64,
    seconds: f64,
) -> Option<Duration> {
    if !(0..60).contains(&minutes) || !(0.0..60.0).contains(&seconds) {
        return None;
    }

    let fsp = result.fsp();
    let (seconds, _) = Decimal::from_f64(seconds);
    let micros = seconds.to_units(fsp, Rounding::Nearest) as i64 * unit_of(fsp);

    let total_minutes = hours.abs().min(1000) as i64 * 60 + minutes;
    let magnitude = (total_minutes * 60 * SECOND + micros).min(Duration::MAX.micros());
    let sign = if hours < 0 { -1 } else { 1 };
    Some(Duration::from_micros(sign * magnitude))
}

pub(crate) fn sysdate(cx: &mut EvalContext, fsp: Omittable<i64>) -> Result<Time> {
    let fsp = fsp.or(0).clamp(0, FSP_MAX.into());

    cx.now().round(fsp as u8)
}

/// Returns `None` for a time that is invalid or out of range.
fn unix_micros(cx: &EvalContext, time: Time) -> Option<i64> {
    let micros = cx.zone.unix_micros(time);

    (time.exists() && (SECOND..UNIX_MICROS_END).contains(&micros)).then_some(micros)
}

/// A time that the clocks jumped over gives the instant of the jump.
pub(crate) fn unix_seconds(cx: &mut EvalContext, time: Time) -> i64 {
    let micros = unix_micros(cx, time).map(|micros| cx.zone.jump_over(time).unwrap_or(micros));

    micros.unwrap_or(0) / SECOND
}

/// A time that the clocks jumped over gives 0, unlike one without fraction digits.
pub(crate) fn unix_decimal(result: &FieldType, cx: &mut EvalContext, time: Time) -> Decimal {
    let micros = unix_micros(cx, time).filter(|_| cx.zone.jump_over(time).is_none());

    let fsp = result.fsp();
    Decimal::new((micros.unwrap_or(0) / unit_of(fsp)).into(), fsp)
}

fn wall_clock(cx: &EvalContext, unix_seconds: &Decimal, fsp: u8) -> Option<Time> {
    let micros = unix_seconds
        .to_units(fsp, Rounding::Nearest)
        .saturating_mul(unit_of(fsp).into());
    if unix_seconds.is_negative() || micros >= UNIX_MICROS_END.into() {
        return None;
    }

    let time = cx.zone.wall_clock(micros as i64);
    Some(time.with_type(Kind::DateTime, fsp))
}

pub(crate) fn from_unix_time(
    result: &FieldType,
    cx: &mut EvalContext,
    seconds: &Decimal,
) -> Option<Time> {
    wall_clock(cx, seconds, result.fsp())
}

pub(crate) fn format_unix_time(
    cx: &mut EvalContext,
    seconds: &Decimal,
    layout: &[u8],
    out: &mut Vec<u8>,
) -> Result<Option<()>> {
    wall_clock(cx, seconds, FSP_MAX)
        .map(|time| write_in_layout(cx, time, layout, out))
        .transpose()
}

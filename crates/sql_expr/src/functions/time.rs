//! The functions of dates and times, except for adding an interval.

use sql_types::decimal::Rounding;
use sql_types::time::calendar::{day_number, week, weekday, widen_year};
use sql_types::time::{DAY, FSP_MAX, Kind, SECOND, unit_of};
use sql_types::{Context, Decimal, Duration, Error, Result, Time};
use tipb::ScalarFuncSig as Sig;

use super::date_arithmetic::Unit;
use crate::call::{Call, Row};
use crate::expr::Expr;
use crate::types::{Arg as _, Date, Dec, Dur, Exact, Int, Real, Str};

#[rustfmt::skip]
const MONTHS: [&str; 12] = [
    "January", "February", "March", "April", "May", "June", "July", "August", "September",
    "October", "November", "December",
];
#[rustfmt::skip]
const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
/// The end of the Unix times that MySQL accepts, in the year 3001.
const UNIX_MICROS_END: i64 = 32_536_771_200 * SECOND;

/// Makes NULL of a date whose month or day is zero.
fn complete(cx: &mut Context, time: Time) -> Result<Option<Time>> {
    match time.has_zero_in_date() {
        true => cx.tolerate(Error::wrong_time(time), None),
        false => Ok(Some(time)),
    }
}

fn not_zero(cx: &mut Context, time: Time) -> Result<Option<Time>> {
    if time.is_zero() {
        complete(cx, time)
    } else {
        Ok(Some(time))
    }
}

fn week_number(cx: &mut Context, row: Row<'_>, default_mode: i64) -> Result<Option<i64>> {
    let time = row.get(0, Date).map_or(Ok(None), |it| not_zero(cx, it))?;
    let mode = if row.len() > 1 {
        row.get(1, Int)
    } else {
        Some(default_mode)
    };
    Ok(time
        .zip(mode)
        .map(|(time, mode)| match time.has_zero_in_date() {
            true => 0,
            false => week(time.day_number(), mode).1,
        }))
}

fn month_name(time: Time) -> Option<&'static str> {
    MONTHS.get((time.fields()[1] - 1) as usize).copied()
}

fn day_of_year(time: Time) -> i64 {
    time.day_number() - day_number(time.fields()[0], 1, 0)
}

/// Returns the text for a specifier of DATE_FORMAT.
fn specified(time: Time, specifier: u8) -> Option<String> {
    let ([year, month, day, hour, minute, second], number) = (time.fields(), time.day_number());
    let (hour12, half) = ((hour + 11) % 12 + 1, if hour < 12 { "AM" } else { "PM" });
    let (value, width) = match specifier {
        b'a' => return Some(WEEKDAYS[weekday(number) as usize][..3].into()),
        b'W' => return Some(WEEKDAYS[weekday(number) as usize].into()),
        b'b' => return Some(month_name(time)?[..3].into()),
        b'M' => return Some(month_name(time)?.into()),
        b'p' => return Some(half.into()),
        b'r' => return Some(format!("{hour12:02}:{minute:02}:{second:02} {half}")),
        b'T' => return Some(time.time_of_day().text(0)),
        b'D' => {
            let suffix = ["th", "st", "nd", "rd"]
                .get(day as usize % 10)
                .filter(|_| day / 10 != 1);
            return Some(format!("{day}{}", suffix.unwrap_or(&"th")));
        }
        b'Y' => (year, 4),
        b'y' => (year % 100, 2),
        b'm' => (month, 2),
        b'c' => (month, 1),
        b'd' => (day, 2),
        b'e' => (day, 1),
        b'j' => (day_of_year(time), 3),
        b'w' => (weekday(number), 1),
        b'H' => (hour, 2),
        b'k' => (hour, 1),
        b'h' | b'I' => (hour12, 2),
        b'l' => (hour12, 1),
        b'i' => (minute, 2),
        b'S' | b's' => (second, 2),
        b'f' => (time.micros(), 6),
        b'U' => (week(number, 0).1, 2),
        b'u' => (week(number, 1).1, 2),
        b'V' => (week(number, 2).1, 2),
        b'v' => (week(number, 3).1, 2),
        b'X' => (week(number, 2).0, 4),
        b'x' => (week(number, 3).0, 4),
        _ => return None,
    };
    Some(format!("{value:0width$}"))
}

fn format(time: Time, layout: &[u8]) -> Vec<u8> {
    let (mut out, mut rest) = (Vec::new(), layout.iter().copied());
    while let Some(byte) = rest.next() {
        if byte != b'%' {
            out.push(byte);
        } else if let Some(specifier) = rest.next() {
            out.extend(specified(time, specifier).map_or(vec![specifier], Vec::from));
        }
    }
    out
}

fn date_of(number: i64) -> Option<Time> {
    Some(Time::from_total_micros(number.checked_mul(DAY)?)?.with_type(Kind::Date, 0))
}

fn make_time(hours: i128, minutes: i64, seconds: f64, fsp: u8) -> Option<Duration> {
    ((0..60).contains(&minutes) && (0.0..60.0).contains(&seconds)).then(|| {
        let micros = Decimal::from_f64(seconds)
            .0
            .to_units(fsp, Rounding::Nearest) as i64
            * unit_of(fsp);
        let total = (hours.abs().min(1000) as i64 * 60 + minutes) * 60 * SECOND + micros;
        Duration::from_micros(total.min(Duration::MAX.micros()) * if hours < 0 { -1 } else { 1 })
    })
}

/// `skipped` gives the result for a time that the clocks jumped over, from the instant of the jump.
fn unix_micros(cx: &Context, time: Time, skipped: fn(i64) -> i64) -> i64 {
    Some(cx.zone.unix_micros(time))
        .filter(|it| time.exists() && (SECOND..UNIX_MICROS_END).contains(it))
        .map_or(0, |it| cx.zone.jump_over(time).map_or(it, skipped))
}

fn from_unix_time(cx: &Context, seconds: &Decimal, fsp: u8) -> Option<Time> {
    let micros = seconds
        .to_units(fsp, Rounding::Nearest)
        .saturating_mul(unit_of(fsp).into());
    let is_valid = !seconds.is_negative() && micros < UNIX_MICROS_END.into();
    is_valid.then(|| {
        cx.zone
            .wall_clock(micros as i64)
            .with_type(Kind::DateTime, fsp)
    })
}

pub(super) fn build(call: Call) -> Result<Expr> {
    let of_date = |call: Call, f: fn(Time) -> i64| {
        call.unary(Date, move |cx, it| Ok(complete(cx, it)?.map(f)))
    };
    let fsp = call.field_type.fsp();
    match call.sig {
        Sig::Year => call.map(Date, |it| it.fields()[0]),
        Sig::Month => call.map(Date, |it| it.fields()[1]),
        Sig::DayOfMonth => call.map(Date, |it| it.fields()[2]),
        Sig::Hour => call.map(Dur, |it| it.fields()[0]),
        Sig::Minute => call.map(Dur, |it| it.fields()[1]),
        Sig::Second => call.map(Dur, |it| it.fields()[2]),
        Sig::MicroSecond => call.map(Dur, |it| it.fields()[3]),
        Sig::TimeToSec => call.map(Dur, |it| it.micros() / SECOND),
        Sig::Date => call.unary(Date, |cx, it| {
            Ok(not_zero(cx, it)?.map(|it| it.with_type(Kind::Date, 0)))
        }),
        Sig::MonthName => call.unary(Date, |cx, it| Ok(not_zero(cx, it)?.and_then(month_name))),
        Sig::DayOfWeek => of_date(call, |it| weekday(it.day_number()) + 1),
        Sig::DayOfYear => of_date(call, day_of_year),
        Sig::WeekOfYear => call
            .takes(1.., &[Date::TYPE], &[])?
            .nullable(|cx, row| week_number(cx, row, 3)),
        Sig::WeekWithMode | Sig::WeekWithoutMode => call
            .takes(1.., &[Date::TYPE, Int::TYPE], &[])?
            .nullable(|cx, row| week_number(cx, row, 0)),
        Sig::DateFormatSig => call.binary((Date, Str), |cx, it, layout| match layout {
            b"0" => Ok(Some(layout.to_vec())),
            _ if it.is_zero() && it.fsp() == 0 => Ok(None),
            _ => Ok(complete(cx, it)?.map(|it| format(it, layout))),
        }),
        Sig::DateDiff => call.binary((Date, Date), |cx, a, b| {
            Ok(complete(cx, a)?
                .zip(complete(cx, b)?)
                .map(|(a, b)| a.day_number() - b.day_number()))
        }),
        Sig::TimestampDiff => {
            let unit = Unit::of(&call, 0)?;
            call.ternary((Str, Date, Date), move |cx, _, from, to| {
                Ok(complete(cx, from)?
                    .zip(complete(cx, to)?)
                    .map(|(from, to)| unit.count(from, to)))
            })
        }
        Sig::FromDays => call.map(Int, |number| match number {
            366..3_652_500 => date_of(number),
            _ => Some(Time::default().with_type(Kind::Date, 0)),
        }),
        Sig::MakeDate => call.binary((Int, Int), |_, year, day| {
            let is_valid = day > 0 && (0..=9999).contains(&year);
            Ok(is_valid
                .then(|| day_number(widen_year(year), 1, 0).saturating_add(day))
                .and_then(date_of))
        }),
        Sig::MakeTime => call.ternary((Exact, Int, Real), move |_, h, m, s| {
            Ok(make_time(h, m, s, fsp))
        }),
        Sig::SysDateWithFsp | Sig::SysDateWithoutFsp => {
            call.takes(0.., &[Int::TYPE], &[])?.variadic(|cx, row| {
                cx.now()
                    .round(row.get(0, Int).unwrap_or(0).clamp(0, FSP_MAX.into()) as u8)
            })
        }
        Sig::UnixTimestampInt => {
            call.unary(Date, |cx, it| Ok(unix_micros(cx, it, |jump| jump) / SECOND))
        }
        Sig::UnixTimestampDec => call.unary(Date, move |cx, it| {
            Ok(Decimal::new(
                (unix_micros(cx, it, |_| 0) / unit_of(fsp)).into(),
                fsp,
            ))
        }),
        Sig::FromUnixTime1Arg => call.unary(Dec, move |cx, it| Ok(from_unix_time(cx, it, fsp))),
        Sig::FromUnixTime2Arg => call.binary((Dec, Str), |cx, it, layout| {
            Ok(from_unix_time(cx, it, FSP_MAX).map(|it| format(it, layout)))
        }),
        _ => super::json::build(call),
    }
}

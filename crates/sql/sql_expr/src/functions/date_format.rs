//! The layouts of DATE_FORMAT and FROM_UNIXTIME, with English names.

use sql_types::time::calendar::{day_number, week, weekday};
use sql_types::{Time, push_display};

#[rustfmt::skip]
const MONTHS: [&str; 12] = [
    "January", "February", "March", "April", "May", "June", "July", "August", "September",
    "October", "November", "December",
];
#[rustfmt::skip]
const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// The longest text of a specifier, such as that of `%r`.
pub(super) const SPECIFIED_BYTES_MAX: usize = 11;

pub(super) fn month_name(time: Time) -> Option<&'static str> {
    MONTHS.get((time.month() - 1) as usize).copied()
}

fn weekday_name(time: Time) -> &'static str {
    WEEKDAYS[weekday(time.day_number()) as usize]
}

pub(super) fn day_of_year(time: Time) -> i64 {
    time.day_number() - day_number(time.year(), 1, 0)
}

fn ordinal_suffix(day: i64) -> &'static str {
    match day {
        1 | 21 | 31 => "st",
        2 | 22 => "nd",
        3 | 23 => "rd",
        _ => "th",
    }
}

/// Returns the value and the least digits of a specifier that stands for a number.
fn number_of(time: Time, specifier: u8) -> Option<(i64, usize)> {
    let [year, month, day, hour, minute, second] = time.fields();
    let hour_of_12 = (hour + 11) % 12 + 1;
    let week_number = |mode| {
        let (_, number) = week(time.day_number(), mode);
        number
    };
    let year_of_week = |mode| {
        let (year, _) = week(time.day_number(), mode);
        year
    };

    Some(match specifier {
        b'Y' => (year, 4),
        b'y' => (year % 100, 2),
        b'm' => (month, 2),
        b'c' => (month, 1),
        b'd' => (day, 2),
        b'e' => (day, 1),
        b'j' => (day_of_year(time), 3),
        b'w' => (weekday(time.day_number()), 1),
        b'H' => (hour, 2),
        b'k' => (hour, 1),
        b'h' | b'I' => (hour_of_12, 2),
        b'l' => (hour_of_12, 1),
        b'i' => (minute, 2),
        b'S' | b's' => (second, 2),
        b'f' => (time.micros(), 6),
        b'U' => (week_number(0), 2),
        b'u' => (week_number(1), 2),
        b'V' => (week_number(2), 2),
        b'v' => (week_number(3), 2),
        b'X' => (year_of_week(2), 4),
        b'x' => (year_of_week(3), 4),
        _ => return None,
    })
}

/// Any unknown specifier stands for itself: `%q` is `q`.
fn write_specified(time: Time, specifier: u8, out: &mut Vec<u8>) {
    let [.., day, hour, _, _] = time.fields();

    match (specifier, month_name(time)) {
        (b'a', _) => push_display(out, &weekday_name(time)[..3]),
        (b'W', _) => push_display(out, weekday_name(time)),
        (b'b', Some(name)) => push_display(out, &name[..3]),
        (b'M', Some(name)) => push_display(out, name),
        (b'D', _) => push_display(out, format_args!("{day}{}", ordinal_suffix(day))),
        (b'p', _) => push_display(out, if hour < 12 { "AM" } else { "PM" }),
        (b'r', _) => write(time, b"%h:%i:%s %p", out),
        (b'T', _) => write(time, b"%H:%i:%s", out),
        _ => match number_of(time, specifier) {
            Some((number, width)) => push_display(out, format_args!("{number:0width$}")),
            None => out.push(specifier),
        },
    }
}

/// Appends a time in a layout. A `%` at its end is dropped.
pub(super) fn write(time: Time, layout: &[u8], out: &mut Vec<u8>) {
    let mut bytes = layout.iter().copied();

    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.push(byte);
        } else if let Some(specifier) = bytes.next() {
            write_specified(time, specifier, out);
        }
    }
}

//! Times from text and from numbers, in all the forms that TiDB accepts.
//!
//! The parser splits a zone and then a fraction off the end of a text. The rest has the fields.

use super::calendar::widen_year;
use super::zone::UNIX_EPOCH;
use super::{Kind, SECOND, Time, unit_of};
use crate::decimal::split_digits;
use crate::text::{is_space_byte, take_while, trim_space};
use crate::{Context, Error, Result};

/// The year, month, day, hour, minute and second.
const FIELD_COUNT: usize = 6;
const DATE_FIELD_COUNT: usize = 3;

/// Returns the value of decimal digits, or `i64::MAX` if it is larger.
pub fn number(digits: &[u8]) -> i64 {
    digits.iter().fold(0, |sum: i64, digit| {
        // The low bits of an ASCII digit are its value.
        sum.saturating_mul(10).saturating_add((digit & 0xf).into())
    })
}

/// Returns the microseconds of fraction digits, rounded to `fsp`. They may be a whole second.
pub(super) fn fraction_micros(digits: &[u8], fsp: u8) -> i64 {
    // One more digit than a microsecond has decides the rounding.
    let padded: [u8; 7] = std::array::from_fn(|index| *digits.get(index).unwrap_or(&b'0'));
    let unit = unit_of(fsp);

    (number(&padded) / unit + 5) / 10 * unit
}

fn is_number(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(u8::is_ascii_digit)
}

fn without_final_punctuation(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., last] = text
        && last.is_ascii_punctuation()
    {
        text = rest;
    }
    text
}

/// Returns whether a byte may follow the field with this number, counted from 1.
fn is_separator(byte: u8, field_number: usize) -> bool {
    match field_number {
        DATE_FIELD_COUNT if byte == b'T' || (byte.is_ascii() && is_space_byte(byte)) => true,
        FIELD_COUNT.. => !byte.is_ascii_digit(),
        _ => byte.is_ascii_punctuation(),
    }
}

/// Splits runs of digits. The last field may end with one other character. It returns only one more
/// field than a time has.
fn split_fields(text: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = trim_space(text);
    let mut fields = Vec::new();

    loop {
        let from_field = rest;
        let digits = split_digits(&mut rest);

        // In place of the seconds, a letter ends an empty field: `01:02:x3` is invalid, whatever
        // follows it.
        let is_at_seconds = fields.len() == FIELD_COUNT - 1;
        if digits.is_empty() && !is_at_seconds {
            return None;
        }
        if rest.len() <= 1 || fields.len() == FIELD_COUNT {
            fields.push(from_field);
            return Some(fields);
        }
        fields.push(digits);

        take_while(&mut rest, |byte| is_separator(byte, fields.len()));
        if rest.is_empty() {
            fields.push(rest);
            return Some(fields);
        }
    }
}

/// Returns whether a text has the form of a date without a time of day.
pub fn is_date_only(text: &[u8]) -> bool {
    match split_fields(text).as_deref() {
        Some([undivided]) => matches!(undivided.len(), 5 | 6 | 8),
        Some(fields) => fields.len() == DATE_FIELD_COUNT,
        None => false,
    }
}

/// Splits off `Z`, `±hh`, `±hhmm` or `±hh:mm`.
fn split_zone(text: &[u8]) -> (&[u8], &[u8]) {
    let length = match *text {
        [_, .., b'Z'] => 1,
        [_, .., b'+' | b'-', a, b] if is_number(&[a, b]) => 3,
        [_, .., b'+' | b'-', a, b, c, d] if is_number(&[a, b, c, d]) => 5,
        [_, .., b'+' | b'-', a, b, b':', c, d] if is_number(&[a, b, c, d]) => 6,
        _ => return (text, &[]),
    };

    let (mut before, zone) = text.split_at(text.len() - length);

    // TiDB drops all between a `Z` and an offset: `01:02:03Zulu+08` is `01:02:03+08`.
    if zone != b"Z"
        && let Some(letter @ 1..) = before.iter().rposition(|byte| *byte == b'Z')
    {
        before = &before[..letter];
    }
    (without_final_punctuation(before), zone)
}

/// Returns the microseconds east of UTC.
fn zone_offset(zone: &[u8]) -> Option<i64> {
    let (hours, minutes) = match *zone {
        [_, a, b] => (number(&[a, b]), 0),
        [_, a, b, .., c, d] => (number(&[a, b]), number(&[c, d])),
        _ => return Some(0),
    };
    let total_minutes = hours * 60 + minutes;
    let is_west = zone.starts_with(b"-");

    // `-00:00` is invalid.
    if minutes >= 60 || total_minutes > 14 * 60 || (is_west && total_minutes == 0) {
        return None;
    }

    let micros = total_minutes * 60 * SECOND;
    Some(if is_west { -micros } else { micros })
}

/// Returns whether another character stands for the last field of a run of digits, which TiDB reads
/// as 0: `2402x` is 2024-02-00, and `24022913x` is at 13:00.
fn lacks_last_field(undivided: &[u8]) -> bool {
    matches!(undivided.len(), 5 | 9) && !is_number(undivided)
}

/// The pieces of a time in a text.
struct Pieces<'a> {
    fields: Vec<&'a [u8]>,
    fraction: &'a [u8],
    zone: &'a [u8],
    /// Whether more follows the seconds or the fraction.
    has_surplus: bool,
}

impl<'a> Pieces<'a> {
    fn of(text: &'a [u8]) -> Pieces<'a> {
        let (mut text, zone) = split_zone(text);

        // The fraction follows the last punctuation other than a sign, if that is a point.
        let mut fraction = &[][..];
        let mut after_fraction = &[][..];
        let last_mark = text
            .iter()
            .rposition(|byte| byte.is_ascii_punctuation() && !b"+-".contains(byte));
        if let Some(point @ 1..) = last_mark
            && text[point] == b'.'
        {
            after_fraction = &text[point + 1..];
            fraction = split_digits(&mut after_fraction);
            text = without_final_punctuation(&text[..point]);
        }

        // After a malformed start, TiDB reads the fraction alone as the date.
        let mut pieces = Pieces {
            fields: split_fields(text).unwrap_or_default(),
            fraction,
            zone,
            has_surplus: !after_fraction.is_empty(),
        };
        pieces.complete_fields();
        pieces
    }

    /// Returns whether the fields have the seconds, or are one run of digits longer than a year.
    fn are_fields_complete(&self) -> bool {
        match self.fields[..] {
            [undivided] => undivided.len() > 4,
            _ => self.fields.len() >= FIELD_COUNT,
        }
    }

    /// In `2020.01.02` and `2020-01-02`, the last field only looks like a fraction or a zone.
    fn complete_fields(&mut self) {
        if !self.fraction.is_empty() && !self.are_fields_complete() {
            self.fields.push(std::mem::take(&mut self.fraction));
        }

        let zone_has_fields = matches!(self.zone, [_, _, _] | [_, _, _, b':', _, _]);
        if zone_has_fields && !self.are_fields_complete() {
            let unsigned = &std::mem::take(&mut self.zone)[1..];
            self.fields.extend(unsigned.split(|byte| *byte == b':'));
        }

        self.has_surplus |= self.fields.len() > FIELD_COUNT;
        if let [undivided] = self.fields[..] {
            self.has_surplus |= lacks_last_field(undivided) && self.fraction.is_empty();
        }
        self.fields.truncate(FIELD_COUNT);
    }

    /// Divides a single run of digits by its length. Returns whether it has the seconds.
    fn divide(&mut self) -> Option<bool> {
        let undivided = self.fields.pop()?;
        let length = undivided.len();
        if !(5..=14).contains(&length) || length == 13 {
            return None;
        }

        // At these lengths TiDB does not tolerate a missing last field, unlike at 5 and 9.
        let mut after_digits = undivided;
        let digits = split_digits(&mut after_digits);
        if matches!(length, 7 | 11) && !after_digits.is_empty() {
            return None;
        }

        let year_digits = if matches!(length, 8 | 14) { 4 } else { 2 };
        let (year, others) = digits.split_at_checked(year_digits)?;
        self.fields.push(year);
        self.fields.extend(others.chunks(2));
        if lacks_last_field(undivided) {
            self.fields.push(b"0");
        }

        // The fraction of a text without seconds continues it: `20240229.1314` is at 13:14.
        if matches!(length, 5 | 6 | 8 | 9 | 10) {
            self.fields
                .extend(self.fraction.chunks(2).take(FIELD_COUNT));
        }
        Some(length > 10)
    }

    fn time(mut self, cx: &Context, fsp: u8) -> Option<Time> {
        let is_undivided = self.fields.len() == 1;
        let has_seconds = match is_undivided {
            true => self.divide()?,
            false => self.fields.len() == FIELD_COUNT,
        };
        if self.fields.len() < DATE_FIELD_COUNT || !self.fields.iter().all(|field| is_number(field))
        {
            return None;
        }

        let mut values = [0; FIELD_COUNT];
        for (value, field) in values.iter_mut().zip(&self.fields) {
            *value = number(field);
        }

        // `00-00-00` is the zero date, but `000000` and `00-00-01` are in the year 2000.
        let is_zero_date = !is_undivided && values == [0; FIELD_COUNT] && self.fraction.is_empty();
        let has_short_year = self.fields[0].len() <= 2;
        if has_short_year && !is_zero_date {
            let [year, ..] = &mut values;
            *year = widen_year(*year);
        }

        let micros = match has_seconds {
            true => fraction_micros(self.fraction, fsp),
            false => 0,
        };
        let time = Time::new(values)?.with_micros(micros)?;
        if self.zone.is_empty() {
            return Some(time);
        }

        let instant = time.total_micros() - UNIX_EPOCH - zone_offset(self.zone)?;
        (has_seconds && time.exists()).then(|| cx.zone.wall_clock(instant))
    }
}

impl Time {
    /// Parses a time. Characters after it only cause a warning.
    pub fn parse(cx: &mut Context, text: &[u8], kind: Kind, fsp: u8) -> Result<Time> {
        let pieces = Pieces::of(text);
        if pieces.has_surplus {
            cx.warn(Error::truncated("datetime", text));
        }

        match pieces.time(cx, fsp) {
            Some(time) => time.with_type(kind, fsp).validate(cx),
            None => Err(Error::wrong_time(String::from_utf8_lossy(text))),
        }
    }

    /// Reads a number as a DATE, YYMMDD or YYYYMMDD, or as a DATETIME if hhmmss follows.
    pub fn from_number(cx: &Context, number: i64) -> Result<Time> {
        // Every form becomes YYYYMMDDhhmmss. A year of two digits is from 1970 to 2069.
        let (kind, digits) = match number {
            101..=691_231 => (Kind::Date, (number + 20_000_000) * 1_000_000),
            700_101..=991_231 => (Kind::Date, (number + 19_000_000) * 1_000_000),
            0 | 991_232..=99_991_231 => (Kind::Date, number * 1_000_000),
            101_000_000..=691_231_235_959 => (Kind::DateTime, number + 20_000_000_000_000),
            700_101_000_000..=991_231_235_959 => (Kind::DateTime, number + 19_000_000_000_000),
            991_231_235_960.. => (Kind::DateTime, number),
            _ => return Err(Error::wrong_time(number)),
        };

        let year = digits / 100_i64.pow(5);
        let [month, day, hour, minute, second] =
            [4, 3, 2, 1, 0].map(|place| digits / 100_i64.pow(place) % 100);

        match Time::new([year, month, day, hour, minute, second]) {
            Some(time) => time.with_type(kind, 0).validate(cx),
            None => Err(Error::wrong_time(number)),
        }
    }

    /// Like [`Time::from_number`], for the text of a real or a decimal. A DATE has no fraction,
    /// except that TiDB adds one of at least 0.1 to the zero date.
    pub fn from_fractional(cx: &Context, text: &str, fsp: u8) -> Result<Time> {
        let wrong = || Error::wrong_time(text);
        let (integer, fraction) = text.split_once('.').unwrap_or((text, ""));
        if text.starts_with('-') {
            return Err(wrong());
        }
        let time = Time::from_number(cx, integer.parse().map_err(|_| wrong())?)?;

        let has_tenths = fraction.starts_with(|digit| digit > '0');
        if time.kind() == Kind::Date && !(time.is_zero() && has_tenths) {
            return Ok(time);
        }

        time.with_type(Kind::DateTime, 0)
            .with_micros(fraction_micros(fraction.as_bytes(), fsp))
            .ok_or_else(wrong)
    }
}

//! Times from text and from numbers, in all the forms that TiDB accepts.

use super::calendar::widen_year;
use super::zone::UNIX_EPOCH;
use super::{Kind, SECOND, Time, unit_of};
use crate::decimal::split_digits;
use crate::{Context, Error, Result};

/// Returns the value of decimal digits, or `i64::MAX` if it is larger.
pub fn number(digits: &[u8]) -> i64 {
    digits.iter().fold(0, |sum: i64, it| {
        sum.saturating_mul(10).saturating_add((it & 15).into())
    })
}

/// Returns the microseconds of fraction digits, rounded to `fsp`. They may be a whole second.
pub(super) fn fraction_micros(digits: &[u8], fsp: u8) -> i64 {
    let tenths: [u8; 7] = std::array::from_fn(|at| *digits.get(at).unwrap_or(&b'0'));
    (number(&tenths) / unit_of(fsp) + 5) / 10 * unit_of(fsp)
}

fn is_number(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(u8::is_ascii_digit)
}

fn without_final_punctuation(text: &[u8]) -> &[u8] {
    let count = text
        .iter()
        .rev()
        .take_while(|it| it.is_ascii_punctuation())
        .count();
    &text[..text.len() - count]
}

/// Splits runs of digits. The last field may end with one other character.
fn split_fields(text: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut fields) = (text.trim_ascii(), Vec::new());
    loop {
        let (field, digits) = (rest, split_digits(&mut rest));
        if digits.is_empty() {
            return None;
        }
        if rest.len() <= 1 {
            fields.push(field);
            return Some(fields);
        }
        fields.push(digits);
        let separates = |it: &&u8| match fields.len() {
            3 if **it == b'T' || it.is_ascii_whitespace() => true,
            6.. => !it.is_ascii_digit(),
            _ => it.is_ascii_punctuation(),
        };
        rest = &rest[rest.iter().take_while(separates).count()..];
        if rest.is_empty() {
            fields.push(rest);
            return Some(fields);
        }
    }
}

/// Returns whether a text has the form of a date without a time of day.
pub fn is_date_only(text: &[u8]) -> bool {
    match split_fields(text).as_deref() {
        Some([only]) => matches!(only.len(), 5 | 6 | 8),
        fields => fields.is_some_and(|it| it.len() == 3),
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
    let (before, zone) = text.split_at(text.len() - length);
    (without_final_punctuation(before), zone)
}

/// Returns the microseconds east of UTC.
fn zone_offset(zone: &[u8]) -> Option<i64> {
    let hours = number(zone.get(1..3).unwrap_or_default());
    let minutes = if zone.len() > 3 {
        number(&zone[zone.len() - 2..])
    } else {
        0
    };
    let (total, is_west) = (hours * 60 + minutes, zone[0] == b'-');
    let is_valid = minutes < 60 && total <= 14 * 60 && !(is_west && total == 0);
    is_valid.then_some(if is_west { -total } else { total } * 60 * SECOND)
}

/// The pieces of a time in a text.
struct Pieces<'a> {
    fields: Vec<&'a [u8]>,
    fraction: &'a [u8],
    zone: &'a [u8],
    has_surplus: bool,
}

impl<'a> Pieces<'a> {
    fn of(text: &'a [u8]) -> Option<Pieces<'a>> {
        let ((mut text, mut zone), mut fraction, mut surplus) =
            (split_zone(text), &[][..], &[][..]);
        let mark = text
            .iter()
            .rposition(|it| it.is_ascii_punctuation() && !b"+-".contains(it));
        if let Some(point) = mark.filter(|at| *at > 0 && text[*at] == b'.') {
            surplus = &text[point + 1..];
            fraction = split_digits(&mut surplus);
            text = without_final_punctuation(&text[..point]);
        }
        // After a malformed start, TiDB reads the fraction alone as the date.
        let mut fields = split_fields(text).unwrap_or_default();
        // In `2020.01.02` and `2020-01-02`, the last field only looks like a fraction or a zone.
        let is_complete = |it: &[&[u8]]| it.len() > 5 || (it.len() == 1 && it[0].len() > 4);
        if !fraction.is_empty() && !is_complete(&fields) {
            fields.push(std::mem::take(&mut fraction));
        }
        if matches!(zone.len(), 3 | 6) && !is_complete(&fields) {
            fields.extend(std::mem::take(&mut zone)[1..].split(|it| *it == b':'));
        }
        let has_surplus = !surplus.is_empty() || fields.len() > 6;
        fields.truncate(6);
        Some(Pieces {
            fields,
            fraction,
            zone,
            has_surplus,
        })
    }

    /// Divides a single run of digits by its length. Returns whether it has the seconds.
    fn divide(&mut self) -> Option<bool> {
        let mut rest = self.fields.pop()?;
        let (length, digits) = (rest.len(), split_digits(&mut rest));
        let (year, others) =
            digits.split_at_checked(if matches!(length, 8 | 14) { 4 } else { 2 })?;
        self.fields
            .extend([year].into_iter().chain(others.chunks(2)));
        match length {
            _ if !rest.is_empty() && length % 2 == 1 => return None,
            5 | 6 | 8 | 9 | 10 => self.fields.extend(self.fraction.chunks(2)),
            7 | 11 | 12 | 14 => {}
            _ => return None,
        }
        Some(length > 10)
    }

    fn time(mut self, cx: &Context, fsp: u8) -> Option<Time> {
        let (is_undivided, mut values) = (self.fields.len() == 1, [0; 6]);
        let has_seconds = if is_undivided {
            self.divide()?
        } else {
            self.fields.len() == 6
        };
        if self.fields.len() < 3 || !self.fields.iter().all(|it| is_number(it)) {
            return None;
        }
        values
            .iter_mut()
            .zip(&self.fields)
            .for_each(|(value, it)| *value = number(it));
        if self.fields[0].len() <= 2
            && (is_undivided || values != [0; 6] || !self.fraction.is_empty())
        {
            values[0] = widen_year(values[0]);
        }
        let micros = if has_seconds {
            fraction_micros(self.fraction, fsp)
        } else {
            0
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
        let wrong = || Error::wrong_time(String::from_utf8_lossy(text));
        let pieces = Pieces::of(text).ok_or_else(wrong)?;
        if pieces.has_surplus {
            cx.warn(Error::truncated("datetime", text));
        }
        pieces
            .time(cx, fsp)
            .ok_or_else(wrong)?
            .with_type(kind, fsp)
            .validate(cx)
    }

    /// Reads a number as a DATE, YYMMDD or YYYYMMDD, or as a DATETIME if hhmmss follows.
    pub fn from_number(cx: &Context, number: i64) -> Result<Time> {
        let (kind, digits) = match number {
            101..=691_231 => (Kind::Date, (number + 20_000_000) * 1_000_000),
            700_101..=991_231 => (Kind::Date, (number + 19_000_000) * 1_000_000),
            0 | 991_232..=99_991_231 => (Kind::Date, number * 1_000_000),
            101_000_000..=691_231_235_959 => (Kind::DateTime, number + 20_000_000_000_000),
            700_101_000_000..=991_231_235_959 => (Kind::DateTime, number + 19_000_000_000_000),
            991_231_235_960.. => (Kind::DateTime, number),
            _ => return Err(Error::wrong_time(number)),
        };
        let mut fields = [5, 4, 3, 2, 1, 0].map(|place| digits / 100_i64.pow(place));
        fields[1..].iter_mut().for_each(|it| *it %= 100);
        Time::new(fields)
            .ok_or_else(|| Error::wrong_time(number))?
            .with_type(kind, 0)
            .validate(cx)
    }

    /// Like [`Time::from_number`], for the text of a real or a decimal. A DATE has no fraction,
    /// except that TiDB adds one of at least 0.1 to the zero date.
    pub fn from_fractional(cx: &Context, text: &str, fsp: u8) -> Result<Time> {
        let (integer, fraction) = text.split_once('.').unwrap_or((text, ""));
        let integer = integer.parse().ok().filter(|_| !text.starts_with('-'));
        let time = Time::from_number(cx, integer.ok_or_else(|| Error::wrong_time(text))?)?;
        match time.kind() {
            Kind::Date if !time.is_zero() || !fraction.starts_with(|it| it > '0') => Ok(time),
            _ => time
                .with_type(Kind::DateTime, 0)
                .with_micros(fraction_micros(fraction.as_bytes(), fsp))
                .ok_or_else(|| Error::wrong_time(text)),
        }
    }
}

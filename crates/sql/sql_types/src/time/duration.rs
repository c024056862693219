//! The SQL type TIME: a signed duration of up to 838:59:59. Its fsp is part of its field type.

use super::parse::fraction_micros;
use super::{Kind, SECOND, Time, fraction_text, unit_of, with_fraction};
use crate::decimal::split_digits;
use crate::text::{is_space_byte, take_prefix, take_while, trim_space};
use crate::{Context, Decimal, Error};

/// A TIME, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Duration(i64);

/// Any larger field is out of range too, and sums of these cannot overflow.
const FIELD_MAX: i64 = 1 << 32;

/// The hours, minutes and seconds in a text.
type ClockFields = [i64; 3];

fn without_leading_space(mut text: &[u8]) -> &[u8] {
    take_while(&mut text, is_space_byte);
    text
}

/// Returns `None` without digits, or if the number overflows.
fn take_number(text: &mut &[u8]) -> Option<i64> {
    let digits = split_digits(text);

    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Takes `h[:m[:s]]`, with any space around the colons. Also returns how many fields it has.
fn take_clock(text: &mut &[u8]) -> Option<(ClockFields, usize)> {
    let mut fields = ClockFields::default();
    fields[0] = take_number(text)?.min(FIELD_MAX);

    let mut count = 1;
    while count < fields.len()
        && let Some(after_colon) = without_leading_space(text).strip_prefix(b":")
    {
        *text = without_leading_space(after_colon);
        fields[count] = take_number(text)?.min(FIELD_MAX);
        count += 1;
    }
    Some((fields, count))
}

/// Takes `D h[:m[:s]]`, `h:m[:s]` or hhmmss: `2 3:4` is 51:04:00, and `1234` is 00:12:34.
fn take_fields(text: &mut &[u8]) -> Option<ClockFields> {
    let mut from_start = *text;
    let first = take_number(text)?;

    let mut after_days = without_leading_space(text);
    if let Some(([hours, minutes, seconds], _)) = take_clock(&mut after_days) {
        *text = after_days;
        return Some([first.min(FIELD_MAX) * 24 + hours, minutes, seconds]);
    }

    if let Some((fields, 2..)) = take_clock(&mut from_start) {
        *text = from_start;
        return Some(fields);
    }

    Some([first / 10_000, first / 100 % 100, first % 100])
}

/// Returns whether a text starts like `20240209010203` or like `2024-02-09 `.
fn looks_like_a_datetime(mut text: &[u8]) -> bool {
    match split_digits(&mut text).len() {
        0 => return false,
        12 | 14 => return true,
        _ => {}
    }

    let mut take_date_field = || {
        let has_separator = text.split_off_first().is_some_and(u8::is_ascii_punctuation);
        has_separator && !split_digits(&mut text).is_empty()
    };
    take_date_field() && take_date_field() && matches!(text, [b' ' | b'T', ..])
}

impl Duration {
    /// 838:59:59.
    pub const MAX: Duration = Duration::from_micros((839 * 3600 - 1) * SECOND);

    /// Takes the stored form.
    #[inline]
    pub fn from_nanos(nanos: i64) -> Duration {
        Duration(nanos)
    }

    /// Takes microseconds, which may be out of range.
    pub const fn from_micros(micros: i64) -> Duration {
        Duration(micros.saturating_mul(1000))
    }

    /// Returns the stored form.
    #[inline]
    pub fn nanos(self) -> i64 {
        self.0
    }

    /// Returns the microseconds.
    pub fn micros(self) -> i64 {
        self.0 / 1000
    }

    /// Returns the hours, minutes, seconds and microseconds of the absolute value.
    pub fn fields(self) -> [i64; 4] {
        let seconds = self.micros().abs() / SECOND;
        let micros = self.micros().abs() % SECOND;

        [seconds / 3600, seconds / 60 % 60, seconds % 60, micros]
    }

    /// Rounds half up to `fsp` digits.
    pub fn round(self, fsp: u8) -> Duration {
        let unit = unit_of(fsp);

        Duration::from_micros((self.micros() + unit / 2).div_euclid(unit) * unit)
    }

    /// Returns the text with `fsp` fraction digits.
    pub fn text(self, fsp: u8) -> String {
        let [hours, minutes, seconds, micros] = self.fields();
        let sign = if self.0 < 0 { "-" } else { "" };
        let fraction = fraction_text(micros, fsp);

        format!("{sign}{hours:02}:{minutes:02}:{seconds:02}{fraction}")
    }

    /// Returns the number hhmmss with `fsp` fraction digits.
    pub fn to_decimal(self, fsp: u8) -> Decimal {
        let [hours, minutes, seconds, micros] = self.fields().map(|field| field * self.0.signum());

        with_fraction(hours * 10_000 + minutes * 100 + seconds, micros, fsp)
    }

    /// Parses a duration, or takes the time of day of a datetime. An error comes with the value
    /// that a statement uses if it is not strict.
    pub fn parse(
        cx: &mut Context,
        text: &[u8],
        fsp: u8,
    ) -> Result<Duration, (Error, Option<Duration>)> {
        let trimmed = trim_space(text);

        let substitute = match Duration::parse_prefix(trimmed, fsp) {
            Prefix::Exact(duration) => return Ok(duration),
            _ if looks_like_a_datetime(trimmed) => {
                match Time::parse(cx, trimmed, Kind::DateTime, super::FSP_MAX) {
                    Ok(time) => return Ok(time.time_of_day().round(fsp)),
                    Err(_) => None,
                }
            }
            Prefix::Truncated(duration) => Some(duration),
            Prefix::Invalid => None,
        };
        Err((Error::truncated("time", text), substitute))
    }

    fn parse_prefix(mut text: &[u8], fsp: u8) -> Prefix {
        let is_negative = take_prefix(&mut text, b"-");
        let unsigned = without_leading_space(text);

        let mut rest = unsigned;
        let Some([hours, minutes, seconds]) = take_fields(&mut rest) else {
            return Prefix::Invalid;
        };
        rest = without_leading_space(rest);
        let fraction = match take_prefix(&mut rest, b".") {
            true => fraction_micros(split_digits(&mut rest), fsp),
            false => 0,
        };

        // TiDB ignores other characters only after a short text: `5x` is 00:00:05.
        let has_surplus = !rest.is_empty();
        if minutes > 59 || seconds > 59 || (has_surplus && unsigned.len() >= 12) {
            return Prefix::Invalid;
        }

        let micros = (hours.min(1000) * 3600 + minutes * 60 + seconds) * SECOND + fraction;
        let clamped = micros.min(Duration::MAX.micros());
        let duration = Duration::from_micros(if is_negative { -clamped } else { clamped });
        match clamped == micros && !has_surplus {
            true => Prefix::Exact(duration),
            false => Prefix::Truncated(duration),
        }
    }
}

/// The duration at the start of a text.
enum Prefix {
    Exact(Duration),
    /// It was out of range, or other characters follow it.
    Truncated(Duration),
    Invalid,
}

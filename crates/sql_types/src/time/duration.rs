//! The SQL type TIME: a signed duration of up to 838:59:59. Its fsp is part of its field type.

use super::parse::{fraction_micros, number};
use super::{Kind, SECOND, Time, fraction_text, unit_of, with_fraction};
use crate::decimal::split_digits;
use crate::{Context, Decimal, Error};

/// A TIME, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Duration(i64);

/// Takes up to three numbers with colons between them.
fn split_clock(text: &mut &[u8]) -> Option<Vec<i64>> {
    let mut fields = Vec::new();
    loop {
        fields.push(number(Some(split_digits(text)).filter(|it| !it.is_empty())?).min(1 << 32));
        match text.trim_ascii_start().strip_prefix(b":") {
            Some(rest) if fields.len() < 3 => *text = rest.trim_ascii_start(),
            _ => return Some(fields),
        }
    }
}

/// Takes `D h[:m[:s]]`, `h:m[:s]` or hhmmss. Returns the hours, minutes and seconds.
fn split_fields(text: &mut &[u8]) -> Option<[i64; 3]> {
    let padded = |it: Vec<i64>| std::array::from_fn(|at| it.get(at).copied().unwrap_or(0));
    let mut from_start = *text;
    let first = number(Some(split_digits(text)).filter(|it| !it.is_empty())?);
    let mut after_days = text.trim_ascii_start();
    if let Some([hours, minutes, seconds]) = split_clock(&mut after_days).map(padded) {
        *text = after_days;
        return Some([first.min(1 << 32) * 24 + hours, minutes, seconds]);
    }
    if let Some(fields) = split_clock(&mut from_start).filter(|it| it.len() > 1) {
        *text = from_start;
        return Some(padded(fields));
    }
    (first < i64::MAX).then_some([first / 10_000, first / 100 % 100, first % 100])
}

fn looks_like_a_datetime(mut text: &[u8]) -> bool {
    let first = split_digits(&mut text).len();
    let mut has_field = || {
        text.split_off_first().is_some_and(u8::is_ascii_punctuation)
            && !split_digits(&mut text).is_empty()
    };
    matches!(first, 12 | 14)
        || (first > 0 && has_field() && has_field() && matches!(text, [b' ' | b'T', ..]))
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
        let (seconds, micros) = (self.micros().abs() / SECOND, self.micros().abs() % SECOND);
        [seconds / 3600, seconds / 60 % 60, seconds % 60, micros]
    }

    /// Rounds half up to `fsp` digits.
    pub fn round(self, fsp: u8) -> Duration {
        let unit = unit_of(fsp);
        Duration::from_micros((self.micros() + unit / 2).div_euclid(unit) * unit)
    }

    /// Returns the text with `fsp` fraction digits.
    pub fn text(self, fsp: u8) -> String {
        let ([hours, minutes, seconds, micros], sign) =
            (self.fields(), if self.0 < 0 { "-" } else { "" });
        format!(
            "{sign}{hours:02}:{minutes:02}:{seconds:02}{}",
            fraction_text(micros, fsp)
        )
    }

    /// Returns the number hhmmss with `fsp` fraction digits.
    pub fn to_decimal(self, fsp: u8) -> Decimal {
        let [hours, minutes, seconds, micros] = self.fields().map(|it| it * self.0.signum());
        with_fraction(hours * 10_000 + minutes * 100 + seconds, micros, fsp)
    }

    /// Parses a duration, or takes the time of day of a datetime. An error comes with the value
    /// that a statement uses if it is not strict.
    pub fn parse(
        cx: &mut Context,
        text: &[u8],
        fsp: u8,
    ) -> Result<Duration, (Error, Option<Duration>)> {
        let trimmed = text.trim_ascii();
        let parsed = match Duration::parse_prefix(trimmed, fsp) {
            Some((duration, true)) => Ok(duration),
            _ if looks_like_a_datetime(trimmed) => {
                let time = Time::parse(cx, trimmed, Kind::DateTime, super::FSP_MAX);
                time.map(|it| it.time_of_day().round(fsp)).map_err(|_| None)
            }
            inexact => Err(inexact.map(|(duration, _)| duration)),
        };
        parsed.map_err(|substitute| (Error::truncated("time", text), substitute))
    }

    /// Returns the duration, and whether it is in range and the whole text.
    fn parse_prefix(text: &[u8], fsp: u8) -> Option<(Duration, bool)> {
        let unsigned = text.strip_prefix(b"-").unwrap_or(text).trim_ascii_start();
        let (mut rest, mut fraction) = (unsigned, 0);
        let [hours, minutes, seconds] = split_fields(&mut rest)?;
        if let Some(after) = rest.trim_ascii_start().strip_prefix(b".") {
            rest = after;
            fraction = fraction_micros(split_digits(&mut rest), fsp);
        }
        if minutes > 59 || seconds > 59 || (!rest.is_empty() && unsigned.len() >= 12) {
            return None;
        }
        let micros = (hours.min(1000) * 3600 + minutes * 60 + seconds) * SECOND + fraction;
        let (clamped, sign) = (
            micros.min(Duration::MAX.micros()),
            if text[0] == b'-' { -1 } else { 1 },
        );
        Some((
            Duration::from_micros(sign * clamped),
            clamped == micros && rest.is_empty(),
        ))
    }
}

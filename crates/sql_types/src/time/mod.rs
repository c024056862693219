//! Dates with a time of day. A month or a day may be zero, and a stored date may not exist.

pub mod calendar;
mod duration;
mod parse;
#[cfg(test)]
mod tests;
mod zone;

use std::fmt;

pub use duration::Duration;
pub use parse::{is_date_only, number};
pub use zone::Zone;

use crate::{Context, Decimal, Error, Result};

/// The largest number of fraction digits.
pub const FSP_MAX: u8 = 6;
/// The microseconds of a second.
pub const SECOND: i64 = 1_000_000;
/// The microseconds of a day.
pub const DAY: i64 = 86_400 * SECOND;
const DATE_TAG: u64 = 14;
/// The position and the width of the year, the month, the day, the hour, the minute and the second.
const FIELDS: [(u32, u32); 6] = [(50, 14), (46, 4), (41, 5), (36, 5), (30, 6), (24, 6)];

/// Returns the microseconds of the last of `fsp` fraction digits.
pub fn unit_of(fsp: u8) -> i64 {
    10_i64.pow(FSP_MAX.saturating_sub(fsp).into())
}

fn fraction_text(micros: i64, fsp: u8) -> String {
    match usize::from(fsp.min(FSP_MAX)) {
        0 => String::new(),
        width => format!(".{:0width$}", micros / unit_of(fsp)),
    }
}

fn with_fraction(integer: i64, micros: i64, fsp: u8) -> Decimal {
    let all = i128::from(integer) * i128::from(SECOND) + i128::from(micros);
    Decimal::new(all / i128::from(unit_of(fsp)), fsp.min(FSP_MAX))
}

/// The SQL type of a [`Time`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// DATE.
    Date,
    /// DATETIME.
    DateTime,
    /// TIMESTAMP, as the wall-clock time of the session's zone.
    Timestamp,
}

/// A time with its kind and fsp, in the bit fields of a chunk. Compare it by [`Time::order`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Time(u64);

impl Time {
    /// Returns a DATETIME from its year, month, day, hour, minute and second, if each is in range.
    pub fn new(fields: [i64; 6]) -> Option<Time> {
        let mut limits = fields.iter().zip([9999, 12, 31, 23, 59, 59]);
        let bits = fields
            .iter()
            .zip(FIELDS)
            .map(|(it, (shift, _))| (*it as u64) << shift);
        limits
            .all(|(it, most)| (0..=most).contains(it))
            .then(|| Time(bits.sum()))
    }

    /// Takes the form of a chunk.
    #[inline]
    pub fn from_bits(bits: u64) -> Time {
        Time(bits)
    }

    /// Returns the form of a chunk.
    #[inline]
    pub fn bits(self) -> u64 {
        self.0
    }

    /// Returns a number that compares as the time does.
    #[inline]
    pub fn order(self) -> u64 {
        self.0 >> 4
    }

    /// Takes the form of rows and keys.
    #[inline]
    pub fn from_packed(packed: u64) -> Time {
        let (months, day_to_second) = (packed >> 46, packed & 0x3fff_ff00_0000);
        Time((months / 13) << 50 | (months % 13) << 46 | day_to_second | (packed & 0xf_ffff) << 4)
    }

    /// Returns the form of rows and keys.
    pub fn packed(self) -> u64 {
        let [year, month, ..] = self.fields();
        ((year * 13 + month) as u64) << 46 | self.0 & 0x3fff_ff00_0000 | self.micros() as u64
    }

    /// Returns the year, month, day, hour, minute and second.
    #[inline]
    pub fn fields(self) -> [i64; 6] {
        FIELDS.map(|(shift, width)| (self.0 >> shift & ((1 << width) - 1)) as i64)
    }

    /// Returns the microseconds within the second.
    pub fn micros(self) -> i64 {
        (self.0 >> 4 & 0xf_ffff) as i64
    }

    /// Returns the SQL type.
    pub fn kind(self) -> Kind {
        match self.0 & 15 {
            DATE_TAG => Kind::Date,
            tag if tag & 1 == 1 => Kind::Timestamp,
            _ => Kind::DateTime,
        }
    }

    /// Returns the number of fraction digits.
    pub fn fsp(self) -> u8 {
        (self.0 & 15) as u8 / 2 % 7
    }

    /// Changes the kind and the fsp, without rounding. A DATE loses its time of day.
    #[inline]
    pub fn with_type(self, kind: Kind, fsp: u8) -> Time {
        match kind {
            Kind::Date => Time(self.0 >> 41 << 41 | DATE_TAG),
            _ => Time(self.0 & !15 | u64::from(fsp) << 1 | u64::from(kind == Kind::Timestamp)),
        }
    }

    /// Returns whether all fields are zero.
    pub fn is_zero(self) -> bool {
        self.order() == 0
    }

    /// Returns whether the month or the day is zero.
    pub fn has_zero_in_date(self) -> bool {
        self.fields()[1..3].contains(&0)
    }

    /// Returns whether the calendar has this date.
    pub fn exists(self) -> bool {
        let [year, month, day, ..] = self.fields();
        !self.has_zero_in_date() && day <= calendar::days_in_month(year, month)
    }

    /// Returns MySQL's day number.
    pub fn day_number(self) -> i64 {
        let [year, month, day, ..] = self.fields();
        calendar::day_number(year, month, day)
    }

    /// Returns the time since midnight.
    pub fn time_of_day(self) -> Duration {
        let [.., hour, minute, second] = self.fields();
        Duration::from_micros((hour * 3600 + minute * 60 + second) * SECOND + self.micros())
    }

    /// Returns the microseconds since day number 0.
    pub fn total_micros(self) -> i64 {
        self.day_number() * DAY + self.time_of_day().micros()
    }

    /// Inverts [`Time::total_micros`]. Returns `None` outside the years 0 to 9999.
    pub fn from_total_micros(total: i64) -> Option<Time> {
        let [year, month, day] = calendar::date_of(total.div_euclid(DAY));
        let [hour, minute, second, micros] = Duration::from_micros(total.rem_euclid(DAY)).fields();
        Time::new([year, month, day, hour, minute, second])?.with_micros(micros)
    }

    /// Sets the microseconds. A whole second is carried, which needs a date that exists.
    fn with_micros(self, micros: i64) -> Option<Time> {
        let whole = Time(self.0 & !0xff_fff0);
        match micros {
            ..SECOND => Some(Time(whole.0 | (micros as u64) << 4)),
            _ => Time::from_total_micros(whole.total_micros() + micros).filter(|_| self.exists()),
        }
    }

    /// Rounds half up to `fsp` digits. Fails if the carry has no valid result.
    pub fn round(self, fsp: u8) -> Result<Time> {
        let unit = unit_of(fsp);
        let rounded = self
            .with_micros((self.micros() + unit / 2) / unit * unit)
            .or_else(|| {
                // A date that does not exist can still carry within its day.
                let [year, month, day, ..] = self.fields();
                let [hour, minute, second, _] = self.time_of_day().round(fsp).fields();
                Time::new([year, month, day, hour, minute, second])
            });
        Ok(rounded
            .ok_or_else(|| Error::wrong_time(self))?
            .with_type(self.kind(), fsp))
    }

    /// Fails unless the statement accepts the time for its kind.
    pub fn validate(self, cx: &Context) -> Result<Time> {
        let is_valid = match self.kind() {
            _ if self.is_zero() => true,
            Kind::Timestamp => {
                self.exists() && (1..1 << 31).contains(&(cx.zone.unix_micros(self) / SECOND))
            }
            _ if self.has_zero_in_date() => cx.allows_zero_in_date() || self.0 >> 41 == 0,
            _ => self.exists(),
        };
        is_valid
            .then_some(self)
            .ok_or_else(|| Error::wrong_time(self))
    }

    /// Returns the number YYYYMMDD of a DATE, or else YYYYMMDDhhmmss with the fraction.
    pub fn to_decimal(self) -> Decimal {
        let count = if self.kind() == Kind::Date { 3 } else { 6 };
        let integer = self.fields()[..count]
            .iter()
            .fold(0, |sum, it| sum * 100 + it);
        with_fraction(
            integer,
            self.micros(),
            if self.is_zero() { 0 } else { self.fsp() },
        )
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [year, month, day, ..] = self.fields();
        write!(f, "{year:04}-{month:02}-{day:02}")?;
        match self.kind() {
            Kind::Date => Ok(()),
            _ => write!(f, " {}", self.time_of_day().text(self.fsp())),
        }
    }
}

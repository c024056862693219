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

/// A bit field of a [`Time`].
#[derive(Clone, Copy)]
struct Field {
    shift: u32,
    width: u32,
}

impl Field {
    const fn new(shift: u32, width: u32) -> Field {
        Field { shift, width }
    }

    const fn mask(self) -> u64 {
        ((1 << self.width) - 1) << self.shift
    }

    #[inline]
    fn get(self, bits: u64) -> i64 {
        ((bits & self.mask()) >> self.shift) as i64
    }

    /// Returns the bits of a value that fits.
    #[inline]
    fn bits_of(self, value: i64) -> u64 {
        (value as u64) << self.shift
    }
}

const YEAR: Field = Field::new(50, 14);
const MONTH: Field = Field::new(46, 4);
const DAY_OF_MONTH: Field = Field::new(41, 5);
const HOUR: Field = Field::new(36, 5);
const MINUTE: Field = Field::new(30, 6);
const SECOND_OF_MINUTE: Field = Field::new(24, 6);
const MICROS: Field = Field::new(4, 20);
/// [`DATE_TAG`], or else twice the fsp plus [`TIMESTAMP_BIT`] for a TIMESTAMP.
const TAG: Field = Field::new(0, 4);

const DATE_TAG: u64 = 14;
const TIMESTAMP_BIT: u64 = 1;

/// The fields of [`Time::fields`], and the largest value of each.
const FIELDS: [(Field, i64); 6] = [
    (YEAR, 9999),
    (MONTH, 12),
    (DAY_OF_MONTH, 31),
    (HOUR, 23),
    (MINUTE, 59),
    (SECOND_OF_MINUTE, 59),
];
const DATE_MASK: u64 = YEAR.mask() | MONTH.mask() | DAY_OF_MONTH.mask();

/// The packed form of rows and keys has these fields in the same places. Above them it has 13 times
/// the year plus the month, and in its lowest bits the microseconds.
const DAY_TO_SECOND_MASK: u64 =
    DAY_OF_MONTH.mask() | HOUR.mask() | MINUTE.mask() | SECOND_OF_MINUTE.mask();
const PACKED_MONTHS: Field = Field::new(46, 18);
const PACKED_MICROS: Field = Field::new(0, 20);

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
    let total_micros = i128::from(integer) * i128::from(SECOND) + i128::from(micros);

    Decimal::new(total_micros / i128::from(unit_of(fsp)), fsp.min(FSP_MAX))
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
        let mut bits = 0;

        for (value, (field, largest)) in fields.into_iter().zip(FIELDS) {
            if !(0..=largest).contains(&value) {
                return None;
            }
            bits |= field.bits_of(value);
        }
        Some(Time(bits))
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
        self.0 >> TAG.width
    }

    /// Takes the form of rows and keys.
    #[inline]
    pub(crate) fn from_packed(packed: u64) -> Time {
        let months = PACKED_MONTHS.get(packed);
        let year_and_month = YEAR.bits_of(months / 13) | MONTH.bits_of(months % 13);
        let micros = MICROS.bits_of(PACKED_MICROS.get(packed));

        Time(year_and_month | (packed & DAY_TO_SECOND_MASK) | micros)
    }

    /// Returns the form of rows and keys.
    pub fn packed(self) -> u64 {
        let months = PACKED_MONTHS.bits_of(self.year() * 13 + self.month());

        months | (self.0 & DAY_TO_SECOND_MASK) | PACKED_MICROS.bits_of(self.micros())
    }

    /// Returns the year, month, day, hour, minute and second.
    #[inline]
    pub fn fields(self) -> [i64; 6] {
        FIELDS.map(|(field, _)| field.get(self.0))
    }

    /// Returns the year.
    #[inline]
    pub fn year(self) -> i64 {
        YEAR.get(self.0)
    }

    /// Returns the month from 1 to 12, or 0.
    #[inline]
    pub fn month(self) -> i64 {
        MONTH.get(self.0)
    }

    /// Returns the day of the month from 1 to 31, or 0.
    #[inline]
    pub fn day(self) -> i64 {
        DAY_OF_MONTH.get(self.0)
    }

    /// Returns the microseconds within the second.
    pub fn micros(self) -> i64 {
        MICROS.get(self.0)
    }

    /// Returns the SQL type.
    pub fn kind(self) -> Kind {
        match self.0 & TAG.mask() {
            DATE_TAG => Kind::Date,
            tag if tag & TIMESTAMP_BIT != 0 => Kind::Timestamp,
            _ => Kind::DateTime,
        }
    }

    /// Returns the number of fraction digits.
    pub fn fsp(self) -> u8 {
        match self.0 & TAG.mask() {
            DATE_TAG.. => 0,
            tag => tag as u8 / 2,
        }
    }

    /// Changes the kind and the fsp, without rounding. A DATE loses its time of day.
    #[inline]
    pub fn with_type(self, kind: Kind, fsp: u8) -> Time {
        let with_fsp = (self.0 & !TAG.mask()) | (2 * u64::from(fsp));

        match kind {
            Kind::Date => Time((self.0 & DATE_MASK) | DATE_TAG),
            Kind::DateTime => Time(with_fsp),
            Kind::Timestamp => Time(with_fsp | TIMESTAMP_BIT),
        }
    }

    /// Returns whether all fields are zero.
    pub fn is_zero(self) -> bool {
        self.order() == 0
    }

    /// Returns whether the month or the day is zero.
    pub fn has_zero_in_date(self) -> bool {
        self.month() == 0 || self.day() == 0
    }

    /// Returns whether the calendar has this date.
    pub fn exists(self) -> bool {
        !self.has_zero_in_date() && self.day() <= calendar::days_in_month(self.year(), self.month())
    }

    /// Returns MySQL's day number.
    pub fn day_number(self) -> i64 {
        calendar::day_number(self.year(), self.month(), self.day())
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
        let whole_seconds = Time(self.0 & !MICROS.mask());
        if micros < SECOND {
            return Some(Time(whole_seconds.0 | MICROS.bits_of(micros)));
        }

        Time::from_total_micros(whole_seconds.total_micros() + micros).filter(|_| self.exists())
    }

    /// Rounds half up to `fsp` digits. Fails if the carry has no valid result.
    pub fn round(self, fsp: u8) -> Result<Time> {
        let unit = unit_of(fsp);
        let micros = (self.micros() + unit / 2) / unit * unit;

        // A date that does not exist can still carry within its day: `2024-05-00 01:02:03.5`.
        let carried_within_day = || {
            let [hour, minute, second, _] = self.time_of_day().round(fsp).fields();
            Time::new([self.year(), self.month(), self.day(), hour, minute, second])
        };

        match self.with_micros(micros).or_else(carried_within_day) {
            Some(rounded) => Ok(rounded.with_type(self.kind(), fsp)),
            None => Err(Error::wrong_time(self)),
        }
    }

    /// Fails unless the statement accepts the time for its kind.
    pub fn validate(self, cx: &Context) -> Result<Time> {
        let is_valid = match self.kind() {
            _ if self.is_zero() => true,
            // A TIMESTAMP lies between 1970 and 2038.
            Kind::Timestamp => {
                self.exists() && (1..1 << 31).contains(&(cx.zone.unix_micros(self) / SECOND))
            }
            // Every statement accepts `0000-00-00 01:02:03`.
            _ if self.has_zero_in_date() => cx.allows_zero_in_date() || self.0 & DATE_MASK == 0,
            _ => self.exists(),
        };

        match is_valid {
            true => Ok(self),
            false => Err(Error::wrong_time(self)),
        }
    }

    /// Returns the number YYYYMMDD of a DATE, or else YYYYMMDDhhmmss with the fraction.
    pub fn to_decimal(self) -> Decimal {
        let field_count = if self.kind() == Kind::Date { 3 } else { 6 };
        let integer = self.fields()[..field_count]
            .iter()
            .fold(0, |number, field| number * 100 + field);

        // The zero date is `0`, not `0.000`.
        let fsp = if self.is_zero() { 0 } else { self.fsp() };
        with_fraction(integer, self.micros(), fsp)
    }

    /// Returns this time with its year, month and day set to zero.
    pub fn with_zero_date(self) -> Time {
        Time(self.0 & !DATE_MASK)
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

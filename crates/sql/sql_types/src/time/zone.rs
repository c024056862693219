//! The time zone of a session. Named zones follow the system's zone files, as in TiDB.

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

use super::{DAY, FSP_MAX, Kind, SECOND, Time};
use crate::{Error, Result};

/// [`Time::total_micros`] of 1970-01-01.
pub(super) const UNIX_EPOCH: i64 = 719_528 * DAY;

/// A time zone; `None` is UTC.
#[derive(Clone, Debug)]
pub struct Zone(Option<TimeZone>);

impl Zone {
    /// UTC.
    pub const UTC: Zone = Zone(None);

    /// Returns the zone with this name, or without a name the one at this offset east of UTC.
    pub fn of(name: &str, offset_seconds: i64) -> Result<Zone> {
        let zone = match (name, offset_seconds) {
            ("", 0) | ("UTC" | "Etc/UTC", _) => return Ok(Zone::UTC),
            ("", _) => Offset::from_seconds(offset_seconds.try_into().unwrap_or(i32::MAX))
                .map(TimeZone::fixed),
            _ if name.eq_ignore_ascii_case("system") => Ok(TimeZone::system()),
            _ => TimeZone::get(name),
        };

        let unknown = |error| {
            Error::plan(format!(
                "unknown time zone; is tzdata installed on the store? {error}"
            ))
        };
        Ok(Zone(Some(zone.map_err(unknown)?)))
    }

    fn offset_micros_at(&self, unix_micros: i64) -> i64 {
        let instant =
            Timestamp::from_second(unix_micros.div_euclid(SECOND)).unwrap_or(Timestamp::MAX);

        self.0.as_ref().map_or(0, |zone| {
            i64::from(zone.to_offset(instant).seconds()) * SECOND
        })
    }

    /// Returns the wall-clock time of an instant, or the zero date outside the years 0 to 9999.
    pub fn wall_clock(&self, unix_micros: i64) -> Time {
        let total = UNIX_EPOCH + unix_micros + self.offset_micros_at(unix_micros);

        Time::from_total_micros(total)
            .unwrap_or_default()
            .with_type(Kind::DateTime, FSP_MAX)
    }

    /// Returns the instant of a wall-clock time. Of a repeated hour it takes the first in zones
    /// behind UTC and the second elsewhere, as TiDB does.
    pub fn unix_micros(&self, time: Time) -> i64 {
        let wall = time.total_micros() - UNIX_EPOCH;

        // The offset is a function of the instant, so a first guess of that comes first.
        let guess = wall - self.offset_micros_at(wall);
        wall - self.offset_micros_at(guess)
    }

    /// Returns the instant at which the clocks jumped over a wall-clock time, if they did.
    pub fn jump_over(&self, time: Time) -> Option<i64> {
        let zone = self.0.as_ref()?;

        // A skipped time maps to an instant whose wall clock is off by the length of the jump.
        let instant = self.unix_micros(time);
        let jump_length = (self.wall_clock(instant).total_micros() - time.total_micros()).abs();
        if jump_length == 0 {
            return None;
        }

        let before_jump = Timestamp::from_microsecond(instant - jump_length).ok()?;
        let jump = zone.following(before_jump).next()?;
        Some(jump.timestamp().as_microsecond())
    }

    pub(crate) fn utc_to_local(&self, time: Time) -> Time {
        if self.0.is_none() || !time.exists() {
            return time;
        }

        self.wall_clock(time.total_micros() - UNIX_EPOCH)
            .with_type(time.kind(), time.fsp())
    }

    pub(crate) fn local_to_utc(&self, time: Time) -> Time {
        if self.0.is_none() || !time.exists() {
            return time;
        }

        Zone::UTC.wall_clock(self.unix_micros(time))
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("EST5EDT,M3.2.0,M11.1.0", 10, 1_710_054_000; "behind_utc")]
    #[test_case("CET-1CEST,M3.5.0,M10.5.0/3", 31, 1_711_846_800; "ahead_of_utc")]
    fn only_the_skipped_hour_has_a_jump(rule: &str, day: i64, seconds: i64) {
        let zone = Zone(Some(TimeZone::posix(rule).unwrap()));
        let jump = Some(seconds * SECOND);

        let found = [(1, 59), (2, 0), (2, 59), (3, 0)].map(|(hour, minute)| {
            zone.jump_over(Time::new([2024, 3, day, hour, minute, 0]).unwrap())
        });
        assert_eq!(found, [None, jump, jump, None]);
    }
}

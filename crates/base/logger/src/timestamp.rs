//! Formats wall time for log lines (`2024/01/02 03:04:05.678 +00:00`) and for the names of rotated
//! files. Always in UTC, so that the logs of different machines can be compared.

use std::fmt;

use jiff::civil::DateTime;
use jiff::tz::Offset;

/// Milliseconds since the Unix epoch, for display.
pub(crate) struct Timestamp(pub(crate) u64);

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = utc(self.0);
        write!(f, "{}", time.strftime("%Y/%m/%d %H:%M:%S%.3f +00:00"))
    }
}

/// Milliseconds since the Unix epoch as part of a file's name: `2024-01-02T03-04-05.678`. The order
/// of such texts is the order of the times.
pub(crate) struct FileStamp(pub(crate) u64);

/// The length of every [`FileStamp`] until the year 9999.
pub(crate) const FILE_STAMP_LEN: usize = 23;

impl fmt::Display for FileStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = utc(self.0);
        write!(f, "{}", time.strftime("%Y-%m-%dT%H-%M-%S%.3f"))
    }
}

/// Converts milliseconds since the Unix epoch to a date and time in UTC.
///
/// A clock beyond the year 9999 yields the latest time that `jiff` has, because logging must not
/// fail.
fn utc(unix_millis: u64) -> DateTime {
    let unix_millis = i64::try_from(unix_millis).unwrap_or(i64::MAX);
    let instant = jiff::Timestamp::from_millisecond(unix_millis).unwrap_or(jiff::Timestamp::MAX);

    Offset::UTC.to_datetime(instant)
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(0, "1970/01/01 00:00:00.000 +00:00")]
    #[test_case(951_782_400_000, "2000/02/29 00:00:00.000 +00:00")]
    #[test_case(951_868_799_999, "2000/02/29 23:59:59.999 +00:00")]
    #[test_case(951_868_800_000, "2000/03/01 00:00:00.000 +00:00")]
    #[test_case(1_704_164_645_678, "2024/01/02 03:04:05.678 +00:00")]
    #[test_case(1_735_689_599_999, "2024/12/31 23:59:59.999 +00:00")]
    #[test_case(4_107_542_400_000, "2100/03/01 00:00:00.000 +00:00")]
    #[test_case(u64::MAX, "9999/12/30 22:00:00.999 +00:00")]
    fn writes(millis: u64, text: &str) {
        assert_eq!(Timestamp(millis).to_string(), text);
    }

    #[test]
    fn a_file_stamp_has_its_length() {
        let stamp = FileStamp(1_704_164_645_678).to_string();
        assert_eq!(stamp, "2024-01-02T03-04-05.678");
        assert_eq!(stamp.len(), FILE_STAMP_LEN);
    }

    #[test]
    fn every_day_of_400_years_follows_the_one_before() {
        const MILLIS_PER_DAY: u64 = 86_400_000;
        const DAYS_OF_400_YEARS: u64 = 146_097;

        let is_leap = |year: i16| year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        let days_in_month = |year: i16, month: i8| match month {
            2 if is_leap(year) => 29,
            2 => 28,
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };

        let mut expected = (1970, 1, 1);
        for days in 0..DAYS_OF_400_YEARS {
            let date = utc(days * MILLIS_PER_DAY);
            assert_eq!((date.year(), date.month(), date.day()), expected);

            expected = match expected {
                (year, 12, 31) => (year + 1, 1, 1),
                (year, month, day) if day == days_in_month(year, month) => (year, month + 1, 1),
                (year, month, day) => (year, month, day + 1),
            };
        }
        assert_eq!(expected, (2370, 1, 1));
    }
}

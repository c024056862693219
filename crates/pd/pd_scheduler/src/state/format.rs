//! Formats of values in upstream PD's JSON: hexadecimal keys, lists, durations and times.

use std::time::Duration;

use serde::{Deserialize, Deserializer};

/// Deserializes a list, which Go clients write as `null` if it is empty.
pub fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Upper-case hexadecimal.
pub fn hex_key(key: &[u8]) -> String {
    hex::encode_upper(key)
}

/// A point in time as RFC 3339 in UTC.
#[expect(
    clippy::disallowed_types,
    reason = "a number of seconds in the form that humantime takes, not the machine's clock"
)]
pub fn time(unix_seconds: i64) -> String {
    // The year 9999 ends what the form can say.
    let seconds = u64::try_from(unix_seconds)
        .unwrap_or(0)
        .min(253_402_300_799);
    let at = std::time::SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
    humantime::format_rfc3339_seconds(at).to_string()
}

/// Parses a duration such as `1h30m`, `10ms` or `1.5s`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let mut sum = Duration::ZERO;
    let mut rest = text;
    while !rest.is_empty() {
        let unit_start = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, next) = rest.split_at(unit_start);
        let unit_end = next.find(|c: char| c.is_ascii_digit());
        let (unit, next) = next.split_at(unit_end.unwrap_or(next.len()));

        let seconds = match unit {
            "ns" => 1e-9,
            "us" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };

        let part = Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds);
        sum = sum.checked_add(part.ok()?)?;
        rest = next;
    }
    (!text.is_empty()).then_some(sum)
}

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// A point in time in the form of `date`, in UTC: `Mon Jan  1 00:00:00 UTC 2024`.
pub(super) fn unix_date(unix_seconds: i64) -> String {
    // The epoch was a Thursday.
    let weekday = match unix_seconds.max(0) / 86_400 % 7 {
        0 => "Thu",
        1 => "Fri",
        2 => "Sat",
        3 => "Sun",
        4 => "Mon",
        5 => "Tue",
        _ => "Wed",
    };

    let text = time(unix_seconds);
    let mut parts = text.split(['-', 'T', 'Z']);
    let mut next_part = || parts.next().unwrap_or_default();
    let year = next_part();
    let month = next_part();
    let day = next_part();
    let clock = next_part();

    let month = month.parse::<usize>().unwrap_or(1).saturating_sub(1);
    let month = MONTHS.get(month).copied().unwrap_or_default();
    let day = day.trim_start_matches('0');
    format!("{weekday} {month} {day:>2} {clock} UTC {year}")
}

/// Parses such a time into seconds since the Unix epoch. A zone name does not determine an offset,
/// so every zone is treated as UTC.
#[expect(
    clippy::disallowed_types,
    reason = "a point in time in the form that humantime gives, not the machine's clock"
)]
pub(super) fn parse_unix_date(text: &str) -> Option<i64> {
    let parts: Vec<&str> = text.split_whitespace().collect();
    let [_, month, day, clock, _, year] = parts[..] else {
        return None;
    };

    let month = MONTHS.iter().position(|known| *known == month)? + 1;
    let text = format!("{year}-{month:02}-{day:0>2}T{clock}Z");
    let at = humantime::parse_rfc3339(&text).ok()?;
    let since = at.duration_since(std::time::SystemTime::UNIX_EPOCH).ok()?;
    i64::try_from(since.as_secs()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_form_that_clients_parse() {
        assert_eq!(time(1_704_067_200), "2024-01-01T00:00:00Z");
        assert_eq!(time(i64::MAX), "9999-12-31T23:59:59Z");
        for (seconds, text) in [
            (0, "Thu Jan  1 00:00:00 UTC 1970"),
            (1_709_210_096, "Thu Feb 29 12:34:56 UTC 2024"),
            (1_766_086_260, "Thu Dec 18 19:31:00 UTC 2025"),
        ] {
            assert_eq!(unix_date(seconds), text);
            assert_eq!(parse_unix_date(text), Some(seconds));
        }
        for bad in ["", "Thu", "Thu Foo  1 00:00:00 UTC 1970", "a Jan b c d é"] {
            assert_eq!(parse_unix_date(bad), None, "{bad}");
        }
        for (text, millis) in [
            ("1h30m", 5_400_000),
            ("1.5s", 1_500),
            ("10ms", 10),
            ("0s", 0),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(millis)));
        }
        for bad in [
            "",
            "1",
            "s",
            "1d",
            "-1s",
            "1.2.3s",
            "é",
            "99999999999999999999h",
        ] {
            assert_eq!(parse_duration(bad), None, "{bad}");
        }
        assert_eq!(hex_key(b"\x00zK"), "007A4B");
    }
}

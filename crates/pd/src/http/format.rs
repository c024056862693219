//! Formats that clients of upstream PD parse: hexadecimal keys, sizes, durations and times.

use std::time::Duration;

/// Upper-case hexadecimal.
pub(crate) fn hex_key(key: &[u8]) -> String {
    hex::encode_upper(key)
}

/// A size with up to four digits and a binary unit: `99.5GiB`.
pub(super) fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    // Four significant digits.
    let decimals = match value {
        value if value >= 1000.0 => 0,
        value if value >= 100.0 => 1,
        value if value >= 10.0 => 2,
        _ => 3,
    };
    let mut text = format!("{value:.decimals$}");
    if text.contains('.') {
        text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
    }
    text + UNITS[unit]
}

/// A duration in the form `1h2m3.5s`.
pub(super) fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
    let mut text = String::new();
    if hours > 0 {
        text += &format!("{hours}h");
    }
    if hours > 0 || minutes > 0 {
        text += &format!("{minutes}m");
    }
    let mut rest = format!("{}.{:09}", seconds % 60, duration.subsec_nanos());
    rest.truncate(rest.trim_end_matches('0').trim_end_matches('.').len());
    text + &rest + "s"
}

/// A point in time as RFC 3339 in UTC.
#[expect(
    clippy::disallowed_types,
    reason = "a number of seconds in the form that humantime takes, not the machine's clock"
)]
pub(crate) fn time(unix_seconds: i64) -> String {
    // The year 9999 ends what the form can say.
    let seconds = u64::try_from(unix_seconds)
        .unwrap_or(0)
        .min(253_402_300_799);
    let at = std::time::SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
    humantime::format_rfc3339_seconds(at).to_string()
}

/// Parses a duration such as `1h30m`, `10ms` or `1.5s`.
pub(super) fn parse_duration(text: &str) -> Option<Duration> {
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
    let mut part = || parts.next().unwrap_or_default();
    let (year, month, day, clock) = (part(), part(), part(), part());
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
        for (bytes, text) in [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1KiB"),
            (1536 << 20, "1.5GiB"),
            (106_837_606_400, "99.5GiB"),
            (u64::MAX, "16EiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
        for (millis, text) in [
            (0, "0s"),
            (1_500, "1.5s"),
            (60_000, "1m0s"),
            (7_384_010, "2h3m4.01s"),
            (3_600_000, "1h0m0s"),
        ] {
            assert_eq!(duration(Duration::from_millis(millis)), text);
        }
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

//! The one parser of times, for `tikv-ctl` and the HTTP API. `docs/reference/times.md` lists the
//! forms.

use std::time::Duration;

use txn_types::TimeStamp;

/// How far PD's timestamps and the local clock may differ for an age. It leaves room for the 5 s by
/// which timestamps run ahead after a PD failover.
const AGE_SKEW_MAX_MS: u64 = 7_000;

/// The forms that are not RFC 3339: those of SQL tools, of the server's log, and of `date -R`.
const PATTERNS: [&str; 4] = [
    "%Y-%m-%d %H:%M:%S%.f %z",
    "%Y-%m-%d %H:%M:%S%.f %:z",
    "%Y/%m/%d %H:%M:%S%.f %:z",
    "%a, %d %b %Y %H:%M:%S %z",
];

/// A text that names no time, or may mean several.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} is no time, or is ambiguous; use a timestamp such as 464311276339200001, a time with a \
     zone such as 2026-03-01T14:30:00Z or '2026-03-01 22:30:00 +0800', Unix seconds or \
     milliseconds, or an age such as 10m"
)]
pub struct InvalidTime(String);

/// An age that cannot be measured, because PD's timestamps and the local clock disagree.
#[derive(Debug, thiserror::Error)]
#[error(
    "an age could name the wrong time, because PD's timestamps and the local clock differ by \
     {seconds} s; pass a timestamp that the cluster has given out, or correct the clock that is \
     wrong; `tikv-ctl timestamp` compares them"
)]
pub struct ClockSkew {
    seconds: u64,
}

/// A time as a person has written it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSpec {
    /// A timestamp of PD.
    Timestamp(TimeStamp),
    /// A millisecond since the Unix epoch, within the range of timestamps.
    UnixMillis(u64),
}

impl TimeSpec {
    /// An age counts back from `now_ms`.
    pub fn parse(text: &str, now_ms: u64) -> Result<TimeSpec, InvalidTime> {
        let trimmed = trim(text);

        // The tools print a timestamp with its time in parentheses.
        let (number, _) = trimmed.split_once(" (").unwrap_or((trimmed, ""));
        let parsed = if number.bytes().all(|byte| byte.is_ascii_digit()) {
            of_digits(number)
        } else {
            let millis = zoned_millis(trimmed).or_else(|| now_ms.checked_sub(age_millis(trimmed)?));
            let millis = millis.filter(|millis| *millis < TimeStamp::max().physical());
            millis.map(TimeSpec::UnixMillis)
        };

        parsed.ok_or_else(|| InvalidTime(text.to_owned()))
    }

    /// Returns the age that `text` names, or `None` if it names a fixed time or none.
    #[must_use]
    pub fn age_of(text: &str) -> Option<Duration> {
        let trimmed = trim(text);

        // `0` is a timestamp, although it also parses as a duration.
        if trimmed.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        age_millis(trimmed).map(Duration::from_millis)
    }

    /// Returns the time that lies `age` before `pd_now`, a new timestamp.
    ///
    /// Timestamps that are ahead of PD's own clock do not keep pace with time, so they cannot
    /// measure an age. The local clock, at `local_ms`, reveals that.
    pub fn count_back(
        age: Duration,
        pd_now: TimeStamp,
        local_ms: u64,
    ) -> Result<TimeSpec, ClockSkew> {
        // `now` needs no clock, and must not name a timestamp that PD has yet to give out.
        if age.is_zero() {
            return Ok(TimeSpec::Timestamp(pd_now));
        }

        let skew_ms = local_ms.abs_diff(pd_now.physical());
        if skew_ms > AGE_SKEW_MAX_MS {
            let seconds = skew_ms / 1000;
            return Err(ClockSkew { seconds });
        }

        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Ok(TimeSpec::UnixMillis(
            pd_now.physical().saturating_sub(age_ms),
        ))
    }

    /// Returns the first timestamp that it stands for.
    #[must_use]
    pub fn first(self) -> TimeStamp {
        match self {
            TimeSpec::Timestamp(ts) => ts,
            TimeSpec::UnixMillis(millis) => TimeStamp::compose(millis, 0),
        }
    }

    /// Returns the last one.
    #[must_use]
    pub fn last(self) -> TimeStamp {
        match self {
            TimeSpec::Timestamp(ts) => ts,
            TimeSpec::UnixMillis(millis) => TimeStamp::compose(millis + 1, 0).prev(),
        }
    }
}

/// Logs print a time in brackets, and the tools in parentheses.
fn trim(text: &str) -> &str {
    text.trim().trim_matches(['[', ']', '(', ')'])
}

/// The number of digits tells the unit. As a timestamp, a date such as 20260301 would mean 1970.
fn of_digits(digits: &str) -> Option<TimeSpec> {
    let number: u64 = digits.parse().ok()?;

    match digits.len() {
        ..=7 | 18.. => Some(TimeSpec::Timestamp(number.into())),
        10 => Some(TimeSpec::UnixMillis(number * 1000)),
        13 => Some(TimeSpec::UnixMillis(number)),
        _ => None,
    }
}

fn zoned_millis(text: &str) -> Option<u64> {
    let text = match text.strip_suffix(" UTC") {
        Some(time) => format!("{time}Z"),
        None => text.to_owned(),
    };

    let by_pattern = |pattern: &&str| jiff::Timestamp::strptime(pattern, &text).ok();
    let time = text
        .parse()
        .ok()
        .or_else(|| PATTERNS.iter().find_map(by_pattern))?;
    time.as_millisecond().try_into().ok()
}

fn age_millis(text: &str) -> Option<u64> {
    if text == "now" {
        return Some(0);
    }

    // `10M` would mean months.
    let age = text.trim_start_matches('-').trim_end_matches(" ago");
    let age = humantime::parse_duration(age)
        .ok()
        .filter(|_| !age.contains('M'))?;
    age.as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2025-11-22T17:00:00Z.
    const TIME_MS: u64 = 1_763_830_800_000;
    const NOW_MS: u64 = TIME_MS + 600_000;

    #[test]
    fn all_forms_name_the_same_time() {
        let printed = format!(
            "{} (2025-11-22T17:00:00.000Z)",
            TimeStamp::compose(TIME_MS, 7)
        );

        for text in [
            &printed,
            "2025-11-22T17:00:00Z",
            "(2025-11-22T17:00:00.000Z)",
            "2025-11-22 18:00:00+01:00",
            "2025-11-22 17:00:00 UTC",
            "2025-11-23 01:00:00 +0800",
            "[2025/11/23 01:00:00.000 +08:00]",
            "Sat, 22 Nov 2025 12:00:00 -0500",
            "1763830800",
            "1763830800000",
            "10m",
            "10 minutes ago",
        ] {
            let time = TimeSpec::parse(text, NOW_MS).unwrap();
            assert_eq!(time.last().physical(), TIME_MS, "{text}");
        }
    }

    #[test]
    fn only_an_age_depends_on_the_present() {
        assert_eq!(TimeSpec::age_of("4s ago"), Some(Duration::from_secs(4)));
        assert_eq!(TimeSpec::age_of("now"), Some(Duration::ZERO));

        for text in ["0", "1763830800", "2025-11-22T17:00:00Z", "10M"] {
            assert_eq!(TimeSpec::age_of(text), None, "{text}");
        }
    }

    #[test]
    fn age_counts_back_from_pd_unless_the_clocks_disagree() {
        let age = Duration::from_secs(4);
        let pd_now = TimeStamp::compose(NOW_MS, 7);

        for local_ms in [NOW_MS - 5_000, NOW_MS, NOW_MS + 5_000] {
            let time = TimeSpec::count_back(age, pd_now, local_ms).unwrap();
            assert_eq!(time, TimeSpec::UnixMillis(NOW_MS - 4_000));
        }

        for local_ms in [NOW_MS - 3_600_000, NOW_MS + 3_600_000] {
            let error = TimeSpec::count_back(age, pd_now, local_ms).unwrap_err();
            assert!(error.to_string().contains("differ by 3600 s"), "{error}");

            let now = TimeSpec::count_back(Duration::ZERO, pd_now, local_ms).unwrap();
            assert_eq!(now, TimeSpec::Timestamp(pd_now));
        }
    }

    #[test]
    fn ambiguous_time_is_rejected_with_the_accepted_forms() {
        for text in [
            "",
            "2025-11-22 17:00:00",
            "2025-11-22",
            "17:00",
            "20251122",
            "1763830800000000",
            "2025-11-22 17:00:00 CST",
            "10M",
            "1969-01-01T00:00:00Z",
        ] {
            let error = TimeSpec::parse(text, NOW_MS).unwrap_err();
            assert!(error.to_string().contains("such as 10m"), "{text}");
        }
    }
}

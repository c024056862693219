//! Formats and parses TSO timestamps.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::ensure;
use client::{Gateway, TimeSpec};
use runtime::Clock;
use serde_json::json;
use txn_types::{RAW_TS_AGE_MAX, TimeStamp};

use crate::commands::data::operations::connect;
use crate::flags::Target;
use crate::text::output::Output;

/// How far PD may be ahead of the clock of this machine.
const CLOCK_SKEW_MAX_MS: u64 = 60_000;

/// Nothing was written before 2001.
const PHYSICAL_MS_MIN: u64 = 1_000_000_000_000;

/// Formats a timestamp as its number and its UTC time.
pub(crate) fn show(ts: u64) -> String {
    let stamp = TimeStamp::from(ts);
    if stamp.is_max() {
        return "max".to_owned();
    }
    // The lowest values are not times: tests and format markers use them.
    match UNIX_EPOCH.checked_add(Duration::from_millis(stamp.physical())) {
        Some(time) if stamp.physical() > 0 => {
            format!("{ts} ({})", humantime::format_rfc3339_millis(time))
        }
        _ => ts.to_string(),
    }
}

/// Parses a timestamp or a time, which stands for the last timestamp of its millisecond. So the
/// printed time of a commit includes that commit.
fn parse_at(text: &str, now_ms: u64) -> anyhow::Result<TimeStamp> {
    Ok(TimeSpec::parse(text, now_ms)?.last())
}

/// Like [`parse_at`], but an age counts back from a new timestamp of the cluster's PD.
pub(crate) async fn parse(text: &str, target: &Target) -> anyhow::Result<TimeStamp> {
    let clock = Clock::system();
    let ts = parse_at(text, clock.unix_millis())?;

    let Some(age) = TimeSpec::age_of(text) else {
        return Ok(ts);
    };

    let client = connect(target).await?;
    let pd_now = client.timestamp().await?;

    Ok(TimeSpec::count_back(age, pd_now, clock.unix_millis())?.last())
}

/// Like [`parse`], but rejects a small number, at which all keys would look absent.
pub(crate) async fn parse_for_read(text: &str, target: &Target) -> anyhow::Result<TimeStamp> {
    let ts = parse(text, target).await?;

    ensure!(
        ts.physical() >= PHYSICAL_MS_MIN,
        "{text} lies before any write; an age needs its unit, as in 10m"
    );
    Ok(ts)
}

/// Like [`parse_at`], but rejects the future, for a command that has a log and no cluster to ask.
///
/// An age counts back from the earlier of `now_ms` and the last timestamp of the log, which
/// `end_of_log` reads. So neither a clock that is ahead, nor timestamps that have jumped, make the
/// result too late.
pub(crate) fn parse_in_log(
    text: &str,
    now_ms: u64,
    end_of_log: impl FnOnce() -> anyhow::Result<Option<TimeStamp>>,
) -> anyhow::Result<TimeStamp> {
    let ts = parse_at(text, now_ms)?;

    if TimeSpec::age_of(text).is_some()
        && let Some(end) = end_of_log()?
    {
        return parse_at(text, now_ms.min(end.physical()));
    }

    let latest_ms = now_ms + CLOCK_SKEW_MAX_MS;
    ensure!(
        ts.physical() <= latest_ms,
        "{} is in the future",
        show(ts.into_inner())
    );
    Ok(ts)
}

/// `tikv-ctl timestamp`: a new timestamp, which lies below all writes after the command.
pub(crate) async fn run(target: &Target) -> anyhow::Result<Output> {
    let gateway = Gateway(connect(target).await?);
    let now = gateway.0.timestamp().await?;
    let output = beside_clock(now, Clock::system().unix_millis());

    gateway.runtime().timer.sleep(RAW_TS_AGE_MAX).await;
    Ok(output)
}

/// Shows a new timestamp with the offset of the local clock.
fn beside_clock(ts: TimeStamp, unix_millis: u64) -> Output {
    let ahead_ms = unix_millis.wrapping_sub(ts.physical()).cast_signed();
    let side = if ahead_ms < 0 { "behind" } else { "ahead" };
    let seconds = Duration::from_millis(ahead_ms.unsigned_abs()).as_secs_f64();
    let shown = show(ts.into_inner());
    Output::lines(
        vec![
            shown,
            format!("the clock of this machine is {seconds:.1} s {side}"),
        ],
        json!({ "timestamp": ts.into_inner(), "clock-ahead-ms": ahead_ms }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_in_utc() {
        let ts = TimeStamp::compose(1_763_830_800_123, 7).into_inner();
        assert_eq!(show(ts), format!("{ts} (2025-11-22T17:00:00.123Z)"));
        assert_eq!(show(10), "10");
        assert_eq!(show(u64::MAX), "max");
    }

    #[test]
    fn time_needs_its_zone() {
        let physical = |text| parse_at(text, 0).ok().map(TimeStamp::physical);

        assert_eq!(parse_at("10", 0).unwrap(), 10.into());
        assert_eq!(
            physical("2025-11-22T17:00:00.123Z"),
            Some(1_763_830_800_123)
        );
        assert_eq!(
            physical("2025-11-22 18:00:00+01:00"),
            Some(1_763_830_800_000)
        );
        assert_eq!(physical("2025-11-22 18:00:00"), None);
        assert_eq!(physical("1969-01-01T00:00:00Z"), None);
    }

    #[test]
    fn age_in_a_log_counts_back_from_the_earlier_of_two_clocks() {
        const HOUR_MS: u64 = 3_600_000;
        const END_MS: u64 = 1_763_830_800_000;

        let end_of_log = || Ok(Some(TimeStamp::compose(END_MS, 7)));
        let physical = |text, now_ms| parse_in_log(text, now_ms, end_of_log).unwrap().physical();

        assert_eq!(physical("1h", END_MS + 24 * HOUR_MS), END_MS - HOUR_MS);
        assert_eq!(physical("1h", END_MS - HOUR_MS), END_MS - 2 * HOUR_MS);

        // A fixed time needs no clock.
        assert_eq!(physical("1763830801", END_MS + HOUR_MS), END_MS + 1_000);
    }

    #[test]
    fn a_clock_is_ahead_or_behind() {
        let ts = TimeStamp::compose(3_600_000, 1);
        let ahead = beside_clock(ts, 7_200_000).show(false);
        assert!(ahead.ends_with("machine is 3600.0 s ahead"), "{ahead}");
        let behind = beside_clock(ts, 3_598_500);
        assert!(behind.show(false).ends_with("is 1.5 s behind"));
        assert!(behind.show(true).contains(r#""clock-ahead-ms":-1500"#));
    }
}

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

/// How far PD's timestamps and the clock of this machine may differ for an age. It leaves room for
/// the 5 s by which timestamps run ahead after a PD failover.
const AGE_SKEW_MAX_MS: u64 = 7_000;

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

    // Only an age depends on the present.
    let is_age = parse_at(text, 0).ok() != Some(ts);
    if !is_age {
        return Ok(ts);
    }

    let client = connect(target).await?;
    let pd_now = client.timestamp().await?;
    count_back(text, pd_now, clock.unix_millis())
}

/// Returns the timestamp that lies `age` before `pd_now`.
///
/// Timestamps that are ahead of PD's own clock do not keep pace with time, so they cannot measure
/// an age. The clock of this machine, `local_ms`, reveals that.
fn count_back(age: &str, pd_now: TimeStamp, local_ms: u64) -> anyhow::Result<TimeStamp> {
    let ts = parse_at(age, pd_now.physical())?;

    // `now` needs no clock, and must not name a timestamp that PD has yet to give out.
    if ts >= pd_now {
        return Ok(pd_now);
    }

    let skew_ms = local_ms.abs_diff(pd_now.physical());
    ensure!(
        skew_ms <= AGE_SKEW_MAX_MS,
        "the age {age} could name the wrong time, because PD's timestamps and the clock of this \
         machine differ by {} s; pass a timestamp that the cluster has given out, or correct the \
         clock that is wrong; `tikv-ctl timestamp` compares them",
        skew_ms / 1000
    );
    Ok(ts)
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

/// Like [`parse_at`], but rejects the future, for a command that has no cluster to ask.
pub(crate) fn parse_past(text: &str) -> anyhow::Result<TimeStamp> {
    let now_ms = Clock::system().unix_millis();
    let ts = parse_at(text, now_ms)?;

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
    fn age_counts_back_from_pd_unless_the_clocks_disagree() {
        let pd_ms = 1_763_830_800_000;
        let pd_now = TimeStamp::compose(pd_ms, 7);

        for local_ms in [pd_ms - 5_000, pd_ms, pd_ms + 5_000] {
            let ts = count_back("4s", pd_now, local_ms).unwrap();
            assert_eq!(ts.physical(), pd_ms - 4_000);
        }

        for local_ms in [pd_ms - 3_600_000, pd_ms + 3_600_000] {
            let error = count_back("4s", pd_now, local_ms).unwrap_err();
            assert!(error.to_string().contains("differ by 3600 s"), "{error}");

            assert_eq!(count_back("now", pd_now, local_ms).unwrap(), pd_now);
        }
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

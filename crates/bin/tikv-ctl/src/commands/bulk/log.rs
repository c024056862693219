//! `tikv-ctl log`: its options, and the descriptions of a task and of a log.

use std::time::Duration;

use anyhow::Context as _;
use bulk::{ApiVersion, KeyRange, LogOptions, LogSummary, LogTaskStatus, TimeStamp};
use runtime::Clock;
use serde_json::{Value, json};

use super::backup::{location_of, show_totals};
use super::connection::Console;
use super::range_of;
use crate::commands::cluster::placement::rounded;
use crate::flags::bulk::LogOp;
use crate::print_notice;
use crate::text::escape::escape;
use crate::text::output::Output;
use crate::text::timestamp;

/// A description lists at most this many gaps, the latest ones.
const GAPS_LISTED_MAX: usize = 5;

/// A description in both formats, which grows part by part.
struct Description {
    lines: Vec<String>,
    json: Value,
}

pub(super) fn run(console: &Console, op: &LogOp) -> anyhow::Result<Output> {
    let description = match op {
        LogOp::Start {
            destination,
            range,
            retention,
            base_interval,
            key,
        } => {
            let mut options = LogOptions::default();
            options.range = range_of(range, console.style)?;
            options.retention = retention.map(|time| time.0);
            options.base_interval = base_interval.map(|time| time.0);

            let cluster = console.connect()?;
            console.check_pd_is_encrypted()?;

            let (base, log) = cluster.start_log(&location_of(destination, key)?, &options)?;

            if base.totals.pairs == 0 && options.range != KeyRange::default() {
                print_notice("warning: no key is in the range of the log; check its prefix");
            }

            let result = format!(
                "the log is running; its new base has {}",
                show_totals(base.totals)
            );
            let mut description = Description::of(result);
            if let Some(task) = cluster.log_task()? {
                description = description.with_task(&task, cluster.api_version());
            }
            description.with_log(&log)
        }
        LogOp::Status => status(console)?,
        LogOp::Pause => {
            let cluster = console.connect()?;
            Description::of("paused").with_task(&cluster.pause_log()?, cluster.api_version())
        }
        LogOp::Resume => {
            let cluster = console.connect()?;
            Description::of("resumed").with_task(&cluster.resume_log()?, cluster.api_version())
        }
        LogOp::Stop => {
            let task = console.connect()?.stop_log()?;
            let end = show(task.checkpoint);
            Description::of(format!(
                "stopped the log to {}; it ends at {end}",
                task.storage
            ))
        }
        LogOp::Truncate { source, until, key } => {
            let location = location_of(source, key)?;
            let monitor = console.monitor();

            let end_of_log = || Ok(bulk::end_of_log(&location, &monitor)?);
            let until = timestamp::parse_in_log(until, Clock::system().unix_millis(), end_of_log)?;

            let done = bulk::truncate_log(&location, until, &monitor)?;

            let result = format!("deleted {} bases and {} flushes", done.bases, done.flushes);
            Description::of(result).with_log(&done.log)
        }
        LogOp::Verify { source, key } => {
            let log = bulk::verify_log(&location_of(source, key)?, &console.monitor())?;
            anyhow::ensure!(
                !log.windows.is_empty(),
                "{} is whole, but can restore no time",
                log.name
            );

            Description::of("verified").with_log(&log)
        }
    };

    Ok(Output::lines(description.lines, description.json))
}

fn status(console: &Console) -> anyhow::Result<Description> {
    let cluster = console.connect()?;
    let task = cluster
        .log_task()?
        .context("the cluster has no log backup")?;

    let state = if task.is_paused { "paused" } else { "running" };
    let mut description = Description::of(state).with_task(&task, cluster.api_version());

    match cluster.describe_running_log() {
        Ok(log) => Ok(description.with_log(&log)),
        Err(error @ bulk::Error::Damaged(_)) => Err(error.into()),
        // BR has started it, or this machine has no access to its storage.
        Err(error) => {
            description
                .lines
                .push(format!("the restorable times are unknown: {error}"));
            Ok(description)
        }
    }
}

fn show(ts: TimeStamp) -> String {
    timestamp::show(ts.into_inner())
}

fn describe_keys(task: &LogTaskStatus) -> String {
    let KeyRange { start, end } = &task.range;

    let keys = if task.range == KeyRange::default() {
        "all keys".to_owned()
    } else if task.range == KeyRange::with_prefix(start) {
        format!("the prefix {}", escape(start))
    } else {
        format!("the keys from \"{}\" to \"{}\"", escape(start), escape(end))
    };

    match &task.keyspace {
        Some(name) => format!("{keys} of the keyspace {name}"),
        None => keys,
    }
}

fn describe_period(period: Option<Duration>) -> String {
    period.map_or("off".to_owned(), |time| {
        humantime::format_duration(time).to_string()
    })
}

impl Description {
    fn of(result: impl Into<String>) -> Description {
        let result = result.into();

        Description {
            json: json!({ "result": result }),
            lines: vec![result],
        }
    }

    fn with_task(mut self, task: &LogTaskStatus, api_version: ApiVersion) -> Description {
        let lag_ms = task
            .now
            .physical()
            .saturating_sub(task.checkpoint.physical());
        let lag = Duration::from_millis(lag_ms).as_secs_f64();

        self.lines.push(format!(
            "task {} to {}, since {}",
            task.name,
            task.storage,
            show(task.start_ts)
        ));
        self.lines.push(format!(
            "covers {}; base interval {}, retention {}",
            describe_keys(task),
            describe_period(task.base_interval),
            describe_period(task.retention)
        ));

        let has_raw_keys = api_version == ApiVersion::V2;
        if !has_raw_keys {
            self.lines
                .push("left out: raw keys, which only API V2 can log".to_owned());
        }

        self.lines.push(format!(
            "checkpoint {}, {lag:.1} s behind",
            show(task.checkpoint)
        ));
        self.lines
            .extend(task.errors.iter().map(|error| format!("error of {error}")));

        self.json["task"] = json!({
            "name": task.name,
            "storage": task.storage,
            "start-ts": task.start_ts.to_string(),
            "checkpoint": task.checkpoint.to_string(),
            "keyspace": task.keyspace,
            "has-raw-keys": has_raw_keys,
            "from": escape(&task.range.start),
            "to": escape(&task.range.end),
            "base-interval-seconds": task.base_interval.map(|time| time.as_secs()),
            "retention-seconds": task.retention.map(|time| time.as_secs()),
            "lag-ms": lag_ms,
            "errors": task.errors,
        });
        self
    }

    fn with_log(mut self, log: &LogSummary) -> Description {
        self.lines.push(format!(
            "{}: {} bases, {} flushes of {}",
            log.name,
            log.bases,
            log.flushes,
            rounded(log.bytes)
        ));
        self.lines.extend(
            log.windows
                .iter()
                .map(|window| format!("restorable: {window}")),
        );

        for gap in &log.gaps[log.gaps.len().saturating_sub(GAPS_LISTED_MAX)..] {
            let key = escape(&gap.first_key);
            self.lines.push(format!(
                "range deletion or ingest at {}, from the key {key}",
                show(gap.ts)
            ));
        }

        if let Some(comparison) = log.comparison {
            self.lines.push(comparison.to_string());
            self.json["comparison"] = comparison.to_string().into();
            self.json["compared-until"] = comparison.until.to_string().into();
            self.json["compared-ranges"] = comparison.ranges.into();
        }

        let latest = log.windows.last().map(|window| window.to);
        if latest.is_none()
            || log
                .gaps
                .last()
                .is_some_and(|gap| gap.copied_from.is_none() && Some(gap.ts) >= latest)
        {
            let advice = "the present cannot be restored: run `log start` again for a new base";
            self.lines.push(advice.to_owned());
        }

        let windows = log
            .windows
            .iter()
            .map(|window| json!({"from": window.from.to_string(), "to": window.to.to_string()}));
        self.json["windows"] = windows.collect();
        self.json["gaps"] = log.gaps.iter().map(|gap| gap.ts.to_string()).collect();
        self.json["copies"] = log.copies.into();
        self.json["bases"] = log.bases.into();
        self.json["flushes"] = log.flushes.into();
        self.json["bytes"] = log.bytes.into();
        self
    }
}

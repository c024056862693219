//! What a cluster does for its log without a command: it looks for lost objects, takes bases, and
//! truncates.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use txn_types::TimeStamp;

use super::commands::{LogOptions, NewBase};
use super::retention::{RetentionClock, Timeline};
use super::stored::{StoredLog, describe_windows};
use super::task::Task;
use super::truncate::{first_kept_base, truncate};
use crate::session::Session;
use crate::stored::StoredBackup;
use crate::{Cluster, Error, Monitor, Result};

/// The interval of bases for a log that has only a retention period, unless that is shorter.
const BASE_INTERVAL_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);

/// The pause after a look at the log, or after a failure, is this many times as long as that took.
const PAUSE_PER_WORK: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(15 * 60);

/// As PD has it. Zero is off.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Schedule {
    base_interval_ms: Option<u64>,
    retention_ms: u64,
}

pub(super) fn millis_of(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn unless_zero(millis: u64) -> Option<Duration> {
    (millis > 0).then(|| Duration::from_millis(millis))
}

impl Schedule {
    pub(super) fn of(task: &Task<'_, '_>) -> Result<Schedule> {
        let stored = task.session.meta_get(&task.name.schedule())?;
        let parsed = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());

        Ok(parsed.unwrap_or_default())
    }

    pub(super) fn update(task: &Task<'_, '_>, options: &LogOptions) -> Result<()> {
        let old = Schedule::of(task)?;
        let new = Schedule {
            base_interval_ms: options
                .base_interval
                .map(millis_of)
                .or(old.base_interval_ms),
            retention_ms: options.retention.map_or(old.retention_ms, millis_of),
        };

        let bytes = serde_json::to_vec(&new).expect("it has no map");
        task.session.meta_put(&task.name.schedule(), &bytes)
    }

    pub(super) fn retention(&self) -> Option<Duration> {
        unless_zero(self.retention_ms)
    }

    pub(super) fn base_interval(&self) -> Option<Duration> {
        match self.base_interval_ms {
            Some(millis) => unless_zero(millis),
            None => Some(self.retention()?.min(BASE_INTERVAL_DEFAULT)),
        }
    }
}

/// The result of a look at the log.
struct Audit {
    log: StoredLog,
    problem: Option<Error>,
    /// Whether the latest base has its files, and the log reaches its checkpoint from there.
    restores_present: bool,
}

fn audit(task: &Task<'_, '_>) -> Result<Audit> {
    let session = task.session;
    let log = StoredLog::open(&session.storages, &task.location(), session.monitor())?;

    let mut problem = log.require_whole().err();
    let mut is_latest_intact = false;
    for base in &log.catalog.bases {
        let opened = StoredBackup::open(&session.storages, &log.location.child(&base.path));
        let checked = opened.and_then(|backup| backup.check_listing());

        is_latest_intact = checked.is_ok();
        problem = problem.or(checked.err());
    }

    // The checkpoint may stand within a gap whose copy is yet to come.
    let mut gaps = log.all_gaps();
    gaps.retain(|gap| gap.copied_from.is_none() && gap.ts < log.checkpoint);

    let windows = log.windows(&gaps);
    let reaches_checkpoint = windows.iter().any(|window| window.contains(log.checkpoint));
    if !reaches_checkpoint && !log.catalog.bases.is_empty() {
        let text = format!("the present is missing: {}", describe_windows(&windows));
        problem.get_or_insert(Error::Damaged(text));
    }

    Ok(Audit {
        restores_present: is_latest_intact && reaches_checkpoint,
        problem,
        log,
    })
}

/// Truncates the log and takes a base, as far as these are due.
fn follow_schedule(
    task: &Task<'_, '_>,
    audit: &Audit,
    timeline: &Timeline,
    config: client::Config,
) -> Result<()> {
    let session = task.session;
    let status = task.status()?;
    let log = &audit.log;
    let ago = |time| TimeStamp::compose(status.now.physical().saturating_sub(millis_of(time)), 0);

    // A damaged base fails the truncation, and must not keep the next base from being taken.
    let mut truncated = Ok(());
    if let Some(until) = status.retention.map(|age| timeline.ago(age))
        && first_kept_base(log, until) > Some(0)
    {
        truncated = truncate(&session.storages, log, until, session.monitor()).map(drop);
    }

    // The first base is that of `log start`, which may still be running.
    let latest = log.catalog.bases.last();
    let latest_ts = latest.map_or(status.start_ts, |base| base.settled_at.into());
    let is_broken = latest.is_some() && !audit.restores_present;

    if let Some(interval) = status.base_interval
        && (is_broken || latest_ts < ago(interval))
    {
        let config = status
            .keyspace
            .iter()
            .fold(config, |config, name| config.keyspace(name));
        let cluster = Cluster::connect(config, session.monitor().clone())?;

        NewBase::settle(task, &log.location)?.take(&cluster, &status.range)?;
    }
    truncated
}

fn report(task: &Task<'_, '_>, problem: Option<String>) -> Result<()> {
    let session = task.session;
    let key = task.name.problem();

    let problem = problem.map(String::into_bytes);
    if session.meta_get(&key)? == problem {
        return Ok(());
    }

    task.change(|| match &problem {
        Some(text) => session.meta_put(&key, text),
        None => session.meta_delete(&key),
    })
}

/// Looks after the cluster's log once, and tells PD what is wrong with it. Returns the pause until
/// the next call, which must get the same `clock`.
pub fn tend_log(
    config: client::Config,
    monitor: Monitor,
    clock: &RetentionClock,
) -> Result<Duration> {
    let cluster = Cluster::connect(config.clone(), monitor)?;
    let session = Session::new(&cluster);
    let Some(task) = Task::find(&session)?.filter(Task::is_own) else {
        return Ok(Duration::ZERO);
    };

    let timeline = clock.read(&task)?;

    let began_at = session.now();
    let pause = || PAUSE_MAX.min((session.now() - began_at) * PAUSE_PER_WORK);

    let audit = match audit(&task) {
        Ok(audit) if audit.log.is_current()? => audit,
        Ok(_) => return Ok(Duration::ZERO),
        Err(error) => return report(&task, Some(error.to_string())).map(|()| pause()),
    };
    let pause_after_audit = pause();

    // A base may take hours.
    let problem = audit.problem.as_ref().map(Error::to_string);
    if problem.is_some() {
        report(&task, problem.clone())?;
    }

    match follow_schedule(&task, &audit, &timeline, config) {
        Ok(()) => report(&task, problem).map(|()| pause_after_audit),
        Err(error) => {
            let text = format!("a scheduled base or truncation has failed: {error}");
            report(&task, Some(text)).map(|()| pause())
        }
    }
}

//! Starts, stops and checks the log backup of a run.
//!
//! A cluster has one log backup at most, and `tikv-ctl log stop` ends whichever that is.

use std::fmt;

use anyhow::{Context as _, ensure};
use client::TimeStamp;
use serde::{Deserialize, Serialize};
use test_cluster::last_document;

use super::access::Access;

/// What a run remembers of its log backup.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct LogBackup {
    /// `None` until the log has started.
    task: Option<LogTask>,
    /// A time after the last write of the run, which the log must be able to restore.
    #[serde(default)]
    required_end: u64,
    /// Up to which time `tikv-ctl log verify` has compared the log with its source, in its words.
    pub(crate) comparison: Option<String>,
}

/// The fields of `tikv-ctl log status` that identify a log backup.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct LogTask {
    /// The destination as the cluster spells it, which may differ from the flag.
    storage: String,
    start_ts: String,
}

/// The fields of `tikv-ctl log verify` that show whether a log is complete.
#[derive(Deserialize)]
struct VerifiedLog {
    windows: Vec<Window>,
    /// The ranges that the log has copied, each after a gap.
    copies: u64,
    comparison: Option<String>,
}

#[derive(Deserialize)]
struct Window {
    to: String,
}

impl VerifiedLog {
    /// Describes each way in which the log is incomplete.
    fn defects(&self, required_end: u64) -> anyhow::Result<Vec<String>> {
        let mut defects = Vec::new();

        // The run deletes no range and ingests nothing. So a copy stands for commits that the log
        // has left out, and a restore to their time would lack them.
        if self.copies > 0 {
            let copies = self.copies;
            defects.push(format!(
                "the log backup has replaced commits with {copies} copies"
            ));
        }

        if self.windows.len() > 1 {
            let gaps = self.windows.len() - 1;
            defects.push(format!(
                "the log backup has {gaps} gaps that it cannot restore"
            ));
        }

        let last_window = self.windows.last().context("the log has no window")?;
        let end: u64 = last_window.to.parse()?;
        if end < required_end {
            defects.push(format!(
                "the log backup ends at {end}, before the run at {required_end}"
            ));
        }

        Ok(defects)
    }
}

impl fmt::Display for LogTask {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} since {}", self.storage, self.start_ts)
    }
}

impl LogBackup {
    pub(crate) async fn start(
        &mut self,
        access: &Access,
        destination: &str,
        start_key: &str,
        end_key: &str,
    ) -> anyhow::Result<()> {
        let from = format!("--from={start_key}");
        let to = format!("--to={end_key}");
        access
            .run(&["log", "start", destination, &from, &to])
            .await?;

        self.task = Some(running_task(access).await?);
        Ok(())
    }

    /// Fails, and stops nothing, if the cluster's log backup is not that of this run.
    pub(crate) async fn stop(&mut self, access: &Access, now: TimeStamp) -> anyhow::Result<()> {
        self.check_own(&running_task(access).await?)?;

        self.required_end = now.into_inner();
        access.run(&["log", "stop"]).await
    }

    fn check_own(&self, running: &LogTask) -> anyhow::Result<()> {
        let own = self.task.as_ref().context("the run has started no log")?;

        ensure!(
            running == own,
            "the cluster's log backup to {running} is not the one that this run has started, to \
             {own}: the run leaves it running, and cannot finish"
        );
        Ok(())
    }

    /// Fails if the log is damaged. Otherwise describes each way in which it is incomplete.
    pub(crate) async fn find_defects(
        &mut self,
        access: &Access,
        destination: &str,
    ) -> anyhow::Result<Vec<String>> {
        let printed = access
            .run_for_output(&["--json", "log", "verify", destination])
            .await?;

        // The progress of the command precedes its document, as plain text.
        let document_start = printed.find('{').unwrap_or(0);
        let document = last_document(&printed.as_bytes()[document_start..]).unwrap_or_default();

        let log = VerifiedLog::deserialize(&document)
            .with_context(|| format!("tikv-ctl log verify has described no log: {printed}"))?;

        let comparison = log.comparison.as_deref();
        self.comparison = Some(
            comparison
                .unwrap_or("not compared with the source")
                .to_owned(),
        );

        log.defects(self.required_end)
    }
}

async fn running_task(access: &Access) -> anyhow::Result<LogTask> {
    let status = access.ask(&["log", "status"]).await?;

    LogTask::deserialize(&status["task"])
        .with_context(|| format!("tikv-ctl log status names no log backup: {status}"))
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    fn task(storage: &str, start_ts: &str) -> LogTask {
        LogTask {
            storage: storage.to_owned(),
            start_ts: start_ts.to_owned(),
        }
    }

    #[test]
    fn only_the_own_log_may_be_stopped() {
        let log = LogBackup {
            task: Some(task("/own", "1")),
            ..LogBackup::default()
        };

        assert!(log.check_own(&task("/own", "1")).is_ok());
        assert!(log.check_own(&task("/other", "1")).is_err());
        assert!(log.check_own(&task("/own", "2")).is_err());
    }

    #[test_case(&["10"], 0, &[]; "complete")]
    #[test_case(&["10"], 3, &["3 copies"]; "gaps that were copied in time")]
    #[test_case(&["5", "10"], 0, &["1 gaps"]; "two windows")]
    #[test_case(&["9"], 0, &["ends at 9"]; "paused before the end")]
    fn each_defect_is_described(window_ends: &[&str], copies: u64, expected: &[&str]) {
        let windows = window_ends.iter().map(|&end| Window { to: end.into() });
        let log = VerifiedLog {
            windows: windows.collect(),
            copies,
            comparison: None,
        };

        let defects = log.defects(10).unwrap();

        assert_eq!(defects.len(), expected.len(), "{defects:?}");
        for (defect, words) in defects.iter().zip(expected) {
            assert!(defect.contains(words), "{defect}");
        }
    }
}

//! Starts, stops and checks the log backup of a run.
//!
//! A cluster has one log backup at most, and `tikv-ctl log stop` ends whichever that is.

use std::fmt;

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use super::access::Access;

/// How the conclusion of `tikv-ctl log verify` begins, with and without digests since the base.
const CONCLUSION_STARTS: [&str; 2] = ["equal to the source", "compared with the source"];

/// What a run remembers of its log backup.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct LogBackup {
    /// `None` until the log has started.
    task: Option<LogTask>,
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
    pub(crate) async fn stop(&self, access: &Access) -> anyhow::Result<()> {
        self.check_own(&running_task(access).await?)?;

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

    pub(crate) async fn verify(
        &mut self,
        access: &Access,
        destination: &str,
    ) -> anyhow::Result<()> {
        let printed = access
            .run_for_output(&["log", "verify", destination])
            .await?;

        self.comparison = Some(conclusion(&printed).to_owned());
        Ok(())
    }
}

async fn running_task(access: &Access) -> anyhow::Result<LogTask> {
    let status = access.ask(&["log", "status"]).await?;

    LogTask::deserialize(&status["task"])
        .with_context(|| format!("tikv-ctl log status names no log backup: {status}"))
}

fn conclusion(printed: &str) -> &str {
    let is_conclusion = |line: &&str| {
        CONCLUSION_STARTS
            .iter()
            .any(|start| line.starts_with(start))
    };

    let line = printed.lines().find(is_conclusion);
    line.unwrap_or("not compared with the source")
}

#[cfg(test)]
mod tests {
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
            comparison: None,
        };

        assert!(log.check_own(&task("/own", "1")).is_ok());
        assert!(log.check_own(&task("/other", "1")).is_err());
        assert!(log.check_own(&task("/own", "2")).is_err());
    }

    #[test]
    fn conclusion_claims_no_more_than_the_command() {
        let partial = "compared with the source only up to the base at 5";

        assert_eq!(conclusion(&format!("verified\n{partial}\n")), partial);
        assert_eq!(conclusion("verified\n"), "not compared with the source");
    }
}

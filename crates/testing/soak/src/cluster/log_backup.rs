//! Starts, stops and checks the log backup of a run.
//!
//! A cluster has one log backup at most, and `tikv-ctl log stop` ends whichever that is.

use std::fmt;

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use super::access::Access;

/// How the conclusion of `tikv-ctl log verify` begins, with and without digests since the base.
const CONCLUSION_STARTS: [&str; 2] = ["equal to the source", "compared with the source"];

/// How its lines begin that name a window of restorable times, and a gap.
const WINDOW_START: &str = "restorable: ";
const GAP_START: &str = "range deletion or ingest ";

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

    /// Fails if the log is damaged. Returns a description of its gaps, if it has any.
    pub(crate) async fn verify(
        &mut self,
        access: &Access,
        destination: &str,
    ) -> anyhow::Result<Option<String>> {
        let printed = access
            .run_for_output(&["log", "verify", destination])
            .await?;

        self.comparison = Some(conclusion(&printed).to_owned());
        Ok(describe_gaps(&printed))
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

/// A gap that the log has copied in time splits no window, and a lost flush names no gap.
fn describe_gaps(printed: &str) -> Option<String> {
    let lines_with = |start| printed.lines().filter(move |line| line.starts_with(start));

    let window_count = lines_with(WINDOW_START).count();
    let last_gap = lines_with(GAP_START).next_back();

    match last_gap {
        None if window_count == 1 => None,
        None => Some(format!(
            "the log backup has {window_count} restorable windows"
        )),
        Some(gap) => Some(format!("the log backup reports a {gap}")),
    }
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
    fn only_a_log_with_one_window_and_no_gap_is_complete() {
        let window = "restorable: 1 to 5\n";
        let gap = "range deletion or ingest at 3, from the key k\n";

        assert_eq!(describe_gaps(window), None);

        let of_split_log = describe_gaps(&window.repeat(2)).unwrap();
        assert!(of_split_log.contains("2 restorable windows"));

        let of_log_with_gap = describe_gaps(&[window, gap].concat()).unwrap();
        assert!(of_log_with_gap.ends_with("from the key k"));
    }

    #[test]
    fn conclusion_claims_no_more_than_the_command() {
        let partial = "compared with the source only up to the base at 5";

        assert_eq!(conclusion(&format!("verified\n{partial}\n")), partial);
        assert_eq!(conclusion("verified\n"), "not compared with the source");
    }
}

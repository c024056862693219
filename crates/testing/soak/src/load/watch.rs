//! Watches all rows, and checks that each acknowledged commit arrives whole before its timestamp
//! is resolved.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{KeySpan, TimeStamp, WatchEvent, WatchOptions};
use futures::TryStreamExt as _;
use tokio::time::{Instant, sleep_until};

use super::operations::Workload;
use super::problems::Problem;

/// A delivery is kept this long, because the acknowledgement of its commit may arrive after it.
const KEPT_MS: u64 = 60_000;
const CATCH_UP_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESTART_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Commit {
    pub(super) commit_ts: TimeStamp,
    pub(super) start_ts: TimeStamp,
}

/// The commits that the writers and the watch have seen, each with its number of rows.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    /// `delivered` is complete above this timestamp. `None` while no watch runs.
    horizon: Option<TimeStamp>,
    /// The acknowledged commits that are yet to be checked.
    expected: BTreeMap<Commit, usize>,
    delivered: BTreeMap<Commit, usize>,
}

impl Deliveries {
    fn after(horizon: TimeStamp) -> Deliveries {
        Deliveries {
            horizon: Some(horizon),
            ..Deliveries::default()
        }
    }

    pub(super) fn expect(&mut self, commit: Commit, rows: usize) {
        if self.horizon.is_some_and(|ts| commit.commit_ts > ts) {
            self.expected.insert(commit, rows);
        }
    }

    fn deliver_row(&mut self, commit: Commit) {
        *self.delivered.entry(commit).or_default() += 1;
    }

    /// Returns a description of each commit up to `resolved_ts` whose rows were not delivered once.
    fn resolve(&mut self, resolved_ts: TimeStamp) -> Vec<String> {
        let mut problems = Vec::new();

        let is_resolved = |commit: &Commit, _: &mut usize| commit.commit_ts <= resolved_ts;
        for (commit, rows) in self.expected.extract_if(.., is_resolved) {
            let delivered = self.delivered.get(&commit).copied().unwrap_or(0);

            if delivered != rows {
                problems.push(format!(
                    "the watch has delivered {delivered} changes for the {rows} rows of {commit:?}"
                ));
            }
        }

        let horizon = TimeStamp::compose(resolved_ts.physical().saturating_sub(KEPT_MS), 0);
        self.horizon = self.horizon.max(Some(horizon));
        self.delivered = self.delivered.split_off(&Commit {
            commit_ts: horizon,
            start_ts: TimeStamp::default(),
        });

        problems
    }
}

impl Workload {
    /// Never returns. A watch that ends is reported, and followed by a new one.
    pub(crate) async fn keep_watching(self: Arc<Workload>) {
        loop {
            let reason = match self.watch().await {
                Ok(()) => "its stream has closed".to_owned(),
                Err(error) => error.to_string(),
            };

            *self.deliveries.lock() = Deliveries::default();
            self.problems
                .report(Problem::Watch, &format!("the watch has ended: {reason}"));
            sleep_until(Instant::now() + RESTART_PAUSE).await;
        }
    }

    /// Waits until the watch has passed all acknowledged commits. No write may be in flight.
    pub(crate) async fn until_watch_catches_up(&self) {
        let deadline = Instant::now() + CATCH_UP_MAX;

        while !self.deliveries.lock().expected.is_empty() {
            if Instant::now() >= deadline {
                let description = format!("the watch has not caught up in {CATCH_UP_MAX:?}");
                return self.problems.report(Problem::Watch, &description);
            }
            sleep_until(Instant::now() + POLL_INTERVAL).await;
        }
    }

    async fn watch(&self) -> client::Result<()> {
        let start = self.client.timestamp().await?;
        *self.deliveries.lock() = Deliveries::after(start);

        let table = KeySpan::prefix(self.rows.table());
        let mut watch = self.client.watch(table, WatchOptions::after(start)).await?;

        while let Some(event) = watch.try_next().await? {
            match event {
                WatchEvent::Changes {
                    commit_ts, changes, ..
                } => {
                    for change in changes {
                        if let Some(value) = &change.value {
                            self.identify(&change.key, value);
                        }

                        self.deliveries.lock().deliver_row(Commit {
                            commit_ts,
                            start_ts: change.start_ts,
                        });
                    }
                }
                WatchEvent::Resolved { ts, .. } => {
                    let problems = self.deliveries.lock().resolve(ts);

                    for description in problems {
                        self.problems.report(Problem::WrongValue, &description);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    fn at(millis: u64) -> TimeStamp {
        TimeStamp::compose(millis, 0)
    }

    fn commit_at(millis: u64) -> Commit {
        Commit {
            commit_ts: at(millis),
            start_ts: at(millis - 1),
        }
    }

    #[test_case(0, 1; "missing")]
    #[test_case(1, 1; "in part")]
    #[test_case(2, 0; "whole")]
    #[test_case(3, 1; "repeated")]
    fn commit_is_checked_once_it_is_resolved(delivered_rows: usize, problems: usize) {
        let mut deliveries = Deliveries::after(at(10));
        deliveries.expect(commit_at(20), 2);
        assert!(deliveries.resolve(at(19)).is_empty());

        for _ in 0..delivered_rows {
            deliveries.deliver_row(commit_at(20));
        }
        assert_eq!(deliveries.resolve(at(20)).len(), problems);
    }

    #[test]
    fn late_acknowledgement_is_checked_until_the_delivery_is_forgotten() {
        let mut deliveries = Deliveries::after(at(10));
        deliveries.deliver_row(commit_at(20));
        deliveries.resolve(at(30));

        deliveries.expect(commit_at(20), 1);
        deliveries.expect(commit_at(25), 1);
        assert_eq!(deliveries.resolve(at(2 * KEPT_MS)).len(), 1);
        assert!(deliveries.delivered.is_empty());

        deliveries.expect(commit_at(20), 1);
        assert!(deliveries.expected.is_empty());
    }
}

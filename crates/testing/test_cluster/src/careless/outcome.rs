//! Decides whether the result of a careless request is one that a cluster may give.

use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use test_tools::tier::time_limit;
use tokio::time::Instant;

/// A rejection is quick if it comes within this time. That includes the client's time to encode,
/// compress and send hundreds of MiB, on a machine that it shares with the servers.
const REJECTION_TIME_MAX: Duration = Duration::from_secs(20);

/// An error names a limit if it has one of these. "Exceeded" alone would match a timeout too.
const LIMIT_WORDS: [&str; 12] = [
    "limit",
    "max",
    "quota",
    "more than",
    "too long",
    "too large",
    "too_large",
    "toolarge",
    "too many",
    "too_many",
    "space exceeded",
    "'gzip' is disabled",
];

/// What a cluster has done with a careless client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has served all requests.
    Served,
    /// It has quickly rejected at least one request, with this error, which names a limit.
    Rejected(String),
    /// The client has not looked at the responses.
    Unread,
}

impl Outcome {
    /// Runs a request. Its error is an outcome if it is quick and names a limit.
    pub async fn of<T>(
        request: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<Outcome> {
        let started_at = Instant::now();

        let Err(error) = request.await else {
            return Ok(Outcome::Served);
        };
        let elapsed = started_at.elapsed();
        let message = format!("{error:#}");

        ensure!(names_a_limit(&message), "no limit is named in: {message}");
        ensure!(
            elapsed <= time_limit(REJECTION_TIME_MAX),
            "the rejection took {elapsed:?}: {message}"
        );
        Ok(Outcome::Rejected(message))
    }

    /// Returns the first rejection among the outcomes of several requests, if there is one.
    pub(super) fn of_all(outcomes: Vec<Outcome>) -> Outcome {
        let rejection = outcomes.into_iter().find(Outcome::is_rejection);

        rejection.unwrap_or(Outcome::Served)
    }

    pub(super) fn is_rejection(&self) -> bool {
        matches!(self, Outcome::Rejected(_))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Served => f.write_str("served"),
            Outcome::Rejected(message) => write!(f, "rejected: {message:.200}"),
            Outcome::Unread => f.write_str("not read"),
        }
    }
}

fn names_a_limit(message: &str) -> bool {
    let message = message.to_lowercase();

    LIMIT_WORDS.iter().any(|word| message.contains(word))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    async fn outcome_of_error(message: &str) -> anyhow::Result<Outcome> {
        let result: anyhow::Result<()> = Err(anyhow!("{message}"));

        Outcome::of(async { result }).await
    }

    #[tokio::test]
    async fn only_an_error_that_names_a_limit_is_a_rejection() {
        let too_large = outcome_of_error("etcdserver: request is too large").await;
        assert!(too_large.unwrap().is_rejection());

        for failure in ["Deadline Exceeded", "UNAVAILABLE: server not started"] {
            assert!(outcome_of_error(failure).await.is_err(), "{failure}");
        }
    }
}

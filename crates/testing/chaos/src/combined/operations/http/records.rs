//! The requests for which the API keeps records: repeated writes, and puts with a TTL.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::json;
use test_cluster::Response;

use super::exchange::{Exchange, json_of, timestamp_of};
use super::keys::path_of;
use crate::combined::client::BACKOFF;
use crate::combined::history::{Content, Interval, NEVER, Order, Outcome, Write, WritePath};
use crate::combined::layout::{COUNTER_PREFIX, Key};
use crate::combined::operations::Operation;
use crate::combined::pd::LOGICAL_BITS;
use crate::polling::pause;

const REPEATS: usize = 3;
const REPEAT_DELAY_MAX: Duration = Duration::from_millis(50);
const INCREMENTS_MAX: u64 = 4;

const TTL_SECS_MAX: u64 = 3;
/// Longer than any fault keeps a region unavailable.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(90);

/// One write, as it is sent several times with the same idempotency key.
struct Repeats {
    idempotency_key: String,
    /// The server of each attempt, and its delay.
    attempts: Vec<(SocketAddr, Duration)>,
}

/// Returns the first response if there is one, or else the outcome of all attempts together.
fn outcome_of(results: Vec<Result<Response, Outcome>>) -> Result<Response, Outcome> {
    let is_undetermined = results
        .iter()
        .any(|result| matches!(result, Err(Outcome::Undetermined)));

    results
        .into_iter()
        .flatten()
        .next()
        .ok_or(match is_undetermined {
            true => Outcome::Undetermined,
            false => Outcome::Rejected,
        })
}

/// Describes the responses if they differ.
fn divergence_of(results: &[Result<Response, Outcome>]) -> Option<String> {
    let mut bodies = Vec::from_iter(results.iter().flatten().map(|response| &response.body));
    bodies.dedup();

    (bodies.len() > 1).then(|| format!("one idempotency key has got the responses {bodies:?}"))
}

impl Exchange<'_> {
    async fn plan_repeats(&self, rng: &mut StdRng) -> Repeats {
        let mut attempts = Vec::new();
        for _ in 0..REPEATS {
            let server = self.pick_server(rng).await;
            attempts.push((server, REPEAT_DELAY_MAX.mul_f64(rng.random())));
        }

        Repeats {
            idempotency_key: format!("{}-{}", self.before.ts, rng.random::<u64>()),
            attempts,
        }
    }

    async fn send_repeats(
        &self,
        repeats: &Repeats,
        request: (&str, &str),
        body: &[u8],
    ) -> Vec<Result<Response, Outcome>> {
        let headers = [("Idempotency-Key", repeats.idempotency_key.as_str())];

        let attempt = async |(server, delay): &(SocketAddr, Duration)| {
            pause(*delay).await;
            self.send(*server, request, &headers, body).await
        };
        join_all(repeats.attempts.iter().map(attempt)).await
    }

    /// Returns a write that has done nothing but leave rollback records, unless a wipe or a
    /// recovery has disturbed it.
    fn side_effects(&self, contents: Vec<(Key, Content)>, last_ts: Option<u64>) -> Write {
        Write {
            operation: Operation::Http,
            path: WritePath::Transaction,
            interval: Interval {
                began: self.before.requested,
                ended: last_ts.map_or(NEVER, |_| self.world.now()),
            },
            order: Order::CommitTs(self.before.ts..=last_ts.unwrap_or(u64::MAX)),
            outcome: Outcome::Rejected,
            contents,
        }
    }

    /// Sends one put to several servers. It must take effect once, even if an attempt is late.
    pub(super) async fn put_repeatedly(&self, key: Key, rng: &mut StdRng) {
        let world = self.world;
        let value = world.random_value(key, rng);
        let body = world.client.layout.value(value);
        let path = path_of(key);

        let repeats = self.plan_repeats(rng).await;
        let results = self.send_repeats(&repeats, ("PUT", &path), &body).await;

        let have_all_ended = !results
            .iter()
            .any(|result| matches!(result, Err(Outcome::Undetermined)));
        let divergence = divergence_of(&results);

        let content = Content::Put(value);
        self.record_write(vec![(key, content)], outcome_of(results))
            .await;

        let last_ts = have_all_ended.then_some(world.client.timestamp().await);
        let other_attempts = self.side_effects(vec![(key, content)], last_ts);

        let mut history = world.history.lock();
        history
            .anomalies
            .extend(divergence.map(|text| (other_attempts.clone(), text)));
        history.writes.push(other_attempts);
    }

    /// Adds to a new counter, several times at once and each time repeatedly. The counter lies
    /// outside the tables, whose values are no numbers.
    pub(super) async fn count(&self, rng: &mut StdRng) {
        let key = format!("{COUNTER_PREFIX}{}", self.before.ts);
        let increments = rng.random_range(1..=INCREMENTS_MAX);

        let mut plans = Vec::new();
        for _ in 0..increments {
            plans.push(self.plan_repeats(rng).await);
        }

        let body = json!({ "success": [{ "add": { "key": key, "delta": 1 } }] }).to_string();
        let increment = |repeats| self.send_repeats(repeats, ("POST", "/v1/txn"), body.as_bytes());

        let mut anomaly = None;
        let mut sums = Vec::new();
        let mut sum_max = 0;
        for results in join_all(plans.iter().map(increment)).await {
            anomaly = anomaly.or(divergence_of(&results));

            let outcome = outcome_of(results);
            sum_max += u64::from(!matches!(outcome, Err(Outcome::Rejected)));
            sums.extend(outcome.ok().as_ref().map(sum_of));
        }

        sums.sort_unstable();
        if !sums.is_sorted_by(|left, right| left < right) || sums.last() > Some(&sum_max) {
            anomaly = Some(format!(
                "{sum_max} increments of {key} have returned {sums:?}"
            ));
        }

        if let Some(text) = anomaly {
            let last_ts = self.world.client.timestamp().await;
            let write = self.side_effects(Vec::new(), Some(last_ts));

            self.world.history.lock().anomalies.push((write, text));
        }
    }

    /// Puts a key with a TTL, and waits until that version is gone.
    pub(super) async fn put_and_outlive(&self, key: Key, rng: &mut StdRng) {
        let world = self.world;
        let ttl_secs = rng.random_range(1..=TTL_SECS_MAX);
        let value = world.random_value(key, rng);
        let body = world.client.layout.value(value);

        let path = format!("{}?ttl={ttl_secs}", path_of(key));
        let server = self.pick_server(rng).await;
        let result = self.send(server, ("PUT", &path), &[], &body).await;

        let version = result.as_ref().ok().map(json_of);
        let version = version.as_ref().map(timestamp_of);
        let began_ms = version.unwrap_or(self.before.ts) >> LOGICAL_BITS;
        let deadline_ts = (began_ms + 1000 * ttl_secs) << LOGICAL_BITS;

        let content = Content::Until(value, deadline_ts);
        let Some(version) = self.record_write(vec![(key, content)], result).await else {
            return;
        };

        let give_up_at = world.now() + EXPIRY_TIMEOUT;
        let has_expired = loop {
            pause(BACKOFF).await;

            match self.get(key, rng).await {
                Some(stored) if stored.version != version => break true,
                Some(_) if world.now() > give_up_at => break false,
                _ => {}
            }
        };

        let last_ts = has_expired.then_some(world.client.timestamp().await);
        let reviews = self.side_effects(vec![(key, Content::Delete)], last_ts);

        let mut history = world.history.lock();
        if !has_expired {
            let mut wait = reviews.clone();
            wait.interval.ended = world.now();

            history
                .anomalies
                .push((wait, format!("{key} has not expired")));
        }
        history.writes.push(reviews);
    }
}

fn sum_of(response: &Response) -> u64 {
    let document = json_of(response);
    let digits = document["results"][0]["value"].as_str();

    digits
        .and_then(|digits| digits.parse().ok())
        .expect("it has a sum")
}

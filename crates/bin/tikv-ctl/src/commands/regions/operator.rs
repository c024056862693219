//! Runs a region change: creates a PD operator and waits for its effect.
//!
//! PD accepts an operator at once and executes it later, so only the region state that PD reports
//! afterwards counts:
//! 1. A change that is already in effect needs no operator.
//! 2. An operator that can never succeed is not created; the error explains why.
//! 3. While the region has another operator, this one waits: a region has one operator at a time.
//!    It also waits briefly after a rejection that the next heartbeat may make obsolete.
//! 4. The region is then polled until the change is in effect, the operator fails, or the timeout
//!    expires.
//!
//! Must never: report success just because PD accepted the operator.

use std::time::Duration;

use anyhow::{Context as _, bail};
use runtime::{Instant, Runtime};

use crate::commands::regions::region_change::{Change, ChangeState};
use crate::connect::pd_api::{OperatorState, PdApi, RegionInfo};
use crate::connect::rejection::Cause;
use crate::flags::Target;
use crate::print_notice;
use crate::text::boundaries::Boundaries;
use crate::text::output::Output;

/// Interval at which the region is polled.
const PAUSE: Duration = Duration::from_millis(200);
/// Interval between progress messages.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);
/// The heartbeat that tells PD of a change may arrive this long after it.
const GRACE: Duration = Duration::from_secs(5);
/// Maximum number of regions fetched after a split.
const PARTS_MAX: usize = 1000;

/// Paces the polling and enforces the `--wait` timeout.
struct Poller {
    runtime: Runtime,
    began: Instant,
    printed: Instant,
    limit: Duration,
}

impl Poller {
    fn new(limit: Duration) -> anyhow::Result<Poller> {
        let runtime = Runtime::system("ctl", 1).context("failed to start a thread")?;
        let began = runtime.clock.now();
        Ok(Poller {
            runtime,
            began,
            printed: began,
            limit,
        })
    }

    /// Sleeps for one poll interval and periodically prints `missing`. Returns false after the
    /// timeout.
    async fn wait_for(&mut self, missing: &str) -> bool {
        let now = self.runtime.clock.now();
        let waited = now - self.began;
        if waited >= self.limit {
            return false;
        }
        if now - self.printed >= PRINT_INTERVAL {
            self.printed = now;
            print_notice(&format!("{}s: {missing}", waited.as_secs()));
        }
        let pause = PAUSE.min(self.limit - waited);
        self.runtime.timer.sleep(pause).await;
        true
    }
}

/// Creates the operator for a change and waits for it, for at most `limit`.
pub(crate) async fn run_operator(
    target: &Target,
    region_id: u64,
    change: &Change,
    names: &Boundaries,
    limit: Duration,
) -> anyhow::Result<Output> {
    let pd_api = PdApi::connect_patiently(target)?;
    let mut poller = Poller::new(limit)?;
    let mut first_rejected_at = None;

    let before = loop {
        let region = pd_api.region(region_id)?;
        let region = region.with_context(|| format!("region {region_id} not found"))?;
        change.check(&region, &pd_api.stores()?, names)?;
        let alone = std::slice::from_ref(&region);
        if let ChangeState::Reached(how) = change.state(&region, alone, names) {
            return Ok(Output::done(&format!("{how} already")));
        }
        let is_busy = pd_api.operator_state(region_id)? == OperatorState::Running;
        let Err(error) = pd_api.create_operator(&change.operator(region_id)) else {
            break region;
        };
        let cause = Cause::of(&error);

        // PD may have started an operator of its own since the check.
        let is_transient = if is_busy || cause == Cause::RegionHasOperator {
            // The heartbeats that follow that operator need their own time.
            first_rejected_at = None;
            true
        } else if cause == Cause::LastHeartbeat {
            let now = poller.runtime.clock.now();
            now - *first_rejected_at.get_or_insert(now) < GRACE
        } else {
            false
        };
        if !is_transient || !poller.wait_for(&error.to_string()).await {
            return Err(error);
        }
    };
    if limit.is_zero() {
        let json = serde_json::json!({ "result": "asked for" });
        return Ok(Output::both("operator created".to_owned(), json));
    }

    // A poll must not block beyond `limit`. The loop itself outlasts an election.
    let pd_api = PdApi::connect(target)?;
    let mut over_since = None;
    loop {
        let missing = match poll(&pd_api, change, &before, names) {
            Ok((_, ChangeState::Reached(how))) => return Ok(Output::done(&how)),
            Ok((OperatorState::Failed(why), ChangeState::Missing(missing))) => {
                bail!("{missing}; the PD operator failed: {why}")
            }
            Ok((OperatorState::Over, ChangeState::Missing(missing))) => {
                let now = poller.runtime.clock.now();
                if now - *over_since.get_or_insert(now) >= GRACE {
                    bail!("{missing}, although the PD operator has finished or is gone");
                }
                missing
            }
            Ok((OperatorState::Running, ChangeState::Missing(missing))) => missing,
            // PD may respond again at the next poll.
            Err(error) => format!("{error:#}"),
        };
        if !poller.wait_for(&missing).await {
            let limit = humantime::format_duration(limit);
            bail!("{missing} after {limit}; the PD operator keeps running");
        }
    }
}

fn poll(
    pd_api: &PdApi,
    change: &Change,
    before: &RegionInfo,
    names: &Boundaries,
) -> anyhow::Result<(OperatorState, ChangeState)> {
    // Read the operator first, so that the region read afterwards includes its effect.
    let operator = pd_api.operator_state(before.id)?;
    let now = match change {
        Change::Split(_) => pd_api.regions((&before.start_key, &before.end_key), PARTS_MAX)?,
        _ => Vec::from_iter(pd_api.region(before.id)?),
    };
    Ok((operator, change.state(before, &now, names)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::executor::block_on;
    use test_case::test_case;

    use super::*;
    use crate::connect::pd_http::tests::{response, serve, target};

    const NOT_LIVE: &str = "a region has no leader, or a replica that is not a live voter";

    /// Merges a region through a mock PD, which rejects the first `rejections` operators. Returns
    /// the result and the number of operators that were requested.
    fn merge(reason: &'static str, rejections: usize) -> (anyhow::Result<Output>, usize) {
        let requested = Arc::new(AtomicUsize::new(0));
        let counter = requested.clone();

        let address = serve(usize::MAX, move |request| {
            if request.starts_with("POST") {
                let is_rejected = counter.fetch_add(1, Ordering::Relaxed) < rejections;
                return match is_rejected {
                    true => response(400, "", reason),
                    false => response(200, "", "\"The operator is created.\""),
                };
            }

            let is_merged = counter.load(Ordering::Relaxed) > rejections;
            match request.split(' ').nth(1).unwrap() {
                "/pd/api/v1/region/id/7" if is_merged => response(200, "", "null"),
                "/pd/api/v1/region/id/7" => response(200, "", r#"{ "id": 7 }"#),
                "/pd/api/v1/stores" => response(200, "", "{}"),
                _ => response(404, "", "not found"),
            }
        });

        let pd = target(&[&address]);
        let names = Boundaries::default();
        let limit = Duration::from_secs(600);
        let result = block_on(run_operator(&pd, 7, &Change::Merge(8), &names, limit));

        (result, requested.load(Ordering::Relaxed))
    }

    #[test_case(NOT_LIVE; "a replica")]
    #[test_case("store 4 is unreachable"; "a store")]
    fn change_waits_until_pd_has_heard_of_a_return(reason: &'static str) {
        let (result, requested) = merge(reason, 1);

        assert_eq!(result.err().map(|error| error.to_string()), None);
        assert_eq!(requested, 2);
    }

    #[test]
    fn replica_that_stays_away_fails_the_change_long_before_the_limit() {
        let polls_in_grace = GRACE.div_duration_f64(PAUSE) as usize;

        let (result, _) = merge(NOT_LIVE, 2 * polls_in_grace);

        let error = result.err().unwrap().to_string();
        assert!(error.ends_with(NOT_LIVE), "{error}");
    }

    #[test]
    fn other_rejection_fails_the_change_at_once() {
        let (result, requested) = merge("the regions are not adjacent", 1);

        assert!(result.is_err());
        assert_eq!(requested, 1);
    }
}

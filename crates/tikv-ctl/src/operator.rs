//! Runs a region change: creates a PD operator and waits for its effect.
//!
//! PD accepts an operator at once and executes it later, so only the region state that PD reports
//! afterwards counts:
//! 1. A change that is already in effect needs no operator.
//! 2. An operator that can never succeed is not created; the error explains why.
//! 3. While the region has another operator, this one waits: a region has one operator at a time.
//! 4. The region is then polled until the change is in effect, the operator fails, or the timeout
//!    expires.
//!
//! Must never: report success just because PD accepted the operator.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, bail};
use runtime::{Instant, Runtime};

use crate::boundaries::Boundaries;
use crate::flags::Target;
use crate::output::Output;
use crate::pd_api::{OperatorState, PdApi, RegionInfo};
use crate::region_change::{Change, ChangeState};

/// Interval at which the region is polled.
const PAUSE: Duration = Duration::from_millis(200);
/// Interval between progress messages.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);
/// The region heartbeat may arrive this long after the operator has finished.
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
            // A closed stderr is not worth failing for.
            let _ = writeln!(std::io::stderr(), "{}s: {missing}", waited.as_secs());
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
    let pd_api = PdApi::connect(target)?;
    let mut poller = Poller::new(limit)?;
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
        // PD may have started an operator of its own since the check.
        let reason = error.to_string();
        let may_pass = is_busy || reason.contains("has another operator");
        if !may_pass || !poller.wait_for(&reason).await {
            return Err(error);
        }
    };
    if limit.is_zero() {
        let json = serde_json::json!({ "result": "asked for" });
        return Ok(Output::both("operator created".to_owned(), json));
    }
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

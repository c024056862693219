//! Runs GC unless a client does: advances the safe points of the null keyspace behind the clock.
//!
//! In a cluster with SQL servers, one of them advances the safe points. Without them, old versions
//! would accumulate forever. So PD advances them, by these rules:
//!
//! 1. The target of a run is now minus the life time. Now is the system clock, or the TSO if that
//!    is behind: the TSO may just have jumped hours ahead, and data written before the jump must
//!    live as long as other data. The same holds if the clock jumps (`clock_jumps`). Barriers,
//!    running transactions and the stores' min resolved ts hold the safe points back, and nothing
//!    decreases them.
//! 2. A run is due when its target is one interval ahead of the safe point, so restarts neither
//!    delay runs nor add any. A cluster that never had a safe point gets its first one interval
//!    after startup, which gives a client time to claim GC.
//! 3. Once a client makes a call reserved for collectors (UpdateGCSafePoint with a point,
//!    AdvanceTxnSafePoint, AdvanceGCSafePoint, UpdateServiceGCSafePoint as `gc_worker`, or one of
//!    their V2 forms, on the null keyspace), successful or not, GC is durably *claimed* and the
//!    runs stop. A collector that is gone cannot be distinguished from one that keeps old versions
//!    on purpose, so the claim does not expire; a warning is logged if the client is idle for long.
//!    `PdConfig::gc_reclaim` takes GC back at startup, and `DELETE /pd/api/v1/gc/collector` at any
//!    time. A TiDB server that is registered when a run is due claims GC too.
//!
//! A run has three steps, as with every collector:
//!
//! 1. The txn safe point advances to the target: no transaction can start below it from then on.
//! 2. Every lock of a transaction that started at or before it is resolved, in every region; see
//!    [`lock_resolver`](crate::lock_resolver). A live transaction keeps its locks and holds the
//!    next step back below its `start_ts`.
//! 3. The GC safe point follows. Only then may stores delete versions below it.
//!
//! Step 3 is never taken unless step 2 finished. An unfinished run is retried after a backoff that
//! doubles up to one interval, and immediately after a restart, when the txn safe point on disk is
//! ahead of the GC safe point. A run that a transaction held back counts as finished; the next one
//! follows on schedule.

use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use parking_lot::Mutex;
use pd_core::change::Change;
use pd_core::gc::{Moment, NULL_KEYSPACE, Points};
use pd_core::state::PdState;
use pd_core::{Cluster, Oracle};
use pd_etcd::Result;
use runtime::{Instant, Runtime, Shutdown};

use crate::clock_jumps::ClockJumps;
use crate::gc_claim::Standstill;
use crate::gc_report::{GcOutcome, GcReport, GcReports};
use crate::lock_resolver::LockResolver;

/// The bounds of the interval between checks for a due run, which is a tenth of the run interval.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The GC schedule.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// How long old versions stay readable; 0 leaves GC to clients.
    pub life_time: Duration,
    /// The pause between runs.
    pub interval: Duration,
    /// Whether to take GC back from a client at startup.
    pub reclaim: bool,
}

/// The current schedule. The worker sees a change at its next check, within 60 s.
pub type SharedSchedule = Arc<Mutex<Schedule>>;

/// The task that runs GC.
pub struct GcWorker {
    /// The interval and the life time, which can change online.
    pub schedule: SharedSchedule,
    /// The cluster state, which has the safe points.
    pub cluster: Cluster,
    /// The source of the current time.
    pub oracle: Arc<Oracle>,
    /// Resolves the locks below a safe point before it advances.
    pub resolver: LockResolver,
    /// Receives the outcome of each round.
    pub reports: GcReports,
    /// The clock and the timer.
    pub runtime: Runtime,
}

impl GcWorker {
    /// Runs until `stop`, which also aborts a run in progress.
    pub async fn run(self, stop: Shutdown) {
        let work = Box::pin(self.work());
        select(stop.wait(), work).await;
    }

    async fn work(&self) {
        let first = *self.schedule.lock();
        if first.reclaim
            && !first.life_time.is_zero()
            && let Err(error) = reclaim(&self.cluster).await
        {
            tracing::warn!(%error, "failed to take GC back from client");
        }
        let started = self.runtime.clock.now();
        // First finish the run that the previous process left unfinished.
        let mut backlog = Backlog {
            unfinished: true,
            failures: 0,
            not_before: started,
        };
        let mut standstill = Standstill::new(self.points(), started);
        // A downtime cannot be told from a jump of the clock.
        let trusted_ms = match self.oracle.previous_bound() {
            0 => self.runtime.clock.unix_millis(),
            bound => bound,
        };
        let mut jumps = ClockJumps::new(started, trusted_ms);
        loop {
            let schedule = *self.schedule.lock();
            let pause = schedule.check_interval();
            self.runtime.timer.sleep(pause).await;
            let schedule = *self.schedule.lock();
            let age = Age {
                started,
                now: self.runtime.clock.now(),
            };
            let points = self.points();
            self.watch_client(&mut standstill, points, schedule.interval, age.now);
            if age.now < backlog.not_before {
                continue;
            }
            let now = self.oracle.moment();
            let now_ms = self.runtime.clock.unix_millis().min(now.ts >> 18);
            let now_ms = jumps.correct(age.now, now_ms, schedule.life_time);
            let due = schedule.due(points, now_ms, age);
            let rest =
                backlog.unfinished && points.gc < points.txn && !schedule.life_time.is_zero();
            let Some(target) = due.or(rest.then_some(points.txn)) else {
                continue;
            };
            let outcome = self.collect(target, now).await;
            backlog.account(&outcome, schedule, self.runtime.clock.now());
            let Some(outcome) = outcome.transpose() else {
                continue;
            };
            self.reports.put(GcReport {
                ended_at: self.oracle.moment().seconds,
                target,
                outcome: outcome.unwrap_or_else(|error| GcOutcome::Failed {
                    error,
                    failures: backlog.failures,
                }),
            });
        }
    }

    fn points(&self) -> Points {
        self.cluster.read(|state| state.gc().points(NULL_KEYSPACE))
    }

    /// Warns when a client that has claimed GC is idle for long.
    fn watch_client(
        &self,
        standstill: &mut Standstill,
        points: Points,
        interval: Duration,
        now: Instant,
    ) {
        let quiet = standstill.observe(points, interval, now);
        self.reports.note_standstill(standstill.lasts(now));
        let Some(quiet) = quiet.filter(|_| self.cluster.read(|state| state.gc().is_claimed()))
        else {
            return;
        };
        tracing::warn!(
            safe_point = points.gc,
            quiet_seconds = quiet.as_secs(),
            client = self.reports.client(),
            "old versions accumulate: a client has taken over GC and does not advance the safe \
             point; if the client is gone permanently, use DELETE /pd/api/v1/gc/collector"
        );
    }

    /// Performs one run. Returns its outcome, `None` if there was nothing to do, or the error text.
    async fn collect(
        &self,
        target: u64,
        now: Moment,
    ) -> std::result::Result<Option<GcOutcome>, String> {
        let text = |error: pd_etcd::Error| error.to_string();
        let begin = move |state: &PdState| state.plan_gc_begin(target, now);
        let Some(txn_safe_point) = self.cluster.mutate(begin).await.map_err(text)? else {
            return Ok(None);
        };
        let resolved = self.resolver.resolve_up_to(txn_safe_point).await;
        let resolved = resolved.map_err(|error| error.to_string())?;
        let safe_point = resolved.safe_point;
        let end = move |state: &PdState| state.plan_gc_end(safe_point);
        let points = self.cluster.mutate(end).await.map_err(text)?;
        Ok(Some(GcOutcome::Ended {
            safe_point: points.gc,
            resolved,
        }))
    }
}

/// The retry state after failed runs.
struct Backlog {
    unfinished: bool,
    /// Consecutive failures.
    failures: u32,
    not_before: Instant,
}

impl Backlog {
    fn account<T>(
        &mut self,
        outcome: &std::result::Result<Option<T>, String>,
        schedule: Schedule,
        now: Instant,
    ) {
        match outcome {
            Ok(None) => {}
            Ok(Some(_)) => {
                self.unfinished = false;
                self.failures = 0;
            }
            Err(_) => {
                self.unfinished = true;
                let doubled = 1_u32 << self.failures.min(16);
                let pause = schedule.check_interval().saturating_mul(doubled);
                self.not_before = now + pause.min(schedule.interval);
                self.failures += 1;
            }
        }
    }
}

/// Takes GC back from the client that claimed it. Returns whether a client had.
pub async fn reclaim(cluster: &Cluster) -> Result<bool> {
    let plan = |state: &PdState| {
        let claimed = state.gc().is_claimed();
        let change = claimed.then_some(Change::GcClaimed(false));
        Ok((change.into_iter().collect(), claimed))
    };
    let reclaimed = cluster.mutate(plan).await?;
    if reclaimed {
        tracing::warn!("GC taken back from client");
    }
    Ok(reclaimed)
}

/// How long PD has been running.
#[derive(Clone, Copy)]
struct Age {
    started: Instant,
    now: Instant,
}

impl Schedule {
    /// Returns the interval between checks for a due run.
    fn check_interval(self) -> Duration {
        (self.interval / 10).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)
    }

    /// Returns the target of a run, if one is due.
    fn due(self, points: Points, now_ms: u64, age: Age) -> Option<u64> {
        if self.life_time.is_zero() {
            return None;
        }
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).ok();
        let target = now_ms.checked_sub(millis(self.life_time)?)?;
        let due = if points.txn == 0 {
            age.now - age.started >= self.interval
        } else {
            target >= (points.txn >> 18).checked_add(millis(self.interval)?)?
        };
        due.then_some(target << 18)
    }
}

#[cfg(test)]
mod tests;

//! The outcome of the last GC run, and the client that advances the safe point, if any. Feeds the
//! log, the metrics and the HTTP API. Covers only this process's lifetime.

use std::sync::Arc;
use std::time::Duration;

use logger::RedactedKey;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::lock_resolver::{Holder, Resolved};
use crate::metrics::GC_RUNS;

/// This many consecutive failed runs are logged as an error.
const FAILURES_BEFORE_ERROR: u32 = 3;

/// Bytes of a client's name that are kept.
const CLIENT_BYTES_MAX: usize = 128;

/// The last GC run and the last GC client. Clones share them.
#[derive(Clone, Default)]
pub struct GcReports(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    last_run: Option<GcReport>,
    client: String,
    standstill: Duration,
}

/// One run.
#[derive(Clone, Debug)]
pub(crate) struct GcReport {
    /// The end time, in seconds since the Unix epoch.
    pub(crate) ended_at: i64,
    /// The timestamp up to which locks were to be resolved.
    pub(crate) target: u64,
    /// How it ended.
    pub(crate) outcome: GcOutcome,
}

/// How a run ended.
#[derive(Clone, Debug)]
pub(crate) enum GcOutcome {
    /// The run finished at this GC safe point, which may have been held back.
    Ended { safe_point: u64, resolved: Resolved },
    /// The run failed; `failures` counts consecutive failures.
    Failed { error: String, failures: u32 },
}

impl GcReports {
    /// Records a run and logs one line for it.
    pub(crate) fn put(&self, report: GcReport) {
        report.log();
        GC_RUNS.with_label_values(&[report.result()]).inc();
        self.0.lock().last_run = Some(report);
    }

    /// Records the self-reported name of a client that made a call reserved for collectors.
    pub fn note_client(&self, name: &str) {
        let end = name.floor_char_boundary(CLIENT_BYTES_MAX);
        name[..end].clone_into(&mut self.0.lock().client);
    }

    /// Returns the last such client; empty if it sent no name or called before this process
    /// started.
    pub fn client(&self) -> String {
        self.0.lock().client.clone()
    }

    /// Records how long the safe points have not advanced.
    pub(crate) fn note_standstill(&self, lasts: Duration) {
        self.0.lock().standstill = lasts;
    }

    /// Returns how long the safe points had not advanced at the worker's last check.
    pub fn standstill(&self) -> Duration {
        self.0.lock().standstill
    }

    /// Returns the last run as JSON, or `None` before the first.
    pub fn last(&self) -> Option<Value> {
        self.0.lock().last_run.as_ref().map(GcReport::to_json)
    }
}

impl GcReport {
    fn holder(&self) -> Option<&Holder> {
        match &self.outcome {
            GcOutcome::Ended { resolved, .. } => resolved.holder.as_ref(),
            GcOutcome::Failed { .. } => None,
        }
    }

    fn result(&self) -> &'static str {
        match &self.outcome {
            GcOutcome::Failed { .. } => "failed",
            GcOutcome::Ended { .. } if self.holder().is_some() => "held",
            GcOutcome::Ended { .. } => "finished",
        }
    }

    fn log(&self) {
        let target = self.target;
        let (safe_point, resolved) = match &self.outcome {
            GcOutcome::Ended {
                safe_point,
                resolved,
            } => (*safe_point, resolved),
            GcOutcome::Failed { error, failures } if *failures >= FAILURES_BEFORE_ERROR => {
                tracing::error!(%error, target, failures, "failed to resolve locks repeatedly, GC is stalled");
                return;
            }
            GcOutcome::Failed { error, failures } => {
                tracing::warn!(%error, target, failures, "failed to advance GC safe point");
                return;
            }
        };
        let (locks, regions) = (resolved.locks, resolved.regions);
        let Some(holder) = &resolved.holder else {
            tracing::info!(safe_point, locks, regions, "GC safe point advanced");
            return;
        };
        tracing::warn!(
            safe_point,
            target,
            start_ts = holder.start_ts,
            primary = %RedactedKey(&holder.primary),
            reason = %holder.reason,
            locks,
            regions,
            "GC safe point is blocked by a transaction"
        );
    }

    fn to_json(&self) -> Value {
        let mut json = json!({
            "ended_at": self.ended_at,
            "target": self.target,
            "result": self.result(),
        });
        if let GcOutcome::Failed { error, failures } = &self.outcome {
            json["error"] = json!(error);
            json["failures"] = json!(failures);
        }
        if let GcOutcome::Ended { resolved, .. } = &self.outcome {
            json["resolved_locks"] = json!(resolved.locks);
        }
        if let Some(holder) = self.holder() {
            json["held_by"] = json!({
                "start_ts": holder.start_ts,
                "primary": RedactedKey(&holder.primary).to_string(),
                "reason": holder.reason,
            });
        }
        json
    }
}

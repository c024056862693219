//! What `EXPLAIN ANALYZE` shows of each executor.

use std::time::Duration;

use runtime::Instant;
use sql_types::Context;
use tipb::{DAGRequest, ExecutorExecutionSummary};

#[derive(Clone, Copy, Default)]
struct Summary {
    /// Without that of the executors below it.
    time: Duration,
    rows: usize,
    batches: u64,
}

pub(super) struct Summaries {
    /// One for each executor, or none if they are not wanted.
    executors: Vec<Summary>,
    /// The executors after these never run.
    running_count: usize,
    timed_until: Instant,
}

impl Summaries {
    pub(super) fn new(cx: &Context, request: &DAGRequest, running_count: usize) -> Summaries {
        let count = match request.get_collect_execution_summaries() {
            true => request.get_executors().len(),
            false => 0,
        };

        Summaries {
            executors: vec![Summary::default(); count],
            running_count,
            timed_until: cx.clock.now(),
        }
    }

    /// Counts the time since the last call towards an executor.
    pub(super) fn add_time(&mut self, cx: &Context, executor: usize) {
        if let Some(summary) = self.executors.get_mut(executor) {
            let before = std::mem::replace(&mut self.timed_until, cx.clock.now());
            summary.time += self.timed_until.saturating_duration_since(before);
        }
    }

    pub(super) fn add_batch(&mut self, executor: usize, rows: usize) {
        if let Some(summary) = self.executors.get_mut(executor) {
            summary.rows += rows;
            summary.batches += 1;
        }
    }

    pub(super) fn finish(self) -> Vec<ExecutorExecutionSummary> {
        let mut messages = Vec::with_capacity(self.executors.len());

        // TiDB expects the time of an executor to include that of those below it.
        let mut time = Duration::ZERO;
        for (executor, summary) in self.executors.into_iter().enumerate() {
            time = match executor < self.running_count {
                true => time + summary.time,
                false => Duration::ZERO,
            };

            let message = messages.push_mut(ExecutorExecutionSummary::default());
            message.set_time_processed_ns(time.as_nanos() as u64);
            message.set_num_produced_rows(summary.rows as u64);
            message.set_num_iterations(summary.batches.max(1));
        }
        messages
    }
}

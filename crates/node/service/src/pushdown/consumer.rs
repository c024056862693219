//! Connects a job of the coprocessor to a read of the storage, and builds its responses.

use std::task::{self, Poll};

use coprocessor::{Job, JobOptions, PLAN_EXPANSION_MAX, Progress, QUICK_PLAN_BYTES_MAX, TurnEnd};
use futures::channel::mpsc::Sender;
use kvproto::coprocessor::{KeyRange, Response};
use sql_types::Pace;
use storage::{Caching, Next, PlanCost, RangeOptions, Thread, TurnConsumer};
use tipb::Bytes;
use txn_types::TimeStamp;

enum JobState {
    /// The job is built on the read pool, not on the thread of gRPC.
    Pending,
    Running(Box<Job>),
    Failed(sql_types::Error),
}

/// Why a job takes no further row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// It has had all rows, or needs no more.
    Complete,
    /// The next request continues after its last row.
    PageFull,
}

/// What a job is built from.
pub(super) struct Plan {
    pub(super) request_type: i64,
    pub(super) data: Bytes,
    pub(super) options: JobOptions,
}

pub(super) struct Consumer {
    plan: Plan,
    state: JobState,
    end: Option<End>,
    /// The span of the ranges that no response has covered yet.
    uncovered: KeyRange,
    cached_version: Option<u64>,
    /// Takes all messages of a stream but the last.
    stream: Option<Sender<Response>>,
}

/// Removes the keys that a job has processed from `uncovered`, and returns them.
fn take_scanned(job: &Job, uncovered: &mut KeyRange) -> KeyRange {
    let mut scanned = uncovered.clone();

    if job.scan_plan().is_reversed {
        uncovered.end = job.last_key().to_vec();
        scanned.start.clone_from(&uncovered.end);
    } else {
        uncovered.start = [job.last_key(), &[0]].concat();
        scanned.end.clone_from(&uncovered.start);
    }
    scanned
}

impl Consumer {
    pub(super) fn new(
        plan: Plan,
        ranges: &[KeyRange],
        cached_version: Option<u64>,
        stream: Option<Sender<Response>>,
    ) -> Consumer {
        // Only pages and the messages of a stream name their range.
        let mut uncovered = KeyRange::default();
        if let Some((first, last)) = ranges.first().zip(ranges.last())
            && (plan.options.paging_size > 0 || stream.is_some())
        {
            uncovered.start.clone_from(&first.start);
            uncovered.end.clone_from(&last.end);
        }

        Consumer {
            plan,
            state: JobState::Pending,
            end: None,
            uncovered,
            cached_version,
            stream,
        }
    }

    fn try_turn(&mut self, pace: &Pace) -> sql_types::Result<Next> {
        let JobState::Running(job) = &mut self.state else {
            return Ok(Next::Finish);
        };

        let progress = match job.run_turn(pace)? {
            TurnEnd::Paused => return Ok(Next::Turn),
            TurnEnd::NeedsOwnThread => return Ok(Next::TurnOnOwnThread),
            TurnEnd::Finished(_) if self.end.is_some() => return Ok(Next::Finish),
            TurnEnd::Finished(progress) => progress,
        };

        if let Some(stream) = &mut self.stream
            && let Some(data) = job.take_rows()?
        {
            let mut response = Response::default();
            response.set_data(data);
            response.set_range(take_scanned(job, &mut self.uncovered));
            stream
                .start_send(response)
                .map_err(|error| sql_types::Error::plan(error.to_string()))?;
        }

        self.end = match progress {
            Progress::More => return Ok(Next::Rows),
            Progress::PageFull => Some(End::PageFull),
            Progress::Done => Some(End::Complete),
        };
        job.end_input();
        self.try_turn(pace)
    }

    fn final_response(mut self, caching: Caching) -> sql_types::Result<Response> {
        let job = match self.state {
            JobState::Running(job) => job,
            JobState::Failed(error) => return Err(error),
            JobState::Pending => unreachable!("a read begins its consumer first"),
        };

        let mut response = Response::default();
        if let Caching::Hit(version) = caching {
            response.is_cache_hit = true;
            response.cache_last_version = version.get();
            return Ok(response);
        }
        if self.end == Some(End::PageFull) {
            response.set_range(take_scanned(&job, &mut self.uncovered));
        }

        let output = job.finish()?;
        if let Caching::Allowed(version) = caching
            && output.is_deterministic
        {
            response.can_be_cached = true;
            response.cache_last_version = version.get();
        }
        if self.stream.is_some() && !output.data.is_empty() {
            response.set_range(self.uncovered);
        }

        response.set_data(output.data);
        Ok(response)
    }
}

impl TurnConsumer for Consumer {
    type Output = Response;

    fn plan_cost(&self) -> Option<PlanCost> {
        let encoded_bytes = self.plan.data.len();

        (encoded_bytes > QUICK_PLAN_BYTES_MAX).then_some(PlanCost {
            encoded_bytes,
            decoded_bytes: encoded_bytes * PLAN_EXPANSION_MAX,
        })
    }

    fn begin(&mut self) -> Option<RangeOptions> {
        let plan = &self.plan;
        let job = match Job::new(plan.request_type, &plan.data, plan.options.clone()) {
            Ok(job) => job,
            Err(error) => {
                self.state = JobState::Failed(error);
                return None;
            }
        };

        let scan_plan = job.scan_plan();
        self.state = JobState::Running(Box::new(job));
        Some(RangeOptions {
            reverse: scan_plan.is_reversed,
            key_only: scan_plan.is_key_only,
            need_commit_ts: scan_plan.needs_commit_ts,
            point_ranges: scan_plan.has_point_ranges,
            cached_version: self.cached_version,
        })
    }

    #[inline]
    fn push(&mut self, key: &[u8], value: &[u8], commit_ts: Option<TimeStamp>) -> bool {
        let commit_ts = commit_ts.map_or(0, TimeStamp::into_inner);

        match &mut self.state {
            JobState::Running(job) => job.push(key, value, commit_ts),
            JobState::Pending | JobState::Failed(_) => true,
        }
    }

    fn end_rows(&mut self) {
        self.end = Some(End::Complete);

        if let JobState::Running(job) = &mut self.state {
            job.end_input();
        }
    }

    fn run_turn(&mut self, thread: Thread) -> Next {
        let clock = self.plan.options.clock.clone();
        let pace = match thread {
            Thread::Shared => Pace::Shared(clock),
            Thread::Own(is_cancelled) => Pace::OwnThread(clock, is_cancelled),
        };

        self.try_turn(&pace).unwrap_or_else(|error| {
            self.state = JobState::Failed(error);
            Next::Finish
        })
    }

    fn memory(&self) -> usize {
        match &self.state {
            JobState::Running(job) => job.memory(),
            JobState::Pending | JobState::Failed(_) => 0,
        }
    }

    /// A closed stream fails the next batch.
    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> Poll<()> {
        match &mut self.stream {
            Some(stream) => stream.poll_ready(cx).map(drop),
            None => Poll::Ready(()),
        }
    }

    fn finish(self, caching: Caching) -> Response {
        self.final_response(caching).unwrap_or_else(|error| {
            let mut response = Response::default();
            response.set_other_error(error.to_string());
            response
        })
    }
}

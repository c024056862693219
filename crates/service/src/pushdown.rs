//! `Coprocessor` and `CoprocessorStream`: run a job of the coprocessor over a read of the storage.

use std::future::Future;
use std::ops::ControlFlow;
use std::task::{self, Poll};

use api_version::KvFormat;
use coprocessor::{Job, JobOptions, Progress};
use futures::channel::mpsc::Sender;
use futures::future::{join, join_all};
use kv::Engine;
use kvproto::coprocessor::{self as pb, Request, Response, StoreBatchTaskResponse};
use kvproto::kvrpcpb::{APIVersion, Context, ExecDetailsV2};
use lock_manager::LockManager;
use storage::{Caching, RangeConsumer, RangeOptions, Storage};
use tipb::Bytes;
use tracker::TrackerHandle;
use txn_types::{KeyRange, TimeStamp};

use crate::message::{self, Failure, respond};

/// The mode byte and the id of a keyspace.
const KEYSPACE_PREFIX_BYTES: usize = 4;
/// The deadline of a request that has none.
const DEADLINE_MS: u64 = 60_000;

impl message::Response for Response {
    fn fail(&mut self, failure: Failure, _: u64) {
        match failure {
            // TiDB would retry this region error until its deadline.
            Failure::Region(error) if error.has_raft_entry_too_large() => {
                self.set_other_error(error.message)
            }
            Failure::Region(error) => self.set_region_error(*error),
            Failure::Key { mut error, .. } if error.has_locked() => {
                self.set_locked(error.take_locked())
            }
            Failure::Key { text, .. } => self.set_other_error(text),
        }
    }

    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2> {
        Some(self.mut_exec_details_v2())
    }
}

/// Builds a job on the read pool, and feeds it.
struct Consumer {
    /// The type, the plan and the options, until the job is built.
    request: Option<(i64, Bytes, JobOptions)>,
    job: coprocessor::Result<Job>,
    /// The span of the ranges that no response has covered yet.
    range: pb::KeyRange,
    progress: Progress,
    cached_version: Option<u64>,
    /// Takes all messages of a stream but the last.
    stream: Option<Sender<Response>>,
}

/// Removes the keys that a job has processed from `rest`, and returns them.
fn take_scanned(job: &Job, rest: &mut pb::KeyRange) -> pb::KeyRange {
    let mut scanned = rest.clone();
    if job.scan_plan().is_reversed {
        rest.end = job.last_key().to_vec();
        scanned.start.clone_from(&rest.end);
    } else {
        rest.start = [job.last_key(), &[0]].concat();
        scanned.end.clone_from(&rest.start);
    }
    scanned
}

impl Consumer {
    fn process_batch(&mut self) -> coprocessor::Result<usize> {
        let job = self.job.as_mut().map_err(|error| error.clone())?;
        self.progress = job.process()?;
        if let Some(stream) = &mut self.stream
            && let Some(data) = job.take_rows()?
        {
            let mut response = Response::default();
            response.set_data(data);
            response.set_range(take_scanned(job, &mut self.range));
            stream
                .start_send(response)
                .map_err(|error| coprocessor::Error::plan(error.to_string()))?;
        }
        Ok(job.memory())
    }
}

impl RangeConsumer for Consumer {
    type Output = Response;

    fn begin(&mut self) -> Option<RangeOptions> {
        let (kind, plan, options) = self.request.take()?;
        self.job = Job::new(kind, &plan, options);
        self.job
            .as_ref()
            .ok()
            .map(Job::scan_plan)
            .map(|plan| RangeOptions {
                reverse: plan.is_reversed,
                key_only: plan.is_key_only,
                need_commit_ts: plan.needs_commit_ts,
                point_ranges: plan.has_point_ranges,
                cached_version: self.cached_version,
            })
    }

    #[inline]
    fn push(&mut self, key: &[u8], value: &[u8], commit_ts: Option<TimeStamp>) -> bool {
        self.job
            .as_mut()
            .is_ok_and(|job| job.push(key, value, commit_ts.map_or(0, TimeStamp::into_inner)))
    }

    fn process(&mut self) -> ControlFlow<(), usize> {
        match self.process_batch() {
            Ok(memory) if self.progress == Progress::More => return ControlFlow::Continue(memory),
            Ok(_) => {}
            Err(error) => self.job = Err(error),
        }
        ControlFlow::Break(())
    }

    /// A closed stream fails the next batch.
    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> Poll<()> {
        self.stream
            .as_mut()
            .map_or(Poll::Ready(()), |it| it.poll_ready(cx).map(drop))
    }

    fn finish(mut self, caching: Caching) -> Response {
        let mut response = Response::default();
        if let Caching::Hit(version) = caching {
            (response.is_cache_hit, response.cache_last_version) = (true, version.get());
            return response;
        }
        if let (Ok(job), Progress::PageFull) = (&self.job, self.progress) {
            response.set_range(take_scanned(job, &mut self.range));
        }
        match self.job.and_then(Job::finish) {
            Ok(output) => {
                if let (Caching::Allowed(version), true) = (caching, output.is_deterministic) {
                    (response.can_be_cached, response.cache_last_version) = (true, version.get());
                }
                if self.stream.is_some() && !output.data.is_empty() {
                    response.set_range(self.range);
                }
                response.set_data(output.data);
            }
            Err(error) => response.set_other_error(error.to_string()),
        }
        response
    }
}

/// Runs the plan on the request's region, and on that of each further task.
pub(crate) fn future_coprocessor<E: Engine, L: LockManager, F: KvFormat>(
    storage: &Storage<E, L, F>,
    request: Request,
    tracker: TrackerHandle,
) -> impl Future<Output = Response> + Send + 'static + use<E, L, F> {
    run(storage, request, None, tracker)
}

/// Returns the only response, or the last one of a stream. A stream has no pages, no store batch
/// and no cache.
pub(crate) fn run<E: Engine, L: LockManager, F: KvFormat>(
    storage: &Storage<E, L, F>,
    mut request: Request,
    stream: Option<Sender<Response>>,
    tracker: TrackerHandle,
) -> impl Future<Output = Response> + Send + 'static + use<E, L, F> {
    if stream.is_some() {
        (request.paging_size, request.tasks, request.is_cache_enabled) = Default::default();
    }
    let (mut ctx, plan) = (request.take_context(), Bytes::from(request.take_data()));
    if ctx.max_execution_duration_ms == 0 {
        ctx.max_execution_duration_ms = DEADLINE_MS;
    }
    let start = |ctx: Context, ranges: Vec<pb::KeyRange>, paging_size, cached_version| {
        let (mut range, region_id) = (pb::KeyRange::default(), ctx.region_id);
        if let Some((first, last)) = ranges
            .first()
            .zip(ranges.last())
            .filter(|_| paging_size > 0 || stream.is_some())
        {
            (range.start, range.end) = (first.start.clone(), last.end.clone());
        }
        let options = JobOptions {
            paging_size,
            is_streamed: stream.is_some(),
            key_prefix_bytes: if ctx.api_version == APIVersion::V2 {
                KEYSPACE_PREFIX_BYTES
            } else {
                0
            },
            memory_max: storage.max_read_size(),
            clock: storage.runtime().clock.clone(),
            rng: storage.runtime().rng.clone(),
        };
        let consumer = Consumer {
            request: Some((request.tp, plan.clone(), options)),
            job: Err(coprocessor::Error::Plan(String::new())),
            range,
            progress: Progress::More,
            cached_version,
            stream: stream.clone(),
        };
        let ranges = ranges
            .into_iter()
            .map(|it| KeyRange {
                start: it.start,
                end: it.end,
            })
            .collect();
        let read = storage.read_ranges(
            ctx,
            ranges,
            request.start_ts.into(),
            (consumer, plan.len()),
            tracker.clone(),
        );
        async move {
            respond(region_id, read.await, |response: &mut Response, it| {
                *response = it
            })
        }
    };
    let tasks = join_all(request.tasks.into_iter().map(|task| {
        let mut ctx = ctx.clone();
        (ctx.region_id, ctx.region_epoch, ctx.peer, ctx.term) =
            (task.region_id, task.region_epoch, task.peer, 0);
        let result = start(ctx, task.ranges.into(), 0, None);
        async move {
            let (result, mut response) = (result.await, StoreBatchTaskResponse::default());
            (response.task_id, response.data, response.locked) =
                (task.task_id, result.data, result.locked);
            (response.region_error, response.other_error) =
                (result.region_error, result.other_error);
            response
        }
    }));
    let cached_version = request
        .is_cache_enabled
        .then_some(request.cache_if_match_version);
    let own = start(
        ctx,
        request.ranges.into(),
        request.paging_size,
        cached_version,
    );
    async move {
        let (mut response, tasks) = join(own, tasks).await;
        // After this error TiDB sends all tasks to another replica.
        if response
            .get_region_error()
            .get_server_is_busy()
            .estimated_wait_ms
            == 0
        {
            response.set_batch_responses(tasks.into());
        }
        response
    }
}

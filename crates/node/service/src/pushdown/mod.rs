//! `Coprocessor` and `CoprocessorStream`: run a job of the coprocessor over a read of the storage.

mod consumer;
pub(crate) mod metrics;

use std::future::Future;

use api_version::KvFormat;
use consumer::{Consumer, Plan};
use coprocessor::JobOptions;
use futures::channel::mpsc::Sender;
use futures::future::{join, join_all};
use kv::Engine;
use kvproto::coprocessor::{self as pb, Request, Response, StoreBatchTask, StoreBatchTaskResponse};
use kvproto::kvrpcpb::{APIVersion, Context, ExecDetailsV2};
use lock_manager::LockManager;
use storage::Storage;
use tipb::Bytes;
use tracker::TrackerHandle;
use txn_types::{KeyRange, TimeStamp};

use crate::message::{self, Failure, respond};

/// The mode byte and the id of a keyspace.
const KEYSPACE_PREFIX_BYTES: usize = 4;
/// The deadline of a request that has none.
const DEADLINE_MS: u64 = 60_000;
/// For each range of its request, a page may have this many rows, whatever size was asked for.
const PAGE_ROWS_PER_RANGE: u64 = 8;
/// The ranges enlarge a page only up to the largest size for which TiDB asks by default.
const ENLARGED_PAGE_ROWS_MAX: u64 = 50_000;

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

/// What the reads of one request have in common.
struct Reads<'a, E, L, F> {
    storage: &'a Storage<E, L, F>,
    request_type: i64,
    plan: Bytes,
    start_ts: TimeStamp,
    tracker: &'a TrackerHandle,
}

/// How a read returns its rows. By default it returns all in one response.
#[derive(Default)]
struct Delivery {
    paging_size: u64,
    cached_version: Option<u64>,
    stream: Option<Sender<Response>>,
}

impl Delivery {
    /// Returns the rows after which a page ends, or 0 if there are no pages.
    ///
    /// TiDB asks for 128 rows at first, and sends all remaining ranges again for each page. An
    /// index join has up to 25,000 ranges, which would cost more to decode than to read.
    fn page_rows(&self, range_count: usize) -> u64 {
        let rows_for_ranges = range_count as u64 * PAGE_ROWS_PER_RANGE;

        match self.paging_size {
            0 => 0,
            asked => asked.max(rows_for_ranges.min(ENLARGED_PAGE_ROWS_MAX)),
        }
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Reads<'_, E, L, F> {
    /// Starts the plan on the ranges of one region.
    fn start(
        &self,
        ctx: Context,
        ranges: Vec<pb::KeyRange>,
        delivery: Delivery,
    ) -> impl Future<Output = Response> + Send + 'static + use<E, L, F> {
        let runtime = self.storage.runtime();
        let key_prefix_bytes = match ctx.api_version {
            APIVersion::V2 => KEYSPACE_PREFIX_BYTES,
            _ => 0,
        };
        let plan = Plan {
            request_type: self.request_type,
            data: self.plan.clone(),
            options: JobOptions {
                paging_size: delivery.page_rows(ranges.len()),
                is_streamed: delivery.stream.is_some(),
                key_prefix_bytes,
                memory_max: self.storage.max_read_size(),
                clock: runtime.clock.clone(),
                rng: runtime.rng.clone(),
            },
        };
        let consumer = Consumer::new(plan, &ranges, delivery.cached_version, delivery.stream);

        let region_id = ctx.region_id;
        let ranges = ranges.into_iter().map(|range| KeyRange {
            start: range.start,
            end: range.end,
        });
        let read = self.storage.read_ranges(
            ctx,
            ranges.collect(),
            self.start_ts,
            consumer,
            self.plan.len(),
            self.tracker.clone(),
        );

        async move {
            respond(region_id, read.await, |response: &mut Response, result| {
                *response = result
            })
        }
    }

    /// Starts a further task, which reads another region of this store.
    fn start_task(
        &self,
        mut ctx: Context,
        task: StoreBatchTask,
    ) -> impl Future<Output = StoreBatchTaskResponse> + Send + 'static + use<E, L, F> {
        ctx.region_id = task.region_id;
        ctx.region_epoch = task.region_epoch;
        ctx.peer = task.peer;
        ctx.term = 0;
        let read = self.start(ctx, task.ranges.into(), Delivery::default());

        async move {
            let result = read.await;

            let mut response = StoreBatchTaskResponse::default();
            response.task_id = task.task_id;
            response.data = result.data;
            response.locked = result.locked;
            response.region_error = result.region_error;
            response.other_error = result.other_error;
            response
        }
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
        request.paging_size = 0;
        request.tasks.clear();
        request.is_cache_enabled = false;
    }
    let mut ctx = request.take_context();
    if ctx.max_execution_duration_ms == 0 {
        ctx.max_execution_duration_ms = DEADLINE_MS;
    }

    let clock = storage.runtime().clock.clone();
    let began = clock.now();
    let reads = Reads {
        storage,
        request_type: request.tp,
        plan: request.take_data().into(),
        start_ts: request.start_ts.into(),
        tracker: &tracker,
    };

    let tasks = request.tasks.into_iter();
    let tasks = join_all(tasks.map(|task| reads.start_task(ctx.clone(), task)));
    let delivery = Delivery {
        paging_size: request.paging_size,
        cached_version: request
            .is_cache_enabled
            .then_some(request.cache_if_match_version),
        stream,
    };
    let own_read = reads.start(ctx, request.ranges.into(), delivery);

    async move {
        let (mut response, task_responses) = join(own_read, tasks).await;

        // After an estimated wait, TiDB sends all tasks to another replica.
        let busy = response.get_region_error().get_server_is_busy();
        if busy.estimated_wait_ms == 0 {
            response.set_batch_responses(task_responses.into());
        }

        let elapsed = clock.now().saturating_duration_since(began);
        metrics::record(request.tp, &response, &tracker.snapshot(), elapsed);
        response
    }
}

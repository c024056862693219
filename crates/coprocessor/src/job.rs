//! One request on one region: it collects the scanned rows in batches, and passes them to its task.

use protobuf::Message;
use runtime::{Clock, Rng};
use sql_expr::BATCH_ROWS_MAX;
use sql_types::{Context, Error, Result};
use tipb::Bytes;

use crate::analyze::Analyze;
use crate::batch::Pairs;
use crate::checksum::Checksum;
use crate::dag::Dag;

/// The type of a request with a `DAGRequest`.
pub const DAG: i64 = 103;
/// The type of a request with an `AnalyzeReq`.
pub const ANALYZE: i64 = 104;
/// The type of a request with a `ChecksumRequest`.
pub const CHECKSUM: i64 = 105;

/// The first batch has this many rows, and each further one twice as many.
const FIRST_BATCH_ROWS: usize = 32;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// What a job needs besides its plan.
#[derive(Clone)]
pub struct JobOptions {
    /// The number of output rows after which a DAG request may stop, or 0.
    pub paging_size: u64,
    /// Whether the rows of a DAG request go out as `StreamResponse` messages: see
    /// [`Job::take_rows`].
    pub is_streamed: bool,
    /// The length of the keyspace prefix of each key.
    pub key_prefix_bytes: usize,
    /// The limit for the plan, and for the results of its expressions on one batch.
    pub memory_max: usize,
    /// The clock of the store.
    pub clock: Clock,
    /// The source of samples and UUIDs.
    pub rng: Rng,
}

/// How the caller must scan the ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScanPlan {
    /// From the last key of the last range down.
    pub is_reversed: bool,
    /// The values may be empty.
    pub is_key_only: bool,
    /// Every row needs its commit timestamp.
    pub needs_commit_ts: bool,
    /// A range that ends at its start plus one has no other key than its start.
    pub has_point_ranges: bool,
}

/// What a job needs after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Further rows, if there are any.
    More,
    /// No further rows. The next request continues after [`Job::last_key`].
    PageFull,
    /// No further rows.
    Done,
}

/// The result of a job.
pub struct Output {
    /// The `data` of the response. It is empty if a stream needs no further message.
    pub data: Vec<u8>,
    /// Whether the same plan always has this result on the same rows.
    pub is_deterministic: bool,
}

/// The part of a job that depends on the type of its request.
pub(crate) trait Task: Send {
    fn scan_plan(&self) -> ScanPlan {
        ScanPlan::default()
    }

    /// Returns the number of rows that it can still use.
    fn rows_wanted(&self) -> usize {
        usize::MAX
    }

    fn process(&mut self, cx: &mut Context, pairs: &Pairs) -> Result<Progress>;

    fn memory(&self) -> usize;

    fn take_rows(&mut self, _: &mut Context) -> Result<Option<Vec<u8>>> {
        Ok(None)
    }

    fn finish(self: Box<Self>, cx: &mut Context) -> Result<Vec<u8>>;
}

pub(crate) fn encode(message: &dyn Message) -> Result<Vec<u8>> {
    message
        .write_to_bytes()
        .map_err(|error| Error::plan(error.to_string()))
}

/// A running request.
pub struct Job {
    cx: Context,
    task: Box<dyn Task>,
    pairs: Pairs,
    batch_rows: usize,
    last_key: Vec<u8>,
    memory_max: usize,
    plan_memory: usize,
}

impl Job {
    /// Builds the job for the `tp` and the `data` of a request.
    ///
    /// # Errors
    ///
    /// Fails if the plan is malformed or not supported.
    pub fn new(kind: i64, plan: &Bytes, options: JobOptions) -> Result<Job> {
        let mut cx = Context::new(options.clock.clone(), options.rng.clone());
        cx.is_volatile.set(kind == ANALYZE);
        cx.bytes_left = options.memory_max;
        let task: Box<dyn Task> = match kind {
            DAG => Box::new(Dag::new(
                &mut cx,
                &tipb::parse(plan).map_err(Error::Plan)?,
                &options,
            )?),
            ANALYZE | CHECKSUM if options.is_streamed => {
                return Err(Error::plan("only a DAG request can be streamed"));
            }
            ANALYZE => Box::new(Analyze::new(
                &mut cx,
                &tipb::parse(plan).map_err(Error::Plan)?,
            )?),
            CHECKSUM => Box::new(Checksum::new(tipb::parse(plan).map_err(Error::Plan)?)),
            _ => {
                return Err(Error::plan(format!(
                    "unknown coprocessor request type {kind}"
                )));
            }
        };
        Ok(Job {
            plan_memory: options.memory_max - cx.bytes_left,
            batch_rows: task.rows_wanted().min(FIRST_BATCH_ROWS),
            cx,
            task,
            pairs: Pairs::new(options.key_prefix_bytes),
            last_key: Vec::new(),
            memory_max: options.memory_max,
        })
    }

    /// Returns how to scan.
    pub fn scan_plan(&self) -> ScanPlan {
        self.task.scan_plan()
    }

    /// Adds a row with its raw key. Returns whether the batch is full, and [`Job::process`] must be
    /// called before the next row.
    #[inline]
    pub fn push(&mut self, key: &[u8], value: &[u8], commit_ts: u64) -> bool {
        self.pairs.push(key, value, commit_ts);
        self.pairs.len() >= self.batch_rows || self.pairs.byte_count() >= BATCH_BYTES_MAX
    }

    /// Processes the rows that were pushed.
    ///
    /// # Errors
    ///
    /// Fails for a corrupt row, except in a DAG request, whose response has a field for errors.
    pub fn process(&mut self) -> Result<Progress> {
        let Some(last) = self.pairs.len().checked_sub(1) else {
            return Ok(Progress::More);
        };
        self.pairs
            .get(last)
            .whole_key
            .clone_into(&mut self.last_key);
        self.cx.bytes_left = self.memory_max;
        let progress = self.task.process(&mut self.cx, &self.pairs);
        self.pairs.clear();
        self.batch_rows = self
            .task
            .rows_wanted()
            .min(2 * self.batch_rows)
            .min(BATCH_ROWS_MAX);
        progress
    }

    /// Returns the next message of a streamed job, if it has one. The messages so far then have all
    /// results of the rows up to [`Job::last_key`].
    pub fn take_rows(&mut self) -> Result<Option<Vec<u8>>> {
        self.task.take_rows(&mut self.cx)
    }

    /// Returns the key of the last processed row.
    pub fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// Returns about the memory that it keeps between two batches.
    pub fn memory(&self) -> usize {
        self.plan_memory + self.task.memory()
    }

    /// Processes the last rows. Fails like [`Job::process`].
    pub fn finish(mut self) -> Result<Output> {
        self.process()?;
        self.cx.bytes_left = self.memory_max;
        Ok(Output {
            data: self.task.finish(&mut self.cx)?,
            is_deterministic: !self.cx.is_volatile.get(),
        })
    }
}

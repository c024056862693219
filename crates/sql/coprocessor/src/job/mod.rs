//! One request on one region: it collects the scanned rows in batches, and passes them to its task.

pub(crate) mod turns;

use protobuf::Message;
use runtime::{Clock, Rng};
use sql_expr::EvalContext;
use sql_types::{Context, Error, Meter, Pace, Result};
use tipb::Bytes;
use turns::{TurnEnd, Turns};

use crate::analyze::Analyze;
use crate::batch::Pairs;
use crate::checksum::Checksum;
use crate::dag::Dag;
use crate::task::Task;

/// The type of a request with a `DAGRequest`.
pub const DAG: i64 = 103;
/// The type of a request with an `AnalyzeReq`.
pub const ANALYZE: i64 = 104;
/// The type of a request with a `ChecksumRequest`.
pub const CHECKSUM: i64 = 105;

/// A plan may take this many times its encoded size, beyond [`JobOptions::memory_max`].
pub const PLAN_EXPANSION_MAX: usize = 16;
/// An encoded plan of this size is built in a few milliseconds.
pub const QUICK_PLAN_BYTES_MAX: usize = 256 << 10;

/// A batch ends when it has this many bytes.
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
    /// The limit for the plan, and for the values of its expressions on one row. A large plan or
    /// row gets more in proportion to its size.
    pub memory_max: usize,
    /// The clock of the store.
    pub clock: Clock,
    /// The source of samples and UUIDs.
    pub rng: Rng,
}

/// How the caller must scan the ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

/// A running request.
pub struct Job {
    cx: EvalContext,
    task: Box<dyn Task>,
    pairs: Pairs,
    last_key: Vec<u8>,
    turns: Turns,
    plan_bytes: usize,
}

/// Decodes a plan, or a part of one, within the memory that its statement has left.
pub(crate) fn parse<M: Message>(statement: &Context, plan: &Bytes) -> Result<M> {
    tipb::parse_within(plan, statement.plan_bytes_left).map_err(Error::Plan)
}

fn build_task(
    statement: &mut Context,
    kind: i64,
    plan: &Bytes,
    options: &JobOptions,
) -> Result<Box<dyn Task>> {
    match kind {
        DAG => {
            let request = parse(statement, plan)?;
            Ok(Box::new(Dag::new(statement, &request, options)?))
        }
        ANALYZE | CHECKSUM if options.is_streamed => {
            Err(Error::plan("only a DAG request can be streamed"))
        }
        ANALYZE => {
            // The samples are random.
            statement.is_volatile.set(true);

            let request = parse(statement, plan)?;
            Ok(Box::new(Analyze::new(statement, &request)?))
        }
        CHECKSUM => Ok(Box::new(Checksum::new(parse(statement, plan)?))),
        _ => Err(Error::plan(format!(
            "unknown coprocessor request type {kind}"
        ))),
    }
}

impl Job {
    /// Builds the job for the `tp` and the `data` of a request.
    ///
    /// # Errors
    ///
    /// Fails if the plan is malformed or not supported.
    pub fn new(kind: i64, plan: &Bytes, options: JobOptions) -> Result<Job> {
        let plan_bytes_max = options
            .memory_max
            .saturating_add(plan.len() * PLAN_EXPANSION_MAX);
        let mut statement = Context::new(options.clock.clone(), options.rng.clone());
        statement.plan_bytes_left = plan_bytes_max;

        let task = build_task(&mut statement, kind, plan, &options)?;
        let plan_bytes = plan_bytes_max - statement.plan_bytes_left;

        Ok(Job {
            turns: Turns::new(&*task, plan_bytes, options.memory_max),
            cx: EvalContext {
                statement,
                meter: Meter::new(0),
                scratch: Vec::new(),
            },
            task,
            pairs: Pairs::new(options.key_prefix_bytes),
            last_key: Vec::new(),
            plan_bytes,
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

        self.pairs.len() >= self.turns.batch_rows() || self.pairs.byte_count() >= BATCH_BYTES_MAX
    }

    /// Processes the rows that were pushed, however long that takes.
    ///
    /// # Errors
    ///
    /// Fails for a corrupt row, except in a DAG request, whose response has a field for errors.
    pub fn process(&mut self) -> Result<Progress> {
        loop {
            if let TurnEnd::Finished(progress) = self.run_turn(&Pace::Unlimited)? {
                return Ok(progress);
            }
        }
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

    /// Returns about the memory that it keeps between two batches, and that it may take for the
    /// next.
    pub fn memory(&self) -> usize {
        let kept = self.plan_bytes + self.task.memory() + self.cx.meter.retained_bytes();

        kept + self.cx.scratch.capacity() + self.pairs.byte_count() + self.turns.memory()
    }

    /// Processes the last rows. Fails like [`Job::process`].
    pub fn finish(mut self) -> Result<Output> {
        self.end_input();
        self.process()?;

        Ok(Output {
            data: self.task.finish(&mut self.cx)?,
            is_deterministic: !self.cx.is_volatile.get(),
        })
    }
}

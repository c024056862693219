//! Divides the work of a job into turns, between which its caller yields and accounts for memory.
//!
//! A turn runs steps. A step takes some rows through one stage of the task, under a meter that
//! allows it a time slice and some memory. If the meter interrupts a step, the step has changed
//! nothing, and is tried again:
//!
//! 1. A step of several rows is split in two, and later batches are smaller.
//! 2. A single row that lacks memory gets more, after the caller has taken that from its quota.
//! 3. A single row that lacks time runs on a thread of its own, until it is done or cancelled.
//!
//! So a turn on a shared thread ends within a few milliseconds, if every function reports
//! to the meter.

use std::ops::Range;
use std::time::Duration;

use sql_expr::BATCH_ROWS_MAX;
use sql_types::{Interruption, Pace, Result, TIME_SLICE, memory_limit_exceeded};

use super::{Job, Progress};
use crate::task::{StageInput, Task};

/// A turn begins no further step after this time. Starting a thread pays off only for longer turns.
const SHARED_TURN: Duration = Duration::from_millis(1);
const OWN_THREAD_TURN: Duration = Duration::from_millis(20);

/// The memory that every step may take without asking. It is held only while a thread runs the
/// step.
const FREE_STEP_BYTES: usize = 4 << 20;

/// The first batch has this many rows, and each further one twice as many.
const FIRST_BATCH_ROWS: usize = 32;
/// Limits the rows of a batch with many columns.
const BATCH_CELLS_MAX: usize = 64 << 10;
/// After a split, this many batches pass before larger ones are tried again.
const BATCHES_BEFORE_GROWTH: usize = 8;

/// A larger plan has so many nodes that a batch of a few rows takes nearly as long as a full one.
const SPLIT_PLAN_BYTES_MAX: usize = 256 << 10;

/// Why a turn has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnEnd {
    /// All pushed rows are processed. After [`Job::end_input`], the job can be finished.
    Finished(Progress),
    /// The job needs another turn. [`Job::memory`] has what that may take.
    Paused,
    /// Like `Paused`, but the turn must have [`Pace::OwnThread`].
    NeedsOwnThread,
}

enum Step {
    /// These of the pushed rows go into the task.
    Consume(Range<usize>),
    Feed(StageInput),
}

impl Step {
    fn rows(&self) -> usize {
        match self {
            Step::Consume(rows) => rows.len(),
            Step::Feed(input) => input.batch.rows,
        }
    }

    /// Returns the step for some of its rows.
    fn part(&self, part: Range<usize>) -> Step {
        match self {
            Step::Consume(rows) => Step::Consume(rows.start + part.start..rows.start + part.end),
            Step::Feed(input) => Step::Feed(StageInput {
                stage: input.stage,
                batch: input.batch.slice(part),
            }),
        }
    }
}

/// The unfinished work of a job, and the sizes of its batches and steps.
pub(super) struct Turns {
    /// A stack: the next step is at its end.
    steps: Vec<Step>,
    /// Whether the pushed rows are among the steps.
    has_begun_batch: bool,
    is_input_over: bool,

    batch_rows: usize,
    batch_rows_max: usize,
    /// The batches for which `batch_rows` must not grow.
    held_batches: usize,
    splits_slow_steps: bool,
    /// Whether the last turn on a thread of its own has needed that.
    is_slow: bool,

    step_bytes: usize,
    memory_max: usize,
    largest_batch_bytes: usize,
}

impl Turns {
    pub(super) fn new(task: &dyn Task, plan_bytes: usize, memory_max: usize) -> Turns {
        let batch_rows_max =
            (BATCH_CELLS_MAX / task.column_count().max(1)).clamp(1, BATCH_ROWS_MAX);

        Turns {
            steps: Vec::new(),
            has_begun_batch: false,
            is_input_over: false,
            batch_rows: FIRST_BATCH_ROWS.min(batch_rows_max).min(task.rows_wanted()),
            batch_rows_max,
            held_batches: 0,
            splits_slow_steps: plan_bytes <= SPLIT_PLAN_BYTES_MAX,
            is_slow: false,
            step_bytes: FREE_STEP_BYTES.min(memory_max),
            memory_max,
            largest_batch_bytes: 0,
        }
    }

    #[inline]
    pub(super) fn batch_rows(&self) -> usize {
        self.batch_rows
    }

    /// Returns the memory of the waiting steps, and what a step may take beyond the free amount.
    pub(super) fn memory(&self) -> usize {
        let batches = self.steps.iter().map(|step| match step {
            Step::Consume(_) => 0,
            Step::Feed(input) => input.batch.memory(),
        });

        batches.sum::<usize>() + self.step_bytes.saturating_sub(FREE_STEP_BYTES)
    }

    /// Queues a step in parts of at most `rows_max` rows.
    fn queue(&mut self, step: Step, rows_max: usize) {
        match step.rows() {
            0 => {}
            rows if rows <= rows_max => self.steps.push(step),
            rows => {
                for start in (0..rows).step_by(rows_max).rev() {
                    self.steps
                        .push(step.part(start..rows.min(start + rows_max)));
                }
            }
        }
    }

    fn split(&mut self, step: Step) {
        let half = step.rows().div_ceil(2);

        self.queue(step, half);
        self.batch_rows = self.batch_rows.min(half);
        self.held_batches = BATCHES_BEFORE_GROWTH;
    }

    /// Raises the memory of a step by at least `missing` bytes, or fails.
    fn grant(&mut self, missing: usize) -> Result<()> {
        // Every row can be decoded and returned, however large it is.
        let limit = self.memory_max.saturating_add(2 * self.largest_batch_bytes);
        let needed = self.step_bytes.saturating_add(missing);
        if needed > limit {
            return Err(memory_limit_exceeded());
        }

        // The step will probably ask for more, so the amount at least doubles.
        let generous = needed.saturating_add(self.step_bytes.max(FREE_STEP_BYTES));
        self.step_bytes = generous.min(limit);
        Ok(())
    }

    /// Queues an interrupted step again, and returns how the turn ends.
    fn retry(&mut self, step: Step, interruption: Interruption) -> Result<TurnEnd> {
        let has_several_rows = step.rows() > 1;

        let end = match interruption {
            Interruption::Memory { .. } if has_several_rows => {
                self.split(step);
                return Ok(TurnEnd::Paused);
            }
            Interruption::TimeSlice if has_several_rows && self.splits_slow_steps => {
                self.split(step);
                return Ok(TurnEnd::Paused);
            }
            Interruption::Memory { missing } => {
                self.grant(missing)?;
                TurnEnd::Paused
            }
            Interruption::TimeSlice | Interruption::LongCall => TurnEnd::NeedsOwnThread,
            Interruption::Cancelled => TurnEnd::Paused,
        };

        self.steps.push(step);
        Ok(end)
    }

    fn end_batch(&mut self, rows_wanted: usize) {
        self.has_begun_batch = false;

        match self.held_batches {
            0 => self.batch_rows = self.batch_rows_max.min(2 * self.batch_rows),
            _ => self.held_batches -= 1,
        }
        self.batch_rows = self.batch_rows.min(rows_wanted);
    }
}

impl Job {
    /// Tells the job that no row follows. Its next turns also return what its operators hold.
    pub fn end_input(&mut self) {
        self.turns.is_input_over = true;
    }

    /// Processes the pushed rows for one turn. No row may be pushed until a turn has finished them.
    ///
    /// # Errors
    ///
    /// Fails like [`Job::process`].
    pub fn run_turn(&mut self, pace: &Pace) -> Result<TurnEnd> {
        self.begin_batch();

        let turn_length = match pace {
            Pace::Unlimited => Duration::MAX,
            // Another attempt would only waste a time slice.
            Pace::Shared(_) if self.turns.is_slow && !self.turns.steps.is_empty() => {
                return Ok(TurnEnd::NeedsOwnThread);
            }
            Pace::Shared(_) => SHARED_TURN,
            Pace::OwnThread(..) => OWN_THREAD_TURN,
        };
        self.turns.is_slow = false;

        let began = self.cx.clock.now();
        while let Some(step) = self.next_step() {
            match self.run_step(step, pace) {
                Ok(None) => {}
                Ok(Some(end)) => return Ok(end),
                Err(error) => {
                    self.turns.steps.clear();
                    self.task.fail(&self.cx, error)?;
                }
            }

            let may_have_more = !self.turns.steps.is_empty() || self.turns.is_input_over;
            if may_have_more && self.cx.clock.now().saturating_duration_since(began) >= turn_length
            {
                return Ok(TurnEnd::Paused);
            }
        }

        if self.turns.has_begun_batch {
            self.pairs.clear();
            self.turns.end_batch(self.task.rows_wanted());
        }
        Ok(TurnEnd::Finished(self.task.progress()))
    }

    fn begin_batch(&mut self) {
        let rows = self.pairs.len();
        if self.turns.has_begun_batch || rows == 0 {
            return;
        }

        let last = self.pairs.run(0..rows).get(rows - 1);
        last.whole_key.clone_into(&mut self.last_key);

        let turns = &mut self.turns;
        turns.has_begun_batch = true;
        turns.largest_batch_bytes = turns.largest_batch_bytes.max(self.pairs.byte_count());
        turns.queue(Step::Consume(0..rows), BATCH_ROWS_MAX);
    }

    fn next_step(&mut self) -> Option<Step> {
        if self.turns.steps.is_empty() && self.turns.is_input_over {
            return self.task.drain(&self.cx).map(Step::Feed);
        }

        self.turns.steps.pop()
    }

    /// Runs a step, and queues the one that follows from it. Returns the end of the turn if the
    /// meter has interrupted it.
    fn run_step(&mut self, mut step: Step, pace: &Pace) -> Result<Option<TurnEnd>> {
        let cx = &mut self.cx;
        let kept_warnings = cx.warnings.len();
        let warning_count = cx.warning_count;

        // What functions retain is counted separately, by `Job::memory`.
        cx.meter.begin_slice(pace.clone());
        cx.meter.bytes_left = self.turns.step_bytes + cx.meter.retained_bytes();

        let result = match &mut step {
            Step::Consume(rows) => self.task.consume(cx, self.pairs.run(rows.clone())),
            Step::Feed(input) => self.task.feed(cx, input),
        };
        self.turns.is_slow |=
            matches!(pace, Pace::OwnThread(..)) && cx.meter.time_used() >= TIME_SLICE;

        if let Some(interruption) = cx.meter.take_interruption() {
            assert!(result.is_err(), "an interrupted step must change nothing");
            cx.warnings.truncate(kept_warnings);
            cx.warning_count = warning_count;
            return self.turns.retry(step, interruption).map(Some);
        }

        if let Some(input) = result? {
            self.turns.queue(Step::Feed(input), BATCH_ROWS_MAX);
        }
        Ok(None)
    }
}

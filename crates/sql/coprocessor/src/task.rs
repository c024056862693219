//! The part of a job that depends on the type of its request.

use sql_expr::EvalContext;
use sql_types::{Context, Error, Result};

use crate::batch::{Batch, PairRun};
use crate::job::{Progress, ScanPlan};

/// Rows on their way to a stage of a task.
pub(crate) struct StageInput {
    pub(crate) stage: usize,
    pub(crate) batch: Batch,
}

/// The meter may interrupt [`Task::consume`] and [`Task::feed`], and the job then repeats the call,
/// perhaps in halves. So both must finish all metered work before they change anything.
pub(crate) trait Task: Send {
    fn scan_plan(&self) -> ScanPlan {
        ScanPlan::default()
    }

    /// Returns the number of rows that it can still use.
    fn rows_wanted(&self) -> usize {
        usize::MAX
    }

    /// Returns the number of columns into which it decodes a row.
    fn column_count(&self) -> usize {
        1
    }

    /// Takes scanned rows, and returns those for its first stage.
    fn consume(&mut self, cx: &mut EvalContext, pairs: PairRun<'_>) -> Result<Option<StageInput>>;

    /// Runs a stage, and returns the rows for the next one.
    fn feed(&mut self, _: &mut EvalContext, _: &mut StageInput) -> Result<Option<StageInput>> {
        Ok(None)
    }

    /// After the last input, returns some of the rows that the stages hold, until there are none.
    fn drain(&mut self, _: &Context) -> Option<StageInput> {
        None
    }

    /// Ends the task. It returns the error unless its response has a field for it.
    fn fail(&mut self, _: &Context, error: Error) -> Result<()> {
        Err(error)
    }

    /// Returns what it needs after a batch.
    fn progress(&self) -> Progress {
        Progress::More
    }

    fn memory(&self) -> usize;

    /// See [`Job::take_rows`](crate::Job::take_rows).
    fn take_rows(&mut self, _: &mut Context) -> Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Returns the `data` of the response.
    fn finish(self: Box<Self>, cx: &mut Context) -> Result<Vec<u8>>;
}

//! A DAG request: a scan, the operators above it, and the response with their rows.
//!
//! The stages of the task are the operators, and after them the response.

mod index_lookup;
mod response;
mod summaries;

use index_lookup::IndexLookup;
use response::Response;
use sql_expr::EvalContext;
use sql_types::time::Zone;
use sql_types::{Context, Error, Result};
use summaries::Summaries;
use tipb::{DAGRequest, ExecType};

use crate::batch::{Batch, PairRun};
use crate::job::{JobOptions, Progress, ScanPlan};
use crate::operators::{self, Operator, Selection};
use crate::scan::Scan;
use crate::task::{StageInput, Task};

const EXECUTORS_MAX: usize = 32;
/// A page also ends when the job holds this much.
const PAGE_BYTES_MAX: usize = 8 << 20;
const DIV_PRECISION_INCREMENT_MAX: u32 = 30;

pub(crate) struct Dag {
    scan: Scan,
    /// A selection directly above the scan.
    filter: Option<Selection>,
    operators: Vec<Box<dyn Operator>>,
    /// The most columns that the scan or an operator returns.
    column_count: usize,
    response: Response,
    paging_size: usize,
    summaries: Summaries,
}

fn apply_settings(statement: &mut Context, request: &DAGRequest) -> Result<()> {
    statement.flags = request.get_flags();
    statement.zone = Zone::of(request.get_time_zone_name(), request.get_time_zone_offset())?;

    if request.has_div_precision_increment() {
        let increment = request.get_div_precision_increment();
        statement.div_precision_increment = increment.min(DIV_PRECISION_INCREMENT_MAX) as u8;
    }
    if request.has_max_warning_count() {
        statement.warnings_max = request.get_max_warning_count().min(u16::MAX.into()) as usize;
    }
    Ok(())
}

impl Dag {
    pub(crate) fn new(cx: &mut Context, request: &DAGRequest, options: &JobOptions) -> Result<Dag> {
        apply_settings(cx, request)?;

        let mut executors = request.get_executors();
        if !(1..=EXECUTORS_MAX).contains(&executors.len()) {
            return Err(Error::plan(format!(
                "a plan has 1 to {EXECUTORS_MAX} executors"
            )));
        }
        let lookup = IndexLookup::find(cx, request)?;
        if let Some(lookup) = &lookup {
            executors = lookup.index_side;
        }

        let mut scan = Scan::new(&executors[0])?;
        let mut above_scan = executors[1..].iter().peekable();

        let mut filter = None;
        if let Some(first) = above_scan.next_if(|first| first.get_tp() == ExecType::TypeSelection) {
            let selection = Selection::new(cx, first.get_selection(), &scan.schema)?;
            scan.decode_first(&selection.inputs(scan.schema.len()));
            filter = Some(selection);
        }

        let mut schema = scan.schema.clone();
        let mut column_count = schema.len();
        let mut operators = Vec::new();
        for executor in above_scan {
            operators.push(operators::build(cx, executor, &mut schema)?);
            column_count = column_count.max(schema.len());
        }

        Ok(Dag {
            scan,
            filter,
            operators,
            column_count,
            response: Response::new(request, options, lookup.as_ref(), &schema)?,
            paging_size: options.paging_size as usize,
            summaries: Summaries::new(cx, request, executors.len()),
        })
    }

    /// Records the output of an operator, and addresses it to the next stage.
    fn pass_on(&mut self, cx: &Context, stage: usize, output: Option<Batch>) -> Option<StageInput> {
        let executor = stage + 1 + usize::from(self.filter.is_some());
        self.summaries.add_time(cx, executor);
        self.summaries
            .add_batch(executor, output.as_ref().map_or(0, |batch| batch.rows));

        let stage = stage + 1;
        output.map(|batch| StageInput { stage, batch })
    }

    fn is_page_full(&self) -> bool {
        let holds_a_page = |operator: &dyn Operator| operator.rows_held() > self.paging_size;

        self.response.rows() >= self.paging_size
            || self.operators.iter().map(Box::as_ref).any(holds_a_page)
            || self.memory() >= PAGE_BYTES_MAX
    }
}

impl Task for Dag {
    fn scan_plan(&self) -> ScanPlan {
        self.scan.plan
    }

    fn rows_wanted(&self) -> usize {
        match (&self.filter, self.operators.first()) {
            (None, Some(first)) => first.rows_wanted(),
            _ => usize::MAX,
        }
    }

    fn column_count(&self) -> usize {
        self.column_count
    }

    fn consume(&mut self, cx: &mut EvalContext, pairs: PairRun<'_>) -> Result<Option<StageInput>> {
        let mut batch = self.scan.decode(cx, pairs)?;
        self.summaries.add_time(cx, 0);

        if let Some(filter) = &mut self.filter {
            let rows = filter.select(cx, &batch)?;
            batch.retain(&rows);
            self.scan.decode_rest(cx, pairs, &rows, &mut batch)?;

            self.summaries.add_time(cx, 1);
            self.summaries.add_batch(1, batch.rows);
        }

        self.summaries.add_batch(0, pairs.len());
        Ok(Some(StageInput { stage: 0, batch }))
    }

    fn feed(&mut self, cx: &mut EvalContext, input: &mut StageInput) -> Result<Option<StageInput>> {
        let Some(operator) = self.operators.get_mut(input.stage) else {
            self.response.add(cx, &input.batch)?;
            return Ok(None);
        };

        let output = operator.push(cx, &mut input.batch)?;
        Ok(self.pass_on(cx, input.stage, output))
    }

    fn drain(&mut self, cx: &Context) -> Option<StageInput> {
        let mut operators = self.operators.iter_mut().enumerate();
        let (stage, batch) = operators.find_map(|(stage, next)| Some((stage, next.drain()?)))?;

        self.pass_on(cx, stage, Some(batch))
    }

    fn fail(&mut self, cx: &Context, error: Error) -> Result<()> {
        // TiDB must not cache the error, because the memory limit may be raised.
        cx.is_volatile.set(true);

        self.operators.clear();
        self.response.fail(error);
        Ok(())
    }

    fn progress(&self) -> Progress {
        let mut operators = self.operators.iter();

        if self.response.has_failed() || operators.any(|operator| operator.rows_wanted() == 0) {
            Progress::Done
        } else if self.paging_size > 0 && self.is_page_full() {
            Progress::PageFull
        } else {
            Progress::More
        }
    }

    fn memory(&self) -> usize {
        let operators = self.operators.iter().map(|operator| operator.memory());

        self.response.memory() + operators.sum::<usize>()
    }

    fn take_rows(&mut self, cx: &mut Context) -> Result<Option<Vec<u8>>> {
        // A message must have all results of the rows so far.
        if self
            .operators
            .iter()
            .any(|operator| operator.rows_held() > 0)
        {
            return Ok(None);
        }

        self.response.take_streamed_rows(cx)
    }

    fn finish(self: Box<Self>, cx: &mut Context) -> Result<Vec<u8>> {
        self.response.finish(cx, self.summaries.finish())
    }
}

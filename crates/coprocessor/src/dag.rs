//! A DAG request: a scan, the operators above it, and the encoding of their rows.

use std::time::Duration;

use runtime::Instant;
use sql_expr::all_rows;
use sql_types::datum::{self, Integers};
use sql_types::time::Zone;
use sql_types::{Context, Error, FieldType, Result, chunk};
use tipb::{Chunk, DAGRequest, EncodeType, ExecType, SelectResponse, StreamResponse};

use crate::batch::{Batch, Pairs};
use crate::job::{JobOptions, Progress, ScanPlan, Task, encode};
use crate::operators::{self, Operator, Selection};
use crate::scan::{COLUMNS_MAX, Scan};
use crate::wire;

const EXECUTORS_MAX: usize = 32;
/// A page also ends when the job holds this much.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// What `EXPLAIN ANALYZE` shows of an executor.
#[derive(Clone, Copy, Default)]
struct Summary {
    /// Without that of the executors below it.
    time: Duration,
    rows: usize,
    batches: u64,
}

pub(crate) struct Dag {
    scan: Scan,
    /// A selection directly above the scan.
    filter: Option<Selection>,
    operators: Vec<Box<dyn Operator>>,
    /// The offset and the type of each output column.
    outputs: Vec<(usize, FieldType)>,
    response: SelectResponse,
    response_rows: usize,
    response_bytes: usize,
    paging_size: usize,
    is_streamed: bool,
    /// One for each executor, or none if they are not wanted.
    summaries: Vec<Summary>,
    timed_until: Instant,
}

impl Dag {
    pub(crate) fn new(cx: &mut Context, request: &DAGRequest, options: &JobOptions) -> Result<Dag> {
        cx.flags = request.get_flags();
        cx.zone = Zone::of(request.get_time_zone_name(), request.get_time_zone_offset())?;
        if request.has_div_precision_increment() {
            cx.div_precision_increment = request.get_div_precision_increment().min(30) as u8;
        }
        if request.has_max_warning_count() {
            cx.warnings_max = request.get_max_warning_count().min(u16::MAX.into()) as usize;
        }
        let (executors, offsets) = (request.get_executors(), request.get_output_offsets());
        if !(1..=EXECUTORS_MAX).contains(&executors.len()) || offsets.len() > COLUMNS_MAX {
            return Err(Error::plan(format!(
                "a plan has 1 to {EXECUTORS_MAX} executors, and at most {COLUMNS_MAX} outputs"
            )));
        }
        let (mut scan, mut rest) = (Scan::new(&executors[0])?, executors[1..].iter().peekable());
        let filter = rest.next_if(|it| it.get_tp() == ExecType::TypeSelection);
        let filter = filter
            .map(|it| Selection::new(cx, it.get_selection(), &scan.schema))
            .transpose()?;
        if let Some(filter) = &filter {
            scan.decode_first(&filter.inputs(scan.schema.len()));
        }
        let mut schema = scan.schema.clone();
        let operators = rest
            .map(|it| operators::build(cx, it, &mut schema))
            .collect::<Result<_>>()?;
        let output = |offset: &u32| match schema.get(*offset as usize) {
            Some(field_type) => Ok((*offset as usize, field_type.clone())),
            None => Err(Error::plan(format!(
                "the output offset {offset} is out of range"
            ))),
        };
        let mut response = SelectResponse::default();
        response.set_encode_type(match request.get_encode_type() {
            EncodeType::TypeChunk if !options.is_streamed => EncodeType::TypeChunk,
            _ => EncodeType::TypeDefault,
        });
        let summaries = if request.get_collect_execution_summaries() {
            executors.len()
        } else {
            0
        };
        Ok(Dag {
            scan,
            filter,
            operators,
            outputs: offsets.iter().map(output).collect::<Result<_>>()?,
            response,
            response_rows: 0,
            response_bytes: 0,
            paging_size: options.paging_size as usize,
            is_streamed: options.is_streamed,
            summaries: vec![Summary::default(); summaries],
            timed_until: cx.clock.now(),
        })
    }

    /// Counts a batch, and the time since the last one, towards an executor.
    fn record(&mut self, cx: &Context, executor: usize, rows: usize) {
        if let Some(summary) = self.summaries.get_mut(executor) {
            let before = std::mem::replace(&mut self.timed_until, cx.clock.now());
            summary.time += self.timed_until.saturating_duration_since(before);
            summary.rows += rows;
            summary.batches += 1;
        }
    }

    fn run(&mut self, cx: &mut Context, pairs: &Pairs) -> Result<()> {
        let mut batch = self.scan.decode(cx, pairs)?;
        self.record(cx, 0, batch.rows);
        if let Some(filter) = &mut self.filter {
            let rows = filter.select(cx, &batch)?;
            batch.retain(&rows);
            self.scan.decode_rest(cx, pairs, &rows, &mut batch)?;
            self.record(cx, 1, batch.rows);
        }
        self.feed(cx, 0, batch)
    }

    /// Passes rows to the operator at `index`, or after the last one to the response.
    fn feed(&mut self, cx: &mut Context, index: usize, rows: Batch) -> Result<()> {
        for batch in rows.divide() {
            match self.operators.get_mut(index) {
                Some(operator) => operator
                    .push(cx, batch)
                    .and_then(|it| self.pass_on(cx, index, it))?,
                None => self.write(cx, &batch)?,
            }
        }
        Ok(())
    }

    fn pass_on(&mut self, cx: &mut Context, index: usize, output: Option<Batch>) -> Result<()> {
        let executor = index + 1 + usize::from(self.filter.is_some());
        self.record(cx, executor, output.as_ref().map_or(0, |it| it.rows));
        output.map_or(Ok(()), |batch| self.feed(cx, index + 1, batch))
    }

    fn write(&mut self, cx: &Context, batch: &Batch) -> Result<()> {
        let columns = self
            .outputs
            .iter()
            .map(|(offset, field_type)| (&batch.columns[*offset], field_type));
        let bytes = columns.clone().map(|it| it.0.memory() * 5 / 4 + 32).sum();
        cx.check_size(bytes)?;
        let mut out = Vec::with_capacity(bytes);
        if self.response.get_encode_type() == EncodeType::TypeChunk {
            columns.for_each(|(column, field_type)| chunk::encode(column, field_type, &mut out));
        } else {
            for row in all_rows(batch.rows) {
                for (column, field_type) in columns.clone() {
                    datum::encode(
                        &column.value((*row).into()),
                        field_type,
                        (&cx.zone, Integers::Fixed),
                        &mut out,
                    );
                }
            }
        }
        self.response_rows += batch.rows;
        self.response_bytes += out.len();
        self.response.mut_chunks().push_default().set_rows_data(out);
        Ok(())
    }

    fn flush(&mut self, cx: &mut Context) -> Result<()> {
        for index in 0..self.operators.len() {
            if let Some(held) = self.operators[index].finish() {
                self.pass_on(cx, index, Some(held))?;
            }
        }
        Ok(())
    }

    /// Moves the rows, the warnings and the error so far into a `StreamResponse`.
    fn stream_message(&mut self, cx: &mut Context) -> Result<Vec<u8>> {
        let (mut message, mut rows) = (StreamResponse::default(), Chunk::default());
        for chunk in self.response.take_chunks() {
            rows.mut_rows_data().extend(chunk.get_rows_data());
        }
        if rows.has_rows_data() {
            message.set_data(encode(&rows)?);
        }
        if cx.warning_count > 0 {
            message.set_warning_count(std::mem::take(&mut cx.warning_count) as i64);
            message.set_warnings(cx.warnings.drain(..).map(Into::into).collect());
        }
        (message.error, self.response_bytes) = (self.response.error.clone(), 0);
        encode(&message)
    }

    fn fail(&mut self, cx: &Context, error: Error) {
        // The memory limit may be raised.
        cx.is_volatile.set(true);
        self.operators.clear();
        self.response.clear_chunks();
        self.response.set_error(error.into());
    }
}

impl Task for Dag {
    fn scan_plan(&self) -> ScanPlan {
        self.scan.plan
    }

    fn rows_wanted(&self) -> usize {
        let first = self.operators.first().filter(|_| self.filter.is_none());
        first.map_or(usize::MAX, |it| it.rows_wanted())
    }

    fn process(&mut self, cx: &mut Context, pairs: &Pairs) -> Result<Progress> {
        self.run(cx, pairs)
            .unwrap_or_else(|error| self.fail(cx, error));
        if self.response.has_error() || self.operators.iter().any(|it| it.rows_wanted() == 0) {
            return Ok(Progress::Done);
        }
        let is_full = self.response_rows >= self.paging_size
            || self
                .operators
                .iter()
                .any(|it| it.rows_held() > self.paging_size)
            || self.memory() >= PAGE_BYTES_MAX;
        Ok(if self.paging_size > 0 && is_full {
            Progress::PageFull
        } else {
            Progress::More
        })
    }

    fn memory(&self) -> usize {
        self.response_bytes + self.operators.iter().map(|it| it.memory()).sum::<usize>()
    }

    fn take_rows(&mut self, cx: &mut Context) -> Result<Option<Vec<u8>>> {
        let has_rows = self.is_streamed && !self.response.chunks.is_empty();
        let is_complete = self.operators.iter().all(|it| it.rows_held() == 0);
        (has_rows && is_complete)
            .then(|| self.stream_message(cx))
            .transpose()
    }

    fn finish(mut self: Box<Self>, cx: &mut Context) -> Result<Vec<u8>> {
        self.flush(cx).unwrap_or_else(|error| self.fail(cx, error));
        if self.is_streamed {
            return self.stream_message(cx);
        }
        let (mut response, mut time) = (self.response, Duration::ZERO);
        response.set_warnings(cx.warnings.drain(..).map(Into::into).collect());
        response.set_warning_count(cx.warning_count as i64);
        for summary in self.summaries {
            time += summary.time;
            let message = response.mut_execution_summaries().push_default();
            message.set_time_processed_ns(time.as_nanos() as u64);
            message.set_num_produced_rows(summary.rows as u64);
            message.set_num_iterations(summary.batches.max(1));
        }
        wire::encode_select(response)
    }
}

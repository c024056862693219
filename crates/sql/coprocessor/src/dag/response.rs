//! Encodes the rows, the warnings and the error of a DAG request.

use sql_expr::EvalContext;
use sql_types::datum::{self, Integers};
use sql_types::{Column, Context, Error, FieldType, Result, chunk};
use tipb::{
    Chunk, DAGRequest, EncodeType, ExecutorExecutionSummary, SelectResponse, StreamResponse,
};

use super::index_lookup::IndexLookup;
use crate::batch::Batch;
use crate::job::JobOptions;
use crate::scan::COLUMNS_MAX;
use crate::wire::{self, encode};

/// The header of an encoded column.
const COLUMN_HEADER_BYTES: usize = 32;

/// Where the rows go.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    /// `SelectResponse.chunks`
    Result,
    /// `SelectResponse.intermediate_outputs`
    HandedBack,
    /// A `StreamResponse` after each batch.
    Stream,
}

struct OutputColumn {
    offset: usize,
    field_type: FieldType,
}

pub(super) struct Response {
    destination: Destination,
    encode_type: EncodeType,
    columns: Vec<OutputColumn>,

    chunks: Vec<Chunk>,
    chunk_bytes: usize,
    rows: usize,
    error: Option<tipb::Error>,
}

fn output_columns(offsets: &[u32], schema: &[FieldType]) -> Result<Vec<OutputColumn>> {
    if offsets.len() > COLUMNS_MAX {
        return Err(Error::plan(format!(
            "a plan has at most {COLUMNS_MAX} outputs"
        )));
    }

    let column = |offset: &u32| match schema.get(*offset as usize) {
        Some(field_type) => Ok(OutputColumn {
            offset: *offset as usize,
            field_type: field_type.clone(),
        }),
        None => Err(Error::plan(format!(
            "the output offset {offset} is out of range"
        ))),
    };
    offsets.iter().map(column).collect()
}

/// Returns about the encoded size of a column. A decimal takes a quarter more than in memory.
fn encoded_size(column: &Column) -> usize {
    COLUMN_HEADER_BYTES + column.memory() * 5 / 4
}

impl Response {
    /// `schema` has the types of the rows that it will get.
    pub(super) fn new(
        request: &DAGRequest,
        options: &JobOptions,
        lookup: Option<&IndexLookup<'_>>,
        schema: &[FieldType],
    ) -> Result<Response> {
        let (destination, offsets) = match (lookup, options.is_streamed) {
            (None, false) => (Destination::Result, request.get_output_offsets()),
            (None, true) => (Destination::Stream, request.get_output_offsets()),
            (Some(lookup), false) => (Destination::HandedBack, lookup.channel.get_output_offsets()),
            (Some(_), true) => return Err(Error::plan("an IndexLookUp cannot be streamed")),
        };
        let encode_type = match request.get_encode_type() {
            EncodeType::TypeChunk if !options.is_streamed => EncodeType::TypeChunk,
            _ => EncodeType::TypeDefault,
        };

        Ok(Response {
            destination,
            encode_type,
            columns: output_columns(offsets, schema)?,
            chunks: Vec::new(),
            chunk_bytes: 0,
            rows: 0,
            error: None,
        })
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    pub(super) fn memory(&self) -> usize {
        self.chunk_bytes
    }

    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    pub(super) fn fail(&mut self, error: Error) {
        self.chunks.clear();
        self.error = Some(error.into());
    }

    pub(super) fn add(&mut self, cx: &mut EvalContext, batch: &Batch) -> Result<()> {
        let columns = || {
            let outputs = self.columns.iter();
            outputs.map(|output| (&batch.columns[output.offset], &output.field_type))
        };
        let size = columns().map(|(column, _)| encoded_size(column)).sum();
        cx.meter.reserve(size)?;

        let mut bytes = Vec::with_capacity(size);
        if self.encode_type == EncodeType::TypeChunk {
            for (column, field_type) in columns() {
                chunk::encode(column, field_type, &mut bytes);
            }
        } else {
            let encoding = (&cx.zone, Integers::Fixed);
            for row in 0..batch.rows {
                for (column, field_type) in columns() {
                    datum::encode(&column.value(row), field_type, encoding, &mut bytes);
                }
            }
        }

        self.rows += batch.rows;
        self.chunk_bytes += bytes.len();
        self.chunks.push_mut(Chunk::default()).set_rows_data(bytes);
        Ok(())
    }

    /// Returns the next message of a stream, if there are rows for one.
    pub(super) fn take_streamed_rows(&mut self, cx: &mut Context) -> Result<Option<Vec<u8>>> {
        if self.destination != Destination::Stream || self.chunks.is_empty() {
            return Ok(None);
        }

        self.stream_message(cx).map(Some)
    }

    /// Moves the rows, the warnings and the error so far into a `StreamResponse`.
    fn stream_message(&mut self, cx: &mut Context) -> Result<Vec<u8>> {
        let mut rows = Chunk::default();
        for chunk in self.chunks.drain(..) {
            rows.mut_rows_data().extend(chunk.get_rows_data());
        }
        self.chunk_bytes = 0;

        let mut message = StreamResponse::default();
        if rows.has_rows_data() {
            message.set_data(encode(&rows)?);
        }
        if cx.warning_count > 0 {
            message.set_warning_count(std::mem::take(&mut cx.warning_count) as i64);
            message.set_warnings(cx.warnings.drain(..).map(Into::into).collect());
        }
        message.error = self.error.clone().into();

        encode(&message)
    }

    pub(super) fn finish(
        mut self,
        cx: &mut Context,
        summaries: Vec<ExecutorExecutionSummary>,
    ) -> Result<Vec<u8>> {
        let mut message = SelectResponse::default();

        match self.destination {
            Destination::Stream => return self.stream_message(cx),
            Destination::Result => message.set_chunks(self.chunks.into()),
            Destination::HandedBack => {
                // TiDB expects one output for each channel, even if it is empty.
                let output = message.intermediate_outputs.push_default();
                output.set_encode_type(self.encode_type);
                output.set_chunks(self.chunks.into());
            }
        }

        message.error = self.error.into();
        message.set_encode_type(self.encode_type);
        message.set_warnings(cx.warnings.drain(..).map(Into::into).collect());
        message.set_warning_count(cx.warning_count as i64);
        message.set_execution_summaries(summaries.into());
        wire::encode_select(message)
    }
}

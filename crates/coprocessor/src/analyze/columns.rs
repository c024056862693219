//! The statistics of the columns of a table.
//!
//! Version 2 samples whole rows, and also summarises groups of columns. Version 1 samples each
//! column on its own, and has a histogram for an integer primary key. Strings count by their sort
//! keys. A value is encoded alike in both row formats, so it counts once.

use std::collections::BTreeMap;

use sql_types::datum::{self, Integers};
use sql_types::{Context, Error, Result, Value};
use tipb::{AnalyzeColumnsResp, AnalyzeReq, AnalyzeType, RowSampleCollector, SampleCollector};

use super::sketches::{DistinctSketch, FrequencySketch, Histogram};
use crate::batch::{Batch, Pairs};
use crate::job::encode;
use crate::scan::Scan;
use crate::wire;

/// The memory of a sample beside its bytes: its entry in the map, and its allocation.
const SAMPLE_OVERHEAD: usize = 64;

/// Keeps the rows with the largest random weights.
struct Reservoir {
    size: usize,
    /// The encoded samples, by weight and row number.
    rows: BTreeMap<(i64, i64), Vec<u8>>,
    memory: usize,
}

impl Reservoir {
    fn new(size: usize) -> Reservoir {
        Reservoir {
            size,
            rows: BTreeMap::new(),
            memory: 0,
        }
    }

    /// Calls `sample` only if the row is kept.
    fn offer(&mut self, rank: (i64, i64), sample: impl FnOnce() -> Result<Vec<u8>>) -> Result<()> {
        if self.rows.len() >= self.size {
            let Some(least) = self.rows.first_entry().filter(|entry| *entry.key() < rank) else {
                return Ok(());
            };
            self.memory -= SAMPLE_OVERHEAD + least.remove().len();
        }

        let sample = sample()?;
        self.memory += SAMPLE_OVERHEAD + sample.len();
        self.rows.insert(rank, sample);
        Ok(())
    }

    /// Returns the samples in the order of the scan.
    fn finish(self) -> Vec<Vec<u8>> {
        let mut rows = Vec::from_iter(self.rows);
        rows.sort_by_key(|((_, number), _)| *number);
        rows.into_iter().map(|(_, sample)| sample).collect()
    }
}

/// The summary of one column or of a group.
struct Summary {
    offsets: Vec<usize>,
    nulls: i64,
    bytes: i64,
    distinct: DistinctSketch,
}

enum Samples {
    /// With the probability of a row, unless the size of the sample is given.
    Rows(Reservoir, Option<f64>),
    /// One entry for each summary, and the histogram of the primary key.
    Columns(Vec<(Reservoir, FrequencySketch)>, Option<Histogram>),
}

pub(super) struct ColumnStatistics {
    scan: Scan,
    rows: i64,
    summaries: Vec<Summary>,
    samples: Samples,
    /// The datum of each column of the current row, and what is hashed for it.
    datums: Vec<Vec<u8>>,
    hashed: Vec<Vec<u8>>,
}

impl ColumnStatistics {
    pub(super) fn new(cx: &mut Context, request: &AnalyzeReq) -> Result<ColumnStatistics> {
        let (samples_rows, request) = (
            request.get_tp() == AnalyzeType::TypeFullSampling,
            request.get_col_req(),
        );
        let (columns, size) = (
            request.get_columns_info(),
            request.get_sample_size().max(0) as usize,
        );
        let first = columns
            .first()
            .ok_or_else(|| Error::plan("ANALYZE needs a column"))?;
        let has_histogram = !samples_rows && first.get_pk_handle();
        let mut groups =
            Vec::from_iter((usize::from(has_histogram)..columns.len()).map(|it| vec![it]));
        let samples = if samples_rows {
            let more = request.get_column_groups().iter();
            groups.extend(more.map(|it| it.column_offsets.iter().map(|it| *it as usize).collect()));
            match size {
                0 => Samples::Rows(Reservoir::new(usize::MAX), Some(request.get_sample_rate())),
                _ => Samples::Rows(Reservoir::new(size), None),
            }
        } else {
            let (depth, width) = (request.get_cmsketch_depth(), request.get_cmsketch_width());
            let each = groups.iter().map(|_| {
                Ok((
                    Reservoir::new(size),
                    FrequencySketch::new(cx, depth, width)?,
                ))
            });
            Samples::Columns(
                each.collect::<Result<_>>()?,
                has_histogram.then(|| Histogram::new(request.get_bucket_size())),
            )
        };
        if groups.iter().flatten().any(|it| *it >= columns.len()) {
            return Err(Error::plan("the offset in a column group is out of range"));
        }
        let summary = |offsets| Summary {
            offsets,
            nulls: 0,
            bytes: 0,
            distinct: DistinctSketch::new(request.get_sketch_size()),
        };
        Ok(ColumnStatistics {
            scan: Scan::of_table(columns, request.get_primary_column_ids())?,
            rows: 0,
            summaries: groups.into_iter().map(summary).collect(),
            samples,
            datums: vec![Vec::new(); columns.len()],
            hashed: vec![Vec::new(); columns.len()],
        })
    }

    fn encode_row(&mut self, cx: &Context, batch: &Batch, row: usize) {
        for (offset, field_type) in self.scan.schema.iter().enumerate() {
            let (value, out, hashed) = (
                batch.columns[offset].value(row),
                &mut self.datums[offset],
                &mut self.hashed[offset],
            );
            let sort_key = match &value {
                Value::String(text) => Some(field_type.collation.sort_key(text)),
                _ => None,
            };
            let (stored, integers, bare) = match &self.samples {
                Samples::Rows(..) => (None, Integers::Fixed, sort_key),
                Samples::Columns(_, Some(_)) if offset == 0 => (None, Integers::Fixed, None),
                Samples::Columns(..) => (sort_key.map(Value::String), Integers::Compact, None),
            };
            out.clear();
            datum::encode(
                stored.as_ref().unwrap_or(&value),
                field_type,
                (&cx.zone, integers),
                out,
            );
            bare.as_deref().unwrap_or(out).clone_into(hashed);
        }
    }

    pub(super) fn add(&mut self, cx: &mut Context, pairs: &Pairs) -> Result<()> {
        let (batch, rng, mut joined) = (self.scan.decode(cx, pairs)?, cx.rng.fork(), Vec::new());
        for row in 0..batch.rows {
            self.encode_row(cx, &batch, row);
            self.rows += 1;
            for summary in &mut self.summaries {
                if matches!(summary.offsets[..], [only] if datum::is_null(&self.datums[only])) {
                    summary.nulls += 1;
                    continue;
                }
                joined.clear();
                for offset in &summary.offsets {
                    joined.extend_from_slice(&self.hashed[*offset]);
                    summary.bytes += self.datums[*offset].len() as i64 - 1;
                }
                summary.distinct.add(&joined);
            }
            let weight = rng.below(i64::MAX as u64) as i64;
            match &mut self.samples {
                Samples::Rows(_, Some(rate)) if weight as f64 > *rate * i64::MAX as f64 => {}
                Samples::Rows(rows, rate) => {
                    let weight = if rate.is_some() { 0 } else { weight };
                    let sample = || wire::encode_row_sample(&self.datums, weight);
                    rows.offer((weight, self.rows), sample)?;
                }
                Samples::Columns(each, histogram) => {
                    histogram.iter_mut().for_each(|it| it.add(&self.datums[0]));
                    let datums = self.datums.chunks(1).skip(histogram.iter().count());
                    for ((rows, frequencies), cell) in each
                        .iter_mut()
                        .zip(datums)
                        .filter(|it| !datum::is_null(&it.1[0]))
                    {
                        rows.offer((weight, self.rows), || Ok(cell[0].clone()))?;
                        frequencies.add(&cell[0], 1);
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn memory(&self) -> usize {
        let samples = match &self.samples {
            Samples::Rows(rows, _) => rows.memory,
            Samples::Columns(each, histogram) => each
                .iter()
                .map(|it| it.0.memory)
                .chain(histogram.iter().map(Histogram::memory))
                .sum(),
        };
        samples
            + self
                .summaries
                .iter()
                .map(|it| it.distinct.memory())
                .sum::<usize>()
    }

    /// Returns the encoded `AnalyzeColumnsResp`.
    pub(super) fn finish(self) -> Result<Vec<u8>> {
        match self.samples {
            Samples::Rows(rows, _) => {
                let mut collector = RowSampleCollector::default();
                collector.set_count(self.rows);
                for summary in self.summaries {
                    collector.null_counts.push(summary.nulls);
                    collector.total_size.push(summary.bytes);
                    collector.fm_sketch.push(summary.distinct.finish());
                }
                wire::encode_row_samples(&collector, rows.finish())
            }
            Samples::Columns(each, histogram) => {
                let mut response = AnalyzeColumnsResp::default();
                response.set_pk_hist(histogram.map(|it| it.finish(1)).unwrap_or_default());
                for (summary, (rows, frequencies)) in self.summaries.into_iter().zip(each) {
                    let collector: &mut SampleCollector = response.collectors.push_default();
                    collector.set_samples(rows.finish().into());
                    collector.set_null_count(summary.nulls);
                    collector.set_count(self.rows - summary.nulls);
                    collector.set_total_size(summary.bytes);
                    collector.set_fm_sketch(summary.distinct.finish());
                    collector.cm_sketch = frequencies.finish().into();
                }
                encode(&response)
            }
        }
    }
}

//! The statistics of the columns of a table.
//!
//! Version 2 samples whole rows, and also summarises groups of columns. Version 1 samples each
//! column on its own, and has a histogram for an integer primary key. Strings count by their sort
//! keys. A value is encoded alike in both row formats, so it counts once.

use std::collections::BTreeMap;

use sql_expr::EvalContext;
use sql_types::datum::{self, Integers};
use sql_types::{Context, Error, Result, Value};
use tipb::{AnalyzeColumnsReq, AnalyzeColumnsResp, AnalyzeReq, AnalyzeType, RowSampleCollector};

use super::sketches::{DistinctSketch, FrequencySketch, Histogram};
use crate::batch::{Batch, PairRun};
use crate::scan::Scan;
use crate::wire::{self, encode};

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

/// The samples of version 2.
struct RowSamples {
    reservoir: Reservoir,
    /// The probability of a row, unless the size of the sample is given.
    rate: Option<f64>,
}

/// The samples of version 1.
struct ColumnSamples {
    /// One entry for each summary.
    columns: Vec<(Reservoir, FrequencySketch)>,
    /// The first column has no summary if it is an integer primary key.
    key_histogram: Option<Histogram>,
}

enum Samples {
    Rows(RowSamples),
    Columns(ColumnSamples),
}

impl RowSamples {
    fn new(request: &AnalyzeColumnsReq) -> RowSamples {
        match request.get_sample_size() {
            ..=0 => RowSamples {
                reservoir: Reservoir::new(usize::MAX),
                rate: Some(request.get_sample_rate()),
            },
            size => RowSamples {
                reservoir: Reservoir::new(size as usize),
                rate: None,
            },
        }
    }

    fn offer(&mut self, weight: i64, row_number: i64, datums: &[Vec<u8>]) -> Result<()> {
        // TiDB needs the weights only to merge reservoirs.
        let weight = match self.rate {
            Some(rate) if weight as f64 > rate * i64::MAX as f64 => return Ok(()),
            Some(_) => 0,
            None => weight,
        };

        let sample = || wire::encode_row_sample(datums, weight);
        self.reservoir.offer((weight, row_number), sample)
    }
}

impl ColumnSamples {
    fn new(cx: &mut Context, request: &AnalyzeColumnsReq) -> Result<ColumnSamples> {
        let infos = request.get_columns_info();
        let has_integer_key = infos.first().is_some_and(|first| first.get_pk_handle());
        let size = request.get_sample_size().max(0) as usize;
        let depth = request.get_cmsketch_depth();
        let width = request.get_cmsketch_width();

        let mut columns = Vec::new();
        for _ in usize::from(has_integer_key)..infos.len() {
            columns.push((
                Reservoir::new(size),
                FrequencySketch::new(cx, depth, width)?,
            ));
        }

        Ok(ColumnSamples {
            columns,
            key_histogram: has_integer_key.then(|| Histogram::new(request.get_bucket_size())),
        })
    }

    fn offer(&mut self, weight: i64, row_number: i64, datums: &[Vec<u8>]) -> Result<()> {
        let mut datums = datums.iter();
        if let Some(histogram) = &mut self.key_histogram
            && let Some(key) = datums.next()
        {
            histogram.add(key);
        }

        for ((reservoir, frequencies), datum) in self.columns.iter_mut().zip(datums) {
            if !datum::is_null(datum) {
                reservoir.offer((weight, row_number), || Ok(datum.clone()))?;
                frequencies.add(datum, 1);
            }
        }
        Ok(())
    }

    fn memory(&self) -> usize {
        let reservoirs = self.columns.iter().map(|(reservoir, _)| reservoir.memory);

        reservoirs.sum::<usize>() + self.key_histogram.as_ref().map_or(0, Histogram::memory)
    }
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
        let samples_rows = request.get_tp() == AnalyzeType::TypeFullSampling;
        let request = request.get_col_req();
        let columns = request.get_columns_info();
        if columns.is_empty() {
            return Err(Error::plan("ANALYZE needs a column"));
        }

        let mut groups = Vec::from_iter((0..columns.len()).map(|offset| vec![offset]));
        let samples = if samples_rows {
            for group in request.get_column_groups() {
                let offsets = group.column_offsets.iter();
                groups.push(offsets.map(|offset| *offset as usize).collect());
            }
            Samples::Rows(RowSamples::new(request))
        } else {
            let samples = ColumnSamples::new(cx, request)?;
            if samples.key_histogram.is_some() {
                groups.remove(0);
            }
            Samples::Columns(samples)
        };
        if groups
            .iter()
            .flatten()
            .any(|offset| *offset >= columns.len())
        {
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

    pub(super) fn summary_count(&self) -> usize {
        self.summaries.len()
    }

    /// Fills `datums` and `hashed`.
    fn encode_row(&mut self, cx: &Context, batch: &Batch, row: usize) {
        for (offset, field_type) in self.scan.schema.iter().enumerate() {
            let value = batch.columns[offset].value(row);
            let sort_key = match &value {
                Value::String(text) => Some(field_type.collation.sort_key(text)),
                _ => None,
            };

            let datum = &mut self.datums[offset];
            datum.clear();
            let mut encode = |value: &Value<'_>, integers| {
                datum::encode(value, field_type, (&cx.zone, integers), datum);
            };

            // Version 2 samples a string and hashes its sort key. Version 1 has the datum of the
            // sort key for both.
            let mut bare_key = None;
            match &self.samples {
                Samples::Rows(_) => {
                    encode(&value, Integers::Fixed);
                    bare_key = sort_key;
                }
                Samples::Columns(samples) if offset == 0 && samples.key_histogram.is_some() => {
                    encode(&value, Integers::Fixed);
                }
                Samples::Columns(_) => match sort_key {
                    Some(key) => encode(&Value::String(key), Integers::Compact),
                    None => encode(&value, Integers::Compact),
                },
            }

            let hashed = bare_key.as_deref().unwrap_or(datum);
            hashed.clone_into(&mut self.hashed[offset]);
        }
    }

    /// Adds the current row to each summary. `joined` is a buffer.
    fn summarize_row(&mut self, joined: &mut Vec<u8>) {
        for summary in &mut self.summaries {
            if matches!(summary.offsets[..], [only] if datum::is_null(&self.datums[only])) {
                summary.nulls += 1;
                continue;
            }

            joined.clear();
            for offset in &summary.offsets {
                joined.extend_from_slice(&self.hashed[*offset]);

                // The flag of a datum does not count.
                summary.bytes += self.datums[*offset].len() as i64 - 1;
            }
            summary.distinct.add(joined);
        }
    }

    pub(super) fn add(&mut self, cx: &mut EvalContext, pairs: PairRun<'_>) -> Result<()> {
        let batch = self.scan.decode(cx, pairs)?;
        let rng = cx.rng.fork();
        let mut joined = Vec::new();

        for row in 0..batch.rows {
            self.rows += 1;
            self.encode_row(cx, &batch, row);
            self.summarize_row(&mut joined);

            let weight = rng.below(i64::MAX as u64) as i64;
            match &mut self.samples {
                Samples::Rows(samples) => samples.offer(weight, self.rows, &self.datums)?,
                Samples::Columns(samples) => samples.offer(weight, self.rows, &self.datums)?,
            }
        }
        Ok(())
    }

    pub(super) fn memory(&self) -> usize {
        let samples = match &self.samples {
            Samples::Rows(samples) => samples.reservoir.memory,
            Samples::Columns(samples) => samples.memory(),
        };
        let sketches = self
            .summaries
            .iter()
            .map(|summary| summary.distinct.memory());

        samples + sketches.sum::<usize>()
    }

    /// Returns the encoded `AnalyzeColumnsResp`.
    pub(super) fn finish(self) -> Result<Vec<u8>> {
        match self.samples {
            Samples::Rows(samples) => encode_version_2(samples, self.summaries, self.rows),
            Samples::Columns(samples) => encode_version_1(samples, self.summaries, self.rows),
        }
    }
}

fn encode_version_2(samples: RowSamples, summaries: Vec<Summary>, rows: i64) -> Result<Vec<u8>> {
    let mut collector = RowSampleCollector::default();
    collector.set_count(rows);

    for summary in summaries {
        collector.null_counts.push(summary.nulls);
        collector.total_size.push(summary.bytes);
        collector.fm_sketch.push(summary.distinct.finish());
    }
    wire::encode_row_samples(&collector, samples.reservoir.finish())
}

fn encode_version_1(samples: ColumnSamples, summaries: Vec<Summary>, rows: i64) -> Result<Vec<u8>> {
    let mut response = AnalyzeColumnsResp::default();
    let key_histogram = samples.key_histogram.map(|histogram| histogram.finish(1));
    response.set_pk_hist(key_histogram.unwrap_or_default());

    for (summary, (reservoir, frequencies)) in summaries.into_iter().zip(samples.columns) {
        let collector = response.collectors.push_default();
        collector.set_samples(reservoir.finish().into());
        collector.set_null_count(summary.nulls);
        collector.set_count(rows - summary.nulls);
        collector.set_total_size(summary.bytes);
        collector.set_fm_sketch(summary.distinct.finish());
        collector.cm_sketch = frequencies.finish().into();
    }
    encode(&response)
}

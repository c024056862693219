//! The statistics of an index or of a common handle. A value is the first datums of a key.

use std::collections::BTreeSet;

use sql_types::{Context, Result, datum};
use tipb::{AnalyzeIndexReq, AnalyzeIndexResp};

use super::sketches::{DistinctSketch, FrequencySketch, Histogram};

/// The memory of a frequent value beside its bytes.
const FREQUENT_VALUE_BYTES: usize = 64;

/// Returns the datums in a key.
type DatumsOf = fn(&[u8]) -> Result<&[u8]>;

pub(super) struct IndexStatistics {
    request: AnalyzeIndexReq,
    datums_of: DatumsOf,
    histogram: Histogram,
    distinct: DistinctSketch,
    frequencies: FrequencySketch,
    /// The most frequent values before the last one, with their counts.
    frequent: BTreeSet<(i64, Vec<u8>)>,
}

impl IndexStatistics {
    pub(super) fn new(
        cx: &mut Context,
        request: &AnalyzeIndexReq,
        datums_of: DatumsOf,
    ) -> Result<Self> {
        Ok(IndexStatistics {
            request: request.clone(),
            datums_of,
            histogram: Histogram::new(request.get_bucket_size()),
            distinct: DistinctSketch::new(request.get_sketch_size()),
            frequencies: FrequencySketch::new(
                cx,
                request.get_cmsketch_depth(),
                request.get_cmsketch_width(),
            )?,
            frequent: BTreeSet::new(),
        })
    }

    /// Ranks the last value, unless `next` repeats it.
    fn end_run(&mut self, next: Option<&[u8]>) {
        // Only version 2 of the statistics has the most frequent values.
        if let Some((value, count)) = self.histogram.last()
            && self.request.get_version() >= 2
            && Some(value) != next
        {
            self.frequent.insert((count, value.to_vec()));
        }

        if self.frequent.len() as i64 > self.request.get_top_n_size().into() {
            self.frequent.pop_first();
        }
    }

    pub(super) fn add(&mut self, key: &[u8]) -> Result<()> {
        let datums = (self.datums_of)(key)?;

        // TiDB also estimates conditions on the first columns alone, so each prefix is counted.
        let mut end = 0;
        for _ in 0..self.request.get_num_columns() {
            end += datum::split(&mut &datums[end..])?.len();
            self.frequencies.add(&datums[..end], 1);
        }

        let value = &datums[..end];
        self.end_run(Some(value));
        self.histogram.add(value);
        self.distinct.add(value);
        Ok(())
    }

    pub(super) fn memory(&self) -> usize {
        let value_bytes = self.frequent.last().map_or(0, |(_, value)| value.len());
        let frequent = self.frequent.len() * (FREQUENT_VALUE_BYTES + value_bytes);

        self.histogram.memory() + self.distinct.memory() + frequent
    }

    pub(super) fn finish(mut self) -> AnalyzeIndexResp {
        self.end_run(None);
        for (count, value) in self.frequent {
            self.frequencies.single_out(value, count);
        }

        let mut response = AnalyzeIndexResp::default();
        response.set_hist(self.histogram.finish(self.request.get_version()));
        response.cms = self.frequencies.finish().into();
        response
            .mut_collector()
            .set_fm_sketch(self.distinct.finish());
        response
    }
}

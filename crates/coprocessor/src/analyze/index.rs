//! The statistics of an index or of a common handle. A value is the first datums of a key.

use std::collections::BTreeSet;

use sql_types::{Context, Result, datum};
use tipb::{AnalyzeIndexReq, AnalyzeIndexResp};

use super::sketches::{DistinctSketch, FrequencySketch, Histogram};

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
        let last = self
            .histogram
            .last()
            .filter(|it| self.request.get_version() >= 2 && Some(it.0) != next);
        self.frequent
            .extend(last.map(|(value, count)| (count, value.to_vec())));
        if self.frequent.len() as i64 > self.request.get_top_n_size().into() {
            self.frequent.pop_first();
        }
    }

    pub(super) fn add(&mut self, key: &[u8]) -> Result<()> {
        let (datums, mut end) = ((self.datums_of)(key)?, 0);
        for _ in 0..self.request.get_num_columns() {
            end += datum::split(&mut &datums[end..])?.len();
            self.frequencies.add(&datums[..end], 1);
        }
        self.end_run(Some(&datums[..end]));
        self.histogram.add(&datums[..end]);
        self.distinct.add(&datums[..end]);
        Ok(())
    }

    pub(super) fn memory(&self) -> usize {
        let frequent = self.frequent.len() * self.frequent.last().map_or(0, |it| 64 + it.1.len());
        self.histogram.memory() + self.distinct.memory() + frequent
    }

    pub(super) fn finish(mut self) -> AnalyzeIndexResp {
        self.end_run(None);
        self.frequent
            .into_iter()
            .for_each(|(count, value)| self.frequencies.single_out(value, count));
        let mut response = AnalyzeIndexResp::default();
        response.set_hist(self.histogram.finish(self.request.get_version()));
        response.cms = self.frequencies.finish().into();
        response
            .mut_collector()
            .set_fm_sketch(self.distinct.finish());
        response
    }
}

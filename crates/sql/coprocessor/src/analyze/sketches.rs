//! Summaries of many values. TiDB merges and probes them, so their hash and their rules are fixed.

use std::collections::BTreeSet;

use sql_types::{Context, Result};
use tipb::{Bucket, CMSketch, FMSketch};

fn hash(value: &[u8]) -> (u64, u64) {
    mur3::murmurhash3_x64_128(value, 0)
}

/// A Flajolet-Martin sketch for the number of distinct values.
#[derive(Clone)]
pub(super) struct DistinctSketch {
    size_max: usize,
    /// A hash is kept if these bits are zero. Each further bit drops half of the hashes.
    mask: u64,
    hashes: BTreeSet<u64>,
}

impl DistinctSketch {
    pub(super) fn new(size_max: i64) -> DistinctSketch {
        DistinctSketch {
            size_max: size_max.max(0) as usize,
            mask: 0,
            hashes: BTreeSet::new(),
        }
    }

    pub(super) fn add(&mut self, value: &[u8]) {
        let (hash, _) = hash(value);

        if hash & self.mask == 0 && self.hashes.insert(hash) && self.hashes.len() > self.size_max {
            self.mask = self.mask << 1 | 1;
            self.hashes.retain(|hash| hash & self.mask == 0);
        }
    }

    pub(super) fn memory(&self) -> usize {
        16 * self.hashes.len()
    }

    pub(super) fn finish(self) -> FMSketch {
        let mut message = FMSketch::default();
        message.set_mask(self.mask);
        message.set_hashset(self.hashes.into_iter().collect());
        message
    }
}

/// A count-min sketch for the frequency of each value.
pub(super) struct FrequencySketch(CMSketch);

impl FrequencySketch {
    pub(super) fn new(cx: &mut Context, depth: i32, width: i32) -> Result<FrequencySketch> {
        let width = width.max(0) as usize;

        let mut message = CMSketch::default();
        for _ in (0..depth).take_while(|_| width > 0) {
            cx.charge_plan(size_of::<CMSketch>() + 4 * width)?;
            message
                .mut_rows()
                .push_default()
                .set_counters(vec![0; width]);
        }
        Ok(FrequencySketch(message))
    }

    pub(super) fn add(&mut self, value: &[u8], count: i32) {
        let (mut position, step) = hash(value);

        for row in self.0.mut_rows().iter_mut() {
            let index = (position % row.counters.len() as u64) as usize;
            row.counters[index] = row.counters[index].saturating_add_signed(count);
            position = position.wrapping_add(step);
        }
    }

    /// Moves a frequent value from the counters to the list of exact counts.
    pub(super) fn single_out(&mut self, value: Vec<u8>, count: i64) {
        self.add(&value, (-count).try_into().unwrap_or(i32::MIN));

        let entry = self.0.mut_top_n().push_default();
        entry.set_data(value);
        entry.set_count(count as u64);
    }

    pub(super) fn finish(self) -> Option<CMSketch> {
        Some(self.0).filter(|sketch| !sketch.rows.is_empty())
    }
}

/// An equi-depth histogram of values that arrive in order. The counts are cumulative.
pub(super) struct Histogram {
    buckets_max: usize,
    /// A bucket with this many rows is full.
    depth: i64,
    buckets: Vec<Bucket>,
}

impl Histogram {
    pub(super) fn new(buckets_max: i64) -> Histogram {
        Histogram {
            buckets_max: buckets_max.max(1) as usize,
            depth: 1,
            buckets: Vec::new(),
        }
    }

    fn is_last_full(&self) -> bool {
        match &self.buckets[..] {
            [] => true,
            [only] => only.get_count() >= self.depth,
            [.., before, last] => last.get_count() - before.get_count() >= self.depth,
        }
    }

    /// Returns the last value and the number of its rows.
    pub(super) fn last(&self) -> Option<(&[u8], i64)> {
        self.buckets
            .last()
            .map(|bucket| (bucket.get_upper_bound(), bucket.get_repeats()))
    }

    pub(super) fn add(&mut self, value: &[u8]) {
        let count = self.buckets.last().map_or(0, Bucket::get_count) + 1;
        let repeats = match self.last() {
            Some((last_value, repeats)) if last_value == value => repeats,
            _ => 0,
        };

        // All rows of one value are in one bucket, however full that gets.
        let is_new_value = repeats == 0;
        if is_new_value && self.is_last_full() && self.buckets.len() >= self.buckets_max {
            self.merge_neighbours();
        }
        if is_new_value && self.is_last_full() {
            let bucket = self.buckets.push_mut(Bucket::default());
            bucket.set_lower_bound(value.to_vec());
        }

        if let Some(last) = self.buckets.last_mut() {
            value.clone_into(last.mut_upper_bound());
            last.set_count(count);
            last.set_repeats(repeats + 1);
            last.set_ndv(last.get_ndv() + i64::from(is_new_value));
        }
    }

    /// Halves the number of buckets, and doubles their depth.
    fn merge_neighbours(&mut self) {
        let merge = |neighbours: &[Bucket]| {
            let mut merged = neighbours[neighbours.len() - 1].clone();
            merged.set_lower_bound(neighbours[0].get_lower_bound().to_vec());
            merged.set_ndv(neighbours.iter().map(Bucket::get_ndv).sum());
            merged
        };

        self.buckets = self.buckets.chunks(2).map(merge).collect();
        self.depth *= 2;
    }

    pub(super) fn memory(&self) -> usize {
        let bound_bytes = self.last().map_or(0, |(value, _)| value.len());

        self.buckets.len() * (size_of::<Bucket>() + 2 * bound_bytes)
    }

    /// Only version 2 of the statistics has the distinct values of each bucket.
    pub(super) fn finish(mut self, version: i32) -> tipb::Histogram {
        let mut message = tipb::Histogram::default();
        message.set_ndv(self.buckets.iter().map(Bucket::get_ndv).sum());

        if version < 2 {
            for bucket in &mut self.buckets {
                bucket.set_ndv(0);
            }
        }
        message.set_buckets(self.buckets.into());
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_murmur3() {
        assert_eq!(hash(b"a"), (0x8555_5565_f659_7889, 0xe6b5_3a48_510e_895a));
    }

    #[test]
    fn histogram_merges_neighbours_and_keeps_a_value_in_one_bucket() {
        let mut histogram = Histogram::new(2);
        for value in [1, 2, 2, 3, 4, 5, 5] {
            histogram.add(&[value]);
        }

        let show = |bucket: Bucket| {
            (
                bucket.get_lower_bound()[0]..=bucket.get_upper_bound()[0],
                bucket.get_count(),
                bucket.get_repeats(),
                bucket.get_ndv(),
            )
        };
        let buckets = Vec::from_iter(histogram.finish(2).buckets.into_iter().map(show));
        assert_eq!(buckets, [(1..=4, 5, 1, 4), (5..=5, 7, 2, 1)]);
    }

    #[test]
    fn distinct_sketch_estimates_within_its_size() {
        let mut sketch = DistinctSketch::new(500);
        for number in 0..40_000_u32 {
            sketch.add(&(number / 2).to_le_bytes());
        }

        let size = sketch.hashes.len() as u64;
        let factor = sketch.mask + 1;
        assert!(size <= 500 && (16_000..24_000).contains(&(size * factor)));
    }
}

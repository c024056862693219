//! Estimates the bytes of the values that a pass removes, from a sample.
//!
//! A write record does not state the size of its value, and reading every value would cost more
//! than the pass itself.

use engine_traits::{Cf, KvEngine, ReadOptions};

/// A sample stands for at most this share of the values so far, so a few values are all read.
const SAMPLE_SHARE: u64 = 16;
/// With a higher weight, one large value in the sample would distort the estimate.
const SAMPLE_WEIGHT_MAX: u64 = 64;

/// The values of the default column family that a pass has removed from one range.
#[derive(Default)]
pub(crate) struct RemovedValues {
    count: u64,
    since_last_sample: u64,
    estimated_bytes: u64,
}

impl RemovedValues {
    /// Counts the value of `engine_key`, which the pass is about to delete.
    pub(crate) fn add<E: KvEngine>(
        &mut self,
        engine: &E,
        engine_key: &[u8],
    ) -> engine_traits::Result<()> {
        self.count += 1;
        self.since_last_sample += 1;

        let sample_weight = (self.count / SAMPLE_SHARE).min(SAMPLE_WEIGHT_MAX);
        if self.since_last_sample < sample_weight {
            return Ok(());
        }

        let options = ReadOptions {
            fill_cache: false,
            ..ReadOptions::default()
        };
        let bytes = engine.get_with(Cf::Default, engine_key, &options, <[u8]>::len)?;

        self.estimated_bytes += bytes.unwrap_or(0) as u64 * self.since_last_sample;
        self.since_last_sample = 0;
        Ok(())
    }

    /// Returns their size before compression.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        self.estimated_bytes
    }
}

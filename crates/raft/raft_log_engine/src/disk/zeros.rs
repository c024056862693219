//! Decides where to write zeros ahead of the log.
//!
//! The file system marks preallocated blocks as unwritten. The first sync of each must change that
//! mark, which costs more than the data of a small batch. Zeros change it for many blocks at once.
//! They read like unwritten blocks, so recovery sees no difference.

use std::ops::Range;

/// The zeros of one write. After a longer one, the kernel would cache the file in larger units, and
/// each sync would go through all blocks of its unit.
pub(super) static ZEROS: [u8; 64 << 10] = [0; _];

/// Zeros write the log twice, which pays only while several batches share one write of them.
const SMALL_BATCH_BYTES: u64 = 16 << 10;

/// The latest batch has this part in the mean size of the batches.
const MEAN_BATCHES: u64 = 8;

/// The space ahead of a file's writer.
#[derive(Default)]
pub(super) struct ZerosAhead {
    /// The end of the preallocated space. Zeros beyond it would outlast the closing of the file.
    allocated_end: u64,
    zeroed_end: u64,
    mean_batch_bytes: u64,
}

impl ZerosAhead {
    pub(super) fn allocated(&mut self, end: u64) {
        self.allocated_end = end;
    }

    /// Returns the range to fill with zeros, after a batch that was written to `batch`.
    pub(super) fn after_write(&mut self, batch: Range<u64>) -> Option<Range<u64>> {
        let earlier_bytes = self.mean_batch_bytes * (MEAN_BATCHES - 1);
        self.mean_batch_bytes = (earlier_bytes + batch.end - batch.start) / MEAN_BATCHES;

        if batch.end < self.zeroed_end || self.mean_batch_bytes > SMALL_BATCH_BYTES {
            return None;
        }

        let aligned_end = (batch.end + 1).next_multiple_of(ZEROS.len() as u64);
        self.zeroed_end = aligned_end.min(self.allocated_end);
        Some(batch.end..self.zeroed_end).filter(|zeros| !zeros.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_lie_between_the_last_batch_and_the_end_of_the_allocation() {
        let mut zeros = ZerosAhead::default();
        assert_eq!(zeros.after_write(0..10), None);

        zeros.allocated(100_000);
        assert_eq!(zeros.after_write(10..20), Some(20..65_536));
        assert_eq!(zeros.after_write(20..65_000), None);
        assert_eq!(zeros.after_write(65_000..66_000), Some(66_000..100_000));
        assert_eq!(zeros.after_write(66_000..100_001), None);
    }

    #[test]
    fn large_batches_get_no_zeros() {
        let mut zeros = ZerosAhead::default();
        zeros.allocated(2 << 20);

        assert_eq!(zeros.after_write(0..1 << 20), None);
    }
}

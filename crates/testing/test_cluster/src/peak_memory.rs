//! The peak anonymous memory of a process.
//!
//! The kernel records only the peak of all resident memory. That includes the mapped code, which
//! is large in a debug build and can be evicted at any time. So a thread takes samples.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::anonymous_bytes;

/// A process can touch only a few MiB of new memory in this time.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// Samples the memory of a process, until that exits or this is dropped.
#[derive(Debug)]
pub struct PeakMemory {
    peak_bytes: Arc<AtomicU64>,
}

impl PeakMemory {
    /// Starts to take samples.
    #[must_use]
    #[allow(clippy::disallowed_methods, reason = "the harness runs in real time")]
    pub fn watch(pid: u32) -> PeakMemory {
        let peak_bytes = Arc::new(AtomicU64::new(anonymous_bytes(pid).unwrap_or(0)));
        let shared = Arc::downgrade(&peak_bytes);

        std::thread::spawn(move || {
            while let Some(peak_bytes) = shared.upgrade()
                && let Ok(bytes) = anonymous_bytes(pid)
            {
                peak_bytes.fetch_max(bytes, Ordering::Relaxed);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });

        PeakMemory { peak_bytes }
    }

    /// Returns the largest sample so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.peak_bytes.load(Ordering::Relaxed)
    }
}

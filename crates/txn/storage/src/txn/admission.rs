//! The share of the store's limits that an admitted command holds until it completes.
//! Must never: outlive the command, or be released before it completes.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::{FutureExt as _, TryFutureExt as _};
use kv::Modify;
use runtime::quota::Reservation;

use crate::flow_control::{Hold, ends_transaction};
use crate::memory::REQUEST_OVERHEAD;
use crate::{Result, metrics};

/// Memory overhead of a key of a command, in lists, latches, modifications and tables.
const KEY_BYTES: usize = 256;

/// The size of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Weight {
    pub(super) keys: usize,
    /// Bytes of its keys and values.
    pub(super) bytes: usize,
}

impl Weight {
    pub(super) fn of(modifies: &[Modify]) -> Weight {
        Weight {
            keys: modifies.len(),
            bytes: modifies.iter().map(Modify::size).sum(),
        }
    }

    /// Returns the memory to charge. The fixed request overhead covers a few keys.
    pub(super) fn memory(self) -> usize {
        let keys = self.keys.saturating_mul(KEY_BYTES);
        self.bytes.saturating_add(keys.max(REQUEST_OVERHEAD))
    }
}

/// Bytes of admitted commands that have not completed. Commands that finish transactions are
/// counted separately, so that new data cannot lock them out.
#[derive(Debug, Default)]
pub(super) struct PendingBytes {
    begin: Arc<AtomicUsize>,
    end: Arc<AtomicUsize>,
}

impl PendingBytes {
    /// Returns the counter for commands of this kind.
    pub(super) fn counter_for(&self, kind: &str) -> &Arc<AtomicUsize> {
        if ends_transaction(kind) {
            &self.end
        } else {
            &self.begin
        }
    }

    /// Returns the sum of both counters.
    pub(super) fn total(&self) -> usize {
        let [begin, end] = [&self.begin, &self.end].map(|bytes| bytes.load(Ordering::Acquire));
        begin + end
    }
}

/// Stands for an admitted command in the pending bytes, and holds its memory.
pub(super) struct Admission {
    pub(super) pending_bytes: Arc<AtomicUsize>,
    pub(super) bytes: usize,
    pub(super) memory: Option<Reservation>,
    pub(super) hold: Hold,
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.memory = None;
        self.pending_bytes.fetch_sub(self.bytes, Ordering::AcqRel);
        metrics::WRITING_BYTES.sub(gauge(self.bytes));
        metrics::CONTEXT_TOTAL.dec();
    }
}

impl Admission {
    /// Wraps the work of a command, which counts as pending until it completes, including any flow
    /// control delay.
    ///
    /// Built from combinators: an `async` block would reserve space for `work` twice, as a captured
    /// variable and as an awaited future.
    pub(super) fn cover<T, Fut>(
        mut self,
        kind: &'static str,
        work: Fut,
    ) -> impl Future<Output = Result<T>> + use<T, Fut>
    where
        Fut: Future<Output = Result<T>>,
    {
        let held = std::mem::take(&mut self.hold).over();
        held.and_then(move |()| work).inspect(move |result| {
            drop(self);
            let stage = match result {
                Ok(_) => "done",
                Err(error) => {
                    error.log_corruption(kind);
                    "error"
                }
            };
            metrics::STAGES.add([kind, stage], 1);
        })
    }
}

/// A number of bytes for a gauge.
pub(super) fn gauge(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

//! Reads the value that a key had before a change.
//!
//! The read uses a current snapshot, off the apply path. Versions never change, so it finds what a
//! read at the time of the change would have found, unless GC has been there since.

use concurrency_manager::{KeySpan, SafePoint};
use kv::RegionSnapshot;
use mvcc::{IsolationLevel, PointGetter, ReadView};
use txn_types::{Key, TimeStamp};

use crate::event::End;

/// A reader for the region of one subscription. It holds a snapshot, so it should be short-lived.
pub struct OldValues<S> {
    pub(crate) snapshot: RegionSnapshot<S>,
    pub(crate) safe_point: SafePoint,
}

impl<S: engine_traits::Snapshot> OldValues<S> {
    /// Returns the value of an encoded key at `ts`, whatever locks it has.
    ///
    /// `complete_until` is the last resolved timestamp or the checkpoint that the consumer had
    /// before the change. The change commits above it, so a safe point up to there is harmless.
    pub fn read(
        &self,
        key: &Key,
        ts: TimeStamp,
        complete_until: TimeStamp,
    ) -> Result<Option<Vec<u8>>, End> {
        let view = ReadView {
            isolation: IsolationLevel::Rc,
            ..ReadView::new(ts)
        };
        let entry = PointGetter::new(self.snapshot.clone(), view).get(key);

        let span = KeySpan::of_keys([key]);
        self.safe_point.check_within(span, ts.max(complete_until))?;

        Ok(entry.map_err(End::unreadable)?.map(|entry| entry.value))
    }
}

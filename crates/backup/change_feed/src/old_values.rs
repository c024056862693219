//! Reads the value that a key had before a change.
//!
//! The read uses a current snapshot, off the apply path. Versions never change, so it finds what a
//! read at the time of the change would have found, unless GC has been there since.

use concurrency_manager::{KeySpan, SafePoint};
use kv::RegionSnapshot;
use mvcc::{IsolationLevel, PointGetter, ReadView, SnapshotReader};
use txn_types::{Key, TimeStamp};

use crate::event::End;

/// Which version of a key has the value before a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldVersion {
    /// The one that a read at this timestamp finds.
    At(TimeStamp),
    /// The last one before the commit of the transaction with this start timestamp. That version
    /// may be newer than its start where it checks no write conflicts, as in a flashback.
    BeforeCommit(TimeStamp),
}

/// A reader for the region of one subscription. It holds a snapshot, so it should be short-lived.
pub struct OldValues<S> {
    pub(crate) snapshot: RegionSnapshot<S>,
    pub(crate) safe_point: SafePoint,
}

impl<S: engine_traits::Snapshot> OldValues<S> {
    /// Returns the value of an encoded key in `version`, whatever locks it has.
    ///
    /// `complete_until` is the last resolved timestamp or the checkpoint that the consumer had
    /// before the change. The change commits above it, so a safe point up to there is harmless.
    pub fn read(
        &self,
        key: &Key,
        version: OldVersion,
        complete_until: TimeStamp,
    ) -> Result<Option<Vec<u8>>, End> {
        let (OldVersion::At(ts) | OldVersion::BeforeCommit(ts)) = version;
        let read_ts = match version {
            OldVersion::At(_) => ts,
            OldVersion::BeforeCommit(_) => self.before_commit(key, ts)?,
        };

        let view = ReadView {
            isolation: IsolationLevel::Rc,
            ..ReadView::new(read_ts)
        };
        let entry = PointGetter::new(self.snapshot.clone(), view).get(key);

        let span = KeySpan::of_keys([key]);
        self.safe_point.check_within(span, ts.max(complete_until))?;

        Ok(entry.map_err(End::unreadable)?.map(|entry| entry.value))
    }

    /// Returns the last timestamp before a transaction's commit of `key`. While the transaction has
    /// its lock, no version follows the newest one.
    ///
    /// This visits each version since `start_ts`, which would be too slow for every row of a hot
    /// key.
    fn before_commit(&self, key: &Key, start_ts: TimeStamp) -> Result<TimeStamp, End> {
        let fill_cache = true;
        let mut reader = SnapshotReader::new(start_ts, self.snapshot.clone(), fill_cache);
        let record = reader.get_txn_commit_record(key).map_err(End::unreadable)?;

        let commit_ts = record.committed_at();
        Ok(commit_ts.map_or(TimeStamp::max(), TimeStamp::prev))
    }
}

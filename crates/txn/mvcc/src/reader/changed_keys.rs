//! Finds the keys of a range that have changed after a timestamp.

use engine_traits::{Cf, EngineIterator, IterOptions};
use kv::Snapshot;
use txn_types::{Key, TimeStamp};

use super::SnapshotReader;
use crate::Result;
use crate::cursor::{Cursor, append_after_versions};

/// Keys that have changed, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedKeys {
    /// Encoded user keys, each with the commit timestamp of its newest Put or Delete.
    pub keys: Vec<(Key, TimeStamp)>,
    /// The key at which the scan continues; `None` at the end of the range.
    pub next: Option<Key>,
}

impl<S: Snapshot> SnapshotReader<S> {
    /// Returns the keys in `[start, end)` whose newest Put or Delete was committed above `ts`. An
    /// absent bound is unbounded. It returns at most `limit` keys and scans at most `passed`;
    /// neither may be zero.
    pub fn scan_changed_keys(
        &mut self,
        start: Option<&Key>,
        end: Option<&Key>,
        ts: TimeStamp,
        limit: usize,
        passed: usize,
    ) -> Result<ChangedKeys> {
        let options = IterOptions {
            lower: start.map(|key| key.as_encoded().to_vec()),
            upper: end.map(|key| key.as_encoded().to_vec()),
            fill_cache: self.fill_cache,
            ..IterOptions::default()
        };
        let mut cursor = Cursor::new(self.snapshot.iter(Cf::Write, options)?);
        let found = collect(&mut cursor, ts, limit, passed);
        self.statistics.write.add(&cursor.take_statistics());
        found
    }
}

fn collect<I: EngineIterator>(
    cursor: &mut Cursor<I>,
    ts: TimeStamp,
    limit: usize,
    mut passed: usize,
) -> Result<ChangedKeys> {
    let mut changed = ChangedKeys::default();
    let mut behind = Vec::new();

    cursor.seek_to_first()?;
    while cursor.skip_raw_keys(Cf::Write)? {
        behind.clear();
        behind.extend_from_slice(cursor.version()?.0);
        if passed == 0 || changed.keys.len() == limit {
            changed.next = Some(Key::from_encoded(behind));
            break;
        }
        passed -= 1;
        if let Some(newest) = newest_data_above(cursor, &behind, ts)? {
            cursor.count_processed();
            let key = Key::from_encoded_slice(&behind);
            changed.keys.push((key, newest));
        }
        append_after_versions(&mut behind);
        cursor.near_seek(&behind)?;
    }
    Ok(changed)
}

/// Returns the commit timestamp of the newest Put or Delete of `user_key`, if it is above `ts`.
/// `cursor` is on the key's newest record.
fn newest_data_above<I: EngineIterator>(
    cursor: &mut Cursor<I>,
    user_key: &[u8],
    ts: TimeStamp,
) -> Result<Option<TimeStamp>> {
    while let Some(commit_ts) = cursor.commit_ts_of(user_key)?
        && commit_ts > ts
    {
        if cursor.write()?.write_type.is_data() {
            return Ok(Some(commit_ts));
        }
        cursor.next()?;
    }
    Ok(None)
}

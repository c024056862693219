//! Rejects a file with a version that is older than a delete marker of its key.
//!
//! Each store collects a marker at its own pace, and the ingested version would be visible on the
//! replicas that have done so. A client stages its file on every replica, and every replica checks
//! its own records. So the ingest goes ahead only if none of them has such a marker left.
//!
//! A lock or rollback record counts as a marker if its last-change pointer leads past the version:
//! readers follow the pointer until GC has collected that record.
//!
//! The check does not depend on the safe point, which may pass a marker before the ingest. If a
//! client deletes a key after the check, GC keeps that marker for as long as the file is staged.

use std::path::Path;

use engine_traits::{Cf, EngineIterator, IterOptions, KvEngine};
use txn_types::{Key, LastChange, TimeStamp, WriteRef, WriteType};

use crate::error::{Error, Result};
use crate::sst_builder::Target;

/// Whether a staged version may lie below a delete marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BelowMarker {
    Rejected,
    /// The client loads a history in any order, and keeps GC away from it until all has arrived.
    Allowed,
}

/// Fails if a version in the file of write records at `path` lies below a marker of this replica.
pub(crate) fn check<E: KvEngine>(target: &Target<E>, path: &Path) -> Result<()> {
    let start = keys::data_key(&target.region.start);
    let end = keys::data_end_key(&target.region.end);
    let options = IterOptions {
        fill_cache: false,
        ..IterOptions::between(start, end)
    };

    // Most files go into an empty region, and are not read again.
    let mut records = target.engine.iter(Cf::Write, options)?;
    if !records.seek_to_first()? {
        return Ok(());
    }

    let mut is_hidden = Ok(false);
    let mut visit = |version: &[u8], _: &[u8]| {
        is_hidden = has_marker_above(&mut records, version);
        matches!(is_hidden, Ok(false)) && records.valid()
    };
    target.engine.read_file(path, b"", &mut visit)?;

    if is_hidden? {
        return Err(Error::invalid(
            "a key was deleted or locked after the timestamp of its version in the SST, and would \
             reappear on each replica when GC collects that record; load the SST with a new \
             timestamp, or delete its whole range first",
        ));
    }
    Ok(())
}

/// Moves `records` forward to `version`, which has the data prefix, and returns whether it has
/// passed a delete marker of the same user key.
fn has_marker_above(records: &mut impl EngineIterator, version: &[u8]) -> Result<bool> {
    let Ok((user_key, commit_ts)) = Key::split_on_ts_for(version) else {
        return Ok(false);
    };

    if records.valid() && records.key() < user_key {
        records.seek(user_key)?;
    }

    // The newer versions of a key come first.
    while records.valid() && records.key() < version {
        let record = WriteRef::parse(records.value());
        let is_marker = record.is_ok_and(|record| hides_until_collected(&record, commit_ts));

        if is_marker && Key::is_user_key_eq(records.key(), user_key) && is_encoded(user_key) {
            return Ok(true);
        }
        records.next()?;
    }
    Ok(false)
}

/// Returns whether a record above `commit_ts` hides a version there only while GC keeps the record.
fn hides_until_collected(record: &WriteRef<'_>, commit_ts: TimeStamp) -> bool {
    match record.write_type {
        WriteType::Put => false,
        WriteType::Delete => true,
        WriteType::Lock | WriteType::Rollback => match record.last_change {
            LastChange::Unknown => false,
            LastChange::NotExist => true,
            LastChange::Exist { ts, .. } => ts < commit_ts,
        },
    }
}

/// A raw value of API V1 may parse as a marker by chance, but its key is not encoded.
pub(crate) fn is_encoded(data_key: &[u8]) -> bool {
    keys::origin_key(data_key).is_ok_and(|key| Key::raw_from_encoded(key).is_ok())
}

#[cfg(test)]
mod tests {
    use engine_traits::{WriteBatch as _, WriteOptions};
    use test_case::test_case;
    use txn_types::Write;

    use super::*;
    use crate::sst_builder::SstBuilder;
    use crate::sst_builder::tests::target;

    fn version(key: &str, ts: u64) -> Vec<u8> {
        Key::from_raw(key.as_bytes())
            .append_ts(ts.into())
            .into_encoded()
    }

    fn record(write_type: WriteType) -> Vec<u8> {
        Write::new(write_type, 1.into(), None).to_bytes()
    }

    #[test_case(LastChange::Unknown => false)]
    #[test_case(LastChange::NotExist => true)]
    #[test_case(LastChange::Exist { ts: TimeStamp::new(9), versions: 1 } => true)]
    #[test_case(LastChange::Exist { ts: TimeStamp::new(10), versions: 1 } => false)]
    fn lock_record_hides_the_versions_that_its_pointer_passes(last_change: LastChange) -> bool {
        let mut lock_record = Write::new(WriteType::Lock, 20.into(), None);
        lock_record.last_change = last_change;

        hides_until_collected(&lock_record.as_ref(), 10.into())
    }

    #[test_case("deleted", 10, BelowMarker::Rejected, false; "below a marker")]
    #[test_case("rewritten", 10, BelowMarker::Rejected, false; "below a hidden marker")]
    #[test_case("deleted", 10, BelowMarker::Allowed, true; "part of a history")]
    #[test_case("deleted", 30, BelowMarker::Rejected, true; "above a marker")]
    #[test_case("put", 10, BelowMarker::Rejected, true; "below a put")]
    #[test_case("new", 10, BelowMarker::Rejected, true; "new key")]
    fn file_is_staged_unless_a_marker_hides_one_of_its_versions(
        key: &str,
        ts: u64,
        below_marker: BelowMarker,
        is_staged: bool,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let target = target(&dir);

        let mut batch = target.engine.write_batch();
        for (key, ts, write_type) in [
            ("deleted", 20, WriteType::Delete),
            ("put", 20, WriteType::Put),
            ("rewritten", 20, WriteType::Delete),
            ("rewritten", 30, WriteType::Put),
        ] {
            let data_key = keys::data_key(&version(key, ts));
            batch.put(Cf::Write, &data_key, &record(write_type));
        }
        target.engine.write(batch, &WriteOptions::SYNCED).unwrap();

        let put = record(WriteType::Put);
        let mut builder = SstBuilder::new(&target, Cf::Write.name()).unwrap();
        builder.add(&version("c", 10), Some(&put)).unwrap();
        builder.add(&version(key, ts), Some(&put)).unwrap();

        assert_eq!(builder.finish(below_marker).is_ok(), is_staged);
        assert_eq!(target.staged.list().len(), usize::from(is_staged));
    }
}

//! Rejects an entry of a file that would replace a transaction's long value or write record.
//!
//! Under API V1 a raw key may equal the stored key of such an entry. An ingest would then change a
//! committed version in place. Every replica checks its own data while it stages the file.

use api_version::ApiVersion;
use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine};
use txn_types::{Key, KeyRange, Lock, TimeStamp, WriteRef};

use crate::delete_markers::is_encoded;
use crate::error::{Error, Result};
use crate::sst_builder::Target;

/// Whether a file may have a key that a transaction uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SharedKey {
    /// The rule of a raw put.
    Rejected,
    /// A backup may hold the entries of transactions. Its files arrive in any order and may be
    /// ingested twice, so the replica may have an equal entry, or a record without its value.
    AllowedIfUnchanged,
    /// The file has new versions, or the region has nothing to protect.
    Allowed,
}

impl SharedKey {
    /// Waives the rule where no key can break it, which spares most files all lookups.
    pub(crate) fn in_region<E: KvEngine>(self, target: &Target<E>) -> Result<SharedKey> {
        if self == SharedKey::Allowed || target.api_version != ApiVersion::V1 {
            return Ok(SharedKey::Allowed);
        }

        // A commit turns a lock into a record, so the locks are read first.
        for cf in [Cf::Lock, Cf::Write] {
            let start = keys::data_key(&target.region.start);
            let end = keys::data_end_key(&target.region.end);
            let mut entries = target.engine.iter(cf, IterOptions::between(start, end))?;

            if entries.seek_to_first()? {
                return Ok(self);
            }
        }
        Ok(SharedKey::Allowed)
    }

    /// Fails if an entry breaks the rule. A `value` of `None` is a deletion.
    pub(crate) fn check(
        self,
        engine: &impl KvEngine,
        cf: Cf,
        data_key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<()> {
        if self == SharedKey::Allowed {
            return Ok(());
        }
        let Some((user_key, ts)) = as_version(data_key) else {
            return Ok(());
        };

        let stored = engine.get(cf, data_key)?;
        let is_unchanged = stored.is_none() || stored.as_deref() == value;
        if self == SharedKey::AllowedIfUnchanged && is_unchanged {
            return Ok(());
        }

        let is_transactional = match cf {
            Cf::Write => stored.is_some_and(|record| WriteRef::parse(&record).is_ok()),
            Cf::Default | Cf::Lock | Cf::Raft => has_writer(engine, user_key, ts)?,
        };
        if is_transactional {
            return Err(Error::Invalid(format!(
                "a raw key is the stored form of a transactional key in the column family {cf}, so \
                 its file was not loaded; leave out that key, or use the transactional API for it"
            )));
        }
        Ok(())
    }
}

/// Splits a key that has the form of a version. The user key keeps the data prefix.
fn as_version(data_key: &[u8]) -> Option<(&[u8], TimeStamp)> {
    let (user_key, ts) = Key::split_on_ts_for(data_key).ok()?;

    is_encoded(user_key).then_some((user_key, ts))
}

/// Returns whether the lock or a write record of `user_key` has the start timestamp `start_ts`.
fn has_writer(engine: &impl KvEngine, user_key: &[u8], start_ts: TimeStamp) -> Result<bool> {
    // A commit turns the lock into a record, so the lock is read first.
    if let Some(lock) = engine.get(Cf::Lock, user_key)?
        && Lock::parse(&lock).is_ok_and(|lock| lock.ts == start_ts)
    {
        return Ok(true);
    }

    let versions = KeyRange::with_prefix(user_key);
    let options = IterOptions::between(versions.start, versions.end);
    let mut records = engine.iter(Cf::Write, options)?;
    records.seek_to_first()?;

    while records.valid() {
        if WriteRef::parse(records.value()).is_ok_and(|record| record.start_ts == start_ts) {
            return Ok(true);
        }
        records.next()?;
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use engine_traits::{WriteBatch as _, WriteOptions};
    use test_case::test_case;
    use txn_types::{LockType, Write, WriteType};

    use super::SharedKey::{AllowedIfUnchanged, Rejected};
    use super::*;
    use crate::sst_builder::SstBuilder;
    use crate::sst_builder::tests::target;

    fn version(key: &str, ts: u64) -> Vec<u8> {
        let user_key = Key::from_raw(key.as_bytes());
        user_key.append_ts(ts.into()).into_encoded()
    }

    #[test_case(Rejected, "default", "committed", 10, Some("new") => false; "put of a value")]
    #[test_case(Rejected, "default", "committed", 10, Some("old") => false; "equal put")]
    #[test_case(Rejected, "default", "committed", 10, None => false; "deletion of a value")]
    #[test_case(Rejected, "default", "locked", 10, Some("new") => false; "prewritten value")]
    #[test_case(Rejected, "default", "committed", 9, Some("new") => true; "unused timestamp")]
    #[test_case(Rejected, "default", "raw", 10, Some("new") => true; "raw lookalike")]
    #[test_case(AllowedIfUnchanged, "default", "committed", 10, Some("new") => false; "other copy")]
    #[test_case(AllowedIfUnchanged, "default", "committed", 10, Some("old") => true; "equal copy")]
    #[test_case(AllowedIfUnchanged, "default", "half", 10, Some("new") => true; "record came first")]
    #[test_case(AllowedIfUnchanged, "write", "committed", 11, Some("new") => false; "other record")]
    #[test_case(AllowedIfUnchanged, "write", "raw", 11, Some("new") => true; "value came first")]
    fn entry_is_admitted_unless_it_replaces_a_transactional_one(
        rule: SharedKey,
        cf_name: &str,
        key: &str,
        ts: u64,
        value: Option<&str>,
    ) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let target = target(&dir);
        let mut batch = target.engine.write_batch();

        for key in ["committed", "locked", "raw"] {
            batch.put(Cf::Default, &keys::data_key(&version(key, 10)), b"old");
        }

        let record = Write::new(WriteType::Put, 10.into(), None).to_bytes();
        for key in ["committed", "half"] {
            batch.put(Cf::Write, &keys::data_key(&version(key, 11)), &record);
        }

        let lock = Lock::new(LockType::Put, b"locked".to_vec(), 10.into(), 0);
        let lock_key = keys::data_key(Key::from_raw(b"locked").as_encoded());
        batch.put(Cf::Lock, &lock_key, &lock.to_bytes());
        target.engine.write(batch, &WriteOptions::SYNCED).unwrap();

        let mut builder = SstBuilder::new(&target, cf_name).unwrap();
        builder.set_shared_key(rule).unwrap();

        let added = builder.add(&version(key, ts), value.map(str::as_bytes));
        added.is_ok()
    }
}

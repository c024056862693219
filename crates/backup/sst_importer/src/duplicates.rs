//! DuplicateDetect: finds the keys that imports have written more than once.

use engine_traits::{Cf, EngineIterator as _, IterOptions};
use kv::Snapshot;
use kvproto::import_sstpb::{DuplicateDetectRequest, KvPair};
use txn_types::{Key, KeyRange, TimeStamp, Write, WriteType};

use crate::error::{Error, Result};

/// A response is full at this many pairs or bytes. It never divides the versions of a key.
const BATCH_PAIRS: usize = 4096;
const BATCH_BYTES: usize = 1 << 20;

pub(crate) struct Duplicates<S: Snapshot> {
    snapshot: S,
    records: S::Iter,
    min_commit_ts: TimeStamp,
    key_only: bool,
}

fn failed(error: kv::Error) -> Error {
    Error::Ended(error.to_string())
}

/// Returns the Puts that make one key a duplicate, given its records from the newest on.
fn duplicate_puts(
    records: Vec<(TimeStamp, Write)>,
    min_commit_ts: TimeStamp,
) -> Result<Vec<(TimeStamp, Write)>> {
    match records.first() {
        Some((commit_ts, _)) if *commit_ts <= min_commit_ts => return Ok(Vec::new()),
        Some((_, newest)) if newest.write_type != WriteType::Put => {
            let kind = newest.write_type;
            return Err(Error::Invalid(format!(
                "the newest record of an imported key is a {kind:?}"
            )));
        }
        _ => {}
    }
    let mut puts = Vec::new();
    for (commit_ts, record) in records {
        let is_last = commit_ts <= min_commit_ts;
        match record.write_type {
            WriteType::Lock | WriteType::Rollback => continue,
            WriteType::Put if !is_last || record.is_valid_at(min_commit_ts) => {
                puts.push((commit_ts, record))
            }
            WriteType::Put | WriteType::Delete => break,
        }
        if is_last {
            break;
        }
    }
    Ok(if puts.len() > 1 { puts } else { Vec::new() })
}

impl<S: Snapshot> Duplicates<S> {
    pub(crate) fn new(snapshot: S, request: &DuplicateDetectRequest) -> Result<Self> {
        let range = KeyRange::new(request.get_start_key(), request.get_end_key()).encoded();
        if !range.ends_after(&range.start) {
            return Err(Error::invalid("the range must end after its start"));
        }
        let options = IterOptions {
            upper: Some(range.end).filter(|end| !end.is_empty()),
            fill_cache: false,
            ..IterOptions::default()
        };
        let mut records = snapshot.iter(Cf::Write, options).map_err(failed)?;
        records.seek(&range.start)?;
        Ok(Duplicates {
            snapshot,
            records,
            min_commit_ts: request.get_min_commit_ts().into(),
            key_only: request.get_key_only(),
        })
    }

    /// Returns the next pairs, which are none at the end of the range.
    pub(crate) fn next_batch(&mut self) -> Result<Vec<KvPair>> {
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        while self.records.valid() && pairs.len() < BATCH_PAIRS && bytes < BATCH_BYTES {
            // A raw key of API V1 does not begin with an encoded key.
            if Key::raw_from_encoded(self.records.key()).is_err() {
                self.records.next()?;
                continue;
            }

            let (key, records) = self.next_key()?;
            let puts = duplicate_puts(records, self.min_commit_ts)?;
            for (commit_ts, put) in puts.into_iter().skip(self.key_only.into()) {
                let mut pair = KvPair::default();
                pair.set_key(key.to_raw().map_err(Error::invalid)?);
                pair.set_commit_ts(commit_ts.into_inner());
                if !self.key_only {
                    pair.set_value(self.value(&key, put)?);
                }
                bytes += pair.key.len() + pair.value.len();
                pairs.push(pair);
            }
        }
        Ok(pairs)
    }

    /// Reads the records of a key, down to its newest version at or below `min_commit_ts`.
    fn next_key(&mut self) -> Result<(Key, Vec<(TimeStamp, Write)>)> {
        let key = Key::truncate_ts_for(self.records.key())
            .map_err(Error::invalid)?
            .to_vec();
        let (mut records, mut has_all) = (Vec::new(), false);
        while Key::is_user_key_eq(self.records.key(), &key) {
            if !has_all {
                let commit_ts = Key::decode_ts_from(self.records.key()).map_err(Error::invalid)?;
                let record = Write::parse(self.records.value()).map_err(Error::invalid)?;
                has_all = commit_ts <= self.min_commit_ts && record.write_type.is_data();
                records.push((commit_ts, record));
            }
            self.records.next()?;
        }
        Ok((Key::from_encoded(key), records))
    }

    fn value(&self, key: &Key, put: Write) -> Result<Vec<u8>> {
        if let Some(value) = put.short_value {
            return Ok(value);
        }
        let value = self
            .snapshot
            .get(Cf::Default, &key.clone().append_ts(put.start_ts));
        value
            .map_err(failed)?
            .ok_or_else(|| Error::invalid("a write record has no value"))
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    /// The records have the commit timestamps 9, 8 and so on. `F` is a Put whose GC fence is 7.
    #[test_case("P", Some(&[]))]
    #[test_case("PP", Some(&[9, 8]))]
    #[test_case("PPPP", Some(&[9, 8, 7]))]
    #[test_case("PLRP", Some(&[9, 6]))]
    #[test_case("PDP", Some(&[]))]
    #[test_case("PPDP", Some(&[9, 8]))]
    #[test_case("PLLF", Some(&[]))]
    #[test_case("DP", None)]
    fn i14_duplicates_end_at_a_delete_or_at_the_minimum_timestamp(
        kinds: &str,
        expected: Option<&[u64]>,
    ) {
        let record = |(kind, ts): (char, u64)| {
            let write_type = match kind {
                'D' => WriteType::Delete,
                'L' => WriteType::Lock,
                'R' => WriteType::Rollback,
                _ => WriteType::Put,
            };
            let mut record = Write::new(write_type, ts.into(), None);
            record.gc_fence = (kind == 'F').then(|| 7.into());
            (ts.into(), record)
        };
        let records = kinds.chars().zip((0..10).rev()).map(record).collect();
        let puts = duplicate_puts(records, 7.into()).ok();
        let found = puts.map(|puts| Vec::from_iter(puts.iter().map(|(ts, _)| ts.into_inner())));
        assert_eq!(found.as_deref(), expected);
    }
}

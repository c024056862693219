//! Cuts a backup file to the range of a Download, and rewrites its key prefixes and timestamps.

use std::path::Path;

use engine_traits::{Cf, KvEngine};
use kvproto::import_sstpb::{DownloadRequest, DownloadRequestType, Range, RewriteRule};
use txn_types::{Key, KeyRange, TS_LEN, TimeStamp, WriteRef};

use crate::delete_markers::BelowMarker;
use crate::error::{Error, Result};
use crate::sst_builder::{SstBuilder, Target};
use crate::txn_entries::SharedKey;

struct Rewrite<'a> {
    rule: &'a RewriteRule,
    /// Whether prefixes and bounds are user keys, not stored bytes.
    has_user_keys: bool,
    /// The stored keys to copy, before the rewrite.
    range: KeyRange,
    /// Whether the end of the range is copied too.
    includes_end: bool,
}

impl<'a> Rewrite<'a> {
    fn of(request: &'a DownloadRequest) -> Result<Self> {
        let (rule, sst) = (request.get_rewrite_rule(), request.get_sst());
        let (old, new) = (rule.get_old_key_prefix(), rule.get_new_key_prefix());
        let (start, end) = (sst.get_range().get_start(), sst.get_range().get_end());
        let map_back = |bound: &[u8]| match bound {
            [] => Ok(Vec::new()),
            bound => replace_prefix(bound, new, old),
        };
        let ends_with_prefix = sst.get_end_key_exclusive() && end == KeyRange::with_prefix(new).end;
        let range = KeyRange {
            start: map_back(start)?,
            end: match ends_with_prefix {
                true => KeyRange::with_prefix(old).end,
                false => map_back(end)?,
            },
        };
        let has_user_keys = request.get_request_type() == DownloadRequestType::Keyspace;
        Ok(Rewrite {
            rule,
            has_user_keys,
            range: if has_user_keys {
                range.encoded()
            } else {
                range
            },
            includes_end: !sst.get_end_key_exclusive(),
        })
    }

    /// Returns the new key, or `None` if the rule drops the entry.
    fn key(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let rule = self.rule;
        let (old, new) = (rule.get_old_key_prefix(), rule.get_new_key_prefix());
        let (after, before) = (rule.ignore_after_timestamp, rule.ignore_before_timestamp);
        if !self.has_user_keys && (rule.new_timestamp, after, before) == (0, 0, 0) {
            return replace_prefix(key, old, new).map(Some);
        }
        let (key, ts) = Key::split_on_ts_for(key).map_err(Error::invalid)?;
        if (after != 0 && ts.into_inner() > after) || ts.into_inner() < before {
            return Ok(None);
        }
        let key = match self.has_user_keys {
            true => {
                let key = Key::raw_from_encoded(key).map_err(Error::invalid)?;
                Key::from_raw(&replace_prefix(&key, old, new)?)
            }
            false => Key::from_encoded(replace_prefix(key, old, new)?),
        };
        Ok(Some(
            key.append_ts(self.new_ts().unwrap_or(ts)).into_encoded(),
        ))
    }

    fn new_ts(&self) -> Option<TimeStamp> {
        Some(TimeStamp::new(self.rule.new_timestamp)).filter(|ts| !ts.is_zero())
    }

    /// `tikv-ctl` gives each backup of a chain a new timestamp, behind a GC barrier. BR filters by
    /// time for the files of a log, and stops GC for those.
    fn below_marker(&self) -> BelowMarker {
        let rule = self.rule;
        let filters_by_time = rule.ignore_after_timestamp != 0 || rule.ignore_before_timestamp != 0;

        if self.new_ts().is_some() || filters_by_time {
            BelowMarker::Allowed
        } else {
            BelowMarker::Rejected
        }
    }

    /// Copies one entry of the file. Returns `false` after the end of the range.
    fn copy<E: KvEngine>(
        &self,
        (key, value): (&[u8], &[u8]),
        region: &KeyRange,
        to: &mut SstBuilder<E>,
    ) -> Result<bool> {
        let key = key.strip_prefix(&[keys::DATA_PREFIX]);
        let key = key.ok_or_else(|| Error::invalid("a key of the SST lacks the data prefix"))?;
        let is_end = !self.range.end.is_empty() && key == self.range.end;
        let is_before_end = self.range.ends_after(key) || (is_end && self.includes_end);
        if !is_before_end {
            return Ok(false);
        }
        // BR passes the end of the region as an inclusive bound.
        let Some(key) = self.key(key)?.filter(|key| !(is_end && *key == region.end)) else {
            return Ok(true);
        };
        match self.new_ts().filter(|_| to.cf() == Cf::Write) {
            None => to.add(&key, Some(value))?,
            Some(start_ts) => {
                let record = WriteRef {
                    start_ts,
                    // Both are about the old timestamp.
                    has_overlapped_rollback: false,
                    gc_fence: None,
                    ..WriteRef::parse(value).map_err(Error::invalid)?
                };
                to.add(&key, Some(&record.to_bytes()))?;
            }
        }
        Ok(true)
    }
}

fn replace_prefix(key: &[u8], old: &[u8], new: &[u8]) -> Result<Vec<u8>> {
    let rest = key.strip_prefix(old);
    let rest =
        rest.ok_or_else(|| Error::invalid("a key or bound lacks the prefix of the rewrite rule"))?;

    // The caller may append a timestamp.
    let mut replaced = Vec::with_capacity(new.len() + rest.len() + TS_LEN);
    replaced.extend_from_slice(new);
    replaced.extend_from_slice(rest);
    Ok(replaced)
}

/// Stages the part of the file `source` that `request` asks for. Returns its first and last key, or
/// `None` if it is empty.
pub(crate) fn stage<E: KvEngine>(
    target: &Target<E>,
    request: &DownloadRequest,
    source: &Path,
) -> Result<Option<Range>> {
    let rewrite = Rewrite::of(request)?;
    let mut builder = SstBuilder::new(target, request.get_sst().get_cf_name())?;

    // Not every client marks a raw file, and no file may change a long value in place. The record
    // in a transactional backup may differ from the stored one in its hints.
    let keeps_values = builder.cf() == Cf::Default && rewrite.new_ts().is_none();
    if request.get_is_raw_kv() || keeps_values {
        builder.set_shared_key(SharedKey::AllowedIfUnchanged)?;
    }

    let mut copied = Ok(true);
    let mut visit = |key: &[u8], value: &[u8]| {
        copied = rewrite.copy((key, value), &target.region, &mut builder);
        matches!(copied, Ok(true))
    };
    let start = keys::data_key(&rewrite.range.start);
    target.engine.read_file(source, &start, &mut visit)?;
    copied?;

    let staged = builder.finish(rewrite.below_marker())?;
    Ok(staged.map(|(_, range)| range))
}

#[cfg(test)]
mod tests {
    use engine_traits::Compression;
    use test_case::test_case;
    use txn_types::{Write, WriteType};

    use super::*;
    use crate::sst_builder::tests::{entries, target};

    type Entries = Vec<(Vec<u8>, Vec<u8>)>;

    fn download(file: &Entries, change: impl FnOnce(&mut DownloadRequest)) -> Result<Entries> {
        let dir = tempfile::tempdir().unwrap();
        let (target, source) = (target(&dir), dir.path().join("source"));
        let mut writer = target
            .engine
            .create_file(Cf::Default, &source, Compression::Lz4)?;
        for (key, value) in file {
            writer.put(&keys::data_key(key), value)?;
        }
        writer.finish()?;
        let mut request = DownloadRequest::default();
        request.set_sst(target.meta.clone());
        request.mut_sst().set_cf_name("default".into());
        change(&mut request);
        let staged = stage(&target, &request, &source)?;
        Ok(staged.map_or(Vec::new(), |_| entries(&target, request.get_sst())))
    }

    #[test_case("c", "e", false, Some("cde"); "inclusive end")]
    #[test_case("c", "e", true, Some("cd"); "exclusive end")]
    #[test_case("e", "y", false, Some("e"); "inclusive end of the region")]
    #[test_case("f", "g", false, Some(""); "nothing in range")]
    #[test_case("", "e", false, None; "key before the region")]
    #[test_case("e", "", false, None; "key after the region")]
    fn range_cuts_the_file(start: &str, end: &str, is_exclusive: bool, expected: Option<&str>) {
        let file = |keys: &str| keys.bytes().map(|key| (vec![key], vec![key])).collect();
        let staged = download(&file("acdey"), |request| {
            request.mut_sst().mut_range().set_start(start.into());
            request.mut_sst().mut_range().set_end(end.into());
            request.mut_sst().set_end_key_exclusive(is_exclusive);
        });
        assert_eq!(staged.ok(), expected.map(file));
    }

    #[test]
    fn user_keys_get_the_new_prefix_and_timestamp() {
        let entry = |key: &str, ts: u64, gc_fence: Option<u64>| {
            let mut record = Write::new(WriteType::Put, ts.into(), Some(b"v".to_vec()));
            record.gc_fence = gc_fence.map(Into::into);
            (
                Key::from_raw(key.as_bytes())
                    .append_ts(ts.into())
                    .into_encoded(),
                record.to_bytes(),
            )
        };
        let file = vec![
            entry("t0_a", 5, None),
            entry("t1_a", 5, Some(6)),
            entry("t1_b", 8, None),
            entry("t1_c", 3, None),
            entry("t2_a", 5, None),
        ];
        let staged = download(&file, |request| {
            request.set_request_type(DownloadRequestType::Keyspace);
            let sst = request.mut_sst();
            (sst.cf_name, sst.end_key_exclusive) = ("write".into(), true);
            sst.mut_range().set_start(b"table_77".to_vec());
            sst.mut_range().set_end(b"table_78".to_vec());
            let rule = request.mut_rewrite_rule();
            (rule.old_key_prefix, rule.new_key_prefix) = (b"t1".to_vec(), b"table_77".to_vec());
            (rule.ignore_before_timestamp, rule.ignore_after_timestamp) = (4, 7);
            rule.new_timestamp = 20;
        });
        assert_eq!(staged.unwrap(), [entry("table_77_a", 20, None)]);
    }
}

//! The staging RPCs whose data comes from the client: Write, RawWrite and Upload.

use std::io::Write as _;

use api_version::{ApiV2, ApiVersion, KeyMode, KvFormat as _, RawValue};
use engine_traits::{Cf, KvEngine};
use futures::TryStreamExt as _;
use grpcio::RequestStream;
use kvproto::import_sstpb::{
    Pair, Pair_OP, RawWriteBatch, RawWriteRequest, SSTMeta, UploadRequest, WriteBatch, WriteRequest,
};
use raftstore::SstId;
use txn_types::{Key, TimeStamp, Write, WriteType, is_short_value};

use crate::delete_markers::{self, BelowMarker};
use crate::error::{Error, Result};
use crate::importer::Importer;
use crate::sst_builder::{SstBuilder, Target, UNORDERED};
use crate::txn_entries::SharedKey;

fn expect_chunk(is_expected: bool) -> Result<()> {
    match is_expected {
        true => Ok(()),
        false => Err(Error::invalid(
            "invalid chunk: the SST meta must come first, and only once",
        )),
    }
}

/// Turns user keys and values into the entries of a region.
struct Encoder<E> {
    api_version: ApiVersion,
    default: SstBuilder<E>,
    write: SstBuilder<E>,
    last_key: Option<Vec<u8>>,
}

impl<E: KvEngine> Encoder<E> {
    fn new(target: &Target<E>, api_version: ApiVersion) -> Result<Self> {
        Ok(Encoder {
            api_version,
            default: SstBuilder::new(target, Cf::Default.name())?,
            write: SstBuilder::new(target, Cf::Write.name())?,
            last_key: None,
        })
    }

    fn check_key(&mut self, pair: &Pair, modes: &[KeyMode]) -> Result<()> {
        let key = pair.get_key();
        if self.api_version == ApiVersion::V2 && !modes.contains(&ApiV2::key_mode(key)) {
            return Err(Error::invalid("a key has the wrong key mode for API V2"));
        }
        if self.last_key.as_deref().is_some_and(|last| key <= last) {
            return Err(Error::invalid(UNORDERED));
        }
        key.clone_into(self.last_key.get_or_insert_default());
        Ok(())
    }

    fn add_txn(&mut self, batch: &WriteBatch, txn_source: u64) -> Result<()> {
        let ts = TimeStamp::new(batch.get_commit_ts());
        if ts.is_zero() {
            return Err(Error::invalid("commit_ts must not be 0"));
        }
        if self.api_version == ApiVersion::V1ttl {
            return Err(Error::invalid(
                "a store with TTL under API V1 has only raw keys",
            ));
        }

        let mut template = Write::new(WriteType::Put, ts, None);
        template.txn_source = txn_source;

        for pair in batch.get_pairs() {
            self.check_key(pair, &[KeyMode::Txn, KeyMode::TiDb])?;
            let key = Key::from_raw(pair.get_key()).append_ts(ts);
            let value = pair.get_value();

            let mut record = template.as_ref();
            match pair.get_op() {
                Pair_OP::Delete => record.write_type = WriteType::Delete,
                Pair_OP::Put if is_short_value(value) => record.short_value = Some(value),
                Pair_OP::Put => self.default.add(key.as_encoded(), Some(value))?,
            }
            self.write.add(key.as_encoded(), Some(&record.to_bytes()))?;
        }
        Ok(())
    }

    fn add_raw(&mut self, batch: &RawWriteBatch, now_ms: u64) -> Result<()> {
        let (api_version, ts) = (self.api_version, TimeStamp::new(batch.get_ts()));
        if api_version == ApiVersion::V1 && batch.get_ttl() != 0 {
            return Err(Error::invalid("ttl is not enabled"));
        }
        if api_version == ApiVersion::V2 && ts.is_zero() {
            return Err(Error::invalid("ts must not be 0 under API V2"));
        }
        // Unlike the clock, the timestamp is the same on all replicas.
        let now_secs = if ts.is_zero() { now_ms } else { ts.physical() } / 1000;
        let ttl = Some(batch.get_ttl()).filter(|ttl| *ttl != 0);
        for pair in batch.get_pairs() {
            self.check_key(pair, &[KeyMode::Raw])?;
            let value = match pair.get_op() {
                Pair_OP::Put => Some(api_version.encode_raw_value(RawValue {
                    expire_ts: ttl.map(|ttl| now_secs.saturating_add(ttl)),
                    ..RawValue::new(pair.get_value())
                })),
                Pair_OP::Delete => (api_version == ApiVersion::V2).then(|| ApiV2::DELETED.to_vec()),
            };
            let key = api_version.encode_raw_key(pair.get_key(), Some(ts));
            self.default.add(key.as_encoded(), value.as_deref())?;
        }
        Ok(())
    }

    fn finish(self) -> Result<Vec<SSTMeta>> {
        // The write records come first, so that their rejection leaves no file of values behind.
        let records = self.write.finish(BelowMarker::Rejected)?;
        let values = self.default.finish(BelowMarker::Rejected)?;

        let files = [values, records];
        Ok(files.into_iter().flatten().map(|(meta, _)| meta).collect())
    }
}

impl<E: KvEngine> Importer<E> {
    pub(crate) async fn stage_txn(
        &self,
        stream: &mut RequestStream<WriteRequest>,
    ) -> Result<Vec<SSTMeta>> {
        let first = stream.try_next().await?.unwrap_or_default();
        expect_chunk(first.has_meta())?;
        let mut encoder = Encoder::new(
            &self.admit(first.get_meta()).await?,
            self.0.parts.api_version,
        )?;
        while let Some(request) = stream.try_next().await? {
            expect_chunk(request.has_batch())?;
            self.check_disk()?;
            let ctx = first.get_context();
            let add = async { encoder.add_txn(request.get_batch(), ctx.get_txn_source()) };
            self.throttle(ctx).run(add).await?;
        }
        encoder.finish()
    }

    pub(crate) async fn stage_raw(
        &self,
        stream: &mut RequestStream<RawWriteRequest>,
    ) -> Result<Vec<SSTMeta>> {
        let (first, parts) = (stream.try_next().await?.unwrap_or_default(), &self.0.parts);
        expect_chunk(first.has_meta())?;
        let mut encoder = Encoder::new(&self.admit(first.get_meta()).await?, parts.api_version)?;
        encoder.default.set_shared_key(SharedKey::Rejected)?;

        while let Some(request) = stream.try_next().await? {
            expect_chunk(request.has_batch())?;
            self.check_disk()?;
            encoder.add_raw(request.get_batch(), parts.runtime.clock.unix_millis())?;
        }
        encoder.finish()
    }

    pub(crate) async fn stage_upload(
        &self,
        stream: &mut RequestStream<UploadRequest>,
    ) -> Result<()> {
        let first = stream.try_next().await?.unwrap_or_default();
        expect_chunk(first.has_meta())?;
        let id = SstId::of(first.get_meta()).map_err(Error::Invalid)?;
        let target = self.admit(first.get_meta()).await?;
        let Target {
            engine,
            staged,
            region,
            meta,
            ..
        } = &target;
        if staged.path(&id).exists() {
            return Err(Error::Invalid(format!("the SST {id} is staged already")));
        }
        let temp = staged.temp_file()?;
        let mut file = staged.data_files().create(temp.path())?;
        let mut crc = crc32fast::Hasher::new();
        while let Some(request) = stream.try_next().await? {
            expect_chunk(request.has_data())?;
            self.check_disk()?;
            crc.update(request.get_data());
            file.write_all(request.get_data())?;
        }
        if crc.finalize() != meta.get_crc32() {
            return Err(Error::invalid("the SST does not match its CRC32"));
        }
        engine.sync_file(file.on_disk())?;

        // An upload does not tell its kind, but no file may change a long value in place.
        let shared_key = match id.cf() {
            Cf::Default => SharedKey::AllowedIfUnchanged.in_region(&target)?,
            Cf::Lock | Cf::Write | Cf::Raft => SharedKey::Allowed,
        };

        // Reading also finds a malformed block that has a valid checksum.
        let mut checked = Ok(());
        engine.read_file(temp.path(), b"", &mut |key: &[u8], value: &[u8]| {
            checked = shared_key.check(engine, id.cf(), key, Some(value));
            checked.is_ok()
        })?;
        checked?;

        let (start, end) = (
            keys::data_key(&region.start),
            keys::data_end_key(&region.end),
        );
        if !engine.files_lie_within(&[temp.path().to_owned()], &start, &end)? {
            return Err(Error::invalid("a key is outside the region"));
        }

        if id.cf() == Cf::Write {
            delete_markers::check(&target, temp.path())?;
        }
        Ok(staged.stage(temp, &id)?)
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::sst_builder::tests::{entries, target};

    /// Returns a pair for each key. A value of `None` is a deletion.
    fn pairs(pairs: &[(&str, Option<&[u8]>)]) -> Vec<Pair> {
        let pair = |(key, value): &(&str, Option<&[u8]>)| {
            let mut pair = Pair::default();
            pair.set_key(key.as_bytes().to_vec());
            pair.set_value(value.unwrap_or_default().to_vec());
            pair.set_op(value.map_or(Pair_OP::Delete, |_| Pair_OP::Put));
            pair
        };
        pairs.iter().map(pair).collect()
    }

    fn batch(commit_ts: u64, content: &[(&str, Option<&[u8]>)]) -> WriteBatch {
        let mut batch = WriteBatch::default();
        batch.set_commit_ts(commit_ts);
        batch.set_pairs(pairs(content).into());
        batch
    }

    #[test]
    fn only_long_values_go_to_the_default_column_family() {
        let dir = tempfile::tempdir().unwrap();
        let target = target(&dir);
        let mut encoder = Encoder::new(&target, ApiVersion::V1).unwrap();
        let content = [
            ("b", Some(&[1; 255][..])),
            ("c", Some(&[2; 256])),
            ("d", None),
        ];
        encoder.add_txn(&batch(9, &content), 1 << 16).unwrap();
        let [default, write] = encoder.finish().unwrap().try_into().unwrap();
        let key = |key: &[u8]| Key::from_raw(key).append_ts(9.into()).into_encoded();
        assert_eq!(entries(&target, &default), [(key(b"c"), vec![2; 256])]);
        let record = |write_type, value| {
            let mut record = Write::new(write_type, 9.into(), value);
            record.txn_source = 1 << 16;
            record.to_bytes()
        };
        let expected = [
            (key(b"b"), record(WriteType::Put, Some(vec![1; 255]))),
            (key(b"c"), record(WriteType::Put, None)),
            (key(b"d"), record(WriteType::Delete, None)),
        ];
        assert_eq!(entries(&target, &write), expected);
    }

    #[test_case(ApiVersion::V1, 0, "u", "commit_ts"; "no timestamp")]
    #[test_case(ApiVersion::V1, 8, "t", "ascending"; "repeated key")]
    #[test_case(ApiVersion::V1, 9, "c", "ascending"; "descending keys")]
    #[test_case(ApiVersion::V1, 9, "y", "outside the region"; "end of the region")]
    #[test_case(ApiVersion::V2, 9, "u", "key mode"; "no key mode")]
    fn i12_bad_batch_leaves_no_file(
        api_version: ApiVersion,
        commit_ts: u64,
        key: &str,
        words: &str,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let target = target(&dir);
        let mut encoder = Encoder::new(&target, api_version).unwrap();
        encoder.add_txn(&batch(9, &[("t", None)]), 0).unwrap();
        let error = encoder
            .add_txn(&batch(commit_ts, &[(key, None)]), 0)
            .unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
        drop(encoder);
        assert_eq!(target.staged.list(), []);
    }

    #[test]
    fn replicas_with_different_clocks_stage_equal_raw_values() {
        let mut batch = RawWriteBatch::default();
        (batch.ttl, batch.ts) = (60, TimeStamp::compose(5_000, 0).into_inner());
        batch.set_pairs(pairs(&[("r1", Some(b"v")), ("r2", None)]).into());
        for now_ms in [4_000, 7_000] {
            let dir = tempfile::tempdir().unwrap();
            let target = target(&dir);
            let mut encoder = Encoder::new(&target, ApiVersion::V2).unwrap();
            encoder.add_raw(&batch, now_ms).unwrap();
            let staged = entries(&target, &encoder.finish().unwrap()[0]);
            assert_eq!(
                ApiV2::decode_raw_value(&staged[0].1).unwrap().expire_ts,
                Some(65)
            );
            assert_eq!(staged[1].1, ApiV2::DELETED);
        }
    }
}

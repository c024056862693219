//! Stages a backup file as it is, if the replica has nothing in its range.
//!
//! The versions in the file keep their old timestamps, so any record above them could hide them.
//!
//! 1. The replica applies every committed write, as for a follower read.
//! 2. It must have no write record in the range, and no value that GC is about to delete.
//! 3. It must have no lock there. The lock of a crashed client may yet become a lock record, which
//!    tells readers that there is no version below it.
//! 4. It syncs the engine. GC deletes without a sync, so a power loss could bring a deletion back.
//! 5. From then until the ingest, no client may use the range. That is the rule of every restore.
//!
//! The entries of the file are not read, which would cost half as much as a rewrite. The engine
//! checks the checksum of each block, and the first and the last key.

use std::fs::File;
use std::time::Duration;

use cluster_control::UnchangedOutcome;
use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine};
use kv::{Engine as _, Snapshot, SnapshotContext};
use kvproto::import_sstpb::SSTMeta;
use kvproto::kvrpcpb::Context;
use raftstore::{SstId, TempFile};
use txn_types::KeyRange;

use crate::error::{Error, Result};
use crate::importer::Importer;
use crate::sst_builder::Target;

/// A region that has just been split needs a moment before it serves reads.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const READ_PAUSE: Duration = Duration::from_millis(10);

impl<E: KvEngine> Importer<E> {
    /// Returns whether this store's replica is known to have no entry in the range of `sst`.
    pub(crate) async fn is_range_empty(&self, sst: &SSTMeta) -> Result<bool> {
        let timer = &self.0.parts.runtime.timer;
        let Ok(snapshot) = timer
            .timeout(READ_TIMEOUT, self.current_snapshot(sst))
            .await
        else {
            return Ok(false);
        };

        let range = range_of(sst);
        for cf in Cf::DATA {
            let options = IterOptions {
                upper: Some(range.end.clone()).filter(|end| !end.is_empty()),
                fill_cache: false,
                ..IterOptions::default()
            };

            let entries = snapshot.iter(cf, options);
            let mut entries = entries.map_err(|error| Error::Ended(error.to_string()))?;
            entries.seek(&range.start)?;
            if entries.valid() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Waits for a snapshot that has every committed write. A follower that lags could otherwise
    /// apply a deletion after the check.
    async fn current_snapshot(&self, sst: &SSTMeta) -> impl Snapshot + use<E> {
        let parts = &self.0.parts;

        loop {
            if let Some(context) = self.replica_read_context(sst)
                && let Ok(snapshot) = parts.engine.async_snapshot(context).await
            {
                return snapshot;
            }
            parts.runtime.timer.sleep(READ_PAUSE).await;
        }
    }

    fn replica_read_context(&self, sst: &SSTMeta) -> Option<SnapshotContext> {
        let engine = &self.0.parts.engine;
        let region = engine.region(sst.get_region_id())?;
        let mut peers = region.get_peers().iter();
        let peer = peers.find(|peer| peer.get_store_id() == engine.store_id())?;

        let mut context = Context::default();
        context.set_region_id(sst.get_region_id());
        context.set_region_epoch(sst.get_region_epoch().clone());
        context.set_peer(peer.clone());
        context.set_replica_read(true);
        Some(SnapshotContext::new(context))
    }
}

fn range_of(sst: &SSTMeta) -> KeyRange {
    KeyRange::new(sst.get_range().get_start(), sst.get_range().get_end())
}

/// Stages `source`, unless it has keys outside of the requested range or of the region.
pub(crate) fn stage<E: KvEngine>(target: &Target<E>, source: TempFile) -> Result<UnchangedOutcome> {
    let id = SstId::of(&target.meta).map_err(Error::Invalid)?;
    let Some(range) = range_of(&target.meta).intersection(&target.region) else {
        return Ok(UnchangedOutcome::NeedsRewrite);
    };

    let start = keys::data_key(&range.start);
    let end = keys::data_end_key(&range.end);
    let paths = [source.path().to_owned()];
    if !target.engine.files_lie_within(&paths, &start, &end)? {
        return Ok(UnchangedOutcome::NeedsRewrite);
    }

    target.engine.sync_file(&File::open(source.path())?)?;
    target.engine.sync_wal()?;
    target.staged.stage(source, &id)?;
    Ok(UnchangedOutcome::Staged)
}

#[cfg(test)]
mod tests {
    use engine_traits::Compression;
    use test_case::test_case;

    use super::*;
    use crate::sst_builder::tests::{entries, target};

    #[test_case("cd", "c", "e", UnchangedOutcome::Staged; "within the range")]
    #[test_case("cd", "", "", UnchangedOutcome::Staged; "unbounded range")]
    #[test_case("cd", "d", "e", UnchangedOutcome::NeedsRewrite; "key before the range")]
    #[test_case("cd", "c", "d", UnchangedOutcome::NeedsRewrite; "key at the end of the range")]
    #[test_case("ad", "", "", UnchangedOutcome::NeedsRewrite; "key before the region")]
    #[test_case("cy", "", "", UnchangedOutcome::NeedsRewrite; "key after the region")]
    fn only_a_file_within_its_bounds_is_staged(
        keys: &str,
        start: &str,
        end: &str,
        expected: UnchangedOutcome,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let mut target = target(&dir);
        target.meta.set_cf_name("default".into());
        target.meta.mut_range().set_start(start.into());
        target.meta.mut_range().set_end(end.into());

        let source = target.staged.temp_file().unwrap();
        let writer = target
            .engine
            .create_file(Cf::Default, source.path(), Compression::Lz4);
        let mut writer = writer.unwrap();
        for key in keys.bytes() {
            writer.put(&keys::data_key(&[key]), b"value").unwrap();
        }
        writer.finish().unwrap();

        assert_eq!(stage(&target, source).unwrap(), expected);

        match expected {
            UnchangedOutcome::Staged => {
                assert_eq!(entries(&target, &target.meta).len(), keys.len())
            }
            UnchangedOutcome::NeedsRewrite => assert_eq!(target.staged.list(), []),
        }
    }
}

//! The metadata of an embedded member that has committed entries which the PD leader lacks.
//!
//! It may be the last copy of acknowledged changes (see `raftstore::old_copy`). A `pd-server` exits
//! and so keeps it. An embedded member must not stop its store, so it sets the metadata aside:
//!
//! 1. It copies the metadata behind [`KEPT`], and applies its Raft log to the copy.
//! 2. It empties the rest of its engine, as any member that leaves the group does.
//! 3. The server forwards calls to the leader and reports the loss. It does not join again, so a
//!    forced new cluster on this server can only mean the copy (`force`).

use std::path::Path;

use data_files::DataFiles;
use engine_traits::{Cf, KvEngine, WriteBatch, WriteOptions};
use pd::Result;
use pd_etcd::meta_store::PREFIX_END;
use raftstore::old_copy;

use crate::records::OUTER;
use crate::{directory, force, from_raft_error};

/// The prefix of the copy, which [`directory::wipe`] spares. The prefix itself is a key once the
/// copy is complete.
pub(crate) const KEPT: &[u8] = &[u8::MAX];

/// Returns whether the member's Raft peer has recorded that the leader lacks its committed entries.
pub(crate) fn is_marked(engine: &impl KvEngine) -> Result<bool> {
    let regions = old_copy::regions_with_lost_writes(engine).map_err(from_raft_error)?;

    Ok(!regions.is_empty())
}

/// Step 1, for a stopped member with the directory `dir`. The synced write of step 2 makes the copy
/// durable.
pub(crate) fn set_aside(engine: &impl KvEngine, dir: &Path, data_files: &DataFiles) -> Result<()> {
    // A crash may have interrupted an earlier attempt.
    discard_copy(engine)?;

    directory::copy(engine, OUTER, KEPT)?;
    force::apply_log(engine, dir, data_files, KEPT)?;

    let mut batch = engine.write_batch();
    batch.put(Cf::Default, KEPT, &[]);
    engine.write(batch, &WriteOptions::default())?;

    tracing::error!(
        "data loss: PD lacks changes that this member has committed; the server keeps them, and \
         is no longer a PD member"
    );
    Ok(())
}

/// Returns whether the engine has metadata that was set aside, and no other.
pub(crate) fn is_kept(engine: &impl KvEngine) -> Result<bool> {
    let has_copy = engine.get(Cf::Default, KEPT)?.is_some();

    Ok(has_copy && directory::is_new(engine)?)
}

/// Deletes the copy, if there is one. The next synced write makes that durable.
pub(crate) fn discard_copy(engine: &impl KvEngine) -> Result<()> {
    let mut batch = engine.write_batch();
    delete_copy(&mut batch);

    Ok(engine.write(batch, &WriteOptions::default())?)
}

/// Adds the deletion of the copy to `batch`.
pub(crate) fn delete_copy(batch: &mut impl WriteBatch) {
    batch.delete_range(Cf::Default, KEPT, &[KEPT, PREFIX_END].concat());
}

#[cfg(test)]
mod tests {
    use cluster_control::Floors;
    use engine_mem::MemEngine;
    use pd_etcd::meta_store::{EngineMetaStore, MetaBatch, MetaStore as _};
    use runtime::Stepper;

    use super::*;
    use crate::directory::Identity;
    use crate::{member_dir, records};

    const CLUSTER_ID: u64 = 7;
    const KEY: &[u8] = b"setting";

    fn engine_of_member() -> MemEngine {
        let engine = MemEngine::new();
        let identity = Identity {
            cluster_id: CLUSTER_ID,
            member_id: 1,
        };
        directory::claim(&engine, identity).unwrap();

        let mut change = MetaBatch::default();
        change.put(KEY.to_vec(), b"acknowledged".to_vec());
        records::store(&engine).write(change).unwrap();
        engine
    }

    #[test]
    fn forced_cluster_has_the_metadata_that_was_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join(member_dir::LOG)).unwrap();
        let data_files = DataFiles::plain();

        let engine = engine_of_member();
        set_aside(&engine, dir.path(), &data_files).unwrap();
        directory::wipe(&engine).unwrap();

        let engine = engine.crash();
        assert!(is_kept(&engine).unwrap());

        let stepper = Stepper::new(1);
        let cluster = (CLUSTER_ID, Floors::default());
        let runtime = stepper.runtime();
        force::new_cluster(&engine, dir.path(), &data_files, cluster, None, &runtime).unwrap();
        assert!(!is_kept(&engine).unwrap());

        let value = EngineMetaStore::new(engine).get(KEY).unwrap();
        assert_eq!(value, Some(b"acknowledged".to_vec()));
    }
}

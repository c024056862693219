//! Raft snapshots: a region's data as files, for a replica that needs compacted entries.
//!
//! Nothing here runs on the Raft thread. A peer requests a snapshot or receives one; the caller
//! runs [`MakeSnapshot`] or [`Restore`] on a thread that may block on the disk, and passes the
//! result to the store.
//!
//! The file formats are TiKV's. The default and write column families are SSTs. The lock column
//! family is a plain file of alternating length-prefixed keys and values, terminated by an empty
//! key. The message lists the files with their sizes and checksums.

mod files;
mod make;
mod restore;

use std::path::Path;

use data_files::Obsolete;
use engine_traits::{Cf, EngineRange, WriteBatch};
use fail::fail_point;
use kvproto_messages::eraftpb::Snapshot;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::RaftSnapshotData;

pub use files::SnapshotFiles;
pub use make::{MadeSnapshot, MakeSnapshot};
pub use restore::{Restore, Restored};
pub(crate) use restore::{Unusable, resume};

use crate::{Error, Result, states};

/// The version of `RaftSnapshotData` that lists its files.
const VERSION: u64 = 2;

/// Parses the metadata in a snapshot's message.
pub(crate) fn describe(region_id: u64, snapshot: &Snapshot) -> Result<RaftSnapshotData> {
    states::parse(region_id, &snapshot.data)
}

/// Checks the number, sizes and column families of the files against the message. Their contents
/// are verified before they are restored.
pub(crate) fn check(data: &RaftSnapshotData, files: &SnapshotFiles) -> Result<()> {
    let region_id = data.get_region().get_id();
    let invalid = |what: String| Error::corrupt(region_id, format!("invalid snapshot: {what}"));
    let described = data.get_meta().get_cf_files();
    if described.len() != files.paths().len() {
        return Err(invalid(format!(
            "unexpected file count {}",
            files.paths().len()
        )));
    }
    let mut cfs: Vec<&str> = described.iter().map(|file| file.get_cf()).collect();
    cfs.dedup();
    if cfs != Cf::DATA.map(Cf::name) {
        return Err(invalid(format!("unexpected column families {cfs:?}")));
    }
    for (described, path) in described.iter().zip(files.paths()) {
        let found = files::length(path.as_deref(), &files.data_files);
        let found = found.map_err(|error| invalid(error.to_string()))?;
        if described.get_size() != found {
            let (cf, expected) = (described.get_cf(), described.get_size());
            return Err(invalid(format!("{cf} has {found} bytes, not {expected}")));
        }
    }
    Ok(())
}

/// Deletes snapshot files that no region needs. Leftovers are harmless.
pub(crate) fn remove_unused(dir: &Path) {
    if let Err(error) = Obsolete::Snapshot.remove_tree(dir) {
        tracing::warn!(dir = %dir.display(), %error, "failed to remove unused files");
    }
}

/// Returns the engine keys of a region's data.
pub(crate) fn data_range(region: &Region) -> EngineRange {
    keys::data_key(region.get_start_key())..keys::data_end_key(region.get_end_key())
}

/// Adds the deletion of all of a region's data to `batch`.
pub(crate) fn clear(region: &Region, batch: &mut impl WriteBatch) {
    fail_point!("raftstore_range_not_cleared", |_| ());
    let range = data_range(region);
    for cf in Cf::DATA {
        batch.delete_range(cf, &range.start, &range.end);
    }
}

/// Adds the deletion of the record of an unfinished restore to `batch`.
pub(crate) fn forget_restore(region_id: u64, batch: &mut impl WriteBatch) {
    batch.delete(Cf::Raft, &keys::snapshot_raft_state_key(region_id));
}

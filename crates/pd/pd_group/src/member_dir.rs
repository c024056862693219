//! The directory with a member's Raft log and snapshots.

use std::path::Path;

use data_files::{DataFiles, Obsolete, remove_if_empty};
use engine_traits::KvEngine;
use pd::{Error, Result};
use raft_log_engine::{LogOwner, remove_log, verify_log};
use raftstore::states;

use crate::directory::{Identity, file_error};
use crate::from_raft_error;
use crate::metadata::REGION;

/// The subdirectory of the Raft log.
pub(crate) const LOG: &str = "log";
/// The subdirectory of the snapshots that the transport receives.
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// The subdirectory of the snapshots that the replica generates or restores.
pub(crate) const OWN_SNAPSHOTS: &str = "own-snapshots";

/// The file that every RocksDB database has.
const ROCKSDB_CURRENT: &str = "CURRENT";

/// Verifies the Raft log in the directory of a member that is not running, and changes nothing.
pub fn verify_member_log(dir: &Path, data_files: &DataFiles) -> raft_log_engine::Result<()> {
    verify_log(&dir.join(LOG), data_files)
}

/// Fails with a reason if `dir` has a Raft log, but the RocksDB of its metadata is missing. The
/// server would count as new, and would remove the log.
pub fn check_metadata_exists(dir: &Path, metadata: &Path) -> std::result::Result<(), String> {
    if metadata.join(ROCKSDB_CURRENT).exists() || !dir.join(LOG).exists() {
        return Ok(());
    }

    Err(format!(
        "PD's metadata in {} is missing, but its Raft log is there. Put the metadata back, or give \
         the member up by removing {} too",
        metadata.display(),
        dir.display()
    ))
}

/// Fails if the member has applied entries of a Raft log that `dir` lacks.
pub(crate) fn check_log_exists(dir: &Path, engine: &impl KvEngine) -> Result<()> {
    let state = states::apply_state(engine, REGION).map_err(from_raft_error)?;
    let has_applied = state.is_some_and(|state| state.get_applied_index() > states::INIT_LOG_INDEX);

    let log = dir.join(LOG);
    if log.exists() || !has_applied {
        return Ok(());
    }

    Err(Error::Refused(format!(
        "PD's Raft log in {} is missing. Put it back, or remove this member and let it join again \
         with an empty data directory",
        log.display()
    )))
}

pub(crate) fn log_owner(identity: Identity) -> LogOwner {
    LogOwner {
        cluster_id: identity.cluster_id,
        server_id: identity.member_id,
    }
}

/// Fails if `dir` has the Raft log, and so the votes, of another member.
pub(crate) fn check_owner(dir: &Path, identity: Identity) -> Result<()> {
    LogOwner::check(&dir.join(LOG), Some(log_owner(identity))).map_err(Error::Refused)
}

/// Removes what an earlier membership has left in `dir`. Anything else stays: etcd, and so TiKV's
/// PD, keeps its data in a directory of the same name.
pub(crate) fn clear(dir: &Path) -> Result<()> {
    let log = dir.join(LOG);
    remove_log(&log).map_err(|error| file_error(&log, &error))?;

    for name in [SNAPSHOTS, OWN_SNAPSHOTS] {
        let subdir = dir.join(name);

        let removed = Obsolete::Snapshot.remove_tree(&subdir);
        removed.map_err(|error| file_error(&subdir, &error))?;
    }

    // An empty directory does no harm.
    let _ = remove_if_empty(dir);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_the_files_of_a_member_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("member");
        let files = [
            (LOG, "FORMAT"),
            (SNAPSHOTS, "0"),
            (OWN_SNAPSHOTS, "0"),
            ("wal", "file"),
        ];
        for (name, file) in files {
            fs::create_dir_all(dir.join(name)).unwrap();
            fs::write(dir.join(name).join(file), name).unwrap();
        }

        clear(&dir).unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        assert_eq!(fs::read(dir.join("wal/file")).unwrap(), b"wal");

        fs::remove_dir_all(dir.join("wal")).unwrap();
        clear(&dir).unwrap();
        assert!(!dir.exists());
    }
}

//! The directory with a member's Raft log and snapshots.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use pd::Result;

use crate::directory::file_error;

/// The subdirectory of the Raft log.
pub(crate) const LOG: &str = "log";
/// The subdirectory of the snapshots that the transport receives.
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// The subdirectory of the snapshots that the replica generates or restores.
pub(crate) const OWN_SNAPSHOTS: &str = "own-snapshots";

/// Removes what an earlier membership has left in `dir`. Anything else stays: etcd, and so TiKV's
/// PD, keeps its data in a directory of the same name.
pub(crate) fn clear(dir: &Path) -> Result<()> {
    for name in [LOG, SNAPSHOTS, OWN_SNAPSHOTS] {
        let subdir = dir.join(name);

        match fs::remove_dir_all(&subdir) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(file_error(&subdir, &error));
            }
            Ok(()) | Err(_) => {}
        }
    }

    // This fails unless the directory is empty.
    let _ = fs::remove_dir(dir);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_a_member_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("member");
        for name in [LOG, SNAPSHOTS, OWN_SNAPSHOTS, "wal"] {
            fs::create_dir_all(dir.join(name)).unwrap();
            fs::write(dir.join(name).join("file"), name).unwrap();
        }

        clear(&dir).unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        assert_eq!(fs::read(dir.join("wal/file")).unwrap(), b"wal");

        fs::remove_dir_all(dir.join("wal")).unwrap();
        clear(&dir).unwrap();
        assert!(!dir.exists());
    }
}

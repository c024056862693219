//! The data directory of a standalone PD: its lock, its verification, and its encryption at rest.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::bail;
use data_files::{DataFiles, create_dir_durably, make_dir_private};
use encryption::{Encryption, Fingerprint, Layout};
use engine_rocks::verify_database;
use pd_group::{check_metadata_exists, verify_member_log};
use runtime::Clock;

/// The subdirectory of the metadata engine.
pub(crate) const META: &str = "meta";
/// The subdirectory of the member's Raft log and snapshots.
pub(crate) const MEMBER: &str = "member";
/// The subdirectories in which etcd keeps its data.
const ETCD_DATA: [&str; 2] = ["member/snap", "member/wal"];
/// A file of the PD that a `tikv-server` embeds, and one of a store's `db` itself.
const TIKV_SERVER_DATA: [&str; 2] = ["pd/CURRENT", "CURRENT"];
/// A file of a database of the crate `embedded`.
const EMBEDDED_DATA: &str = "rocksdb/LIVE-LOG";

/// Keeps a data directory locked.
pub(crate) struct DataDir {
    /// Has no symlinks. The engines open files by path, and a symlink may get a new target.
    pub(crate) path: PathBuf,
    /// Encrypts its files, if it has data keys.
    pub(crate) files: DataFiles,
    /// The master key that wraps its data keys, if it has any.
    pub(crate) master_key: Option<Fingerprint>,
    _lock: File,
}

impl DataDir {
    /// Creates or verifies the directory, and rewrites it as `config` says. PD's data is small.
    pub(crate) fn open(path: &Path, config: &encryption::Config) -> anyhow::Result<DataDir> {
        reject_foreign_data(path)?;
        check_metadata_exists(&path.join(MEMBER), &path.join(META)).map_err(anyhow::Error::msg)?;

        create_dir_durably(path)?;
        let path = path.canonicalize()?;

        // The engines lock their own subdirectories, but only after the files have been rewritten.
        let lock = File::open(&path)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => bail!("it is in use by another process"),
            Err(TryLockError::Error(error)) => bail!("cannot lock: {error}"),
        }

        // The metadata contains user keys, and the credentials of a log backup.
        for name in [META, MEMBER] {
            make_dir_private(&path.join(name))?;
        }

        let layout = Layout::below(&path, &[META, MEMBER]);
        let keys = Encryption::open(layout, config, Clock::system())?;
        let files = keys.data_files();

        // A file with a damaged header can pass for a plain one, and must not be encrypted again.
        verify_member_log(&path.join(MEMBER), &files)?;
        verify_database(&path.join(META), &crate::engine_config(), files.clone())?;

        if files.encryptor().is_some() {
            let rewritten_files = keys.rewrite_outdated(None)?;
            let method = config.data_encryption_method.name();
            tracing::info!(method, rewritten_files, "opened the data keys");
        }

        Ok(DataDir {
            path,
            files,
            master_key: keys.master_key(),
            _lock: lock,
        })
    }
}

/// A new cluster beside the data of another PD would look as if it had taken that data over.
fn reject_foreign_data(path: &Path) -> anyhow::Result<()> {
    // An earlier version has accepted the directory, and its metadata must still open.
    if path.join(META).exists() {
        return Ok(());
    }

    if TIKV_SERVER_DATA.iter().any(|file| path.join(file).exists()) {
        bail!("it belongs to a tikv-server. Nothing was changed. Pass another --data-dir");
    }
    if path.join(EMBEDDED_DATA).exists() {
        bail!("it holds an embedded database. Nothing was changed. Pass another --data-dir");
    }
    if let Some(subdir) = ETCD_DATA.iter().find(|subdir| path.join(subdir).exists()) {
        bail!(
            "it holds data of TiKV's PD or of etcd ({subdir}), which this server cannot read. \
             Nothing was changed. Pass another --data-dir, and see docs/start/coming-from-tikv.md"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn directory_of_etcd_is_rejected_unless_this_server_has_used_it() {
        let dir = tempfile::tempdir().unwrap();
        let open = || DataDir::open(dir.path(), &encryption::Config::default()).map(drop);
        fs::create_dir_all(dir.path().join("member/wal")).unwrap();

        let reason = open().unwrap_err().to_string();
        assert!(reason.contains("member/wal"), "{reason}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);

        fs::create_dir(dir.path().join(META)).unwrap();
        open().unwrap();
    }

    #[test]
    fn embedded_database_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("rocksdb")).unwrap();
        fs::write(dir.path().join("rocksdb/LIVE-LOG"), "").unwrap();

        let opened = DataDir::open(dir.path(), &encryption::Config::default());
        let reason = opened.map(drop).unwrap_err().to_string();
        assert!(reason.contains("embedded database"), "{reason}");
    }

    #[test]
    fn symlink_is_resolved_at_the_start() {
        let target = tempfile::tempdir().unwrap();
        let parent = tempfile::tempdir().unwrap();
        let link = parent.path().join("current");
        std::os::unix::fs::symlink(&target, &link).unwrap();

        let directory = DataDir::open(&link, &encryption::Config::default()).unwrap();
        assert_eq!(directory.path, target.path().canonicalize().unwrap());
    }
}

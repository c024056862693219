//! The `FORMAT` marker of a data directory: its format version and the server that wrote the
//! marker.
//!
//! A server must not open a directory whose contents it does not fully understand: it would serve
//! without the unknown data and write next to it. So each new format has a higher version, and a
//! server writes the marker before any data in that format. A directory without a marker has format
//! 1 and is given a marker.
//!
//! The same applies to an unknown Raft log, with or without a marker: it may hold the only copy of
//! committed writes.
//!
//! Must never: modify a directory that it rejects.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use data_files::create_dir_durably;
use parking_lot::Mutex;
use raftstore::MergeHook;
use serde::{Deserialize, Serialize};

use crate::cluster_file;

/// The name of the marker file.
const NAME: &str = "FORMAT";
/// This server, as its markers name it.
const RELEASE: &str = concat!("tikv-server ", env!("CARGO_PKG_VERSION"));
/// How the marker of a database of the crate `embedded` begins.
const EMBEDDED_MARK: &str = "embedded database";
/// The format of a directory without Raft logs.
const FIRST: u64 = 1;
/// The format of a directory with Raft logs.
const WITH_RAFT: u64 = 2;
/// The format of a directory whose regions have begun to merge or to ingest SSTs.
const WITH_MERGES: u64 = 3;
/// The format of a directory that may have encrypted files, with or without Raft logs.
const WITH_ENCRYPTION: u64 = 4;
/// The highest format that this server supports.
const KNOWN: u64 = WITH_ENCRYPTION;
/// The subdirectory of the Raft logs.
pub const RAFT: &str = "raft";
/// The subdirectories in which this server and TiKV store Raft logs.
const RAFT_LOGS: [&str; 2] = [RAFT, "raft-engine"];
/// The subdirectory of the key-value engine, which every version creates.
pub(crate) const KV: &str = "db";
/// The file that every RocksDB database has.
const ROCKSDB_CURRENT: &str = "CURRENT";
/// What a directory of etcd or of TiKV's PD has. Our `pd-server` may share one with a store.
const ETCD_LOG: &str = "member/wal";
/// The subdirectories in which a server deletes the files that it does not need.
pub(crate) const CLEANED: [&str; 3] = ["import", "moving", "snap"];

/// The contents of the marker file. Later formats may add fields.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Mark {
    format: u64,
    written_by: String,
    /// Set only with [`WITH_ENCRYPTION`]. Every other format above [`FIRST`] has Raft logs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unreplicated: bool,
}

impl Mark {
    fn of(format: u64) -> Mark {
        Mark {
            format,
            written_by: RELEASE.to_owned(),
            unreplicated: false,
        }
    }

    fn has_raft_logs(&self) -> bool {
        self.format >= WITH_RAFT && !self.unreplicated
    }
}

/// Fails with a reason if `directory` holds data that this server does not support. Writes the
/// marker if there is none.
pub(crate) fn claim(directory: &Path) -> Result<(), String> {
    let format = format(directory)?;
    let has_own_logs = has_raft_logs(directory)?;
    let is_ours = |subdir: &&str| *subdir == RAFT && has_own_logs;
    for subdir in RAFT_LOGS.iter().filter(|subdir| !is_ours(subdir)) {
        if holds_files(&directory.join(subdir)).map_err(|error| format!("{subdir}: {error}"))? {
            if *subdir != RAFT {
                return Err(format!(
                    "it looks like a directory of TiKV: it holds a Raft log in {subdir}, which this server cannot read. \
                     Start this server with an empty directory in TiKV's cluster, and let PD move the replicas: see docs/start/coming-from-tikv.md"
                ));
            }
            return Err(format!(
                "it holds a Raft log (the subdirectory {subdir}) that is not from this server: writes that are only there \
                 would be lost. Restore the file {NAME} if it is lost, start the version that wrote the log, or use another directory"
            ));
        }
    }

    if format.is_none() && !directory.join(KV).join(ROCKSDB_CURRENT).exists() {
        check_is_not_foreign(directory)?;
    }

    if format.is_none()
        && let Err(error) = write(directory, &Mark::of(FIRST))
    {
        // A full disk must not prevent startup: a directory without a marker has this format
        // anyway.
        tracing::warn!(%error, "failed to write the format marker of the data directory");
    }
    Ok(())
}

/// Checks a directory that no server has used. A home directory, for example, may have a `snap`.
fn check_is_not_foreign(directory: &Path) -> Result<(), String> {
    if directory.join(ROCKSDB_CURRENT).exists() {
        return Err(format!(
            "it holds a RocksDB database. If that is the subdirectory {KV} of a server, pass its parent"
        ));
    }

    if directory.join(ETCD_LOG).exists() {
        return Err(format!(
            "it holds data of TiKV's PD or of etcd ({ETCD_LOG}). Use another directory"
        ));
    }

    for subdir in CLEANED {
        if holds_files(&directory.join(subdir)).map_err(|error| format!("{subdir}: {error}"))? {
            return Err(format!(
                "the files in its subdirectory {subdir} are not from this server, which could \
                 delete them. Move them away, or use another directory"
            ));
        }
    }
    Ok(())
}

/// Fails with a reason if a replicated store has lost the directory of its database or of its log.
pub(crate) fn check_subdirectories(directory: &Path) -> Result<(), String> {
    // `claim` reports a marker that cannot be read.
    if has_raft_logs(directory) != Ok(true) {
        return Ok(());
    }

    if !holds_files(&directory.join(KV)).map_err(|error| format!("{KV}: {error}"))? {
        return Err(format!(
            "its database, the subdirectory {KV}, is missing or empty. Put it back, or replace \
             this server: see docs/operate/failures.md"
        ));
    }

    // A volume that is not mounted leaves an empty directory. So does a crash during the first
    // start, but that is before the server writes its cluster file.
    let log = directory.join(RAFT);
    let is_empty = !holds_files(&log).map_err(|error| format!("{RAFT}: {error}"))?;
    let has_served = directory.join(cluster_file::NAME).exists();

    if !log.exists() || (is_empty && has_served) {
        return Err(format!(
            "its Raft log, the subdirectory {RAFT}, is missing or empty. Mount it or put it back. \
             To give up the recent writes that only the log has, create an empty file \
             {RAFT}/OWNER: the replicas of this store then count as corrupt"
        ));
    }
    Ok(())
}

/// Upgrades the directory to the format with Raft logs.
pub fn raise(directory: &Path) -> Result<(), String> {
    // It comes first, so that the marker proves that it has existed.
    create_dir_durably(&directory.join(RAFT))
        .map_err(|error| format!("cannot create {RAFT}: {error}"))?;

    match read(directory)? {
        Some(mark) if mark.unreplicated => upgrade(directory, &Mark::of(mark.format), "Raft logs"),
        _ => raise_to(directory, WITH_RAFT, "Raft logs"),
    }
}

/// Returns the hook that upgrades the directory before its first region merge or staged SST.
pub fn merge_hook(directory: &Path) -> MergeHook {
    let (directory, is_raised) = (directory.to_owned(), Mutex::new(false));
    Arc::new(move || {
        let mut is_raised = is_raised.lock();
        if !*is_raised {
            raise_to(&directory, WITH_MERGES, "region merges and SST ingest")?;
            *is_raised = true;
        }
        Ok(())
    })
}

/// Upgrades the directory before its first encrypted file.
pub(crate) fn raise_for_encryption(directory: &Path) -> Result<(), String> {
    if allows_encryption(directory)? {
        return Ok(());
    }

    let mark = Mark {
        unreplicated: !has_raft_logs(directory)?,
        ..Mark::of(WITH_ENCRYPTION)
    };
    upgrade(directory, &mark, "encrypted files")
}

/// Returns whether the directory may have encrypted files.
pub(crate) fn allows_encryption(directory: &Path) -> Result<bool, String> {
    Ok(format(directory)? >= Some(WITH_ENCRYPTION))
}

fn raise_to(directory: &Path, wanted: u64, feature: &str) -> Result<(), String> {
    if format(directory)? >= Some(wanted) {
        return Ok(());
    }
    upgrade(directory, &Mark::of(wanted), feature)
}

fn upgrade(directory: &Path, mark: &Mark, feature: &str) -> Result<(), String> {
    write(directory, mark).map_err(|error| format!("cannot write {NAME}: {error}"))?;

    tracing::info!(
        format = mark.format,
        "data directory upgraded to the format with {feature}"
    );
    Ok(())
}

fn has_raft_logs(directory: &Path) -> Result<bool, String> {
    Ok(read(directory)?.is_some_and(|mark| mark.has_raft_logs()))
}

/// Reads the format version from the marker; `None` if there is no marker.
fn format(directory: &Path) -> Result<Option<u64>, String> {
    Ok(read(directory)?.map(|mark| mark.format))
}

/// Reads the marker, and rejects a later format.
fn read(directory: &Path) -> Result<Option<Mark>, String> {
    let text = match fs::read_to_string(directory.join(NAME)) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("cannot read {NAME}: {error}")),
    };

    if text.starts_with(EMBEDDED_MARK) {
        return Err(
            "it holds a database of the crate `embedded`, which no server opens. Use another \
             directory, and see docs/programs/embedding.md"
                .to_owned(),
        );
    }

    let mark: Mark = toml::from_str(&text).map_err(|error| {
        format!(
            "{NAME} does not say which format the directory has: {}",
            error.message()
        )
    })?;

    let Mark {
        format, written_by, ..
    } = &mark;
    if *format > KNOWN {
        return Err(format!(
            "it is of format {format}, written by {written_by}; this server knows formats up to \
             {KNOWN}, and is {RELEASE}. Start that version or a newer one, or use another directory"
        ));
    }
    Ok(Some(mark))
}

fn holds_files(subdir: &Path) -> io::Result<bool> {
    match fs::read_dir(subdir) {
        // The root of an empty file system has this directory.
        Ok(mut entries) => {
            Ok(entries.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == "lost+found")))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Writes the marker atomically.
fn write(directory: &Path, mark: &Mark) -> io::Result<()> {
    let text = toml::to_string(mark).map_err(io::Error::other)?;
    replace_file(directory, NAME, &text)
}

/// Replaces the file `name` in `directory` atomically and durably.
pub(crate) fn replace_file(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    io::Write::write_all(&mut file, text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(directory.join(name))?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn files(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string();
        let mut names: Vec<_> = entries.map(|entry| name(entry).unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_directory_without_a_mark_is_given_one_and_keeps_it() {
        let dir = TempDir::new().unwrap();
        fs::create_dir(dir.path().join("db")).unwrap();
        // An empty subdirectory holds no log.
        fs::create_dir(dir.path().join("raft")).unwrap();
        claim(dir.path()).unwrap();
        assert_eq!(files(dir.path()), [NAME, "db", "raft"]);
        let mark = fs::read_to_string(dir.path().join(NAME)).unwrap();
        assert!(mark.starts_with("format = 1\n"), "{mark}");
        let earlier = "format = 1\nwritten-by = \"tikv-server 0.0.9\"\nmore = 3\n";
        fs::write(dir.path().join(NAME), earlier).unwrap();
        claim(dir.path()).unwrap();
        let kept = fs::read_to_string(dir.path().join(NAME)).unwrap();
        assert_eq!(kept, earlier);
    }

    #[test]
    fn embedded_database_is_rejected_by_name() {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join(NAME), "embedded database, format 1\n").unwrap();

        let reason = claim(dir.path()).unwrap_err();
        assert!(reason.contains("the crate `embedded`"), "{reason}");
        assert_eq!(files(dir.path()), [NAME]);
    }

    #[test]
    fn files_that_a_server_would_delete_are_accepted_only_in_its_own_directory() {
        for subdir in CLEANED {
            let dir = TempDir::new().unwrap();
            fs::create_dir_all(dir.path().join(subdir).join("photos")).unwrap();

            let reason = claim(dir.path()).unwrap_err();
            assert!(reason.contains(subdir), "{reason}");
            assert_eq!(files(dir.path()), [subdir]);

            fs::create_dir(dir.path().join(KV)).unwrap();
            claim(dir.path()).unwrap_err();

            fs::write(dir.path().join(KV).join(ROCKSDB_CURRENT), "").unwrap();
            claim(dir.path()).unwrap();
        }
    }

    #[test]
    fn directory_may_be_shared_with_pd_server_but_not_with_etcd() {
        let of_pd_server = TempDir::new().unwrap();
        fs::create_dir(of_pd_server.path().join("meta")).unwrap();
        fs::write(of_pd_server.path().join("meta/CURRENT"), "").unwrap();

        claim(of_pd_server.path()).unwrap();

        let of_etcd = TempDir::new().unwrap();
        fs::create_dir_all(of_etcd.path().join("member/wal")).unwrap();

        let reason = claim(of_etcd.path()).unwrap_err();
        assert!(reason.contains("etcd"), "{reason}");
        assert_eq!(files(of_etcd.path()), ["member"]);
    }

    #[test]
    fn log_may_be_empty_only_until_the_first_start_has_finished() {
        let dir = TempDir::new().unwrap();
        fs::create_dir(dir.path().join(KV)).unwrap();
        fs::write(dir.path().join(KV).join(ROCKSDB_CURRENT), "").unwrap();

        raise(dir.path()).unwrap();
        check_subdirectories(dir.path()).unwrap();

        fs::write(dir.path().join(cluster_file::NAME), "").unwrap();
        check_subdirectories(dir.path()).unwrap_err();
    }

    #[test]
    fn subdirectory_may_be_an_empty_file_system() {
        let dir = TempDir::new().unwrap();
        fs::create_dir_all(dir.path().join("import/lost+found")).unwrap();

        claim(dir.path()).unwrap();
    }

    #[test]
    fn newer_or_invalid_format_is_rejected_and_not_modified() {
        for (text, words) in [
            (
                "format = 5\nwritten-by = \"tikv-server 9.0.0\"\nraft = true",
                &["format 5", "tikv-server 9.0.0", "another directory"][..],
            ),
            ("format = -1\nwritten-by = \"\"", &[NAME]),
            ("", &[NAME, "format"]),
        ] {
            let dir = TempDir::new().unwrap();
            fs::write(dir.path().join(NAME), text).unwrap();
            let reason = claim(dir.path()).unwrap_err();
            assert!(words.iter().all(|word| reason.contains(word)), "{reason}");
            assert_eq!(fs::read_to_string(dir.path().join(NAME)).unwrap(), text);
        }
    }

    #[test]
    fn format_rises_with_raft_logs_and_merges() {
        let dir = TempDir::new().unwrap();
        claim(dir.path()).unwrap();
        assert_eq!(has_raft_logs(dir.path()), Ok(false));
        raise(dir.path()).unwrap();
        fs::write(dir.path().join(RAFT).join("0000000000000001.raftlog"), "").unwrap();
        claim(dir.path()).unwrap();
        raise(dir.path()).unwrap();
        assert_eq!(has_raft_logs(dir.path()), Ok(true));
        let mark = fs::read_to_string(dir.path().join(NAME)).unwrap();
        assert!(mark.starts_with("format = 2\n"), "{mark}");

        merge_hook(dir.path())().unwrap();
        claim(dir.path()).unwrap();
        raise(dir.path()).unwrap();
        assert_eq!(format(dir.path()), Ok(Some(3)));
    }

    #[test]
    fn encrypted_directory_records_whether_it_has_raft_logs() {
        let dir = TempDir::new().unwrap();
        raise_for_encryption(dir.path()).unwrap();
        assert_eq!(has_raft_logs(dir.path()), Ok(false));

        raise(dir.path()).unwrap();
        merge_hook(dir.path())().unwrap();
        assert_eq!(allows_encryption(dir.path()), Ok(true));
        assert_eq!(has_raft_logs(dir.path()), Ok(true));

        fs::write(dir.path().join(RAFT).join("0000000000000001.raftlog"), "").unwrap();
        claim(dir.path()).unwrap();
    }

    #[test]
    fn raft_log_without_a_marker_is_rejected() {
        for subdir in RAFT_LOGS {
            let dir = TempDir::new().unwrap();
            fs::create_dir(dir.path().join(subdir)).unwrap();
            fs::write(dir.path().join(subdir).join("0000000000000001.raftlog"), "").unwrap();
            let reason = claim(dir.path()).unwrap_err();
            assert!(reason.contains("Raft log"), "{reason}");
            assert_eq!(files(dir.path()), [subdir]);
        }
    }
}

//! Which directories `Db::open` accepts, and that it leaves the others as they are.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use embedded::{Config, Db, Error, Pair, TryStreamExt as _, block_on};
use flate2::read::GzDecoder;
use tempfile::{TempDir, tempdir};
use test_case::test_case;
use walkdir::WalkDir;

use crate::put;

/// Returns every path below `root`, with the contents of each file.
pub(crate) fn contents_of(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut contents = BTreeMap::new();

    for entry in WalkDir::new(root) {
        let path = entry.unwrap().into_path();
        let bytes = path.is_file().then(|| fs::read(&path).unwrap());
        contents.insert(path, bytes.unwrap_or_default());
    }
    contents
}

/// Returns the error of an open that must change nothing.
fn rejection_of(path: &Path) -> Error {
    let before = contents_of(path);
    let error = Db::open(path).unwrap_err();

    assert!(contents_of(path) == before, "changed despite: {error}");
    error
}

fn closed_database() -> TempDir {
    let directory = tempdir().unwrap();
    put(&Db::open(&directory).unwrap(), b"key", b"value").unwrap();
    directory
}

#[test]
fn directory_is_in_use_until_the_last_snapshot_is_dropped() {
    let parent = tempdir().unwrap();
    let path = parent.path().join("not/yet/there");

    let db = Db::open(&path).unwrap();
    put(&db, b"key", b"value").unwrap();
    let snapshot = block_on(db.snapshot()).unwrap();
    block_on(db.close());

    let error = Db::open(&path).unwrap_err();
    assert!(matches!(error, Error::DirectoryInUse { .. }), "{error}");
    assert_eq!(block_on(snapshot.get("key")), Ok(Some(b"value".to_vec())));

    drop(snapshot);
    let db = Db::open(&path).unwrap();
    assert_eq!(block_on(db.get("key")), Ok(Some(b"value".to_vec())));
}

#[test]
fn locked_directory_is_unchanged() {
    let directory = closed_database();
    let holder = fs::File::open(&directory).unwrap();
    holder.lock().unwrap();

    let error = rejection_of(directory.path());
    assert!(matches!(error, Error::DirectoryInUse { .. }), "{error}");
}

#[test_case("notes.txt", "mine"; "another file")]
#[test_case("FORMAT", "format = 2"; "another marker")]
#[test_case("FORMAT", ""; "an empty marker")]
fn foreign_directory_is_unchanged(name: &str, text: &str) {
    let directory = tempdir().unwrap();
    let file = directory.path().join(name);
    fs::write(&file, text).unwrap();

    for path in [directory.path(), &file] {
        let error = rejection_of(path);
        assert!(matches!(error, Error::ForeignDirectory { .. }), "{error}");
    }
}

#[test]
fn subdirectory_of_a_database_is_foreign() {
    let directory = closed_database();

    let error = rejection_of(&directory.path().join("rocksdb"));
    assert!(matches!(error, Error::ForeignDirectory { .. }), "{error}");
}

#[test_case(None; "removed")]
#[test_case(Some(""); "empty")]
#[test_case(Some("embedded datab"); "cut off")]
fn database_with_a_damaged_marker_is_corrupt(text: Option<&str>) {
    let directory = closed_database();
    let marker = directory.path().join("FORMAT");
    match text {
        Some(text) => fs::write(marker, text).unwrap(),
        None => fs::remove_file(marker).unwrap(),
    }

    let error = rejection_of(directory.path());
    assert!(matches!(error, Error::Corrupt(_)), "{error}");
}

#[test_case("MANIFEST-"; "manifest")]
#[test_case(".log"; "wal")]
fn lost_file_is_reported_with_the_path_of_the_database(name_part: &str) {
    let directory = closed_database();
    let root = directory.path().canonicalize().unwrap();

    for entry in fs::read_dir(root.join("rocksdb")).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_string_lossy().contains(name_part) {
            fs::remove_file(entry.path()).unwrap();
        }
    }

    let error = rejection_of(&root);
    assert!(matches!(error, Error::Corrupt(_)), "{error}");

    let message = error.to_string();
    assert!(message.contains(root.to_str().unwrap()), "{message}");
}

/// Makes RocksDB create a WAL file and an SST, and delete the previous WAL file.
fn write_more_than_a_memtable(db: &Db) {
    put(db, b"large", &vec![7; 33 << 20]).unwrap();
    put(db, b"key", b"later").unwrap();
}

#[test]
fn open_database_ignores_a_new_target_of_its_symlink() {
    let own = closed_database();
    let other = closed_database();
    let other_contents = contents_of(other.path());

    let parent = tempdir().unwrap();
    let link = parent.path().join("current");
    symlink(&own, &link).unwrap();
    let db = Db::open(&link).unwrap();

    fs::remove_file(&link).unwrap();
    symlink(&other, &link).unwrap();
    write_more_than_a_memtable(&db);
    drop(db);

    assert!(contents_of(other.path()) == other_contents);
    let db = Db::open(&own).unwrap();
    assert_eq!(block_on(db.get("key")), Ok(Some(b"later".to_vec())));
}

#[cfg(target_os = "linux")]
#[test]
fn open_database_follows_its_directory_through_a_rename() {
    let parent = tempdir().unwrap();
    let path = parent.path().join("db");
    let renamed = parent.path().join("db.old");
    let db = Db::open(&path).unwrap();

    fs::rename(&path, &renamed).unwrap();
    drop(Db::open(&path).unwrap());
    let other_contents = contents_of(&path);

    write_more_than_a_memtable(&db);
    drop(db);

    assert!(contents_of(&path) == other_contents);
    let db = Db::open(&renamed).unwrap();
    assert_eq!(block_on(db.get("key")), Ok(Some(b"later".to_vec())));
}

#[test]
fn newer_directory_is_unchanged() {
    let directory = closed_database();
    let marker = "embedded database, format 2\nand more\n";
    fs::write(directory.path().join("FORMAT"), marker).unwrap();

    let error = rejection_of(directory.path());
    assert!(matches!(error, Error::NewerFormat { format: 2, .. }));
}

#[test]
fn lost_rocksdb_is_not_replaced_with_an_empty_one() {
    let directory = closed_database();
    fs::remove_dir_all(directory.path().join("rocksdb")).unwrap();

    let error = rejection_of(directory.path());
    assert!(matches!(error, Error::Corrupt(_)), "{error}");
}

#[test]
fn interrupted_creation_on_a_new_volume_is_repeated() {
    let directory = tempdir().unwrap();
    fs::create_dir(directory.path().join("lost+found")).unwrap();
    fs::write(directory.path().join("FORMAT.embedded"), "embed").unwrap();
    fs::create_dir(directory.path().join("rocksdb")).unwrap();

    put(&Db::open(&directory).unwrap(), b"key", b"value").unwrap();

    let db = Db::open(&directory).unwrap();
    assert_eq!(block_on(db.get("key")), Ok(Some(b"value".to_vec())));
}

#[test]
fn invalid_setting_creates_no_directory() {
    let parent = tempdir().unwrap();
    let path = parent.path().join("db");

    let config = Config::default().block_cache_bytes(1);
    let error = Db::open_with(&path, &config).unwrap_err();

    assert!(matches!(error, Error::Invalid(_)), "{error}");
    assert!(!path.exists());
}

#[test_case(include_bytes!("../../testdata/format-1.tar.gz"), 1000; "first version")]
#[test_case(include_bytes!("../../testdata/format-1-of-0.1.4.tar.gz"), 40_000; "release 0.1.4")]
fn format_1_opens_with_all_its_data(sample: &[u8], long_value_bytes: usize) {
    let directory = tempdir().unwrap();
    let mut archive = tar::Archive::new(GzDecoder::new(sample));
    archive.unpack(&directory).unwrap();

    let db = Db::open(&directory).unwrap();
    put(&db, b"new", b"3").unwrap();

    let snapshot = block_on(db.snapshot()).unwrap();
    let pairs: Vec<Pair> = block_on(snapshot.scan(..).try_collect()).unwrap();

    let expected = [
        (b"long".to_vec(), vec![b'x'; long_value_bytes]),
        (b"new".to_vec(), b"3".to_vec()),
        (b"overwritten".to_vec(), b"2".to_vec()),
    ];
    assert_eq!(pairs, expected);
}

//! The log in an encrypted directory: no file shows an entry, and recovery works as on plain files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use data_files::{Content, DataFiles, Encryptor, File, HEADER_BYTES, NewHeader};
use encryption::{Encryption, Layout, MasterKeyConfig, Method};
use raft_log_engine::{Config, DiskLog, Error, RaftLog, verify_log};
use runtime::Clock;

use crate::directory::overwrite;
use crate::fixture::{Homes, entries, files, small, write};

const ENTRY_BYTES: usize = 1000;

/// Creates a master key and data keys in `root`.
fn encryption(root: &Path) -> Encryption {
    let path = root.join("master.key");
    fs::write(&path, "a".repeat(64)).unwrap();

    let mut config = encryption::Config::default();
    config.data_encryption_method = Method::Aes256Ctr;
    config.master_key = MasterKeyConfig::File { path };

    Encryption::open(Layout::below(root, &[]), &config, Clock::system()).unwrap()
}

/// Encrypts as on a disk that has no room for the copy of a file.
struct OnFullDisk(Encryption);

impl Encryptor for OnFullDisk {
    fn new_header(&self) -> io::Result<Option<NewHeader>> {
        self.0.new_header()
    }

    fn content_of(&self, file: &fs::File, path: &Path) -> io::Result<Content> {
        self.0.content_of(file, path)
    }

    fn continue_file(&self, _path: &Path, _size: u64) -> io::Result<File> {
        Err(io::ErrorKind::StorageFull.into())
    }
}

/// Opens the log and appends entries up to `last`, each of which repeats its index.
fn append_up_to(config: &Config, data_files: &DataFiles, last: u64) {
    let log = DiskLog::open(config, data_files).unwrap();
    let first = log.indexes(1).map_or(1, |indexes| indexes.end() + 1);

    for index in first..=last {
        write(&log, 1, entries(index..index + 1, ENTRY_BYTES)).unwrap();
    }
}

fn assert_has_entries(config: &Config, data_files: &DataFiles, last: u64) {
    verify_log(&config.dir, data_files).unwrap();

    let log = DiskLog::open(config, data_files).unwrap();
    assert_eq!(log.indexes(1), Some(1..=last));

    for entry in log.entries(1, 1..last + 1, u64::MAX).unwrap() {
        assert_eq!(entry.data[..], [entry.index as u8; ENTRY_BYTES]);
    }
}

fn is_visible(config: &Config, index: u8) -> bool {
    let shows_entry = |path: PathBuf| {
        let bytes = fs::read(path).unwrap();
        bytes
            .windows(ENTRY_BYTES)
            .any(|window| window == [index; ENTRY_BYTES])
    };

    files(&config.dir, "raftlog").into_iter().any(shows_entry)
}

fn last_file(config: &Config) -> PathBuf {
    files(&config.dir, "raftlog").pop().unwrap()
}

#[test]
fn plain_log_is_continued_encrypted_and_survives_a_purge() {
    let homes = Homes::new();
    let config = small(homes.next());
    append_up_to(&config, &DataFiles::plain(), 10);
    assert!(is_visible(&config, 10));

    let keys = encryption(homes.root()).data_files();
    append_up_to(&config, &keys, 30);
    assert!(is_visible(&config, 1));
    assert!((10..=30).all(|index| !is_visible(&config, index)));
    assert_has_entries(&config, &keys, 30);

    DiskLog::open(&config, &keys)
        .unwrap()
        .reclaim_all()
        .unwrap();
    assert!(!is_visible(&config, 1));
    assert_has_entries(&config, &keys, 30);
}

#[test]
fn plain_file_that_cannot_be_copied_gets_no_more_entries() {
    let homes = Homes::new();
    let config = small(homes.next());
    append_up_to(&config, &DataFiles::plain(), 1);

    let on_full_disk = DataFiles::encrypted(Arc::new(OnFullDisk(encryption(homes.root()))));
    append_up_to(&config, &on_full_disk, 2);

    assert!(is_visible(&config, 1));
    assert!(!is_visible(&config, 2));
    assert_has_entries(&config, &on_full_disk, 2);
}

#[test]
fn encrypted_file_that_cannot_be_copied_gets_no_more_entries() {
    let homes = Homes::new();
    let config = small(homes.next());
    let keys = encryption(homes.root());
    append_up_to(&config, &keys.data_files(), 1);

    let reopened = last_file(&config);
    let before = fs::read(&reopened).unwrap();

    let on_full_disk = DataFiles::encrypted(Arc::new(OnFullDisk(keys)));
    append_up_to(&config, &on_full_disk, 2);

    assert!(fs::read(&reopened).unwrap() == before);
    assert_has_entries(&config, &on_full_disk, 2);
}

#[test]
fn reopened_file_gets_a_new_keystream() {
    let homes = Homes::new();
    let keys = encryption(homes.root()).data_files();
    let config = small(homes.next());

    append_up_to(&config, &keys, 1);
    let before = fs::read(last_file(&config)).unwrap();
    assert_has_entries(&config, &keys, 1);
    let after = fs::read(last_file(&config)).unwrap();

    let entry = HEADER_BYTES as usize..HEADER_BYTES as usize + ENTRY_BYTES;
    assert_ne!(before[entry.clone()], after[entry]);
}

#[test]
fn preallocated_zeros_end_the_log() {
    let homes = Homes::new();
    let keys = encryption(homes.root()).data_files();
    let config = small(homes.next());

    // Each round decrypts the zeros with another keystream.
    for last in 1..40 {
        append_up_to(&config, &keys, last);
        let file = last_file(&config);
        overwrite(&file, file.metadata().unwrap().len() as usize, &[0; 5000]);
    }
    assert_has_entries(&config, &keys, 39);
}

#[test]
fn log_opens_after_a_crash_during_the_creation_of_a_file() {
    let homes = Homes::new();
    let keys = encryption(homes.root()).data_files();

    // The encryption header is torn, is alone, or precedes preallocated space.
    for (header_bytes, zeros) in [(10, 0), (100, 0), (HEADER_BYTES, 0), (HEADER_BYTES, 4096)] {
        // The first file of a log, and a later one.
        for last in [0, 10] {
            let config = small(homes.next());
            append_up_to(&config, &keys, last);

            let mut torn = fs::read(last_file(&config)).unwrap();
            torn.truncate(header_bytes as usize);
            torn.resize(torn.len() + zeros, 0);

            let number = files(&config.dir, "raftlog").len() + usize::from(last > 0);
            fs::write(config.dir.join(format!("{number:016}.raftlog")), torn).unwrap();

            append_up_to(&config, &keys, 20);
            assert_has_entries(&config, &keys, 20);
        }
    }
}

#[test]
fn corruption_of_synced_data_or_of_the_encryption_header_is_reported() {
    let homes = Homes::new();
    let keys = encryption(homes.root()).data_files();

    for offset in [20, HEADER_BYTES + 3, HEADER_BYTES + 500] {
        let config = small(homes.next());
        append_up_to(&config, &keys, 1);

        let file = last_file(&config);
        overwrite(&file, offset as usize, b"????????");
        let before = fs::read(&file).unwrap();

        let Err(Error::Corruption(text)) = DiskLog::open(&config, &keys).map(drop) else {
            panic!("byte {offset} is not reported");
        };
        assert!(text.contains(file.to_str().unwrap()), "{text}");
        assert_eq!(fs::read(&file).unwrap(), before);
    }
}

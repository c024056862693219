//! Directories that cannot be opened: invalid configuration, another user, a later format,
//! corruption.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use data_files::DataFiles;
use proptest::prelude::any;
use proptest::test_runner::{Config as Cases, TestRunner};
use raft_log_engine::{Config, Error, LogChange, RaftLog, verify_log};

use crate::fixture::{Homes, entries, files, open_plain, record_ends, small, write};

/// The length of `SYNCED` without the numbers of the oldest files.
const EARLIER_RECORD_BYTES: usize = 36;

fn open_error(config: &Config) -> Error {
    match open_plain(config) {
        Ok(_) => panic!("it opened"),
        Err(error) => error,
    }
}

#[test]
fn settings_are_checked() {
    let Error::Config(problems) = open_error(&Config::default()) else {
        panic!("another error");
    };
    assert_eq!(problems, ["dir is not set, or is not valid UTF-8"]);
}

#[test]
fn a_directory_has_one_user() {
    let homes = Homes::new();
    let config = small(homes.next());
    let log = open_plain(&config).unwrap();
    assert_eq!(open_error(&config), Error::InUse(config.dir.clone()));
    write(&log, 1, entries(1..2, 1)).unwrap();
    drop(log);
    assert_eq!(open_plain(&config).unwrap().indexes(1), Some(1..=1));
}

/// A closed log of several files: entries 1 to 19 of region 1.
fn written(homes: &Homes) -> Config {
    let config = small(homes.next());
    let log = open_plain(&config).unwrap();
    for index in 1..20 {
        write(&log, 1, entries(index..index + 1, 1000)).unwrap();
    }
    config
}

pub(crate) fn overwrite(file: &Path, at: usize, bytes: &[u8]) {
    let file = fs::OpenOptions::new().write(true).open(file).unwrap();
    file.write_all_at(bytes, at as u64).unwrap();
}

/// Returns every file with its contents.
fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let files = fs::read_dir(dir).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let mut files: Vec<_> = files
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect();
    files.sort();
    files
}

#[test]
fn later_format_is_rejected_and_left_unchanged() {
    let homes = Homes::new();
    let assert_rejected = |config: &Config, file: PathBuf, found, known| {
        let before = contents(&config.dir);
        let error = Error::LaterFormat { file, found, known };
        assert_eq!(open_error(config), error);
        assert_eq!(contents(&config.dir), before);
    };
    let config = written(&homes);
    let last = files(&config.dir, "raftlog").pop().unwrap();
    overwrite(&last, 53, &3_u64.to_be_bytes());
    assert_rejected(&config, last, 3, 2);
    let config = written(&homes);
    let format = config.dir.join("FORMAT");
    assert_eq!(fs::read_to_string(&format).unwrap(), "1\n");
    fs::write(&format, "2\nand more\n").unwrap();
    assert!(matches!(open_error(&config), Error::Corruption(_)));
    fs::write(&format, "2\n").unwrap();
    assert_rejected(&config, format, 2, 1);
}

/// Checks the error of opening a log after `corrupt`, which gets the files and returns the name
/// that the error must contain.
fn assert_named(homes: &Homes, corrupt: impl FnOnce(&[PathBuf]) -> String) {
    let config = written(homes);
    let files = files(&config.dir, "raftlog");
    assert!(files.len() > 3);
    let name = corrupt(&files);
    let before = contents(&config.dir);
    let Error::Corruption(text) = open_error(&config) else {
        panic!("another error");
    };
    assert!(text.contains(&name), "{text} does not name {name}");
    assert_eq!(contents(&config.dir), before);
}

#[test]
fn corruption_is_reported_and_not_truncated() {
    let homes = Homes::new();
    let name = |file: &PathBuf| file.display().to_string();
    // The data after a record's entries, in a middle file and in the last file, where it could be a
    // torn write had it not been synced. The last record too.
    assert_named(&homes, |files| {
        overwrite(&files[1], record_ends(&files[1])[1] - 6, &[0xff; 4]);
        name(&files[1])
    });
    for from_end in [1, 2] {
        assert_named(&homes, |files| {
            let last = files.last().unwrap();
            let ends = record_ends(last);
            overwrite(last, ends[ends.len() - from_end] - 6, &[0xff; 4]);
            name(last)
        });
    }
    // Entries at the end of a file.
    for from_end in [1, 2] {
        assert_named(&homes, |files| {
            let file = &files[files.len() - from_end];
            let ends = record_ends(file);
            overwrite(file, ends[ends.len() - 2] + 500, b"?");
            name(file)
        });
    }
    // Headers.
    assert_named(&homes, |files| {
        overwrite(&files[0], 3, b"?");
        name(&files[0])
    });
    for at in [3, 61, 68] {
        assert_named(&homes, |files| {
            overwrite(files.last().unwrap(), at, b"?");
            name(files.last().unwrap())
        });
    }
}

#[test]
fn missing_data_is_reported() {
    let homes = Homes::new();
    let remove = |file: &PathBuf| {
        fs::remove_file(file).unwrap();
        file.display().to_string()
    };
    assert_named(&homes, |files| remove(&files[2]));
    assert_named(&homes, |files| remove(files.last().unwrap()));
    assert_named(&homes, |files| remove(&files[0]));
    // Earlier versions have not recorded the first file, but the region lacks its entries.
    assert_named(&homes, |files| {
        let record = files[0].with_file_name("SYNCED");
        fs::write(&record, &fs::read(&record).unwrap()[..EARLIER_RECORD_BYTES]).unwrap();

        remove(&files[0]);
        "region 1".to_owned()
    });
    assert_named(&homes, |files| {
        let last = files.last().unwrap();
        let ends = record_ends(last);
        let file = fs::OpenOptions::new().write(true).open(last).unwrap();
        file.set_len(ends[ends.len() - 2] as u64).unwrap();
        last.display().to_string()
    });
    assert_named(&homes, |files| {
        remove(&files[0].with_file_name("FORMAT")).replace("/FORMAT", "")
    });
    // Once `SYNCED` is removed too, the log opens without the missing file.
    let config = written(&homes);
    remove(&files(&config.dir, "raftlog").pop().unwrap());
    remove(&config.dir.join("SYNCED"));
    let log = open_plain(&config).unwrap();
    let last = *log.indexes(1).unwrap().end();
    assert!((10..19).contains(&last), "{last}");
}

/// No later record shows that the region has ever had entries.
#[test]
fn loss_of_the_only_file_of_a_region_is_reported() {
    let homes = Homes::new();
    let config = small(homes.next());
    let log = open_plain(&config).unwrap();
    write(&log, 1, entries(1..2, 5000)).unwrap();
    write(&log, 2, entries(1..2, 5000)).unwrap();
    drop(log);

    let first = files(&config.dir, "raftlog").remove(0);
    fs::remove_file(&first).unwrap();

    let message = open_error(&config).to_string();
    assert!(message.contains(first.to_str().unwrap()), "{message}");
}

/// The disk was full when the next file should get its header. Writes continued in the old file,
/// and a crash left its preallocated space or a torn record.
#[test]
fn log_opens_after_a_failed_rotation_and_a_crash() {
    let homes = Homes::new();
    for (next, tail) in [(0, 0), (0, 0x5a), (4096, 0)] {
        let config = written(&homes);
        let files = files(&config.dir, "raftlog");
        let last = files.last().unwrap();
        overwrite(last, *record_ends(last).last().unwrap(), &[tail; 100]);
        let name = format!("{:016}.raftlog", files.len() + 1);
        fs::write(config.dir.join(name), vec![0; next]).unwrap();

        let before = contents(&config.dir);
        verify_log(&config.dir, &DataFiles::plain()).unwrap();
        assert_eq!(contents(&config.dir), before);

        let log = open_plain(&config).unwrap();
        assert_eq!(log.indexes(1), Some(1..=19));
        for index in 20..30 {
            write(&log, 1, entries(index..index + 1, 1000)).unwrap();
        }
        drop(log);
        assert_eq!(open_plain(&config).unwrap().indexes(1), Some(1..=29));
    }
}

#[test]
fn copy_of_a_log_file_is_rejected() {
    let homes = Homes::new();
    assert_named(&homes, |files| {
        let copy = files[1].with_file_name("0000000000000002-copy.raftlog");
        fs::copy(&files[1], &copy).unwrap();
        copy.display().to_string()
    });
}

#[test]
fn corrupt_entry_is_distinguished_from_missing_entry() {
    let homes = Homes::new();
    let config = written(&homes);
    let first = files(&config.dir, "raftlog").remove(0);
    overwrite(&first, record_ends(&first)[0] + 500, b"?");
    let log = open_plain(&config).unwrap();
    let Err(Error::Corruption(text)) = log.entry(1, 1) else {
        panic!("unexpected result");
    };
    assert!(text.starts_with("region 1, from entry 1 on: "), "{text}");
    assert!(matches!(log.entries(1, 1..3, 9), Err(Error::Corruption(_))));
    assert!(log.entry(1, 2).unwrap().is_some());
    assert_eq!(log.entry(1, 99).unwrap(), None);
}

/// Whichever byte is corrupt, the log either fails to open or has all its entries and returns each
/// one unchanged or as corrupt.
#[test]
fn a_wrong_byte_never_goes_unnoticed() {
    let homes = Homes::new();
    let original = written(&homes);
    let files = contents(&original.dir);
    let LogChange::Append(expected) = entries(1..20, 1000) else {
        unreachable!("entries are appended");
    };
    let cases = Cases {
        cases: 300,
        failure_persistence: None,
        ..Cases::default()
    };
    let wrong_byte = (any::<usize>(), any::<usize>(), any::<bool>(), 1..=255_u8);
    let outcome = TestRunner::new(cases).run(&wrong_byte, |(file, at, in_header, change)| {
        let (path, bytes) = &files[file % files.len()];
        if bytes.is_empty() {
            return Ok(());
        }
        // Lengths and offsets are at the start, where random positions would rarely hit them.
        let at = at
            % if in_header {
                bytes.len().min(100)
            } else {
                bytes.len()
            };
        let config = small(homes.copy(&original.dir));
        overwrite(
            &config.dir.join(path.file_name().unwrap()),
            at,
            &[bytes[at] ^ change],
        );

        let verified = verify_log(&config.dir, &DataFiles::plain());
        let opened = open_plain(&config);
        assert_eq!(verified.is_ok(), opened.is_ok(), "{verified:?}");

        if let Ok(log) = opened {
            assert_eq!(log.indexes(1), Some(1..=19));
            for expected in &expected {
                match log.entry(1, expected.index) {
                    Ok(found) => assert_eq!(found.as_ref(), Some(expected)),
                    Err(error) => assert!(matches!(error, Error::Corruption(_)), "{error}"),
                }
            }
        }
        fs::remove_dir_all(&config.dir).unwrap();
        Ok(())
    });
    outcome.unwrap();
}

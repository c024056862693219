//! The engine tells a manifest that has lost synced records from one with a torn last write.

use std::fs;
use std::path::{Path, PathBuf};

use engine_rocks::{Config, RocksEngine};
use engine_traits::{Cf, Compression, Error, KvEngine as _, Peekable as _};
use test_case::test_case;

use crate::fixture::{Directories, contents, copy_directory};

/// The file with the synced length of the manifest.
const MARKER: &str = "SYNCED";
/// The offset of the high byte of the length in a record.
const LENGTH_HIGH_OFFSET: usize = 5;

fn open(path: &Path) -> Result<RocksEngine, Error> {
    RocksEngine::open(path, &Config::default())
}

fn manifest(path: &Path) -> PathBuf {
    path.join(fs::read_to_string(path.join("CURRENT")).unwrap().trim_end())
}

fn has_row(path: &Path) -> bool {
    let engine = open(path).unwrap();

    engine.get(Cf::Default, b"row").unwrap().is_some()
}

#[track_caller]
fn assert_is_rejected(path: &Path) {
    let before = contents(path);

    let opened = open(path).map(drop);

    let Err(Error::Corruption(text)) = opened else {
        panic!("{opened:?}");
    };
    assert!(text.contains(manifest(path).to_str().unwrap()), "{text}");
    assert!(contents(path) == before);
}

/// A directory before and after the ingest of one row, which appends a record to the manifest.
struct Ingest {
    before: PathBuf,
    after: PathBuf,
    record_offset: usize,
}

impl Ingest {
    fn new(directories: &Directories) -> Ingest {
        let before = directories.fresh();
        let after = directories.fresh();
        let engine = open(&after).unwrap();

        let sst = directories.fresh();
        let mut writer = engine
            .create_file(Cf::Default, &sst, Compression::Lz4)
            .unwrap();
        writer.put(b"row", b"value").unwrap();
        writer.finish().unwrap();

        copy_directory(&after, &before);
        engine.ingest(Cf::Default, &[sst]).unwrap();

        Ingest {
            record_offset: fs::read(manifest(&before)).unwrap().len(),
            before,
            after,
        }
    }
}

#[test_case(true; "with the marker")]
#[test_case(false; "as an earlier version left it")]
fn flipped_length_is_not_taken_for_a_torn_write(has_marker: bool) {
    let directories = Directories::new();
    let ingest = Ingest::new(&directories);
    let path = ingest.after;
    if !has_marker {
        drop(fs::remove_file(path.join(MARKER)));
    }

    let intact = fs::read(manifest(&path)).unwrap();
    for bit in 0..u8::BITS {
        let mut damaged = intact.clone();
        damaged[ingest.record_offset + LENGTH_HIGH_OFFSET] ^= 1 << bit;
        fs::write(manifest(&path), damaged).unwrap();

        assert_is_rejected(&path);
    }

    fs::write(manifest(&path), intact).unwrap();
    assert!(has_row(&path));
}

#[test]
fn short_manifest_opens_only_if_its_end_was_never_synced() {
    let directories = Directories::new();
    let ingest = Ingest::new(&directories);
    let intact = fs::read(manifest(&ingest.after)).unwrap();

    for len in [
        ingest.record_offset,
        ingest.record_offset + 3,
        intact.len() - 1,
    ] {
        let path = directories.fresh();
        copy_directory(&ingest.after, &path);
        fs::write(manifest(&path), &intact[..len]).unwrap();
        assert_is_rejected(&path);

        fs::copy(ingest.before.join(MARKER), path.join(MARKER)).unwrap();
        assert!(!has_row(&path));
    }
}

/// That version does not update the marker.
#[test]
fn engine_opens_after_an_earlier_version_has_replaced_the_manifest() {
    let directories = Directories::new();
    let path = Ingest::new(&directories).after;
    let stale_marker = fs::read(path.join(MARKER)).unwrap();

    drop(open(&path).unwrap());
    fs::write(path.join(MARKER), stale_marker).unwrap();

    assert!(has_row(&path));
}

#[test]
fn manifest_of_an_earlier_run_is_rejected() {
    let directories = Directories::new();
    let ingest = Ingest::new(&directories);
    let path = ingest.after;
    drop(open(&path).unwrap());

    fs::copy(ingest.before.join("CURRENT"), path.join("CURRENT")).unwrap();
    fs::copy(manifest(&ingest.before), manifest(&path)).unwrap();

    assert_is_rejected(&path);
}

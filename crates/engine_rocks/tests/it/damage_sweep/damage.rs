//! Generates the damages of a file from its length and its history, and applies them.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use data_files::internal::DataFiles;
use test_tools::tier;

use crate::bad_sector::BadSector;

/// The bytes of an encryption header that are not padding.
const HEADER_FIELDS_BYTES: u64 = 48;

#[derive(Debug)]
pub(super) enum Damage {
    FlippedBit { offset: u64, bit: u64 },
    Truncated { len: u64 },
    Removed,
    BadSector { offset: u64 },
    OlderCopy(PathBuf),
}

impl Damage {
    /// Returns the damages of the file at `path`. `older_copies` are copies of its directory.
    pub(super) fn all_of(path: &Path, older_copies: &[PathBuf]) -> Vec<Damage> {
        let mut damages = vec![Damage::Removed];

        for offset in offsets(path, tier::sample(1, 60)) {
            let bit = offset % u64::from(u8::BITS);
            damages.push(Damage::FlippedBit { offset, bit });
        }

        for offset in offsets(path, tier::sample(1, 5)) {
            damages.push(Damage::Truncated { len: offset });
            damages.push(Damage::BadSector { offset });
        }

        let content = fs::read(path).unwrap();
        for directory in older_copies {
            let copy = directory.join(path.file_name().unwrap());

            if fs::read(&copy).is_ok_and(|older| older != content) {
                damages.push(Damage::OlderCopy(copy));
            }
        }
        damages
    }

    /// A bad sector lasts until the result is dropped.
    pub(super) fn apply(&self, path: &Path) -> Option<BadSector> {
        let file = fs::File::options().write(true).open(path).unwrap();

        match self {
            Damage::FlippedBit { offset, bit } => {
                let byte = fs::read(path).unwrap()[*offset as usize];
                file.write_all_at(&[byte ^ (1 << bit)], *offset).unwrap();
            }
            Damage::Truncated { len } => file.set_len(*len).unwrap(),
            Damage::Removed => fs::remove_file(path).unwrap(),
            Damage::BadSector { offset } => return Some(BadSector::lasting(path, *offset)),
            Damage::OlderCopy(copy) => fs::write(path, fs::read(copy).unwrap()).unwrap(),
        }
        None
    }
}

/// Spreads `count` offsets over the content of a file, and a few over its encryption header.
fn offsets(path: &Path, count: u64) -> BTreeSet<u64> {
    let file = DataFiles::at(path).open(path).unwrap();
    let header_bytes = file.content().header_bytes();
    let content_bytes = file.size().unwrap();

    let mut offsets = BTreeSet::new();
    if content_bytes > 0 {
        offsets.extend((0..count).map(|step| header_bytes + content_bytes * step / count));
        offsets.insert(header_bytes + content_bytes - 1);
    }
    if header_bytes > 0 {
        offsets.insert(HEADER_FIELDS_BYTES / 2);
        offsets.extend(tier::is_full().then_some(0));
    }
    offsets
}

//! Generates the damages of a file from its content and its history, and applies them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::tier;

/// The length of an encryption header, and of its part that is not padding.
const HEADER_BYTES: usize = 4096;
const HEADER_FIELDS_BYTES: usize = 48;

/// What a disk or an operator does to one file.
#[derive(Clone, Debug)]
pub enum Damage {
    /// One bit has changed.
    FlippedBit {
        /// The byte in the file.
        offset: u64,
        /// The bit in that byte.
        bit: u64,
    },
    /// The file ends at this offset.
    Truncated(u64),
    /// The file is gone.
    Removed,
    /// Reads of the byte at this offset fail with `EIO`.
    BadSector(u64),
    /// The file has the content of this earlier copy.
    OlderCopy(PathBuf),
}

/// The number of offsets that are spread over a file. Its last byte is always among them too.
#[derive(Clone, Copy, Debug)]
pub struct OffsetCounts {
    /// For flipped bits.
    pub flips: usize,
    /// For truncations and bad sectors.
    pub others: usize,
}

impl Damage {
    /// Returns the damages of the file at `path`. Its `older_copies` need not exist.
    #[must_use]
    pub fn all_of(path: &Path, older_copies: &[PathBuf], counts: OffsetCounts) -> Vec<Damage> {
        let content = fs::read(path).unwrap();
        let mut damages = vec![Damage::Removed];

        // Only the highest bit cannot turn a stored URL into that of another host or port.
        let has_urls = str::from_utf8(&content).is_ok_and(|text| text.contains("://"));
        let bits = u64::from(u8::BITS);

        for offset in offsets(&content, counts.flips) {
            let bit = if has_urls { bits - 1 } else { offset % bits };
            damages.push(Damage::FlippedBit { offset, bit });
        }

        for offset in offsets(&content, counts.others) {
            damages.push(Damage::Truncated(offset));
            damages.push(Damage::BadSector(offset));
        }

        for copy in older_copies {
            if fs::read(copy).is_ok_and(|older| older != content) {
                damages.push(Damage::OlderCopy(copy.clone()));
            }
        }
        damages
    }

    /// Changes the file. For a bad sector it returns the offset, whose reads the caller must fail.
    #[must_use]
    pub fn apply(&self, path: &Path) -> Option<u64> {
        let file = fs::File::options().write(true).open(path).unwrap();

        match self {
            Damage::FlippedBit { offset, bit } => {
                let byte = fs::read(path).unwrap()[*offset as usize];
                file.write_all_at(&[byte ^ (1 << bit)], *offset).unwrap();
            }
            Damage::Truncated(len) => file.set_len(*len).unwrap(),
            Damage::Removed => fs::remove_file(path).unwrap(),
            Damage::BadSector(offset) => return Some(*offset),
            Damage::OlderCopy(copy) => fs::write(path, fs::read(copy).unwrap()).unwrap(),
        }
        None
    }
}

/// Groups the files whose paths differ only in digits. Each group keeps their order.
#[must_use]
pub fn files_by_kind(files: Vec<PathBuf>) -> BTreeMap<String, Vec<PathBuf>> {
    let mut kinds: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();

    for file in files {
        let kind = file.to_string_lossy().replace(char::is_numeric, "");
        kinds.entry(kind).or_default().push(file);
    }
    kinds
}

/// Spreads `count` offsets over the written part of a file, and a few over its encryption header.
fn offsets(content: &[u8], count: usize) -> Vec<u64> {
    // A Raft log file ends with preallocated zeros.
    let Some(last) = content.iter().rposition(|byte| *byte != 0) else {
        return Vec::new();
    };

    let padding = content[..last].get(HEADER_BYTES / 2..HEADER_BYTES);
    let is_encrypted = padding.is_some_and(|padding| padding.iter().all(|byte| *byte == 0));

    let mut offsets = BTreeSet::from([last]);
    let mut first = 0;
    if is_encrypted {
        offsets.insert(HEADER_FIELDS_BYTES / 2);
        offsets.extend(tier::is_full().then_some(0));
        first = HEADER_BYTES;
    }
    offsets.extend((0..count).map(|step| first + (last + 1 - first) * step / count));

    offsets.into_iter().map(|offset| offset as u64).collect()
}

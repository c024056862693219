//! Records the synced position of the log, and its oldest files.
//!
//! raft-engine truncates the last file at its first corrupt record. That is right for a torn write.
//! But if the disk has corrupted the middle of the file, all later data would be lost silently,
//! although it was acknowledged. So after each sync its end position is recorded in a separate
//! file, [`NOTE`]:
//!
//! 1. Data before that position was complete once, and is never truncated.
//! 2. The record itself is not synced, which would cost every write a second sync. A power loss may
//!    leave an older position, which protects less data, but never a newer one.
//! 3. A file is recorded once it has more than its header. By then its directory entry is durable.
//! 4. If the record is missing or corrupt, no position is known.
//!
//! The loss of the oldest file leaves no gap in the numbers, so the record has those numbers too:
//!
//! 5. A number is raised and synced before a purge deletes the file, so it is never too low.
//! 6. Earlier versions overwrite only the positions. The checksum of the numbers covers those, so
//!    the numbers are unknown after such a version has run.
//!
//! The file has a file number and an offset for each queue, their CRC32, the oldest file number of
//! each queue, and the CRC32 of all eight-byte values. All are big-endian.
//!
//! This module must never fail a write. The written data is safe without the record; only its loss
//! would go undetected.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use parking_lot::Mutex;

use super::directory::{HEADER_BYTES, Queue};

/// The name of the file, in the log's directory.
pub(super) const NOTE: &str = "SYNCED";
/// The length of the two positions and their checksum.
const PLACES_BYTES: usize = 2 * 16 + 4;

/// A position in a queue of files.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Place {
    /// The sequence number of the file; 0 is before all files.
    pub(super) file: u64,
    pub(super) offset: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct Record {
    places: [Place; 2],
    /// The oldest file that each queue needs.
    first_files: Option<[u64; 2]>,
}

impl Record {
    /// The length is constant while a log is open, so an update needs no free space.
    fn to_bytes(self) -> Vec<u8> {
        let places = encode(&self.places);
        let Some(first_files) = self.first_files else {
            return places.to_vec();
        };
        let numbers = first_files.map(u64::to_be_bytes);

        let mut checksum = crc32fast::Hasher::new();
        checksum.update(&places[..PLACES_BYTES - size_of::<u32>()]);
        checksum.update(numbers.as_flattened());
        let checksum = checksum.finalize().to_be_bytes();

        [&places[..], numbers.as_flattened(), &checksum[..]].concat()
    }

    fn parse(bytes: &[u8]) -> Option<Record> {
        let (places, rest) = bytes.split_first_chunk()?;
        let (numbers, _checksum) = rest.as_chunks();

        let mut record = Record {
            places: decode(places)?,
            first_files: numbers
                .first_chunk()
                .map(|pair| pair.map(u64::from_be_bytes)),
        };
        if record.to_bytes() != bytes {
            record.first_files = None;
        }
        Some(record)
    }
}

/// Maintains the record.
pub(super) struct Synced {
    /// `None` while the log is only checked.
    note: Option<File>,
    record: Mutex<Record>,
}

impl Synced {
    /// Reads the record in a directory.
    pub(super) fn read(directory: &Path) -> Synced {
        let bytes = fs::read(directory.join(NOTE)).unwrap_or_default();

        Synced {
            note: None,
            record: Mutex::new(Record::parse(&bytes).unwrap_or_default()),
        }
    }

    /// Opens or creates the file, for a log that has passed its checks.
    pub(super) fn open(&mut self, directory: &Path, first_files: [u64; 2]) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false);

        self.note = Some(options.open(directory.join(NOTE))?);
        self.record.get_mut().first_files = Some(first_files);
        Ok(())
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.note.is_none()
    }

    /// Returns the position up to which `queue` was synced.
    pub(super) fn place(&self, queue: Queue) -> Place {
        self.record.lock().places[queue as usize]
    }

    /// Returns the oldest file that `queue` needs, if that is known.
    pub(super) fn first_file(&self, queue: Queue) -> Option<u64> {
        Some(self.record.lock().first_files?[queue as usize])
    }

    /// Records that everything before `place` is synced.
    pub(super) fn note(&self, queue: Queue, place: Place) {
        let Some(note) = &self.note else {
            return;
        };

        let mut record = self.record.lock();
        let known = &mut record.places[queue as usize];
        if place.offset > HEADER_BYTES && place > *known {
            *known = place;
            // The next sync makes up for a failure.
            let _ = note.write_all_at(&record.to_bytes(), 0);
        }
    }

    /// Records durably that `queue` no longer needs `file`. After an error the file must stay.
    pub(super) fn release(&self, queue: Queue, file: u64) -> io::Result<()> {
        let note = self.note.as_ref().ok_or(io::ErrorKind::PermissionDenied)?;

        let mut record = self.record.lock();
        if let Some(first_files) = &mut record.first_files {
            let first = &mut first_files[queue as usize];
            *first = (file + 1).max(*first);
        }

        // A full disk may reject the write, just when the purge must go on.
        let written = note.write_all_at(&record.to_bytes(), 0);
        written.or_else(|_| note.set_len(0))?;
        drop(record);

        note.sync_data()
    }
}

fn encode(places: &[Place; 2]) -> [u8; PLACES_BYTES] {
    let mut bytes = [0; PLACES_BYTES];
    let numbers = places.iter().flat_map(|place| [place.file, place.offset]);

    let (words, _checksum) = bytes.as_chunks_mut();
    for (word, number) in words.iter_mut().zip(numbers) {
        *word = number.to_be_bytes();
    }

    let checksum = crc32fast::hash(&bytes[..PLACES_BYTES - 4]);
    bytes[PLACES_BYTES - 4..].copy_from_slice(&checksum.to_be_bytes());
    bytes
}

fn decode(bytes: &[u8; PLACES_BYTES]) -> Option<[Place; 2]> {
    let (words, _checksum) = bytes.as_chunks();
    let mut numbers = words.iter().copied().map(u64::from_be_bytes);

    let mut place = || {
        Some(Place {
            file: numbers.next()?,
            offset: numbers.next()?,
        })
    };
    let places = [place()?, place()?];
    (encode(&places) == *bytes).then_some(places)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trips_and_a_corrupt_one_is_ignored() {
        let place = |file, offset| Place { file, offset };
        let places = [place(7, 1 << 40), place(u64::MAX, 70)];
        let bytes = encode(&places);
        assert_eq!(decode(&bytes), Some(places));
        for at in 0..PLACES_BYTES {
            let mut broken = bytes;
            broken[at] ^= 4;
            assert_eq!(decode(&broken), None, "byte {at}");
        }
    }

    #[test]
    fn first_files_are_unknown_after_a_write_of_an_earlier_version() {
        let record = Record {
            places: [Place {
                file: 7,
                offset: 90,
            }; 2],
            first_files: Some([3, 1]),
        };
        let mut bytes = record.to_bytes();
        assert_eq!(Record::parse(&bytes), Some(record));

        let places = [Place {
            file: 9,
            offset: 90,
        }; 2];
        bytes[..PLACES_BYTES].copy_from_slice(&encode(&places));

        let expected = Some(Record {
            places,
            first_files: None,
        });
        assert_eq!(Record::parse(&bytes), expected);
        assert_eq!(Record::parse(&encode(&places)), expected);
    }

    #[test]
    fn synced_positions_only_advance() {
        let directory = tempfile::tempdir().unwrap();
        let place = |file, offset| Place { file, offset };
        let mut synced = Synced::read(directory.path());
        synced.open(directory.path(), [1, 1]).unwrap();
        synced.note(Queue::Appended, place(2, 100));
        synced.note(Queue::Appended, place(1, 5000));
        synced.note(Queue::Kept, place(1, 80));
        // A file with only its header.
        synced.note(Queue::Appended, place(3, HEADER_BYTES));
        drop(synced);
        let synced = Synced::read(directory.path());
        assert_eq!(synced.place(Queue::Appended), place(2, 100));
        assert_eq!(synced.place(Queue::Kept), place(1, 80));
    }
}

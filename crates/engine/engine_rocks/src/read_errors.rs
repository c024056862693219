//! Finds the damaged file behind the error of a read or a compaction.
//!
//! RocksDB names a file only in the text of its error. A wrong checksum proves the damage. An I/O
//! error may also come from a write, or from a lack of descriptors, or may not recur. It counts
//! only if reading the file fails again, in the same way.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use data_files::DataFiles;
use engine_traits::Error;
use rustix::io::Errno;

use crate::blobs;

const DATA_FILE_SUFFIXES: [&str; 2] = [".sst", ".blob"];

/// The errors that say nothing about a file.
const EXHAUSTED_RESOURCES: [Errno; 3] = [Errno::MFILE, Errno::NFILE, Errno::NOMEM];

/// Returns the name of the SST or blob file in `directory` that `error` shows to be damaged. It
/// must be called on the thread that got the error.
pub(crate) fn damaged_file(directory: &Path, files: &DataFiles, error: &Error) -> Option<String> {
    match error {
        Error::Corruption(message) => {
            file_named_in(message).or_else(|| blobs::corrupt_file(message).map(blobs::file_name))
        }
        Error::Io(message) => {
            let name = file_named_in(message)?;
            let repeated = read_again(&directory.join(&name), files, message).err()?;

            is_same_damage(message, &repeated).then_some(name)
        }
        _ => None,
    }
}

fn read_again(path: &Path, files: &DataFiles, message: &str) -> io::Result<()> {
    // This reads the header of an encrypted file.
    let file = files.open(path)?;

    let Some(range) = range_named_in(message) else {
        return Ok(());
    };
    let mut buffer = vec![0; range.len()];
    file.on_disk()
        .read_exact_at(&mut buffer, range.start as u64)
}

fn is_same_damage(message: &str, repeated: &io::Error) -> bool {
    if Errno::from_io_error(repeated).is_some_and(|errno| EXHAUSTED_RESOURCES.contains(&errno)) {
        return false;
    }

    // RocksDB has the system's text for the error number, but not the number.
    let text = repeated.to_string();
    text.split_once(" (os error ")
        .is_some_and(|(system_text, _)| message.contains(system_text))
}

/// Returns the file of a database that a message names, as in "block checksum mismatch ... in
/// /data/db/000012.sst offset 0". External SSTs have other names.
fn file_named_in(message: &str) -> Option<String> {
    DATA_FILE_SUFFIXES.into_iter().find_map(|suffix| {
        let (path, rest) = message.rsplit_once(suffix)?;
        let (_, number) = path.rsplit_once('/')?;

        let has_other_extension = rest.starts_with('.');
        let is_database_file = number.parse::<u64>().is_ok() && !has_other_extension;
        is_database_file.then(|| format!("{number}{suffix}"))
    })
}

/// Returns the bytes on disk that a message names, as in "While pread offset 4096 len 56: ...".
fn range_named_in(message: &str) -> Option<Range<usize>> {
    let (_, rest) = message.split_once("While pread offset ")?;
    let (offset, rest) = rest.split_once(" len ")?;
    let (len, _) = rest.split_once(':')?;

    let start: usize = offset.parse().ok()?;
    Some(start..start.checked_add(len.parse().ok()?)?)
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test]
    fn only_data_files_of_the_database_are_recognized() {
        let named = |path| file_named_in(&format!("block checksum mismatch in {path} offset 0"));

        assert_eq!(named("/a.sst/db/000012.sst").unwrap(), "000012.sst");
        assert_eq!(named("/a.sst/db/000013.blob").unwrap(), "000013.blob");
        assert_eq!(named("/import/7_1_1_1_write.sst"), None);
        assert_eq!(named("/import/000012.sst.taken"), None);
        assert_eq!(named("/db/000012.log"), None);
    }

    #[test_case(Errno::IO, Errno::IO => true; "bad sector")]
    #[test_case(Errno::ROFS, Errno::NOENT => false; "output that could not be created")]
    #[test_case(Errno::MFILE, Errno::MFILE => false; "no descriptor left")]
    fn repeated_error_is_damage(first: Errno, second: Errno) -> bool {
        is_same_damage(&format!("/db/000012.sst: {first}"), &second.into())
    }
}

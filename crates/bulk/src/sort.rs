//! Sorts any number of pairs in bounded memory, with temporary files.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::path::Path;

use cluster_control::internal::Digest;
use tempfile::{NamedTempFile, TempDir, TempPath};

use crate::Totals;

/// A merge has at most this many files open, each with a buffer.
const FAN_IN: usize = 200;
const BUFFER_BYTES: usize = 128 << 10;

const LENGTH_BYTES: usize = size_of::<usize>();

/// A file of pairs in ascending order, each key once. It is deleted on drop.
pub(crate) struct Run {
    path: TempPath,
    pub(crate) first_key: Vec<u8>,
    pub(crate) last_key: Vec<u8>,
    pub(crate) totals: Totals,
    /// Of the keys without their prefix.
    pub(crate) digest: Digest,
}

impl Run {
    pub(crate) fn read(&self) -> io::Result<RunReader> {
        Ok(RunReader {
            file: BufReader::with_capacity(BUFFER_BYTES, File::open(&self.path)?),
            key: Vec::new(),
            value: Vec::new(),
        })
    }
}

/// A cursor that starts before the first pair of a run.
pub(crate) struct RunReader {
    file: BufReader<File>,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl RunReader {
    /// Moves to the next pair. Returns `false` at the end.
    pub(crate) fn advance(&mut self) -> io::Result<bool> {
        if self.file.fill_buf()?.is_empty() {
            return Ok(false);
        }

        for field in [&mut self.key, &mut self.value] {
            let mut length = [0; LENGTH_BYTES];
            self.file.read_exact(&mut length)?;

            field.resize(usize::from_ne_bytes(length), 0);
            self.file.read_exact(field)?;
        }
        Ok(true)
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    pub(crate) fn value(&self) -> &[u8] {
        &self.value
    }
}

/// Writes ascending pairs into runs that follow each other.
struct RunWriter<'a> {
    dir: &'a Path,
    prefix_bytes: usize,
    /// A run ends when it has this many bytes of keys and values.
    run_bytes: u64,
    open: Option<(BufWriter<File>, Run)>,
    finished: Vec<Run>,
}

impl RunWriter<'_> {
    fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let (file, run) = match &mut self.open {
            Some(open) => open,
            none => {
                let (file, path) = NamedTempFile::new_in(self.dir)?.into_parts();
                let run = Run {
                    path,
                    first_key: key.to_vec(),
                    last_key: Vec::new(),
                    totals: Totals::default(),
                    digest: Digest::default(),
                };
                none.insert((BufWriter::with_capacity(BUFFER_BYTES, file), run))
            }
        };

        for field in [key, value] {
            file.write_all(&field.len().to_ne_bytes())?;
            file.write_all(field)?;
        }

        key.clone_into(&mut run.last_key);
        run.totals.add_pair(&[], key, value);
        run.digest.add_pair(&key[self.prefix_bytes..], value, 0);

        match run.totals.bytes >= self.run_bytes {
            true => self.end_run(),
            false => Ok(()),
        }
    }

    fn end_run(&mut self) -> io::Result<()> {
        if let Some((mut file, run)) = self.open.take() {
            file.flush()?;
            self.finished.push(run);
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<Vec<Run>> {
        self.end_run()?;
        Ok(self.finished)
    }
}

/// Where a pair is in the buffer of a [`Sorter`].
#[derive(Clone, Copy)]
struct Slot {
    key_start: usize,
    value_start: usize,
    end: usize,
}

/// Collects pairs, and puts a prefix before each key. Of those with one key, the last wins.
pub(crate) struct Sorter {
    dir: TempDir,
    prefix: Vec<u8>,
    run_bytes: u64,
    /// The keys and values since the last run.
    buffer: Vec<u8>,
    slots: Vec<Slot>,
    runs: Vec<Run>,
}

/// All pairs, in runs that follow each other.
pub(crate) struct Sorted {
    pub(crate) runs: Vec<Run>,
    pub(crate) totals: Totals,
    _dir: TempDir,
}

impl Sorter {
    /// `run_bytes` limits both the memory and each run of the result.
    pub(crate) fn new(parent: &Path, prefix: Vec<u8>, run_bytes: u64) -> io::Result<Sorter> {
        Ok(Sorter {
            dir: TempDir::with_prefix_in("tikv-import-", parent)?,
            prefix,
            run_bytes,
            buffer: Vec::new(),
            slots: Vec::new(),
            runs: Vec::new(),
        })
    }

    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let key_start = self.buffer.len();
        self.buffer.extend_from_slice(&self.prefix);
        self.buffer.extend_from_slice(key);

        let value_start = self.buffer.len();
        self.buffer.extend_from_slice(value);
        self.slots.push(Slot {
            key_start,
            value_start,
            end: self.buffer.len(),
        });

        let memory_bytes = self.buffer.len() + size_of_val(self.slots.as_slice());
        match memory_bytes as u64 >= self.run_bytes {
            true => self.spill(),
            false => Ok(()),
        }
    }

    fn writer(&self, run_bytes: u64) -> RunWriter<'_> {
        RunWriter {
            dir: self.dir.path(),
            prefix_bytes: self.prefix.len(),
            run_bytes,
            open: None,
            finished: Vec::new(),
        }
    }

    /// Writes the buffer as one run.
    fn spill(&mut self) -> io::Result<()> {
        let buffer = &self.buffer;
        let key_of = |slot: &Slot| &buffer[slot.key_start..slot.value_start];

        // The sort is stable, so the pairs of one key stay in the order in which they came.
        self.slots
            .sort_by(|left, right| key_of(left).cmp(key_of(right)));

        let mut writer = self.writer(u64::MAX);
        for same_key in self
            .slots
            .chunk_by(|left, right| key_of(left) == key_of(right))
        {
            let last = &same_key[same_key.len() - 1];
            writer.push(key_of(last), &buffer[last.value_start..last.end])?;
        }

        let runs = writer.finish()?;
        self.runs.extend(runs);
        self.buffer.clear();
        self.slots.clear();
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<Sorted> {
        self.spill()?;
        self.buffer = Vec::new();
        self.slots = Vec::new();
        let mut runs = std::mem::take(&mut self.runs);

        // Input in key order, such as an export, needs no merge.
        if !runs.is_sorted_by(|left, right| left.last_key < right.first_key) {
            while runs.len() > FAN_IN {
                let mut fewer = Vec::new();
                for group in runs.chunks(FAN_IN) {
                    fewer.extend(merge(group, self.writer(u64::MAX))?);
                }
                runs = fewer;
            }
            runs = merge(&runs, self.writer(self.run_bytes))?;
        }

        let mut totals = Totals::default();
        runs.iter().for_each(|run| totals.add(run.totals));
        Ok(Sorted {
            runs,
            totals,
            _dir: self.dir,
        })
    }
}

/// A run in a merge, at its next pair. The greatest has the least key, and then the latest run.
struct Head {
    reader: RunReader,
    run_index: usize,
}

impl Ord for Head {
    fn cmp(&self, other: &Head) -> Ordering {
        let by_key = other.reader.key().cmp(self.reader.key());
        by_key.then(self.run_index.cmp(&other.run_index))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Head) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Head) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}

/// Merges runs into `writer`. Of equal keys, that of the latest run wins.
fn merge(runs: &[Run], mut writer: RunWriter<'_>) -> io::Result<Vec<Run>> {
    let mut heads = BinaryHeap::new();
    for (run_index, run) in runs.iter().enumerate() {
        let mut reader = run.read()?;
        if reader.advance()? {
            heads.push(Head { reader, run_index });
        }
    }

    // No key is empty.
    let mut last_key = Vec::new();
    while let Some(mut head) = heads.peek_mut() {
        if head.reader.key() != last_key {
            head.reader.key().clone_into(&mut last_key);
            writer.push(head.reader.key(), head.reader.value())?;
        }

        if !head.reader.advance()? {
            PeekMut::pop(head);
        }
    }
    writer.finish()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn assert_result_is_that_of_a_map(pairs: &[(u8, u8)], run_bytes: u64) {
        let mut sorter = Sorter::new(&std::env::temp_dir(), b"p".to_vec(), run_bytes).unwrap();
        let mut expected = BTreeMap::new();
        for (key, value) in pairs {
            sorter.push(&[*key], &[*value]).unwrap();
            expected.insert(vec![b'p', *key], vec![*value]);
        }

        let sorted = sorter.finish().unwrap();

        let mut found = Vec::new();
        for run in &sorted.runs {
            let mut reader = run.read().unwrap();
            while reader.advance().unwrap() {
                found.push((reader.key().to_vec(), reader.value().to_vec()));
            }
        }
        assert_eq!(sorted.totals.pairs, expected.len() as u64);
        assert_eq!(found, Vec::from_iter(expected));

        let files = sorted._dir.path().read_dir().unwrap();
        assert_eq!(files.count(), sorted.runs.len());
    }

    #[test]
    fn more_runs_than_the_fan_in_are_merged_in_passes() {
        let pairs = (0..3 * FAN_IN).map(|number| ((number % 251) as u8, (number / 7) as u8));
        assert_result_is_that_of_a_map(&Vec::from_iter(pairs), 1);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn result_is_that_of_a_map(
            mut pairs in prop::collection::vec((0..40_u8, any::<u8>()), 0..100),
            run_bytes in 1..2000_u64,
        ) {
            assert_result_is_that_of_a_map(&pairs, run_bytes);

            pairs.sort_by_key(|(key, _)| *key);
            assert_result_is_that_of_a_map(&pairs, run_bytes);
        }
    }
}

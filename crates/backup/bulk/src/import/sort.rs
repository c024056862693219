//! Sorts any number of pairs in bounded memory, with encrypted temporary files.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use futures::executor::block_on;
use runtime::{JoinHandle, Rng, Runtime, Spawner};
use tempfile::{NamedTempFile, TempDir, TempPath};

use super::cipher::{EncryptedFile, FileKey};
use super::run::{Run, RunSummary, Visit};
use crate::{Error, Result};

/// A merge has at most this many files open, each with a buffer.
const FAN_IN: usize = 200;
const BUFFER_BYTES: usize = 128 << 10;

/// The buffers that are sorted and written in the background while the next one fills.
const SPILLS_MAX: usize = 2;

const LENGTH_BYTES: usize = size_of::<usize>();

/// A run in a temporary file, which is deleted on drop.
pub(crate) struct RunFile {
    path: TempPath,
    file_key: FileKey,
    summary: RunSummary,
}

impl RunFile {
    fn open(&self) -> io::Result<RunReader> {
        let file = self.file_key.wrap(File::open(&self.path)?)?;

        Ok(RunReader {
            file: BufReader::with_capacity(BUFFER_BYTES, file),
            key: Vec::new(),
            value: Vec::new(),
        })
    }
}

impl Run for RunFile {
    fn summary(&self) -> &RunSummary {
        &self.summary
    }

    fn read(&self, visit: &mut Visit<'_>) -> Result<()> {
        let mut reader = self.open().map_err(temporary_file_error)?;

        while reader.advance().map_err(temporary_file_error)? {
            if visit(reader.key(), reader.value()).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// A file that is deleted early may never be written to the disk.
    fn release(&self) {
        // The drop tries again.
        let _ = fs::remove_file(&self.path);
    }
}

pub(crate) fn temporary_file_error(error: io::Error) -> Error {
    Error::Storage(format!(
        "failed to use a temporary file ({error}); set TMPDIR to a directory with more space"
    ))
}

/// A cursor that starts before the first pair of a run.
struct RunReader {
    file: BufReader<EncryptedFile>,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl RunReader {
    /// Moves to the next pair. Returns `false` at the end.
    fn advance(&mut self) -> io::Result<bool> {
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

    fn key(&self) -> &[u8] {
        &self.key
    }

    fn value(&self) -> &[u8] {
        &self.value
    }
}

/// Writes ascending pairs into runs that follow each other.
struct RunWriter {
    dir: PathBuf,
    rng: Rng,
    prefix_bytes: usize,
    /// A run ends when it has this many bytes of keys and values.
    run_bytes: u64,
    open: Option<(BufWriter<EncryptedFile>, RunFile)>,
    finished: Vec<RunFile>,
}

impl RunWriter {
    fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let (file, run) = match &mut self.open {
            Some(open) => open,
            none => {
                let (file, path) = NamedTempFile::new_in(&self.dir)?.into_parts();
                let file_key = FileKey::generate(&self.rng);
                let file = file_key.wrap(file)?;

                let run = RunFile {
                    path,
                    file_key,
                    summary: RunSummary::default(),
                };
                none.insert((BufWriter::with_capacity(BUFFER_BYTES, file), run))
            }
        };

        for field in [key, value] {
            file.write_all(&field.len().to_ne_bytes())?;
            file.write_all(field)?;
        }

        run.summary.add(self.prefix_bytes, key, value);

        match run.summary.totals.bytes >= self.run_bytes {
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

    fn finish(mut self) -> io::Result<Vec<RunFile>> {
        self.end_run()?;
        Ok(self.finished)
    }
}

/// Where a pair is in a [`Buffer`].
#[derive(Clone, Copy)]
struct Slot {
    key_start: usize,
    value_start: usize,
    end: usize,
}

/// The pairs of one run, in the order in which they came.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

impl Buffer {
    fn push(&mut self, prefix: &[u8], key: &[u8], value: &[u8]) {
        let key_start = self.bytes.len();
        self.bytes.extend_from_slice(prefix);
        self.bytes.extend_from_slice(key);

        let value_start = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.slots.push(Slot {
            key_start,
            value_start,
            end: self.bytes.len(),
        });
    }

    fn memory_bytes(&self) -> u64 {
        (self.bytes.len() + size_of_val(self.slots.as_slice())) as u64
    }

    /// Writes the pairs in key order, and empties the buffer.
    fn drain_into(&mut self, mut writer: RunWriter) -> io::Result<Vec<RunFile>> {
        let bytes = &self.bytes;
        let key_of = |slot: &Slot| &bytes[slot.key_start..slot.value_start];

        // The sort is stable, so the pairs of one key stay in the order in which they came.
        self.slots
            .sort_by(|left, right| key_of(left).cmp(key_of(right)));

        for same_key in self
            .slots
            .chunk_by(|left, right| key_of(left) == key_of(right))
        {
            let last = &same_key[same_key.len() - 1];
            writer.push(key_of(last), &bytes[last.value_start..last.end])?;
        }

        self.bytes.clear();
        self.slots.clear();
        writer.finish()
    }
}

/// The result of a spill, with its buffer for reuse.
type Spilled = io::Result<(Vec<RunFile>, Buffer)>;

/// The threads that write buffers as runs, oldest first.
#[derive(Default)]
struct Spills(VecDeque<JoinHandle<Spilled>>);

impl Spills {
    fn join_oldest(&mut self) -> Option<Spilled> {
        let ended = block_on(self.0.pop_front()?);
        Some(ended.unwrap_or_else(|error| Err(io::Error::other(error))))
    }
}

impl Drop for Spills {
    /// A thread that went on could create its file while the directory is being deleted.
    fn drop(&mut self) {
        while self.join_oldest().is_some() {}
    }
}

/// Collects pairs, and puts a prefix before each key. Of those with one key, the last wins.
pub(crate) struct Sorter {
    /// It is dropped before `dir`.
    spills: Spills,
    dir: TempDir,
    spawner: Spawner,
    rng: Rng,
    prefix: Vec<u8>,
    run_bytes: u64,
    buffer: Buffer,
    runs: Vec<RunFile>,
}

/// All pairs, in runs that follow each other.
pub(crate) struct Sorted {
    pub(crate) runs: Vec<RunFile>,
    _dir: TempDir,
}

impl Sorted {
    /// Passes the pairs to `visit` in key order, up to its first error.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
        let mut result = Ok(());

        for run in &self.runs {
            run.read(&mut |key, value| {
                result = visit(key, value);

                match result {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            })?;
            result.clone()?;
        }
        Ok(())
    }
}

impl Sorter {
    pub(crate) fn in_temp_dir(runtime: &Runtime) -> Result<Sorter> {
        Sorter::new(
            &std::env::temp_dir(),
            runtime,
            Vec::new(),
            crate::ingest::REGION_BYTES,
        )
        .map_err(temporary_file_error)
    }

    /// `run_bytes` limits each buffer, and each run of the result.
    pub(crate) fn new(
        parent: &Path,
        runtime: &Runtime,
        prefix: Vec<u8>,
        run_bytes: u64,
    ) -> io::Result<Sorter> {
        Ok(Sorter {
            spills: Spills::default(),
            dir: TempDir::with_prefix_in("tikv-import-", parent)?,
            spawner: runtime.spawner.clone(),
            rng: runtime.rng.clone(),
            prefix,
            run_bytes,
            buffer: Buffer::default(),
            runs: Vec::new(),
        })
    }

    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.buffer.push(&self.prefix, key, value);

        match self.buffer.memory_bytes() >= self.run_bytes {
            true => self.spill(),
            false => Ok(()),
        }
    }

    fn writer(&self, run_bytes: u64) -> RunWriter {
        RunWriter {
            dir: self.dir.path().to_owned(),
            rng: self.rng.clone(),
            prefix_bytes: self.prefix.len(),
            run_bytes,
            open: None,
            finished: Vec::new(),
        }
    }

    /// Starts to write the buffer as one run.
    fn spill(&mut self) -> io::Result<()> {
        let reused = match self.spills.0.len() >= SPILLS_MAX {
            true => self.finish_oldest_spill()?,
            false => None,
        };

        let mut full = std::mem::replace(&mut self.buffer, reused.unwrap_or_default());
        let writer = self.writer(u64::MAX);
        let spill = async move { Ok((full.drain_into(writer)?, full)) };

        let thread = self.spawner.spawn_dedicated("import-sort", spill);
        self.spills.0.push_back(thread);
        Ok(())
    }

    /// Returns its empty buffer, or `None` if there is no spill.
    fn finish_oldest_spill(&mut self) -> io::Result<Option<Buffer>> {
        let Some((runs, buffer)) = self.spills.join_oldest().transpose()? else {
            return Ok(None);
        };

        self.runs.extend(runs);
        Ok(Some(buffer))
    }

    pub(crate) fn finish(mut self) -> io::Result<Sorted> {
        self.spill()?;
        self.buffer = Buffer::default();
        while self.finish_oldest_spill()?.is_some() {}
        let mut runs = std::mem::take(&mut self.runs);

        // Input in key order, such as an export, needs no merge.
        if !runs.is_sorted_by(|left, right| left.summary.last_key < right.summary.first_key) {
            while runs.len() > FAN_IN {
                let mut fewer = Vec::new();
                for group in runs.chunks(FAN_IN) {
                    fewer.extend(merge(group, self.writer(u64::MAX))?);
                }
                runs = fewer;
            }
            runs = merge(&runs, self.writer(self.run_bytes))?;
        }

        Ok(Sorted {
            runs,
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
fn merge(runs: &[RunFile], mut writer: RunWriter) -> io::Result<Vec<RunFile>> {
    let mut heads = BinaryHeap::new();
    for (run_index, run) in runs.iter().enumerate() {
        let mut reader = run.open()?;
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
        let runtime = Runtime::system("test", 1).unwrap();
        let mut sorter =
            Sorter::new(&std::env::temp_dir(), &runtime, b"p".to_vec(), run_bytes).unwrap();
        let mut expected = BTreeMap::new();
        for (key, value) in pairs {
            sorter.push(&[*key], &[*value]).unwrap();
            expected.insert(vec![b'p', *key], vec![*value]);
        }

        let sorted = sorter.finish().unwrap();

        let mut found = Vec::new();
        for run in &sorted.runs {
            let mut reader = run.open().unwrap();
            while reader.advance().unwrap() {
                found.push((reader.key().to_vec(), reader.value().to_vec()));
            }
        }
        let counts = sorted.runs.iter().map(|run| run.summary.totals.pairs);
        assert_eq!(counts.sum::<u64>(), expected.len() as u64);
        assert_eq!(found, Vec::from_iter(expected));

        let files = sorted._dir.path().read_dir().unwrap();
        assert_eq!(files.count(), sorted.runs.len());
    }

    #[test]
    fn temporary_files_show_no_key_and_no_value_and_share_no_keystream() {
        const SECRET: &[u8] = b"a customer's secret";

        let runtime = Runtime::system("test", 1).unwrap();
        let stored_bytes = || {
            let mut sorter = Sorter::in_temp_dir(&runtime).unwrap();
            sorter.push(SECRET, SECRET).unwrap();

            let sorted = sorter.finish().unwrap();
            fs::read(&sorted.runs[0].path).unwrap()
        };

        let stored = stored_bytes();
        assert!(!stored.windows(SECRET.len()).any(|window| window == SECRET));
        assert_ne!(stored, stored_bytes());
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

//! Sorts any number of pairs in bounded memory, with temporary files.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::path::Path;

use tempfile::{NamedTempFile, TempDir, TempPath};

use super::pairs::Pair;
use super::totals::Totals;

/// The memory that a pair takes besides its bytes.
const PAIR_OVERHEAD: usize = 128;
/// A merge has at most this many files open, each with a buffer.
const FAN_IN: usize = 200;
const BUFFER_BYTES: usize = 128 << 10;

/// A file of pairs in ascending order, each key once. It is deleted on drop.
pub(super) struct Run {
    path: TempPath,
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    pub(super) totals: Totals,
}

impl Run {
    pub(super) fn read(&self) -> io::Result<impl Iterator<Item = io::Result<Pair>> + use<>> {
        let mut file = BufReader::with_capacity(BUFFER_BYTES, File::open(&self.path)?);
        let field = |file: &mut BufReader<File>| {
            let mut length = [0; size_of::<usize>()];
            file.read_exact(&mut length)?;
            let mut bytes = vec![0; usize::from_ne_bytes(length)];
            file.read_exact(&mut bytes).map(|()| bytes)
        };
        let mut next = move || match file.fill_buf()? {
            [] => Ok(None),
            _ => Ok(Some((field(&mut file)?, field(&mut file)?))),
        };
        Ok(std::iter::from_fn(move || next().transpose()))
    }

    /// Writes pairs until the run has `max_bytes`. Returns `None` if there are none.
    fn write(
        dir: &Path,
        pairs: &mut impl Iterator<Item = io::Result<Pair>>,
        max_bytes: u64,
    ) -> io::Result<Option<Run>> {
        let (file, path) = NamedTempFile::new_in(dir)?.into_parts();
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, file);
        let mut run = Run {
            path,
            first: Vec::new(),
            last: Vec::new(),
            totals: Totals::default(),
        };
        while run.totals.bytes < max_bytes
            && let Some((key, value)) = pairs.next().transpose()?
        {
            for field in [&key, &value] {
                file.write_all(&field.len().to_ne_bytes())?;
                file.write_all(field)?;
            }
            if run.totals.pairs == 0 {
                run.first.clone_from(&key);
            }
            run.totals.add_pair(&key, &value);
            run.last = key;
        }
        file.flush()?;
        Ok((run.totals.pairs > 0).then_some(run))
    }
}

/// Collects pairs with non-empty keys. Of those with one key, the last wins.
pub(super) struct Sorter {
    dir: TempDir,
    run_bytes: u64,
    buffer: Vec<Pair>,
    buffered_bytes: u64,
    runs: Vec<Run>,
}

/// All pairs, in runs that follow each other.
pub(super) struct Sorted {
    pub(super) runs: Vec<Run>,
    pub(super) totals: Totals,
    _dir: TempDir,
}

impl Sorter {
    /// `run_bytes` limits both the memory and each run of the result.
    pub(super) fn new(parent: &Path, run_bytes: u64) -> io::Result<Sorter> {
        let dir = TempDir::with_prefix_in("tikv-import-", parent)?;
        Ok(Sorter {
            dir,
            run_bytes,
            buffer: Vec::new(),
            buffered_bytes: 0,
            runs: Vec::new(),
        })
    }

    pub(super) fn push(&mut self, pair: Pair) -> io::Result<()> {
        self.buffered_bytes += (pair.0.len() + pair.1.len() + PAIR_OVERHEAD) as u64;
        self.buffer.push(pair);
        if self.buffered_bytes >= self.run_bytes {
            self.spill()
        } else {
            Ok(())
        }
    }

    fn spill(&mut self) -> io::Result<()> {
        self.buffer.reverse();
        self.buffer.sort_by(|a, b| a.0.cmp(&b.0));
        self.buffer.dedup_by(|later, first| later.0 == first.0);
        let mut pairs = self.buffer.drain(..).map(Ok);
        self.runs
            .extend(Run::write(self.dir.path(), &mut pairs, u64::MAX)?);
        self.buffered_bytes = 0;
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Sorted> {
        self.spill()?;
        let (dir, mut runs) = (self.dir.path(), self.runs);
        // Input in key order, such as an export, needs no merge.
        if !runs.is_sorted_by(|a, b| a.last < b.first) {
            while runs.len() > FAN_IN {
                let groups = runs.chunks(FAN_IN).map(|it| merge(dir, it, u64::MAX));
                let groups = groups.collect::<io::Result<Vec<_>>>()?;
                runs = groups.into_iter().flatten().collect();
            }
            runs = merge(dir, &runs, self.run_bytes)?;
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

/// Merges runs into runs of `run_bytes` that follow each other. Of equal keys, that of the latest
/// run wins.
fn merge(dir: &Path, runs: &[Run], run_bytes: u64) -> io::Result<Vec<Run>> {
    let mut sources = runs.iter().map(Run::read).collect::<io::Result<Vec<_>>>()?;
    let mut heads = BinaryHeap::new();
    let mut refill = |heads: &mut BinaryHeap<_>, number: usize| {
        let pair = sources[number].next().transpose()?;
        heads.extend(pair.map(|(key, value)| (Reverse(key), number, value)));
        io::Result::Ok(())
    };
    (0..runs.len()).try_for_each(|number| refill(&mut heads, number))?;
    let mut last = Vec::new();
    let mut next = || {
        while let Some((Reverse(key), number, value)) = heads.pop() {
            refill(&mut heads, number)?;
            if key != last {
                last.clone_from(&key);
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    };
    let mut merged = std::iter::from_fn(|| next().transpose());
    std::iter::from_fn(|| Run::write(dir, &mut merged, run_bytes).transpose()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn assert_result_is_that_of_a_map(pairs: Vec<(u8, u8)>, run_bytes: u64) {
        let pairs = pairs
            .into_iter()
            .map(|(key, value)| (vec![key], vec![value]));
        let mut sorter = Sorter::new(&std::env::temp_dir(), run_bytes).unwrap();
        pairs.clone().for_each(|pair| sorter.push(pair).unwrap());
        let (sorted, expected) = (sorter.finish().unwrap(), BTreeMap::from_iter(pairs));
        let found = sorted
            .runs
            .iter()
            .flat_map(|it| it.read().unwrap().map(Result::unwrap));
        assert_eq!(sorted.totals.pairs, expected.len() as u64);
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
        assert_eq!(
            sorted._dir.path().read_dir().unwrap().count(),
            sorted.runs.len()
        );
    }

    #[test]
    fn more_runs_than_the_fan_in_are_merged_in_passes() {
        let pairs = (0..3 * FAN_IN).map(|it| ((it % 251) as u8, (it / 7) as u8));
        assert_result_is_that_of_a_map(pairs.collect(), 1);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn result_is_that_of_a_map(mut pairs in prop::collection::vec((0..40_u8, any::<u8>()), 0..100), run_bytes in 1..2000_u64) {
            assert_result_is_that_of_a_map(pairs.clone(), run_bytes);
            pairs.sort_by_key(|pair| pair.0);
            assert_result_is_that_of_a_map(pairs, run_bytes);
        }
    }
}

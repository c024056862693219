//! Sorts any number of pairs in bounded memory, with temporary files.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::pairs::Pair;
use super::totals::Totals;

/// The memory that a pair takes besides its bytes.
const PAIR_OVERHEAD: usize = 128;

/// A file of pairs in ascending order, each key once.
pub(super) struct Run {
    path: PathBuf,
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    pub(super) bytes: u64,
}

impl Run {
    pub(super) fn read(&self) -> io::Result<impl Iterator<Item = io::Result<Pair>> + use<>> {
        let mut file = BufReader::new(File::open(&self.path)?);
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
        path: PathBuf,
        pairs: &mut impl Iterator<Item = io::Result<Pair>>,
        max_bytes: u64,
    ) -> io::Result<Option<Run>> {
        let mut file = BufWriter::new(File::create(&path)?);
        let mut run = Run {
            path,
            first: Vec::new(),
            last: Vec::new(),
            bytes: 0,
        };
        while run.bytes < max_bytes
            && let Some((key, value)) = pairs.next().transpose()?
        {
            for field in [&key, &value] {
                file.write_all(&field.len().to_ne_bytes())?;
                file.write_all(field)?;
            }
            if run.bytes == 0 {
                run.first.clone_from(&key);
            }
            run.bytes += (key.len() + value.len()) as u64;
            run.last = key;
        }
        file.flush()?;
        Ok((run.bytes > 0).then_some(run))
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
        let path = self
            .dir
            .path()
            .join(format!("unmerged-{}", self.runs.len()));
        self.runs.extend(Run::write(
            path,
            &mut self.buffer.drain(..).map(Ok),
            u64::MAX,
        )?);
        self.buffered_bytes = 0;
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Sorted> {
        self.spill()?;
        let mut sources = self
            .runs
            .iter()
            .map(Run::read)
            .collect::<io::Result<Vec<_>>>()?;
        // The least key is on top, and of equal keys that of the latest run.
        let mut heads = BinaryHeap::new();
        let mut refill = |heads: &mut BinaryHeap<_>, number: usize| {
            let pair = sources[number].next().transpose()?;
            heads.extend(pair.map(|(key, value)| (Reverse(key), number, value)));
            io::Result::Ok(())
        };
        (0..self.runs.len()).try_for_each(|number| refill(&mut heads, number))?;
        let (mut totals, mut last) = (Totals::default(), Vec::new());
        let mut next = || {
            while let Some((Reverse(key), number, value)) = heads.pop() {
                refill(&mut heads, number)?;
                if key != last {
                    last.clone_from(&key);
                    totals.add_pair(&key, &value);
                    return Ok(Some((key, value)));
                }
            }
            Ok(None)
        };
        let (mut merged, mut runs) = (std::iter::from_fn(|| next().transpose()), Vec::new());
        while let Some(run) = Run::write(
            self.dir.path().join(runs.len().to_string()),
            &mut merged,
            self.run_bytes,
        )? {
            runs.push(run);
        }
        Ok(Sorted {
            runs,
            totals,
            _dir: self.dir,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn result_is_that_of_a_map(pairs in prop::collection::vec((0..40_u8, any::<u8>()), 0..100), run_bytes in 1..2000_u64) {
            let pairs = pairs.into_iter().map(|(key, value)| (vec![key], vec![value]));
            let mut sorter = Sorter::new(&std::env::temp_dir(), run_bytes).unwrap();
            pairs.clone().for_each(|pair| sorter.push(pair).unwrap());
            let (sorted, expected) = (sorter.finish().unwrap(), BTreeMap::from_iter(pairs));
            let found = sorted.runs.iter().flat_map(|it| it.read().unwrap().map(Result::unwrap));
            prop_assert_eq!(sorted.totals.pairs, expected.len() as u64);
            prop_assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
        }
    }
}

//! An import from a file whose keys ascend. It needs no temporary files: it reads the file once to
//! check it, and again to load it.

use std::ops::Range;

use super::load::Destination;
use super::run::{Run, RunSummary, Visit};
use super::{ImportOptions, ImportSummary};
use crate::ingest::REGION_BYTES;
use crate::{Cluster, Error, Result};

/// Passes the pairs in these bytes of the file to the visitor, until that breaks. It must fail if
/// the file has changed.
pub type ReadAgain<'a> = dyn Fn(Range<u64>, &mut Visit<'_>) -> Result<(), String> + Sync + 'a;

/// How a key compares with the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Order {
    /// It is greater.
    Ascending,
    /// It is not, and has not been added. The file needs an [`Import`](super::Import).
    Unsorted,
}

/// A run that is a part of the file.
struct FileRun {
    byte_range: Range<u64>,
    summary: RunSummary,
}

/// Like [`Import`](super::Import), for a file whose keys ascend.
pub struct AscendingImport<'a> {
    destination: Destination<'a>,
    prefix: Vec<u8>,
    /// The current key, with the prefix.
    key: Vec<u8>,
    runs: Vec<FileRun>,
}

impl<'a> AscendingImport<'a> {
    /// Starts an import into the cluster's keyspace.
    pub fn prepare(cluster: &'a Cluster, options: &ImportOptions) -> Result<AscendingImport<'a>> {
        let destination = Destination::new(cluster, options)?;

        Ok(AscendingImport {
            prefix: destination.prefix(),
            destination,
            key: Vec::new(),
            runs: Vec::new(),
        })
    }

    /// Records the pair that is in `byte_range` of the file, and changes nothing in the cluster.
    pub fn add(&mut self, byte_range: Range<u64>, key: &[u8], value: &[u8]) -> Result<Order> {
        self.destination.admit(key)?;
        self.key.clone_from(&self.prefix);
        self.key.extend_from_slice(key);

        let last = self.runs.last().map(|run| &run.summary);
        if last.is_some_and(|last| self.key <= last.last_key) {
            return Ok(Order::Unsorted);
        }
        if last.is_none_or(|last| last.totals.bytes >= REGION_BYTES) {
            self.runs.push(FileRun {
                byte_range: byte_range.clone(),
                summary: RunSummary::default(),
            });
        }

        let run = self.runs.last_mut().expect("there is a run by now");
        run.byte_range.end = byte_range.end;
        run.summary.add(self.prefix.len(), &self.key, value);
        Ok(Order::Ascending)
    }

    /// Loads the pairs, as [`Import::run`](super::Import::run) does.
    pub fn run(self, read_again: &ReadAgain<'_>) -> Result<ImportSummary> {
        let run_of = |run| ReadableRun {
            run,
            prefix: &self.prefix,
            read_again,
        };

        let runs: Vec<ReadableRun<'_>> = self.runs.iter().map(run_of).collect();
        self.destination.load(&runs)
    }
}

struct ReadableRun<'a> {
    run: &'a FileRun,
    prefix: &'a [u8],
    read_again: &'a ReadAgain<'a>,
}

impl Run for ReadableRun<'_> {
    fn summary(&self) -> &RunSummary {
        &self.run.summary
    }

    fn read(&self, visit: &mut Visit<'_>) -> Result<()> {
        let mut prefixed_key = self.prefix.to_vec();

        let result = (self.read_again)(self.run.byte_range.clone(), &mut |key, value| {
            prefixed_key.truncate(self.prefix.len());
            prefixed_key.extend_from_slice(key);
            visit(&prefixed_key, value)
        });
        result.map_err(Error::Storage)
    }
}

//! An import: it sorts pairs, and loads them by SST ingest at one timestamp.

mod ascending;
mod cipher;
mod load;
mod run;
mod sort;

pub use self::ascending::{AscendingImport, Order, ReadAgain};
use self::load::Destination;
pub use self::run::Visit;
pub(crate) use self::sort::{Sorted, Sorter, temporary_file_error};
use crate::ingest::REGION_BYTES;
use crate::{Check, Cluster, KeyKind, Result, Totals};

/// What an import writes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ImportOptions {
    /// The kind of the keys.
    pub kind: KeyKind,
    /// Imports although there are keys between the first and the last one.
    pub overwrites: bool,
}

/// The description of a finished import.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportSummary {
    /// The pairs that it has written.
    pub totals: Totals,
    /// The pairs that a later one with the same key has replaced.
    pub replaced_pairs: u64,
    /// How the cluster compares with the pairs.
    pub check: Check,
}

/// An import that collects its pairs, in any order and in bounded memory. It needs space for them
/// in the temporary directory, and twice that unless the keys ascend.
///
/// ```no_run
/// # fn example(cluster: &bulk::Cluster) -> bulk::Result<()> {
/// let mut import = bulk::Import::prepare(cluster, &bulk::ImportOptions::default())?;
/// for number in 0..1_000_000 {
///     import.add(format!("user/{number}").as_bytes(), b"new")?;
/// }
/// println!("{}", import.run()?.check);
/// # Ok(())
/// # }
/// ```
pub struct Import<'a> {
    destination: Destination<'a>,
    sorter: Sorter,
    added_pairs: u64,
}

impl<'a> Import<'a> {
    /// Starts an import into the cluster's keyspace.
    ///
    /// # Errors
    ///
    /// [`Error::NeedsKeyspace`](crate::Error::NeedsKeyspace) under API V2 without one.
    pub fn prepare(cluster: &'a Cluster, options: &ImportOptions) -> Result<Import<'a>> {
        let destination = Destination::new(cluster, options)?;

        let sorter = Sorter::new(
            &std::env::temp_dir(),
            cluster.client.runtime(),
            destination.prefix(),
            REGION_BYTES,
        );
        Ok(Import {
            destination,
            sorter: sorter.map_err(temporary_file_error)?,
            added_pairs: 0,
        })
    }

    /// Adds a pair, and changes nothing in the cluster. Of several values for one key, the last is
    /// kept.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.destination.admit(key)?;

        self.added_pairs += 1;
        self.sorter.push(key, value).map_err(temporary_file_error)
    }

    /// Loads the pairs. They get one timestamp, but regions are loaded one by one. Where an
    /// overwritten key has expired during the load, its range is loaded again with a later
    /// timestamp.
    ///
    /// # Errors
    ///
    /// [`NoKeys`](crate::Error::NoKeys) and [`TargetNotEmpty`](crate::Error::TargetNotEmpty) change
    /// nothing. After other errors some pairs may have been loaded.
    /// [`Mismatch`](crate::Error::Mismatch) if a client has written an imported key meanwhile.
    pub fn run(self) -> Result<ImportSummary> {
        let sorted = self.sorter.finish().map_err(temporary_file_error)?;

        let mut summary = self.destination.load(&sorted.runs)?;
        summary.replaced_pairs = self.added_pairs - summary.totals.pairs;
        Ok(summary)
    }
}

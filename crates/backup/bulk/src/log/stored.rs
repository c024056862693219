//! A log in its storage: whether it is whole, and which times it can restore.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use cluster_control::KeyspaceDefinition;
use kvproto::brpb::DataFileInfo;
use kvproto::keyspacepb::KeyspaceState;
use log_format::objects::{ChainId, KEYSPACE_DIRECTORY};
use log_format::own_task::CATALOG;
use log_format::{
    Annex, Piece, PieceLocation, RangeDigest, copy_number_of, objects, prior_checkpoint_of,
    read_piece, unseal_document,
};
use txn_types::{KeyRange, TimeStamp};

use super::catalog::{Base, Catalog};
use super::flushes::{self, Flush, Loss};
use super::gaps::{Gaps, LogGap, WholeCopy};
use super::verify::LogComparison;
use crate::archive::Archive;
use crate::outage::Storages;
use crate::{Error, Location, Monitor, Result};

/// A span of time to which a log can restore, with both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Window {
    /// The earliest timestamp.
    pub from: TimeStamp,
    /// The latest one.
    pub to: TimeStamp,
}

impl Window {
    pub(crate) fn contains(&self, ts: TimeStamp) -> bool {
        (self.from..=self.to).contains(&ts)
    }
}

/// Shows the timestamps with their times.
impl fmt::Display for Window {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} to {}", show(self.from), show(self.to))
    }
}

pub(crate) fn show(ts: TimeStamp) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(ts.physical());
    format!("{ts} ({})", humantime::format_rfc3339_millis(time))
}

/// Returns the part of an error message that says what is available.
pub(crate) fn describe_windows(windows: &[Window]) -> String {
    let spans = Vec::from_iter(windows.iter().map(ToString::to_string));

    match spans.is_empty() {
        true => "the log can restore no time".to_owned(),
        false => format!("the log can restore {}", spans.join(", and ")),
    }
}

/// The description of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSummary {
    /// Its location, without credentials.
    pub name: String,
    /// The times that it can restore, in ascending order.
    pub windows: Vec<Window>,
    /// The gaps since its first base that cost times, in ascending order.
    pub gaps: Vec<LogGap>,
    /// The number of ranges that it has copied, each after a gap. Most of those cost no time.
    pub copies: usize,
    /// The number of its base backups.
    pub bases: usize,
    /// The number of its flushes.
    pub flushes: usize,
    /// The bytes of its data objects, without the bases.
    pub bytes: u64,
    /// How the latest base and the log compare with the source. Only
    /// [`verify_log`](crate::verify_log) finds that out.
    pub comparison: Option<LogComparison>,
}

pub(crate) struct StoredLog {
    pub(crate) location: Location,
    pub(crate) archive: Archive,
    pub(crate) catalog: Catalog,
    /// The stores have written all changes up to here.
    pub(crate) checkpoint: TimeStamp,
    /// The stores that have written a checkpoint.
    pub(crate) store_ids: Vec<u64>,
    /// In the order of their ids.
    pub(crate) flushes: Vec<Flush>,
    /// The metadata objects that a truncation was about to delete when it was interrupted.
    pub(crate) leftovers: Vec<String>,
    pub(crate) losses: Vec<Loss>,
    pub(crate) gaps: Gaps,
    pub(crate) digests: Vec<RangeDigest>,
}

fn read_annexes(archive: &Archive, flushes: &[Flush]) -> Result<(Gaps, Vec<RangeDigest>)> {
    let mut reports = Vec::new();
    let mut copies = Vec::new();
    let mut digests = Vec::new();
    let mut entries_by_copy = BTreeMap::<(ChainId, u64), u64>::new();

    for flush in flushes {
        let chain = flush.id.chain;

        for (_, piece) in flush.pieces() {
            if let Some(number) = copy_number_of(piece) {
                let entries = entries_by_copy.entry((chain, number)).or_default();
                *entries += piece.number_of_entries.cast_unsigned();
            }
        }

        let annex = Annex::of(&flush.metadata, &archive.cipher)?;
        reports.extend(annex.gaps);
        digests.extend(annex.digests);

        for copy in annex.copies {
            if entries_by_copy.remove(&(chain, copy.number)).unwrap_or(0) == copy.entries {
                copies.push(WholeCopy { chain, copy });
            }
        }
    }
    Ok((Gaps::new(reports, copies), digests))
}

impl StoredLog {
    /// Reads all metadata. Stores and other commands may be writing meanwhile.
    pub(crate) fn open(
        storages: &Storages,
        location: &Location,
        monitor: &Monitor,
    ) -> Result<StoredLog> {
        loop {
            let log = StoredLog::read_once(storages, location, monitor)?;

            // What a truncation has deleted meanwhile looks lost.
            if log.losses.is_empty() || log.is_current()? {
                return Ok(log);
            }
        }
    }

    /// Returns whether no truncation has begun since the log was opened.
    pub(crate) fn is_current(&self) -> Result<bool> {
        let own = &self.catalog;
        let is_same = |latest: Catalog| {
            latest.truncated == own.truncated && latest.truncated_at == own.truncated_at
        };

        Ok(Catalog::read(&self.archive)?.is_some_and(is_same))
    }

    fn read_once(storages: &Storages, location: &Location, monitor: &Monitor) -> Result<StoredLog> {
        let archive = Archive::open(storages, location)?;
        let catalog = Catalog::read(&archive)?.ok_or_else(|| {
            Error::Invalid(format!(
                "{} holds no log of `log start`: {CATALOG} is missing",
                archive.name
            ))
        })?;

        // A store writes a checkpoint after the flushes on which it rests, so it is read first.
        let checkpoints = objects::read_checkpoints(&*archive.storage)?;
        let store_ids = checkpoints.keys().copied().collect();
        let latest = checkpoints.into_values().max_by_key(|stored| stored.ts);
        let latest = latest.unwrap_or_default();

        let flushes = flushes::read(&archive, &catalog, &latest.last_flushes, monitor)?;
        let (gaps, digests) = read_annexes(&archive, &flushes.intact)?;

        // If the checkpoints are lost, each flush still knows one that earlier flushes had reached.
        let mut checkpoint = latest.ts;
        if checkpoint.is_zero() {
            let priors = flushes
                .intact
                .iter()
                .map(|flush| prior_checkpoint_of(&flush.metadata));
            checkpoint = priors.max().unwrap_or_default();
        }

        Ok(StoredLog {
            location: location.clone(),
            archive,
            catalog,
            checkpoint,
            store_ids,
            flushes: flushes.intact,
            leftovers: flushes.leftovers,
            losses: flushes.losses,
            gaps,
            digests,
        })
    }

    /// Fails with the first lost object and with the times that are left, if any is lost.
    pub(crate) fn require_whole(&self) -> Result<()> {
        if self.store_ids.is_empty() && !self.catalog.bases.is_empty() {
            let available = describe_windows(&self.windows(&self.all_gaps()));
            return Err(Error::Damaged(format!(
                "{}: its checkpoints are lost; {available}",
                self.archive.name
            )));
        }

        match self.losses.iter().min_by_key(|loss| loss.complete_until) {
            Some(loss) => Err(self.damaged_by(loss)),
            None => Ok(()),
        }
    }

    fn damaged_by(&self, loss: &Loss) -> Error {
        let gaps = self.all_gaps();
        let bases = self.catalog.bases.iter();
        let windows = joined(bases.flat_map(|base| self.windows_despite(base, &gaps, Some(loss))));

        Error::Damaged(format!(
            "{}: {}; {}, and each base is a backup of its own",
            self.archive.name,
            loss.problem,
            describe_windows(&windows)
        ))
    }

    pub(crate) fn read(&self, flush: &Flush, object: &str, piece: &DataFileInfo) -> Result<Piece> {
        if piece.has_file_encryption_info() && self.archive.cipher.cipher_key.is_empty() {
            return Err(Error::NeedsKey(self.archive.name.clone()));
        }

        let location = PieceLocation::of_info(object, piece);
        let read = read_piece(&*self.archive.storage, &location, &self.archive.cipher);

        read.map_err(|error| match Error::from(error) {
            Error::Damaged(problem) => {
                let mut loss = flush.loss_of_data(problem);

                // The copies that have pieces in this flush still count as whole.
                if flush
                    .pieces()
                    .any(|(_, piece)| copy_number_of(piece).is_some())
                {
                    let checkpoint = prior_checkpoint_of(&flush.metadata);
                    loss.complete_until = loss.complete_until.min(checkpoint);
                }
                self.damaged_by(&loss)
            }
            other => other,
        })
    }

    /// Returns the keyspaces that the stores have logged, and that existed at `ts`.
    pub(crate) fn keyspaces_at(&self, ts: TimeStamp) -> Result<Vec<KeyspaceDefinition>> {
        let storage = &self.archive.storage;
        let mut by_id = BTreeMap::new();

        let writers = self
            .flushes
            .iter()
            .map(|flush| u64::from(flush.id.chain.store));
        let store_ids = BTreeSet::from_iter(writers.chain(self.store_ids.iter().copied()));

        // Each store has them all. If none is readable, a restore rejects the keys without a name.
        for store_id in store_ids {
            let sealed = storage.read_all(&format!("{KEYSPACE_DIRECTORY}/{store_id}"))?;
            let logged: Option<Vec<(KeyspaceDefinition, u64)>> =
                sealed.and_then(|sealed| unseal_document(&sealed, &self.archive.cipher));

            for (mut keyspace, created_at_secs) in logged.unwrap_or_default() {
                if created_at_secs <= ts.physical() / 1000 {
                    // It may have been archived after that time, which is for good.
                    keyspace.state = KeyspaceState::ENABLED as i32;
                    by_id.insert(keyspace.id, keyspace);
                }
            }
        }
        Ok(by_id.into_values().collect())
    }

    /// Returns the gaps that cost times for any key.
    pub(crate) fn all_gaps(&self) -> Vec<LogGap> {
        self.gaps.unbridged_in(&[KeyRange::default()])
    }

    /// Returns the times that can be restored from a base, in ascending order.
    pub(crate) fn windows_of(&self, base: &Base, gaps: &[LogGap]) -> Vec<Window> {
        self.windows_despite(base, gaps, None)
    }

    fn windows_despite(&self, base: &Base, gaps: &[LogGap], loss: Option<&Loss>) -> Vec<Window> {
        let losses = self.losses.iter().chain(loss);
        let losses = losses.filter(|loss| loss.concerns(base));
        let end = losses.fold(self.checkpoint, |end, loss| end.min(loss.complete_until));

        let mut gaps = Vec::from_iter(gaps.iter().filter(|gap| gap.ended_at > base.settled_at));
        gaps.sort_by_key(|gap| gap.complete_until);

        let mut windows = Vec::new();
        let mut from = TimeStamp::new(base.ended_at);
        for gap in gaps {
            let to = end.min(gap.complete_until);
            windows.push(Window { from, to });
            from = from.max(gap.copied_from.unwrap_or(TimeStamp::max()));
        }
        windows.push(Window { from, to: end });

        windows.retain(|window| window.from <= window.to);
        windows
    }

    pub(crate) fn windows(&self, gaps: &[LogGap]) -> Vec<Window> {
        let bases = self.catalog.bases.iter();
        joined(bases.flat_map(|base| self.windows_of(base, gaps)))
    }

    pub(crate) fn summary(&self) -> LogSummary {
        let mut gaps = self.all_gaps();
        let windows = self.windows(&gaps);

        // The copy of a gap beyond the checkpoint is yet to come.
        let settled_at = self.catalog.bases.first().map_or(0, |base| base.settled_at);
        gaps.retain(|gap| gap.ended_at > settled_at && gap.complete_until < self.checkpoint);

        let groups = self
            .flushes
            .iter()
            .flat_map(|flush| flush.metadata.get_file_groups());
        LogSummary {
            name: self.archive.name.clone(),
            windows,
            gaps,
            copies: self.gaps.copy_count(),
            bases: self.catalog.bases.len(),
            flushes: self.flushes.len(),
            bytes: groups.map(|group| group.length).sum(),
            comparison: None,
        }
    }
}

/// Sorts windows, and joins those that overlap.
fn joined(windows: impl Iterator<Item = Window>) -> Vec<Window> {
    let mut sorted = Vec::from_iter(windows);
    sorted.sort_by_key(|window| window.from);

    let mut joined: Vec<Window> = Vec::new();
    for window in sorted {
        match joined.last_mut() {
            Some(last) if window.from <= last.to => last.to = last.to.max(window.to),
            _ => joined.push(window),
        }
    }
    joined
}

/// Reads the metadata of a log, and checks that none is lost. It needs no cluster.
///
/// # Errors
///
/// [`Error::Invalid`] if the location has no log, and [`Error::Damaged`].
pub fn describe_log(location: &Location, monitor: &Monitor) -> Result<LogSummary> {
    Storages::without_cluster(monitor, |storages, _| {
        let log = StoredLog::open(storages, location, monitor)?;

        log.require_whole()?;
        Ok(log.summary())
    })
}

#[cfg(test)]
mod tests {
    use kvproto::brpb::Metadata;
    use log_format::encode_metadata;
    use log_format::objects::{Checkpoint, CheckpointForm, FlushId};

    use super::*;
    use crate::verify_log;

    const CLUSTER_ID: u64 = 7;
    const STORE_ID: u32 = 4;
    const START_TS: u64 = 10;
    const RESOLVED_TS: u64 = 20;

    /// The chain then looks complete. Only the checkpoint reveals that it had another flush.
    #[test]
    fn verification_fails_if_the_last_flush_is_lost_together_with_its_head() -> Result<()> {
        let directory = tempfile::tempdir().unwrap();
        let location = Location::new(directory.path().to_str().unwrap());
        let monitor = Monitor::new();

        let chain = ChainId {
            began_at: TimeStamp::new(START_TS),
            store: STORE_ID,
        };
        let first_flush = FlushId { chain, number: 1 };
        let last_flush = FlushId { chain, number: 2 };

        Storages::without_cluster(&monitor, |storages, _stop| {
            let archive = Archive::open(storages, &location)?;
            let storage = &*archive.storage;
            Catalog::new(CLUSTER_ID, START_TS).write(&archive)?;

            let metadata = encode_metadata(&Metadata::default());
            for flush in [first_flush, last_flush] {
                storage.write_all(&flush.metadata_name(RESOLVED_TS), &metadata)?;
                flush.write_head(storage)?;
            }

            let checkpoint = Checkpoint {
                ts: TimeStamp::new(RESOLVED_TS),
                last_flushes: vec![last_flush],
            };
            checkpoint.write(storage, STORE_ID.into(), CheckpointForm::Checksummed)?;
            assert_eq!(verify_log(&location, &monitor)?.flushes, 2);

            // This is what remains if the store wrote its last flush to a bare mount point.
            storage.delete(&last_flush.metadata_name(RESOLVED_TS))?;
            first_flush.write_head(storage)?;

            let result = verify_log(&location, &monitor);
            assert!(
                matches!(&result, Err(Error::Damaged(problem)) if problem.contains("flush 2")),
                "{result:?}"
            );
            Ok(())
        })
    }
}

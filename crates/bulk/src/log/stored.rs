//! A log in its storage: whether it is whole, and which times it can restore.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use cluster_control::internal::range_checkpoints::RangeCheckpoints;
use kvproto::brpb::DataFileInfo;
use log_format::internal::objects;
use log_format::internal::own_task::CATALOG;
use log_format::internal::{GapReport, Piece, PieceLocation, gaps_of, read_piece};
use txn_types::internal::first_key_from;
use txn_types::{KeyRange, TimeStamp};

use super::catalog::{Base, Catalog};
use super::flushes::{self, Flush, Loss};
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

/// A range deletion or an ingest, which a log cannot replay.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogGap {
    /// When it began.
    pub ts: TimeStamp,
    /// The last time that can be restored from an earlier base.
    pub complete_until: TimeStamp,
    /// The first key that it has changed, with the prefix of its keyspace.
    pub first_key: Vec<u8>,
}

/// The description of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSummary {
    /// Its location, without credentials.
    pub name: String,
    /// The times that it can restore, in ascending order.
    pub windows: Vec<Window>,
    /// The gaps since its first base, in ascending order.
    pub gaps: Vec<LogGap>,
    /// The number of its base backups.
    pub bases: usize,
    /// The number of its flushes.
    pub flushes: usize,
    /// The bytes of its data objects, without the bases.
    pub bytes: u64,
}

/// All reports of one gap.
#[derive(Default)]
struct ReportedGap {
    /// For each key, the time up to which the log is complete nevertheless.
    complete_until: RangeCheckpoints,
    /// Its parts within the ranges that matter to the caller.
    parts: Vec<KeyRange>,
}

pub(crate) struct StoredLog {
    pub(crate) archive: Archive,
    pub(crate) catalog: Catalog,
    /// The log is complete up to here.
    pub(crate) checkpoint: TimeStamp,
    /// In the order of their ids.
    pub(crate) flushes: Vec<Flush>,
    /// The metadata objects that a truncation was about to delete when it was interrupted.
    pub(crate) leftovers: Vec<String>,
    loss: Option<Loss>,
    reports: Vec<GapReport>,
}

impl StoredLog {
    /// Reads all metadata, and checks that none is lost. The stores may be writing meanwhile.
    pub(crate) fn open(archive: Archive, monitor: &Monitor) -> Result<StoredLog> {
        let log = StoredLog::open_until_loss(archive, monitor)?;

        match log.loss_error() {
            Some(error) => Err(error),
            None => Ok(log),
        }
    }

    /// Like [`open`](Self::open), but lost metadata only lowers the checkpoint.
    pub(crate) fn open_until_loss(archive: Archive, monitor: &Monitor) -> Result<StoredLog> {
        let catalog = Catalog::read(&archive)?.ok_or_else(|| {
            Error::Invalid(format!(
                "{} holds no log of `log start`: {CATALOG} is missing",
                archive.name
            ))
        })?;

        // A store writes a checkpoint after the flushes on which it rests, so it is read first.
        let checkpoints = objects::read_checkpoints(&*archive.storage)?;
        let latest = checkpoints.into_values().max_by_key(|stored| stored.ts);
        let latest = latest.unwrap_or_default();

        let flushes = flushes::read(&archive, &catalog, &latest.last_flushes, monitor)?;
        let mut checkpoint = latest.ts;
        if let Some(loss) = &flushes.loss {
            checkpoint = checkpoint.min(loss.complete_until);
        }

        let mut reports = Vec::new();
        for flush in &flushes.intact {
            reports.extend(gaps_of(&flush.metadata)?);
        }

        Ok(StoredLog {
            archive,
            catalog,
            checkpoint,
            flushes: flushes.intact,
            leftovers: flushes.leftovers,
            loss: flushes.loss,
            reports,
        })
    }

    /// Returns an error that names the lost metadata and what is left, if any is lost.
    pub(crate) fn loss_error(&self) -> Option<Error> {
        let loss = self.loss.as_ref()?;
        let problem = format!("{}: {}", self.archive.name, loss.problem);

        Some(self.damaged_after(loss.complete_until, &problem))
    }

    fn damaged_after(&self, complete_until: TimeStamp, problem: &str) -> Error {
        let mut windows = self.windows(&self.gaps_in(&[KeyRange::default()]));

        windows.retain(|window| window.from <= complete_until);
        for window in &mut windows {
            window.to = window.to.min(complete_until);
        }

        Error::Damaged(format!(
            "{problem}; {}, and each base is a backup of its own",
            describe_windows(&windows)
        ))
    }

    pub(crate) fn read(&self, object: &str, piece: &DataFileInfo) -> Result<Piece> {
        if piece.has_file_encryption_info() && self.archive.cipher.cipher_key.is_empty() {
            return Err(Error::NeedsKey(self.archive.name.clone()));
        }

        let location = PieceLocation::of_info(object, piece);
        let read = read_piece(&*self.archive.storage, &location, &self.archive.cipher);

        read.map_err(|error| match Error::from(error) {
            Error::Damaged(problem) => self.damaged_after(self.last_time_without(object), &problem),
            other => other,
        })
    }

    /// Returns the time just before the oldest entry of a data object.
    fn last_time_without(&self, object: &str) -> TimeStamp {
        let pieces = self.flushes.iter().flat_map(Flush::pieces);
        let of_object = pieces.filter(|(path, _)| *path == object);
        let min_ts = of_object.map(|(_, piece)| piece.min_ts).min();

        min_ts.unwrap_or_default().saturating_sub(1).into()
    }

    /// Returns the gaps that overlap any of the encoded `ranges`, in ascending order.
    pub(crate) fn gaps_in(&self, ranges: &[KeyRange]) -> Vec<LogGap> {
        let mut by_ts = BTreeMap::<TimeStamp, ReportedGap>::new();

        // A later leader may report a gap again, and know less than the one that saw it happen.
        for report in &self.reports {
            let gap = by_ts.entry(report.ts).or_default();
            gap.complete_until
                .raise(&report.range, report.complete_until);
            gap.parts.extend(
                ranges
                    .iter()
                    .filter_map(|range| range.intersection(&report.range)),
            );
        }

        let describe = |(ts, gap): (TimeStamp, ReportedGap)| {
            let complete_until = gap
                .parts
                .iter()
                .map(|part| gap.complete_until.min_within(part));

            Some(LogGap {
                ts,
                complete_until: complete_until.min()?.min(ts),
                first_key: first_key_from(gap.parts.iter().map(|part| &part.start).min()?),
            })
        };
        by_ts.into_iter().filter_map(describe).collect()
    }

    /// Returns the times that can be restored from a base, if there are any.
    pub(crate) fn window_of(&self, base: &Base, gaps: &[LogGap]) -> Option<Window> {
        let from = TimeStamp::new(base.ended_at);
        let mut to = self.checkpoint;

        for gap in gaps
            .iter()
            .filter(|gap| gap.ts.into_inner() > base.settled_at)
        {
            // It may have changed what the backup was reading.
            if gap.ts <= from {
                return None;
            }
            to = to.min(gap.complete_until);
        }
        (from <= to).then_some(Window { from, to })
    }

    pub(crate) fn windows(&self, gaps: &[LogGap]) -> Vec<Window> {
        let mut windows: Vec<Window> = Vec::new();

        for window in self
            .catalog
            .bases
            .iter()
            .filter_map(|base| self.window_of(base, gaps))
        {
            match windows.last_mut() {
                Some(last) if window.from <= last.to => last.to = last.to.max(window.to),
                _ => windows.push(window),
            }
        }
        windows
    }

    pub(crate) fn summary(&self) -> LogSummary {
        let mut gaps = self.gaps_in(&[KeyRange::default()]);
        let windows = self.windows(&gaps);

        let first_base = self.catalog.bases.first();
        gaps.retain(|gap| first_base.is_none_or(|base| gap.ts.into_inner() > base.settled_at));

        let groups = self
            .flushes
            .iter()
            .flat_map(|flush| flush.metadata.get_file_groups());
        LogSummary {
            name: self.archive.name.clone(),
            windows,
            gaps,
            bases: self.catalog.bases.len(),
            flushes: self.flushes.len(),
            bytes: groups.map(|group| group.length).sum(),
        }
    }
}

/// Reads the metadata of a log, and checks that none is lost. It needs no cluster.
///
/// # Errors
///
/// [`Error::Invalid`] if the location has no log, and [`Error::Damaged`].
pub fn describe_log(location: &Location, monitor: &Monitor) -> Result<LogSummary> {
    Storages::without_cluster(monitor, |storages, _| {
        let archive = Archive::open(storages, location)?;
        Ok(StoredLog::open(archive, monitor)?.summary())
    })
}

/// Like [`describe_log`], but also reads all entries and all base backups, and checks their hashes.
pub fn verify_log(location: &Location, monitor: &Monitor) -> Result<LogSummary> {
    Storages::without_cluster(monitor, |storages, _| verify(storages, location, monitor))
}

fn verify(storages: &Storages, location: &Location, monitor: &Monitor) -> Result<LogSummary> {
    let log = StoredLog::open(Archive::open(storages, location)?, monitor)?;

    for base in &log.catalog.bases {
        monitor.notice(&format!("checking {}", base.path));
        crate::verify(&location.child(&base.path), monitor)?;
    }

    monitor.notice(&format!("checking {} flushes", log.flushes.len()));
    for (object, piece) in log.flushes.iter().flat_map(Flush::pieces) {
        monitor.check_stop()?;
        log.read(object, piece)?;
    }
    Ok(log.summary())
}

#[cfg(test)]
mod tests {
    use kvproto::brpb::Metadata;
    use log_format::internal::encode_metadata;
    use log_format::internal::objects::{ChainId, Checkpoint, CheckpointForm, FlushId};

    use super::*;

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

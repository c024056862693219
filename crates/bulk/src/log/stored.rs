//! A log in its storage: whether it is whole, and which times it can restore.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use cluster_control::range_checkpoints::RangeCheckpoints;
use kvproto::brpb::{DataFileInfo, Metadata};
use log_format::internal::{GapReport, Piece, PieceLocation, decode_metadata, gaps_of, read_piece};
use log_format::objects::{self, FlushId, METADATA_DIRECTORY};
use txn_types::internal::first_key_from;
use txn_types::{KeyRange, TimeStamp};

use super::catalog::{Base, CATALOG, Catalog};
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

/// One metadata object.
pub(crate) struct Flush {
    pub(crate) id: FlushId,
    pub(crate) name: String,
    pub(crate) metadata: Metadata,
}

impl Flush {
    /// Returns its pieces in the order in which they were written, each with its object.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = (&str, &DataFileInfo)> {
        self.metadata.get_file_groups().iter().flat_map(|group| {
            let pieces = group.get_data_files_info().iter();
            pieces.map(|piece| (group.get_path(), piece))
        })
    }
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
    reports: Vec<GapReport>,
}

impl StoredLog {
    /// Reads all metadata, and checks that none is lost. The stores may be writing meanwhile.
    pub(crate) fn open(archive: Archive, monitor: &Monitor) -> Result<StoredLog> {
        let name = &archive.name;
        let storage = &*archive.storage;
        let catalog = Catalog::read(&archive)?.ok_or_else(|| {
            Error::Invalid(format!(
                "{name} holds no log of `log start`: {CATALOG} is missing"
            ))
        })?;

        // A store writes in the opposite order: metadata, then its head, then the checkpoint.
        let checkpoints = objects::read_checkpoints(storage)?;
        let checkpoint = checkpoints.into_values().max().unwrap_or_default();
        let heads = objects::read_heads(storage)?;
        let names = objects::list_metadata(storage)?;

        let removed = |id: &FlushId| {
            catalog
                .truncated
                .get(&id.chain.name())
                .copied()
                .unwrap_or(0)
        };
        let mut flushes = Vec::new();
        let mut leftovers = Vec::new();
        let mut reports = Vec::new();

        for short_name in names {
            monitor.check_stop()?;
            let path = format!("{METADATA_DIRECTORY}/{short_name}");
            let damaged = |problem: &str| Error::Damaged(format!("{name}: {path} {problem}"));

            let id = FlushId::of_metadata(&short_name);
            let id = id.ok_or_else(|| damaged("was written by another kind of server"))?;
            if id.number <= removed(&id) {
                leftovers.push(path);
                continue;
            }

            let bytes = storage
                .read_all(&path)?
                .ok_or_else(|| damaged("has disappeared"))?;
            let metadata = decode_metadata(&bytes).ok_or_else(|| damaged("is cut or altered"))?;

            reports.extend(gaps_of(&metadata)?);
            flushes.push(Flush {
                id,
                name: path,
                metadata,
            });
        }
        flushes.sort_by_key(|flush| flush.id);

        // Only the head of a chain's last flush may be missing, because the store died before it.
        let present = BTreeSet::from_iter(flushes.iter().map(|flush| flush.id));
        let of_heads = heads.iter().map(|(chain, number)| FlushId {
            chain: *chain,
            number: *number,
        });
        for id in of_heads.chain(present.iter().copied()) {
            let has_head = id.number == 1 || heads.contains_key(&id.chain);
            let previous = FlushId {
                number: id.number.saturating_sub(1),
                ..id
            };

            let is_lost = |id: &FlushId| id.number > removed(id) && !present.contains(id);
            if let Some(lost) = [id, previous].into_iter().find(is_lost) {
                return Err(lost_flush(name, lost, &flushes));
            }

            // The chain may have begun after the heads were read.
            if !has_head && storage.read_all(&id.chain.head_name())?.is_none() {
                return Err(Error::Damaged(format!(
                    "{name}: {} is missing",
                    id.chain.head_name()
                )));
            }
        }

        Ok(StoredLog {
            archive,
            catalog,
            checkpoint,
            flushes,
            leftovers,
            reports,
        })
    }

    pub(crate) fn read(&self, object: &str, piece: &DataFileInfo) -> Result<Piece> {
        let location = PieceLocation::of_info(object, piece);

        if piece.has_file_encryption_info() && self.archive.cipher.cipher_key.is_empty() {
            return Err(Error::NeedsKey(self.archive.name.clone()));
        }
        Ok(read_piece(
            &*self.archive.storage,
            &location,
            &self.archive.cipher,
        )?)
    }

    /// Returns the gaps that overlap any of the encoded `ranges`, in ascending order.
    pub(crate) fn gaps_in(&self, ranges: &[KeyRange]) -> Vec<LogGap> {
        let mut by_ts = BTreeMap::<TimeStamp, (RangeCheckpoints, Vec<KeyRange>)>::new();

        // A later leader may report a gap again, and know less than the one that saw it happen.
        for report in &self.reports {
            let (complete, parts) = by_ts.entry(report.ts).or_default();
            complete.raise(&report.range, report.complete_until);
            parts.extend(
                ranges
                    .iter()
                    .filter_map(|range| range.intersection(&report.range)),
            );
        }

        let gap_of = |(ts, (complete, parts)): (TimeStamp, (RangeCheckpoints, Vec<KeyRange>))| {
            Some(LogGap {
                ts,
                complete_until: parts
                    .iter()
                    .map(|part| complete.min_within(part))
                    .min()?
                    .min(ts),
                first_key: first_key_from(parts.iter().map(|part| &part.start).min()?),
            })
        };
        by_ts.into_iter().filter_map(gap_of).collect()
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

fn lost_flush(name: &str, lost: FlushId, flushes: &[Flush]) -> Error {
    let earlier = flushes
        .iter()
        .rfind(|flush| flush.id.chain == lost.chain && flush.id < lost);
    let since = earlier.map_or(lost.chain.began_at, |flush| {
        flush.metadata.resolved_ts.into()
    });

    Error::Damaged(format!(
        "{name}: the metadata of flush {} of store {} is lost, with changes after {}; its base \
         backups can still be restored on their own",
        lost.number,
        lost.chain.store,
        show(since)
    ))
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

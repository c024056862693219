//! Removes the part of a log that only earlier times need.
//!
//! The catalog says first what is removed, so an interrupted truncation leaves a whole log. The
//! next one deletes what is left over, and also the files of bases that were never finished.

use std::collections::BTreeSet;

use kvproto::brpb::Metadata;
use protobuf::Message as _;
use txn_types::TimeStamp;

use super::catalog::{Base, Catalog, ChainLengths};
use super::flushes::Flush;
use super::fold::oldest_needed;
use super::stored::{LogSummary, StoredLog, show};
use crate::archive::Archive;
use crate::outage::Storages;
use crate::stored::StoredBackup;
use crate::{Error, Location, Monitor, Result};

/// The description of a finished truncation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Truncation {
    /// The base backups that it has deleted.
    pub bases: usize,
    /// The flushes that it has deleted.
    pub flushes: usize,
    /// The log that remains.
    pub log: LogSummary,
}

/// Returns the latest time that a log can restore, from which the age of a truncation counts. The
/// log may have lost earlier objects, whose times a truncation gives up.
///
/// # Errors
///
/// [`Error::Invalid`] if the location has no log.
pub fn end_of_log(location: &Location, monitor: &Monitor) -> Result<Option<TimeStamp>> {
    Storages::without_cluster(monitor, |storages, _| {
        let summary = StoredLog::open(storages, location, monitor)?.summary();

        Ok(summary.windows.last().map(|window| window.to))
    })
}

/// Deletes what no restore to `until` or later needs. It keeps the last base before that time, and
/// the log from there on. It needs no cluster, and the log may be running.
///
/// # Errors
///
/// [`Error::Invalid`] if no base is that old, and [`Error::Damaged`] if the base that would become
/// the first is not intact.
pub fn truncate_log(
    location: &Location,
    until: TimeStamp,
    monitor: &Monitor,
) -> Result<Truncation> {
    Storages::without_cluster(monitor, |storages, _| {
        let log = StoredLog::open(storages, location, monitor)?;

        // Without its key, the log would seem to have gaps without copies.
        if let Some(latest) = log.catalog.bases.last()
            && !log.all_gaps().is_empty()
        {
            StoredBackup::open(storages, &location.child(&latest.path))?;
        }
        truncate(storages, &log, until, monitor)
    })
}

pub(super) fn truncate(
    storages: &Storages,
    log: &StoredLog,
    until: TimeStamp,
    monitor: &Monitor,
) -> Result<Truncation> {
    let first_kept = first_kept_base(log, until).ok_or_else(|| {
        let name = &log.archive.name;
        Error::Invalid(format!("{name} has no base backup before {}", show(until)))
    })?;
    let base = &log.catalog.bases[first_kept];

    // Until now, an earlier base could stand in for this one. The check also proves the key of an
    // encrypted log.
    if first_kept > 0 {
        monitor.notice(&format!(
            "checking {}, which becomes the first base",
            base.path
        ));
        crate::verify(&log.location.child(&base.path), monitor)?;
    }

    let start_ts = log.catalog.start_ts;
    let catalog = Catalog::update(&log.archive, start_ts, |catalog| {
        catalog.truncated_at = catalog.truncated_at.max(Some(base.settled_at));
        add_unneeded_flushes(log, base, &mut catalog.truncated);
    })?;

    let old_bases = BTreeSet::from_iter(catalog.directories.range(..base.settled_at));
    for settled_at in &old_bases {
        monitor.check_stop()?;
        delete_base(storages, log, &Base::path_for(**settled_at))?;
    }
    Catalog::update(&log.archive, start_ts, |catalog| {
        catalog
            .directories
            .retain(|settled_at| !old_bases.contains(settled_at));
    })?;

    let remaining = StoredLog::open(storages, &log.location, monitor)?;
    for name in &remaining.leftovers {
        monitor.check_stop()?;
        delete_flush(&log.archive, name)?;
    }

    Ok(Truncation {
        bases: first_kept,
        flushes: remaining.leftovers.len(),
        log: remaining.summary(),
    })
}

/// Returns the index of the latest base from which a time up to `until` can be restored. From its
/// end on, it restores whatever an earlier base does.
pub(super) fn first_kept_base(log: &StoredLog, until: TimeStamp) -> Option<usize> {
    let gaps = log.all_gaps();

    log.catalog.bases.iter().rposition(|base| {
        let windows = log.windows_of(base, &gaps);
        windows.first().is_some_and(|window| window.from <= until)
    })
}

/// Extends the removed beginning of each chain by the flushes that `base` does not need.
fn add_unneeded_flushes(log: &StoredLog, base: &Base, truncated: &mut ChainLengths) {
    let pieces = log.flushes.iter().flat_map(Flush::pieces);
    let needed_from = oldest_needed(pieces.map(|(_, piece)| piece), base.settled_at);

    // A lock that is older than the base held its store's resolved timestamp below that. So a flush
    // with the value of a commit that is not in the log yet stays.
    let old = log.flushes.iter().filter(|Flush { metadata, .. }| {
        metadata.max_ts < needed_from && metadata.resolved_ts < base.settled_at
    });
    let lost = log.losses.iter().filter(|loss| !loss.concerns(base));

    let unneeded = old.map(|flush| flush.id).chain(lost.map(|loss| loss.id));
    for id in BTreeSet::from_iter(unneeded) {
        let removed = truncated.get(&id.chain.name()).copied().unwrap_or(0);

        if id.number == removed + 1 {
            truncated.insert(id.chain.name(), id.number);
        }
    }
}

/// Deletes a base that may be unfinished or damaged. Each store has its files in a directory.
fn delete_base(storages: &Storages, log: &StoredLog, path: &str) -> Result<()> {
    let storage = &log.archive.storage;

    if let Ok(backup) = StoredBackup::open(storages, &log.location.child(path)) {
        for file in backup.files() {
            backup.archive.storage.delete(file.get_name())?;
        }
    }

    let of_stores = log
        .store_ids
        .iter()
        .map(|store_id| format!("{path}/{store_id}"));
    for directory in of_stores.chain([path.to_owned()]) {
        for name in storage.list(&directory)? {
            storage.delete(&format!("{directory}/{name}"))?;
        }
    }
    Ok(())
}

fn delete_flush(archive: &Archive, name: &str) -> Result<()> {
    let bytes = archive.storage.read_all(name)?.unwrap_or_default();

    for group in Metadata::parse_from_bytes(&bytes)
        .unwrap_or_default()
        .get_file_groups()
    {
        archive.storage.delete(group.get_path())?;
    }
    Ok(archive.storage.delete(name)?)
}

#[cfg(test)]
mod tests;

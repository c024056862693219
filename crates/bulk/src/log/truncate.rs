//! Removes the part of a log that only earlier times need.
//!
//! The catalog says first what is removed, so an interrupted truncation leaves a whole log. The
//! next one deletes the flushes that are left over, but not the files of a base.

use kvproto::brpb::Metadata;
use protobuf::Message as _;
use txn_types::{KeyRange, TimeStamp};

use super::catalog::Catalog;
use super::flushes::Flush;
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

/// Deletes what no restore to `until` or later needs. It keeps the last base before that time, and
/// the log from there on. It needs no cluster, and the log may be running. No base may be taken
/// meanwhile.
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
        truncate(storages, location, until, monitor)
    })
}

fn truncate(
    storages: &Storages,
    location: &Location,
    until: TimeStamp,
    monitor: &Monitor,
) -> Result<Truncation> {
    let log = StoredLog::open(Archive::open(storages, location)?, monitor)?;
    let mut catalog = log.catalog.clone();

    let gaps = log.gaps_in(&[KeyRange::default()]);
    let first_kept = catalog.bases.iter().rposition(|base| {
        log.window_of(base, &gaps)
            .is_some_and(|window| window.from <= until)
    });
    let first_kept = first_kept.ok_or_else(|| {
        let name = &log.archive.name;
        Error::Invalid(format!("{name} has no base backup before {}", show(until)))
    })?;

    // Until now, an earlier base could stand in for this one. The check also proves the key of an
    // encrypted log.
    if first_kept > 0 {
        let path = &catalog.bases[first_kept].path;
        monitor.notice(&format!("checking {path}, which becomes the first base"));
        crate::verify(&location.child(path), monitor)?;
    }

    let mut old_bases = Vec::new();
    for base in catalog.bases.drain(..first_kept) {
        match StoredBackup::open(storages, &location.child(&base.path)) {
            Ok(backup) => old_bases.push(backup),
            Err(error @ (Error::Damaged(_) | Error::Storage(_))) => {
                let path = base.path;
                monitor.warn(&format!("delete what is left of {path} by hand: {error}"));
            }
            Err(error) => return Err(error),
        }
    }

    let settled_at = catalog.bases[0].settled_at;
    let needed_from = oldest_needed(&log.flushes, settled_at);

    // A lock that is older than the base held its store's resolved timestamp below that. So a flush
    // with the value of a commit that is not in the log yet stays.
    let mut old_flushes = Vec::new();
    for Flush { id, name, metadata } in &log.flushes {
        let removed = catalog.truncated.entry(id.chain.name()).or_default();

        if id.number == *removed + 1
            && metadata.max_ts < needed_from
            && metadata.resolved_ts < settled_at
        {
            *removed = id.number;
            old_flushes.push(name);
        }
    }
    catalog.truncated.retain(|_, removed| *removed > 0);

    // Reading the log may have taken long.
    if Catalog::read(&log.archive)?.as_ref() != Some(&log.catalog) {
        let name = &log.archive.name;
        return Err(Error::Unavailable(format!(
            "another command has changed {name}: try again"
        )));
    }
    catalog.write(&log.archive)?;

    for base in &old_bases {
        base.archive.delete_backup(base.files())?;
    }
    for name in old_flushes.iter().copied().chain(&log.leftovers) {
        monitor.check_stop()?;
        delete_flush(&log.archive, name)?;
    }

    Ok(Truncation {
        bases: first_kept,
        flushes: old_flushes.len(),
        log: StoredLog::open(Archive::open(storages, location)?, monitor)?.summary(),
    })
}

/// Returns the oldest timestamp in the keys that a fold from `settled_at` reads. A long value has
/// the start timestamp of its transaction.
fn oldest_needed(flushes: &[Flush], settled_at: u64) -> u64 {
    let pieces = flushes
        .iter()
        .flat_map(Flush::pieces)
        .map(|(_, piece)| piece);
    let commits = pieces.filter(|piece| piece.get_cf() == "write" && piece.max_ts > settled_at);

    commits
        .map(|piece| piece.min_begin_ts_in_default_cf)
        .fold(settled_at, u64::min)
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

//! A complete backup in its storage: its files by range, its description, and its verification.

use std::collections::BTreeMap;

use kvproto::brpb::{BackupMeta, File};
use txn_types::{KeyRange, TimeStamp, overlapping};

use crate::archive::{Archive, Listings};
use crate::manifest::{Manifest, Section, main_kind_of};
use crate::monitor::Stop;
use crate::outage::Storages;
use crate::{Error, KeyKind, Location, Monitor, Result, Totals};

/// The description of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// Its location, without credentials.
    pub name: String,
    /// The timestamp of the backup that it follows, if it is incremental.
    pub since: Option<TimeStamp>,
    /// The timestamp of its snapshot of the transactional keys. Raw keys have no snapshot: each
    /// region was read at its own moment.
    pub at: TimeStamp,
    /// What its files hold, for each kind of keys that it covers.
    pub kinds: BTreeMap<KeyKind, Totals>,
    /// What all its files hold.
    pub totals: Totals,
    /// The digest of all pairs of its source, unless the stores have computed none. Unlike the
    /// checksum, it does not cancel out for regular keys.
    pub digest: Option<u64>,
    /// The number of files.
    pub files: usize,
    /// Their size.
    pub file_bytes: u64,
    /// The names of the keyspaces that it defines.
    pub keyspaces: Vec<String>,
    /// The ranges that an incremental backup has copied whole, because they have changed in a way
    /// that leaves no new version.
    pub ranges_copied_whole: usize,
    /// What its range may have had that it lacks, in words.
    pub left_out: Vec<String>,
}

/// Checks that a backup is complete and unaltered. It reads every file, and needs no cluster.
///
/// # Errors
///
/// [`Error::Damaged`] lists the files that are missing or altered. [`Error::Storage`] says nothing
/// about the backup itself.
pub fn verify(location: &Location, monitor: &Monitor) -> Result<BackupSummary> {
    Storages::without_cluster(monitor, |storages, stop| {
        StoredBackup::open(storages, location)?.verify(stop)
    })
}

/// The files of one key range: one for each column family.
#[derive(Clone)]
pub(crate) struct FileGroup {
    pub(crate) range: KeyRange,
    pub(crate) files: Vec<File>,
}

#[derive(Clone)]
pub(crate) struct StoredBackup {
    pub(crate) archive: Archive,
    pub(crate) meta: BackupMeta,
    pub(crate) manifest: Manifest,
    /// In key order, and disjoint.
    groups: BTreeMap<KeyKind, Vec<FileGroup>>,
}

impl StoredBackup {
    pub(crate) fn open(storages: &Storages, location: &Location) -> Result<StoredBackup> {
        let archive = Archive::open(storages, location)?;
        let meta = archive.read_meta()?;

        StoredBackup::of(archive, meta)
    }

    /// Checks that the metadata is consistent.
    pub(crate) fn of(archive: Archive, meta: BackupMeta) -> Result<StoredBackup> {
        let name = &archive.name;
        let manifest = Manifest::of(&meta);
        let manifest = manifest.map_err(|problem| Error::Invalid(format!("{name} {problem}")))?;

        let mut groups = BTreeMap::new();
        for section in &manifest.sections {
            let files: Vec<&File> = match section.kind == main_kind_of(&meta) {
                true => meta.get_files().iter().collect(),
                false => meta
                    .get_ranges()
                    .iter()
                    .flat_map(|range| &range.files)
                    .collect(),
            };

            let grouped = group_by_range(section, &files);
            let grouped =
                grouped.map_err(|problem| Error::Damaged(format!("{name}: {problem}")))?;
            groups.insert(section.kind, grouped);
        }

        Ok(StoredBackup {
            archive,
            meta,
            manifest,
            groups,
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.archive.name
    }

    pub(crate) fn groups(&self, kind: KeyKind) -> &[FileGroup] {
        self.groups.get(&kind).map_or(&[], Vec::as_slice)
    }

    /// Returns what the files hold that overlap `range`.
    pub(crate) fn totals_in(&self, kind: KeyKind, range: &KeyRange) -> Totals {
        let groups = overlapping(self.groups(kind), |group| &group.range, range);
        Totals::of(groups.iter().flat_map(|group| &group.files))
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &File> {
        self.groups
            .values()
            .flatten()
            .flat_map(|group| &group.files)
    }

    /// Fails if a file is missing. It reads none.
    pub(crate) fn check_listing(&self) -> Result<()> {
        let mut listings = Listings::new(&self.archive);

        for file in self.files() {
            if !listings.contains(file.get_name())? {
                let name = self.name();
                return Err(Error::Damaged(format!("{name}: {} is missing", file.name)));
            }
        }
        Ok(())
    }

    fn verify(&self, stop: &Stop) -> Result<BackupSummary> {
        let mut problems = Vec::new();

        for file in self.files() {
            if stop.is_set() {
                return Err(Error::Interrupted);
            }

            match self.archive.check_file(file) {
                Err(Error::Damaged(problem)) => problems.push(problem),
                result => result?,
            }
        }

        if problems.is_empty() {
            return Ok(self.summary());
        }
        let problems = problems.join("\n");
        Err(Error::Damaged(format!(
            "{} is damaged:\n{problems}",
            self.name()
        )))
    }

    pub(crate) fn summary(&self) -> BackupSummary {
        let manifest = &self.manifest;
        let since = Some(TimeStamp::new(self.meta.get_start_version()));
        let since = since.filter(|since| !since.is_zero());

        let totals_of =
            |groups: &[FileGroup]| Totals::of(groups.iter().flat_map(|group| &group.files));
        let kinds = self
            .groups
            .iter()
            .map(|(kind, groups)| (*kind, totals_of(groups)));

        let count_whole = |section: &Section| section.copied_whole().ranges().len();
        let ranges_copied_whole = match since {
            Some(_) => manifest.sections.iter().map(count_whole).sum(),
            None => 0,
        };

        let mut segments = manifest
            .sections
            .iter()
            .flat_map(|section| &section.segments);
        let digest = segments.try_fold(0_u64, |sum, segment| {
            Some(sum.wrapping_add(segment.contents.as_ref()?.total().hash))
        });

        BackupSummary {
            digest,
            name: self.name().to_owned(),
            since,
            at: self.meta.get_end_version().into(),
            kinds: kinds.collect(),
            totals: Totals::of(self.files()),
            files: self.files().count(),
            file_bytes: self.files().map(File::get_size).sum(),
            keyspaces: manifest
                .keyspaces
                .iter()
                .map(|keyspace| keyspace.name.clone())
                .collect(),
            ranges_copied_whole,
            left_out: manifest.left_out.clone(),
        }
    }
}

/// Returns the files of a section in key order, or what is wrong with them.
fn group_by_range(section: &Section, files: &[&File]) -> Result<Vec<FileGroup>, String> {
    if !section.is_tiled() {
        return Err("the manifest has a gap".to_owned());
    }

    let mut by_bounds = BTreeMap::<_, Vec<File>>::new();
    for file in files {
        let bounds = (file.get_start_key(), file.get_end_key());
        by_bounds.entry(bounds).or_default().push((*file).clone());
    }

    let mut groups: Vec<FileGroup> = Vec::new();
    for ((start, end), files) in by_bounds {
        let range = KeyRange::new(start, end);
        let name = files[0].get_name();

        if section.range.intersection(&range).as_ref() != Some(&range) {
            return Err(format!(
                "the file {name} is outside the range of the backup"
            ));
        }
        if let Some(before) = groups
            .last()
            .filter(|before| before.range.ends_after(start))
        {
            return Err(format!(
                "the files {} and {name} overlap",
                before.files[0].name
            ));
        }
        groups.push(FileGroup { range, files });
    }
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use external_storage::{Environment, sha256};
    use runtime::Runtime;
    use test_tools::object_server::{ObjectServer, Response};

    use super::*;

    const FILE: &str = "/bucket/1/a.sst";

    /// Returns a backup of one file, for a process whose variables name the server and the keys.
    fn backup_on(server: &ObjectServer, monitor: &Monitor) -> (StoredBackup, Arc<Stop>) {
        let runtime = Runtime::system("test", 1).unwrap();
        let environment = Environment::from_iter([
            ("AWS_ENDPOINT_URL", server.endpoint().as_str()),
            ("AWS_REGION", "eu-west-1"),
            ("AWS_ACCESS_KEY_ID", "user"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
        ]);
        let stop = Stop::of(monitor);
        let storages = Storages::new(environment, &runtime, monitor, &stop);
        let location = Location::new("s3://bucket");

        let mut file = File::default();
        file.set_name("1/a.sst".to_owned());
        file.set_size(5);
        file.set_sha256(sha256(b"bytes").to_vec());
        server.put(FILE, b"bytes");

        let mut meta = BackupMeta::default();
        meta.set_cluster_id(1);
        meta.set_is_raw_kv(true);
        meta.mut_files().push(file);

        let archive = Archive::open(&storages, &location).unwrap();
        archive.write_meta(&meta, &runtime.rng).unwrap();

        (StoredBackup::open(&storages, &location).unwrap(), stop)
    }

    #[test]
    fn stores_get_the_endpoint_the_region_and_the_keys_of_the_environment() {
        let server = ObjectServer::start();

        let (backup, _stop) = backup_on(&server, &Monitor::new());

        let config = backup.archive.backend.get_s3();
        assert_eq!(config.get_endpoint(), server.endpoint());
        assert_eq!(config.get_region(), "eu-west-1");
        assert_eq!(config.get_secret_access_key(), "secret");
    }

    #[test]
    fn unreadable_file_is_not_called_damaged() {
        let server = ObjectServer::start();
        let (backup, stop) = backup_on(&server, &Monitor::new());
        backup.verify(&stop).unwrap();

        server.put(FILE, b"other");
        assert!(matches!(backup.verify(&stop), Err(Error::Damaged(_))));

        server.set_fault(|request| (request.path == FILE).then(|| Response::new(403, "")));
        let error = backup.verify(&stop).unwrap_err();
        assert!(
            matches!(&error, Error::Storage(cause) if cause.contains("403")),
            "{error}"
        );
    }

    #[test]
    fn interrupt_ends_the_wait_for_the_storage() {
        let server = ObjectServer::start();
        let is_interrupted = Arc::new(AtomicBool::new(false));
        let (backup, stop) = backup_on(&server, &Monitor::new().stop_when(is_interrupted.clone()));

        server.set_fault(move |_| {
            is_interrupted.store(true, Ordering::Relaxed);
            Some(Response::error(503, "SlowDown"))
        });

        assert_eq!(backup.verify(&stop), Err(Error::Interrupted));
    }
}

//! A backup from its start to its metadata.
//!
//! A checkpoint in the destination lists the finished parts, and a GC barrier keeps the snapshot
//! readable, so that the same backup can resume after an interruption.
//!
//! The [`Reservation`] keeps other jobs out of the destination. It admits a second run of the same
//! backup, which cannot know whether the first is dead. Two such runs do not harm each other:
//!
//! 1. Each file has a name of its own.
//! 2. The metadata is written only once, so only one run succeeds.
//! 3. Only that run deletes files, and only after it has written the metadata.

pub(crate) mod checkpoint;
mod copy;
mod parts;
mod plan;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_version::ApiVersion;
use cluster_control::{SCOPED_BACKUP_PREFIX, last_backup};
use external_storage::{ExternalStorage, sha256};
use kvproto::brpb::{BackupMeta, BackupRange, File, RawRange};
use log_format::own_task::CATALOG;
use parking_lot::Mutex;
use pd_client::PdClient as _;
use txn_types::{KeyRange, TimeStamp};

use self::checkpoint::{CHECKPOINT, Checkpoint};
use self::parts::CopiedParts;
use crate::archive::{Archive, META};
use crate::barrier::Barrier;
use crate::log::destination::require_outside_bases;
use crate::manifest::{Manifest, Section};
use crate::reservation::{Job, Reservation, in_use_by};
use crate::session::Session;
use crate::stored::StoredBackup;
use crate::workers::Phase;
use crate::{BackupSummary, Cluster, Error, KeyKind, Location, Result};

/// The compression of backup files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// The smallest files.
    #[default]
    Zstd,
    /// The least CPU time.
    Lz4,
    /// Much like LZ4.
    Snappy,
}

/// What a backup takes, and how. The default is a full backup of everything.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BackupOptions {
    /// Takes only keys of this kind.
    pub kind: Option<KeyKind>,
    /// Takes only these keys, of the cluster's keyspace if it has one.
    pub range: KeyRange,
    /// Takes only the changes since this backup of the same keys.
    pub since: Option<Location>,
    /// Keeps old versions from GC for this long, so that a later backup can be incremental.
    pub keep_barrier: Option<Duration>,
    /// Limits the bytes of files, and makes the stores yield their cores to clients.
    pub bytes_per_second: Option<u64>,
    /// The compression of the files.
    pub compression: Compression,
    /// Lets a full backup without any pair succeed. It is usually a mistake.
    pub allows_empty: bool,
}

/// A backup that has taken its destination and its timestamp. See the [crate](crate) for an
/// example.
pub struct Backup<'a> {
    session: Session<'a>,
    options: BackupOptions,
    archive: Archive,
    reservation: Reservation,
    /// BR's metadata. The files are added when the backup is complete.
    meta: BackupMeta,
    /// The segments are added when the backup is complete.
    manifest: Manifest,
    /// The manifest of the backup that this one follows.
    earlier: Option<Manifest>,
    keyspace_id: Option<u32>,
    parts: Mutex<CopiedParts>,
    /// The names of the files to delete when the backup is complete.
    dropped_files: Mutex<Vec<String>>,
}

impl<'a> Backup<'a> {
    /// Starts a backup, or resumes the same one if it was interrupted less than an hour ago.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the destination belongs to another job, and [`Error::VersionsGone`] if
    /// GC has passed the backup that an incremental one is to follow.
    pub fn prepare(
        cluster: &'a Cluster,
        to: &Location,
        options: &BackupOptions,
    ) -> Result<Backup<'a>> {
        let session = Session::new(cluster);
        require_outside_bases(&session.storages, to)?;

        Backup::prepare_anywhere(session, to, options)
    }

    /// Like [`prepare`](Self::prepare), but also accepts the directory of a log's base.
    pub(crate) fn prepare_anywhere(
        session: Session<'a>,
        to: &Location,
        options: &BackupOptions,
    ) -> Result<Backup<'a>> {
        let cluster = session.cluster;
        cluster.check_has_key(to)?;

        let keyspace = session.keyspace()?;
        let manifest = plan::manifest_for(&session, options, keyspace.as_ref())?;

        let mut meta = BackupMeta::default();
        meta.set_cluster_id(session.pd().cluster_id());
        meta.set_cluster_version(cluster.version().to_owned());
        meta.set_api_version(cluster.api_version.into());

        let mut earlier = None;
        if let Some(location) = &options.since {
            let backup = StoredBackup::open(&session.storages, location)?;
            check_can_follow(&backup, &meta, &manifest)?;

            meta.set_start_version(backup.meta.get_end_version());
            earlier = Some(backup.manifest);
        }

        to.create_directory()?;
        let archive = Archive::open(&session.storages, to)?;
        let checkpoint = inspect_destination(&archive, &meta, &manifest)?;

        let since_ts = meta.get_start_version();
        let job = Job::backup(&archive, meta.get_cluster_id(), since_ts, &manifest);
        let reservation = Reservation::take(&archive, job, &session.runtime().rng)?;

        let mut backup = Backup {
            archive,
            reservation,
            session,
            options: options.clone(),
            meta,
            manifest,
            earlier,
            keyspace_id: keyspace.map(|keyspace| keyspace.id),
            parts: Mutex::default(),
            dropped_files: Mutex::default(),
        };

        let begun = backup.begin(checkpoint);
        if begun.is_err() && backup.reservation.is_new {
            backup.reservation.release(&backup.archive);
        }
        begun.map(|()| backup)
    }

    fn begin(&mut self, checkpoint: Option<Checkpoint>) -> Result<()> {
        if let Some(mut checkpoint) = checkpoint {
            self.dropped_files = Mutex::new(std::mem::take(&mut checkpoint.dropped_files));

            // A wrong clock only wastes the parts. The run that has copied them can still succeed.
            if checkpoint.is_recent(self.session.runtime().clock.unix_millis()) {
                return self.resume(checkpoint);
            }

            let name = &self.archive.name;
            let notice = format!("the unfinished backup in {name} is too old; starting anew");
            self.session.monitor().notice(&notice);
            self.drop_files(checkpoint.parts.all_files());
        }

        self.take_snapshot()?;
        self.hold_barrier()?;

        // The first checkpoint shows that the destination is writable.
        let saved = self.save(&*self.archive.storage);
        saved.inspect_err(|_| self.barrier().release(&self.session))
    }

    fn take_snapshot(&mut self) -> Result<()> {
        let ts = self.session.position()?;
        self.meta.set_end_version(ts.into_inner());

        // Read after the timestamp, so that every keyspace with data in the snapshot is listed.
        self.manifest.keyspaces = match self.session.keyspace()? {
            Some(keyspace) => vec![keyspace],
            None if self.session.cluster.api_version == ApiVersion::V2 => {
                self.session.all_keyspaces()?
            }
            None => Vec::new(),
        };

        for section in &mut self.manifest.sections {
            let earlier = self
                .earlier
                .as_ref()
                .and_then(|earlier| earlier.section(section.kind));
            let earlier_origin = earlier
                .map(|earlier| earlier.origin_secs)
                .filter(|secs| *secs > 0);

            section.origin_secs = earlier_origin.unwrap_or(ts.physical() / 1000);
        }

        self.manifest.write_to(&mut self.meta);
        Ok(())
    }

    fn resume(&mut self, checkpoint: Checkpoint) -> Result<()> {
        let name = &self.archive.name;
        let manifest = saved_manifest(&self.archive, &checkpoint)?;

        let notice = format!(
            "resuming the backup in {name} after {} parts",
            checkpoint.parts.len()
        );
        self.session.monitor().notice(&notice);

        self.meta = checkpoint.meta;
        self.manifest = manifest;
        self.parts = Mutex::new(checkpoint.parts);
        self.hold_barrier()
    }

    /// Copies the data, and completes the backup by writing its metadata.
    ///
    /// # Errors
    ///
    /// [`Error::NoKeys`] unless an empty backup is allowed, and [`Error::Invalid`] if it has lost
    /// its destination to another job or run. After most other errors the backup can be resumed.
    pub fn run(self) -> Result<BackupSummary> {
        self.drop_damaged_parts()?;

        for section in &self.manifest.sections {
            self.copy_section(section)
                .inspect_err(|error| self.save_or_abandon(error))?;
        }

        let (meta, manifest) = self.completed_meta()?;
        let mut sections = manifest.sections.iter();
        let is_empty = !sections.any(|section| has_keys(section, &self.parts.lock()));

        // An incremental backup may record that the last keys were deleted.
        if is_empty && !self.options.allows_empty && self.earlier.is_none() {
            self.abandon();
            return Err(Error::NoKeys);
        }

        let completed = self.complete(&meta);
        if matches!(completed, Err(Error::Invalid(_))) {
            // The checkpoint may be another job's by now, so it stays.
            self.release_barrier();
        }
        completed?;

        self.archive.delete_unlisted(&self.dropped_files.lock());
        self.clean_up();

        // Also a kind without keys is backed up, or its alert would fire once its last key is gone.
        for section in &manifest.sections {
            self.record_success(section);
        }
        Ok(StoredBackup::of(self.archive, meta)?.summary())
    }

    fn complete(&self, meta: &BackupMeta) -> Result<()> {
        self.reservation.check(&self.archive)?;
        self.keep_barrier()?;

        self.archive.write_meta(meta, &self.session.runtime().rng)?;

        // The write may have waited out an outage of several minutes.
        self.reservation.check(&self.archive)
    }

    /// Marks files for deletion. Until the backup is complete, another run may need them.
    fn drop_files<'f>(&self, files: impl IntoIterator<Item = &'f File>) {
        let names = files.into_iter().map(|file| file.name.clone());

        self.dropped_files.lock().extend(names);
    }

    /// Reads the files that the checkpoint lists. They may have been deleted or altered since, and
    /// their parts are then copied again.
    fn drop_damaged_parts(&self) -> Result<()> {
        let files: Vec<File> = self.parts.lock().all_files().cloned().collect();
        if files.is_empty() {
            return Ok(());
        }

        let damaged_names = Mutex::new(BTreeSet::new());
        let check = |file: &File, bytes: &AtomicU64| {
            bytes.fetch_add(file.get_size(), Ordering::Relaxed);

            match self.archive.check_file(file) {
                Err(Error::Damaged(problem)) => {
                    let warning = format!("copying a range again, because {problem}");
                    self.session.monitor().warn(&warning);

                    damaged_names.lock().insert(file.name.clone());
                    Ok(())
                }
                result => result,
            }
        };

        let renew = || self.renew();
        let phase = Phase::new("checking the files", &renew);
        self.session.run_tasks(phase, &files, check)?;

        let dropped = self.parts.lock().drop_with(&damaged_names.lock());
        self.drop_files(&dropped);
        Ok(())
    }

    fn completed_meta(&self) -> Result<(BackupMeta, Manifest)> {
        let parts = self.parts.lock();

        let mut manifest = self.manifest.clone();
        for section in &mut manifest.sections {
            let keys = self.session.cluster.keys(section.kind)?;
            let bounds = plan::keyspace_bounds(keys, &self.manifest.keyspaces);

            section.segments = parts.segments(section.kind, &bounds);
            assert!(
                section.is_tiled(),
                "the parts of a backup must tile its range"
            );
        }

        let mut meta = self.meta.clone();
        manifest.write_to(&mut meta);

        let txn_files: Vec<File> = parts.files(KeyKind::Txn).cloned().collect();
        let raw_files: Vec<File> = parts.files(KeyKind::Raw).cloned().collect();
        meta.set_backup_size(txn_files.iter().chain(&raw_files).map(File::get_size).sum());

        // BR knows one kind of keys in a backup. It gets the raw ones only if there are no others.
        let has_only_raw_files = txn_files.is_empty() && !raw_files.is_empty();
        let section_for_br = match manifest.section(KeyKind::Txn) {
            Some(txn) if !has_only_raw_files => Some(txn),
            _ => manifest.section(KeyKind::Raw),
        };

        // BR loads the files of an incremental backup on top of the earlier ones, so it would bring
        // back the keys that a range deletion or a raw delete has removed.
        let section_for_br = section_for_br.filter(|section| !self.voids_earlier_pairs(section));

        match section_for_br {
            Some(section) if section.kind == KeyKind::Txn => {
                meta.set_is_txn_kv(true);
                list_files(&mut meta, txn_files, raw_files);
            }
            Some(raw) => {
                meta.set_is_raw_kv(true);
                meta.mut_raw_ranges().push(raw_range_of(raw));
                list_files(&mut meta, raw_files, txn_files);
            }
            // `br restore txn` rejects any raw backup, and `br restore raw` one without a range.
            None => {
                meta.set_is_raw_kv(true);
                list_files(&mut meta, raw_files, txn_files);
            }
        }
        Ok((meta, manifest))
    }

    fn voids_earlier_pairs(&self, section: &Section) -> bool {
        let earlier_manifest = self.earlier.as_ref();
        let earlier = earlier_manifest.and_then(|manifest| manifest.section(section.kind));

        earlier.is_some_and(|earlier| section.voids_pairs_of(earlier))
    }

    fn has_txn_section(&self) -> bool {
        self.manifest.section(KeyKind::Txn).is_some()
    }

    fn barrier(&self) -> Barrier {
        let id = format!("tikv-ctl-backup-{}", self.meta.get_end_version());
        Barrier::new(&self.session, id, self.keyspace_id)
    }

    fn hold_barrier(&self) -> Result<()> {
        if !self.has_txn_section() {
            return Ok(());
        }

        let oldest_ts = match self.meta.get_start_version() {
            0 => self.meta.get_end_version(),
            since => since,
        };
        self.barrier().hold(&self.session, oldest_ts.into())
    }

    /// Leaves a barrier for later backups. None of them deletes it: an incremental backup may have
    /// to be taken again, or several may follow this one.
    fn keep_barrier(&self) -> Result<()> {
        let Some(time) = self.options.keep_barrier else {
            return Ok(());
        };
        if !self.has_txn_section() {
            let warning = "no GC barrier is kept, because a backup of raw keys needs none";
            self.session.monitor().warn(warning);
            return Ok(());
        }

        let ts = TimeStamp::new(self.meta.get_end_version());
        let barrier = Barrier::new(
            &self.session,
            format!("tikv-ctl-since-{ts}"),
            self.keyspace_id,
        );
        barrier.hold_for(&self.session, ts, time)
    }

    fn renew(&self) -> Result<()> {
        self.hold_barrier()?;
        self.try_save();
        Ok(())
    }

    fn save(&self, storage: &dyn ExternalStorage) -> Result<()> {
        let runtime = self.session.runtime();
        let now_ms = runtime.clock.unix_millis();

        let dropped_files = self.dropped_files.lock().clone();
        let checkpoint = Checkpoint::encode(&self.meta, &self.parts.lock(), dropped_files, now_ms);
        Checkpoint::write(&self.archive, storage, &checkpoint, runtime)
    }

    /// An older checkpoint serves too: a resumed backup then copies some parts again.
    fn try_save(&self) {
        if let Err(error) = self.save(&*self.archive.optional_storage) {
            let warning = format!("failed to save the progress: {error}");
            self.session.storages.warnings.report(&warning);
        }
    }

    /// A backup that may not read its keys has nothing to resume, and must not hold GC back.
    fn save_or_abandon(&self, error: &Error) {
        let has_files = self.parts.lock().all_files().next().is_some();

        if matches!(error, Error::PermissionDenied(_)) && !has_files {
            self.abandon();
        } else {
            self.try_save();
        }
    }

    /// Ends a backup that has no files, and leaves the destination to any other job.
    fn abandon(&self) {
        self.clean_up();
        self.reservation.release(&self.archive);
    }

    fn clean_up(&self) {
        if let Err(error) = self.archive.optional_storage.delete(CHECKPOINT) {
            let warning = format!("the backup has ended, but its checkpoint stays: {error}");
            self.session.monitor().warn(&warning);
        }

        self.release_barrier();
    }

    fn release_barrier(&self) {
        if self.has_txn_section() {
            self.barrier().release(&self.session);
        }
    }

    /// Tells PD the time, for its metrics.
    fn record_success(&self, section: &Section) {
        let [txn, raw] = last_backup::KINDS;
        let kind = match section.kind {
            KeyKind::Txn => txn,
            KeyKind::Raw => raw,
        };
        let name = match scope_name(self.manifest.keyspace.as_deref(), &self.options.range) {
            Some(scope) => format!("{SCOPED_BACKUP_PREFIX}{kind}/{scope}"),
            None => last_backup::config_name(kind),
        };

        let session = &self.session;
        let recorded = session.timestamp().and_then(|now| {
            let seconds = (now.physical() / 1000).to_string().into_bytes();
            let set = || session.wait(session.pd().set_global_config(&name, Some(seconds.clone())));
            session.retry(set)
        });

        if let Err(error) = recorded {
            let warning = format!("the backup is complete, but PD has not recorded it: {error}");
            session.monitor().warn(&warning);
        }
    }
}

/// Returns the checkpoint of an earlier run of this backup. Fails if the destination has the
/// objects of another job, which holds no [`Reservation`] if an earlier version has started it.
fn inspect_destination(
    archive: &Archive,
    meta: &BackupMeta,
    manifest: &Manifest,
) -> Result<Option<Checkpoint>> {
    if archive.storage.read_all(META)?.is_some() {
        let name = &archive.name;
        let reason = format!("{name} holds a backup already; choose another destination");
        return Err(Error::Invalid(reason));
    }
    if archive.storage.read_all(CATALOG)?.is_some() {
        return Err(in_use_by(archive, "a log"));
    }

    let Some(checkpoint) = Checkpoint::read(archive)? else {
        return Ok(None);
    };
    let saved = saved_manifest(archive, &checkpoint)?;

    let has_same_source = checkpoint.meta.get_cluster_id() == meta.get_cluster_id()
        && checkpoint.meta.get_start_version() == meta.get_start_version();
    let has_same_keys = saved.covers(manifest) && manifest.covers(&saved);
    if !has_same_source || !has_same_keys {
        let owner = "an unfinished backup of other keys or another cluster";
        return Err(in_use_by(archive, owner));
    }
    Ok(Some(checkpoint))
}

fn saved_manifest(archive: &Archive, checkpoint: &Checkpoint) -> Result<Manifest> {
    let manifest = Manifest::of(&checkpoint.meta);

    manifest.map_err(|problem| Error::Invalid(format!("{} {problem}", archive.name)))
}

fn check_can_follow(earlier: &StoredBackup, meta: &BackupMeta, manifest: &Manifest) -> Result<()> {
    let problem = if earlier.meta.get_cluster_id() != meta.get_cluster_id() {
        "is a backup of another cluster"
    } else if !manifest.covers(&earlier.manifest) {
        "is a backup of other keys; an incremental one needs the same kinds, keyspace and range"
    } else if earlier.meta.get_end_version() == 0 {
        "has no timestamp; take a full backup"
    } else {
        return Ok(());
    };

    Err(Error::Invalid(format!("{} {problem}", earlier.name())))
}

/// Returns whether the source had any key in a completed section.
fn has_keys(section: &Section, parts: &CopiedParts) -> bool {
    section.has_pairs_in_digests() || parts.files(section.kind).next().is_some()
}

/// Lists the files of the kind that `meta` names, and those of the other kind where BR ignores
/// them.
fn list_files(meta: &mut BackupMeta, main_files: Vec<File>, other_files: Vec<File>) {
    meta.set_files(main_files.into());

    if !other_files.is_empty() {
        let mut other_kind = BackupRange::default();
        other_kind.set_files(other_files.into());
        meta.mut_ranges().push(other_kind);
    }
}

fn raw_range_of(section: &Section) -> RawRange {
    let mut range = RawRange::default();
    range.set_start_key(section.range.start.clone());
    range.set_end_key(section.range.end.clone());
    range.set_cf("default".to_owned());
    range
}

/// Names the part of a cluster that a backup is confined to. Keys must not appear in metrics, so a
/// range has a hash as its name.
fn scope_name(keyspace: Option<&str>, range: &KeyRange) -> Option<String> {
    const HASH_BYTES: usize = 4;

    if *range == KeyRange::default() {
        return keyspace.map(str::to_owned);
    }

    let bounds = format!("{}-{}", hex::encode(&range.start), hex::encode(&range.end));
    let hash = hex::encode(&sha256(bounds.as_bytes())[..HASH_BYTES]);
    Some(format!("{}:{hash}", keyspace.unwrap_or("range")))
}

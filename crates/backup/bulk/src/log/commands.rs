//! Starts, pauses, resumes and stops a log backup, and takes its base backups.

use std::time::Duration;

use api_version::ApiVersion;
use cluster_control::log_task;
use cluster_control::log_task::LONG_BARRIER_TTL;
use log_format::{objects, own_task};
use pd_client::PdClient as _;
use txn_types::{KeyRange, TimeStamp};

use super::catalog::{Base, Catalog};
use super::destination;
use super::schedule::Schedule;
use super::stored::{LogSummary, StoredLog, show};
use super::task::{LogTaskStatus, Task};
use crate::archive::{Archive, META};
use crate::backup::checkpoint::CHECKPOINT;
use crate::reservation::{Job, Reservation, in_use_by};
use crate::session::Session;
use crate::{Backup, BackupOptions, BackupSummary, Cluster, Error, KeyKind, Location, Result};

/// What a log backup records, and how the cluster looks after it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct LogOptions {
    /// The keys, within the cluster's keyspace if it has one.
    pub range: KeyRange,
    /// The cluster takes a base at this interval. Zero turns that off, and `None` changes nothing.
    pub base_interval: Option<Duration>,
    /// The cluster deletes what only times older than this need. Zero turns that off, and `None`
    /// changes nothing. Without a base interval it takes a base each day, or each such period.
    pub retention: Option<Duration>,
}

/// Returns the ranges of a task, in ascending order.
fn ranges_of(session: &Session<'_>, options: &LogOptions) -> Result<Vec<KeyRange>> {
    let cluster = session.cluster;
    let keyspace_id = session.keyspace()?.map(|keyspace| keyspace.id);

    // Such a range would miss the keys of every keyspace, which begin with its prefix.
    let is_confined = options.range != KeyRange::default();
    if is_confined && keyspace_id.is_none() && cluster.api_version == ApiVersion::V2 {
        return Err(Error::NeedsKeyspace);
    }

    let kinds = match keyspace_id {
        Some(_) => &[KeyKind::Raw, KeyKind::Txn][..],
        // The range of all transactional keys also spans the raw ones.
        None => &[KeyKind::Txn],
    };
    let mut ranges = Vec::new();
    for kind in kinds {
        ranges.extend(cluster.keys(*kind)?.select(keyspace_id, &options.range));
    }

    match ranges.is_empty() {
        true => Err(Error::Invalid("the range is empty".to_owned())),
        false => Ok(ranges),
    }
}

/// Fails if the destination has a backup, or a log that has stored anything.
fn require_unused(archive: &Archive) -> Result<()> {
    let storage = &*archive.storage;

    let has_backup = storage.read_all(META)?.is_some();
    let has_log = Catalog::read(archive)?.is_some_and(|catalog| !catalog.bases.is_empty())
        || !objects::list_metadata(storage)?.is_empty();
    if has_backup || has_log {
        return Err(Error::Invalid(format!(
            "{} holds a backup or a log that was stopped: choose an empty destination",
            archive.name
        )));
    }

    if storage.read_all(CHECKPOINT)?.is_some() {
        return Err(in_use_by(archive, "an unfinished backup"));
    }
    Ok(())
}

/// Fails if a new log cannot run in `to`. After a refusal, the destination is as it was.
fn check_new_log(session: &Session<'_>, to: &Location) -> Result<()> {
    destination::require_outside_bases(&session.storages, to)?;

    // This fails if a store cannot record a log.
    let store_ids = session.flush_logs()?;

    // A store resolves the symbolic links of a directory before it decides, so that must exist.
    let new_directories = to.create_directory()?;
    let archive = Archive::open(&session.storages, &to.absolute()?)?;

    let allowed = destination::require_allowed(session, &store_ids, &archive);
    if allowed.is_err() {
        new_directories.remove();
    }
    allowed
}

/// Reserves the destination, and creates the task.
fn create<'s, 'a>(
    session: &'s Session<'a>,
    archive: &Archive,
    ranges: &[KeyRange],
) -> Result<(Task<'s, 'a>, Reservation)> {
    require_unused(archive)?;

    let cluster_id = session.pd().cluster_id();
    let reservation = Reservation::take(archive, Job::Log { cluster_id }, &session.runtime().rng)?;

    // On a server that ignores the condition, a late lock replaces that of a job which has
    // succeeded since the first look. The new catalog would hide that job's.
    require_unused(archive)?;

    match Task::create(session, archive, ranges) {
        Ok(task) => Ok((task, reservation)),
        Err(error) => {
            // After any other error the task may exist.
            if matches!(error, Error::PermissionDenied(_)) {
                reservation.release(archive);
            }
            Err(error)
        }
    }
}

/// Stops a new task that cannot use its destination.
fn abandon(task: &Task<'_, '_>, reservation: &Reservation, archive: &Archive) -> Result<()> {
    task.change(|| {
        task.stop()?;
        reservation.release(archive);
        Ok(())
    })
}

/// Returns the cluster's task for `archive`, with its reservation if the task is new. A running
/// task proves by its catalog that it owns the destination.
fn find_or_create<'s, 'a>(
    session: &'s Session<'a>,
    archive: &Archive,
    ranges: &[KeyRange],
) -> Result<(Task<'s, 'a>, Option<Reservation>)> {
    let Some(mut task) = Task::find(session)? else {
        let (task, reservation) = create(session, archive, ranges)?;
        return Ok((task, Some(reservation)));
    };

    let name = &archive.name;
    let catalog = Catalog::read(archive)?;

    let is_own = |catalog: Catalog| {
        catalog.cluster_id == session.pd().cluster_id() && catalog.start_ts == task.info.start_ts
    };
    if !catalog.is_some_and(is_own) {
        return Err(Error::Invalid(format!(
            "the cluster already has the log backup {} to {}, and can have only one",
            task.name.0,
            external_storage::describe(task.info.get_storage())
        )));
    }

    let key = &task
        .info
        .get_security_config()
        .get_plaintext_data_key()
        .cipher_key;
    if task.ranges()? != ranges || *key != archive.cipher.cipher_key {
        return Err(Error::Invalid(format!(
            "the log in {name} was started with another keyspace, range or key"
        )));
    }

    // One directory may have several paths.
    if !archive.backend.has_local() && archive.backend != *task.info.get_storage() {
        replace_credentials(&mut task, archive)?;
    }
    Ok((task, None))
}

/// Gives the stores the credentials and options of `archive`, and resumes a task that they have
/// paused.
fn replace_credentials(task: &mut Task<'_, '_>, archive: &Archive) -> Result<()> {
    let status = task.status()?;
    if status.storage != archive.name {
        return Err(Error::Invalid(format!(
            "{} is a copy of the running log in {}",
            archive.name, status.storage
        )));
    }

    // Credentials that may only read would stop the log.
    Catalog::update(archive, task.info.start_ts, |_| {})?;

    // The stores take this for a new task, and drop their barriers for a moment.
    let session = task.session;
    task.barrier()
        .hold_for(session, status.checkpoint, LONG_BARRIER_TTL)?;

    task.info.set_storage(archive.backend.clone());
    task.save_info()?;
    session
        .monitor()
        .notice("replaced the credentials and the options of the log's storage");

    if !status.errors.is_empty() {
        task.unpause(status.checkpoint)?;
    }
    Ok(())
}

/// A base that is about to be taken.
pub(super) struct NewBase<'t> {
    task: &'t Task<'t, 't>,
    location: &'t Location,
    archive: Archive,
    base: Base,
}

impl<'t> NewBase<'t> {
    /// Waits until the log has all earlier changes.
    pub(super) fn settle(task: &'t Task<'t, 't>, location: &'t Location) -> Result<Self> {
        let archive = Archive::open(&task.session.storages, location)?;
        let preceding = task.chain_lengths()?;
        let settled_at = task.session.timestamp()?.into_inner();

        // This also writes `log.json` again, for which the stores wait if it was lost.
        Catalog::update(&archive, task.info.start_ts, |catalog| {
            catalog.directories.insert(settled_at);
        })?;
        task.wait_for_storage(&archive, settled_at.into())?;

        let base = Base {
            path: Base::path_for(settled_at),
            settled_at,
            ended_at: 0,
            preceding,
        };
        Ok(NewBase {
            task,
            location,
            archive,
            base,
        })
    }

    /// Takes the backup. `cluster` is confined to the keyspace of the log.
    pub(super) fn take(mut self, cluster: &Cluster, range: &KeyRange) -> Result<BackupSummary> {
        let task = self.task;
        let session = task.session;

        let options = BackupOptions {
            kind: (cluster.api_version != ApiVersion::V2).then_some(KeyKind::Txn),
            range: range.clone(),
            allows_empty: true,
            ..BackupOptions::default()
        };
        let location = self.location.child(&self.base.path);
        let backup = Backup::prepare_anywhere(Session::new(cluster), &location, &options)?.run()?;

        let ended_at = session.position()?;
        task.wait_for_storage(&self.archive, ended_at)?;

        self.base.ended_at = ended_at.into_inner();
        let catalog = Catalog::update(&self.archive, task.info.start_ts, |catalog| {
            catalog.bases.push(self.base.clone());
        })?;

        let latest = catalog
            .bases
            .last()
            .filter(|_| catalog.bases.contains(&self.base));
        let latest = latest.ok_or_else(|| {
            Error::Rejected("the log was truncated up to a later base meanwhile".to_owned())
        })?;

        let settled_at = log_task::encode_checkpoint(TimeStamp::new(latest.settled_at));
        task.change(|| session.meta_put(&task.name.latest_base(), &settled_at))?;
        Ok(backup)
    }
}

impl Cluster {
    /// Starts a log backup and takes its first base backup. If that log is running already, it
    /// takes another base, and gives the stores the credentials of `to`. On return, the storage can
    /// restore the present.
    ///
    /// Under API V1 a log has only transactional keys, because raw keys have no versions there.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the cluster has another log backup, or the destination is in use.
    /// [`Error::Rejected`] if a store does not allow it, and [`Error::Storage`] if the stores
    /// cannot reach it. After any other error the log may be running without a base, and the same
    /// call continues.
    pub fn start_log(
        &self,
        to: &Location,
        options: &LogOptions,
    ) -> Result<(BackupSummary, LogSummary)> {
        self.check_has_key(to)?;

        let session = Session::new(self);
        let ranges = ranges_of(&session, options)?;

        if Task::find(&session)?.is_none() {
            check_new_log(&session, to)?;
        }

        to.create_directory()?;
        let to = &to.absolute()?;
        let archive = Archive::open(&session.storages, to)?;

        let (task, reservation) = session.exclusively(|| {
            let (task, reservation) = find_or_create(&session, &archive, &ranges)?;
            Schedule::update(&task, options)?;
            Ok((task, reservation))
        })?;

        let settled = NewBase::settle(&task, to);
        if let Some(reservation) = &reservation
            && let Err(
                Error::Storage(_)
                | Error::Rejected(_)
                | Error::PermissionDenied(_)
                | Error::Damaged(_),
            ) = &settled
        {
            abandon(&task, reservation, &archive)?;
        }
        let base = settled?;

        task.release_barrier()?;
        let backup = base.take(self, &options.range)?;

        // The stores must not go on writing to the destination of another job.
        if let Some(reservation) = &reservation {
            let owned = reservation.check(&archive);
            if matches!(owned, Err(Error::Invalid(_))) {
                abandon(&task, reservation, &archive)?;
            }
            owned?;
        }

        let log = StoredLog::open(&session.storages, to, &self.monitor)?;
        if let Err(damage) = log.require_whole() {
            self.monitor.warn(&damage.to_string());
        }

        let log = log.summary();
        match log.windows.last() {
            Some(window) if window.to >= backup.at => Ok((backup, log)),
            _ => Err(Error::Unavailable(
                "a range was deleted or ingested during the base backup: take another".to_owned(),
            )),
        }
    }

    /// Returns the task of the cluster's log backup, whichever tool has started it.
    pub fn log_task(&self) -> Result<Option<LogTaskStatus>> {
        let session = Session::new(self);
        Task::find(&session)?.map(|task| task.status()).transpose()
    }

    /// Describes the log of that task, if [`start_log`](Self::start_log) has started it.
    pub fn describe_running_log(&self) -> Result<LogSummary> {
        let session = Session::new(self);
        let task = Task::require(&session)?;

        let location = task.location();
        let archive = Archive::open(&session.storages, &location)?;

        // It does not wait out an outage, about which the caller may be asking.
        let catalog = archive.optional_storage.read_all(own_task::CATALOG)?;
        if task.is_own() && catalog.is_none() {
            return Err(Error::Damaged(format!(
                "{} is missing in {}: the log is lost, or this machine does not share that \
                 directory",
                own_task::CATALOG,
                archive.name
            )));
        }

        let log = StoredLog::open(&session.storages, &location, &self.monitor)?;
        log.require_whole()?;
        Ok(log.summary())
    }

    /// Pauses the log backup. It can be resumed for a day, and holds GC back for that long.
    pub fn pause_log(&self) -> Result<LogTaskStatus> {
        let session = Session::new(self);
        let task = Task::require(&session)?;

        let status = task.status()?;
        if status.is_paused {
            return Err(Error::Invalid(
                "the log backup is paused already".to_owned(),
            ));
        }

        // The checkpoint may advance until the pause. The stores' barriers hold GC meanwhile.
        task.change(|| {
            session.meta_put(&task.name.pause(), &[])?;
            let status = task.status()?;

            task.barrier()
                .hold_for(&session, status.checkpoint, LONG_BARRIER_TTL)?;
            Ok(status)
        })
    }

    /// Resumes the log backup from its checkpoint, and waits until it has caught up.
    ///
    /// # Errors
    ///
    /// [`Error::VersionsGone`] if GC has passed the checkpoint. [`Error::Invalid`] if the log has
    /// no key, and the cluster has been encrypted since its start.
    pub fn resume_log(&self) -> Result<LogTaskStatus> {
        let session = Session::new(self);
        let task = Task::require(&session)?;

        let status = task.status()?;
        if !status.is_paused {
            return Err(Error::Invalid("the log backup is not paused".to_owned()));
        }

        // An encrypted store would pause the log again, but only while that store is running.
        self.check_has_key(&task.location())?;

        task.change(|| task.unpause(status.checkpoint))?;

        task.wait_for_checkpoint(status.now)?;
        task.release_barrier()?;
        task.status()
    }

    /// Ends the log backup, after a last flush unless it is paused. What is in its storage stays
    /// restorable, up to the checkpoint of the returned status.
    pub fn stop_log(&self) -> Result<LogTaskStatus> {
        let session = Session::new(self);
        let task = Task::require(&session)?;

        let mut status = task.status()?;
        if !status.is_paused {
            task.flush_until(status.now)?;
        }

        status.checkpoint = task.stored_checkpoint()?;
        if status.checkpoint < status.now {
            let end = show(status.checkpoint);
            let mut warning = format!("the log lacks the changes of this cluster after {end}");

            let in_storage = checkpoint_in_storage(&session, &task);
            if let Some(later) = in_storage.filter(|ts| *ts > status.checkpoint) {
                warning += "; it has later times, which may be from another history";
                status.checkpoint = later;
            }
            self.monitor.warn(&warning);
        }

        task.change(|| task.stop())?;
        Ok(status)
    }
}

/// A PD that has gone back knows only an earlier one. Returns `None` if the storage is unreadable.
fn checkpoint_in_storage(session: &Session<'_>, task: &Task<'_, '_>) -> Option<TimeStamp> {
    let archive = Archive::open(&session.storages, &task.location()).ok()?;
    let checkpoints = objects::read_checkpoints(&*archive.optional_storage).ok()?;

    checkpoints.values().map(|checkpoint| checkpoint.ts).max()
}

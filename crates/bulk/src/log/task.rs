//! Starts, pauses, resumes and stops the task of a log backup, and takes its base backups.

use std::collections::BTreeSet;
use std::time::Duration;

use api_version::ApiVersion;
use cluster_control::internal::log_task::{self, LONG_BARRIER_TTL, TaskName};
use grpcio::{CallOption, RpcStatusCode};
use kvproto::brpb::{CompressionType, StreamBackupError, StreamBackupTaskInfo};
use kvproto::logbackuppb::{FlushNowRequest, LogBackupClient};
use log_format::internal::{objects, own_task};
use pd_client::PdClient as _;
use pd_client::internal::{meta_delete, meta_get, meta_put, meta_scan};
use protobuf::Message as _;
use txn_types::{KeyRange, TimeStamp};

use super::catalog::{Base, Catalog};
use super::stored::{LogSummary, StoredLog, show};
use crate::archive::{Archive, META};
use crate::barrier::Barrier;
use crate::error::{Failure, is_denied};
use crate::session::Session;
use crate::{Backup, BackupOptions, BackupSummary, Cluster, Error, KeyKind, Location, Result};

const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A store answers a request to flush within this time, unless its storage is slow.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for a checkpoint is reported at this interval.
const WAIT_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// A store writes a checkpoint to the storage within this time, once PD has it.
const STORED_CHECKPOINT_DELAY_MAX: Duration = Duration::from_secs(30);

/// A stop waits this long for the last changes to reach the storage.
const LAST_FLUSH_TIME_MAX: Duration = Duration::from_secs(20);
/// The stores are asked to flush at most this often. Each flush makes new objects.
const FLUSH_REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// What a log backup records.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct LogOptions {
    /// The keys, within the cluster's keyspace if it has one.
    pub range: KeyRange,
}

/// The task of a log backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogTaskStatus {
    /// Its name.
    pub name: String,
    /// Its storage, without credentials.
    pub storage: String,
    /// It records the commits above this timestamp.
    pub start_ts: TimeStamp,
    /// All of them up to this one are in the storage.
    pub checkpoint: TimeStamp,
    /// The time of the cluster when the status was read.
    pub now: TimeStamp,
    /// Whether it is paused.
    pub is_paused: bool,
    /// What the stores have said when they paused it.
    pub errors: Vec<String>,
}

/// The task in PD.
struct Task<'s, 'a> {
    session: &'s Session<'a>,
    name: TaskName,
    info: StreamBackupTaskInfo,
}

impl Session<'_> {
    fn meta_get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.retry(|| self.wait(meta_get(self.pd(), key)))
    }

    fn meta_scan(&self, keys: &KeyRange) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.retry(|| self.wait(meta_scan(self.pd(), keys.clone())))
    }

    fn meta_put(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.retry(|| self.wait(meta_put(self.pd(), key, value.to_vec())))
    }

    fn meta_delete(&self, key: &[u8]) -> Result<()> {
        self.retry(|| self.wait(meta_delete(self.pd(), key)))
    }

    fn meta_delete_all(&self, keys: &KeyRange) -> Result<()> {
        self.meta_scan(keys)?
            .iter()
            .try_for_each(|(key, _)| self.meta_delete(key))
    }

    /// Asks each store to flush. Returns those that have responded.
    fn flush_logs(&self) -> Result<BTreeSet<u64>> {
        let mut responsive = BTreeSet::new();

        for store in self.retry(|| self.wait(self.pd().get_all_stores(true)))? {
            let flushed = self.on_store(store.id, |channel| {
                let client = LogBackupClient::new(channel.clone());
                let options = CallOption::default().timeout(FLUSH_TIMEOUT);
                let call = client.flush_now_async_opt(&FlushNowRequest::default(), options)?;

                match futures::executor::block_on(call) {
                    Err(grpcio::Error::RpcFailure(status))
                        if status.code() == RpcStatusCode::UNIMPLEMENTED =>
                    {
                        Err(Failure::Fatal(Error::Unsupported(format!(
                            "store {} records no log: upgrade it, or set its log-backup.enable",
                            store.id
                        ))))
                    }
                    flushed => Ok(flushed?),
                }
            });

            match flushed {
                Ok(_) => {
                    responsive.insert(store.id);
                }
                Err(Failure::Fatal(error @ Error::Unsupported(_))) => return Err(error),
                // Its regions get other leaders, or else the checkpoint waits for it.
                Err(_) => {}
            }
        }
        Ok(responsive)
    }
}

impl<'s, 'a> Task<'s, 'a> {
    fn find(session: &'s Session<'a>) -> Result<Option<Self>> {
        let Some((_, value)) = session.meta_scan(&log_task::all_tasks())?.pop() else {
            return Ok(None);
        };

        let info = StreamBackupTaskInfo::parse_from_bytes(&value);
        let info =
            info.map_err(|error| Error::Rejected(format!("PD has a malformed task: {error}")))?;
        Ok(Some(Task {
            session,
            name: TaskName(info.name.clone()),
            info,
        }))
    }

    fn require(session: &'s Session<'a>) -> Result<Self> {
        Task::find(session)?
            .ok_or_else(|| Error::Invalid("the cluster has no log backup".to_owned()))
    }

    /// Creates the task. The stores notice only its description, so that comes last.
    fn create(session: &'s Session<'a>, archive: &Archive, ranges: &[KeyRange]) -> Result<Self> {
        session.flush_logs()?;

        let mut info = StreamBackupTaskInfo::default();
        info.set_name(own_task::NAME.to_owned());
        info.set_storage(archive.backend.clone());
        info.set_start_ts(session.timestamp()?.into_inner());
        info.set_end_ts(u64::MAX);
        info.set_compression_type(CompressionType::ZSTD);
        if !archive.cipher.cipher_key.is_empty() {
            info.mut_security_config()
                .set_plaintext_data_key(archive.cipher.clone());
        }

        let task = Task {
            session,
            name: TaskName(own_task::NAME.to_owned()),
            info,
        };
        task.delete_state()?;
        task.barrier().hold(session, task.info.start_ts.into())?;
        Catalog::new(session.pd().cluster_id(), task.info.start_ts).write(archive)?;

        // PD reports a log without a base, which this command leaves if it is interrupted.
        let no_base = log_task::encode_checkpoint(TimeStamp::zero());
        session.meta_put(&task.name.latest_base(), &no_base)?;

        for range in ranges {
            let key = [&task.name.ranges().start[..], &range.start].concat();
            session.meta_put(&key, &range.end)?;
        }
        let info = task
            .info
            .write_to_bytes()
            .expect("it has no required field");

        // After any other error the task may exist, and then needs the barrier.
        match session.meta_put(&task.name.info(), &info) {
            Err(error) if is_denied(&error) => task.stop().and(Err(error)),
            stored => stored.map(|()| task),
        }
    }

    /// Holds GC while the stores do not: before they have noticed the task, and during a pause.
    fn barrier(&self) -> Barrier {
        Barrier::new(self.session, self.name.pause_barrier(), None)
    }

    fn ranges(&self) -> Result<Vec<KeyRange>> {
        let pairs = self.session.meta_scan(&self.name.ranges())?;
        Ok(pairs
            .iter()
            .map(|(key, value)| self.name.range_of(key, value))
            .collect())
    }

    fn status(&self) -> Result<LogTaskStatus> {
        let session = self.session;
        let stored = session.meta_get(&self.name.global_checkpoint())?;

        // A store writes its error before the pause, so in this order no pause lacks its reason.
        let is_paused = session.meta_get(&self.name.pause())?.is_some();
        let errors = session.meta_scan(&self.name.last_errors())?.into_iter();
        let errors =
            errors.filter_map(|(_, value)| StreamBackupError::parse_from_bytes(&value).ok());
        let describe =
            |error: StreamBackupError| format!("store {}: {}", error.store_id, error.error_message);

        Ok(LogTaskStatus {
            name: self.name.0.clone(),
            storage: external_storage::describe(self.info.get_storage()),
            start_ts: self.info.start_ts.into(),
            checkpoint: log_task::decode_checkpoint(stored.as_deref(), self.info.start_ts),
            now: session.timestamp()?,
            is_paused,
            errors: errors.map(describe).collect(),
        })
    }

    /// Waits until the global checkpoint has reached `ts`. Returns the stores that were responsive.
    fn wait_for_checkpoint(&self, ts: TimeStamp) -> Result<BTreeSet<u64>> {
        let session = self.session;
        let mut report_at = session.now() + WAIT_REPORT_INTERVAL;

        let mut flush_at = session.now();
        let mut stores = BTreeSet::new();

        loop {
            if session.now() >= flush_at {
                stores = session.flush_logs()?;
                flush_at = session.now() + FLUSH_REQUEST_INTERVAL;
            }
            session.sleep(CHECKPOINT_POLL_INTERVAL);
            session.check_stop()?;

            let status = self.status()?;
            if status.checkpoint >= ts {
                return Ok(stores);
            }
            require_unpaused(&status)?;
            if session.meta_get(&self.name.info())?.is_none() {
                return Err(Error::Rejected("the log backup was stopped".to_owned()));
            }

            if session.now() >= report_at {
                report_at = session.now() + WAIT_REPORT_INTERVAL;
                let notice =
                    "waiting for the log's checkpoint; `tikv-ctl status` shows what holds it";
                session.monitor().notice(notice);
            }
        }
    }

    /// Waits until the storage says that it is complete up to `ts`, and proves that the responsive
    /// stores write to the same storage that this process reads.
    fn wait_for_storage(&self, archive: &Archive, ts: TimeStamp) -> Result<()> {
        let session = self.session;
        let stores = self.wait_for_checkpoint(ts)?;
        let deadline = session.now() + STORED_CHECKPOINT_DELAY_MAX;

        loop {
            // A store records in PD what it has written, so this is read first.
            let claimed = |store_id: &u64| {
                let value = session.meta_get(&self.name.storage_checkpoint(*store_id))?;
                Ok((*store_id, log_task::decode_checkpoint(value.as_deref(), 0)))
            };
            let claims = stores.iter().map(claimed).collect::<Result<Vec<_>>>()?;
            let found = objects::read_checkpoints(&*archive.storage)?;

            let is_elsewhere = |(store_id, claim): &&(u64, TimeStamp)| {
                *claim >= ts && found.get(store_id).is_none_or(|stored| stored.ts < ts)
            };
            if let Some((store_id, _)) = claims.iter().find(is_elsewhere) {
                return Err(Error::Storage(format!(
                    "store {store_id} writes to another {} than this machine reads: a log needs an \
                     object store, or a directory that all machines share",
                    archive.name
                )));
            }

            let is_stored = found.values().any(|stored| stored.ts >= ts);
            let lagging = claims.iter().filter(|(_, claim)| *claim < ts);
            let lagging = BTreeSet::from_iter(lagging.map(|(store_id, _)| *store_id));
            if is_stored && lagging.is_empty() {
                return Ok(());
            }

            require_unpaused(&self.status()?)?;
            if session.now() >= deadline {
                // A store that has died meanwhile must not fail the command.
                let responsive = session.flush_logs()?;
                let culprit = match lagging.intersection(&responsive).next() {
                    Some(store_id) => format!("store {store_id} cannot"),
                    None if is_stored => return Ok(()),
                    None => "no store can".to_owned(),
                };

                return Err(Error::Storage(format!(
                    "{culprit} write to {}: see the server's log. A log needs an object store, or \
                     a directory that all machines share",
                    archive.name
                )));
            }

            session.sleep(CHECKPOINT_POLL_INTERVAL);
            session.check_stop()?;
        }
    }

    /// Returns the greatest checkpoint that a store has written to the storage.
    fn stored_checkpoint(&self) -> Result<TimeStamp> {
        let claims = self.session.meta_scan(&self.name.storage_checkpoints())?;
        let checkpoints = claims
            .iter()
            .map(|(_, value)| log_task::decode_checkpoint(Some(value), 0));

        Ok(checkpoints.fold(self.info.start_ts.into(), Ord::max))
    }

    /// Gives the stores a limited time to store all changes up to `ts`.
    fn flush_until(&self, ts: TimeStamp) -> Result<()> {
        let session = self.session;
        let deadline = session.now() + LAST_FLUSH_TIME_MAX;

        while self.stored_checkpoint()? < ts && session.now() < deadline {
            session.flush_logs()?;
            session.sleep(FLUSH_REQUEST_INTERVAL);
            session.check_stop()?;
        }
        Ok(())
    }

    fn delete_state(&self) -> Result<()> {
        let session = self.session;
        let name = &self.name;

        session.meta_delete(&name.pause())?;
        session.meta_delete(&name.global_checkpoint())?;
        session.meta_delete(&name.latest_base())?;
        for keys in [
            name.ranges(),
            name.last_errors(),
            name.storage_checkpoints(),
            own_task::all_chain_keys(),
        ] {
            session.meta_delete_all(&keys)?;
        }
        Ok(())
    }

    fn stop(&self) -> Result<()> {
        self.session.meta_delete(&self.name.info())?;
        self.delete_state()?;

        self.barrier().release(self.session);
        Ok(())
    }
}

fn require_unpaused(status: &LogTaskStatus) -> Result<()> {
    if !status.is_paused {
        return Ok(());
    }

    let reasons = String::from_iter(status.errors.iter().map(|error| format!("; {error}")));
    Err(Error::Rejected(format!(
        "the log backup is paused{reasons}"
    )))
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

/// Returns the cluster's task for `archive`, and whether it is new.
fn find_or_create<'s, 'a>(
    session: &'s Session<'a>,
    archive: &Archive,
    ranges: &[KeyRange],
) -> Result<(Task<'s, 'a>, bool)> {
    let name = &archive.name;
    let catalog = Catalog::read(archive)?;

    let Some(task) = Task::find(session)? else {
        let storage = &*archive.storage;
        let has_backup = storage.read_all(META)?.is_some();
        let has_log = catalog.is_some_and(|catalog| !catalog.bases.is_empty())
            || !objects::list_metadata(storage)?.is_empty();

        return match has_backup || has_log {
            true => Err(Error::Invalid(format!(
                "{name} holds a backup or a log that was stopped: choose an empty destination"
            ))),
            false => Ok((Task::create(session, archive, ranges)?, true)),
        };
    };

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
    match task.ranges()? == ranges && *key == archive.cipher.cipher_key {
        true => Ok((task, false)),
        false => Err(Error::Invalid(format!(
            "the log in {name} was started with another keyspace, range or key"
        ))),
    }
}

impl Cluster {
    /// Starts a log backup and takes its first base backup. If that log is running already, it
    /// takes another base. On return, the storage can restore the present.
    ///
    /// Under API V1 a log has only transactional keys, because raw keys have no versions there.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the cluster has another log backup, or the destination is in use.
    /// [`Error::Storage`] if the stores cannot reach it. After any other error the log may be
    /// running without a base, and the same call continues.
    pub fn start_log(
        &self,
        to: &Location,
        options: &LogOptions,
    ) -> Result<(BackupSummary, LogSummary)> {
        let session = Session::new(self);
        let ranges = ranges_of(&session, options)?;

        to.create_directory()?;
        let to = &to.absolute()?;
        let archive = Archive::open(&session.storages, to)?;
        let (task, is_new) = find_or_create(&session, &archive, &ranges)?;

        // After a lost flush no base can begin a window, so none is taken.
        if !is_new {
            StoredLog::open(Archive::open(&session.storages, to)?, &self.monitor)?;
        }

        let settled_at = session.timestamp()?;
        match task.wait_for_storage(&archive, settled_at) {
            Err(error @ (Error::Storage(_) | Error::Rejected(_))) if is_new => {
                task.stop()?;
                return Err(error);
            }
            waited => waited?,
        }
        task.barrier().release(&session);

        let path = format!("base/{settled_at}");
        let backup_options = BackupOptions {
            kind: (self.api_version != ApiVersion::V2).then_some(KeyKind::Txn),
            range: options.range.clone(),
            allows_empty: true,
            ..BackupOptions::default()
        };
        let backup = Backup::prepare(self, &to.child(&path), &backup_options)?.run()?;

        let ended_at = session.timestamp()?;
        task.wait_for_storage(&archive, ended_at)?;

        let missing = || Error::Damaged(format!("the catalog of {} has disappeared", archive.name));
        let mut catalog = Catalog::read(&archive)?.ok_or_else(missing)?;
        catalog.bases.push(Base {
            path,
            settled_at: settled_at.into_inner(),
            ended_at: ended_at.into_inner(),
        });
        catalog.write(&archive)?;
        session.meta_put(
            &task.name.latest_base(),
            &log_task::encode_checkpoint(settled_at),
        )?;

        let log = StoredLog::open(archive, &self.monitor)?.summary();
        match log.windows.last() {
            Some(window) if window.to >= ended_at => Ok((backup, log)),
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

        let archive = Archive::of_backend(&session.storages, task.info.get_storage())?;

        if task.name.0 == own_task::NAME && Catalog::read(&archive)?.is_none() {
            return Err(Error::Damaged(format!(
                "{} is missing in {}: the log is lost, or this machine does not share that \
                 directory",
                own_task::CATALOG,
                archive.name
            )));
        }
        Ok(StoredLog::open(archive, &self.monitor)?.summary())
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
        session.meta_put(&task.name.pause(), &[])?;
        let status = task.status()?;

        task.barrier()
            .hold_for(&session, status.checkpoint, LONG_BARRIER_TTL)?;
        Ok(status)
    }

    /// Resumes the log backup from its checkpoint, and waits until it has caught up.
    ///
    /// # Errors
    ///
    /// [`Error::VersionsGone`] if GC has passed the checkpoint.
    pub fn resume_log(&self) -> Result<LogTaskStatus> {
        let session = Session::new(self);
        let task = Task::require(&session)?;

        let status = task.status()?;
        if !status.is_paused {
            return Err(Error::Invalid("the log backup is not paused".to_owned()));
        }

        task.barrier().hold(&session, status.checkpoint)?;
        session.meta_delete_all(&task.name.last_errors())?;
        session.meta_delete(&task.name.pause())?;

        task.wait_for_checkpoint(status.now)?;
        task.barrier().release(&session);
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
            self.monitor
                .warn(&format!("the log lacks the changes after {end}"));
        }

        task.stop()?;
        Ok(status)
    }
}

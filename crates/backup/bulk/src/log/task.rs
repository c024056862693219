//! The task of a log backup in PD: its keys, and the waits for its checkpoint.

use std::collections::BTreeSet;
use std::time::Duration;

use api_version::ApiVersion;
use cluster_control::log_task;
use cluster_control::log_task::TaskName;
use grpcio::{CallOption, RpcStatusCode};
use kvproto::brpb::{CompressionType, StreamBackupError, StreamBackupTaskInfo};
use kvproto::logbackuppb::{FlushNowRequest, LogBackupClient};
use log_format::{objects, own_task};
use pd_client::PdClient as _;
use protobuf::Message as _;
use txn_types::{KeyRange, TimeStamp};

use super::catalog::{Catalog, ChainLengths};
use super::schedule::Schedule;
use crate::archive::Archive;
use crate::barrier::Barrier;
use crate::error::Failure;
use crate::keys::keyspace_id_in;
use crate::session::Session;
use crate::{Error, KeyKind, Location, Result};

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

/// The lock of a command that was killed is ignored after this time.
const LOCK_TTL: Duration = Duration::from_secs(20);

/// The task of a log backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogTaskStatus {
    /// Its name.
    pub name: String,
    /// Its storage, without credentials.
    pub storage: String,
    /// The keyspace to which it is confined.
    pub keyspace: Option<String>,
    /// Its keys, within that keyspace. For a task of BR they are the first range.
    pub range: KeyRange,
    /// The interval at which the cluster takes a base.
    pub base_interval: Option<Duration>,
    /// How far back the cluster keeps the log restorable when it truncates it.
    pub retention: Option<Duration>,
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
pub(crate) struct Task<'s, 'a> {
    pub(super) session: &'s Session<'a>,
    pub(super) name: TaskName,
    pub(super) info: StreamBackupTaskInfo,
}

impl Session<'_> {
    pub(super) fn meta_get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.retry(|| self.wait(self.pd().meta_get(key)))
    }

    pub(crate) fn meta_scan(&self, keys: &KeyRange) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.retry(|| self.wait(self.pd().meta_scan(keys.clone())))
    }

    pub(super) fn meta_put(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.retry(|| self.wait(self.pd().meta_put(key, value.to_vec())))
    }

    pub(super) fn meta_delete(&self, key: &[u8]) -> Result<()> {
        self.retry(|| self.wait(self.pd().meta_delete(key)))
    }

    pub(super) fn meta_delete_all(&self, keys: &KeyRange) -> Result<()> {
        self.meta_scan(keys)?
            .iter()
            .try_for_each(|(key, _)| self.meta_delete(key))
    }

    /// Runs a few writes to the task while no other command does. Each writes its key and then
    /// looks for others, so of two commands at least one sees the other, and steps back.
    pub(crate) fn exclusively<T>(&self, change: impl FnOnce() -> Result<T>) -> Result<T> {
        let locks = log_task::command_locks();

        let own_key = loop {
            let now = self.timestamp()?;
            let own_key = [locks.start.clone(), log_task::encode_checkpoint(now)].concat();
            self.meta_put(&own_key, &[])?;

            let mut is_alone = true;
            for (key, _) in self.meta_scan(&locks)? {
                let locked_at = log_task::decode_checkpoint(key.get(locks.start.len()..), 0);
                let age_ms = now.physical().saturating_sub(locked_at.physical());

                if Duration::from_millis(age_ms) > LOCK_TTL {
                    self.meta_delete(&key)?;
                } else if key != own_key {
                    is_alone = false;
                }
            }
            if is_alone {
                break own_key;
            }

            self.meta_delete(&own_key)?;
            let pause_ms = self.runtime().rng.u64() % CHECKPOINT_POLL_INTERVAL.as_millis() as u64;
            self.sleep(Duration::from_millis(pause_ms));
        };

        let result = change();

        // This also runs after Ctrl-C. After a failure the lock expires by itself.
        let _ = futures::executor::block_on(self.pd().meta_delete(&own_key));
        result
    }

    /// Asks each store to flush. Returns those that have responded.
    pub(super) fn flush_logs(&self) -> Result<BTreeSet<u64>> {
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
    pub(crate) fn find(session: &'s Session<'a>) -> Result<Option<Self>> {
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

    pub(super) fn require(session: &'s Session<'a>) -> Result<Self> {
        Task::find(session)?
            .ok_or_else(|| Error::Invalid("the cluster has no log backup".to_owned()))
    }

    /// Creates the task. The stores notice only its description, so that comes last.
    pub(super) fn create(
        session: &'s Session<'a>,
        archive: &Archive,
        ranges: &[KeyRange],
    ) -> Result<Self> {
        let mut info = StreamBackupTaskInfo::default();
        info.set_name(own_task::NAME.to_owned());
        info.set_storage(archive.backend.clone());
        info.set_start_ts(session.position()?.into_inner());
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

        // After any other error the task may exist, and then needs the barrier.
        match task.save_info() {
            Err(error @ Error::PermissionDenied(_)) => task.stop().and(Err(error)),
            stored => stored.map(|()| task),
        }
    }

    pub(super) fn save_info(&self) -> Result<()> {
        let info = self.info.write_to_bytes();
        let info = info.expect("it has no required field");

        self.session.meta_put(&self.name.info(), &info)
    }

    /// Returns whether `tikv-ctl` has started the task, and not BR.
    pub(crate) fn is_own(&self) -> bool {
        self.name.0 == own_task::NAME
    }

    pub(crate) fn location(&self) -> Location {
        Location::of_task(&self.info)
    }

    /// Fails if the task was stopped. A later one may have its name.
    fn require_running(&self) -> Result<()> {
        match Task::find(self.session)? {
            Some(current) if current.info.start_ts == self.info.start_ts => Ok(()),
            _ => Err(Error::Rejected("the log backup was stopped".to_owned())),
        }
    }

    /// Like [`Session::exclusively`], unless the task was stopped.
    pub(super) fn change<T>(&self, change: impl FnOnce() -> Result<T>) -> Result<T> {
        self.session.exclusively(|| {
            self.require_running()?;
            change()
        })
    }

    /// Returns the flushes that are in the storage by now.
    pub(super) fn chain_lengths(&self) -> Result<ChainLengths> {
        let pairs = self
            .session
            .meta_scan(&own_task::chain_keys(self.info.start_ts))?;

        let flushes = pairs
            .iter()
            .filter_map(|(_, value)| own_task::last_flush(value));
        let flushes = flushes.filter(|flush| flush.number > 0);
        Ok(flushes
            .map(|flush| (flush.chain.name(), flush.number))
            .collect())
    }

    /// Returns the keyspace and the range with which it was started.
    fn scope(&self) -> Result<(Option<String>, KeyRange)> {
        let range = self.ranges()?.into_iter().next().unwrap_or_default();

        let has_keyspaces = self.session.cluster.api_version == ApiVersion::V2;
        let Some(id) = keyspace_id_in(&range.start).filter(|_| has_keyspaces) else {
            return Ok((None, range));
        };

        // The raw keys come first. The end of a keyspace lacks its prefix.
        let prefix = KeyKind::Raw.prefix(id);
        let [start, end] = [&range.start, &range.end].map(|bound| bound.strip_prefix(&prefix[..]));
        let range = KeyRange::new(start.unwrap_or_default(), end.unwrap_or_default());

        let mut keyspaces = self.session.all_keyspaces()?.into_iter();
        let keyspace = keyspaces.find(|keyspace| keyspace.id == id);
        Ok((keyspace.map(|keyspace| keyspace.name), range))
    }

    /// Holds GC while the stores do not: before they have noticed the task, and during a pause.
    pub(super) fn barrier(&self) -> Barrier {
        Barrier::new(self.session, self.name.pause_barrier(), None)
    }

    pub(super) fn ranges(&self) -> Result<Vec<KeyRange>> {
        let pairs = self.session.meta_scan(&self.name.ranges())?;
        Ok(pairs
            .iter()
            .map(|(key, value)| self.name.range_of(key, value))
            .collect())
    }

    pub(super) fn status(&self) -> Result<LogTaskStatus> {
        let session = self.session;
        let stored = session.meta_get(&self.name.global_checkpoint())?;

        // A store writes its error before the pause, so in this order no pause lacks its reason.
        let is_paused = session.meta_get(&self.name.pause())?.is_some();
        let errors = session.meta_scan(&self.name.last_errors())?.into_iter();
        let errors =
            errors.filter_map(|(_, value)| StreamBackupError::parse_from_bytes(&value).ok());
        let describe =
            |error: StreamBackupError| format!("store {}: {}", error.store_id, error.error_message);

        let (keyspace, range) = self.scope()?;
        let schedule = Schedule::of(self)?;

        Ok(LogTaskStatus {
            keyspace,
            range,
            base_interval: schedule.base_interval(),
            retention: schedule.retention(),
            name: self.name.0.clone(),
            storage: external_storage::describe(self.info.get_storage()),
            start_ts: self.info.start_ts.into(),
            checkpoint: log_task::decode_checkpoint(stored.as_deref(), self.info.start_ts),
            now: session.position()?,
            is_paused,
            errors: errors.map(describe).collect(),
        })
    }

    /// Waits until the global checkpoint has reached `ts`. Returns the stores that were responsive.
    pub(super) fn wait_for_checkpoint(&self, ts: TimeStamp) -> Result<BTreeSet<u64>> {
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
            self.require_running()?;
            if status.checkpoint >= ts {
                return Ok(stores);
            }
            require_unpaused(&status)?;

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
    pub(super) fn wait_for_storage(&self, archive: &Archive, ts: TimeStamp) -> Result<()> {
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

            self.require_running()?;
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
                     a directory that all machines share and that belongs to the user or the \
                     group of the stores",
                    archive.name
                )));
            }

            session.sleep(CHECKPOINT_POLL_INTERVAL);
            session.check_stop()?;
        }
    }

    /// Returns the greatest checkpoint that a store has written to the storage.
    pub(crate) fn stored_checkpoint(&self) -> Result<TimeStamp> {
        let claims = self.session.meta_scan(&self.name.storage_checkpoints())?;
        let checkpoints = claims
            .iter()
            .map(|(_, value)| log_task::decode_checkpoint(Some(value), 0));

        Ok(checkpoints.fold(self.info.start_ts.into(), Ord::max))
    }

    /// Gives the stores a limited time to store all changes up to `ts`.
    pub(crate) fn flush_until(&self, ts: TimeStamp) -> Result<()> {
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
        session.meta_delete(&name.schedule())?;
        session.meta_delete(&name.clock_jumps())?;
        session.meta_delete(&name.problem())?;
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

    /// Lets the stores record again, unless GC has passed the checkpoint.
    pub(super) fn unpause(&self, checkpoint: TimeStamp) -> Result<()> {
        self.barrier().hold(self.session, checkpoint)?;

        self.session.meta_delete_all(&self.name.last_errors())?;
        self.session.meta_delete(&self.name.pause())
    }

    /// Leaves it to the stores to hold GC, unless another command has paused the task.
    pub(super) fn release_barrier(&self) -> Result<()> {
        self.change(|| {
            if self.session.meta_get(&self.name.pause())?.is_none() {
                self.barrier().release(self.session);
            }
            Ok(())
        })
    }

    pub(super) fn stop(&self) -> Result<()> {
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

//! Follows the task in PD: starts and stops the recorder, and keeps the store's GC barrier and its
//! copy of the global checkpoint in the storage.
//!
//! It polls, so it needs no care after a lost watch or a new PD leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_version::ApiVersion;
use cluster_control::encryption::{BACKUP_NEEDS_KEY, is_plaintext};
use cluster_control::log_task::LONG_BARRIER_TTL;
use cluster_control::{KeyspaceDefinition, log_task};
use engine_traits::KvEngine;
use external_storage::{Error as StorageError, ExternalStorage};
use futures::FutureExt as _;
use futures::channel::mpsc::unbounded;
use futures::future::select;
use kvproto::brpb::StreamBackupError;
use log_format::objects::{ChainId, Checkpoint, CheckpointForm, KEYSPACE_DIRECTORY};
use log_format::{Error as LogError, seal_document};
use pd_client::{GcScope, PdClient as _, Result};
use protobuf::Message as _;
use runtime::{Instant, JoinHandle, ShutdownTrigger, shutdown_pair};
use txn_types::{KeyRange, TimeStamp};

use crate::flush::{check_destination, new_iv, open_storage};
use crate::history::{self, Obstacle};
use crate::recorder::{self, Assignment, Failure};
use crate::shared::Shared;
use crate::task::Task;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The same while there is no task.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The store's barrier outlasts a long outage of the advancer, but not a store that is gone.
const BARRIER_TTL: Duration = Duration::from_secs(2 * 60 * 60);
/// It is renewed this often while the global checkpoint stands still.
const BARRIER_RENEW_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// A running recorder. Dropping this stops it.
struct Recording {
    global_checkpoint: Arc<AtomicU64>,
    ended: JoinHandle<std::result::Result<(), Failure>>,
    _stop: ShutdownTrigger,
}

enum Activity {
    /// The task is new or paused.
    Idle,
    Recording(Recording),
    /// The task must be paused for this reason, which PD has not recorded yet.
    Failed(String),
}

/// The store's work on one task.
struct Duty {
    task: Arc<Task>,
    activity: Activity,
    /// The checkpoint for which the barrier was last set, and when.
    barrier: Option<(TimeStamp, Instant)>,
    /// The checkpoint in the storage, and the write of a newer one.
    stored_checkpoint: TimeStamp,
    storing: Option<JoinHandle<Stored>>,
    /// Whether the storage has rejected the last of those writes.
    is_storage_failing: bool,
}

/// The outcome of a write of the global checkpoint to the storage.
enum Stored {
    Done(TimeStamp),
    StorageFailed(LogError),
    /// The store may not use the storage, which no retry changes.
    Forbidden(String),
    PdUnavailable,
}

struct Supervisor<E: KvEngine> {
    shared: Arc<Shared<E>>,
    duty: Option<Duty>,
}

pub(crate) async fn run<E: KvEngine>(shared: Arc<Shared<E>>) {
    let shutdown = shared.parts.shutdown.wait();
    let timer = shared.runtime().timer.clone();
    let mut supervisor = Supervisor { shared, duty: None };

    let work = async move {
        loop {
            // The heartbeats log it if PD is unavailable.
            if let Err(error) = supervisor.poll().await {
                tracing::debug!(%error, "failed to follow the task of the log backup");
            }

            match supervisor.duty {
                Some(_) => timer.sleep(POLL_INTERVAL).await,
                None => timer.sleep(IDLE_POLL_INTERVAL).await,
            }
        }
    };
    select(shutdown, Box::pin(work)).await;
}

impl<E: KvEngine> Supervisor<E> {
    async fn poll(&mut self) -> Result<()> {
        let shared = &self.shared;
        let info = Task::find(&shared.parts.pd).await?;

        if let Some(duty) = &mut self.duty
            && info.as_ref() != Some(&duty.task.info)
        {
            duty.end(shared).await?;
            tracing::info!(task = duty.task.name.0, "log backup stopped");
            self.duty = None;
        }

        let duty = match (&mut self.duty, info) {
            (Some(duty), _) => duty,
            (None, None) => return Ok(()),
            (none, Some(info)) => none.insert(Duty {
                task: Arc::new(Task::load(&shared.parts.pd, info).await?),
                activity: Activity::Idle,
                barrier: None,
                stored_checkpoint: TimeStamp::zero(),
                storing: None,
                is_storage_failing: false,
            }),
        };
        duty.poll(shared).await
    }
}

/// Under API V2 a task may have keys of any keyspace, and a keyspace may have its own safe point.
fn gc_scope<E: KvEngine>(shared: &Shared<E>) -> GcScope {
    match shared.parts.hub.parts().api_version {
        ApiVersion::V2 => GcScope::Global,
        _ => GcScope::Common,
    }
}

impl Duty {
    async fn poll<E: KvEngine>(&mut self, shared: &Arc<Shared<E>>) -> Result<()> {
        let pd = &shared.parts.pd;
        let checkpoint = self.task.global_checkpoint(pd).await?;

        // Until the checkpoint first advances, it has waited for no lock.
        if self.task.is_own() && checkpoint.into_inner() > self.task.info.start_ts {
            shared
                .parts
                .hub
                .set_commit_floor(checkpoint, &self.task.ranges);
        }

        if let Activity::Recording(recording) = &mut self.activity
            && let Some(ended) = (&mut recording.ended).now_or_never()
        {
            let failure = ended.ok().and_then(std::result::Result::err);
            self.stop_recording(shared);
            self.activity = after_failure(failure, checkpoint);
        }
        if let Activity::Failed(reason) = &self.activity {
            self.pause_task(shared, reason, checkpoint).await?;
            self.activity = Activity::Idle;
        }

        if self.task.is_paused(pd).await? {
            self.stop_recording(shared);
            return Ok(());
        }

        self.hold_gc(shared, checkpoint).await?;
        self.store_checkpoint(shared, checkpoint);
        match &self.activity {
            Activity::Recording(recording) => {
                let known = &recording.global_checkpoint;
                known.fetch_max(checkpoint.into_inner(), Ordering::Relaxed);
            }
            Activity::Idle => self.activity = self.start_recording(shared, checkpoint).await?,
            // The next poll pauses the task.
            Activity::Failed(_) => {}
        }
        Ok(())
    }

    async fn start_recording<E: KvEngine>(
        &self,
        shared: &Arc<Shared<E>>,
        checkpoint: TimeStamp,
    ) -> Result<Activity> {
        if let Some(problem) = self.task.problem() {
            return Ok(Activity::Failed(problem.to_owned()));
        }
        if shared.parts.needs_key && is_plaintext(self.task.cipher()) {
            return Ok(Activity::Failed(BACKUP_NEEDS_KEY.to_owned()));
        }

        let pd = &shared.parts.pd;
        let pause_guard = self.task.name.pause_guard(shared.store_id);
        pd.delete_gc_barrier(gc_scope(shared), &pause_guard).await?;

        let chain = ChainId {
            began_at: pd.get_tso(1).await?,
            store: shared.store_id as u32,
        };
        let global_checkpoint = Arc::new(AtomicU64::new(checkpoint.into_inner()));
        let (requester, flush_requests) = unbounded();
        let (stop_trigger, stop) = shutdown_pair();

        let assignment = Assignment {
            task: self.task.clone(),
            chain,
            global_checkpoint: global_checkpoint.clone(),
            flush_requests,
            stop,
        };
        let record = recorder::run(shared.clone(), assignment);
        shared.state.lock().flush_requests = Some(requester);

        tracing::info!(task = self.task.name.0, %checkpoint, "log backup started");
        Ok(Activity::Recording(Recording {
            global_checkpoint,
            ended: shared
                .runtime()
                .spawner
                .spawn_dedicated("log-backup", record),
            _stop: stop_trigger,
        }))
    }

    fn stop_recording<E: KvEngine>(&mut self, shared: &Shared<E>) {
        self.activity = Activity::Idle;

        let mut state = shared.state.lock();
        state.flush_requests = None;
        state.flushed.clear();
    }

    async fn hold_gc<E: KvEngine>(
        &mut self,
        shared: &Shared<E>,
        checkpoint: TimeStamp,
    ) -> Result<()> {
        let now = shared.runtime().clock.now();
        let is_current = |(ts, set_at)| ts == checkpoint && now < set_at + BARRIER_RENEW_INTERVAL;
        if self.barrier.is_some_and(is_current) {
            return Ok(());
        }

        // If GC has passed the checkpoint, the subscriptions find that out.
        let id = self.task.name.store_barrier(shared.store_id);
        let pd = &shared.parts.pd;
        pd.set_gc_barrier(gc_scope(shared), &id, checkpoint.prev(), BARRIER_TTL)
            .await?;

        self.barrier = Some((checkpoint, now));
        Ok(())
    }

    /// Starts to write the checkpoint to the storage, which may hang, unless a write is running.
    fn store_checkpoint<E: KvEngine>(&mut self, shared: &Arc<Shared<E>>, checkpoint: TimeStamp) {
        if let Some(storing) = &mut self.storing {
            let Some(stored) = storing.now_or_never() else {
                return;
            };
            self.storing = None;

            match stored {
                Ok(Stored::Done(ts)) => {
                    self.stored_checkpoint = ts;
                    self.is_storage_failing = false;
                }
                Ok(Stored::Forbidden(reason)) => {
                    self.stop_recording(shared);
                    self.activity = Activity::Failed(reason);
                    return;
                }
                // Each poll tries again, so only the first failure is logged.
                Ok(Stored::StorageFailed(error)) if !self.is_storage_failing => {
                    tracing::warn!(%error, "failed to write the checkpoint of the log backup");
                    self.is_storage_failing = true;
                }
                _ => {}
            }
        }
        if checkpoint <= self.stored_checkpoint {
            return;
        }

        let store = store_checkpoint(shared.clone(), self.task.clone(), checkpoint);
        self.storing = Some(
            shared
                .runtime()
                .spawner
                .spawn_dedicated("log-checkpoint", store),
        );
    }

    /// The barrier comes first, so that the paused task can always be resumed for a day.
    async fn pause_task<E: KvEngine>(
        &self,
        shared: &Shared<E>,
        reason: &str,
        checkpoint: TimeStamp,
    ) -> Result<()> {
        let pd = &shared.parts.pd;
        let name = &self.task.name;

        let guard = name.pause_guard(shared.store_id);
        pd.set_gc_barrier(
            gc_scope(shared),
            &guard,
            checkpoint.prev(),
            LONG_BARRIER_TTL,
        )
        .await?;

        let mut error = StreamBackupError::default();
        error.set_happen_at(shared.runtime().clock.unix_millis());
        error.set_error_code("KV:LogBackup:Other".to_owned());
        error.set_error_message(reason.to_owned());
        error.set_store_id(shared.store_id);
        let error = error.write_to_bytes().expect("it has no required field");

        pd.meta_put(&name.last_error(shared.store_id), error)
            .await?;
        pd.meta_put(&name.pause(), Vec::new()).await?;

        tracing::error!(task = name.0, reason, "paused the log backup");
        Ok(())
    }

    async fn end<E: KvEngine>(&mut self, shared: &Shared<E>) -> Result<()> {
        self.stop_recording(shared);
        shared.parts.hub.set_commit_floor(TimeStamp::zero(), &[]);

        let name = &self.task.name;
        for id in [
            name.store_barrier(shared.store_id),
            name.pause_guard(shared.store_id),
        ] {
            let pd = &shared.parts.pd;
            pd.delete_gc_barrier(gc_scope(shared), &id).await?;
        }
        Ok(())
    }
}

fn after_failure(failure: Option<Failure>, global_checkpoint: TimeStamp) -> Activity {
    match failure {
        Some(Failure::Flush(reason)) => Activity::Failed(reason),
        Some(Failure::Compacted(compacted)) if compacted.safe_point > global_checkpoint => {
            Activity::Failed(format!(
                "GC has reached {}, beyond the checkpoint {global_checkpoint}: start a new log",
                compacted.safe_point
            ))
        }
        // The recorder's checkpoint was merely out of date.
        Some(Failure::Compacted(_)) | None => Activity::Idle,
    }
}

async fn store_checkpoint<E: KvEngine>(
    shared: Arc<Shared<E>>,
    task: Arc<Task>,
    ts: TimeStamp,
) -> Stored {
    let storage = match open_storage(&shared, &task) {
        Ok(storage) => storage,
        Err(LogError::Storage(error @ StorageError::PermissionDenied(_))) => {
            return Stored::Forbidden(error.to_string());
        }
        Err(error) => return Stored::StorageFailed(error),
    };

    match write_checkpoint(&shared, &task, &*storage, ts).await {
        Ok(()) => Stored::Done(ts),
        Err(Obstacle::Diverged) => Stored::Forbidden(history::DIVERGED.to_owned()),
        Err(Obstacle::Storage(error)) => Stored::StorageFailed(error),
        Err(Obstacle::PdUnavailable) => Stored::PdUnavailable,
    }
}

/// Step 2 of [`log_format::own_task`].
async fn write_checkpoint<E: KvEngine>(
    shared: &Shared<E>,
    task: &Task,
    storage: &dyn ExternalStorage,
    ts: TimeStamp,
) -> std::result::Result<(), Obstacle> {
    let pd = &shared.parts.pd;

    let mut last_flushes = task.last_flushes(pd).await?;
    last_flushes.retain(|flush| flush.number > 0);

    let form = if task.is_own() {
        check_destination(task, storage)?;
        history::check(shared, task, storage).await?;
        write_keyspaces(shared, task, storage).await?;
        CheckpointForm::Checksummed
    } else {
        CheckpointForm::Plain
    };
    Checkpoint { ts, last_flushes }.write(storage, shared.store_id, form)?;

    let key = task.name.storage_checkpoint(shared.store_id);
    Ok(pd.meta_put(&key, log_task::encode_checkpoint(ts)).await?)
}

/// Names the keyspaces of a log of the whole cluster, before a checkpoint offers their keys.
async fn write_keyspaces<E: KvEngine>(
    shared: &Shared<E>,
    task: &Task,
    storage: &dyn ExternalStorage,
) -> std::result::Result<(), Obstacle> {
    let has_keyspaces = shared.parts.hub.parts().api_version == ApiVersion::V2;
    if !has_keyspaces || task.ranges != [KeyRange::default()] {
        return Ok(());
    }

    let mut keyspaces = Vec::new();
    for keyspace in shared.parts.pd.all_keyspaces().await? {
        keyspaces.push((KeyspaceDefinition::of(&keyspace), keyspace.created_at));
    }

    let sealed = seal_document(&keyspaces, task.cipher(), new_iv(&shared.runtime().rng))?;
    let name = format!("{KEYSPACE_DIRECTORY}/{}", shared.store_id);
    Ok(storage.write_all(&name, &sealed).map_err(LogError::from)?)
}

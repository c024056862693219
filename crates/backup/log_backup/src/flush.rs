//! Writes a sealed buffer: its data objects, then its metadata, then the head of its chain.
//!
//! All of it blocks, so it runs on a thread of its own.

use std::sync::Arc;
use std::time::Duration;

use engine_traits::KvEngine;
use external_storage::{ExternalStorage, IV_BYTES};
use futures::future::{Either, select};
use kvproto::brpb::{DataFileGroup, MetaVersion, Metadata};
use kvproto::metapb::RegionEpoch;
use log_format::objects::{ChainId, FlushId};
use log_format::{
    Error, Result, encode_metadata, own_task, set_copy_number, set_prior_checkpoint, set_term,
};
use runtime::{Rng, Shutdown};
use txn_types::TimeStamp;

use crate::buffer::Buffer;
use crate::history::{self, Obstacle};
use crate::metrics;
use crate::shared::Shared;
use crate::task::Task;

/// The task is paused after this many failures in a row.
const ATTEMPTS_MAX: usize = 30;
/// The same for a new log that the store may not access: `log start` is waiting, and no retry gives
/// the permission. The second attempt is for a directory that another store is still sharing.
const DENIED_START_ATTEMPTS_MAX: usize = 2;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(crate) fn open_storage<E: KvEngine>(
    shared: &Shared<E>,
    task: &Task,
) -> Result<Arc<dyn ExternalStorage>> {
    let policy = &shared.parts.policy;
    Ok(shared
        .storages
        .open_for_client(policy, task.info.get_storage())?)
}

pub(crate) fn new_iv(rng: &Rng) -> [u8; IV_BYTES] {
    let mut iv = [0; IV_BYTES];
    rng.fill(&mut iv);
    iv
}

/// Records a new chain of `tikv-ctl`'s task, and retries for a while. The store must publish no
/// checkpoint before: PD's would soon pass that of another history, and so hide it.
pub(crate) async fn begin_chain<E: KvEngine>(
    shared: &Shared<E>,
    task: &Task,
    chain: ChainId,
    global_checkpoint: TimeStamp,
) -> std::result::Result<(), String> {
    let is_new_log = global_checkpoint.into_inner() == task.info.start_ts;
    let mut failures = 0;

    loop {
        let attempt = async {
            let storage = open_storage(shared, task)?;
            check_destination(task, &*storage)?;
            history::check(shared, task, &*storage).await?;

            let no_flush = FlushId { chain, number: 0 };
            task.record_flush(&shared.parts.pd, no_flush).await?;
            Ok(chain.write_start(&*storage, global_checkpoint)?)
        };

        match attempt.await {
            Ok(()) => return Ok(()),
            Err(Obstacle::Diverged) => return Err(history::DIVERGED.to_owned()),
            Err(Obstacle::PdUnavailable) => {}
            Err(Obstacle::Storage(error)) => {
                metrics::FAILURES.inc();
                failures += 1;

                let attempts_max = if is_new_log && is_denied(&error) {
                    DENIED_START_ATTEMPTS_MAX
                } else {
                    ATTEMPTS_MAX
                };
                if is_final(&error) || failures >= attempts_max {
                    return Err(error.to_string());
                }
            }
        }
        shared.runtime().timer.sleep(RETRY_PAUSE).await;
    }
}

fn final_error(reason: &str) -> Error {
    external_storage::Error::Invalid(reason.to_owned()).into()
}

fn is_final(error: &Error) -> bool {
    matches!(error, Error::Storage(external_storage::Error::Invalid(_)))
}

fn is_denied(error: &Error) -> bool {
    matches!(
        error,
        Error::Storage(external_storage::Error::PermissionDenied(_))
    )
}

/// How far the log had got when a buffer was sealed.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    /// Every commit up to here in this store's regions is in the buffer or in an earlier flush.
    pub(crate) resolved_ts: TimeStamp,
    pub(crate) global_checkpoint: TimeStamp,
}

/// Writes `buffer`, and retries for a while.
pub(crate) async fn write<E: KvEngine>(
    shared: Arc<Shared<E>>,
    task: Arc<Task>,
    id: FlushId,
    buffer: Buffer,
    progress: Progress,
    stop: Shutdown,
) -> Result<()> {
    let runtime = shared.runtime();
    let costs_times = buffer
        .annex
        .gaps
        .iter()
        .any(|gap| gap.complete_until + 1 < gap.ts);
    let objects = encode(&task, shared.store_id, id, buffer, progress, &runtime.rng)?;

    let attempt = || async {
        let storage = open_storage(&shared, &task)?;
        check_destination(&task, &*storage)?;

        if costs_times {
            history::check_all_stores(&shared, &task, &*storage).await?;
        }

        for (name, bytes) in &objects {
            storage.write_all(name, bytes).map_err(Error::from)?;
        }
        Ok(id.write_head(&*storage)?)
    };

    let mut attempts = 0;
    while let Err(obstacle) = attempt().await {
        let error = match obstacle {
            Obstacle::Storage(error) => error,
            Obstacle::Diverged => return Err(final_error(history::DIVERGED)),
            Obstacle::PdUnavailable if stop.is_triggered() => {
                return Err(final_error("the log has stopped while PD was unavailable"));
            }
            Obstacle::PdUnavailable => {
                runtime.timer.sleep(RETRY_PAUSE).await;
                continue;
            }
        };
        metrics::FAILURES.inc();
        attempts += 1;

        if is_final(&error) || attempts == ATTEMPTS_MAX || stop.is_triggered() {
            return Err(error);
        }

        tracing::warn!(%error, attempts, "failed to flush the log backup, retrying");
        if let Either::Left(_) = select(stop.wait(), runtime.timer.sleep(RETRY_PAUSE)).await {
            return Err(error);
        }
    }

    let (_metadata, data_objects) = objects.split_last().expect("a flush has its metadata");
    metrics::FLUSHED_BYTES.inc_by(
        data_objects
            .iter()
            .map(|(_, bytes)| bytes.len() as u64)
            .sum(),
    );

    // An outage of PD is no reason to pause the task. The heartbeats log it.
    while let Err(error) = task.record_flush(&shared.parts.pd, id).await {
        if let Either::Left(_) = select(stop.wait(), runtime.timer.sleep(RETRY_PAUSE)).await {
            let reason = format!("the log has stopped before PD recorded a flush: {error}");
            return Err(final_error(&reason));
        }
    }
    Ok(())
}

/// Keeps objects out of a directory that only has the log's name, such as a bare mount point.
pub(crate) fn check_destination(task: &Task, storage: &dyn ExternalStorage) -> Result<()> {
    if !task.is_own() || storage.read_all(own_task::CATALOG)?.is_some() {
        return Ok(());
    }

    Err(Error::Damaged(format!(
        "{} is missing in {}: a log needs an object store, or a directory that all machines share",
        own_task::CATALOG,
        external_storage::describe(task.info.get_storage())
    )))
}

/// Returns the names and bytes of the objects. The metadata is the last.
fn encode(
    task: &Task,
    store_id: u64,
    id: FlushId,
    buffer: Buffer,
    progress: Progress,
    rng: &Rng,
) -> Result<Vec<(String, Vec<u8>)>> {
    let resolved_ts = progress.resolved_ts.into_inner();
    let mut of_schema = (DataFileGroup::default(), Vec::new());
    let mut of_data = (DataFileGroup::default(), Vec::new());

    for ((source, kind), builder) in buffer.pieces {
        let iv = new_iv(rng);
        let (bytes, mut info) = builder.seal(task.info.compression_type, task.cipher(), iv)?;

        let (group, object) = match kind.is_schema {
            true => &mut of_schema,
            false => &mut of_data,
        };
        let mut epoch = RegionEpoch::default();
        epoch.set_version(source.version);

        info.set_range_offset(object.len() as u64);
        info.set_range_length(bytes.len() as u64);
        info.set_region_id(source.region_id.cast_signed());
        info.set_resolved_ts(resolved_ts);
        info.region_epoch.push(epoch);
        set_term(&mut info, source.term);
        if let Some(number) = source.copy_number {
            set_copy_number(&mut info, number);
        }

        // The metadata is not encrypted, and only BR needs these keys.
        if task.is_own() && info.has_file_encryption_info() {
            info.clear_start_key();
            info.clear_end_key();
        }

        object.extend(bytes);
        group.data_files_info.push(info);
    }

    let mut metadata = Metadata::default();
    let mut objects = Vec::new();
    for (is_schema, (mut group, object)) in [(true, of_schema), (false, of_data)] {
        let pieces = || group.data_files_info.iter();
        let Some(min_ts) = pieces().map(|piece| piece.min_ts).min() else {
            continue;
        };
        let max_ts = pieces().map(|piece| piece.max_ts).fold(min_ts, u64::max);

        group.set_path(id.data_name(store_id, is_schema, min_ts, max_ts));
        group.set_min_ts(min_ts);
        group.set_max_ts(max_ts);
        group.set_min_resolved_ts(resolved_ts);
        group.set_length(object.len() as u64);

        objects.push((group.path.clone(), object));
        metadata.file_groups.push(group);
    }

    // The annex and the end of a copy count like entries, so that no truncation comes too early.
    let groups = metadata
        .file_groups
        .iter()
        .flat_map(|group| [group.min_ts, group.max_ts]);
    let timestamps = groups.chain(buffer.annex.timestamps());
    let min_ts = timestamps.clone().min().unwrap_or_default();
    let max_ts = timestamps.fold(buffer.copied_until, u64::max);

    metadata.set_meta_version(MetaVersion::V2);
    metadata.set_store_id(store_id.cast_signed());
    metadata.set_resolved_ts(resolved_ts);
    metadata.set_min_ts(min_ts);
    metadata.set_max_ts(max_ts);
    buffer
        .annex
        .attach(&mut metadata, task.cipher(), new_iv(rng))?;
    set_prior_checkpoint(&mut metadata, progress.global_checkpoint);

    objects.push((id.metadata_name(resolved_ts), encode_metadata(&metadata)));
    Ok(objects)
}

#[cfg(test)]
mod tests {
    use cluster_control::log_task::TaskName;
    use kvproto::brpb::StreamBackupTaskInfo;

    use external_storage::{Environment, Opener, Retry};
    use runtime::Stepper;

    use super::*;

    #[test]
    fn store_rejects_a_bare_mount_point_as_the_destination() {
        let mount_point = tempfile::tempdir().unwrap();
        let backend = external_storage::parse_url(mount_point.path().to_str().unwrap()).unwrap();
        let retry = Retry::new(&Stepper::new(0).runtime(), Default::default());
        let storage = Opener::new(Environment::of_process(), retry)
            .open(&backend)
            .unwrap();

        let mut info = StreamBackupTaskInfo::default();
        info.set_storage(backend);

        let task_named = |name: &str| Task {
            name: TaskName(name.to_owned()),
            info: info.clone(),
            ranges: Vec::new(),
        };

        let task = task_named(own_task::NAME);
        let result = check_destination(&task, &*storage);
        assert!(matches!(result, Err(Error::Damaged(_))), "{result:?}");

        // BR writes no catalog, so the store cannot require one for a task of BR.
        check_destination(&task_named("task-of-br"), &*storage).unwrap();

        // The catalog reappears when the operator mounts the volume.
        storage.write_all(own_task::CATALOG, b"{}").unwrap();
        check_destination(&task, &*storage).unwrap();
    }
}

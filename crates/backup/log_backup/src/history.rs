//! Keeps a cluster from writing into a log that has gone on without it.
//!
//! A cluster that returns to a copy of its disks, and a clone, still have the task in PD. But the
//! storage then has something that their PD does not know. A store records its chain in PD before
//! it does so in the storage, and stores only checkpoints that PD has. So in one history, whatever
//! is read from the storage is found in PD afterwards.

use engine_traits::KvEngine;
use external_storage::ExternalStorage;
use log_format::objects;
use log_format::objects::{ChainId, Checkpoint};

use crate::shared::Shared;
use crate::task::Task;

/// The reason with which a store pauses the task.
pub(crate) const DIVERGED: &str = "the log has another history than this cluster, which is a clone \
    or has returned to an earlier state: stop the log, and start one in a new destination";

/// Why a store may not write to the log now.
pub(crate) enum Obstacle {
    Diverged,
    Storage(log_format::Error),
    PdUnavailable,
}

impl From<log_format::Error> for Obstacle {
    fn from(error: log_format::Error) -> Obstacle {
        Obstacle::Storage(error)
    }
}

/// The heartbeats log it if PD is unavailable.
impl From<pd_client::Error> for Obstacle {
    fn from(_: pd_client::Error) -> Obstacle {
        Obstacle::PdUnavailable
    }
}

/// Compares the storage of `tikv-ctl`'s task with PD. It blocks.
pub(crate) async fn check<E: KvEngine>(
    shared: &Shared<E>,
    task: &Task,
    storage: &dyn ExternalStorage,
) -> Result<(), Obstacle> {
    let stored_checkpoint = Checkpoint::ts_of_store(storage, shared.store_id)?;
    let stored_chains = objects::started_chains(storage)?;

    let pd = &shared.parts.pd;
    let checkpoint = task.global_checkpoint(pd).await?;
    let last_flushes = task.last_flushes(pd).await?;

    // A task that has failed to start may have left older chains in the same destination.
    let is_foreign = |chain: &ChainId| {
        chain.began_at.into_inner() > task.info.start_ts
            && last_flushes.iter().all(|flush| flush.chain != *chain)
    };
    if stored_checkpoint > checkpoint || stored_chains.iter().any(is_foreign) {
        return Err(Obstacle::Diverged);
    }
    Ok(())
}

/// Compares the checkpoints of all stores with PD. It blocks.
///
/// A recovery may leave a PD that is behind the lost stores. The report of its gap would then take
/// the times from the log that only the log still has.
pub(crate) async fn check_all_stores<E: KvEngine>(
    shared: &Shared<E>,
    task: &Task,
    storage: &dyn ExternalStorage,
) -> Result<(), Obstacle> {
    let stored = objects::read_checkpoints(storage)?;
    let checkpoint = task.global_checkpoint(&shared.parts.pd).await?;

    match stored.values().any(|stored| stored.ts > checkpoint) {
        true => Err(Obstacle::Diverged),
        false => Ok(()),
    }
}

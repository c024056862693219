//! Destroys replicas, any number of them with two fsyncs.
//!
//! One synced batch writes the tombstones and deletes the data. The logs are deleted afterwards: a
//! restart that finds a log beside a tombstone repeats the task.

use engine_traits::{KvEngine, WriteOptions};
use kvproto::metapb::Region;
use kvproto::raft_serverpb::{PeerState, RegionLocalState};
use raft_log_engine::{Durability, LogBatch, LogChange, RaftLog};

use crate::{Result, snapshot, states};

/// A replica to destroy.
#[derive(Debug)]
pub(crate) struct Destroy {
    /// The region as its tombstone records it. It has no epoch if the peer was uninitialized.
    pub(crate) region: Region,
    /// The log of an uninitialized peer holds only its vote, and is kept.
    pub(crate) keeps_log: bool,
}

impl Destroy {
    /// Returns the region, unless the replica had no data.
    pub(super) fn data(&self) -> Option<&Region> {
        self.region.has_region_epoch().then_some(&self.region)
    }
}

pub(crate) fn destroy_all(
    replicas: &[Destroy],
    engine: &impl KvEngine,
    log: &impl RaftLog,
) -> Result<()> {
    let mut batch = engine.write_batch();
    let mut logs = LogBatch::default();
    for replica in replicas {
        let region_id = replica.region.get_id();
        let mut state = RegionLocalState::default();
        state.set_state(PeerState::Tombstone);
        state.set_region(replica.region.clone());
        states::put_region_state(&mut batch, &state)?;
        states::delete_apply_state(&mut batch, region_id);
        snapshot::forget_restore(region_id, &mut batch);
        if let Some(region) = replica.data() {
            snapshot::clear(region, &mut batch);
        }
        if !replica.keeps_log {
            logs.push(region_id, LogChange::Remove);
        }
    }
    if logs.is_empty() {
        return Ok(engine.write(batch, &WriteOptions::default())?);
    }
    engine.write(batch, &WriteOptions::SYNCED)?;
    Ok(log.write(logs, Durability::Synced)?)
}

//! Destroys replicas, any number of them with two fsyncs.
//!
//! One synced batch writes the tombstones and deletes the data. The logs are deleted afterwards: a
//! restart that finds a log beside a tombstone repeats the task.

use engine_traits::{KvEngine, WriteOptions};
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::{PeerState, RegionLocalState};
use raft_log_engine::{Durability, LogBatch, LogChange, RaftLog};

use crate::{Result, snapshot, states};

/// A replica to destroy.
#[derive(Debug)]
pub(crate) struct Destroy {
    /// The region as its tombstone records it. It has no epoch if the peer was uninitialized.
    pub(crate) region: Region,
    /// The log of an uninitialized peer holds only its vote, and is kept.
    pub(crate) keeps_log: bool,
    /// The target of the merge that has ended the region, for other replicas that have missed it.
    pub(crate) merged_into: Option<Region>,
    /// The tombstone is written, and the data is gone or belongs to another region.
    pub(crate) has_only_log: bool,
}

impl Destroy {
    pub(crate) fn of(region: Region) -> Destroy {
        Destroy {
            region,
            keeps_log: false,
            merged_into: None,
            has_only_log: false,
        }
    }

    pub(crate) fn log_of(region_id: u64) -> Destroy {
        let mut region = Region::default();
        region.set_id(region_id);
        Destroy {
            has_only_log: true,
            ..Destroy::of(region)
        }
    }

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
        if let Some(target) = &replica.merged_into {
            state.mut_merge_state().set_target(target.clone());
        }
        if !replica.has_only_log {
            states::put_region_state(&mut batch, &state)?;
        }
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

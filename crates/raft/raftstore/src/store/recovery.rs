//! The store's side of an unsafe recovery, which PD plans and drives.
//!
//! A region that has lost its quorum is not repaired under its id. Its best replica is replaced by
//! new regions with one peer each, which take over the data in place. So no replica that missed the
//! recovery can ever vote in them. One synced write creates the new regions and the tombstone of
//! the replica, and the tombstone has no epoch, so that its removal deletes no data.

use engine_traits::{KvEngine, WriteOptions};
use kvproto_messages::metapb::{PeerRole, Region};
use kvproto_messages::raft_serverpb::{PeerState, RegionLocalState};
use raft_log_engine::RaftLog;

use super::{PeerTable, Shard};
use crate::meta::range_of;
use crate::peer::{Peer, ReplicaReport};
use crate::tasks::unless_full;
use crate::{Result, snapshot, states};

/// One step of an unsafe recovery.
#[derive(Clone, Debug, PartialEq)]
pub enum RecoveryStep {
    /// Stops the peer of this region from taking part in Raft.
    Fence(u64),
    /// Commits and applies the whole log of the fenced peer of this region.
    ApplyLog(u64),
    /// Creates new regions whose only peer is on this store.
    Rebuild {
        /// The region of the fenced peer whose data they take over. Without one they are empty.
        source: Option<u64>,
        /// The new regions, in key order.
        regions: Vec<Region>,
    },
    /// Destroys the fenced peer of this region.
    Destroy(u64),
}

impl RecoveryStep {
    /// Returns the region whose shard executes the step.
    #[must_use]
    pub fn region_id(&self) -> u64 {
        match self {
            RecoveryStep::Fence(id) | RecoveryStep::ApplyLog(id) | RecoveryStep::Destroy(id) => *id,
            RecoveryStep::Rebuild { source, regions } => {
                source.unwrap_or_else(|| regions.first().map_or(0, Region::get_id))
            }
        }
    }
}

pub(super) fn report_of(peer: &Peer<impl RaftLog>, engine: &impl KvEngine) -> ReplicaReport {
    let mut report = peer.replica_report();

    // A recovery gets only what a quarantined replica has applied. Applied entries are committed,
    // so their indexes compare without a term.
    if report.is_quarantined {
        let state = states::apply_state(engine, peer.region().get_id());
        let state = state.ok().flatten().unwrap_or_default();

        report.last_entry = (0, state.get_applied_index());
    }
    report
}

/// Returns whether the range of `peer` may be about to change.
pub(super) fn is_changing(peer: &Peer<impl RaftLog>) -> bool {
    // The log that a fenced peer applies may have splits and merges.
    let is_replaying =
        peer.is_fenced() && !peer.is_quarantined() && (peer.is_applying() || peer.has_work());

    peer.is_restoring() || is_replaying
}

/// New regions that take over the data of `source`, or that are empty without one.
pub(super) struct Rebuild {
    pub(super) source: Option<u64>,
    pub(super) regions: Vec<Region>,
}

/// The rebuilds that one synced write makes durable.
pub(super) struct RebuildBatch<E: KvEngine> {
    shard: Shard,
    engine: E,
    batch: E::WriteBatch,
    rebuilds: Vec<Rebuild>,
}

impl<E: KvEngine> RebuildBatch<E> {
    pub(super) fn new(shard: &Shard, engine: &E) -> Self {
        RebuildBatch {
            shard: shard.clone(),
            engine: engine.clone(),
            batch: engine.write_batch(),
            rebuilds: Vec::new(),
        }
    }

    pub(super) fn has_source(&self, region_id: u64) -> bool {
        self.rebuilds
            .iter()
            .any(|rebuild| rebuild.source == Some(region_id))
    }

    /// Reserves the ids of the new regions and adds their states, unless the rebuild is invalid.
    pub(super) fn add(&mut self, rebuild: Rebuild, peers: &PeerTable<impl RaftLog>) -> Result<()> {
        let source = rebuild.source.and_then(|region_id| peers.get(region_id));
        if rebuild.source.is_some() && !source.is_some_and(is_idle_and_fenced) {
            return Ok(());
        }

        let whole = source.map_or_else(Region::default, |peer| peer.region().clone());
        let Some(rest) = rest_of(&whole, &rebuild.regions) else {
            return Ok(());
        };

        for region in &rebuild.regions {
            let region_id = region.get_id();
            let is_new = region_id != 0
                && peers.get(region_id).is_none()
                && states::region_state(&self.engine, region_id)?.is_none();

            if !is_new || !self.is_sole_voter_of(region) {
                return Ok(());
            }
        }

        let ranges = rebuild
            .regions
            .iter()
            .map(|region| (region.get_id(), range_of(region)));
        if !self
            .shard
            .meta()
            .begin_rebuild(rebuild.source, ranges.collect())
        {
            return Ok(());
        }

        for region in &rebuild.regions {
            states::put_new_region(&mut self.batch, region)?;
        }
        if rebuild.source.is_some() {
            self.retire_source(whole, &rest)?;
        }

        self.rebuilds.push(rebuild);
        Ok(())
    }

    /// Writes the tombstone of `source`, and deletes the `rest` of its data, which no new region
    /// takes over.
    fn retire_source(&mut self, mut source: Region, rest: &[Region]) -> Result<()> {
        for range in rest {
            snapshot::clear(range, &mut self.batch);
        }

        let source_id = source.get_id();
        source.clear_region_epoch();

        let mut tombstone = RegionLocalState::default();
        tombstone.set_state(PeerState::Tombstone);
        tombstone.set_region(source);

        states::put_region_state(&mut self.batch, &tombstone)?;
        states::delete_apply_state(&mut self.batch, source_id);
        Ok(())
    }

    fn is_sole_voter_of(&self, region: &Region) -> bool {
        let [member] = region.get_peers() else {
            return false;
        };

        member.get_id() != 0
            && member.get_store_id() == self.shard.store_id()
            && member.get_role() == PeerRole::Voter
    }

    /// Writes the batch, and returns its rebuilds. On a full disk they are cancelled instead.
    pub(super) fn write(self) -> Result<Vec<Rebuild>> {
        if self.rebuilds.is_empty() {
            return Ok(Vec::new());
        }

        let written = self.engine.write(self.batch, &WriteOptions::SYNCED);
        if unless_full(written.map_err(Into::into))? {
            return Ok(self.rebuilds);
        }

        for rebuild in &self.rebuilds {
            self.shard.meta().cancel_rebuild(&rebuild.regions);
        }
        Ok(Vec::new())
    }
}

fn is_idle_and_fenced(peer: &Peer<impl RaftLog>) -> bool {
    peer.is_fenced()
        && peer.is_initialized()
        && !peer.is_applying()
        && !peer.is_restoring()
        && peer.incoming_region().is_none()
        && (peer.is_quarantined() || !peer.has_work())
}

/// Returns the ranges of `whole` that `parts` leave out, or `None` unless there are parts and they
/// are in key order, disjoint and within `whole`.
fn rest_of(whole: &Region, parts: &[Region]) -> Option<Vec<Region>> {
    let range = |start: &[u8], end: &[u8]| {
        let mut range = Region::default();
        range.set_start_key(start.to_vec());
        range.set_end_key(end.to_vec());
        range
    };
    let (mut rest, mut next) = (Vec::new(), Some(whole.get_start_key()));
    for part in parts {
        let (from, start, end) = (next?, part.get_start_key(), part.get_end_key());
        if start < from || (!end.is_empty() && end <= start) {
            return None;
        }
        rest.extend((from < start).then(|| range(from, start)));
        next = Some(end).filter(|end| !end.is_empty());
    }
    let (last, end) = (parts.last()?.get_end_key(), whole.get_end_key());
    if last != end && (last.is_empty() || (!end.is_empty() && last > end)) {
        return None;
    }
    rest.extend((last != end).then(|| range(last, end)));
    Some(rest)
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    fn region(range: &str) -> Region {
        let (start, end) = range.split_once('-').unwrap();
        let mut region = Region::default();
        region.set_start_key(start.into());
        region.set_end_key(end.into());
        region
    }

    #[test_case("-", &["-"], Some(&[]); "all keys")]
    #[test_case("b-y", &["c-d", "f-y"], Some(&["b-c", "d-f"]); "two parts")]
    #[test_case("b-", &["b-c"], Some(&["c-"]); "an unbounded rest")]
    #[test_case("b-y", &["a-c"], None; "a part starts too early")]
    #[test_case("b-y", &["c-"], None; "a part ends too late")]
    #[test_case("-", &["c-", "d-e"], None; "a part follows an unbounded one")]
    #[test_case("-", &["c-e", "d-f"], None; "parts overlap")]
    #[test_case("-", &["e-c"], None; "a part ends before it starts")]
    #[test_case("-", &[], None; "no parts")]
    fn rest_of_a_range(whole: &str, parts: &[&str], rest: Option<&[&str]>) {
        let regions = |ranges: &[&str]| ranges.iter().map(|it| region(it)).collect::<Vec<_>>();
        assert_eq!(rest_of(&region(whole), &regions(parts)), rest.map(regions));
    }
}

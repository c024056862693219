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
use runtime::Instant;

use super::{Store, is_stand_in};
use crate::meta::KeyRange;
use crate::output::Event;
use crate::peer::{Peer, ReplicaReport};
use crate::tasks::unless_full;
use crate::{Error, Result, old_copy, snapshot, states};

/// One step of an unsafe recovery.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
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

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Returns the state of every peer, and whether the list may be incomplete because peers are
    /// being created, restored or destroyed.
    pub fn replica_reports(&self) -> (Vec<ReplicaReport>, bool) {
        // The log that a fenced peer applies may have splits and merges.
        let is_replaying = |peer: &Peer<L>| {
            peer.is_fenced() && !peer.is_quarantined() && (peer.is_applying() || peer.has_work())
        };

        let peers = self.peers.values();
        let is_changing = self.meta.has_reservations()
            || !self.lifecycle.stale_peers.is_empty()
            || peers
                .clone()
                .any(|peer| peer.is_restoring() || is_replaying(peer));

        (
            peers.map(|peer| self.report_of(peer)).collect(),
            is_changing,
        )
    }

    fn report_of(&self, peer: &Peer<L>) -> ReplicaReport {
        let mut report = peer.replica_report();

        // A recovery gets only what a quarantined replica has applied. Applied entries are
        // committed, so their indexes compare without a term.
        if report.is_quarantined {
            let state = states::apply_state(&self.engine, peer.region().get_id());
            let state = state.ok().flatten().unwrap_or_default();

            report.last_entry = (0, state.get_applied_index());
        }
        report
    }

    /// Replaces the stand-in for a replica of an old copy with the fenced replica itself.
    ///
    /// Such a replica must not vote, but its log is as valid as that of a lagging follower. After a
    /// crash, only the log has the writes that the engine had not flushed.
    pub(super) fn load_old_copy(&mut self, region_id: u64, now: Instant) -> Result<()> {
        let peer = self.peers.get(&region_id);
        let Some(stand_in) = peer.filter(|peer| is_stand_in(peer) && peer.is_initialized()) else {
            return Ok(());
        };
        if !old_copy::is_distrusted(&self.engine, stand_in.me().get_id())? {
            return Ok(());
        }
        let Some(state) = states::region_state(&self.engine, region_id)? else {
            return Ok(());
        };

        match Peer::load_fenced(self.context.clone(), &self.engine, state, now) {
            Ok(peer) => self.insert(peer),
            Err(Error::Corrupt { what, .. }) => {
                tracing::warn!(region_id, error = what, "log of an old copy is not applied");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Executes the steps of an unsafe recovery, and skips those that do not apply at the moment.
    ///
    /// # Errors
    ///
    /// Fails if the engine cannot be read or written.
    pub fn recover(&mut self, steps: Vec<RecoveryStep>, now: Instant) -> Result<()> {
        let mut batch = self.engine.write_batch();
        let mut rebuilt: Vec<(Option<u64>, Vec<Region>)> = Vec::new();
        for step in steps {
            let region_id = step.region_id();
            if rebuilt.iter().any(|(source, _)| *source == Some(region_id)) {
                continue;
            }
            match step {
                RecoveryStep::Fence(_) => {
                    self.load_old_copy(region_id, now)?;

                    if let Some(peer) = self.wake(region_id) {
                        peer.fence(now);
                    }
                }
                RecoveryStep::ApplyLog(_) => self.wake(region_id).map_or((), Peer::commit_log),
                RecoveryStep::Destroy(_) => {
                    if self.peers.get(&region_id).is_some_and(|it| it.is_fenced()) {
                        self.destroy_peer_when_idle(region_id)?;
                    }
                }
                RecoveryStep::Rebuild { source, regions } => {
                    if self.begin_rebuild(source, &regions, &mut batch)? {
                        rebuilt.push((source, regions));
                    }
                }
            }
        }
        if rebuilt.is_empty() {
            return Ok(());
        }
        let written = self.engine.write(batch, &WriteOptions::SYNCED);
        let is_written = unless_full(written.map_err(Into::into))?;
        for (source, regions) in rebuilt {
            if !is_written {
                self.meta.cancel_rebuild(&regions);
                continue;
            }
            self.meta.finish_rebuild(source, &regions);
            if let Some(region_id) = source {
                self.output.events.push(Event::Removed { region_id });
                self.forget_peer(region_id);
            }
            let ids: Vec<u64> = regions.iter().map(Region::get_id).collect();
            tracing::info!(source, ?ids, "unsafe recovery has created regions");
            self.queue_new_peers(&regions, true);
        }
        Ok(())
    }

    /// Reserves the ids of the new regions and adds the rebuild to `batch`, unless it is invalid.
    fn begin_rebuild(
        &self,
        source: Option<u64>,
        regions: &[Region],
        batch: &mut E::WriteBatch,
    ) -> Result<bool> {
        let is_idle = |peer: &&Peer<L>| {
            peer.is_fenced()
                && peer.is_initialized()
                && !peer.is_applying()
                && !peer.is_restoring()
                && peer.incoming_region().is_none()
                && (peer.is_quarantined() || !peer.has_work())
        };
        let peer = source.and_then(|id| self.peers.get(&id).map(|it| &**it).filter(is_idle));
        let whole = peer.map_or_else(Region::default, |it| it.region().clone());
        let is_valid = peer.is_some() == source.is_some()
            && regions.iter().all(|it| self.is_new_sole_peer(it));
        let Some(rest) = rest_of(&whole, regions).filter(|_| is_valid) else {
            return Ok(false);
        };
        for region in regions {
            if states::region_state(&self.engine, region.get_id())?.is_some() {
                return Ok(false);
            }
        }
        let ranges = regions.iter().map(|it| (it.get_id(), KeyRange::of(it)));
        if !self.meta.begin_rebuild(source, ranges.collect()) {
            return Ok(false);
        }
        for region in regions {
            states::put_new_region(batch, region)?;
        }
        if let Some(peer) = peer {
            rest.iter().for_each(|it| snapshot::clear(it, batch));
            let mut tombstone = RegionLocalState::default();
            tombstone.set_state(PeerState::Tombstone);
            tombstone.set_region(whole);
            tombstone.mut_region().clear_region_epoch();
            states::put_region_state(batch, &tombstone)?;
            states::delete_apply_state(batch, peer.region().get_id());
        }
        Ok(true)
    }

    fn is_new_sole_peer(&self, region: &Region) -> bool {
        let is_here = matches!(region.get_peers(), [peer] if peer.get_id() != 0
            && peer.get_store_id() == self.context.store_id
            && peer.get_role() == PeerRole::Voter);
        is_here && region.get_id() != 0 && !self.peers.contains_key(&region.get_id())
    }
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

//! Reports the replicas to an unsafe recovery, and executes its steps.

use engine_traits::KvEngine;
use kvproto_messages::metapb::Region;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::peer::ReplicaReport;
use crate::store::loading::{self, Loaded};
use crate::store::recovery::{self, Rebuild, RebuildBatch};
use crate::store::removals::Departure;
use crate::{RecoveryStep, Result};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Returns the state of every peer, and whether the list may be incomplete because peers are
    /// being created, restored or destroyed.
    pub fn replica_reports(&self) -> (Vec<ReplicaReport>, bool) {
        let is_changing = self.meta().has_reservations()
            || self.removals.has_stale()
            || self.peers.iter().any(recovery::is_changing);

        let reports = self
            .peers
            .iter()
            .map(|peer| recovery::report_of(peer, &self.engine));
        (reports.collect(), is_changing)
    }

    /// Executes the steps of an unsafe recovery, and skips those that do not apply at the moment.
    ///
    /// # Errors
    ///
    /// Fails if the engine cannot be read or written.
    pub fn recover(&mut self, steps: Vec<RecoveryStep>, now: Instant) -> Result<()> {
        let mut rebuilds = RebuildBatch::new(&self.shard, &self.engine);

        for step in steps {
            if rebuilds.has_source(step.region_id()) {
                continue;
            }

            match step {
                RecoveryStep::Fence(region_id) => {
                    self.load_old_copy(region_id, now)?;

                    if let Some(peer) = self.peers.wake(region_id) {
                        peer.fence(now);
                    }
                }
                RecoveryStep::ApplyLog(region_id) => {
                    if let Some(peer) = self.peers.wake(region_id) {
                        peer.commit_log();
                    }
                }
                RecoveryStep::Destroy(region_id) => {
                    let peer = self.peers.get(region_id);
                    if peer.is_some_and(|peer| peer.is_fenced() && self.removals.try_begin(peer)) {
                        self.announce_and_remove(region_id, Departure::Removed)?;
                    }
                }
                RecoveryStep::Rebuild { source, regions } => {
                    rebuilds.add(Rebuild { source, regions }, &self.peers)?;
                }
            }
        }

        for Rebuild { source, regions } in rebuilds.write()? {
            self.meta().finish_rebuild(source, &regions);
            if let Some(region_id) = source {
                self.announce_and_remove(region_id, Departure::Rebuilt)?;
            }

            let ids: Vec<u64> = regions.iter().map(Region::get_id).collect();
            tracing::info!(source, ?ids, "unsafe recovery has created regions");
            self.new_peers.queue(&regions, true);
        }
        Ok(())
    }

    /// Replaces the stand-in for a replica of an old copy with the fenced replica itself.
    pub(super) fn load_old_copy(&mut self, region_id: u64, now: Instant) -> Result<()> {
        if let Some(stand_in) = self.peers.get(region_id)
            && let Some(peer) = loading::load_old_copy(&self.context, &self.engine, stand_in, now)?
        {
            self.add_loaded(Loaded::Peer(peer));
        }
        Ok(())
    }
}

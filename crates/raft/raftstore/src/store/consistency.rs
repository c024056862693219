//! The store's side of consistency checks and of the quarantine.

use engine_traits::{KvEngine, WriteOptions};
use kv::region_error;
use kvproto_messages::raft_serverpb::PeerState;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::tasks::{ComputeHash, Job, unless_full};
use crate::{ConsistencyReply, RegionHasher, Result, old_copy, states};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Sets how replicas are hashed. All stores of a cluster must hash alike.
    pub fn set_hasher(&mut self, hasher: RegionHasher<E::Snapshot>) {
        self.hasher = hasher;
    }

    /// Compares the replicas of a region that this store leads. Each of them passes `context` to
    /// its hasher. A replica that differs from a majority of the voters is quarantined.
    pub fn check_consistency(
        &mut self,
        region_id: u64,
        context: &[u8],
        reply: ConsistencyReply,
        now: Instant,
    ) {
        match self.serving(region_id) {
            Some(peer) => peer.check_consistency(context, reply, now),
            None => reply(Err(region_error::region_not_found(region_id).into())),
        }
    }

    /// Starts to hash a region that has applied no entry after `index`.
    pub(super) fn start_hash(&mut self, region_id: u64, index: u64, context: Vec<u8>) {
        self.pipeline.submit(Job::Hash(ComputeHash {
            view: self.engine.snapshot(),
            region: self.peers[&region_id].region().clone(),
            index,
            context,
            hasher: self.hasher.clone(),
        }));
    }

    /// Handles a peer that has reported its quarantine.
    pub(super) fn quarantined(&mut self, region_id: u64) {
        let Some(peer) = self.peers.get(&region_id) else {
            return;
        };
        self.meta.add_quarantined(region_id);
        if !peer.is_applying() {
            self.meta.cancel_splits(region_id);
        }
        self.ticking.insert(region_id);
    }

    /// Records in the region state that the replica must not serve after a restart either.
    pub(super) fn mark_quarantined(&mut self, region_id: u64) -> Result<()> {
        let mut batch = self.engine.write_batch();
        if let Some(mut state) = states::region_state(&self.engine, region_id)? {
            state.set_state(PeerState::Unavailable);
            states::put_region_state(&mut batch, &state)?;
        }
        if self
            .peer(region_id)
            .is_some_and(|peer| peer.has_lost_writes())
        {
            old_copy::mark_lost_writes(&mut batch, region_id);
        }
        let written = self.engine.write(batch, &WriteOptions::SYNCED);
        // On a full disk, the peer's next round retries.
        if unless_full(written.map_err(Into::into))?
            && let Some(peer) = self.peers.get_mut(&region_id)
        {
            peer.quarantine_marked();
        }
        Ok(())
    }
}

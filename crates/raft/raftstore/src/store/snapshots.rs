//! The store's side of snapshots, which the caller generates and restores on other threads.

use std::collections::{BTreeSet, VecDeque};

use engine_traits::KvEngine;
use kvproto_messages::raft_serverpb::PeerState;
use raft_log_engine::RaftLog;

use super::Store;
use crate::peer::Peer;
use crate::snapshot::{MadeSnapshot, MakeSnapshot, Restored, Unusable};
use crate::{Result, states};

/// Limits the snapshots that are generated, kept and sent at the same time.
#[derive(Default)]
pub(super) struct SnapshotSlots {
    /// The regions that wait for a slot, in the order of their requests.
    queue: VecDeque<u64>,
    queued: BTreeSet<u64>,
    holders: BTreeSet<u64>,
    /// The numbers of outgoing and incoming snapshots that the store statistics have.
    reported: (usize, usize),
}

impl SnapshotSlots {
    pub(super) fn enqueue(&mut self, region_id: u64) {
        if self.queued.insert(region_id) {
            self.queue.push_back(region_id);
        }
    }

    pub(super) fn is_held_by(&self, region_id: u64) -> bool {
        self.holders.contains(&region_id)
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Returns this shard's limit on outgoing snapshots, and on incoming ones.
    pub(super) fn snapshots_max(&self) -> usize {
        self.meta.share_of(self.context.config.snapshots_max as u64) as usize
    }

    /// Gives the free slots to the regions that have waited longest.
    pub(super) fn admit_outgoing_snapshots(&mut self) {
        let limit = self.snapshots_max();
        let slots = &mut self.snapshot_slots;
        let holds = |id: &u64| {
            self.peers
                .get(id)
                .is_some_and(|it| it.holds_snapshot_slot())
        };
        slots.holders.retain(holds);
        while slots.holders.len() < limit
            && let Some(region_id) = slots.queue.pop_front()
        {
            slots.queued.remove(&region_id);
            let peer = self.peers.get_mut(&region_id);
            if let Some(peer) = peer.filter(|it| it.needs_snapshot_slot()) {
                peer.admit_snapshot(&self.engine);
                if peer.holds_snapshot_slot() {
                    slots.holders.insert(region_id);
                    self.awake.insert(region_id);
                }
            }
        }
        let counts = (slots.holders.len(), self.admissions.len());
        if std::mem::replace(&mut slots.reported, counts) != counts {
            self.meta.set_snapshot_counts(self.shard, counts);
        }
    }

    /// Returns the task that generates the snapshot a region needs, unless one is in progress. Its
    /// result should be passed to [`snapshot_made`](Self::snapshot_made).
    pub fn make_snapshot(&self, region_id: u64) -> Option<MakeSnapshot<E>> {
        // A stalled round has applied entries that are not in the engine yet.
        let peer = self.peer(region_id).filter(|_| !self.has_stalled_round())?;
        peer.make_snapshot(&self.engine)
    }

    /// Takes the result of snapshot generation, whether it succeeded or not.
    pub fn snapshot_made(&mut self, made: MadeSnapshot) {
        if let Some(peer) = self.wake(made.region_id) {
            peer.snapshot_made(made);
        }
    }

    /// Takes the result of a snapshot restore. If the snapshot was rejected before anything
    /// changed, the region keeps its previous state and the leader sends another.
    pub fn restored(&mut self, restored: Restored) -> Result<()> {
        let region_id = restored.region_id;
        self.admissions.end(region_id);
        let Some(peer) = self.wake(region_id) else {
            return Ok(());
        };
        let what = match restored.outcome {
            Ok(()) => {
                peer.restored();
                return Ok(());
            }
            Err(Unusable::Broken(what)) => {
                peer.quarantine(what);
                return Ok(());
            }
            Err(Unusable::Rejected(what)) => what,
        };
        tracing::warn!(region_id, error = what, "snapshot rejected");
        let (me, epoch) = (peer.me().clone(), peer.region().get_region_epoch().clone());
        let mut before = self.peers.remove(&region_id);
        before.iter_mut().for_each(|it| it.fail_pending_requests());
        match states::region_state(&self.engine, region_id)? {
            Some(state) if matches!(state.get_state(), PeerState::Normal | PeerState::Merging) => {
                if let Some(mut peer) = self.load(state)? {
                    before
                        .iter()
                        .for_each(|before| peer.inherit_vote_guard(before));
                    self.insert(peer);
                }
            }
            _ => {
                let mut peer = Peer::uninitialized(self.context.clone(), region_id, me, epoch)?;
                before
                    .iter()
                    .for_each(|before| peer.inherit_vote_guard(before));
                self.add(region_id, peer);
            }
        }
        Ok(())
    }
}

//! The store's side of snapshots, which the caller generates, transfers and restores on other
//! threads.

use engine_traits::KvEngine;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::meta::range_of;
use crate::snapshot::{self, MadeSnapshot, MakeSnapshot, Restored, Unusable};
use crate::store::merge::Need;
use crate::store::peer_table::is_receiver;
use crate::store::precheck::{self, Verdict};
use crate::store::{corrupt_files, loading};
use crate::{Result, SnapshotFiles};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Returns the task that generates the snapshot a region needs, unless one is in progress. Its
    /// result should be passed to [`snapshot_made`](Self::snapshot_made).
    pub fn make_snapshot(&self, region_id: u64) -> Option<MakeSnapshot<E>> {
        // A stalled round has applied entries that are not in the engine yet.
        let peer = self.peer(region_id).filter(|_| !self.has_stalled_round())?;

        peer.make_snapshot(&self.engine)
    }

    /// Takes the result of snapshot generation, whether it succeeded or not.
    pub fn snapshot_made(&mut self, made: MadeSnapshot) {
        if let Some(peer) = self.peers.wake(made.region_id) {
            peer.snapshot_made(made);
        }
    }

    /// Gives the free slots to the outgoing and the incoming snapshots that wait.
    pub(super) fn admit_snapshots(&mut self) {
        self.snapshot_slots.admit(&mut self.peers, &self.engine);
        self.snapshot_slots.report(self.admissions.len());

        let responses = self
            .admissions
            .admit_waiting(&self.peers, &self.engine, self.ticks);
        self.output.messages.extend(responses);
    }

    pub(super) fn receive_precheck(&mut self, request: &RaftMessage) {
        let Some(verdict) = self
            .admissions
            .receive(request, &self.peers, &self.engine, self.ticks)
        else {
            return;
        };

        if verdict == Verdict::Rejected
            && let Some(range) = precheck::snapshot_range(request)
        {
            self.merges
                .notify_overlapped(request, &range, Need::Snapshot);
        }

        let response = precheck::response(request, verdict, &self.peers);
        self.output.messages.extend(response);
    }

    /// Handles a snapshot from another store: the message and its files. Returns `false` if it was
    /// not accepted; the sender may then retry.
    pub fn receive_snapshot(
        &mut self,
        message: RaftMessage,
        files: SnapshotFiles,
        now: Instant,
    ) -> Result<bool> {
        let region_id = message.get_region_id();
        let snapshot = message.get_message().get_snapshot();
        let Ok(data) = snapshot::describe(region_id, snapshot) else {
            return Ok(false);
        };

        let range = range_of(data.get_region());
        if corrupt_files::delays_snapshot(self.meta(), self.peer(region_id), &range) {
            return Ok(false);
        }

        let peer = self.peers.get_mut(region_id);
        let Some(peer) = peer.filter(|peer| is_receiver(peer, &message) && peer.takes_snapshot())
        else {
            return Ok(false);
        };
        if !self.claims.try_claim_snapshot(region_id, &range) {
            self.merges
                .notify_overlapped(&message, &range, Need::Snapshot);
            return Ok(false);
        }

        // The round also releases the claim of a snapshot that the peer rejects.
        let expected = peer.expect_snapshot(snapshot, files);
        self.peers.schedule(region_id);
        if let Err(error) = expected {
            tracing::warn!(region_id, error = %error, "snapshot rejected");
            return Ok(false);
        }

        self.receive(message, now)?;
        Ok(true)
    }

    /// Takes the result of a snapshot restore. If the snapshot was rejected before anything
    /// changed, the region keeps its previous state and the leader sends another.
    pub fn restored(&mut self, restored: Restored) -> Result<()> {
        let region_id = restored.region_id;
        self.admissions.end(region_id);

        let Some(peer) = self.peers.wake(region_id) else {
            return Ok(());
        };

        match restored.outcome {
            Ok(()) => peer.restored(),
            Err(Unusable::Broken(what)) => peer.quarantine(what),
            Err(Unusable::Rejected(what)) => {
                tracing::warn!(region_id, error = what, "snapshot rejected");
                peer.fail_pending_requests();

                let loaded = loading::reload(&self.context, &self.engine, peer)?;
                self.peers.remove(region_id);
                self.add_loaded(loaded);
            }
        }
        Ok(())
    }
}

//! The follower's side of snapshots.
//!
//! The peer only requests the restore and takes its result. The files are read on another thread,
//! see [`crate::snapshot`]. While a snapshot is restored, the peer ignores all messages and ticks.

use fail::fail_point;
use kvproto::eraftpb::{Entry, Snapshot};
use kvproto::metapb::Region;
use kvproto::raft_serverpb::{PeerState, RaftLocalState, RaftSnapshotData, RegionLocalState};
use raft::Ready;
use raft_log_engine::{LogBatch, LogChange, RaftLog};

use super::{LogSize, Peer};
use crate::apply::Apply;
use crate::log::Position;
use crate::output::Output;
use crate::snapshot::{self, Restore, SnapshotFiles};
use crate::{Error, Result, members, states};

#[derive(Default)]
pub(super) struct IncomingSnapshot {
    /// A snapshot that no round has taken from raft-rs yet.
    pub(super) received: Option<Box<Received>>,
    restoring: Option<Box<Restoring>>,
    /// A restore has completed, and no round has reported the new region metadata yet.
    pub(super) is_restored: bool,
}

pub(super) struct Received {
    pub(super) at: Position,
    data: RaftSnapshotData,
    files: SnapshotFiles,
}

struct Restoring {
    at: Position,
    restore: Restore,
    /// The `Ready` with the snapshot, and the entries that followed the snapshot in it.
    ready: Ready,
    entries: Vec<Entry>,
}

/// Always `true`, except under the fail point.
fn stops_stale_reads() -> bool {
    fail_point!("raftstore_stale_read_during_restore", |_| false);
    true
}

impl<L: RaftLog> Peer<L> {
    /// Takes the files of a snapshot whose `MsgSnapshot` is stepped next. Fails if they do not
    /// match the message.
    pub fn expect_snapshot(&mut self, snapshot: &Snapshot, files: SnapshotFiles) -> Result<()> {
        let region_id = self.region().get_id();
        let data = snapshot::describe(region_id, snapshot)?;
        snapshot::check(&data, &files)?;
        if data.get_region().get_id() != region_id
            || members::by_id(data.get_region(), self.me.get_id()).is_none()
        {
            return Err(Error::corrupt(
                region_id,
                "snapshot is for another region or peer",
            ));
        }
        let at = Position {
            index: snapshot.get_metadata().index,
            term: snapshot.get_metadata().term,
        };
        self.incoming.received = Some(Box::new(Received { at, data, files }));
        Ok(())
    }

    /// Returns the region metadata of a received snapshot that is about to be restored.
    pub(crate) fn incoming_region(&self) -> Option<&Region> {
        let restoring = self.incoming.restoring.as_ref();
        let restoring = restoring.map(|it| it.restore.state.get_region());
        let incoming = self.incoming.received.as_ref();
        restoring.or_else(|| incoming.map(|incoming| incoming.data.get_region()))
    }

    /// Returns whether a snapshot is being restored. raft-rs must not be stepped meanwhile, because
    /// its `Ready` is open.
    pub(crate) fn is_restoring(&self) -> bool {
        self.incoming.restoring.is_some()
    }

    /// Returns whether the peer can accept a snapshot: no earlier one is pending.
    pub(crate) fn takes_snapshot(&self) -> bool {
        !self.is_restoring() && self.raft.snap().is_none() && !self.is_quarantined()
    }

    /// Starts to restore the snapshot in `ready`. The peer's round is suspended until the restore
    /// completes.
    pub(super) fn restore(&mut self, mut ready: Ready, output: &mut Output) {
        let region_id = self.region().get_id();
        let metadata = ready.snapshot().get_metadata();
        let at = Position {
            index: metadata.index,
            term: metadata.term,
        };
        let Some(received) = self.incoming.received.take().filter(|it| it.at == at) else {
            return self.quarantine("snapshot files are missing".to_owned());
        };
        let Received { data, files, .. } = *received;
        let mut state = RegionLocalState::default();
        state.set_state(PeerState::Normal);
        state.set_region(data.get_region().clone());

        let mut progress = states::initial_apply_state();
        progress.set_applied_index(at.index);
        progress.set_truncated_state(states::truncated_at(at.index, at.term));
        self.save_hard_state(&ready);
        let mut raft_state = RaftLocalState::default();
        raft_state.set_hard_state(self.log_writes.saved.clone());
        raft_state.mut_hard_state().commit = at.index;
        raft_state.set_last_index(at.index);

        let mut log = LogBatch::default();
        log.push(region_id, LogChange::Remove);
        log.push(region_id, LogChange::State(raft_state.clone()));
        self.log_size = LogSize::default();
        (self.consistency, self.merge) = (None, None);
        self.unapplied.ingest_stall = None;
        if stops_stale_reads() {
            self.reads.applied.revoke();
        }
        let error = self.not_ready("the replica is restoring a snapshot");
        self.reads.on_follower.reject_all(&error);
        let entries = ready.take_entries();
        let last_index = entries.last().map_or(at.index, |entry| entry.index);
        self.add_to_log_batch(entries.clone(), last_index, &mut log);
        let restore = Restore {
            dir: self.context.restore_dir(region_id),
            before: self.is_initialized().then(|| self.region().clone()),
            state,
            progress,
            raft_state,
            log,
            data,
            files,
        };
        output.restores.push(restore.clone());
        self.incoming.restoring = Some(Box::new(Restoring {
            at,
            restore,
            ready,
            entries,
        }));
    }

    /// Completes the suspended `Ready` after the snapshot is restored.
    pub(crate) fn restored(&mut self) {
        let restoring = self.incoming.restoring.take();
        let Restoring {
            at,
            restore,
            mut ready,
            entries,
        } = *restoring.expect("a restore is in progress");
        let meta = self.apply.meta.take();
        self.apply = Apply::new(
            self.context.store_id,
            restore.state,
            restore.progress,
            at.term,
        );
        self.apply.meta = meta;
        self.proposals.skip_to(at.index);
        let ready_number = ready.number();
        self.raft.mut_store().restart_after(at);
        self.raft.mut_store().append(ready_number, &entries);
        let messages = self.wrap_all(ready.take_persisted_messages());
        self.raft.advance_append_async(ready);
        self.persisted(ready_number, messages);
        self.incoming.is_restored = true;

        // An election can begin before the next round. raft-rs then reads the entries after its
        // applied index, and panics if the snapshot has replaced them.
        self.raft.advance_apply_to(at.index);
    }
}

//! Snapshots: for followers that the log cannot help, and from a leader.
//!
//! A peer only says what it needs and takes what has become of it. The files are written and read elsewhere, see
//! [`crate::snapshot`]. While a snapshot replaces what is here, the peer is out of the world: it hears nothing, and time
//! does not pass for it.

use std::sync::Arc;

use engine_traits::{KvEngine, Peekable};
use kvproto::eraftpb::{HardState, Snapshot};
use kvproto::metapb::Region;
use kvproto::raft_serverpb::{PeerState, RaftLocalState, RaftSnapshotData, RegionLocalState};
use raft::{Ready, SnapshotStatus};
use raft_log_engine::{LogBatch, LogChange, RaftLog};

use super::Peer;
use crate::apply::Apply;
use crate::log::{Position, SnapshotTask};
use crate::output::Output;
use crate::snapshot::{self, MadeSnapshot, MakeSnapshot, Restore, SnapshotFiles};
use crate::{Error, Result, members, states};

/// A snapshot that has been received.
pub(super) struct Incoming {
    pub(super) at: Position,
    data: RaftSnapshotData,
    files: SnapshotFiles,
}

/// A snapshot that is replacing what is here.
pub(super) struct Restoring {
    at: Position,
    restore: Restore,
    /// The round that waits for it.
    ready: Ready,
}

impl<L: RaftLog> Peer<L> {
    /// Tells that a follower needs a snapshot.
    pub(super) fn want_snapshot(&self, output: &mut Output) {
        if let SnapshotTask::Wanted(least) = *self.raft.store().snapshot.borrow()
            && self.apply.applied().index >= least
        {
            output.wanted_snapshots.push(self.region().get_id());
        }
    }

    /// The snapshot that a follower needs, if one does and nobody makes one. All that is applied must be in the engine.
    pub(crate) fn make_snapshot<E: KvEngine>(&self, engine: &E) -> Option<MakeSnapshot<E>> {
        let mut task = self.raft.store().snapshot.borrow_mut();
        let SnapshotTask::Wanted(_) = *task else {
            return None;
        };
        let view = engine.snapshot();
        let applied = self.applied_in(&view)?;
        let wanted = Arc::new(());
        let make = MakeSnapshot {
            view,
            region: self.region().clone(),
            applied,
            wanted: Arc::downgrade(&wanted),
        };
        *task = SnapshotTask::Making(wanted);
        Some(make)
    }

    /// How far the log is applied in a view of the engine: there may be more than is known here, when somebody applies it.
    fn applied_in(&self, view: &impl Peekable) -> Option<Position> {
        let known = self.apply.applied();
        if !self.is_away() {
            return Some(known);
        }
        // What cannot be read the region will find out when it is told. The snapshot is asked for again.
        let stored = states::apply_state(view, self.region().get_id()).ok()??;
        match stored.get_applied_index() == known.index {
            true => Some(known),
            false => Some(Position {
                index: stored.get_applied_index(),
                term: stored.get_commit_term(),
            }),
        }
    }

    /// A snapshot was made, or could not be. The library sends it when it comes to the follower again.
    pub(crate) fn snapshot_made(&mut self, made: MadeSnapshot) {
        let mut task = self.raft.store().snapshot.borrow_mut();
        let is_wanted = match (&*task, made.wanted.upgrade()) {
            (SnapshotTask::Making(wanted), Some(made)) => Arc::ptr_eq(wanted, &made),
            _ => false,
        };
        if !is_wanted {
            return;
        }
        *task = SnapshotTask::None;
        let Some((snapshot, files)) = made.made else {
            return;
        };
        // Nobody may be sent members that are none any more.
        let conf_ver = |region: &Region| region.get_region_epoch().get_conf_ver();
        let described = snapshot::describe(made.region_id, &snapshot);
        if described.is_ok_and(|it| conf_ver(it.get_region()) == conf_ver(self.apply.region())) {
            let index = snapshot.get_metadata().index;
            *task = SnapshotTask::Made(snapshot);
            drop(task);
            self.outgoing.insert(index, files);
        } else {
            drop(task);
        }
        // The follower's answer brings the library back to it.
        self.raft.ping();
    }

    /// Tells what became of a snapshot on its way to a follower. Without that the follower is sent nothing more.
    pub fn snapshot_sent(&mut self, peer_id: u64, arrived: bool) {
        let status = match arrived {
            true => SnapshotStatus::Finish,
            false => SnapshotStatus::Failure,
        };
        self.raft.report_snapshot(peer_id, status);
    }

    /// Takes the data that belongs to a snapshot whose message comes next. Refused if they do not fit.
    pub fn expect_snapshot(&mut self, snapshot: &Snapshot, files: SnapshotFiles) -> Result<()> {
        let region_id = self.region().get_id();
        let data = snapshot::describe(region_id, snapshot)?;
        snapshot::check(&data, &files)?;
        if data.get_region().get_id() != region_id
            || members::by_id(data.get_region(), self.me.get_id()).is_none()
        {
            return Err(Error::corrupt(region_id, "a snapshot of others was sent"));
        }
        let at = Position {
            index: snapshot.get_metadata().index,
            term: snapshot.get_metadata().term,
        };
        self.incoming = Some(Box::new(Incoming { at, data, files }));
        Ok(())
    }

    /// The region as a snapshot describes it that was received, and is about to replace what is here.
    pub(crate) fn incoming_region(&self) -> Option<&Region> {
        let restoring = self.restoring.as_ref();
        let restoring = restoring.map(|it| it.restore.state.get_region());
        let incoming = self.incoming.as_ref();
        restoring.or_else(|| incoming.map(|incoming| incoming.data.get_region()))
    }

    /// Whether a snapshot is replacing what is here, or the round has not gone on yet that waited for it. Whatever the
    /// library hears in the middle of a round it takes for a part of it.
    pub(crate) fn is_restoring(&self) -> bool {
        self.restoring.is_some() || self.round.restored.is_some()
    }

    /// Whether a snapshot would be looked at, and not only one before it.
    pub(crate) fn takes_snapshot(&self) -> bool {
        !self.is_restoring() && self.raft.snap().is_none()
    }

    /// Begins to replace what is here by the snapshot of a round, which waits for that.
    pub(super) fn restore(
        &mut self,
        incoming: Option<Incoming>,
        mut ready: Ready,
        output: &mut Output,
    ) -> Result<()> {
        let region_id = self.region().get_id();
        let metadata = ready.snapshot().get_metadata();
        let at = Position {
            index: metadata.index,
            term: metadata.term,
        };
        let Some(Incoming { data, files, .. }) = incoming.filter(|it| it.at == at) else {
            return Err(Error::corrupt(
                region_id,
                "a snapshot came without its data",
            ));
        };
        let mut state = RegionLocalState::default();
        state.set_state(PeerState::Normal);
        state.set_region(data.get_region().clone());

        let mut progress = states::initial_apply_state();
        progress.set_applied_index(at.index);
        progress.set_truncated_state(states::truncated_at(at.index, at.term));
        let hard_state: &HardState = ready.hs().unwrap_or(&self.saved);
        let mut raft_state = RaftLocalState::default();
        raft_state.set_hard_state(hard_state.clone());
        raft_state.mut_hard_state().commit = at.index;
        raft_state.set_last_index(at.index);

        let mut log = LogBatch::default();
        log.push(region_id, LogChange::Remove);
        log.push(region_id, LogChange::State(raft_state.clone()));
        self.log_bytes = 0;
        self.write_log(&mut ready, &mut log, at);
        let restore = Restore {
            folder: self.context.restoring_folder(region_id),
            before: self.is_initialized().then(|| self.region().clone()),
            state,
            progress,
            raft_state,
            log,
            data,
            files,
        };
        output.restores.push(restore.clone());
        self.restoring = Some(Box::new(Restoring { at, restore, ready }));
        Ok(())
    }

    /// What is here was replaced: the round goes on that has waited.
    pub(crate) fn restored(&mut self) {
        let restoring = self.restoring.take();
        let Restoring { at, restore, ready } = *restoring.expect("only what has begun can end");
        let Restore {
            state, progress, ..
        } = restore;
        self.apply = Apply::new(self.context.store_id, state, progress, at.term);
        self.proposals.skip_to(at.index);
        self.round.ready = Some(Box::new(ready));
        self.round.restored = Some(at);
    }
}

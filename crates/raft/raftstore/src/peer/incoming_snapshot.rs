//! The follower's side of snapshots.
//!
//! The peer only requests the restore and takes its result. The files are read on another thread,
//! see [`crate::snapshot`]. While a snapshot is restored, the peer ignores all messages and ticks.

use std::path::PathBuf;

use kvproto_messages::eraftpb::{Entry, HardState, Snapshot};
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::{PeerState, RaftSnapshotData, RegionLocalState};
use raft::Ready;
use raft_log_engine::{LogBatch, LogChange};

use super::Facts;
use super::log_writes::raft_state;
use crate::log::Position;
use crate::snapshot::{self, Restore, SnapshotFiles};
use crate::{Error, Result, members, states};

#[derive(Default)]
pub(super) struct IncomingSnapshot {
    state: State,
    /// A restore has completed, and no round has reported the new region metadata yet.
    has_unreported_restore: bool,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// The files have arrived, and no round has taken the snapshot from raft-rs yet.
    Received(Box<Received>),
    Restoring(Box<Restoring>),
}

/// A snapshot whose files match its message.
pub(super) struct Received {
    at: Position,
    data: RaftSnapshotData,
    files: SnapshotFiles,
}

/// A round that is suspended for a restore.
pub(super) struct Restoring {
    pub(super) at: Position,
    pub(super) restore: Restore,
    /// The `Ready` with the snapshot.
    pub(super) ready: Ready,
    /// The entries that followed the snapshot in the `Ready`.
    pub(super) entries: Vec<Entry>,
}

impl IncomingSnapshot {
    /// Takes the files of a snapshot. Fails if they do not match its message.
    pub(super) fn receive(
        &mut self,
        facts: &Facts<'_>,
        snapshot: &Snapshot,
        files: SnapshotFiles,
    ) -> Result<()> {
        let region_id = facts.region_id();
        let data = snapshot::describe(region_id, snapshot)?;
        snapshot::check(&data, &files)?;

        let region = data.get_region();
        if region.get_id() != region_id || members::by_id(region, facts.peer_id()).is_none() {
            let what = "snapshot is for another region or peer";
            return Err(Error::corrupt(region_id, what));
        }

        // During a restore the peer ignores the message that follows.
        if !self.is_restoring() {
            let at = Position::from(snapshot);
            self.state = State::Received(Box::new(Received { at, data, files }));
        }
        Ok(())
    }

    /// Returns the position of the snapshot whose files wait for its message or its round.
    pub(super) fn received_at(&self) -> Option<Position> {
        match &self.state {
            State::Received(received) => Some(received.at),
            _ => None,
        }
    }

    /// Returns the region metadata of a snapshot that is about to be restored.
    pub(super) fn region(&self) -> Option<&Region> {
        match &self.state {
            State::Idle => None,
            State::Received(received) => Some(received.data.get_region()),
            State::Restoring(restoring) => Some(restoring.restore.state.get_region()),
        }
    }

    pub(super) fn is_restoring(&self) -> bool {
        matches!(self.state, State::Restoring(_))
    }

    /// Takes the received snapshot if it is `accepted`, the one in a `Ready`. Otherwise raft-rs has
    /// processed its message and rejected it, and its files are dropped.
    pub(super) fn take_if_accepted(&mut self, accepted: &Snapshot) -> Option<Received> {
        match std::mem::take(&mut self.state) {
            State::Idle => None,
            State::Received(received) => {
                let is_accepted = !accepted.is_empty() && received.at == Position::from(accepted);
                is_accepted.then_some(*received)
            }
            State::Restoring(_) => panic!("a round begins during a restore"),
        }
    }

    /// Suspends the round of `ready`. Returns the task that restores the snapshot in `dir`, and
    /// writes `hard_state` and the entries of `ready` to a new log.
    pub(super) fn begin_restore(
        &mut self,
        facts: &Facts<'_>,
        received: Received,
        mut ready: Ready,
        hard_state: HardState,
        dir: PathBuf,
    ) -> Restore {
        let Received { at, data, files } = received;
        let entries = ready.take_entries();

        let mut state = RegionLocalState::default();
        state.set_state(PeerState::Normal);
        state.set_region(data.get_region().clone());

        let mut apply_state = states::initial_apply_state();
        apply_state.set_applied_index(at.index);
        apply_state.set_truncated_state(states::truncated_at(at.index, at.term));

        let mut state_at_snapshot = raft_state(hard_state.clone(), at.index);
        state_at_snapshot.mut_hard_state().commit = at.index;
        let last_index = entries.last().map_or(at.index, |entry| entry.index);

        let mut log = LogBatch::default();
        for change in [
            LogChange::Remove,
            LogChange::State(state_at_snapshot.clone()),
            LogChange::Append(entries.clone()),
            LogChange::State(raft_state(hard_state, last_index)),
        ] {
            log.push(facts.region_id(), change);
        }

        let restore = Restore {
            dir,
            before: facts.is_initialized().then(|| facts.region.clone()),
            state,
            progress: apply_state,
            raft_state: state_at_snapshot,
            log,
            data,
            files,
        };
        self.state = State::Restoring(Box::new(Restoring {
            at,
            restore: restore.clone(),
            ready,
            entries,
        }));
        restore
    }

    /// Returns the suspended round after its snapshot is restored.
    pub(super) fn end_restore(&mut self) -> Restoring {
        let State::Restoring(restoring) = std::mem::take(&mut self.state) else {
            panic!("no restore is in progress");
        };

        self.has_unreported_restore = true;
        *restoring
    }

    /// Returns whether a restore has completed since the last call.
    pub(super) fn take_restored(&mut self) -> bool {
        std::mem::take(&mut self.has_unreported_restore)
    }
}

#[cfg(test)]
mod tests {
    use data_files::DataFiles;
    use protobuf::Message as _;

    use super::*;
    use crate::peer::facts::fixture::{Fixture, TERM, position};

    /// Receives a snapshot of `region` at index 200, whose column families are empty.
    fn receive(
        incoming: &mut IncomingSnapshot,
        facts: &Facts<'_>,
        region: &Region,
    ) -> Result<Snapshot> {
        let mut data = RaftSnapshotData::default();
        data.set_version(2);
        data.set_region(region.clone());
        for cf in engine_traits::Cf::DATA {
            let file = data.mut_meta().mut_cf_files().push_default();
            file.set_cf(cf.name().to_owned());
        }

        let mut snapshot = Snapshot::default();
        snapshot.data = data.write_to_bytes().unwrap().into();
        snapshot.mut_metadata().index = 200;
        snapshot.mut_metadata().term = TERM;

        let files = SnapshotFiles::new(vec![None; 3], DataFiles::plain(), ());
        incoming.receive(facts, &snapshot, files)?;
        Ok(snapshot)
    }

    #[test]
    fn snapshot_without_this_peer_or_rejected_by_raft_is_dropped() {
        let fixture = Fixture::new();
        let facts = fixture.follower();
        let mut incoming = IncomingSnapshot::default();

        let mut without_me = facts.region.clone();
        without_me.mut_peers().remove(0);
        assert!(receive(&mut incoming, &facts, &without_me).is_err());
        assert_eq!(incoming.received_at(), None);

        receive(&mut incoming, &facts, facts.region).unwrap();
        assert_eq!(incoming.received_at(), Some(position(200)));
        assert!(incoming.take_if_accepted(&Snapshot::default()).is_none());
        assert_eq!(incoming.region(), None);
    }

    #[test]
    fn restore_commits_the_snapshot_and_is_reported_once() {
        let fixture = Fixture::new();
        let facts = fixture.follower();
        let mut incoming = IncomingSnapshot::default();
        let snapshot = receive(&mut incoming, &facts, facts.region).unwrap();

        let received = incoming.take_if_accepted(&snapshot).unwrap();
        let hard_state = HardState::default();
        let restore =
            incoming.begin_restore(&facts, received, Ready::default(), hard_state, "".into());
        assert_eq!(restore.raft_state.get_hard_state().commit, 200);
        assert_eq!(restore.before.as_ref(), Some(facts.region));

        receive(&mut incoming, &facts, facts.region).unwrap();
        assert!(incoming.is_restoring() && !incoming.take_restored());

        assert_eq!(incoming.end_restore().at, position(200));
        assert!(incoming.take_restored());
        assert!(!incoming.take_restored());
    }
}

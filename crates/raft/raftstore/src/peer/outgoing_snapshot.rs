//! The leader's side of snapshots, for a follower that needs compacted entries.
//!
//! 1. The region waits for one of its store's slots, and holds it until the transfer has ended.
//! 2. The leader asks the follower, whose store admits a limited number of snapshots. It repeats
//!    the request in every tick until the transfer has ended, which keeps the admission valid.
//! 3. The files are generated on another thread, see [`crate::snapshot`].
//!
//! The snapshot is dropped at any stage if the follower stops responding.

use std::sync::{Arc, Weak};

use data_files::DataFiles;
use engine_traits::{Cf, KvEngine, Peekable};
use kvproto_messages::eraftpb::Snapshot;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::{ExtraMessageType, RaftMessage};

use super::{Facts, Membership, extra_message};
use crate::log::Position;
use crate::snapshot::{self, MadeSnapshot, MakeSnapshot, SnapshotFiles};
use crate::states;

/// Returns the approximate size of a region's data in bytes, which is at least 1.
pub(crate) fn approximate_size(engine: &impl KvEngine, region: &Region) -> u64 {
    let start = keys::data_key(region.get_start_key());
    let end = keys::data_end_key(region.get_end_key());
    let size = |cf| engine.approximate_size(cf, &start, &end).unwrap_or(0);

    Cf::DATA.into_iter().map(size).sum::<u64>().max(1)
}

/// The stages of a snapshot, in their order.
#[derive(Debug, Default)]
enum Stage {
    /// No follower needs a snapshot.
    #[default]
    Idle,
    /// raft-rs has requested a snapshot, which waits for one of the store's slots.
    Wanted,
    /// The follower has been asked whether it can take a snapshot.
    Prechecking,
    /// The snapshot may be generated.
    Admitted,
    /// The snapshot is being generated. Dropping the `Arc` cancels the generation.
    Making(Arc<()>),
    /// The snapshot waits for raft-rs to send it.
    Made {
        snapshot: Box<Snapshot>,
        files: SnapshotFiles,
        ticks: usize,
    },
}

/// How the generation of a snapshot has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Generation {
    Cancelled,
    /// The leader could not read its data for this follower.
    Failed {
        follower_id: u64,
    },
    /// raft-rs should ask for the snapshot again.
    Finished,
}

/// The one snapshot that a leader prepares at a time.
#[derive(Debug, Default)]
pub(crate) struct OutgoingSnapshot {
    stage: Stage,
    /// Valid unless the stage is `Idle`.
    follower_id: u64,
    /// The size that the precheck announces.
    bytes: u64,
    /// The files of snapshots whose `MsgSnapshot` has not left the peer yet, with their indexes.
    files: Vec<(u64, SnapshotFiles)>,
}

impl OutgoingSnapshot {
    /// Returns a snapshot at `index_min` or above for a follower, or records that it is wanted.
    pub(crate) fn request(&mut self, index_min: u64, follower_id: u64) -> Option<Snapshot> {
        match std::mem::take(&mut self.stage) {
            Stage::Idle => {
                self.stage = Stage::Wanted;
                self.follower_id = follower_id;
            }
            Stage::Made {
                snapshot, files, ..
            } if self.follower_id == follower_id => {
                let index = snapshot.get_metadata().index;
                if index >= index_min {
                    self.files.push((index, files));
                    return Some(*snapshot);
                }

                // The log has been compacted beyond the snapshot.
                self.stage = Stage::Wanted;
            }
            stage => self.stage = stage,
        }
        None
    }

    /// Takes the files that belong to a `MsgSnapshot`.
    pub(super) fn take_files(&mut self, message: &RaftMessage) -> Option<SnapshotFiles> {
        let index = message.get_message().get_snapshot().get_metadata().index;
        let place = self.files.iter().position(|(at, _)| *at == index)?;

        let (_, files) = self.files.swap_remove(place);
        Some(files)
    }

    pub(super) fn needs_slot(&self) -> bool {
        matches!(self.stage, Stage::Wanted)
    }

    pub(super) fn holds_slot(&self, facts: &Facts<'_>) -> bool {
        !matches!(self.stage, Stage::Idle | Stage::Wanted)
            || facts.snapshot_receivers().next().is_some()
    }

    pub(super) fn is_admitted(&self) -> bool {
        matches!(self.stage, Stage::Admitted)
    }

    /// Returns whether the snapshot for a follower is queued, being generated or in flight.
    pub(super) fn is_pending_for(&self, facts: &Facts<'_>, peer_id: u64) -> bool {
        // A region generates one snapshot at a time, so a pending peer may wait for another's.
        let is_busy = !matches!(self.stage, Stage::Idle);
        let is_waiting = self.follower_id == peer_id || facts.is_pending(peer_id);

        facts.is_receiving_snapshot(peer_id) || (is_busy && is_waiting)
    }

    /// Returns whether a follower may have asked while another's snapshot was being generated, and
    /// must be made to ask again.
    pub(super) fn has_missed_request(&self, facts: &Facts<'_>) -> bool {
        let mut pending_peers = facts.pending_peers();

        !self.needs_slot() && pending_peers.any(|peer| !facts.is_receiving_snapshot(peer.get_id()))
    }

    /// Continues with the wanted snapshot, for which the store has a slot. Returns the precheck
    /// request, which announces the region's `size`.
    pub(super) fn take_slot(
        &mut self,
        facts: &Facts<'_>,
        membership: &Membership,
        size: impl FnOnce() -> u64,
    ) -> Option<RaftMessage> {
        assert!(self.needs_slot(), "a slot for the stage {:?}", self.stage);

        if !membership.awaits_snapshot(facts, self.follower_id) {
            self.stage = Stage::Idle;
            return None;
        }
        if facts.may_have_tikv_store() {
            self.stage = Stage::Admitted;
            return None;
        }

        self.bytes = size();
        self.stage = Stage::Prechecking;
        self.precheck_request(facts, self.follower_id)
    }

    fn is_prechecking(&self, peer_id: u64) -> bool {
        matches!(self.stage, Stage::Prechecking) && self.follower_id == peer_id
    }

    fn precheck_request(&self, facts: &Facts<'_>, peer_id: u64) -> Option<RaftMessage> {
        let kind = ExtraMessageType::MsgSnapGenPrecheckRequest;
        let mut request = extra_message(facts.region, facts.me, facts.member(peer_id)?, kind);
        request.set_start_key(facts.region.get_start_key().to_vec());
        request.set_end_key(facts.region.get_end_key().to_vec());
        request.mut_extra_msg().set_index(self.bytes);

        // `wait_data` marks a request that only extends an admission.
        let is_extension = !self.is_prechecking(peer_id);
        request.mut_extra_msg().set_wait_data(is_extension);
        Some(request)
    }

    /// After a rejection, raft-rs requests the snapshot again with the next Raft heartbeat.
    pub(super) fn precheck_responded(&mut self, peer_id: u64, has_passed: bool) {
        if self.is_prechecking(peer_id) {
            self.stage = match has_passed {
                true => Stage::Admitted,
                false => Stage::Idle,
            };
        }
    }

    /// Counts a tick. Returns the precheck requests that keep the admissions valid.
    pub(super) fn tick(&mut self, facts: &Facts<'_>, membership: &Membership) -> Vec<RaftMessage> {
        if !self.holds_slot(facts) {
            return Vec::new();
        }

        let is_awaited = membership.awaits_snapshot(facts, self.follower_id);
        let has_precheck = !facts.may_have_tikv_store();
        let ticks_max = 2 * facts.config.heartbeat_ticks;

        let mut receivers: Vec<u64> = facts.snapshot_receivers().collect();
        match &mut self.stage {
            Stage::Idle | Stage::Wanted => {}
            _ if !is_awaited => self.stage = Stage::Idle,
            // An earlier version has joined the cluster, and may never respond.
            Stage::Prechecking if !has_precheck => self.stage = Stage::Admitted,
            Stage::Made { ticks, .. } if *ticks >= ticks_max => self.stage = Stage::Idle,
            Stage::Made { ticks, .. } => *ticks += 1,
            Stage::Prechecking | Stage::Admitted | Stage::Making(_) => {
                receivers.push(self.follower_id);
            }
        }

        let receivers = receivers.into_iter().filter(|_| has_precheck);
        receivers
            .filter_map(|peer_id| self.precheck_request(facts, peer_id))
            .collect()
    }

    /// Returns the task that generates an admitted snapshot from the current state of `engine`.
    pub(super) fn make<E: KvEngine>(
        &mut self,
        facts: &Facts<'_>,
        engine: &E,
        data_files: &DataFiles,
        is_applying: bool,
    ) -> Option<MakeSnapshot<E>> {
        // A snapshot does not carry the merge state.
        if !self.is_admitted() || facts.is_merging() {
            return None;
        }

        let view = engine.snapshot();
        let applied = match is_applying {
            true => applied_in(facts, &view)?,
            false => facts.applied,
        };
        Some(MakeSnapshot {
            view,
            region: facts.region.clone(),
            data_files: data_files.clone(),
            applied,
            wanted: self.begin_generation(),
        })
    }

    /// Returns a handle that is valid for as long as the snapshot is wanted.
    fn begin_generation(&mut self) -> Weak<()> {
        assert!(self.is_admitted(), "generation in stage {:?}", self.stage);

        let wanted = Arc::new(());
        let handle = Arc::downgrade(&wanted);
        self.stage = Stage::Making(wanted);
        handle
    }

    pub(super) fn end_generation(&mut self, facts: &Facts<'_>, made: MadeSnapshot) -> Generation {
        let is_wanted = match (&self.stage, made.wanted.upgrade()) {
            (Stage::Making(wanted), Some(made)) => Arc::ptr_eq(wanted, &made),
            _ => false,
        };
        if !is_wanted {
            return Generation::Cancelled;
        }

        self.stage = Stage::Idle;
        let Some((snapshot, files)) = made.made else {
            let follower_id = self.follower_id;
            return Generation::Failed { follower_id };
        };

        // Never send a snapshot with a stale configuration.
        let conf_ver = |region: &Region| region.get_region_epoch().get_conf_ver();
        let described = snapshot::describe(made.region_id, &snapshot);
        if described.is_ok_and(|data| conf_ver(data.get_region()) == conf_ver(facts.region)) {
            self.stage = Stage::Made {
                snapshot: Box::new(snapshot),
                files,
                ticks: 0,
            };
        }
        Generation::Finished
    }
}

/// Returns the applied position in an engine snapshot that was taken during async apply, and so may
/// be ahead of the peer. Returns `None` if the region has changed in between.
fn applied_in(facts: &Facts<'_>, view: &impl Peekable) -> Option<Position> {
    // A read error also surfaces in the result of the apply task. The snapshot is requested again.
    let apply_state = states::apply_state(view, facts.region_id()).ok()??;
    let region_state = states::region_state(view, facts.region_id()).ok()??;
    if region_state.get_region() != facts.region {
        return None;
    }

    match apply_state.get_applied_index() == facts.applied.index {
        true => Some(facts.applied),
        false => Some(Position {
            index: apply_state.get_applied_index(),
            term: apply_state.get_commit_term(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, LAST_INDEX};

    /// Returns a snapshot for peer 3 that is being generated, and the handle of the generation.
    fn being_generated(facts: &Facts<'_>) -> (OutgoingSnapshot, Weak<()>) {
        let mut outgoing = OutgoingSnapshot::default();
        assert_eq!(outgoing.request(0, 3), None);

        let precheck = outgoing.take_slot(facts, &Membership::default(), || 42);
        assert_eq!(precheck.unwrap().get_extra_msg().get_index(), 42);

        outgoing.precheck_responded(2, true);
        assert!(!outgoing.is_admitted(), "another peer has responded");
        outgoing.precheck_responded(3, true);

        let wanted = outgoing.begin_generation();
        (outgoing, wanted)
    }

    fn made(wanted: Weak<()>) -> MadeSnapshot {
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = LAST_INDEX;

        MadeSnapshot {
            region_id: 9,
            wanted,
            made: Some((
                snapshot,
                SnapshotFiles::new(Vec::new(), DataFiles::plain(), ()),
            )),
        }
    }

    #[test]
    fn snapshot_goes_to_its_follower_unless_the_log_has_been_compacted_beyond_it() {
        let fixture = Fixture::new();
        let facts = fixture.leader();

        for (index_min, is_sent) in [(LAST_INDEX, true), (LAST_INDEX + 1, false)] {
            let (mut outgoing, wanted) = being_generated(&facts);
            let generation = outgoing.end_generation(&facts, made(wanted));
            assert_eq!(generation, Generation::Finished);

            assert_eq!(outgoing.request(0, 2), None);
            assert_eq!(outgoing.request(index_min, 3).is_some(), is_sent);
            assert_eq!(outgoing.needs_slot(), !is_sent);
        }
    }

    #[test]
    fn admission_is_extended_until_the_follower_stops_responding() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let mut membership = Membership::default();
        let (mut outgoing, wanted) = being_generated(&facts);

        let requests = outgoing.tick(&facts, &membership);
        assert!(requests[0].get_extra_msg().get_wait_data());

        membership.mark_down(&facts, 3);
        assert!(outgoing.tick(&facts, &membership).is_empty());
        assert!(!outgoing.holds_slot(&facts));

        let generation = outgoing.end_generation(&facts, made(wanted));
        assert_eq!(generation, Generation::Cancelled);
    }
}

//! The source of a merge after `PrepareMerge`: it asks for the commit or the rollback, and catches
//! up for its target.

use std::collections::BTreeSet;

use fail::fail_point;
use kvproto_messages::eraftpb::Entry;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_cmdpb::CommitMergeRequest;
use kvproto_messages::raft_serverpb::{ExtraMessageType, RaftMessage};

use super::OutcomeRequest;
use crate::log::Position;
use crate::peer::wire::{ExtraCtxType, commands};
use crate::peer::{Facts, extra_message};

/// The part of a source's state that is not persisted. Whether the merge is prepared is in the
/// region state.
#[derive(Default)]
pub(crate) struct MergeSource {
    state: State,
    /// The ticks since the peer applied `PrepareMerge`, or was loaded.
    prepared_ticks: usize,
    /// On the leader: the peers of TiKV that have asked for a rollback.
    rollback_votes: BTreeSet<u64>,
    /// The store must look at the merge after the next round.
    is_due: bool,
}

#[derive(Default)]
enum State {
    /// No merge is known to be committed.
    #[default]
    Undecided,
    /// The merge into `target`, which is the target before the merge, is committed.
    Committed { target: Box<Region>, stage: Stage },
}

/// How far the source of a committed merge is with handing over its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The local target has not reached `CommitMerge`.
    Waiting,
    /// The local target needs the source to apply this index.
    CatchingUp { index: u64 },
    /// The peer has stopped, so that its target can take over its data. The target repeats its
    /// request until it learns that.
    Frozen { repeated_request: Option<u64> },
}

impl MergeSource {
    fn stage(&self) -> Option<Stage> {
        match self.state {
            State::Undecided => None,
            State::Committed { stage, .. } => Some(stage),
        }
    }

    fn set_stage(&mut self, next: Stage) {
        match &mut self.state {
            State::Undecided => panic!("{next:?} for a merge that is not committed"),
            State::Committed { stage, .. } => *stage = next,
        }
    }

    /// Returns the target as it was before the merge, if this source is known to be merged.
    pub(crate) fn merged_into(&self) -> Option<&Region> {
        match &self.state {
            State::Undecided => None,
            State::Committed { target, .. } => Some(target),
        }
    }

    pub(crate) fn is_frozen(&self) -> bool {
        matches!(self.stage(), Some(Stage::Frozen { .. }))
    }

    /// Returns the index that the local target waits for.
    pub(crate) fn awaited_index(&self) -> Option<u64> {
        match self.stage()? {
            Stage::Waiting => None,
            Stage::CatchingUp { index } => Some(index),
            Stage::Frozen { repeated_request } => repeated_request,
        }
    }

    /// Returns whether the peer is the source of a merge, which needs its ticks.
    pub(in crate::peer) fn is_active(&self, facts: &Facts<'_>) -> bool {
        facts.is_merging() || self.merged_into().is_some()
    }

    pub(in crate::peer) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(in crate::peer) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }

    pub(in crate::peer) fn tick(&mut self, facts: &Facts<'_>) {
        if facts.is_merging() {
            self.prepared_ticks += 1;
        }
        self.is_due |= self.is_active(facts);
    }

    /// Returns for how many whole election timeouts this source has been merging.
    pub(in crate::peer) fn prepared_timeouts(&self, facts: &Facts<'_>) -> usize {
        self.prepared_ticks / facts.config.election_ticks
    }

    /// Handles an applied `PrepareMerge` or `RollbackMerge`.
    pub(in crate::peer) fn merge_state_changed(&mut self) {
        self.rollback_votes.clear();
        self.prepared_ticks = 0;
        self.is_due = true;
    }

    /// Records that the merge into `target` is committed.
    pub(in crate::peer) fn set_merged_into(&mut self, target: Region) {
        self.is_due |= self.merged_into().is_none();

        self.state = State::Committed {
            target: Box::new(target),
            stage: self.stage().unwrap_or(Stage::Waiting),
        };
    }

    /// Records that the local target has reached `CommitMerge`, and waits for `index`.
    pub(in crate::peer) fn await_index(&mut self, index: u64) {
        let repeated_request = Some(index);

        self.set_stage(match self.is_frozen() {
            true => Stage::Frozen { repeated_request },
            false => Stage::CatchingUp { index },
        });
        self.is_due = true;
    }

    /// Freezes the source if it has applied what its target waits for. Returns that index.
    pub(in crate::peer) fn freeze(&mut self, applied_index: u64) -> Option<u64> {
        let index = self.awaited_index()?;
        if applied_index < index && catches_up() {
            return None;
        }

        self.set_stage(Stage::Frozen {
            repeated_request: None,
        });
        Some(index)
    }

    /// Takes a follower's request to roll back. Returns whether this leader should propose that.
    pub(in crate::peer) fn receive_rollback_request(
        &mut self,
        facts: &Facts<'_>,
        request: &RaftMessage,
    ) -> bool {
        let named_index = request.get_extra_msg().get_index();
        if !facts.is_leader() || facts.prepare_merge_index != Some(named_index) {
            return false;
        }
        self.rollback_votes.insert(request.get_from_peer().get_id());

        // TiKV's peers only suspect that the merge cannot commit, so a quorum of them must agree.
        request.get_extra_ctx() == ExtraCtxType::RollbackIsCertain.encode(&[])
            || facts.is_quorum(|voter| self.rollback_votes.contains(&voter))
    }

    pub(in crate::peer) fn check_invariants(&self, facts: &Facts<'_>) {
        let region_id = facts.region_id();

        assert!(
            !self.is_frozen() || !facts.is_leader(),
            "region {region_id} leads while it is frozen for a merge"
        );
        assert!(
            facts.is_merging() || self.rollback_votes.is_empty() || facts.has_pending_snapshot,
            "region {region_id} has rollback votes without a prepared merge"
        );
    }
}

/// Asks for the rollback of a prepared merge that this peer knows cannot commit.
pub(in crate::peer) fn roll_back(facts: &Facts<'_>) -> Option<OutcomeRequest> {
    let prepare_index = facts.prepare_merge_index?;
    if facts.is_leader() {
        return Some(OutcomeRequest::Propose(commands::rollback_merge(
            prepare_index,
        )));
    }

    let kind = ExtraMessageType::MsgWantRollbackMerge;
    let mut request = extra_message(facts.region, facts.me, facts.leader()?, kind);
    request.mut_extra_msg().set_index(prepare_index);
    request.set_extra_ctx(ExtraCtxType::RollbackIsCertain.encode(&[]));
    Some(OutcomeRequest::AskLeader(request))
}

/// How a source completes its log from a committed `CommitMerge`.
#[derive(Debug, PartialEq)]
pub(in crate::peer) enum CatchUp<'a> {
    /// The log is committed far enough, or a snapshot is about to replace it. The target asks again
    /// after that.
    Wait,
    /// These entries follow the local entry `previous`, and end with `PrepareMerge`.
    Append {
        previous: Position,
        entries: &'a [Entry],
    },
    /// The request lacks entries that the source needs.
    Impossible,
}

pub(in crate::peer) fn plan_catch_up<'a>(
    facts: &Facts<'_>,
    request: &'a CommitMergeRequest,
    find_entry: impl FnOnce(u64) -> Option<Position>,
) -> CatchUp<'a> {
    let commit = request.get_commit();
    if facts.commit_index >= commit || facts.has_pending_snapshot || !catches_up() {
        return CatchUp::Wait;
    }

    let carried = request.get_entries();
    let first_needed = carried.partition_point(|entry| entry.index <= facts.commit_index);
    let entries = &carried[first_needed..];
    let previous_index = entries.first().map_or(commit, |first| first.index - 1);

    let indexes = entries.iter().map(|entry| entry.index);
    let is_complete = indexes.eq(previous_index + 1..=commit);
    match find_entry(previous_index) {
        Some(previous) if is_complete => CatchUp::Append { previous, entries },
        _ => CatchUp::Impossible,
    }
}

/// Returns true, except in the mutant with which the simulator proves its check.
fn catches_up() -> bool {
    fail_point!("raftstore_merge_source_behind", |_| false);
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, LAST_INDEX, peer, position};

    #[test]
    fn source_freezes_at_the_awaited_index_and_responds_to_each_request_once() {
        let mut source = MergeSource::default();
        source.set_merged_into(Region::default());
        assert_eq!(source.freeze(LAST_INDEX), None, "the target has not asked");

        source.await_index(LAST_INDEX);
        assert_eq!(source.freeze(LAST_INDEX - 1), None);
        assert!(!source.is_frozen());
        assert_eq!(source.freeze(LAST_INDEX), Some(LAST_INDEX));
        assert_eq!(source.freeze(LAST_INDEX), None);

        source.set_merged_into(Region::default());
        source.await_index(LAST_INDEX);
        assert!(source.is_frozen());
        assert_eq!(source.freeze(LAST_INDEX), Some(LAST_INDEX));
    }

    #[test]
    fn rollback_needs_one_certain_request_or_a_quorum_of_tikv_peers() {
        let fixture = Fixture::new();
        let prepared_at = |index, facts| Facts {
            prepare_merge_index: Some(index),
            ..facts
        };
        let leader = prepared_at(50, fixture.leader());
        let Some(OutcomeRequest::AskLeader(certain)) =
            roll_back(&prepared_at(50, fixture.follower()))
        else {
            panic!("the follower does not ask its leader");
        };

        let mut source = MergeSource::default();
        assert!(!source.receive_rollback_request(&prepared_at(60, leader), &certain));
        assert!(source.receive_rollback_request(&leader, &certain));

        source.merge_state_changed();
        let decisions = [2, 2, 3].map(|peer_id| {
            let mut suspicion = certain.clone();
            suspicion.clear_extra_ctx();
            suspicion.set_from_peer(peer(peer_id));
            source.receive_rollback_request(&leader, &suspicion)
        });
        assert_eq!(decisions, [false, false, true]);
    }

    #[test]
    fn catch_up_appends_only_uncommitted_entries_without_a_gap() {
        let fixture = Fixture::new();
        let facts = fixture.follower();
        let find_entry = |index| Some(position(index));

        let mut request = CommitMergeRequest::default();
        for index in LAST_INDEX..=LAST_INDEX + 2 {
            request.mut_entries().push_default().index = index;
        }

        request.set_commit(LAST_INDEX);
        assert_eq!(plan_catch_up(&facts, &request, find_entry), CatchUp::Wait);

        request.set_commit(LAST_INDEX + 2);
        let expected = CatchUp::Append {
            previous: position(LAST_INDEX),
            entries: &request.get_entries()[1..],
        };
        assert_eq!(plan_catch_up(&facts, &request, find_entry), expected);

        request.set_commit(LAST_INDEX + 3);
        assert_eq!(
            plan_catch_up(&facts, &request, find_entry),
            CatchUp::Impossible
        );
    }
}

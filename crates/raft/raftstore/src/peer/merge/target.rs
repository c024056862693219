//! The target of a merge: it proposes `CommitMerge`, and waits for its source before it applies it.

use kvproto_messages::metapb::RegionEpoch;
use kvproto_messages::raft_cmdpb::CommitMergeRequest;

use super::OutcomeRequest;
use crate::apply::CANCELLED_BY_TARGET;
use crate::peer::wire::{self, commands};
use crate::peer::{Facts, Notice};

/// The part of a target's state that is not persisted.
#[derive(Default)]
pub(crate) struct MergeTarget {
    state: State,
    /// The source that the target has taken over, until the store has removed its peer.
    taken_source: Option<u64>,
    /// The epoch version after the last merge, or 0.
    merged_version: u64,
    /// The store must look at the merge after the next round.
    is_due: bool,
}

#[derive(Default)]
enum State {
    #[default]
    Applying,
    /// Apply has stopped before this command, until its source is frozen.
    AwaitsSource(Box<CommitMergeRequest>),
    /// This store no longer has the data of the source. Only a snapshot ends this state.
    LostSource,
}

impl MergeTarget {
    /// Returns the `CommitMerge` whose source must catch up.
    pub(crate) fn awaited_source(&self) -> Option<&CommitMergeRequest> {
        match &self.state {
            State::AwaitsSource(request) => Some(request),
            _ => None,
        }
    }

    fn awaits(&self, source_id: u64) -> bool {
        let awaited = self.awaited_source();

        awaited.is_some_and(|request| request.get_source().get_id() == source_id)
    }

    pub(in crate::peer) fn stops_apply(&self) -> bool {
        !matches!(self.state, State::Applying)
    }

    pub(in crate::peer) fn has_lost_source(&self) -> bool {
        matches!(self.state, State::LostSource)
    }

    pub(in crate::peer) fn merged_version(&self) -> u64 {
        self.merged_version
    }

    pub(in crate::peer) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(in crate::peer) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }

    pub(in crate::peer) fn tick(&mut self) {
        self.is_due |= self.stops_apply();
    }

    /// Stops apply before a `CommitMerge`.
    pub(in crate::peer) fn await_source(&mut self, request: Box<CommitMergeRequest>) {
        assert!(!self.stops_apply(), "apply has passed a pending merge");

        self.state = State::AwaitsSource(request);
        self.is_due = true;
    }

    /// Lets apply continue if it waits for this source.
    pub(crate) fn source_ready(&mut self, source_id: u64) {
        if self.awaits(source_id) {
            self.state = State::Applying;
        }
    }

    /// Returns whether the target has waited for this source, and now gives up on its log.
    pub(in crate::peer) fn source_lost(&mut self, facts: &Facts<'_>, source_id: u64) -> bool {
        if !self.awaits(source_id) {
            return false;
        }

        tracing::info!(
            region_id = facts.region_id(),
            source_id,
            "merge source is gone, requesting a snapshot"
        );
        self.state = State::LostSource;
        self.is_due = true;
        true
    }

    /// Handles an applied `CommitMerge`.
    pub(in crate::peer) fn merged(&mut self, facts: &Facts<'_>, source_id: u64) {
        let version = facts.region.get_region_epoch().get_version();
        assert!(
            version > self.merged_version,
            "a merge keeps version {version}"
        );

        self.merged_version = version;
        self.taken_source = Some(source_id);

        if let Some(meta) = facts.meta {
            meta.merge_claims(source_id, facts.region);
        }
        if facts.is_leader() {
            tracing::info!(region_id = facts.region_id(), source_id, "merged a region");
        }
    }

    /// Returns the source whose peer the store must remove.
    pub(crate) fn take_merged_source(&mut self) -> Option<u64> {
        self.taken_source.take()
    }
}

/// Commits a merge, if the region still has the `epoch` that the source has named.
pub(in crate::peer) fn commit(
    facts: &Facts<'_>,
    epoch: &RegionEpoch,
    request: CommitMergeRequest,
) -> Option<OutcomeRequest> {
    // Waiting would deadlock: a flashback client prepares all regions before it finishes any, and
    // the source rejects that while it is merging.
    if facts.region.get_is_in_flashback() {
        return cancel(facts, epoch);
    }

    let is_in_named_epoch = facts.region.get_region_epoch() == epoch;
    is_in_named_epoch.then(|| OutcomeRequest::Propose(commands::commit_merge(request)))
}

/// Cancels the merges that have named `epoch` of this region. That is always safe: of this command
/// and `CommitMerge`, only the first in the log takes effect.
pub(in crate::peer) fn cancel(facts: &Facts<'_>, epoch: &RegionEpoch) -> Option<OutcomeRequest> {
    if facts.region.get_region_epoch() != epoch || facts.may_have_tikv_store() {
        return None;
    }

    Some(match facts.is_leader() {
        true => OutcomeRequest::Propose(commands::rollback_merge(CANCELLED_BY_TARGET)),
        false => {
            OutcomeRequest::AskLeader(wire::notice(facts, facts.leader()?, Notice::CancelMerge))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::Fixture;

    fn awaiting(source_id: u64) -> MergeTarget {
        let mut request = CommitMergeRequest::default();
        request.mut_source().set_id(source_id);

        let mut target = MergeTarget::default();
        target.await_source(Box::new(request));
        target
    }

    #[test]
    fn target_commits_only_in_the_named_epoch_and_cancels_in_a_flashback() {
        let mut fixture = Fixture::new();
        let request = CommitMergeRequest::default;
        let mut epoch = RegionEpoch::default();

        let decision = commit(&fixture.leader(), &epoch, request());
        assert_eq!(
            decision,
            Some(OutcomeRequest::Propose(commands::commit_merge(request())))
        );

        fixture.region_mut().set_is_in_flashback(true);
        let cancellation = commands::rollback_merge(CANCELLED_BY_TARGET);
        let decision = commit(&fixture.leader(), &epoch, request());
        assert_eq!(decision, Some(OutcomeRequest::Propose(cancellation)));

        epoch.set_version(1);
        assert_eq!(commit(&fixture.leader(), &epoch, request()), None);
    }

    #[test]
    fn only_the_awaited_source_lets_apply_continue() {
        let mut target = awaiting(4);
        assert!(target.take_due());

        target.source_ready(5);
        assert!(!target.source_lost(&Fixture::new().follower(), 5));
        assert!(target.stops_apply());

        target.source_ready(4);
        target.tick();
        assert!(!target.stops_apply() && !target.is_due());
    }

    #[test]
    fn lost_source_stops_apply_for_good_and_keeps_the_store_looking() {
        let mut target = awaiting(4);
        assert!(target.source_lost(&Fixture::new().follower(), 4));
        target.take_due();

        target.source_ready(4);
        target.tick();
        assert!(target.stops_apply() && target.has_lost_source() && target.is_due());
        assert_eq!(target.awaited_source(), None);
    }
}

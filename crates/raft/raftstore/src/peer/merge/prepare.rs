//! The first step of a merge, on the source's leader.
//!
//! New writes are held until every replica has the whole log and the leader has applied it. Only
//! then are the in-memory locks written, so that they overwrite no write that was in flight, and
//! the wait repeats. So `PrepareMerge` is the only entry that a replica can lack.

use fail::fail_point;
use kvproto_messages::metapb::{self, Region};
use kvproto_messages::raft_cmdpb::{AdminCmdType, Request};

use super::IgnoredReply;
use crate::apply::precedes;
use crate::command::{AdminCommand, Rejection, WriteCommand};
use crate::members;
use crate::peer::admission::Admission;
use crate::peer::{Facts, Membership, Proposals};

/// A merge does not start while a replica lacks more entries than this.
const LOG_GAP_MAX: u64 = 64;
/// The merge is given up at this tick, and the held writes continue.
const TICKS_MAX: usize = 2;

/// Stops new in-memory locks of a region, and returns the writes that persist the existing ones.
pub type TakeLocks = Box<dyn FnOnce() -> Vec<Request> + Send>;

/// The `PrepareMerge` that a leader has admitted but not proposed yet, if there is one.
#[derive(Default)]
pub(in crate::peer) struct MergePreparation(Option<Box<Preparing>>);

struct Preparing {
    command: AdminCommand,
    /// `None` once the locks are written.
    take_locks: Option<TakeLocks>,
    term: u64,
    ticks: usize,
}

/// What the leader does for its merge after a round.
pub(in crate::peer) enum PrepareStep {
    Wait,
    /// It proposes the in-memory locks, and waits again.
    WriteLocks(Box<WriteCommand>),
    /// It proposes `PrepareMerge`, and resubmits the held writes.
    Propose(Box<AdminCommand>),
    /// The command has been rejected. The leader resubmits the held writes.
    GiveUp,
}

impl MergePreparation {
    pub(in crate::peer) fn is_active(&self) -> bool {
        self.0.is_some()
    }

    pub(in crate::peer) fn begin(
        &mut self,
        facts: &Facts<'_>,
        command: AdminCommand,
        take_locks: TakeLocks,
    ) {
        assert!(facts.is_leader(), "only a leader prepares a merge");
        assert!(!self.is_active(), "a second merge is being prepared");

        self.0 = Some(Box::new(Preparing {
            command,
            take_locks: Some(take_locks),
            term: facts.term,
            ticks: 0,
        }));
    }

    pub(in crate::peer) fn tick(&mut self) {
        if let Some(preparing) = &mut self.0 {
            preparing.ticks += 1;
        }
    }

    pub(in crate::peer) fn abort(&mut self, error: &Rejection) {
        if let Some(preparing) = self.0.take() {
            preparing.command.reply.finish(Err(error.clone()));
        }
    }

    pub(in crate::peer) fn check_invariants(&self, proposals: &Proposals) {
        assert!(
            !self.is_active() || !proposals.is_changing_range(),
            "a merge is prepared while the range changes"
        );
    }

    pub(in crate::peer) fn next_step(
        &mut self,
        facts: &Facts<'_>,
        proposals: &Proposals,
    ) -> PrepareStep {
        let Some(preparing) = &mut self.0 else {
            return PrepareStep::Wait;
        };

        if !facts.is_leader() || facts.term != preparing.term {
            self.abort(&facts.not_leader());
            return PrepareStep::GiveUp;
        }
        if preparing.ticks >= TICKS_MAX {
            self.abort(&facts.invalid("cannot merge: a replica lags behind"));
            return PrepareStep::GiveUp;
        }
        if proposals.has_batch() || !is_log_everywhere(facts) {
            return PrepareStep::Wait;
        }

        let take_locks = preparing.take_locks.take();
        let locks = take_locks.map_or_else(Vec::new, |take_locks| take_locks());
        if !locks.is_empty() {
            return PrepareStep::WriteLocks(Box::new(WriteCommand {
                request_ctx: preparing.command.request_ctx.clone(),
                requests: locks,
                one_pc: false,
                // A lost lock fails its transaction's prewrite, and corrupts nothing.
                reply: Box::new(IgnoredReply),
            }));
        }

        let mut command = self.0.take().expect("a merge is being prepared").command;
        let request = command.request.mut_prepare_merge();
        request.set_min_index(facts.last_index + 1);
        PrepareStep::Propose(Box::new(command))
    }
}

/// Returns whether the leader has applied its whole log, and every replica has it.
fn is_log_everywhere(facts: &Facts<'_>) -> bool {
    let has_log = |(peer_id, progress): (&u64, &raft::Progress)| {
        progress.matched == facts.last_index || !waits_for(facts, *peer_id)
    };

    facts.applied.index == facts.last_index && facts.progress.iter().all(has_log)
}

/// Returns true, except in the mutant with which the simulator proves its check.
#[allow(unused_variables, reason = "only the mutant tells the peers apart")]
fn waits_for(facts: &Facts<'_>, peer_id: u64) -> bool {
    fail_point!("raftstore_merge_without_learners", |_| {
        facts.progress.conf().voters().contains(peer_id)
    });
    true
}

/// Checks a `PrepareMerge`, and makes it name the `local` state of the target. That is `None` if
/// this store's replica of the target cannot take part.
pub(in crate::peer) fn admit(
    admission: &Admission<'_>,
    membership: &Membership,
    command: &mut AdminCommand,
    local: Option<Region>,
) -> Result<(), Rejection> {
    admission.check_admin_context(&command.request_ctx, AdminCmdType::PrepareMerge)?;

    let target = command.request.mut_prepare_merge().mut_target();
    *target = check_target(&admission.facts, membership, target, local)?;
    Ok(())
}

/// Returns the `local` target if this leader can merge its region into it.
fn check_target(
    facts: &Facts<'_>,
    membership: &Membership,
    requested: &Region,
    local: Option<Region>,
) -> Result<Region, Rejection> {
    let reject = |reason: &str| {
        let target_id = requested.get_id();
        facts.invalid(format!("cannot merge into region {target_id}: {reason}"))
    };

    check_regions(facts.region, requested).map_err(reject)?;
    let target = local
        .filter(|local| local.region_epoch == requested.region_epoch)
        .ok_or_else(|| reject("this store has the target in another state"))?;
    check_regions(facts.region, &target).map_err(reject)?;

    if facts.has_pending_conf_change || facts.transferee.is_some() {
        return Err(reject("a conf change or a leader transfer is pending"));
    }

    let oldest_tolerated = facts.last_index.saturating_sub(LOG_GAP_MAX);
    let match_index_min = facts.truncated_index.max(oldest_tolerated);
    for (peer_id, progress) in facts.progress.iter() {
        if progress.matched < match_index_min || membership.is_down(facts, *peer_id) {
            return Err(reject("a replica is down or lags behind"));
        }
    }
    Ok(target)
}

/// Fails with the reason why `source` cannot be merged into `target`, judging by their metadata.
fn check_regions(source: &Region, target: &Region) -> Result<(), &'static str> {
    let has_twin = |peer: &metapb::Peer| {
        let twin = members::on_store(target, peer.get_store_id());
        twin.is_some_and(|twin| twin.get_role() == peer.get_role())
    };
    let peers = source.get_peers();

    if !precedes(source, target) && !precedes(target, source) {
        Err("the regions are not adjacent")
    } else if members::is_joint(source) || members::is_joint(target) {
        Err("a region is in a joint state")
    } else if peers.len() != target.get_peers().len() || !peers.iter().all(has_twin) {
        Err("the regions are not on the same stores with the same roles")
    } else if source.get_is_in_flashback() || target.get_is_in_flashback() {
        Err("a region is in flashback")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Calls, Fixture, LAST_INDEX, context};

    /// Returns a preparation whose region has one in-memory lock.
    fn preparation(facts: &Facts<'_>, calls: &Calls) -> MergePreparation {
        let command = AdminCommand {
            request_ctx: context(facts),
            request: Default::default(),
            reply: calls.reply("merge"),
        };

        let mut preparation = MergePreparation::default();
        preparation.begin(facts, command, Box::new(|| vec![Request::default()]));
        preparation
    }

    #[test]
    fn locks_are_written_after_every_replica_has_the_log_and_before_the_proposal() {
        let mut fixture = Fixture::new();
        let proposals = Proposals::default();
        let mut preparation = preparation(&fixture.leader(), &Calls::default());

        fixture.set_match_index(3, LAST_INDEX - 1);
        let step = preparation.next_step(&fixture.leader(), &proposals);
        assert!(matches!(step, PrepareStep::Wait));

        fixture.set_match_index(3, LAST_INDEX);
        let step = preparation.next_step(&fixture.leader(), &proposals);
        assert!(matches!(step, PrepareStep::WriteLocks(_)));

        let step = preparation.next_step(&fixture.leader(), &proposals);
        let PrepareStep::Propose(command) = step else {
            panic!("the merge is not proposed");
        };
        let min_index = command.request.get_prepare_merge().get_min_index();
        assert_eq!(min_index, LAST_INDEX + 1);
        assert!(!preparation.is_active());
    }

    #[test]
    fn merge_is_given_up_after_a_timeout_or_a_step_down() {
        let fixture = Fixture::new();
        let calls = Calls::default();

        for (ticks, facts) in [(TICKS_MAX, fixture.leader()), (0, fixture.follower())] {
            let mut preparation = preparation(&fixture.leader(), &calls);
            (0..ticks).for_each(|_| preparation.tick());

            let step = preparation.next_step(&facts, &Proposals::default());
            assert!(matches!(step, PrepareStep::GiveUp));
            assert_eq!(calls.take(), ["merge rejected"]);
        }
    }
}

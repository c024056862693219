//! The leader's part of a conf change: the safety checks before it proposes one, and the step-down
//! after one that demotes it.
//!
//! A conf change must not cost the region its working quorum, either by removing responsive voters
//! or by adding voters that first need a snapshot. A region that has already lost its quorum may be
//! changed: that can only help.

use std::collections::BTreeSet;

use kvproto::metapb::{PeerRole, Region};
use kvproto::raft_cmdpb::ChangePeerRequest;
use raft_log_engine::RaftLog;

use super::Peer;
use crate::apply::changed;
use crate::members;

impl<L: RaftLog> Peer<L> {
    /// Returns the reason why `changes` cannot be proposed now, if any.
    pub(super) fn check_conf_change(&self, changes: &[ChangePeerRequest]) -> Option<String> {
        if self.raft.raft.has_pending_conf() {
            return Some("another conf change is pending".into());
        }
        let region = match changed(self.region(), changes) {
            Ok(region) => region,
            Err(what) => return Some(what),
        };
        let learners_only = changes.len() > 1 && !members::is_joint(&region);
        if learners_only {
            return Some("a joint conf change must change at least one voter".into());
        }
        let own_role = members::by_id(&region, self.me.get_id()).map(|me| me.get_role());
        let stays = match own_role {
            Some(PeerRole::Voter | PeerRole::IncomingVoter) => true,
            // Its vote counts until the joint state is left, which requires another leader.
            Some(PeerRole::DemotingVoter) => true,
            Some(PeerRole::Learner) | None => false,
        };
        if !stays {
            return Some("cannot remove or demote the leader: transfer leadership first".into());
        }
        let works = |region: &Region| {
            members::voters(region)
                .iter()
                .all(|of| self.has_responsive_quorum(of))
        };
        if works(self.region()) && !works(&region) {
            return Some("the new configuration would have no responsive quorum".into());
        }
        let is_singleton = self.raft.raft.prs().is_singleton();
        if !is_singleton
            && !members::voters(&region)
                .iter()
                .all(|of| self.quorum_can_catch_up(of))
        {
            return Some("the new voters would need a snapshot first: add them as learners".into());
        }
        None
    }

    /// Steps down after a conf change has made this leader a learner, which raft-rs does not do.
    /// The change was proposed by an earlier leader.
    pub(super) fn step_down_if_demoted(&mut self) {
        if self.is_leader() && self.me.get_role() == PeerRole::Learner {
            // The next leader must know that the change is committed.
            self.raft.ping();
            let term = self.term();
            self.raft.raft.become_follower(term, raft::INVALID_ID);
            self.end_lease_if_deposed();
        }
    }

    /// Returns whether a quorum of `voters` has responded recently.
    pub(super) fn has_responsive_quorum(&self, voters: &BTreeSet<u64>) -> bool {
        let silent = |id: &&u64| **id != self.me.get_id() && self.is_silent(**id);
        voters.iter().filter(silent).count() * 2 < voters.len()
    }

    /// Returns whether a quorum of `voters` can catch up from the log, without a snapshot.
    fn quorum_can_catch_up(&self, voters: &BTreeSet<u64>) -> bool {
        let first = self.raft.store().truncated().index + 1;
        let follows = |id: &&u64| {
            let progress = self.raft.raft.prs().get(**id);
            progress.is_some_and(|progress| progress.matched + 1 >= first)
        };
        voters.iter().filter(follows).count() * 2 > voters.len()
    }
}

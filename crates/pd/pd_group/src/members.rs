//! Membership changes and leader transfer. They must be called on the leader, and it must stay the
//! leader until they complete.

use std::time::Duration;

use engine_traits::KvEngine;
use kvproto::eraftpb::ConfChangeType;
use kvproto::metapb::PeerRole;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest};
use pd::{Error, Result};

use crate::member::{Member, peer};
use crate::metadata::REGION;

/// Interval between checks of a joining member's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl<E: KvEngine> Member<E> {
    /// Returns the ids of all members known to this one, including learners that are still catching
    /// up.
    #[must_use]
    pub fn members(&self) -> Vec<u64> {
        let region = self.engine.region(REGION).unwrap_or_default();
        region.get_peers().iter().map(|it| it.get_id()).collect()
    }

    /// Returns the id of the leader, if this member knows it.
    pub async fn leader(&self) -> Option<u64> {
        let status = self.engine.region_status(REGION).await?;
        Some(status.leader_id).filter(|id| *id != 0)
    }

    /// Adds a running member as a learner, and promotes it to voter once it has caught up. Until
    /// then it does not count towards the quorum.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if this member is not the leader, and with [`Error::Refused`]
    /// if a conf change fails.
    pub async fn add(&self, member_id: u64) -> Result<()> {
        self.add_learner(member_id).await?;
        self.promote(member_id).await
    }

    /// Adds a running member as a learner, unless it is one or a voter, and waits until a learner
    /// has caught up.
    pub(crate) async fn add_learner(&self, member_id: u64) -> Result<()> {
        if !self.members().contains(&member_id) {
            self.change(ConfChangeType::AddLearnerNode, member_id)
                .await?;
        }
        while !self.voters().contains(&member_id) && !self.has_caught_up(member_id).await? {
            self.runtime.timer.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) async fn promote(&self, member_id: u64) -> Result<()> {
        if self.voters().contains(&member_id) {
            return Ok(());
        }

        self.change(ConfChangeType::AddNode, member_id).await?;
        fail::fail_point!("pd_group_member_promoted");
        Ok(())
    }

    pub(crate) async fn demote(&self, member_id: u64) -> Result<()> {
        self.change(ConfChangeType::AddLearnerNode, member_id).await
    }

    pub(crate) fn voters(&self) -> Vec<u64> {
        let region = self.engine.region(REGION).unwrap_or_default();
        let voters = region
            .get_peers()
            .iter()
            .filter(|it| it.get_role() != PeerRole::Learner);
        voters.map(|it| it.get_id()).collect()
    }

    /// Removes a member permanently, whether it is running or not. The leader cannot remove itself:
    /// call [`Member::transfer_leader`] first.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if this member is not the leader, and with [`Error::Refused`]
    /// if the conf change fails.
    pub async fn remove(&self, member_id: u64) -> Result<()> {
        match self.members().contains(&member_id) {
            true => self.change(ConfChangeType::RemoveNode, member_id).await,
            false => Ok(()),
        }
    }

    /// Starts a leader transfer to another member. `Ok` does not mean that it has succeeded.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Refused`] if the transfer is rejected.
    pub async fn transfer_leader(&self, member_id: u64) -> Result<()> {
        let transfer = self.engine.transfer_leader(REGION, member_id);
        transfer.await.map_err(from_kv_error)
    }

    /// Returns whether a member's matched index has reached the leader's last index. Fails if this
    /// member is not the leader.
    async fn has_caught_up(&self, member_id: u64) -> Result<bool> {
        let status = self.engine.region_status(REGION).await;
        let status = status.filter(|status| status.leader_id == status.peer_id);
        let status = status.ok_or(Error::Stopped)?;
        let member = status.members.iter().find(|it| it.peer_id == member_id);
        Ok(member.is_some_and(|it| it.matched >= status.log.1))
    }

    async fn change(&self, kind: ConfChangeType, member_id: u64) -> Result<()> {
        let leading = self.engine.leading(REGION).ok_or(Error::Stopped)?;
        let mut request = AdminRequest::default();
        request.set_cmd_type(AdminCmdType::ChangePeer);
        let change = request.mut_change_peer();
        change.set_change_type(kind);
        change.set_peer(peer(member_id));
        if kind == ConfChangeType::AddLearnerNode {
            change.mut_peer().set_role(PeerRole::Learner);
        }
        let changed = self.engine.administer(leading.ctx, request).await;
        changed.map(drop).map_err(from_kv_error)
    }
}

fn from_kv_error(error: kv::Error) -> Error {
    match error.region_error() {
        // This member has stepped down since the check. The caller repeats at the next leader.
        Some(region_error) if region_error.has_not_leader() => Error::Stopped,
        _ => Error::Refused(format!("PD Raft group: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use kv::region_error;

    use super::*;

    #[test]
    fn loss_of_the_leadership_is_no_refusal() {
        let stepped_down = region_error::not_leader(REGION, None);
        std::assert_matches!(from_kv_error(stepped_down.into()), Error::Stopped);

        let busy = region_error::server_is_busy("a conf change is pending");
        std::assert_matches!(from_kv_error(busy.into()), Error::Refused(_));
    }
}

//! Applies conf changes.
//!
//! A single change takes effect with its entry. Several changes at once use joint consensus: every
//! decision needs a quorum of both the old and the new voters, until a later entry without changes
//! leaves the joint state. The order of the peers is part of the replicated state: new peers are
//! appended, and the others keep their order.

use engine_traits::WriteBatch;
use kvproto_messages::eraftpb::{ConfChangeType, ConfChangeV2};
use kvproto_messages::metapb::{Peer, PeerRole, Region};
use kvproto_messages::raft_cmdpb::{AdminCmdType, ChangePeerRequest, RaftCmdRequest};
use kvproto_messages::raft_serverpb::PeerState;

use super::{Apply, Outcome};
use crate::epoch::EpochCheck;
use crate::{Result, members, states};

impl Apply {
    pub(super) fn apply_conf_change(
        &mut self,
        command: RaftCmdRequest,
        change: ConfChangeV2,
        batch: &mut impl WriteBatch,
    ) -> Result<Outcome> {
        let admin = command.get_admin_request();
        if let Err(error) = self.check(command.get_header(), EpochCheck::by(admin.get_cmd_type())) {
            return Ok(Outcome::Rejected(error));
        }
        let changes = changes_of(&command);
        let region = match changed(self.region(), &changes) {
            Ok(region) => region,
            Err(what) => return Ok(self.reject(what)),
        };
        if members::on_store(&region, self.store_id).is_none() {
            self.state.set_state(PeerState::Tombstone);
        }

        let mut removed = self.region().get_peers().to_vec();
        removed.retain(|peer| members::by_id(&region, peer.get_id()).is_none());

        self.state.set_region(region);
        states::put_region_state(batch, &self.state)?;
        Ok(Outcome::ConfChange {
            change: Box::new(change),
            removed,
        })
    }
}

/// Returns the changes that a command requests. An empty list leaves the joint state.
pub(crate) fn changes_of(command: &RaftCmdRequest) -> Vec<ChangePeerRequest> {
    let admin = command.get_admin_request();
    match admin.get_cmd_type() {
        AdminCmdType::ChangePeer => vec![admin.get_change_peer().clone()],
        _ => admin.get_change_peer_v2().get_changes().to_vec(),
    }
}

/// Returns the region after `changes`, or the reason why they are invalid.
pub(crate) fn changed(
    region: &Region,
    changes: &[ChangePeerRequest],
) -> std::result::Result<Region, String> {
    let mut region = region.clone();
    let changed = match changes {
        [] => leave_joint(&mut region)?,
        changes => {
            if members::is_joint(&region) {
                return Err("the region is already in a joint state".into());
            }
            for change in changes {
                change_one(&mut region, change, changes.len() > 1)?;
            }
            changes.len() as u64
        }
    };
    if members::conf_state(&region).voters.is_empty() {
        return Err("the conf change would leave no voters".into());
    }
    let epoch = region.mut_region_epoch();
    epoch.set_conf_ver(epoch.get_conf_ver() + changed);
    Ok(region)
}

/// Leaves the joint state and returns the number of changed peers.
fn leave_joint(region: &mut Region) -> std::result::Result<u64, String> {
    let mut changed = 0;
    for peer in region.mut_peers().iter_mut() {
        let role = match peer.get_role() {
            PeerRole::IncomingVoter => PeerRole::Voter,
            PeerRole::DemotingVoter => PeerRole::Learner,
            PeerRole::Voter | PeerRole::Learner => continue,
        };
        peer.set_role(role);
        changed += 1;
    }
    if changed == 0 {
        return Err("the region is not in a joint state".into());
    }
    Ok(changed)
}

fn change_one(
    region: &mut Region,
    change: &ChangePeerRequest,
    joint: bool,
) -> std::result::Result<(), String> {
    use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};

    let wanted = change.get_peer();
    let mut peers = region.mut_peers().iter_mut();
    let there = peers.position(|peer| peer.get_store_id() == wanted.get_store_id());
    let Some(place) = there else {
        let role = match (change.get_change_type(), joint) {
            (AddNode, false) => PeerRole::Voter,
            (AddNode, true) => PeerRole::IncomingVoter,
            (AddLearnerNode, _) => PeerRole::Learner,
            (RemoveNode, _) => return Err(format!("{} is not a member", named(wanted))),
        };
        let mut peer = wanted.clone();
        peer.set_role(role);
        region.mut_peers().push(peer);
        return Ok(());
    };
    let peer = &mut region.mut_peers()[place];
    if peer.get_id() != wanted.get_id() {
        return Err(format!(
            "the conf change names {}, but the region has {}",
            named(wanted),
            named(peer)
        ));
    }
    let role = match (change.get_change_type(), peer.get_role(), joint) {
        (AddNode, PeerRole::Learner, false) => PeerRole::Voter,
        (AddNode, PeerRole::Learner, true) => PeerRole::IncomingVoter,
        (AddLearnerNode, PeerRole::Voter, false) => PeerRole::Learner,
        (AddLearnerNode, PeerRole::Voter, true) => PeerRole::DemotingVoter,
        (RemoveNode, PeerRole::Learner, _) | (RemoveNode, PeerRole::Voter, false) => {
            region.mut_peers().remove(place);
            return Ok(());
        }
        (kind, role, _) => {
            let peer = named(peer);
            return Err(format!("{kind:?} is invalid for {peer} with role {role:?}"));
        }
    };
    peer.set_role(role);
    Ok(())
}

fn named(peer: &Peer) -> String {
    format!("peer {} on store {}", peer.get_id(), peer.get_store_id())
}

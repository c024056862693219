//! Converts operator steps to `RegionHeartbeatResponse` messages.

use kvproto_messages::eraftpb::ConfChangeType;
use kvproto_messages::metapb::{self, PeerRole};
use kvproto_messages::pdpb::{
    ChangePeer, ChangePeerV2, CheckPolicy, RegionHeartbeatResponse, SplitRegion, TransferLeader,
};
use placement::{PeerRef, Role, Step, StepCommand};

pub(super) fn message(cluster_id: u64, command: &StepCommand) -> RegionHeartbeatResponse {
    let mut message = RegionHeartbeatResponse::default();
    message.mut_header().set_cluster_id(cluster_id);
    message.set_region_id(command.region.id);

    let epoch = message.mut_region_epoch();
    epoch.set_version(command.region.version);
    epoch.set_conf_ver(command.region.conf_ver);

    let leader = PeerRef::from(&command.leader);
    message.set_target_peer(peer(leader, command.leader.role));

    let mut changes = Vec::new();
    let mut change = |kind: ConfChangeType, of: PeerRef, role: Role| {
        let mut change = ChangePeer::default();
        change.set_change_type(kind);
        change.set_peer(peer(of, role));
        changes.push(change);
    };
    match &command.step {
        Step::AddLearner(one) | Step::Demote(one) => {
            change(ConfChangeType::AddLearnerNode, *one, Role::Learner);
        }
        Step::Promote(one) => change(ConfChangeType::AddNode, *one, Role::Voter),
        Step::RemovePeer(one) => change(ConfChangeType::RemoveNode, *one, Role::Learner),
        Step::EnterJoint { promote, demote } => {
            for one in promote {
                change(ConfChangeType::AddNode, *one, Role::Voter);
            }
            for one in demote {
                change(ConfChangeType::AddLearnerNode, *one, Role::Learner);
            }
        }
        // An empty list of changes leaves the joint state.
        Step::LeaveJoint => {}
        Step::TransferLeader(next) => {
            let known = command.region.peer(next.peer_id);
            let next = peer(*next, known.map_or(Role::Voter, |known| known.role));
            let mut transfer = TransferLeader::default();
            transfer.set_peer(next.clone());
            transfer.mut_peers().push(next);
            message.set_transfer_leader(transfer);
            return message;
        }
        // The caller adds the target, of which the cluster view has no keys.
        Step::MergeInto(_) | Step::AwaitMerge(_) => return message,
        Step::Split(keys) => {
            let mut split = SplitRegion::default();
            split.set_policy(if keys.is_empty() {
                CheckPolicy::SCAN
            } else {
                CheckPolicy::USEKEY
            });
            split.set_keys(keys.clone().into());
            message.set_split_region(split);
            return message;
        }
    }

    let mut all = ChangePeerV2::default();
    all.set_changes(changes.into());
    message.set_change_peer_v2(all);
    message
}

fn peer(of: PeerRef, role: Role) -> metapb::Peer {
    let mut peer = metapb::Peer::default();
    peer.set_id(of.peer_id);
    peer.set_store_id(of.store_id);
    peer.set_role(match role {
        Role::Voter => PeerRole::Voter,
        Role::Learner => PeerRole::Learner,
        Role::IncomingVoter => PeerRole::IncomingVoter,
        Role::DemotingVoter => PeerRole::DemotingVoter,
    });
    peer
}

#[cfg(test)]
mod tests {
    use placement::{Peer, Region};

    use super::*;

    fn command(step: Step) -> StepCommand {
        let peer = |id, role| Peer {
            id,
            store_id: id,
            role,
        };
        let region = Region {
            id: 7,
            version: 3,
            conf_ver: 5,
            peers: vec![
                peer(1, Role::Voter),
                peer(2, Role::Voter),
                peer(3, Role::Learner),
            ],
            leader: Some(1),
            ..Region::default()
        };
        let leader = region.peers[0];
        StepCommand {
            region,
            leader,
            step,
        }
    }

    fn on(id: u64) -> PeerRef {
        PeerRef {
            store_id: id,
            peer_id: id,
        }
    }

    #[test]
    fn conf_changes_are_sent_as_change_peer_v2() {
        let changes = |step| {
            let message = message(1, &command(step));
            assert_eq!(message.get_region_id(), 7);
            assert_eq!(message.get_region_epoch().get_conf_ver(), 5);
            assert_eq!(message.get_region_epoch().get_version(), 3);
            assert_eq!(message.get_target_peer().get_id(), 1);
            assert!(message.has_change_peer_v2());
            let changes = message.get_change_peer_v2().get_changes().iter();
            let text = changes.map(|change| {
                let peer = change.get_peer();
                let kind = change.get_change_type();
                format!("{kind:?} {} {:?}", peer.get_id(), peer.get_role())
            });
            text.collect::<Vec<_>>().join(", ")
        };
        for (step, expected) in [
            (Step::AddLearner(on(4)), "AddLearnerNode 4 Learner"),
            (Step::Promote(on(3)), "AddNode 3 Voter"),
            (Step::Demote(on(2)), "AddLearnerNode 2 Learner"),
            (Step::RemovePeer(on(3)), "RemoveNode 3 Learner"),
            (
                Step::EnterJoint {
                    promote: vec![on(3)],
                    demote: vec![on(2)],
                },
                "AddNode 3 Voter, AddLearnerNode 2 Learner",
            ),
            (Step::LeaveJoint, ""),
        ] {
            assert_eq!(changes(step), expected);
        }
    }

    #[test]
    fn transfers_and_splits_have_fields_of_their_own() {
        let transfer = message(1, &command(Step::TransferLeader(on(2))));
        assert!(!transfer.has_change_peer_v2());
        assert_eq!(transfer.get_transfer_leader().get_peer().get_id(), 2);
        assert_eq!(transfer.get_transfer_leader().get_peers().len(), 1);
        let split = message(1, &command(Step::Split(vec![b"k".to_vec()])));
        assert_eq!(split.get_split_region().get_policy(), CheckPolicy::USEKEY);
        assert_eq!(split.get_split_region().get_keys(), [b"k".to_vec()]);
        let middle = message(1, &command(Step::Split(Vec::new())));
        let policy = middle.get_split_region().get_policy();
        assert_eq!(policy, CheckPolicy::SCAN);
    }
}

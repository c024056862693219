//! The peers of a region, and the Raft configuration that their roles define.

use std::collections::BTreeSet;

use kvproto_messages::eraftpb::ConfState;
use kvproto_messages::metapb::{Peer, PeerRole, Region};

/// Returns the peer of `region` on a store.
#[must_use]
pub fn on_store(region: &Region, store_id: u64) -> Option<&Peer> {
    let mut peers = region.get_peers().iter();
    peers.find(|peer| peer.get_store_id() == store_id)
}

/// Returns the peer of `region` with this id.
#[must_use]
pub(crate) fn by_id(region: &Region, peer_id: u64) -> Option<&Peer> {
    let mut peers = region.get_peers().iter();
    peers.find(|peer| peer.get_id() == peer_id)
}

/// Returns whether the region is in a joint state, which needs a quorum of two voter sets.
pub(crate) fn is_joint(region: &Region) -> bool {
    let between = |peer: &Peer| {
        matches!(
            peer.get_role(),
            PeerRole::IncomingVoter | PeerRole::DemotingVoter
        )
    };
    region.get_peers().iter().any(between)
}

/// Returns the region's peers as a raft-rs `ConfState`.
pub(crate) fn conf_state(region: &Region) -> ConfState {
    let mut state = ConfState::default();
    let joint = is_joint(region);
    for peer in region.get_peers() {
        let id = peer.get_id();
        match peer.get_role() {
            PeerRole::Voter => {
                state.voters.push(id);
                if joint {
                    state.voters_outgoing.push(id);
                }
            }
            PeerRole::Learner => state.learners.push(id),
            PeerRole::IncomingVoter => state.voters.push(id),
            PeerRole::DemotingVoter => {
                state.voters_outgoing.push(id);
                state.learners_next.push(id);
            }
        }
    }
    state
}

/// Returns the voter sets that each need a quorum: one, or two in a joint state.
pub(crate) fn voters(region: &Region) -> Vec<BTreeSet<u64>> {
    let state = conf_state(region);
    let sets = [state.voters, state.voters_outgoing].into_iter();
    sets.filter(|set| !set.is_empty())
        .map(|set| set.into_iter().collect())
        .collect()
}

/// Returns whether the voters for which `counts` holds are a majority in each voter set.
pub(crate) fn is_quorum(region: &Region, counts: impl Fn(u64) -> bool) -> bool {
    voters(region).iter().all(|voters| {
        let counted = voters.iter().filter(|voter| counts(**voter)).count();
        counted * 2 > voters.len()
    })
}

/// Returns whether a peer is a voter that remains one after a joint state. Only such a peer may
/// become leader.
pub(crate) fn stays_voter(peer: &Peer) -> bool {
    matches!(peer.get_role(), PeerRole::Voter | PeerRole::IncomingVoter)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(roles: &[(u64, PeerRole)]) -> Region {
        let mut region = Region::default();
        for &(id, role) in roles {
            let mut peer = Peer::default();
            peer.set_id(id);
            peer.set_role(role);
            region.mut_peers().push(peer);
        }
        region
    }

    #[test]
    fn peer_roles_map_to_the_conf_state() {
        let simple = conf_state(&region(&[(1, PeerRole::Voter), (2, PeerRole::Learner)]));
        assert_eq!((simple.voters, simple.learners), (vec![1], vec![2]));
        assert!(simple.voters_outgoing.is_empty());

        let joint = region(&[
            (1, PeerRole::Voter),
            (2, PeerRole::IncomingVoter),
            (3, PeerRole::DemotingVoter),
            (4, PeerRole::Learner),
        ]);
        assert!(is_joint(&joint));
        let state = conf_state(&joint);
        assert_eq!(state.voters, [1, 2]);
        assert_eq!(state.voters_outgoing, [1, 3]);
        assert_eq!(state.learners_next, [3]);
        assert_eq!(state.learners, [4]);
    }
}

//! A region grows from one voter to three, and its first store loses power.

use engine_traits::KvEngine as _;
use kvproto_messages::eraftpb::ConfChangeType;
use kvproto_messages::metapb::PeerRole;
use raft_log_engine::RaftLog as _;
use raftstore::Config;

use crate::cluster::requests::{change_request, conf_change};
use crate::cluster::{Cluster, Outcome};

/// Proposes one conf change for these stores on store 1, and waits until it is applied.
fn change_peers(cluster: &mut Cluster, kind: ConfChangeType, stores: &[u64]) {
    let changes = stores
        .iter()
        .map(|&store_id| change_request(kind, 10 + store_id, store_id));
    let outcome = cluster.administer(1, 1, conf_change(changes.collect()));
    cluster.live(10);
    let outcome = outcome.lock();
    assert!(matches!(*outcome, Outcome::Done(_)), "{outcome:?}");
}

/// Returns a cluster whose store 1 is the only voter, with learners on stores 2 and 3.
fn sole_voter_with_learners() -> Cluster {
    let mut cluster = Cluster::new(3, 1, Config::default(), 1);
    cluster.live(1);
    change_peers(&mut cluster, ConfChangeType::AddLearnerNode, &[2]);
    change_peers(&mut cluster, ConfChangeType::AddLearnerNode, &[3]);
    cluster
}

/// Promotes both learners by joint consensus, as PD does.
fn promote(cluster: &mut Cluster) {
    change_peers(cluster, ConfChangeType::AddNode, &[2, 3]);
    change_peers(cluster, ConfChangeType::AddNode, &[]);
}

fn voters(cluster: &Cluster, store_id: u64) -> usize {
    let region = cluster.peer(store_id, 1).region();
    let peers = region.get_peers().iter();
    peers
        .filter(|peer| peer.get_role() == PeerRole::Voter)
        .count()
}

#[test]
fn first_voter_does_not_lead_alone_after_a_power_loss() {
    let mut cluster = sole_voter_with_learners();
    promote(&mut cluster);
    cluster.crash(1, None);
    cluster.live(60);
    let leader = cluster.leader(1).unwrap();
    let written = cluster.put(leader, 1, "k", "by the quorum");
    cluster.live(5);
    assert!(matches!(*written.lock(), Outcome::Done(_)));

    cluster.start(1);
    assert!(!cluster.peer(1, 1).is_leader());
    assert_eq!(voters(&cluster, 1), 3);
    cluster.live(60);
    let applied = [1, 2, 3].map(|id| cluster.peer(id, 1).applied());
    assert_eq!(applied, [applied[0]; 3]);
}

#[test]
fn applied_conf_change_is_durable_on_every_replica() {
    let mut cluster = sole_voter_with_learners();
    promote(&mut cluster);
    for store_id in 1..=3 {
        let region = cluster.peer(store_id, 1).region().clone();
        let durable = cluster.nodes[&store_id].engine.crash().snapshot();
        let state = raftstore::states::region_state(&durable, 1).unwrap();
        assert_eq!(state.unwrap().get_region(), &region, "store {store_id}");
    }
}

/// raft-rs reports the commit index of a sole voter only after the append, not in a `Ready`.
#[test]
fn sole_voter_persists_its_commit_index_with_the_next_entry() {
    let mut cluster = sole_voter_with_learners();
    let (applied, _) = cluster.peer(1, 1).applied();
    cluster.put(1, 1, "k", "1");
    let state = cluster.nodes[&1].log.raft_state(1).unwrap().unwrap();
    assert_eq!(state.get_last_index(), applied + 1);
    assert_eq!(state.get_hard_state().commit, applied);
}

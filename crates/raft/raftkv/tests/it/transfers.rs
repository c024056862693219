//! Leader transfers with in-memory pessimistic locks.

use std::time::Duration;

use engine_traits::Cf;
use futures::future::join_all;
use kv::in_memory_locks::PessimisticLock;
use kv::{Engine as _, Snapshot as _, SnapshotContext};
use kvproto::eraftpb::ConfChangeType;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest};
use txn_types::{Key, LastChange};

use crate::splits::{context, lead, three, three_on};
use crate::stores::Network;

fn any_lock() -> PessimisticLock {
    PessimisticLock {
        primary: b"p".as_slice().into(),
        start_ts: 10.into(),
        ttl: 3000,
        for_update_ts: 10.into(),
        min_commit_ts: 0.into(),
        last_change: LastChange::NotExist,
        is_locked_with_conflict: false,
    }
}

#[test]
fn rejected_transfer_does_not_reopen_the_lock_table_for_a_pending_one() {
    let (stepper, network) = three();
    let region = lead(&stepper, &network, 1, "a");
    let snapshot = |store_id| {
        let engine = network.engine(store_id);
        let snapshot = engine.async_snapshot(SnapshotContext::new(context(&region, store_id)));
        stepper.block_on(snapshot)
    };
    let engine = network.engine(1);
    let old = snapshot(1).unwrap();
    let key = |number: u32| Key::from_raw(&number.to_be_bytes());
    let lock = |number| {
        old.memory_locks()
            .unwrap()
            .insert(&[(key(number), any_lock())])
    };
    assert!(lock(0));
    let peers = [u64::MAX, context(&region, 2).get_peer().get_id()];
    let transfers = peers.map(|peer_id| engine.transfer_leader(region.get_id(), peer_id));
    stepper.block_on(join_all(transfers));
    // A client tries to take a lock after every step of the cluster.
    let mut accepted = vec![0];
    for number in 1..1_000 {
        accepted.extend(lock(number).then_some(number));
        stepper.step();
    }
    stepper.advance(Duration::from_secs(1));
    let new = snapshot(2).unwrap();
    accepted.retain(|number| new.get(Cf::Lock, &key(*number)).unwrap().is_none());
    assert_eq!(accepted, [0; 0], "these locks are lost");
}

#[test]
fn lock_survives_the_new_term_of_a_leader_whose_quorum_lacks_liveness() {
    let (stepper, network) = three_on(Network {
        stores_with_liveness: vec![1, 2],
        ..Network::default()
    });
    let engine = network.engine(1);
    let snapshot_of = |region| {
        let snapshot = engine.async_snapshot(SnapshotContext::new(context(region, 1)));
        stepper.block_on(snapshot).unwrap()
    };

    let region = lead(&stepper, &network, 1, "a");
    stepper.advance(Duration::from_secs(5));

    let key = Key::from_raw(b"locked");
    let before = snapshot_of(&region);
    assert!(before.get(Cf::Lock, &key).unwrap().is_none());
    assert!(
        before
            .memory_locks()
            .unwrap()
            .insert(&[(key.clone(), any_lock())])
    );

    // Without store 2, every quorum needs the store that has no liveness.
    let mut request = AdminRequest::default();
    request.set_cmd_type(AdminCmdType::ChangePeer);
    let change = request.mut_change_peer();
    change.set_change_type(ConfChangeType::RemoveNode);
    change.set_peer(context(&region, 2).take_peer());

    let removal = engine.administer(context(&region, 1), request);
    stepper.block_on(removal).unwrap();
    stepper.advance(Duration::from_secs(5));

    let after = snapshot_of(&region);
    assert!(after.term() > before.term());
    assert!(after.get(Cf::Lock, &key).unwrap().is_some());
}

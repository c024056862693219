//! The Raft status that leaders and followers report for a region.

use std::time::Duration;

use kv::{DiskStatus, Engine as _, Error, SnapshotContext};
use kvproto::kvrpcpb::LeaderInfo;

use crate::splits::{STORES, context, lead, three};

#[test]
fn leader_and_followers_report_consistent_status() {
    let (stepper, network) = three();
    let region = lead(&stepper, &network, 1, "a");
    stepper.advance(Duration::from_secs(5));
    let stores = [1, 2, 3].map(|id| network.engine(id));
    let status = |position: usize| {
        let status = stores[position].region_status(region.get_id());
        stepper.block_on(status).unwrap()
    };
    let leader = status(0);
    assert_eq!((leader.role, leader.leader_id), ("Leader", leader.peer_id));
    let (_, last) = leader.log;
    let matched = leader.members.iter().map(|it| (it.votes, it.matched));
    assert_eq!(matched.collect::<Vec<_>>(), [(true, last); STORES as usize]);
    assert_eq!(leader.apply_state.get_applied_index(), last);
    let follower = status(1);
    assert_eq!(follower.role, "Follower");
    assert_eq!(follower.leader_id, leader.peer_id);
    assert_eq!(follower.hard_state.term, leader.hard_state.term);
    assert!(follower.members.is_empty());
    assert_eq!(stepper.block_on(stores[0].region_status(99)), None);

    let mut known = LeaderInfo::default();
    known.set_region_id(region.get_id());
    known.set_peer_id(leader.peer_id);
    known.set_term(leader.hard_state.term);
    known.set_region_epoch(region.get_region_epoch().clone());
    let agreed = |info: &LeaderInfo| stepper.block_on(stores[2].regions_led_so(vec![info.clone()]));
    assert_eq!(agreed(&known), [region.get_id()]);
    let mutate: [fn(&mut LeaderInfo); 5] = [
        |info| info.set_region_id(99),
        |info| info.set_peer_id(99),
        |info| info.set_term(info.get_term() + 1),
        |info| info.mut_region_epoch().set_version(99),
        |info| info.mut_region_epoch().set_conf_ver(99),
    ];
    for mutate in mutate {
        let mut other = known.clone();
        mutate(&mut other);
        assert_eq!(agreed(&other), [0_u64; 0], "{other:?}");
    }

    let index = |position: usize| {
        let store_id = position as u64 + 1;
        let read = SnapshotContext::new(context(&region, store_id));
        stepper.block_on(stores[position].read_index(read))
    };
    assert_eq!(index(0).unwrap(), last);
    match index(1) {
        Err(Error::Region(error)) => assert!(error.has_not_leader(), "{error:?}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn store_with_full_disk_rejects_leader_transfer() {
    let (stepper, network) = three();
    let region = lead(&stepper, &network, 1, "a");
    let stores = [1, 2].map(|id| network.engine(id));
    let next = context(&region, 2).take_peer().get_id();
    let leads = |full: bool| {
        let status = match full {
            true => DiskStatus::Full,
            false => DiskStatus::Normal,
        };
        stores[1].set_disk_budget(status, u64::MAX);
        let transfer = stores[0].transfer_leader(region.get_id(), next);
        stepper.block_on(transfer).unwrap();
        stepper.advance(Duration::from_secs(30));
        let status = stores[1].region_status(region.get_id());
        stepper.block_on(status).unwrap().role == "Leader"
    };
    assert!(!leads(true));
    assert!(leads(false));
}

//! The schedulers that decide which stores may have leaders.

use pd_scheduler::Result;
use pd_scheduler::evictions::Evictions;
use pd_scheduler::schedulers::Schedulers;

use crate::world::{CLUSTER_ID, STORE_IDS, World};

fn edit_schedulers(world: &World, edit: impl FnOnce(&mut Schedulers) -> Result<()>) {
    world
        .apply(|state| Schedulers::plan_edit(state, CLUSTER_ID, edit))
        .unwrap();
}

#[track_caller]
fn assert_cannot_hold_leaders(world: &World, store_id: u64) {
    let error = world.request_leader_transfer(store_id).unwrap_err();
    assert!(error.to_string().contains("cannot hold leaders"), "{error}");
}

#[test]
fn leaders_are_evicted_from_the_only_slow_store() {
    let mut world = World::with_voters_on(&STORE_IDS);
    world.slow_stores = vec![1];
    edit_schedulers(&world, |schedulers| {
        schedulers.add("evict-slow-store-scheduler")
    });

    assert_ne!(world.follow_leader_transfer(), 1);
    assert_cannot_hold_leaders(&world, 1);

    world.slow_stores.push(2);
    world.send_heartbeats();
    assert_eq!(world.request_leader_transfer(1), Ok(()));
}

#[test]
fn leaders_can_be_evicted_from_the_only_granted_store() {
    let mut world = World::with_voters_on(&STORE_IDS);
    world.send_heartbeats();

    edit_schedulers(&world, |schedulers| {
        schedulers.grant(1);
        Ok(())
    });
    assert_cannot_hold_leaders(&world, 2);

    let evict = |evictions: &mut Evictions| {
        evictions.begin(1, None);
        Ok(())
    };
    world
        .apply(|state| Evictions::plan_edit(state, CLUSTER_ID, 0, evict))
        .unwrap();
    assert_ne!(world.follow_leader_transfer(), 1);
}

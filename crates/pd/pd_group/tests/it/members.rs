//! The metadata survives leader crashes and membership changes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use kvproto::metapb::{Peer, Region, Store};
use pd::PdConfig;
use runtime::Stepper;
use serde_json::json;
use simulation::members::Group;

fn store() -> Store {
    let mut store = Store::default();
    store.set_id(1);
    store.set_address("store-1:1".to_owned());
    store.set_version("8.5.5".to_owned());
    store
}

fn region() -> Region {
    let mut region = Region::default();
    region.set_id(2);
    region.mut_region_epoch().set_conf_ver(1);
    region.mut_region_epoch().set_version(1);
    let mut peer = Peer::default();
    peer.set_id(3);
    peer.set_store_id(1);
    region.mut_peers().push(peer);
    region
}

#[test]
fn new_leader_is_elected_quickly_and_has_all_metadata() {
    let group = Group::new(&Stepper::new(1), &[11, 12, 13], PdConfig::default());
    let clock = group.stepper.clock();
    group.stepper.block_on(async {
        let (first, instance) = group.leader().await;
        instance.bootstrap(store(), region()).await.unwrap();
        let id = instance.ids(1).await.unwrap();
        let ts = instance.timestamp().await.unwrap();
        group.crash(first);
        let died = clock.now();
        let (second, next) = group.leader().await;
        let without = clock.now() - died;
        assert!(
            without < Duration::from_secs(2),
            "no leader for {without:?}"
        );
        assert_ne!(first, second);
        assert!(next.timestamp().await.unwrap() > ts);
        assert!(next.ids(1).await.unwrap() > id);
        let again = next.bootstrap(store(), region()).await;
        assert_eq!(again, Err(pd::Error::AlreadyBootstrapped));
        // A single member is not a quorum, so it allocates nothing.
        group.crash(second);
        let timer = group.stepper.runtime().timer;
        let no_leader = timer.timeout(Duration::from_secs(20), group.leader()).await;
        assert!(no_leader.is_err());
        group.start(first);
        assert!(group.leader().await.1.ids(1).await.unwrap() > id + 1);
    });
}

/// A store of 0.1.4 splits at keys of any size.
#[test]
fn region_with_keys_of_several_megabytes_does_not_restart_pd() {
    let group = Group::new(&Stepper::new(3), &[11, 12, 13], PdConfig::default());
    let boundaries = [vec![], vec![b'a'; 5 << 20], vec![b'b'; 5 << 20], vec![]];
    let mut parts = Vec::new();
    for (region_id, bounds) in [4, 5, 2].into_iter().zip(boundaries.windows(2)) {
        let mut part = region();
        part.set_id(region_id);
        part.set_start_key(bounds[0].clone());
        part.set_end_key(bounds[1].clone());
        part.mut_region_epoch().set_version(3);
        parts.push(part);
    }

    group.stepper.block_on(async {
        let (first, instance) = group.leader().await;
        instance.bootstrap(store(), region()).await.unwrap();

        instance.report_split(parts).await.unwrap();

        // The writer takes this change only after all batches of the split.
        let id = instance.ids(1).await.unwrap();
        assert!(Arc::ptr_eq(&instance, &group.leader().await.1));

        group.crash(first);
        let (_, next) = group.leader().await;
        assert!(next.ids(1).await.unwrap() > id);
    });
}

#[test]
fn group_grows_to_three_members_and_first_can_be_removed() {
    let group = Group::new(&Stepper::new(2), &[11], PdConfig::default());
    group.stepper.block_on(async {
        let (_, instance) = group.leader().await;
        instance.bootstrap(store(), region()).await.unwrap();
        for id in [12, 13] {
            group.new_disks(id);
            group.start(id);
            group.member(11).add(id).await.unwrap();
        }
        let members = group.member(11).members();
        assert_eq!(members, [11, 12, 13]);
        group.crash(11);
        let (leader, instance) = group.leader().await;
        let again = instance.bootstrap(store(), region()).await;
        assert_eq!(again, Err(pd::Error::AlreadyBootstrapped));
        group.member(leader).remove(11).await.unwrap();
        group.member(leader).remove(11).await.unwrap();
        // A removed member that restarts neither becomes leader nor disrupts the group.
        group.start(11);
        let timer = group.stepper.runtime().timer;
        timer.sleep(Duration::from_secs(60)).await;
        let still = group.leader().await.0;
        assert_eq!(still, leader);
        let members = group.member(leader).members();
        assert_eq!(members, [12, 13]);
        let other = 25 - leader;
        group.member(leader).transfer_leader(other).await.unwrap();
        timer.sleep(Duration::from_secs(1)).await;
        assert_eq!(group.leader().await.0, other);
    });
}

#[test]
fn write_during_leader_transfer_fails_with_retryable_error() {
    for seed in 1..=20 {
        let group = Group::new(&Stepper::new(seed), &[11, 12, 13], PdConfig::default());
        group.stepper.block_on(async {
            let (first, instance) = group.leader().await;
            let next = if first == 11 { 12 } else { 11 };
            let writing = async {
                for seconds in 1.. {
                    let wanted = json!({ "max-store-down-time": format!("{seconds}s") });
                    let wanted = wanted.as_object().cloned().unwrap();
                    if let Err(error) = instance.configure(wanted).await {
                        return error;
                    }
                }
                unreachable!("the leader never steps down");
            };
            let member = group.member(first);
            let (transferred, error) = join(member.transfer_leader(next), writing).await;
            transferred.unwrap();
            assert_eq!(error, pd::Error::Stopped, "seed {seed}");
        });
    }
}

//! A leader that nobody has replaced pauses. One that is worse off than the others stops on time.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use pd::{PdConfig, PdInstance};
use runtime::Stepper;
use simulation::members::Group;

const MEMBERS: [u64; 3] = [11, 12, 13];

/// Far longer than the lease and the election timeout.
const STALL: Duration = Duration::from_secs(4);
/// The leader's lease has expired after this time without a quorum.
const LEASE_EXPIRY: Duration = Duration::from_secs(1);
/// Allows for two elections, and for a check of the former leader's watchdog.
const FAILOVER: Duration = Duration::from_secs(4);

fn new_group() -> Arc<Group> {
    Group::new(&Stepper::new(1), &MEMBERS, PdConfig::default())
}

fn followers_of(leader_id: u64) -> impl Iterator<Item = u64> {
    MEMBERS.into_iter().filter(move |id| *id != leader_id)
}

async fn pause_followers(group: &Group, leader_id: u64, length: Duration) {
    join_all(followers_of(leader_id).map(|id| group.pause(id, length))).await;
}

fn partition(group: &Group, leader_id: u64) {
    let links = followers_of(leader_id).flat_map(|id| [(leader_id, id), (id, leader_id)]);

    group.cut.lock().extend(links);
}

/// Requests a timestamp during a [`STALL`] that begins now. The leader must return it, but only
/// after the stall.
async fn assert_timestamp_waits(group: &Group, instance: &PdInstance) {
    let runtime = group.stepper.runtime();
    let stall_end = runtime.clock.now() + STALL;

    runtime.timer.sleep(LEASE_EXPIRY).await;
    instance.timestamp().await.unwrap();

    assert!(runtime.clock.now() >= stall_end, "no quorum confirmed it");
}

async fn assert_still_serves(group: &Group, instance: &Arc<PdInstance>) {
    group.stepper.runtime().timer.sleep(FAILOVER).await;

    let (_, current) = group.leader().await;
    assert!(Arc::ptr_eq(instance, &current), "PD was restarted");
}

/// Asserts that after [`FAILOVER`] another member runs PD, and `former_id` does not.
async fn assert_replaced(group: &Group, former_id: u64) {
    group.stepper.runtime().timer.sleep(FAILOVER).await;

    let leaders = group.leaders();
    assert_eq!(leaders.len(), 1);

    let (leader_id, _) = &leaders[0];
    assert_ne!(*leader_id, former_id);
}

#[test]
fn leader_pauses_while_all_members_wait_for_an_fsync() {
    let group = new_group();

    group.stepper.block_on(async {
        let (_, instance) = group.leader().await;

        let fsyncs = join_all(MEMBERS.map(|id| group.block_raft_thread(id, STALL)));
        join(fsyncs, assert_timestamp_waits(&group, &instance)).await;

        assert_still_serves(&group, &instance).await;
    });
}

/// The leader itself never stalls, so only the followers' late responses tell it of the overload.
#[test]
fn leader_pauses_while_its_followers_are_slow() {
    // Noticeable, but shorter than the election timeout.
    const FIRST_STALL: Duration = Duration::from_millis(400);
    const RUN: Duration = Duration::from_millis(200);

    let group = new_group();
    let timer = group.stepper.runtime().timer;

    group.stepper.block_on(async {
        let (leader_id, instance) = group.leader().await;
        pause_followers(&group, leader_id, FIRST_STALL).await;

        for _ in 0..5 {
            timer.sleep(RUN).await;

            let pauses = pause_followers(&group, leader_id, STALL);
            join(pauses, assert_timestamp_waits(&group, &instance)).await;
        }

        assert_still_serves(&group, &instance).await;
    });
}

#[test]
fn leader_with_a_blocked_raft_thread_stops_when_it_has_a_successor() {
    let group = new_group();

    group.stepper.block_on(async {
        let (leader_id, _) = group.leader().await;

        let fsync = group.block_raft_thread(leader_id, 2 * FAILOVER);
        join(fsync, assert_replaced(&group, leader_id)).await;
    });
}

#[test]
fn partitioned_leader_stops_on_time_although_one_follower_was_slow() {
    let group = new_group();
    let timer = group.stepper.runtime().timer;

    group.stepper.block_on(async {
        let (leader_id, _) = group.leader().await;

        let follower_id = followers_of(leader_id).next().unwrap();
        group.pause(follower_id, STALL).await;
        timer.sleep(Duration::from_millis(200)).await;

        partition(&group, leader_id);
        assert_replaced(&group, leader_id).await;
    });
}

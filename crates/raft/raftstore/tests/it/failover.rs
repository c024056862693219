//! Failover with store liveness, when the leader's store crashes or is partitioned.

use std::time::Duration;

use kvproto_messages::eraftpb::MessageType;
use raftstore::Config;

use crate::cluster::liveness::{LivenessCluster, SOON, STEP};
use crate::cluster::requests::add_learner;
use crate::cluster::{Cluster, Outcome};

#[test]
fn new_leader_resends_its_lost_first_entry_quickly() {
    for loses in [false, true] {
        let mut env = LivenessCluster::new();
        env.cluster.campaign(1);
        env.steps(SOON);
        env.cluster.live(3);
        assert_eq!(env.cluster.leader(1), Some(1));

        env.stores.remove(&1);
        env.cluster.crash(1, None);
        let mut left = loses;
        for _ in 0..SOON {
            env.step(&mut left);
        }
        assert!(!left, "nothing was lost");
        let leader = env.cluster.leader(1).unwrap();
        let written = env.cluster.put(leader, 1, "a", "1");
        env.step(&mut false);
        assert!(matches!(*written.lock(), Outcome::Done(_)), "loses {loses}");
    }
}

#[test]
fn leader_transfer_to_a_dead_store_is_aborted() {
    let mut env = LivenessCluster::new();
    env.cluster.store(1).wake(1).unwrap().campaign();
    env.step(&mut false);
    env.stores.remove(&2);
    env.cluster.crash(2, None);
    let transfer = |env: &mut LivenessCluster| {
        let leader = env.cluster.store(1).wake(1).unwrap();
        let mut peers = leader.region().get_peers().iter();
        let dead = peers.find(|it| it.get_store_id() == 2).unwrap().get_id();
        leader.transfer_leader(dead)
    };
    assert!(
        transfer(&mut env).is_ok(),
        "the failure is not detected yet"
    );
    env.steps(SOON);
    assert!(transfer(&mut env).is_err());
    let written = env.cluster.put(1, 1, "a", "1");
    env.step(&mut false);
    assert!(matches!(*written.lock(), Outcome::Done(_)));
}

#[test]
fn leader_that_crashes_before_its_first_liveness_heartbeat_is_replaced() {
    let mut env = LivenessCluster::new();
    env.stores.remove(&1);
    env.cluster.campaign(1);
    env.step(&mut false);
    assert_eq!(env.cluster.leader(1), Some(1));

    env.cluster.crash(1, None);
    let now = env.cluster.now();
    for store_id in [2, 3] {
        env.cluster.store(store_id).tick(now);
    }
    env.steps(SOON);
    assert!(matches!(env.cluster.leader(1), Some(2 | 3)));
}

#[test]
fn leader_stays_while_its_first_liveness_heartbeat_is_in_flight() {
    let mut env = LivenessCluster::new();
    let late = env.stores.remove(&1).unwrap();
    env.cluster.campaign(1);
    env.steps(1);
    let term = env.cluster.peer(1, 1).term();
    let now = env.cluster.now();
    for store_id in [2, 3] {
        env.cluster.store(store_id).tick(now);
    }
    // One liveness heartbeat interval.
    env.steps(2);
    env.stores.insert(1, late);
    env.steps(SOON);
    assert_eq!(env.cluster.leader(1), Some(1));
    assert_eq!(env.cluster.peer(1, 1).term(), term);
}

#[test]
fn stores_request_support_as_soon_as_they_share_a_region() {
    let LivenessCluster {
        mut cluster,
        stores,
        ..
    } = LivenessCluster::with_members(1);
    cluster.administer(1, 1, add_learner(12, 2));
    assert_eq!(stores[&1].missing_supporters(), [2].into());
    for _ in 0..SOON {
        cluster.tick(&[1], 1);
        cluster.settle();
    }
    assert_eq!(stores[&2].missing_supporters(), [1].into());
}

#[test]
fn leader_that_never_had_support_abandons_its_proposals() {
    let mut env = LivenessCluster::new();
    env.cluster.campaign(1);
    env.cluster.settle();
    env.cluster
        .blocked_links
        .extend([(1, 2), (2, 1), (1, 3), (3, 1)]);
    let in_flight = env.cluster.put(1, 1, "a", "1");
    env.steps(2 * SOON);
    assert_eq!(*in_flight.lock(), Outcome::Unknown);
}

#[test]
fn partitioned_leader_steps_down_and_fails_its_requests() {
    let mut env = LivenessCluster::partitioned(&[(1, 2), (1, 3)]);
    let in_flight = env.cluster.put(1, 1, "a", "1");
    env.steps(SOON / 2);
    let read = env.cluster.get(1, 1, "a");
    env.steps(SOON / 2);
    assert_eq!(*in_flight.lock(), Outcome::Unknown);
    assert!(matches!(*read.lock(), Some(Err(_))));
    let late = env.cluster.put(1, 1, "a", "2");
    assert!(matches!(&*late.lock(), Outcome::Rejected(it) if it.has_not_leader()));
    assert!(matches!(env.cluster.leader(1), Some(2 | 3)));
}

#[test]
fn leader_that_reaches_a_quorum_stays() {
    let mut env = LivenessCluster::partitioned(&[(1, 2)]);
    let term = env.cluster.peer(1, 1).term();
    env.steps(2 * SOON);
    assert_eq!(env.cluster.leader(1), Some(1));
    assert_eq!(env.cluster.peer(1, 1).term(), term);
}

#[test]
fn stepped_down_leader_serves_again_when_a_quorum_returns() {
    let mut env = LivenessCluster::partitioned(&[(1, 2), (1, 3), (2, 3)]);
    env.cluster.put(1, 1, "a", "1");
    env.steps(2 * SOON);
    assert_eq!(env.cluster.leader(1), None);
    env.cluster
        .blocked_links
        .retain(|link| link.0 == 3 || link.1 == 3);
    env.steps(SOON / 2);
    let read = env.cluster.get(1, 1, "a");
    env.steps(1);
    assert_eq!(*read.lock(), Some(Ok(Some(b"1".to_vec()))));
}

#[test]
fn a_late_heartbeat_does_not_keep_a_former_leader_from_being_elected() {
    let mut env = LivenessCluster::partitioned(&[(1, 2), (1, 3), (2, 3)]);
    env.cluster.put(1, 1, "a", "1");
    env.cluster.wire.clear();
    env.cluster.tick(&[1], 2);
    let delayed = std::mem::take(&mut env.cluster.wire);
    assert!(!delayed.is_empty());
    env.steps(2 * SOON);
    env.cluster
        .blocked_links
        .retain(|link| link.0 == 3 || link.1 == 3);
    delayed.into_iter().for_each(|it| env.cluster.deliver(it));
    env.steps(SOON / 2);
    assert_eq!(env.cluster.leader(1), Some(1));
}

#[test]
fn down_peer_that_returns_is_reported_as_caught_up() {
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.store(1).wake(1).unwrap().campaign();
    cluster.live(3);
    cluster.crash(3, None);
    cluster.live(50);
    assert!(cluster.peer(1, 1).is_silent(13));
    cluster.transcript.lock().clear();
    cluster.start(3);
    cluster.live(3);
    let transcript = cluster.transcript.lock();
    assert!(
        transcript
            .iter()
            .any(|line| line.ends_with("has caught up"))
    );
}

#[test]
fn follower_probes_a_silent_leader_on_a_live_store() {
    let mut env = LivenessCluster::partitioned(&[]);
    // Store 2 never learns that this entry is committed, so it does not hibernate.
    env.cluster.put(1, 1, "a", "1");
    for packet in std::mem::take(&mut env.cluster.wire) {
        env.cluster.deliver(packet);
    }
    let ticks = Config::default().missing_leader_ticks as u64;
    env.cluster.tick(&[2], ticks);
    env.cluster.wire.clear();
    env.cluster.tick(&[2], 1);
    let links: Vec<_> = env.cluster.wire.iter().map(|it| it.link()).collect();
    assert_eq!(links, [(2, 1)]);
}

/// Crashes the leader's store, and returns how long the region then has no leader that can write.
fn failover_time(env: &mut LivenessCluster, mut each_step: impl FnMut(&mut Cluster)) -> Duration {
    let (applied, _) = env.cluster.peer(1, 1).applied();
    env.stores.remove(&1);
    env.cluster.crash(1, None);
    for step in 1..=1_200 {
        env.steps(1);
        each_step(&mut env.cluster);
        if let Some(leader) = env.cluster.leader(1)
            && env.cluster.peer(leader, 1).applied().0 > applied
        {
            return STEP * step;
        }
    }
    panic!("no leader after a minute: {:#?}", env.cluster.last_lines());
}

#[test]
fn preferred_store_wins_the_election_unless_it_is_down() {
    for (preferred, winner) in [(&[2][..], 2), (&[3], 3), (&[1, 2], 2), (&[1, 3], 3)] {
        let mut env = LivenessCluster::partitioned(&[]);
        let order: Vec<_> = preferred.iter().map(|id| [*id].into()).collect();
        for store_id in 1..=3 {
            let ranges = [(Vec::new(), order.clone().into())].into();
            let store = env.cluster.store(store_id);
            store.meta().set_leader_preferences(ranges);
        }
        let time = failover_time(&mut env, |_| ());
        assert_eq!(env.cluster.leader(1), Some(winner));
        assert!(time.as_secs() < 1, "{time:?}");
    }
}

#[test]
fn election_completes_when_messages_take_longer_than_the_retry_interval() {
    for (millis, seconds_max) in [(150, 4), (300, 8), (600, 20)] {
        let mut env = LivenessCluster::partitioned(&[]);
        env.delay = Box::new(move |_| Duration::from_millis(millis));
        let time = failover_time(&mut env, |_| ());
        assert!(time.as_secs() < seconds_max, "{time:?} with {millis} ms");
    }
}

#[test]
fn first_election_completes_on_stores_that_know_their_fsync_is_slow() {
    const FSYNC: Duration = Duration::from_millis(400);
    let mut env = LivenessCluster::partitioned(&[]);
    let term = env.cluster.peer(1, 1).term();
    env.delay = Box::new(|message| match message.get_message().get_msg_type() {
        MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgAppendResponse => FSYNC,
        _ => Duration::ZERO,
    });
    failover_time(&mut env, |cluster| {
        let now = cluster.now();
        for store_id in [2, 3] {
            cluster.store(store_id).record_round_time(FSYNC, now);
        }
    });
    assert_eq!(env.cluster.peer(2, 1).term(), term + 1);
}

#[test]
fn long_back_off_ends_when_a_store_returns() {
    let mut env = LivenessCluster::partitioned(&[]);
    env.stores.remove(&1);
    env.cluster.crash(1, None);
    env.blocked_raft_links.extend([(2, 3), (3, 2)]);
    env.steps(20 * SOON);
    assert_eq!(env.cluster.leader(1), None);
    env.blocked_raft_links.clear();
    env.start(1);
    env.steps(SOON / 2);
    assert!(env.cluster.leader(1).is_some());
}

/// The old leader releases its followers, which expires their election timers so that they can
/// vote. A tick may come before the first message of the new leader.
#[test]
fn released_follower_does_not_campaign_against_the_transferee() {
    const TRANSFEREE_PEER_ID: u64 = 12;

    let config = Config::default();
    let timeout_ticks_max = 2 * config.election_ticks;
    let mut env = LivenessCluster::led_by_store_1(Cluster::new(3, 3, config, 1));

    env.delay = Box::new(|message| {
        let is_replication = matches!(
            message.get_message().get_msg_type(),
            MessageType::MsgAppend | MessageType::MsgHeartbeat
        );

        match is_replication && message.get_from_peer().get_id() == TRANSFEREE_PEER_ID {
            true => STEP * 3,
            false => Duration::ZERO,
        }
    });

    let leader = env.cluster.store(1).wake(1).unwrap();
    leader.transfer_leader(TRANSFEREE_PEER_ID).unwrap();
    env.steps(1);
    assert_eq!(env.cluster.leader(1), Some(2));

    let now = env.cluster.now();
    for _ in 0..timeout_ticks_max {
        env.cluster.store(3).tick(now);
    }

    env.steps(SOON);
    assert_eq!(env.cluster.leader(1), Some(2));
}

/// Takes `count` steps, before each of which these stores notice a pause of 700 ms.
fn steps_with_pauses(env: &mut LivenessCluster, store_ids: &[u64], count: u32) {
    const PAUSE: Duration = Duration::from_millis(700);

    for _ in 0..count {
        let now = env.cluster.now();

        for store_id in store_ids {
            let liveness = &env.stores[store_id];
            liveness.record_sleep(now.checked_sub(PAUSE).unwrap());
            liveness.record_wake(now);
        }
        env.steps(1);
    }
}

#[test]
fn leader_stays_without_support_while_all_stores_are_paused() {
    let mut env = LivenessCluster::partitioned(&[(1, 2), (1, 3)]);
    let term = env.cluster.peer(1, 1).term();

    steps_with_pauses(&mut env, &[1, 2, 3], 4 * SOON);
    assert!(env.cluster.peer(1, 1).is_leader());
    assert_eq!(env.cluster.peer(2, 1).term(), term);
    assert_eq!(env.cluster.peer(3, 1).term(), term);
}

#[test]
fn paused_stores_replace_a_dead_leader_when_their_patience_ends() {
    let mut env = LivenessCluster::partitioned(&[]);
    env.stores.remove(&1);
    env.cluster.crash(1, None);

    steps_with_pauses(&mut env, &[2, 3], 8 * SOON);
    assert!(matches!(env.cluster.leader(1), Some(2 | 3)));
}

#[test]
fn healthy_store_replaces_a_dead_leader_at_once_with_the_vote_of_a_paused_one() {
    for (paused, healthy) in [(2, 3), (3, 2)] {
        let mut env = LivenessCluster::partitioned(&[]);
        env.stores.remove(&1);
        env.cluster.crash(1, None);

        steps_with_pauses(&mut env, &[paused], SOON);
        assert_eq!(env.cluster.leader(1), Some(healthy));
    }
}

#[test]
fn paused_stores_replace_a_leader_at_once_if_its_store_refuses_connections() {
    let mut env = LivenessCluster::partitioned(&[]);
    env.stores.remove(&1);
    env.cluster.crash(1, None);

    // The stores have withdrawn their support, and wait.
    steps_with_pauses(&mut env, &[2, 3], SOON);
    assert_eq!(env.cluster.leader(1), None);

    for liveness in env.stores.values() {
        liveness.record_refusal(1, env.cluster.now());
    }
    steps_with_pauses(&mut env, &[2, 3], SOON / 2);
    assert!(matches!(env.cluster.leader(1), Some(2 | 3)));
}

#[test]
fn paused_leader_steps_down_if_the_other_stores_refuse_connections() {
    let mut env = LivenessCluster::partitioned(&[(1, 2), (1, 3)]);

    for store_id in [2, 3] {
        env.stores[&1].record_refusal(store_id, env.cluster.now());
    }
    steps_with_pauses(&mut env, &[1], 2 * SOON);
    assert!(!env.cluster.peer(1, 1).is_leader());
}

#[test]
fn paused_leader_renews_its_term_only_after_a_read_has_waited() {
    let mut env = LivenessCluster::partitioned(&[]);
    steps_with_pauses(&mut env, &[1, 2, 3], SOON);
    let term = env.cluster.peer(1, 1).term();

    // A tick outlasts the support, and no liveness heartbeat renews it from here on.
    env.cluster.tick(&[1], 1);
    env.cluster.settle();
    assert_eq!(env.cluster.peer(1, 1).term(), term);

    let read = env.cluster.get(1, 1, "a");
    env.cluster.settle();
    assert!(matches!(*read.lock(), Some(Ok(_))));

    env.cluster.tick(&[1], 1);
    env.cluster.settle();
    assert_eq!(env.cluster.leader(1), Some(1));
    assert_eq!(env.cluster.peer(1, 1).term(), term + 1);
}

//! Async apply, with the test deciding when each task runs.

use kvproto_messages::eraftpb::ConfChangeType;
use raftstore::{Config, Done};

use crate::cluster::requests::{change_peer, remove_peer, split};
use crate::cluster::{Cluster, Outcome};

fn led_by_store_1() -> Cluster {
    let config = Config {
        apply_apart_bytes: 1,
        ..Config::default()
    };
    let mut cluster = Cluster::with_async_apply(3, 3, config, 1);
    cluster.elect(1);
    cluster
}

/// Delivers all packets without running any apply task.
fn deliver(cluster: &mut Cluster) {
    while let Some(packet) = cluster.wire.pop_front() {
        cluster.deliver(packet);
    }
}

/// Ticks all stores and delivers their packets, without running any apply task.
fn tick(cluster: &mut Cluster, ticks: u64) {
    cluster.live_dropping(ticks, |_| false);
}

fn applies(cluster: &mut Cluster, store_id: u64) {
    assert_eq!(cluster.nodes[&store_id].submitted.lock().len(), 1);
    cluster.apply(store_id, 1);
    cluster.report_applied(store_id);
}

fn apply_all(cluster: &mut Cluster, store_id: u64) {
    while !cluster.nodes[&store_id].submitted.lock().is_empty() {
        applies(cluster, store_id);
    }
}

#[test]
fn region_keeps_committing_during_async_apply() {
    let mut cluster = led_by_store_1();
    let first = cluster.put(1, 1, "a", "1");
    deliver(&mut cluster);
    let second = cluster.put(1, 1, "b", "1");
    let third = cluster.put(1, 1, "c", "1");
    deliver(&mut cluster);
    assert_eq!(*first.lock(), Outcome::Waiting);
    applies(&mut cluster, 1);
    assert_eq!(*first.lock(), Outcome::Done(Done::Written));
    assert_eq!(*second.lock(), Outcome::Waiting);
    // The entries that were committed meanwhile are applied together.
    applies(&mut cluster, 1);
    assert_eq!(*second.lock(), Outcome::Done(Done::Written));
    assert_eq!(*third.lock(), Outcome::Done(Done::Written));
}

#[test]
fn large_backlog_is_applied_in_several_tasks() {
    let mut cluster = led_by_store_1();
    cluster.put(1, 1, "first", "1");
    deliver(&mut cluster);

    // These are committed while the task of the first write is in flight.
    let mebibyte = "v".repeat(1 << 20);
    let outcomes = ["a", "b", "c", "d", "e"].map(|key| cluster.put(1, 1, key, &mebibyte));
    deliver(&mut cluster);
    applies(&mut cluster, 1);

    for expected in [2, 4, 5] {
        applies(&mut cluster, 1);

        let written = outcomes
            .iter()
            .filter(|outcome| *outcome.lock() == Outcome::Done(Done::Written));
        assert_eq!(written.count(), expected);
    }
}

/// Otherwise readers on the leader's store could read a range that another store already serves.
#[test]
fn split_commit_is_withheld_until_earlier_writes_are_applied() {
    let mut cluster = led_by_store_1();
    cluster.put(1, 1, "a", "1");
    deliver(&mut cluster);
    let split_outcome = cluster.administer(1, 1, split("m", 2, vec![21, 22, 23]));
    tick(&mut cluster, 8);
    assert_eq!(*split_outcome.lock(), Outcome::Waiting);
    let has_2 = |cluster: &mut Cluster, store_id| cluster.store(store_id).peer(2).is_some();
    for store_id in 1..=3 {
        while !cluster.nodes[&store_id].submitted.lock().is_empty() && store_id != 1 {
            applies(&mut cluster, store_id);
        }
        assert!(!has_2(&mut cluster, store_id), "store {store_id}");
    }
    applies(&mut cluster, 1);
    assert!(matches!(
        *split_outcome.lock(),
        Outcome::Done(Done::Regions(_))
    ));
    deliver(&mut cluster);
    for store_id in 1..=3 {
        assert!(has_2(&mut cluster, store_id), "store {store_id}");
    }
}

/// Otherwise the apply task would write its data back after the removal.
#[test]
fn peer_is_not_destroyed_during_async_apply() {
    let mut cluster = led_by_store_1();
    cluster.put(1, 1, "a", "1");
    deliver(&mut cluster);
    applies(&mut cluster, 1);
    tick(&mut cluster, 3);
    applies(&mut cluster, 2);
    assert_eq!(cluster.nodes[&3].submitted.lock().len(), 1);
    cluster.blocked_links.insert((1, 3));
    for (kind, id) in [
        (ConfChangeType::RemoveNode, 13),
        (ConfChangeType::AddLearnerNode, 33),
    ] {
        let changed = cluster.administer(1, 1, change_peer(kind, id, 3));
        deliver(&mut cluster);
        assert!(matches!(*changed.lock(), Outcome::Done(_)));
    }
    cluster.blocked_links.clear();
    let on_3 = |cluster: &mut Cluster| cluster.store(3).peer(1).map(|peer| peer.me().get_id());
    tick(&mut cluster, 4);
    assert_eq!(on_3(&mut cluster), Some(13));
    applies(&mut cluster, 3);
    cluster.live(10);
    assert_eq!(on_3(&mut cluster), Some(33));
    let found = cluster.get(1, 1, "a");
    deliver(&mut cluster);
    assert_eq!(found.lock().take(), Some(Ok(Some(b"1".to_vec()))));
    assert_eq!(cluster.peer(3, 1).applied(), cluster.peer(1, 1).applied());
}

/// raft-rs reads all unapplied entries into memory at each campaign.
#[test]
fn peer_with_a_full_apply_queue_does_not_campaign() {
    let config = Config {
        apply_apart_bytes: 1,
        apply_max_bytes: 1,
        ..Config::default()
    };
    let mut cluster = Cluster::with_async_apply(3, 3, config, 1);
    cluster.elect(1);
    // Store 2 never runs the task of the first write, and the second one fills its queue.
    for key in ["a", "b"] {
        cluster.put(1, 1, key, "1");
        for _ in 0..4 {
            tick(&mut cluster, 1);
            apply_all(&mut cluster, 1);
            apply_all(&mut cluster, 3);
        }
    }
    let campaigns = |cluster: &mut Cluster| {
        cluster.tick(&[2], 40);
        cluster.peer(2, 1).leader().is_none()
    };
    assert!(!campaigns(&mut cluster));
    apply_all(&mut cluster, 2);
    assert!(campaigns(&mut cluster));
}

#[test]
fn followers_of_a_store_share_one_budget_for_unapplied_entries() {
    const BUDGET: u64 = 1 << 20;
    const VALUE_BYTES: u64 = 32 << 10;
    const REGIONS: u64 = 8;
    let key_in = |region_id: u64| format!("{region_id}");
    let region_ids = 2..2 + REGIONS;

    let mut cluster = led_by_store_1();
    for region_id in region_ids.clone() {
        let peer_ids = (1..=3).map(|store_id| 10 * region_id + store_id).collect();
        cluster.administer(1, 1, split(&format!("{region_id}z"), region_id, peer_ids));
        cluster.live(3);
    }
    cluster.store(3).meta().set_backlog_budget(BUDGET);

    // Store 3 applies nothing, while the others commit 5 times its budget.
    let value = "v".repeat(VALUE_BYTES as usize);
    for region_id in region_ids
        .clone()
        .cycle()
        .take((5 * BUDGET / VALUE_BYTES) as usize)
    {
        cluster.put(1, region_id, &key_in(region_id), &value);
        deliver(&mut cluster);

        for store_id in [1, 2] {
            apply_all(&mut cluster, store_id);
        }
    }

    let mut unapplied = 0;
    for peer in cluster.store(3).peers() {
        let (_, last_index) = peer.log_span();
        let (applied_index, _) = peer.applied();
        unapplied += last_index - applied_index;
    }
    // The last entry of each region is only in the log, because its commit is not known yet.
    assert!(
        unapplied <= BUDGET / VALUE_BYTES + REGIONS,
        "{unapplied} entries"
    );

    cluster.live(10);
    for region_id in region_ids {
        let expected = cluster.peer(1, region_id).applied();
        assert_eq!(cluster.peer(3, region_id).applied(), expected);
    }
}

/// PD transfers a leader right after it has changed the members. raft-rs ignores `MsgTimeoutNow`
/// until the change is applied, and the region would accept no writes until the transfer times out.
#[test]
fn transferee_campaigns_as_soon_as_it_has_applied_a_conf_change() {
    let mut cluster = led_by_store_1();
    cluster.put(1, 1, "a", "1");
    deliver(&mut cluster);
    apply_all(&mut cluster, 1);

    // Store 2 commits the conf change while it still applies the write.
    cluster.administer(1, 1, remove_peer(13, 3));
    deliver(&mut cluster);
    apply_all(&mut cluster, 1);
    deliver(&mut cluster);

    cluster.transfer_leader(1, 12);
    deliver(&mut cluster);
    assert_eq!(cluster.leader(1), Some(1));

    apply_all(&mut cluster, 2);
    cluster.settle();
    assert_eq!(cluster.leader(1), Some(2));
}

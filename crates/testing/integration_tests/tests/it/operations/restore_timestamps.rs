//! A restore gives its pairs new timestamps, so it changes no past, and no old record hides them.

use client::Client;
use kvproto::kvrpcpb::{CommitRequest, Op};
use kvproto::tikvpb::TikvClient;
use test_tools::requests;

use super::backup::{Pairs, cluster, directory, make_leader, pairs, read, write};
use super::backup_chains::route;
use super::old_copy::move_tso_ahead;
use super::site::Site;
use crate::change_feed::protocol::assert_done;
use crate::wire::{channel, destroy_range};

/// Backs up a new cluster with `pairs` to `{dir}/full`.
fn back_up(pairs: &Pairs, dir: &str) -> Site {
    let source = cluster(1, "");

    write(&source, pairs);
    source.run(&format!("backup {dir}/full --keep-barrier 1h"));
    source
}

/// Restores, and asserts that no range had to be loaded twice.
fn restore(target: &Site, arguments: &str) {
    let output = target.restore(arguments);
    assert!(!output.contains("loading them again"), "{output}");
}

/// Returns how many of `pairs` a read at `ts` finds.
fn count_at(site: &Site, ts: u64, pairs: &Pairs) -> usize {
    site.runtime.block_on(async {
        let client = Client::connect(&site.machines[0].pd).await.unwrap();
        let snapshot = client.snapshot_at(ts.into()).await.unwrap();

        snapshot.batch_get(pairs.keys()).await.unwrap().len()
    })
}

#[test]
fn read_before_a_restore_finds_no_restored_pair() {
    let (_dir, dir) = directory();
    let expected = pairs(300, 1);
    back_up(&expected, &dir);

    let target = cluster(1, "");
    let before_restore = target.timestamp();
    restore(&target, &format!("{dir}/full"));

    assert_eq!(read(&target), expected);
    assert_eq!(count_at(&target, before_restore, &expected), 0);
}

#[test]
fn backup_from_the_future_of_the_target_gets_new_timestamps() {
    const HOUR_MS: u64 = 3_600_000;

    let (_dir, dir) = directory();
    let expected = pairs(30, 1);

    let source = cluster(1, "");
    move_tso_ahead(&source, HOUR_MS);
    write(&source, &expected);
    source.run(&format!("backup {dir}/full"));

    let target = cluster(1, "");
    restore(&target, &format!("{dir}/full"));
    assert_eq!(read(&target), expected);
}

#[test]
fn deletion_that_only_a_follower_still_has_hides_no_restored_pair() {
    let (_dir, dir) = directory();
    let source = back_up(&pairs(30, 1), &dir);
    source.run("txn put key0002 changed");
    source.run(&format!("backup {dir}/changes --since {dir}/full"));

    let target = cluster(3, "");
    make_leader(&target, 0);
    target.run("txn delete key0001");

    // Each replica collects garbage at its own time. This stands for a GC on the leader alone.
    let request = destroy_range(b"key", b"kez");
    let leader = TikvClient::new(channel(&target.machines[0].addr));
    assert_eq!(
        leader.unsafe_destroy_range(&request).unwrap(),
        Default::default()
    );

    restore(&target, &format!("{dir}/full {dir}/changes"));

    let expected = read(&source);
    for number in 0..3 {
        make_leader(&target, number);
        assert_eq!(read(&target), expected, "server {number}");
    }
}

#[test]
fn lock_of_a_crashed_client_hides_no_restored_pair_when_it_commits() {
    let (_dir, dir) = directory();
    let expected = pairs(30, 1);
    back_up(&expected, &dir);

    let target = cluster(1, "");
    let (address, context) = route(&target, "key0001");
    let store = TikvClient::new(channel(&address));

    // It blocks no read, and records that the key has no version.
    let lock = requests::mutation(Op::Lock, "key0001");
    let start_ts = target.timestamp();
    let mut prewrite = requests::prewrite([lock], start_ts);
    prewrite.set_context(context.clone());
    prewrite.set_lock_ttl(600_000);
    assert_eq!(store.kv_prewrite(&prewrite).unwrap().get_errors(), []);

    // The transaction has its commit timestamp before the restore, and its request comes after it.
    let mut commit = requests::commit(["key0001"], start_ts, target.timestamp());
    commit.set_context(context);

    restore(&target, &format!("{dir}/full"));

    assert_done::<CommitRequest>(store.kv_commit(&commit).unwrap());
    assert_eq!(read(&target), expected);
}

#[test]
fn read_before_the_restore_of_a_chain_finds_no_restored_pair() {
    let (_dir, dir) = directory();
    let full = pairs(600, 1);
    let source = back_up(&full, &dir);
    source.run("txn put key0002 changed");
    source.run(&format!("backup {dir}/changes --since {dir}/full"));

    let target = cluster(1, "");
    let before_restore = target.timestamp();
    restore(&target, &format!("{dir}/full {dir}/changes"));

    assert_eq!(read(&target), read(&source));
    assert_eq!(count_at(&target, before_restore, &full), 0);
}

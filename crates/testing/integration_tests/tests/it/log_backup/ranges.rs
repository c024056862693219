//! Range deletions and ingests beside a log: its window goes on.

use std::fs;

use client::{TimeStamp, WatchOptions};
use cluster_control::gap_records;
use futures::{StreamExt as _, stream};
use kvproto::etcdserverpb::{KvClient, RangeRequest};
use test_cluster::until;

use super::{FREQUENT_FLUSHES, Source};
use crate::bulk::beside_snapshots::move_leader;
use crate::catch_up::three_stores;
use crate::change_feed::commit;
use crate::change_feed::protocol::{delete_range, lock_key, range_deletion};
use crate::change_feed::watch::{assert_reset, lines_until, open_watch};
use crate::failures::eventually;
use crate::healing::diverge;

#[tokio::test]
async fn time_between_any_two_range_operations_is_restored() {
    let source = Source::start("").await;
    let client = &source.client;
    let long = "l".repeat(1000);

    let file = source.home.path().join("pairs.csv");
    fs::write(&file, format!("a1,imported\nc,{long}\n")).unwrap();

    commit(client, &[("a", &long), ("b", "base"), ("z", "base")]).await;
    source.run("log start DEST");

    let mut states = Vec::new();
    let mut note = async || {
        let now = source.now().await;
        states.push((now, source.pairs().await));

        // The next operation waits only 1 s for the log, which a busy machine may exceed.
        source.until_restorable(now).await;
    };

    commit(client, &[("a2", &long)]).await;
    note().await;
    delete_range(&source.wire, ["a", "b"]).await;
    commit(client, &[("a3", "after the deletion")]).await;
    note().await;
    source.run(&format!("import {} --overwrite", file.display()));
    note().await;
    source.run("unsafe-destroy-range b d --yes");
    note().await;

    source.run("log stop");
    for (ts, pairs) in states {
        assert_eq!(source.restored(ts).await, pairs, "at {ts}");
    }
}

#[tokio::test]
async fn base_succeeds_beside_range_deletions() {
    let source = Source::start("").await;
    commit(&source.client, &[("a/1", "v"), ("b/1", "v")]).await;

    let start = source.spawn("log start DEST");
    while !start.is_finished() {
        delete_range(&source.wire, ["a/", "a0"]).await;
        commit(&source.client, &[("a/2", "v")]).await;
    }
    start.await.unwrap().unwrap();

    source.run("log stop");
    assert_eq!(source.restored("latest").await, source.pairs().await);
}

#[tokio::test]
async fn flood_of_range_deletions_takes_bounded_space_and_resets_only_its_own_prefix() {
    const DELETIONS: usize = 1000;

    let source = Source::start("").await;
    let before = source.now().await;

    let padding = "x".repeat(7000);
    let delete = async |number| {
        let start = format!("a/{number}/{padding}");
        delete_range(&source.wire, [&start, &format!("{start}y")]).await;
    };
    stream::iter(0..DELETIONS)
        .for_each_concurrent(8, &delete)
        .await;

    let keys = gap_records::after(TimeStamp::zero());
    let mut scan = RangeRequest::default();
    scan.set_key(keys.start);
    scan.set_range_end(keys.end);

    let etcd = KvClient::new(source.pd_channel());
    eventually("the records are merged", || {
        let records = etcd.range(&scan).unwrap().kvs;
        records.len() < 600 && records.iter().all(|record| record.value.len() < 700)
    })
    .await;

    let end = commit(&source.client, &[("b/1", "v")]).await;
    let changes_in = async |span| {
        let watch = source.client.watch(span, WatchOptions::after(before));
        lines_until(&mut watch.await.unwrap(), end).await
    };
    assert_eq!(changes_in("b/".."b0").await.unwrap(), ["b/1=v"]);
    assert_reset(changes_in("a/0/".."a/00").await);
}

#[tokio::test]
async fn restore_that_keeps_its_timestamps_is_in_the_log() {
    let source = Source::start("").await;
    let backup = source.home.path().join("backup");

    commit(&source.client, &[("r/1", "v"), ("r/2", "v")]).await;
    source.run(&format!("backup {} --prefix r/", backup.display()));
    source.run("unsafe-destroy-range r/ r0 --yes");

    source.run("log start DEST");
    source.run(&format!("restore {}", backup.display()));
    source.run("log stop");
    assert_eq!(source.restored("latest").await.len(), 2);
}

#[tokio::test]
async fn range_that_a_new_leader_has_destroyed_first_is_not_missed() {
    let (pd, mut others) = three_stores(FREQUENT_FLUSHES).await;
    let source = Source::of(others.remove(0)).await;

    move_leader(&pd, &source.server, "k").await;
    let before = commit(&source.client, &[("k", "v")]).await;
    source.run("log start DEST");

    let mut watch = open_watch(&source.client, "k".."m", WatchOptions::after(before)).await;
    let mut catch_up = async || {
        let now = source.log_present().await;
        lines_until(&mut watch, now).await
    };
    catch_up().await.unwrap();

    // Both consumers pass the follower's gap, and then subscribe there.
    diverge(&others[0]).await;
    others[0].stop().await.unwrap();
    others[0].restart().await.unwrap();
    catch_up().await.unwrap();
    move_leader(&pd, &others[0], "k").await;
    catch_up().await.unwrap();

    // The old leader may never execute it.
    let now = source.log_present().await;
    assert!(source.assert_restores(now).await.is_empty());

    diverge(&source.server).await;
    diverge(&others[1]).await;
    let end = commit(&source.client, &[("l", "v")]).await;

    assert_reset(catch_up().await);
    assert_eq!(source.assert_restores(end).await.len(), 1);
}

#[tokio::test]
async fn deletion_waits_for_an_old_lock_in_its_range_and_costs_no_time() {
    const TOLERATED_LOCK_AGE_MS: u64 = 3000;

    let source = Source::logging().await;

    let start_ts = source.ts().await;
    lock_key(&source.wire, "a/x", start_ts, 3_600_000).await;
    let written = commit(&source.client, &[("a/1", "v"), ("b/1", "v")]).await;

    until("the lock is old", async || {
        source.now().await.physical() > written.physical() + TOLERATED_LOCK_AGE_MS
    })
    .await;

    let response = source.wire.call(range_deletion("a/", "a0")).await;

    let advice = format!("abort-txn {start_ts}");
    let busy = response.get_region_error().get_server_is_busy();
    assert!(busy.reason.contains(&advice), "{response:?}");

    source.run(&advice);
    source.until_restorable(written).await;
    let pairs = source.pairs().await;
    assert_eq!(pairs.len(), 2);

    delete_range(&source.wire, ["a/", "a0"]).await;
    source.run("log stop");
    assert_eq!(source.restored(written).await, pairs);
}

#[tokio::test]
async fn destruction_of_a_locked_key_leaves_the_other_keys_restorable() {
    let source = Source::logging().await;

    let start_ts = source.ts().await;
    lock_key(&source.wire, "a/x", start_ts, 3_600_000).await;
    let written = commit(&source.client, &[("b/1", "v")]).await;

    source.run("unsafe-destroy-range a/ a0 --yes");
    source.run("log stop");

    let target = Source::start("").await;
    let restore = format!("restore {} --to-time {written}", source.destination);
    assert!(target.fail(&restore).contains("--allow-gaps"));

    let output = target.run(&format!("{restore} --allow-gaps"));
    assert!(output.contains(r#"from "a/" to "a0" may lack"#), "{output}");
    assert_eq!(target.pairs().await, source.pairs().await);
}

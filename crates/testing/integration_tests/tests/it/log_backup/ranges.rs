//! Range deletions and ingests beside a log: its window goes on.

use std::fs;

use client::{Error, TimeStamp, WatchOptions};
use cluster_control::gap_records;
use futures::{StreamExt as _, stream};
use kvproto::etcdserverpb::{KvClient, RangeRequest};
use kvproto::kvrpcpb::DeleteRangeRequest;
use test_cluster::{TikvServer, until};

use super::{FREQUENT_FLUSHES, Source, run};
use crate::catch_up::three_stores;
use crate::change_feed::commit;
use crate::change_feed::protocol::delete_range;
use crate::change_feed::watch::lines_until;
use crate::failures::eventually;
use crate::healing::diverge;
use crate::pd_ctl::Admin;
use crate::wire::Wire;

#[tokio::test]
async fn time_between_any_two_range_operations_is_restored() {
    let source = Source::start("").await;
    let client = &source.client;
    let wire = Wire::connect(&source.server).await;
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
    delete_range(&wire, ["a", "b"]).await;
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
    let wire = Wire::connect(&source.server).await;
    commit(&source.client, &[("a/1", "v"), ("b/1", "v")]).await;

    let start = source.spawn("log start DEST");
    while !start.is_finished() {
        delete_range(&wire, ["a/", "a0"]).await;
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
    let wire = Wire::connect(&source.server).await;
    let before = source.now().await;

    let padding = "x".repeat(7000);
    let delete = async |number| {
        let start = format!("a/{number}/{padding}");
        delete_range(&wire, [&start, &format!("{start}y")]).await;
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
    assert!(matches!(
        changes_in("a/0/".."a/00").await,
        Err(Error::Reset { .. })
    ));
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
    let admin = Admin::http_only(pd.address());
    let source = Source::of(others.remove(0)).await;

    let region = admin.send("GET v1/region/key/k").await;
    let move_leader_to = async |server: &TikvServer| {
        let transfer = format!(
            "transfer-leader {} {} --wait 5s",
            region["id"],
            admin.store_id(server).await
        );
        eventually("the leader has moved", || run(server, &transfer).is_ok()).await;
    };

    move_leader_to(&source.server).await;
    let before = commit(&source.client, &[("k", "v")]).await;
    source.run("log start DEST");

    let watch = source.client.watch("k".."m", WatchOptions::after(before));
    let mut watch = watch.await.unwrap();
    let mut catch_up = async || {
        let now = source.now().await;
        source.until_restorable(now).await;
        lines_until(&mut watch, now).await
    };
    catch_up().await.unwrap();

    // Both consumers pass the follower's gap, and then subscribe there.
    diverge(&others[0]).await;
    others[0].stop().await.unwrap();
    others[0].restart().await.unwrap();
    catch_up().await.unwrap();
    move_leader_to(&others[0]).await;
    catch_up().await.unwrap();

    // The old leader may never execute it.
    let now = source.now().await;
    source.until_restorable(now).await;
    assert!(source.assert_restores(now).await.is_empty());

    diverge(&source.server).await;
    diverge(&others[1]).await;
    let end = commit(&source.client, &[("l", "v")]).await;

    let result = catch_up().await;
    assert!(matches!(result, Err(Error::Reset { .. })), "{result:?}");
    assert_eq!(source.assert_restores(end).await.len(), 1);
}

#[tokio::test]
async fn deletion_waits_for_an_old_lock_in_its_range_and_costs_no_time() {
    const TOLERATED_LOCK_AGE_MS: u64 = 3000;

    let source = Source::start("").await;
    let wire = Wire::connect(&source.server).await;
    source.run("log start DEST");

    let start_ts = source.now().await.into_inner();
    wire.prewrite(b"a/x", &[b"a/x"], start_ts, 3_600_000).await;
    let written = commit(&source.client, &[("a/1", "v"), ("b/1", "v")]).await;

    until("the lock is old", async || {
        source.now().await.physical() > written.physical() + TOLERATED_LOCK_AGE_MS
    })
    .await;

    let mut deletion = DeleteRangeRequest::default();
    deletion.set_start_key(b"a/".to_vec());
    deletion.set_end_key(b"a0".to_vec());
    let response = wire.call(deletion).await;

    let advice = format!("abort-txn {start_ts}");
    let busy = response.get_region_error().get_server_is_busy();
    assert!(busy.reason.contains(&advice), "{response:?}");

    source.run(&advice);
    source.until_restorable(written).await;
    let pairs = source.pairs().await;
    assert_eq!(pairs.len(), 2);

    delete_range(&wire, ["a/", "a0"]).await;
    source.run("log stop");
    assert_eq!(source.restored(written).await, pairs);
}

#[tokio::test]
async fn destruction_of_a_locked_key_leaves_the_other_keys_restorable() {
    let source = Source::start("").await;
    let wire = Wire::connect(&source.server).await;
    source.run("log start DEST");

    let start_ts = source.now().await.into_inner();
    wire.prewrite(b"a/x", &[b"a/x"], start_ts, 3_600_000).await;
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

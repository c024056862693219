//! A cluster that goes back, is cloned or is recovered, and a log that differs from its source.

use std::fs;
use std::process::Command;

use client::WatchOptions;
use log_format::{decode_metadata, encode_metadata};
use test_cluster::TikvServer;
use test_tools::requests;

use super::{FREQUENT_FLUSHES, Source, run};
use crate::change_feed::commit;
use crate::change_feed::protocol::{commit_lock, lock_key};
use crate::change_feed::watch::{assert_reset, lines_until, open_watch};
use crate::failures::eventually;
use crate::operations::site::output_of;
use crate::upgrade::Installation;

#[tokio::test]
async fn return_to_a_copy_ends_the_log_and_resets_the_watches() {
    let mut source = Source::logging().await;
    let shared = commit(&source.client, &[("k", "shared")]).await;

    source.server.stop().await.unwrap();
    let copy = source.server.copy_home().unwrap();
    source.server.restart().await.unwrap();

    let client = source.client.clone();
    let watch_after = async |ts| client.watch("k".., WatchOptions::after(ts)).await.unwrap();

    let abandoned = commit(&client, &[("k", "abandoned")]).await;
    let mut running = watch_after(shared).await;
    assert_eq!(
        lines_until(&mut running, abandoned).await.unwrap(),
        ["k=abandoned"]
    );
    source.until_restorable(abandoned).await;

    source.server.stop().await.unwrap();
    fs::remove_dir_all(source.server.data_dir()).unwrap();
    fs::rename(copy.path().join("data"), source.server.data_dir()).unwrap();
    source.server.restart().await.unwrap();
    let new = commit(&client, &[("l", "new")]).await;

    for mut watch in [running, watch_after(abandoned).await] {
        assert_reset(lines_until(&mut watch, new).await);
    }
    assert_eq!(
        lines_until(&mut watch_after(shared).await, new)
            .await
            .unwrap(),
        ["l=new"]
    );

    source.fails_with(&format!("txn get k --at {abandoned}"), "abandoned history");
    source.fails_with("txn get k --at 300", "needs its unit");

    eventually("the log is paused", || {
        source.status().contains("another history")
    })
    .await;
    source.fails_with("log resume", "another history");

    source.fails_with(
        &format!("undo --prefix k --to-time {abandoned} --yes"),
        "the log has reached only",
    );
    assert_eq!(source.run("txn get k"), "shared\n");

    assert_eq!(
        Vec::from_iter(source.restored("latest").await.into_values()),
        ["abandoned"]
    );
}

#[tokio::test]
async fn clone_writes_nothing_into_the_log_of_its_source() {
    let mut source = Source::logging().await;

    source.server.stop().await.unwrap();
    let copy = source.server.copy_home().unwrap();
    source.server.restart().await.unwrap();
    source.log_present().await;

    // A copy does not start where it reaches its source.
    source.server.stop().await.unwrap();
    let clone = TikvServer::builder().one_region().config(FREQUENT_FLUSHES);
    let mut clone = clone.start_in(copy).await.unwrap();
    run(&clone, "txn put of-clone v").unwrap();
    eventually("the clone's log is paused", || {
        run(&clone, "log status").is_ok_and(|status| status.contains("another history"))
    })
    .await;
    clone.kill().unwrap();

    source.server.restart().await.unwrap();
    let end = source.commit_logged(&[("of-source", "v")]).await;
    assert_eq!(source.assert_restores(end).await.len(), 1);
}

#[tokio::test]
async fn log_that_lacks_a_commit_fails_the_comparison_with_its_source() {
    let source = Source::start("digest-interval = '1s'\n").await;
    let long = "l".repeat(1000);
    let keys = Vec::from_iter((0..500).map(|number| format!("base/{number}")));
    let pairs = Vec::from_iter(keys.iter().map(|key| (key.as_str(), long.as_str())));

    commit(&source.client, &pairs).await;
    source.run("log start DEST");
    let end = commit(&source.client, &[("base/7", ""), ("k", "v")]).await;

    eventually("a digest after the commit", || {
        let verified = source.run("log verify DEST");
        let until = verified.split_once("equal to the source up to ");
        until.is_some_and(|(_, time)| time > end.to_string().as_str())
    })
    .await;
    source.run("log stop");

    // Each object stays valid by itself, as after a fault of the recorder.
    for path in source.objects("meta") {
        let mut metadata = decode_metadata(&fs::read(&path).unwrap()).unwrap();
        metadata.clear_file_groups();
        fs::write(path, encode_metadata(&metadata)).unwrap();
    }

    let target = TikvServer::start().await.unwrap();
    for error in [
        source.fail("log verify DEST"),
        source.restore_into(&target, "latest").unwrap_err(),
    ] {
        assert!(error.contains("differs from its source"), "{error}");
    }
}

#[tokio::test]
async fn log_and_watch_of_the_last_release_continue() {
    let Some(released) = test_tools::skip::program("TIKV_RELEASED_SERVER") else {
        return;
    };
    let installation = Installation::of(&released);
    let builder = TikvServer::builder().installed(installation.program());
    let mut source = Source::start_as(builder, "").await;

    let mut start = Command::new(released.with_file_name("tikv-ctl"));
    start.args(["--pd", &source.server.pd_endpoints()[0]]);
    output_of(start.args(["log", "start", &source.destination]));

    let old = commit(&source.client, &[("a", "old"), ("k", "old")]).await;
    let mut watch = open_watch(&source.client, "k".., WatchOptions::after(old.prev())).await;
    assert_eq!(lines_until(&mut watch, old).await.unwrap(), ["k=old"]);
    source.until_restorable(old).await;

    installation.upgrade();
    source.restart().await;

    source.run("unsafe-destroy-range a b --yes");
    let new = commit(&source.client, &[("k", "new")]).await;
    assert_eq!(lines_until(&mut watch, new).await.unwrap(), ["k=new"]);

    source.run("log start DEST");
    assert_eq!(source.restored(old).await.len(), 2);
    assert_eq!(source.assert_restores(new).await.len(), 1);
}

#[test_case::test_case(false; "running")]
#[test_case::test_case(true; "paused")]
#[tokio::test]
async fn secondary_key_from_a_slow_clock_is_restored(is_paused: bool) {
    let mut source = Source::start("digest-interval = '1s'\n").await;

    let start_ts = source.ts().await;
    commit(&source.client, &[("base", "v")]).await;
    lock_key(&source.wire, "primary", start_ts, 60_000).await;
    commit_lock(&source.wire, "primary", start_ts, start_ts + 1).await;
    source.run("log start DEST");

    // A store learns of a pause only with its next poll.
    if is_paused {
        source.run("log pause");
        source.restart().await;
        commit(&source.client, &[("base", "again")]).await;
    }

    let wire = &source.wire;
    wire.prewrite(b"primary", &[b"slow"], start_ts, 60_000)
        .await;
    commit_lock(&source.wire, "slow", start_ts, start_ts + 1).await;
    if is_paused {
        source.run("log resume");
    }

    let end = source.log_present().await;
    assert_eq!(source.assert_restores(end).await.len(), 3);
}

#[tokio::test]
async fn commit_below_the_checkpoint_of_a_paused_log_needs_a_new_timestamp() {
    let source = Source::start("").await;

    let start_ts = source.ts().await;
    source.run("log start DEST");
    source.run("log pause");
    lock_key(&source.wire, "slow", start_ts, 3_600_000).await;

    let request = requests::commit(["slow"], start_ts, start_ts + 1);
    let response = source.wire.call(request).await;
    assert!(response.get_error().has_commit_ts_expired(), "{response:?}");

    let commit_ts = source.now().await;
    commit_lock(&source.wire, "slow", start_ts, commit_ts.into_inner()).await;

    source.run("log resume");
    source.until_restorable(commit_ts).await;
    assert_eq!(source.assert_restores(commit_ts).await.len(), 1);
}

//! Which times a log can restore, and what a restore then holds.

use std::fs;
use std::time::Duration;

use client::{TimeStamp, Ttl};
use test_case::test_case;
use test_cluster::TikvServer;
use test_tools::requests::{self, put};

use super::{FREQUENT_FLUSHES, Source, run};
use crate::bulk::store::files_below;
use crate::change_feed::protocol::{commit_lock, delete_range};
use crate::change_feed::{
    API_V2, commit, connect_to_keyspace, create_keyspace, split_at, start_v2,
};
use crate::failures::eventually;
use crate::wire::Wire;

/// It is too long for a write record.
const LONG_VALUE: &[u8] = &[b'l'; 1000];

/// Leaves a lock, and returns its start timestamp.
async fn prewrite_value(source: &Source, key: &str, value: &[u8]) -> u64 {
    let start_ts = source.ts().await;

    let mut request = requests::prewrite([put(key, value)], start_ts);
    request.set_lock_ttl(600_000);

    assert_eq!(source.wire.call(request).await.get_errors(), []);
    start_ts
}

#[tokio::test]
async fn every_time_in_the_window_restores_what_a_read_returns() {
    let source = Source::start("").await;
    let client = &source.client;
    let long = "l".repeat(1000);

    let too_early = commit(client, &[("a", "base"), ("b", &long), ("z", "base")]).await;
    source.run("log start DEST");

    split_at(&source.server, "m");
    let first = commit(client, &[("a", &long), ("b", ""), ("z", "1")]).await;
    source.run("log pause");
    commit(client, &[("b", "paused"), ("z", "")]).await;
    source.run("log resume");
    let last = commit(client, &[("c", "last")]).await;

    source.prints("log status", "restorable: ");
    source.run("log stop");

    assert_eq!(source.assert_restores(first.prev()).await["z"], "base");
    assert_eq!(source.assert_restores(first).await["z"], "1");
    assert_eq!(source.assert_restores(last).await["b"], "paused");

    let target = TikvServer::start().await.unwrap();
    for ts in [too_early, source.now().await] {
        let error = source.restore_into(&target, ts).unwrap_err();
        assert!(
            error.contains("cannot restore") && error.contains("the log can restore"),
            "{error}"
        );
    }
    source.fails_with("log start DEST", "choose an empty destination");
}

#[tokio::test]
async fn truncation_keeps_the_long_value_of_a_later_commit() {
    let source = Source::logging().await;

    source.commit_logged(&[("old", "v")]).await;
    source.run("log start DEST");

    // An older lock keeps the store from resolving past `start_ts` before that lock has arrived.
    let older_ts = prewrite_value(&source, "older", b"v").await;
    let start_ts = prewrite_value(&source, "slow", LONG_VALUE).await;

    source
        .wire
        .serve(requests::rollback(["older"], older_ts))
        .await;

    // The value is flushed long before its commit, and holds the checkpoint until then.
    source.until_restorable(start_ts.into()).await;
    let commit_ts = source.now().await;
    assert_eq!(source.checkpoint().into_inner(), start_ts);

    commit_lock(&source.wire, "slow", start_ts, commit_ts.into_inner()).await;
    source.until_restorable(commit_ts).await;

    source.prints(
        &format!("log truncate DEST --until {commit_ts}"),
        "deleted 1 bases and 1 flushes",
    );
    assert!(source.assert_restores(commit_ts).await.contains_key("slow"));
    assert!(
        !source
            .assert_restores(commit_ts.prev())
            .await
            .contains_key("slow")
    );
}

#[tokio::test]
async fn long_value_from_before_the_task_is_in_the_log() {
    let source = Source::start("").await;
    let start_ts = prewrite_value(&source, "slow", LONG_VALUE).await;

    // The command waits for the lock, so the transaction commits beside it.
    let start = source.spawn("log start DEST");

    let has_value = || files_below(&source.directory().join("v1/backupmeta")).len() == 1;
    eventually("the first flush", has_value).await;
    commit_lock(&source.wire, "slow", start_ts, source.ts().await).await;
    start.await.unwrap().unwrap();

    let now = source.log_present().await;
    assert!(source.assert_restores(now).await.contains_key("slow"));
}

#[tokio::test]
async fn range_deletion_during_a_pause_costs_only_the_times_before_it() {
    let mut source = Source::logging().await;

    let before = source.commit_logged(&[("a", "1"), ("m", "1")]).await;

    // No store records meanwhile, so the log learns of the deletion from PD.
    source.run("log pause");

    // A running store notices the pause only at its next poll.
    source.restart().await;

    let destroyed = commit(&source.client, &[("a", "2")]).await;
    let wire = Wire::connect(&source.server).await;
    delete_range(&wire, ["a", "c"]).await;
    let after = commit(&source.client, &[("m", "2")]).await;
    source.run("log resume");

    source.until_restorable(after).await;
    assert_eq!(source.window_ends().len(), 2);
    assert!(!source.status().contains("cannot restore the present"));

    let target = TikvServer::start().await.unwrap();
    let restore = |ts| source.restore_into(&target, ts);
    let error = restore(destroyed).unwrap_err();
    assert!(error.contains("keys from \"a\" on were deleted"), "{error}");

    restore(before).unwrap();
    assert_eq!(run(&target, "txn get a").unwrap(), "1\n");

    assert!(!source.assert_restores(after).await.contains_key("a"));
}

#[tokio::test]
async fn every_lost_or_altered_object_is_noticed() {
    let source = Source::logging().await;

    let mut last = source.now().await;
    for value in ["1", "2"] {
        last = source.commit_logged(&[(value, value)]).await;
    }
    source.run("log stop");

    let target = TikvServer::start().await.unwrap();
    let restore = format!("restore {} --to-time {last}", source.destination);

    let objects = [source.objects("log"), source.objects("meta")].concat();
    assert_eq!(objects.len(), 4);

    for path in objects {
        let bytes = fs::read(&path).unwrap();
        let mut altered = bytes.clone();
        altered[bytes.len() / 2] ^= 1;

        fs::write(&path, altered).unwrap();
        source.fail("log verify DEST");

        fs::remove_file(&path).unwrap();
        source.fail("log verify DEST");
        run(&target, &restore).unwrap_err();

        fs::write(&path, bytes).unwrap();
    }

    // These have no content but numbers. The flip turns a digit of the catalog into another.
    let checkpoint = files_below(&source.directory().join("v1/global_checkpoint")).remove(0);
    let catalog = source.directory().join("log.json");
    let text = fs::read_to_string(&catalog).unwrap();
    let last_digit = text.find(",\"ended-at").unwrap() - 1;

    for (path, offset) in [(checkpoint, 5), (catalog, last_digit)] {
        let bytes = fs::read(&path).unwrap();
        let mut altered = bytes.clone();
        altered[offset] ^= 1;

        fs::write(&path, altered).unwrap();
        source.fail("log verify DEST");
        run(&target, &restore).unwrap_err();

        fs::write(&path, bytes).unwrap();
    }

    // The failures have left the target empty.
    run(&target, &restore).unwrap();
}

#[test_case("log"; "data")]
#[test_case("meta"; "metadata")]
#[tokio::test]
async fn time_before_a_lost_object_is_offered_and_restored(extension: &str) {
    let source = Source::logging().await;

    // The second flush records that the log was complete beyond the first commit.
    let first = source.commit_logged(&[("k", "1")]).await;
    source.commit_logged(&[("k", "2")]).await;

    let earlier_objects = source.objects(extension);
    let third = source.commit_logged(&[("k", "3")]).await;
    source.run("log stop");

    let mut lost = source.objects(extension);
    lost.retain(|path| !earlier_objects.contains(path));
    assert_eq!(lost.len(), 1);
    fs::remove_file(&lost[0]).unwrap();

    let target = TikvServer::start().await.unwrap();
    for error in [
        source.restore_into(&target, third).unwrap_err(),
        source.fail("log verify DEST"),
    ] {
        let (_, window) = error.split_once("the log can restore ").expect(&error);
        let (_, end) = window.split_once(" to ").expect(&error);
        let end = TimeStamp::new(end.split(' ').next().unwrap().parse().unwrap());

        assert!((first..third).contains(&end), "{error}");
        source.assert_restores(end).await;
    }
}

#[tokio::test]
async fn encrypted_log_of_a_keyspace_has_raw_keys_with_their_ttl() {
    const SECRET: &str = "a value that must stay secret";
    /// With the prefix of its keyspace, it fills one group of an encoded key.
    const SECRET_KEY: &str = "qzqz";

    let config = [API_V2, FREQUENT_FLUSHES].concat();
    let server = TikvServer::builder().config(&config).start().await.unwrap();
    let home = tempfile::TempDir::new().unwrap();
    let key_file = home.path().join("key");
    fs::write(&key_file, "ab".repeat(32)).unwrap();

    let destination = home.path().join("log");
    let log = format!(
        "{} --key-file {}",
        destination.display(),
        key_file.display()
    );
    let client = connect_to_keyspace(&server).await;
    client.raw().put("deleted", "v").await.unwrap();
    run(&server, &format!("--keyspace DEFAULT log start {log}")).unwrap();

    client.raw().delete("deleted").await.unwrap();
    client
        .raw()
        .with_ttl(Duration::from_secs(1000))
        .put("k", SECRET)
        .await
        .unwrap();
    commit(&client, &[("k", "transactional"), (SECRET_KEY, "v")]).await;
    client.raw().delete_range(SECRET_KEY.."zz").await.unwrap();
    let now = client.timestamp().await.unwrap();

    let target = TikvServer::builder().config(API_V2).start().await.unwrap();
    let restore = format!("restore {log} --to-time {now}");
    eventually("the restore", || run(&target, &restore).is_ok()).await;

    let restored = connect_to_keyspace(&target).await;
    assert_eq!(restored.get("k").await.unwrap().unwrap(), b"transactional");
    assert_eq!(restored.raw().get("deleted").await.unwrap(), None);
    assert_eq!(
        restored.raw().get("k").await.unwrap().unwrap(),
        SECRET.as_bytes()
    );
    assert_ne!(
        restored.raw().ttl("k").await.unwrap().unwrap(),
        Ttl::Forever
    );

    // Without the key, the deleted range would seem to have no copy.
    let truncate = format!("log truncate {} --until now", destination.display());
    let error = run(&server, &truncate).unwrap_err();
    assert!(error.contains("may be encrypted"), "{error}");

    for path in files_below(&destination) {
        let bytes = fs::read(&path).unwrap_or_default();

        for secret in [SECRET, SECRET_KEY, &hex::encode(SECRET_KEY)] {
            assert!(
                !String::from_utf8_lossy(&bytes).contains(secret),
                "{path:?}"
            );
        }
    }
    run(&target, &format!("log verify {}", destination.display())).unwrap_err();
}

#[tokio::test]
async fn target_must_be_empty_of_a_kind_of_keys_that_the_base_lacks() {
    let server = TikvServer::builder().config(API_V2).start().await.unwrap();
    let home = tempfile::TempDir::new().unwrap();
    let log = home.path().join("log").display().to_string();
    let client = connect_to_keyspace(&server).await;

    commit(&client, &[("k", "transactional")]).await;
    run(&server, &format!("log start {log}")).unwrap();
    let before = client.timestamp().await.unwrap();
    run(&server, "log stop").unwrap();

    let (target, restored) = start_v2().await;
    restored.raw().put("later", "v").await.unwrap();

    let restore = format!("restore {log} --to-time {before}");
    for flag in ["", " --overwrite"] {
        let error = run(&target, &format!("{restore}{flag}")).unwrap_err();
        assert!(error.contains("tikv-ctl undo"), "{error}");
    }

    assert_eq!(restored.get("k").await.unwrap(), None);
    assert_eq!(restored.raw().get("later").await.unwrap().unwrap(), b"v");
}

#[tokio::test]
async fn keyspace_that_is_newer_than_the_base_is_restored_by_its_name() {
    let server = TikvServer::builder().config(API_V2).start().await.unwrap();
    let home = tempfile::TempDir::new().unwrap();
    let log = home.path().join("log").display().to_string();
    run(&server, &format!("log start {log}")).unwrap();

    create_keyspace(&server, r#"{"name":"shop"}"#).await;

    run(&server, "--keyspace shop txn put k v").unwrap();
    run(&server, "log stop").unwrap();

    let target = TikvServer::builder().config(API_V2).start().await.unwrap();
    let restore = format!("restore {log} --to-time latest");
    run(&target, &restore).unwrap();
    run(
        &target,
        &format!("--keyspace copy {restore} --from-keyspace shop"),
    )
    .unwrap();

    for name in ["shop", "copy"] {
        assert_eq!(
            run(&target, &format!("--keyspace {name} txn get k")).unwrap(),
            "v\n"
        );
    }
}

/// Returns a log, a target whose restore has failed in the replay, and the restored time.
async fn fail_in_the_replay() -> (Source, TikvServer, TimeStamp) {
    let source = Source::start("").await;
    commit(&source.client, &[("base", "v")]).await;
    source.run("log start DEST");
    let end = commit(&source.client, &[(&"k".repeat(2000), "v")]).await;
    source.run("log start DEST");
    source.run("log stop");

    // This target takes the base, and rejects the key of the log.
    let strict = TikvServer::builder().config("[storage]\nmax-key-size = 1024\n");
    let target = strict.start().await.unwrap();
    let error = source.restore_into(&target, end).unwrap_err();
    assert!(error.contains("incomplete"), "{error}");

    (source, target, end)
}

#[tokio::test]
async fn resumed_replay_keeps_the_write_of_a_client_and_fails() {
    let (source, target, end) = fail_in_the_replay().await;
    run(&target, "txn put base mine").unwrap();

    let error = source.restore_into(&target, end).unwrap_err();

    assert!(error.contains("a client has written"), "{error}");
    assert_eq!(run(&target, "txn get base").unwrap(), "mine\n");
}

#[tokio::test]
async fn restore_that_fails_in_the_replay_is_unfinished_and_resumes() {
    let (source, mut target, end) = fail_in_the_replay().await;

    let status = run(&target, "status").unwrap_or_else(|output| output);
    assert!(status.contains("restore"), "{status}");
    let error = source.restore_into(&target, end.prev()).unwrap_err();
    assert!(error.contains("was interrupted"), "{error}");

    // The latest time has another base by now.
    let error = source.restore_into(&target, "latest").unwrap_err();
    assert!(error.contains(&format!("--to-time {end}")), "{error}");

    target.stop().await.unwrap();
    let config = fs::read_to_string(target.config_file()).unwrap();
    fs::write(
        target.config_file(),
        config.replace("max-key-size = 1024", ""),
    )
    .unwrap();
    target.restart().await.unwrap();

    run(&target, "unsafe-destroy-range base basf --yes").unwrap();
    source.restore_into(&target, end).unwrap();

    assert_eq!(run(&target, "txn scan").unwrap(), source.run("txn scan"));
    run(&target, "restore --abandon").unwrap_err();
}

#[tokio::test]
async fn commands_take_the_times_that_they_print_and_name_the_range() {
    let source = Source::start("").await;
    source.prints("log start DEST --prefix usr/", "no key is in the range");
    source.prints("log status", "covers the prefix usr/");

    commit(&source.client, &[("usr/1", "v")]).await;
    source.run("log stop");

    let verified = source.run("log verify DEST");
    let window = verified
        .lines()
        .find(|line| line.starts_with("restorable"))
        .unwrap();
    let end = window.rsplit(' ').next().unwrap().trim_matches(['(', ')']);
    assert_eq!(source.restored(end).await.len(), 1);

    source.fails_with(
        "log truncate DEST --until 2999-01-01T00:00:00Z",
        "in the future",
    );
}

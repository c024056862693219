//! What keeps a log going: its schedule, new credentials, commands that overlap, and the end of
//! large and abandoned transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{TimeStamp, WatchOptions};
use kvproto::logbackuppb::{FlushNowRequest, LogBackupClient};
use test_tools::object_server::{ObjectServer, Response};
use test_tools::requests::{self, put};

use super::Source;
use super::faults::start_on;
use crate::bulk::store::files_below;
use crate::change_feed::commit;
use crate::change_feed::protocol::lock_key;
use crate::change_feed::watch::{lines_until, open_watch};
use crate::failures::eventually;
use crate::wire::channel;

#[tokio::test]
async fn cluster_takes_bases_and_deletes_what_the_retention_has_passed() {
    let source = Source::start("").await;
    commit(&source.client, &[("first", "v")]).await;
    source.prints("log start DEST --retention 5s", "base interval 5s");

    let of_first_base = files_below(&source.directory().join("base"));
    commit(&source.client, &[("second", "v")]).await;

    eventually("the first base is deleted", || {
        of_first_base.iter().all(|file| !file.exists())
    })
    .await;
    source.run("log stop");
    assert_eq!(source.restored("latest").await.len(), 2);
}

#[tokio::test]
async fn start_replaces_the_credentials() {
    let storage = ObjectServer::start();
    let mut source = start_on(&storage, "").await;

    storage.set_fault(|request| {
        let is_revoked = request.header("authorization").contains("=user/");
        is_revoked.then(|| Response::error(403, "InvalidAccessKeyId"))
    });
    let written = commit(&source.client, &[("k", "v")]).await;

    source.destination = source
        .destination
        .replace("access-key=user", "access-key=successor");
    source.run("log start DEST");
    assert_eq!(source.assert_restores(written).await.len(), 1);
}

#[tokio::test]
async fn credentials_that_may_only_read_do_not_reach_the_stores() {
    let storage = ObjectServer::start();
    let source = start_on(&storage, "").await;

    storage.set_fault(|request| {
        let is_reader = request.header("authorization").contains("=reader/");
        (is_reader && request.method == "PUT").then(|| Response::error(403, "AccessDenied"))
    });

    let as_reader = source
        .destination
        .replace("access-key=user", "access-key=reader");
    let error = source.fail(&format!("log start {as_reader}"));
    assert!(!error.contains("replaced"), "{error}");

    source.commit_logged(&[("k", "v")]).await;
}

#[tokio::test]
async fn base_needs_no_right_to_delete() {
    let storage = ObjectServer::start();
    storage.set_fault(|request| {
        (request.method == "DELETE").then(|| Response::error(403, "AccessDenied"))
    });

    let source = start_on(&storage, "").await;
    source.run("log start DEST");
    source.prints("log verify DEST", "2 bases");
}

#[tokio::test]
async fn restores_to_two_times_do_not_both_succeed() {
    let source = Source::logging().await;
    let first = commit(&source.client, &[("a", "v")]).await;
    let second = commit(&source.client, &[("b", "v")]).await;
    source.run("log stop");

    let target = Source::start("").await;
    let restores = [first, second].map(|ts| {
        (
            ts,
            target.spawn(&format!("restore {} --to-time {ts}", source.destination)),
        )
    });

    let mut restored = Vec::new();
    for (ts, restore) in restores {
        if restore.await.unwrap().is_ok() {
            restored.push(super::pairs_at(&source.client, ts).await);
        }
    }
    assert_eq!(restored, [target.pairs().await]);
}

#[tokio::test]
async fn base_that_began_first_and_ended_last_loses_no_commit_to_a_truncation() {
    let storage = ObjectServer::start();
    let source = start_on(&storage, "").await;

    // The storage keeps failing the last object of the next base, which has its snapshot by then.
    let is_stuck = Arc::new(AtomicBool::new(false));
    let reported = is_stuck.clone();
    let mut stuck_path = None;
    storage.set_fault(move |request| {
        let is_last = request.method == "PUT" && request.path.ends_with("/backupmeta");
        if !is_last || *stuck_path.get_or_insert(request.path.clone()) != request.path {
            return None;
        }

        reported.store(true, Ordering::SeqCst);
        Some(Response::error(503, "SlowDown"))
    });

    let slow = source.spawn("log start DEST");
    eventually("the slow base is stuck", || is_stuck.load(Ordering::SeqCst)).await;

    source.commit_logged(&[("between", "v")]).await;
    source.run("log start DEST");
    let between_ends = source.now().await;

    storage.set_fault(|_| None);
    slow.await.unwrap().unwrap();
    source.run(&format!("log truncate DEST --until {between_ends}"));

    let end = source.now().await;
    source.run("log stop");
    assert_eq!(source.assert_restores(end).await.len(), 1);
}

#[tokio::test]
async fn first_starts_beside_each_other_share_one_task() {
    let source = Source::start("").await;

    for start in [(); 4].map(|()| source.spawn("log start DEST")) {
        start.await.unwrap().unwrap();
    }
    source.prints("log verify DEST", "4 bases");
}

/// Returns when the last of their locks expires.
async fn abandon_transactions(source: &Source, count: usize) -> TimeStamp {
    const TTL_MS: u64 = 3000;

    for number in 0..count {
        let key = format!("abandoned/{number}");
        lock_key(&source.wire, &key, source.ts().await, TTL_MS).await;
    }
    TimeStamp::compose(source.now().await.physical() + TTL_MS, 0)
}

#[tokio::test]
async fn log_passes_a_thousand_abandoned_transactions() {
    let source = Source::start("").await;
    source.run("config set log-backup.max-flush-interval=10s");
    source.run("log start DEST");

    let expiry = abandon_transactions(&source, 1000).await;
    eventually("the checkpoint passes them", || {
        source.checkpoint() > expiry
    })
    .await;

    let delay_ms = source.now().await.physical() - expiry.physical();
    println!("the log was current {delay_ms} ms after their expiry");
}

#[tokio::test]
async fn watch_passes_a_thousand_abandoned_transactions() {
    let source = Source::start("").await;
    let mut watch = open_watch(&source.client, "a".., WatchOptions::now()).await;

    abandon_transactions(&source, 1000).await;
    let end = commit(&source.client, &[("k", "v")]).await;

    let limit = test_tools::tier::time_limit(std::time::Duration::from_secs(60));
    let lines = tokio::time::timeout(limit, lines_until(&mut watch, end));
    assert_eq!(lines.await.unwrap().unwrap(), ["k=v"]);
}

#[tokio::test]
async fn transaction_beyond_the_memory_quota_is_not_logged_over_and_over() {
    const BATCHES: usize = 48;
    const BATCH_KEYS: usize = 500;

    let source = Source::start("[cdc]\nsink-memory-quota = '8MiB'\n").await;
    source.run("log start DEST");

    let start_ts = source.ts().await;
    for batch in 0..BATCHES {
        let mutation_of = |number| put(format!("{batch}/{number}"), [b'v'; 300]);

        let mut request = requests::prewrite((0..BATCH_KEYS).map(mutation_of), start_ts);
        request.set_primary_lock("0/0".into());
        request.set_lock_ttl(600_000);
        assert_eq!(source.wire.call(request).await.get_errors(), []);
    }

    // A flush without new entries writes no object.
    let store = LogBackupClient::new(channel(&source.server.client_address().to_string()));
    let mut objects = 0;
    let mut empty_flushes = 0;
    eventually("the log stops growing", || {
        store.flush_now(&FlushNowRequest::default()).unwrap();

        let objects_before = std::mem::replace(&mut objects, source.objects("log").len());
        empty_flushes = if objects == objects_before {
            empty_flushes + 1
        } else {
            0
        };
        empty_flushes == 20
    })
    .await;

    let end = source.now().await;
    let commit = requests::resolve_lock(start_ts, end.into_inner());
    assert!(!source.wire.call(commit).await.has_error());

    source.until_restorable(end).await;
    assert_eq!(
        source.assert_restores(end).await.len(),
        BATCHES * BATCH_KEYS
    );
}

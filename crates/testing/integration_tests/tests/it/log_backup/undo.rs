//! `tikv-ctl undo`, and reads of the past.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};
use std::time::Duration;

use client::{TransactionOptions, Ttl};
use test_cluster::TikvServer;
use test_tools::requests::{self, put};

use super::{Source, run};
use crate::change_feed::protocol::{commit_lock, delete_range, lock_key};
use crate::change_feed::{commit, start_v2};
use crate::operations::site::ctl_command;

const LONG_TTL_MS: u64 = 3_600_000;

#[tokio::test]
async fn undo_returns_one_prefix_and_can_be_undone() {
    let source = Source::start("").await;
    let client = &source.client;

    let old = [
        ("acct/a", "100"),
        ("cust/1", "ada"),
        ("cust/2", "bob"),
        ("cust/3", "cy"),
    ];
    let before = commit(client, &old).await;
    commit(
        client,
        &[("cust/1", ""), ("cust/2", "eve"), ("cust/4", "dan")],
    )
    .await;
    let after = commit(client, &[("acct/a", "60"), ("acct/b", "40")]).await;
    let present = source.pairs().await;

    assert_eq!(
        source.run(&format!("txn get cust/1 --at {before}")),
        "ada\n"
    );
    source.prints(&format!("txn scan cust/ --at {before}"), "bob");
    source.prints(
        &format!("export - --format csv --at {before}"),
        "cust/1,ada",
    );

    let undo = format!("undo --prefix cust/ --to-time {before}");
    let preview = "add 1, change 1, delete 1 and keep 1";
    source.prints(&format!("{undo} --dry-run"), preview);
    source.fails_with(&undo, preview);
    source.fails_with("undo --prefix cust/ --to-time 10 --yes", "needs its unit");
    source.fails_with("undo --to-time 1s --yes", "name the keys");
    assert_eq!(source.pairs().await, present);

    source.run(&format!("{undo} --yes"));
    let values = Vec::from_iter(source.pairs().await.into_values());
    assert_eq!(values, ["60", "40", "ada", "bob", "cy"]);

    source.run(&format!("undo --prefix cust/ --to-time {after} --yes"));
    assert_eq!(source.pairs().await, present);
}

#[tokio::test]
async fn undo_of_raw_keys_fails_under_api_v1() {
    let source = Source::logging().await;
    source.prints("log status", "left out: raw keys");

    source.run("raw put cust/1 ada");
    let before = commit(&source.client, &[("cust/2", "bob")]).await;

    source.run("raw put cust/1 wrong");
    commit(&source.client, &[("cust/2", "wrong")]).await;

    let undo = format!("undo --to-time {before} --yes");
    source.fails_with(&format!("{undo} --prefix cust/"), "the range has raw keys");
    assert_eq!(source.run("txn get cust/2"), "wrong\n");

    source.prints(
        &format!("{undo} --prefix cust/ --txn"),
        "left out: raw keys",
    );
    assert_eq!(source.run("txn get cust/2"), "bob\n");
    assert_eq!(source.run("raw get cust/1"), "wrong\n");

    source.run("raw delete cust/1");
    source.fails_with(&format!("{undo} --prefix cust/1"), "no transactional key");
}

#[tokio::test]
async fn range_deletion_is_undone_only_from_a_log_that_covers_it() {
    let source = Source::start("").await;
    let long = "l".repeat(1000);

    commit(
        &source.client,
        &[("cust/1", &long), ("cust/2", "base"), ("other", "v")],
    )
    .await;
    source.run("log start DEST --prefix cust/");
    let before = commit(&source.client, &[("cust/2", "log"), ("cust/3", &long)]).await;
    let past = source.pairs().await;

    // A deletion waits only 1 s for the log, which a busy machine may exceed.
    source.until_restorable(before).await;
    delete_range(&source.wire, ["cust/", "cust0"]).await;
    for read in ["txn get cust/1", "txn scan", "export - --format csv"] {
        source.fails_with(&format!("{read} --at {before}"), "no longer has that past");
    }

    let undo = format!("undo --to-time {before} --yes");
    source.fails_with(&format!("{undo} --from cust/"), "does not cover");
    source.prints(&format!("{undo} --prefix cust/"), "add 3,");
    assert_eq!(source.pairs().await, past);

    source.run("log stop");
    source.fails_with(&format!("{undo} --prefix cust/"), "no log is running");
    source.prints(&format!("{undo} --prefix cust/ --log DEST"), "keep 3");
}

#[tokio::test]
async fn raw_keys_of_a_keyspace_are_undone_with_their_ttl() {
    let (server, client) = start_v2().await;
    let raw = client.raw();
    let run = |words: &str| run(&server, &format!("--keyspace DEFAULT {words}")).unwrap();

    let home = tempfile::TempDir::new().unwrap();
    let key_file = home.path().join("key");
    std::fs::write(&key_file, "ab".repeat(16)).unwrap();

    raw.put("deleted", "v").await.unwrap();
    raw.clone()
        .with_ttl(Duration::from_secs(1000))
        .put("timed", "v")
        .await
        .unwrap();
    run(&format!(
        "log start {}/log --key-file {}",
        home.path().display(),
        key_file.display()
    ));
    let before = run("timestamp");
    let before = before.split(' ').next().unwrap();

    raw.delete_range("d".."e").await.unwrap();
    raw.batch_put([("timed", "v"), ("new", "v")]).await.unwrap();

    let output = run(&format!("undo --raw --to-time {before} --yes"));
    assert!(output.contains("add 1, change 1, delete 1"), "{output}");
    assert_eq!(raw.ttl("deleted").await.unwrap(), Some(Ttl::Forever));
    assert!(matches!(
        raw.ttl("timed").await.unwrap(),
        Some(Ttl::Remaining(_))
    ));
    assert_eq!(raw.get("new").await.unwrap(), None);
}

#[tokio::test]
async fn lock_of_a_neighbour_costs_a_deleted_range_no_time() {
    let source = Source::logging().await;

    let start_ts = source.ts().await;
    lock_key(&source.wire, "a/x", start_ts, LONG_TTL_MS).await;

    // The deletion in between waits for the log, which copies the first one meanwhile.
    delete_range(&source.wire, ["b/0", "b/1"]).await;
    delete_range(&source.wire, ["c/", "c0"]).await;

    let before = commit(&source.client, &[("b/1", "v")]).await;
    delete_range(&source.wire, ["b/", "b0"]).await;
    source.run(&format!("abort-txn {start_ts}"));

    source.log_present().await;
    source.run(&format!("undo --prefix b/ --to-time {before} --yes"));
    assert_eq!(source.run("txn get b/1"), "v\n");
}

#[tokio::test]
async fn aborted_pessimistic_transaction_cannot_commit() {
    let source = Source::start("").await;

    let options = TransactionOptions::pessimistic();
    let mut transaction = source.client.begin_with(options).await.unwrap();
    transaction.put("k", "v").await.unwrap();

    source.run(&format!("abort-txn {}", transaction.start_timestamp()));
    transaction.commit().await.unwrap_err();
    assert!(source.pairs().await.is_empty());
}

#[tokio::test]
async fn locks_that_name_each_other_are_aborted() {
    let source = Source::start("").await;

    let start_ts = source.ts().await;
    let wire = &source.wire;
    wire.prewrite(b"a", &[b"b"], start_ts, LONG_TTL_MS).await;
    wire.prewrite(b"b", &[b"a"], start_ts, LONG_TTL_MS).await;

    source.run(&format!("abort-txn {start_ts}"));
    assert!(source.pairs().await.is_empty());
}

#[tokio::test]
async fn expired_locks_that_name_each_other_do_not_hold_the_log() {
    let source = Source::logging().await;

    let start_ts = source.ts().await;
    let wire = &source.wire;
    wire.prewrite(b"a", &[b"b"], start_ts, 1000).await;
    wire.prewrite(b"b", &[b"a"], start_ts, 1000).await;

    let end = source.commit_logged(&[("c", "v")]).await;
    assert_eq!(source.assert_restores(end).await.len(), 1);
}

#[tokio::test]
async fn secondary_that_forbids_the_commit_timestamp_of_its_primary_is_committed_later() {
    let source = Source::start("").await;

    let start_ts = source.ts().await;
    lock_key(&source.wire, "a", start_ts, LONG_TTL_MS).await;
    let commit_ts = source.ts().await;

    let mut secondary = requests::prewrite([put("b", "v")], start_ts);
    secondary.set_primary_lock(b"a".to_vec());
    secondary.set_lock_ttl(0);
    secondary.set_min_commit_ts(commit_ts + 1);
    assert!(source.wire.call(secondary).await.errors.is_empty());
    commit_lock(&source.wire, "a", start_ts, commit_ts).await;

    source.fails_with(&format!("abort-txn {start_ts}"), "is committed");
    assert_eq!(source.run("txn get b"), "v\n");
}

/// Returns the process, which waits for its input, and the lines of its standard error.
fn start_ctl(server: &TikvServer, words: &str) -> (Child, impl Iterator<Item = String> + use<>) {
    let mut process = ctl_command(&server.pd_endpoints()[0], words)
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    let lines = BufReader::new(process.stderr.take().unwrap()).lines();
    (process, lines.map(Result::unwrap))
}

#[tokio::test]
async fn undo_holds_gc_back_from_its_preview_until_it_succeeds() {
    let source = Source::start("").await;
    let before = commit(&source.client, &[("a/kept", "v")]).await;
    commit(&source.client, &[("a/new", "v")]).await;

    let command = format!("undo --prefix a/ --to-time {before}");
    let (mut undo, mut lines) = start_ctl(&source.server, &command);
    assert!(lines.any(|line| line.contains("delete 1 and keep 1")));
    assert_eq!(source.barriers().await.len(), 1);

    commit(&source.client, &[("a/kept", "changed")]).await;
    undo.stdin.take().unwrap().write_all(b"yes\n").unwrap();
    assert!(lines.any(|line| line.contains("incomplete")));
    assert!(!undo.wait().unwrap().success());

    source.run(&format!("{command} --dry-run"));
    assert_eq!(source.barriers().await.len(), 1);

    source.run(&format!("{command} --yes"));
    assert!(source.barriers().await.is_empty());
}

#[tokio::test]
async fn raw_undo_fails_if_a_client_has_written_since_its_preview() {
    let (server, client) = start_v2().await;
    let raw = client.raw();
    let run = |words: &str| run(&server, &format!("--keyspace DEFAULT {words}")).unwrap();
    let home = tempfile::TempDir::new().unwrap();

    raw.put("kept", "v").await.unwrap();
    run(&format!("log start {}/log", home.path().display()));
    let before = run("timestamp");
    raw.put("new", "v").await.unwrap();

    let before = before.split(' ').next().unwrap();
    let (mut undo, mut lines) = start_ctl(
        &server,
        &format!("--keyspace DEFAULT undo --raw --to-time {before}"),
    );
    assert!(lines.any(|line| line.contains("delete 1 and keep 1")));

    raw.put("kept", "changed").await.unwrap();
    undo.stdin.take().unwrap().write_all(b"yes\n").unwrap();

    assert!(lines.any(|line| line.contains("still differs")));
    assert!(!undo.wait().unwrap().success());
}

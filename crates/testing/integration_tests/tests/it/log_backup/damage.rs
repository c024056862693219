//! A log whose destination loses objects or is misnamed: no command reports success for it.

use std::fs;
use std::path::PathBuf;

use client::TimeStamp;
use tempfile::TempDir;
use test_cluster::TikvServer;

use super::{Source, run};
use crate::bulk::store::files_with_extension;
use crate::change_feed::{API_V2, commit};
use crate::failures::eventually;
use crate::operations::site::{ctl_command, output_of};

/// Returns the directories of the bases, the oldest first.
fn bases(source: &Source) -> Vec<PathBuf> {
    let entries = fs::read_dir(source.directory().join("base")).unwrap();
    let mut bases = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));

    bases.sort();
    bases
}

#[tokio::test]
async fn last_flush_that_vanishes_with_its_head_is_noticed() {
    let source = Source::logging().await;
    source.commit_logged(&[("first", "v")]).await;

    let earlier = source.objects("meta");
    let head = &source.objects("head")[0];
    let earlier_head = fs::read(head).unwrap();

    let second = source.commit_logged(&[("second", "v")]).await;
    source.run("log stop");

    let mut lost = source.objects("meta");
    lost.retain(|path| !earlier.contains(path));
    assert_eq!(lost.len(), 1);
    fs::remove_file(&lost[0]).unwrap();
    fs::write(head, earlier_head).unwrap();

    let target = TikvServer::start().await.unwrap();
    let error = source.restore_into(&target, second).unwrap_err();
    assert!(error.contains("flush 2 of store"), "{error}");

    // Now nothing is left of the chain.
    for directory in ["v1/chains", "v1/backupmeta"] {
        fs::remove_dir_all(source.directory().join(directory)).unwrap();
    }
    source.fails_with("log verify DEST", "flush 1 of store");
}

#[tokio::test]
async fn empty_head_is_reported_with_advice_that_works() {
    let source = Source::logging().await;
    commit(&source.client, &[("k", "v")]).await;
    source.run("log stop");

    let head = source.objects("head").remove(0);
    fs::write(&head, "").unwrap();
    let error = source.fail("log verify DEST");
    assert!(error.contains("is malformed; without it"), "{error}");

    fs::remove_file(head).unwrap();
    assert_eq!(source.restored("latest").await, source.pairs().await);
}

#[tokio::test]
async fn flush_waits_while_the_destination_is_a_bare_mount_point() {
    let source = Source::logging().await;

    let mounted = source.home.path().join("mounted");
    fs::rename(source.directory(), &mounted).unwrap();
    fs::create_dir_all(source.directory()).unwrap();
    source.fails_with("log status", "log.json is missing");

    let written = commit(&source.client, &[("k", "v")]).await;
    source.until_failed_flush().await;

    fs::rename(source.directory(), source.home.path().join("bare")).unwrap();
    fs::rename(&mounted, source.directory()).unwrap();

    source.until_restorable(written).await;
    assert_eq!(source.assert_restores(written).await.len(), 1);
}

#[tokio::test]
async fn checkpoint_is_not_written_to_a_bare_mount_point() {
    let source = Source::logging().await;

    fs::rename(source.directory(), source.home.path().join("mounted")).unwrap();
    fs::create_dir_all(source.directory()).unwrap();
    eventually("a rejected checkpoint", || {
        let log = source.server.log();
        log.contains("failed to write the checkpoint") && log.contains("log.json is missing")
    })
    .await;

    source.prints("log stop", "the log lacks the changes");
}

#[test_case::test_case("meta")]
#[test_case::test_case("log")]
#[tokio::test]
async fn lost_object_shows_in_the_status_and_costs_no_time_after_the_next_base(extension: &str) {
    let source = Source::logging().await;
    source.commit_logged(&[("old", "v")]).await;

    fs::remove_file(&source.objects(extension)[0]).unwrap();
    eventually("the loss is a problem", || {
        source.status().contains("has a problem")
    })
    .await;

    source.prints("log start DEST", "warning");
    assert_eq!(source.restored("latest").await.len(), 1);

    source.run("log truncate DEST --until now");
    source.run("log verify DEST");
    eventually("the problem is gone", || {
        !source.status().contains("has a problem")
    })
    .await;
}

#[tokio::test]
async fn lost_first_flush_after_a_restart_costs_no_earlier_time() {
    let mut source = Source::logging().await;
    let before = source.commit_logged(&[("before", "v")]).await;

    source.restart().await;
    commit(&source.client, &[("after", "v")]).await;
    source.run("log stop");

    fs::remove_file(source.objects("meta").last().unwrap()).unwrap();
    source.fail("log verify DEST");
    assert_eq!(source.assert_restores(before).await.len(), 1);
}

#[tokio::test]
async fn lost_checkpoint_costs_only_the_times_since_the_last_flush() {
    let source = Source::logging().await;
    let before = source.commit_logged(&[("before", "v")]).await;

    commit(&source.client, &[("after", "v")]).await;
    source.run("log stop");

    fs::remove_dir_all(source.directory().join("v1/global_checkpoint")).unwrap();
    assert_eq!(source.assert_restores(before).await.len(), 1);

    source.fails_with("log verify DEST", "checkpoints are lost");
}

/// Returns a stopped log with a commit after each base, and a time after both.
async fn log_with_two_bases() -> (Source, TimeStamp) {
    let source = Source::start("").await;
    for key in ["1", "2"] {
        source.run("log start DEST");
        commit(&source.client, &[(key, "v")]).await;
    }

    let end = source.now().await;
    source.run("log stop");
    (source, end)
}

#[tokio::test]
async fn earlier_base_stands_in_for_a_damaged_one_and_is_not_truncated() {
    let (source, end) = log_with_two_bases().await;

    let files = files_with_extension(&bases(&source)[1], "sst");
    fs::remove_file(&files[0]).unwrap();

    source.fail(&format!("log truncate DEST --until {end}"));
    assert_eq!(source.assert_restores(end).await.len(), 2);
}

#[tokio::test]
async fn truncation_drops_a_base_that_is_missing() {
    let (source, end) = log_with_two_bases().await;

    fs::remove_dir_all(&bases(&source)[0]).unwrap();
    source.fail("log verify DEST");

    source.run(&format!("log truncate DEST --until {end}"));
    source.run("log verify DEST");
    assert_eq!(source.assert_restores(end).await.len(), 2);
}

#[tokio::test]
async fn log_without_a_base_is_a_problem_of_the_cluster() {
    let source = Source::start("").await;

    // The base fails, because a file has the name of its directory.
    fs::create_dir(source.directory()).unwrap();
    fs::write(source.directory().join("base"), "").unwrap();
    source.fail("log start DEST");
    assert!(source.status().contains("cannot restore the present"));

    fs::remove_file(source.directory().join("base")).unwrap();
    source.run("log start DEST");
    assert!(!source.status().contains("cannot restore the present"));
}

#[tokio::test]
async fn relative_destination_is_that_of_the_command() {
    let source = Source::start("").await;

    let mut start = ctl_command(&source.server.pd_endpoints()[0], "log start log");
    output_of(start.current_dir(&source.home));

    source.commit_logged(&[("k", "v")]).await;

    source.fails_with("restore DEST", "holds a log backup");
}

#[tokio::test]
async fn range_needs_a_keyspace_under_api_v2() {
    let server = TikvServer::builder().config(API_V2).start().await.unwrap();
    let home = TempDir::new().unwrap();
    let log = home.path().join("log").display().to_string();

    let error = run(&server, &format!("log start {log} --prefix t")).unwrap_err();
    assert!(error.contains("pass --keyspace"), "{error}");

    let output = run(&server, "watch --prefix t --snapshot --until 1");
    let output = output.unwrap_or_else(|error| error);
    assert!(output.contains("pass --keyspace"), "{output}");
}

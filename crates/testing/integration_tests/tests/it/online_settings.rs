//! The settings that an administrator of TiDB commonly changes with `SET CONFIG`.

use std::fs;
use std::time::Duration;

use serde_json::json;
use test_cluster::{TikvServer, Wait, get, request};

use crate::clients;
use crate::failures::eventually;

async fn set(server: &TikvServer, key: &str, value: &str) {
    // TiDB sends every value as a string.
    let body = json!({ key: value }).to_string();
    let response = request(
        server.status_address(),
        "POST",
        "/config",
        &[],
        body.as_bytes(),
    );

    let response = response.await.unwrap();
    assert_eq!(response.status, 200, "{key}: {}", response.body);
}

fn has_thread(server: &TikvServer, name: &str) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
    let mut names =
        threads.flat_map(|thread| fs::read_to_string(thread.unwrap().path().join("comm")));

    names.any(|found| found.trim_end() == name)
}

/// Returns the newest file in which RocksDB has recorded its options.
fn rocksdb_options(server: &TikvServer) -> String {
    let files = fs::read_dir(server.data_dir().join("db")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    let newest = paths
        .filter(|path| path.to_string_lossy().contains("/OPTIONS-"))
        .max();

    fs::read_to_string(newest.unwrap()).unwrap()
}

#[tokio::test]
async fn pools_are_resized() {
    let config = "readpool.unified.max-thread-count = 2";
    let server = TikvServer::builder().config(config).start().await.unwrap();
    assert!(!has_thread(&server, "unified-read-4"));

    set(&server, "readpool.unified.max-thread-count", "5").await;
    eventually("a fifth read thread", || {
        has_thread(&server, "unified-read-4")
    })
    .await;

    // One of the jobs is the flush.
    set(&server, "rocksdb.max-background-jobs", "12").await;
    assert!(rocksdb_options(&server).contains("max_background_compactions=11\n"));

    set(&server, "backup.num-threads", "7").await;
    set(&server, "gc.enable-compaction-filter", "false").await;
}

#[tokio::test]
async fn shorter_interval_advances_the_resolved_timestamp_at_once() {
    let config = "resolved-ts.advance-ts-interval = '1h'";
    let server = TikvServer::builder().config(config).start().await.unwrap();
    let client = clients::transactional(&server).await;
    let now = clients::timestamp(&client).await;

    set(&server, "resolved-ts.advance-ts-interval", "50ms").await;

    let pd = server.pd_endpoints()[0].parse().unwrap();
    let mut wait = Wait::up_to(Duration::from_mins(1));
    loop {
        let body = get(pd, "/pd/api/v1/min-resolved-ts").await.unwrap().body;
        let report: serde_json::Value = serde_json::from_str(&body).unwrap();
        if report["min_resolved_ts"].as_u64() > Some(now) {
            break;
        }
        wait.pause(body).await;
    }
}

#[tokio::test]
async fn tikvs_name_for_the_write_size_admits_a_large_value() {
    let server = TikvServer::builder().one_region().start().await.unwrap();
    let raw = clients::raw(&server).await;
    let put = async || raw.put("key".to_owned(), vec![7; 12 << 20]).await;

    let error = format!("{:?}", put().await.unwrap_err());
    assert!(error.contains("storage.max-write-size"), "{error}");

    set(&server, "raftstore.raft-entry-max-size", "16MiB").await;
    put().await.unwrap();
}

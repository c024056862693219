//! The settings that an administrator of TiDB commonly changes with `SET CONFIG`.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use test_cluster::{TikvServer, poll_until};

use crate::clients;
use crate::failures::eventually;
use crate::servers::{count_threads, get_json, set_config};

async fn set(server: &TikvServer, key: &str, value: &str) {
    // TiDB sends every value as a string.
    set_config(server, json!({ key: value })).await;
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
    let has_fifth_thread = || count_threads(&server, "unified-read-4") > 0;
    assert!(!has_fifth_thread());

    set(&server, "readpool.unified.max-thread-count", "5").await;
    eventually("a fifth read thread", has_fifth_thread).await;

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

    let report = || get_json(server.pd_address(), "/pd/api/v1/min-resolved-ts");
    let has_advanced = |report: &Value| report["min_resolved_ts"].as_u64() > Some(now);
    poll_until(Duration::from_mins(1), report, has_advanced).await;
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

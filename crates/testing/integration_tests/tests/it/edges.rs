//! Edge cases through `tikv-client`: oversized keys, the empty key, inverted ranges, responses
//! larger than any buffer, and a clock jump.

use serde_json::json;
use test_cluster::TikvServer;
use tikv_client::{Timestamp, TimestampExt, TransactionClient};

use crate::clients::{self, begin, optimistic, owned, read, texts, timestamp, write};
use crate::pd_ctl::Admin;

/// Longer than any key that a server takes.
const IMPOSSIBLE_BYTES: usize = 9_000;

fn impossible() -> String {
    "k".repeat(IMPOSSIBLE_BYTES)
}

#[tokio::test]
async fn keys_that_cannot_exist_are_not_found() {
    let mut server = TikvServer::start().await.unwrap();
    let requested_keys = || ["a".to_owned(), impossible(), String::new(), "b".to_owned()];
    let expected = owned(&[("a", "1"), ("b", "2")]);

    let raw = clients::raw(&server).await;
    raw.batch_put(expected.clone()).await.unwrap();
    let mut found = texts(raw.batch_get(requested_keys()).await.unwrap());
    found.sort();
    assert_eq!(found, expected);
    assert_eq!(raw.get(impossible()).await.unwrap(), None);
    raw.batch_delete(["a", "b"].map(str::to_owned))
        .await
        .unwrap();

    let client = clients::transactional(&server).await;
    write(&client, &[("a", "1"), ("b", "2")]).await;
    let mut reader = begin(&client).await;
    let mut found = texts(reader.batch_get(requested_keys()).await.unwrap().collect());
    found.sort();
    assert_eq!(found, expected);
    assert_eq!(reader.get(impossible()).await.unwrap(), None);
    reader.rollback().await.unwrap();
    server.stop().await.unwrap();
}

#[tokio::test]
async fn the_empty_key_is_a_key() {
    let (mut server, raw) = clients::start_raw().await;
    assert_eq!(raw.get(Vec::new()).await.unwrap(), None);
    raw.put(Vec::new(), b"1".to_vec()).await.unwrap();
    assert_eq!(raw.get(Vec::new()).await.unwrap(), Some(b"1".to_vec()));
    let found = raw.batch_get([String::new(), "a".to_owned()]).await;
    assert_eq!(texts(found.unwrap()), owned(&[("", "1")]));
    let swap = raw.with_atomic_for_cas();
    let swapped = swap.compare_and_swap(Vec::new(), Some(b"1".to_vec()), b"2".to_vec());
    assert_eq!(swapped.await.unwrap(), (Some(b"1".to_vec()), true));
    raw.delete(Vec::new()).await.unwrap();
    assert_eq!(raw.get(Vec::new()).await.unwrap(), None);

    let client = clients::transactional(&server).await;
    write(&client, &[("", "3"), ("a", "4")]).await;
    assert_eq!(read(&client, "").await.as_deref(), Some("3"));
    let mut reader = begin(&client).await;
    let found = texts(reader.scan(.., 10).await.unwrap().collect());
    assert_eq!(found, owned(&[("", "3"), ("a", "4")]));
    reader.rollback().await.unwrap();
    server.stop().await.unwrap();
}

#[tokio::test]
async fn ranges_that_end_before_they_begin_are_empty() {
    let (mut server, client) = clients::start_transactional().await;
    write(&client, &[("a", "1"), ("b", "2"), ("c", "3")]).await;
    let mut reader = begin(&client).await;
    let range = || "c".to_owned().."a".to_owned();
    assert_eq!(reader.scan(range(), 10).await.unwrap().count(), 0);
    assert_eq!(reader.scan_reverse(range(), 10).await.unwrap().count(), 0);
    reader.rollback().await.unwrap();
    server.stop().await.unwrap();
}

#[tokio::test]
async fn before_all_time_there_is_nothing() {
    let (mut server, client) = clients::start_transactional().await;
    write(&client, &[("a", "1")]).await;
    let zero = Timestamp::from_version(0);
    let mut snapshot = client.snapshot(zero.clone(), optimistic());
    assert_eq!(snapshot.get("a".to_owned()).await.unwrap(), None);
    assert_eq!(snapshot.scan(.., 10).await.unwrap().count(), 0);
    assert_eq!(client.scan_locks(&zero, .., 10).await.unwrap(), []);
    server.stop().await.unwrap();
}

/// Without an error, an application assumes that the result is complete.
#[tokio::test]
async fn large_responses_are_complete_or_an_error() {
    const COUNT: usize = 60;
    let mut server = TikvServer::start().await.unwrap();
    let config = clients::config().with_grpc_max_decoding_message_size(usize::MAX);
    let endpoints = server.pd_endpoints();
    let raw = tikv_client::RawClient::new_with_config(endpoints.clone(), config.clone());
    let raw = raw.await.unwrap();
    let all: Vec<(String, String)> = (0..COUNT)
        .map(|number| {
            (
                format!("k{number:02}"),
                format!("{number:02}").repeat(512 << 10),
            )
        })
        .collect();
    for pair in &all {
        raw.put(pair.0.clone(), pair.1.clone()).await.unwrap();
    }
    let keys = || all.iter().map(|(key, _)| key.clone());
    if let Ok(found) = raw.batch_get(keys()).await {
        assert_eq!(found.len(), COUNT, "values are missing");
    }
    if let Ok(found) = raw.scan("k".to_owned()..String::new(), COUNT as u32).await {
        assert_eq!(found.len(), COUNT, "pairs are missing");
    }
    raw.delete_range("k".to_owned().."l".to_owned())
        .await
        .unwrap();
    drop(raw);

    let client = TransactionClient::new_with_config(endpoints, config)
        .await
        .unwrap();
    for pairs in all.chunks(10) {
        clients::write_all(&client, pairs.to_vec()).await;
    }
    let mut reader = begin(&client).await;
    if let Ok(found) = reader.batch_get(keys()).await {
        assert_eq!(found.count(), COUNT, "values are missing");
    }
    reader.rollback().await.unwrap();
    server.stop().await.unwrap();
}

/// The store gets its `max_ts` limit from PD, and refreshes it before it rejects a read.
#[tokio::test]
async fn reads_go_on_when_time_jumps_ahead() {
    let (mut server, client) = clients::start_transactional().await;
    write(&client, &[("k", "1")]).await;
    let later = timestamp(&client).await + (120_000 << 18);
    let reset = format!(
        "POST v1/admin/reset-ts {}",
        json!({ "tso": later.to_string() })
    );
    let admin = Admin::http_only(server.pd_address());
    admin.http(&reset).await.unwrap();
    assert!(timestamp(&client).await > later);
    assert_eq!(read(&client, "k").await.as_deref(), Some("1"));
    write(&client, &[("k", "2")]).await;
    assert_eq!(read(&client, "k").await.as_deref(), Some("2"));
    server.stop().await.unwrap();
}

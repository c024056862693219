//! Pessimistic transactions through `tikv-client`.

use std::time::Duration;

use futures::future::join_all;
use kvproto::kvrpcpb::GetLockWaitInfoRequest;
use kvproto::tikvpb::TikvClient;
use test_cluster::{TikvServer, get};
use test_tools::tier::time_limit;
use tikv_client::{Error, TransactionClient};
use tokio::time::Instant;

use crate::clients::{self, begin_pessimistic, read, write};
use crate::wire::channel;

fn key(name: &str) -> String {
    name.to_owned()
}

#[tokio::test]
async fn locked_keys_are_read_written_and_committed() {
    let (mut server, client) = clients::start_transactional().await;
    write(&client, &[("a", "1"), ("b", "2")]).await;

    let mut transaction = begin_pessimistic(&client).await;
    let found = transaction.get_for_update(key("a")).await.unwrap();
    assert_eq!(found, Some(b"1".to_vec()));
    assert_eq!(transaction.get_for_update(key("none")).await.unwrap(), None);
    let both = transaction
        .batch_get_for_update([key("a"), key("b")])
        .await
        .unwrap();
    assert_eq!(both.len(), 2);
    transaction.put(key("a"), key("10")).await.unwrap();
    transaction.insert(key("new"), key("20")).await.unwrap();
    transaction.delete(key("b")).await.unwrap();
    transaction.lock_keys([key("c"), key("d")]).await.unwrap();
    assert_eq!(
        transaction.get(key("a")).await.unwrap(),
        Some(b"10".to_vec())
    );
    // Pessimistic locks do not block readers.
    assert_eq!(read(&client, "a").await.as_deref(), Some("1"));
    assert!(transaction.send_heart_beat().await.unwrap() > 0);
    transaction.commit().await.unwrap();

    assert_eq!(read(&client, "a").await.as_deref(), Some("10"));
    assert_eq!(read(&client, "b").await, None);
    assert_eq!(read(&client, "new").await.as_deref(), Some("20"));
    assert!(clients::locked_keys(&client).await.is_empty());
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_rollback_lets_the_next_one_in() {
    let (mut server, client) = clients::start_transactional().await;
    let mut first = begin_pessimistic(&client).await;
    first.lock_keys([key("k")]).await.unwrap();
    let mut second = begin_pessimistic(&client).await;
    let waits = tokio::spawn(async move {
        second.put(key("k"), key("2")).await?;
        second.commit().await
    });
    until_a_request_waits(&server).await;
    assert!(!waits.is_finished());
    first.rollback().await.unwrap();
    // The woken request must be retried; a client that does not retry reports the error.
    let outcome = waits.await.unwrap();
    assert!(outcome.is_ok() || is_conflict(&outcome.unwrap_err()));
    server.stop().await.unwrap();
}

/// Waits until a lock request waits in the server.
async fn until_a_request_waits(server: &TikvServer) {
    let tikv = TikvClient::new(channel(&server.client_address().to_string()));
    let deadline = Instant::now() + time_limit(Duration::from_secs(20));
    loop {
        let pending_call = tikv.get_lock_wait_info_async(&GetLockWaitInfoRequest::default());
        let response = pending_call.unwrap().await.unwrap();
        if !response.get_entries().is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "no request waits for a lock");
    }
}

fn is_conflict(error: &Error) -> bool {
    format!("{error:?}").contains("conflict: Some")
}

/// Adds one to a key, starting over as often as it must.
async fn increment(client: &TransactionClient) {
    loop {
        let mut transaction = begin_pessimistic(client).await;
        let added = async {
            let found = transaction.get_for_update(key("n")).await?;
            let before: u64 = found.map_or(0, |bytes| {
                String::from_utf8(bytes).unwrap().parse().unwrap()
            });
            transaction.put(key("n"), (before + 1).to_string()).await?;
            transaction.commit().await
        };
        match added.await {
            Ok(_) => return,
            Err(_) => drop(transaction.rollback().await),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_increment_is_lost() {
    const CLIENTS: u64 = 8;
    const EACH: u64 = 10;
    let (mut server, client) = clients::start_transactional().await;
    join_all((0..CLIENTS).map(|_| async {
        for _ in 0..EACH {
            increment(&client).await;
        }
    }))
    .await;
    let sum = (CLIENTS * EACH).to_string();
    assert_eq!(read(&client, "n").await, Some(sum));
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_deadlock_is_reported_to_one_of_the_two() {
    let (mut server, client) = clients::start_transactional().await;
    let mut first = begin_pessimistic(&client).await;
    let mut second = begin_pessimistic(&client).await;
    first.lock_keys([key("a")]).await.unwrap();
    second.lock_keys([key("b")]).await.unwrap();
    let waits = tokio::spawn(async move {
        let outcome = first.lock_keys([key("b")]).await;
        (first, outcome)
    });
    until_a_request_waits(&server).await;
    let victim = second.lock_keys([key("a")]).await.unwrap_err();
    let text = format!("{victim:?}");
    assert!(text.contains("deadlock: Some"), "{text}");
    second.rollback().await.unwrap();
    let (mut first, _) = waits.await.unwrap();
    drop(first.rollback().await);
    write(&client, &[("a", "1"), ("b", "1")]).await;
    let metrics = get(server.status_address(), "/metrics").await.unwrap().body;
    for seen in [
        "tikv_lock_wait_ends_total{reason=\"deadlock\"} 1",
        "tikv_lock_wait_ends_total{reason=\"retry\"} 1",
        "tikv_lock_wait_queue_entries_gauge_vec{type=\"waiters\"} 0",
        "tikv_lock_manager_waiter_lifetime_duration_count 2",
    ] {
        assert!(metrics.contains(seen), "{seen}\n{metrics}");
    }
    server.stop().await.unwrap();
}

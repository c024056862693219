//! The `client` crate over gRPC. `client_tests` covers its protocols without a process.

#[path = "../../../../client/embedded/tests/it/portable.rs"]
mod portable;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use client::{Client, Config, Error, ReadFrom, Scan, TransactionOptions, Ttl};
use futures::TryStreamExt as _;
use futures::future::{join, try_join_all};
use serde_json::json;
use test_cluster::{Cluster, TikvServer, free_address, get, pd_api, until};
use tokio::time::interval;

use crate::router::encode;

/// The name under which `portable` uses the client.
type Db = Client;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Splits the regions at transactional keys.
pub(crate) async fn split_at(pd: &str, keys: &[&str]) {
    let keys = keys.iter().map(|key| hex::encode(encode(key.as_bytes())));
    let body = json!({ "split_keys": keys.collect::<Vec<_>>() });

    let response = pd_api::post(pd.parse().unwrap(), "regions/split", &body).await;
    response.unwrap();
}

async fn increment(client: &Client, keys: [&str; 2]) -> client::Result<()> {
    let add_one = client.transact(async |txn| {
        for key in keys {
            let count = count_in(txn.get(key).await?);
            txn.put(key, (count + 1).to_be_bytes()).await?;
        }
        Ok(())
    });
    add_one.await
}

fn count_in(value: Option<Vec<u8>>) -> u64 {
    value.map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn one_server_serves_tasks_of_any_executor_and_requests_of_any_size() {
    const TASKS: u64 = 200;

    let mut server = TikvServer::start().await.unwrap();
    let pd = server.pd_endpoints().remove(0);
    let client = Client::connect(&pd).await.unwrap();

    // Enough tasks to fill several BatchCommands messages. Each must get its own response.
    let tasks = (0..TASKS).map(|number| {
        let client = client.clone();
        tokio::spawn(async move {
            let key = format!("task/{number}");
            let write = client.transact(async |txn| txn.put(&key, number.to_be_bytes()).await);
            write.await.unwrap();
            assert_eq!(count_in(client.get(&key).await.unwrap()), number);
        })
    });
    try_join_all(tasks).await.unwrap();

    // This thread has no tokio runtime.
    let count_keys = async {
        let client = Client::connect(&pd).await?;
        let snapshot = client.snapshot().await?;
        let keys: Vec<_> = snapshot
            .scan(Scan::from(..).reverse())
            .try_collect()
            .await?;
        Ok::<_, Error>(keys.len() as u64)
    };
    let counted = std::thread::scope(|scope| {
        let thread = scope.spawn(|| futures::executor::block_on(count_keys));
        thread.join().unwrap()
    });
    assert_eq!(counted, Ok(TASKS));

    // The first is a unary call, and the others are above the store's and gRPC's limits.
    for (mebibytes, is_accepted) in [(4, true), (9, false), (80, false)] {
        let value = vec![7; mebibytes << 20];
        let write = client.transact(async |txn| txn.put("large", value.clone()).await);

        match write.await {
            Ok(()) => assert!(is_accepted && client.get("large").await == Ok(Some(value))),
            Err(error) => assert!(
                !is_accepted && matches!(error, Error::Rejected(_)),
                "{error}"
            ),
        }
    }

    deadlock_is_retried(&client).await;
    server.stop().await.unwrap();
}

async fn deadlock_is_retried(client: &Client) {
    let both_hold_one = tokio::sync::Barrier::new(2);

    let lock_both = async |first: &str, second: &str| {
        let runs = std::cell::Cell::new(0);
        let options = TransactionOptions::pessimistic();

        let locked = client.transact_with(options, async |txn| {
            runs.set(runs.get() + 1);
            txn.put(first, "1").await?;
            if runs.get() == 1 {
                both_hold_one.wait().await;
            }
            txn.put(second, "1").await
        });
        locked.await.map(|()| runs.get())
    };

    let (one, other) = join(lock_both("x", "y"), lock_both("y", "x")).await;
    assert!(one.unwrap() + other.unwrap() > 2);
}

#[tokio::test]
async fn keyspaces_separate_raw_and_transactional_keys() {
    let builder = TikvServer::builder().config("[storage]\napi-version = 2\nenable-ttl = true");
    let mut server = builder.start().await.unwrap();
    let config = Config::new(&server.pd_endpoints()[0]);

    let client = Client::connect_with(config.clone().keyspace("DEFAULT"))
        .await
        .unwrap();
    let raw = client.raw().with_ttl(Duration::from_secs(3600));
    raw.put("k", "raw").await.unwrap();
    client
        .transact(async |txn| txn.put("k", "txn").await)
        .await
        .unwrap();

    let pairs: Vec<_> = raw
        .scan(Scan::from(..).reverse())
        .try_collect()
        .await
        .unwrap();
    assert_eq!(pairs, [(b"k".to_vec(), b"raw".to_vec())]);
    assert!(matches!(raw.ttl("k").await, Ok(Some(Ttl::Remaining(_)))));
    assert_eq!(raw.checksum(..).await.unwrap().pairs, 1);

    raw.delete_range(..).await.unwrap();
    assert_eq!(raw.get("k").await, Ok(None));
    assert_eq!(client.get("k").await.unwrap().unwrap(), b"txn");

    let unknown = Client::connect_with(config.clone().keyspace("nowhere")).await;
    assert!(
        matches!(&unknown, Err(Error::Rejected(rejection)) if rejection.message().contains("nowhere"))
    );

    let without_keyspace = Client::connect_with(config).await.unwrap();
    let result = without_keyspace
        .transact(async |txn| txn.put("k", "1").await)
        .await;
    assert!(matches!(result, Err(Error::Rejected(_))), "{result:?}");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn dial_that_its_caller_has_left_does_not_block_the_search_for_pd() {
    let mut server = TikvServer::start().await.unwrap();
    let client = Client::connect(&server.pd_endpoints()[0]).await.unwrap();

    // The client learns the route, and then loses its connections.
    client.get("k").await.unwrap();
    server.kill().unwrap();

    // The futures stay alive and unpolled, at every stage of their lookups and dials.
    let mut abandoned = Vec::new();
    for millis in [1, 20, 100, 150, 300] {
        let mut call = Box::pin(client.get("k"));
        let waited = tokio::time::timeout(Duration::from_millis(millis), &mut call).await;

        assert!(waited.is_err());
        abandoned.push(call);
    }

    server.restart().await.unwrap();
    client.timestamp().await.unwrap();
}

#[tokio::test]
async fn bad_endpoints_are_errors() {
    let malformed = Client::connect("no port").await;
    assert!(matches!(malformed, Err(Error::Invalid(_))), "{malformed:?}");

    let closed_port = Config::new(&free_address().to_string());
    let unreachable = Client::connect_with(closed_port.timeout(Duration::from_millis(200))).await;
    assert!(
        matches!(unreachable, Err(Error::Unavailable(_))),
        "{unreachable:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_call_fails_while_the_pd_leaders_server_is_killed_or_hangs() {
    const KEYS: [&str; 2] = ["a/count", "c/count"];

    let mut cluster = Cluster::start().await.unwrap();
    let first_pd = cluster.pd_endpoints().remove(0);
    split_at(&first_pd, &["b"]).await;

    // The client learns of the other PD members by itself.
    let client = Client::connect_with(Config::new(&first_pd).timeout(TIMEOUT))
        .await
        .unwrap();
    let commits = Arc::new(AtomicU64::new(0));
    let is_over = Arc::new(AtomicBool::new(false));

    let writer = tokio::spawn({
        let client = client.clone();
        let commits = commits.clone();
        let is_over = is_over.clone();
        async move {
            let mut ticks = interval(Duration::from_millis(10));
            while !is_over.load(Ordering::Relaxed) {
                increment(&client, KEYS).await.unwrap();
                commits.fetch_add(1, Ordering::Relaxed);
                ticks.tick().await;
            }
        }
    });
    let until_more_commits = async || {
        let goal = commits.load(Ordering::Relaxed) + 10;
        let is_reached = async || commits.load(Ordering::Relaxed) >= goal || writer.is_finished();
        until("the writer commits", is_reached).await;
    };

    until_more_commits().await;
    let leader = cluster.pd_leader().await.unwrap();
    cluster.servers[leader].kill().unwrap();
    until_more_commits().await;
    cluster.servers[leader].restart().await.unwrap();

    // In turn, so that the leader of each region hangs at least once.
    for server in &mut cluster.servers {
        server.pause().unwrap();
        until_more_commits().await;
        server.resume().unwrap();
    }

    is_over.store(true, Ordering::Relaxed);
    writer.await.unwrap();

    let snapshot = client.snapshot().await.unwrap();
    for key in KEYS {
        let count = count_in(snapshot.get(key).await.unwrap());
        assert_eq!(count, commits.load(Ordering::Relaxed));
    }

    replicas_serve_reads(&cluster, snapshot, KEYS[0]).await;
}

async fn replicas_serve_reads(cluster: &Cluster, snapshot: client::Snapshot, key: &str) {
    let expected = snapshot.get(key).await;

    for (read_from, label) in [
        (ReadFrom::Follower, "follower"),
        (ReadFrom::AnyReplicaIfCurrent, "stale"),
    ] {
        let snapshot = snapshot.clone().read_from(read_from);
        let is_count = |line: &str| {
            line.starts_with("tikv_raftstore_replica_read_total")
                && line.contains(label)
                && !line.ends_with(" 0")
        };

        until("a replica serves a read", async || {
            assert_eq!(snapshot.get(key).await, expected);

            for server in &cluster.servers {
                let metrics = get(server.status_address(), "/metrics").await.unwrap();
                if metrics.body.lines().any(is_count) {
                    return true;
                }
            }
            false
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn program_of_an_embedded_database_runs_on_a_cluster() {
    let server = TikvServer::start().await.unwrap();
    let pd = server.pd_endpoints().remove(0);
    split_at(&pd, &["k"]).await;

    portable::run(&Client::connect(&pd).await.unwrap()).await;
}

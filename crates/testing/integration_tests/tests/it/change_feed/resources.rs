//! What feeds cost a store: memory, Raft messages, and the progress of GC.

use std::time::Duration;

use client::{Error, KeySpan, WatchEvent, WatchOptions};
use futures::StreamExt as _;
use serde_json::json;
use test_cluster::{PdServer, TikvServer, pd_api, poll_until};
use test_tools::tier::time_limit;
use tokio::time::timeout;

use super::protocol::{ALL_KEYS, LONG_TTL_MS, Store, lock_key};
use super::watch::open_watch;
use super::{commit, connect};
use crate::catch_up::metric;
use crate::replicas::until_replicated;
use crate::servers::{start_store, start_stores};

const TIMEOUT: Duration = Duration::from_secs(100);
const QUOTA_BYTES: u64 = 4 << 20;

async fn start_with_small_quota() -> Store {
    let config = format!(
        "[cdc]\nsink-memory-quota = '{QUOTA_BYTES}B'\n\
         [raftstore]\npd-store-heartbeat-tick-interval = '200ms'"
    );
    Store::start(&config).await
}

async fn feed_memory(server: &TikvServer) -> u64 {
    metric(server, ["tikv_cdc_sink_memory_bytes ", "tikv_cdc"]).await
}

async fn until_memory_returns(server: &TikvServer) {
    poll_until(TIMEOUT, || feed_memory(server), |bytes| *bytes == 0).await;
}

#[tokio::test]
async fn consumer_that_never_reads_delays_no_other() {
    // The store closes a stream that has stalled for two minutes, so the rows come in few commits.
    const COMMITS: usize = 100;
    const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

    let store = start_with_small_quota().await;
    let checkpoint = store.now().await;
    let [mut deaf, mut other] = [store.stream(), store.stream()];
    deaf.subscribe(1, ALL_KEYS, checkpoint).await;
    deaf.until_resolved(1, checkpoint).await;
    other.subscribe(1, ["small", "smalm"], checkpoint).await;

    // With their old values, they are far more than the quota and the transport's buffers.
    let value = "v".repeat(100 << 10);
    let pairs = KEYS.map(|key| (key, value.as_str()));
    for _ in 0..COMMITS {
        commit(&store.client, &pairs).await;
        assert!(feed_memory(&store.server).await <= QUOTA_BYTES);
    }

    let last = commit(&store.client, &[("small", "v")]).await.into_inner();
    assert_eq!(
        other.until_resolved(1, last).await.lines(),
        ["COMMITTED small=v was "]
    );

    assert!(deaf.until_error(1).await.has_congested());
    assert!(deaf.received[&1].rows.len() < COMMITS * KEYS.len());

    drop((deaf, other));
    until_memory_returns(&store.server).await;
}

#[tokio::test]
async fn locks_beyond_the_quota_end_a_subscription() {
    let store = start_with_small_quota().await;
    let start_ts = store.now().await;

    let keys = Vec::from_iter((0..5000).map(|number| format!("{number:01000}")));
    let keys = Vec::from_iter(keys.iter().map(String::as_bytes));

    // One large transaction would count as one entry.
    for chunk in keys.chunks(100) {
        let start_ts = store.now().await;
        store
            .wire
            .prewrite(chunk[0], chunk, start_ts, LONG_TTL_MS)
            .await;
    }

    let mut stream = store.stream();
    stream.subscribe(1, ALL_KEYS, start_ts - 1).await;

    assert!(stream.until_error(1).await.has_congested());
    assert_eq!(stream.received[&1].resolved_ts, 0);
    until_memory_returns(&store.server).await;
}

#[tokio::test]
async fn thousands_of_subscriptions_start_at_once() {
    const SUBSCRIPTIONS: u64 = 3000;

    let store = Store::start("").await;
    let checkpoint = store.now().await;
    let commit_ts = commit(&store.client, &[("k", "v")]).await.into_inner();

    let mut stream = store.stream();
    for request_id in 1..=SUBSCRIPTIONS {
        stream.subscribe(request_id, ALL_KEYS, checkpoint).await;
    }
    for request_id in 1..=SUBSCRIPTIONS {
        assert_eq!(
            stream
                .until_resolved(request_id, commit_ts)
                .await
                .rows
                .len(),
            1
        );
    }
}

#[tokio::test]
async fn hibernated_regions_advance_without_a_raft_message() {
    /// They take many times the heartbeat interval of a leader that is awake.
    const QUIET_MARKS: usize = 20;

    // An embedded PD has a Raft group of its own, which never sleeps.
    let pd = PdServer::start().await.unwrap();
    let servers = start_stores(&pd, 3, "[raftstore]\nraft-base-tick-interval = '100ms'").await;
    until_replicated(&pd.address().to_string()).await;

    let client = connect(&servers[0]).await;
    let mut watch = open_watch(&client, KeySpan::from(..), WatchOptions::now()).await;

    let sent_messages = async || {
        let mut total = 0;
        for server in &servers {
            total += metric(
                server,
                ["tikv_raftstore_raft_sent_message_total{", "heartbeat"],
            )
            .await;
        }
        total
    };

    let until_quiet = async {
        loop {
            let before = sent_messages().await;
            for _ in 0..QUIET_MARKS {
                while !matches!(
                    watch.next().await.unwrap().unwrap(),
                    WatchEvent::Resolved { .. }
                ) {}
            }

            if sent_messages().await == before {
                return before;
            }
        }
    };
    assert!(timeout(time_limit(TIMEOUT), until_quiet).await.unwrap() > 0);
}

#[tokio::test]
async fn gc_passes_abandoned_transactions_beside_a_feed() {
    let store = Store::start("[pd.embedded]\ngc-life-time = '10s'\ngc-run-interval = '10s'").await;
    let checkpoint = store.now().await;
    let mut stream = store.stream();
    stream.subscribe(1, ALL_KEYS, checkpoint).await;

    let mut last_start_ts = 0;
    for number in 0..1000 {
        let key = format!("abandoned {number}");
        last_start_ts = store.now().await;
        lock_key(&store.wire, &key, last_start_ts, 1).await;
    }

    // Only GC resolves them, and it must not wait for the feed that waits for them.
    stream.until_resolved(1, last_start_ts + 1).await;

    let options = || WatchOptions::after(checkpoint.into());
    let resume = async || store.client.watch(KeySpan::key("k"), options()).await.err();
    let error = poll_until(TIMEOUT, resume, Option::is_some).await.unwrap();
    assert!(
        matches!(error, Error::Compacted { safe_point, .. } if safe_point.into_inner() > checkpoint),
        "{error}"
    );
}

#[tokio::test]
async fn gc_follows_a_watch_beside_a_dead_store_and_an_empty_store() {
    let flags = ["--gc-life-time=10s", "--gc-run-interval=10s"];
    let pd = PdServer::start_with(flags.map(String::from).into())
        .await
        .unwrap();
    let mut servers = start_stores(&pd, 3, "").await;
    until_replicated(&pd.address().to_string()).await;

    // No replica may move to the fourth store.
    let limits = json!({"region-schedule-limit": 0, "replica-schedule-limit": 0});
    pd_api::post(pd.address(), "config", &limits).await.unwrap();
    let _empty_store = start_store(&pd, "").await;

    let client = connect(&servers[0]).await;
    let mut watch = open_watch(&client, KeySpan::from(..), WatchOptions::now()).await;
    servers[0].kill().unwrap();
    let commit_ts = commit(&client, &[("k", "v")]).await;

    // The watch moves its barrier only while it is read.
    let until_collected = async {
        let mut changes = 0;

        loop {
            if let WatchEvent::Changes { changes: batch, .. } = watch.next().await.unwrap().unwrap()
            {
                changes += batch.len();
            }

            let listing = pd_api::get(pd.address(), "gc/safepoint").await.unwrap();
            if listing["gc_safe_point"].as_u64().unwrap() > commit_ts.into_inner() {
                return changes;
            }
        }
    };

    assert_eq!(
        timeout(time_limit(TIMEOUT), until_collected).await.unwrap(),
        1
    );
}

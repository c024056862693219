//! Locks of crashed clients that no reader meets: PD resolves them itself before it advances the GC
//! safe point. A live transaction holds the safe point back.

use std::net::SocketAddr;
use std::time::Duration;

use kvproto::kvrpcpb::{APIVersion, Op};
use serde_json::Value;
use test_cluster::{PdServer, get, pd_api, poll_until};
use test_tools::requests::{self, put};
use tikv_client::{TimestampExt, TransactionClient};

use crate::clients::{self, locked_keys, read, timestamp, write};
use crate::servers::{start_one_region, start_store};
use crate::wire::Wire;

/// The shortest allowed GC interval and life time.
const EMBEDDED: &str = "[pd.embedded]\ngc-life-time = \"10s\"\ngc-run-interval = \"10s\"";
const FLAGS: [&str; 4] = ["--gc-life-time", "10s", "--gc-run-interval", "10s"];
/// Longer than any of these tests.
const LONG_TTL_MS: u64 = 3_600_000;
/// Time for several GC rounds on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(100);

/// The safe points that PD reports.
#[derive(Clone, Copy, Debug)]
struct Points {
    txn: u64,
    gc: u64,
}

async fn state(pd: SocketAddr) -> Value {
    pd_api::get(pd, "gc/safepoint").await.unwrap()
}

async fn points(pd: SocketAddr) -> Points {
    let json = state(pd).await;
    let number = |value: &Value| value.as_u64().unwrap();
    Points {
        txn: number(&json["service_gc_safe_points"][0]["safe_point"]),
        gc: number(&json["gc_safe_point"]),
    }
}

async fn until(pd: SocketAddr, reached: impl Fn(&Points) -> bool) -> Points {
    poll_until(TIMEOUT, || points(pd), reached).await
}

async fn commit(wire: &Wire, key: &str, start_ts: u64, commit_ts: u64) {
    wire.serve(requests::commit([key], start_ts, commit_ts))
        .await;
}

/// Prewrites some keys of an asynchronous commit of `keys`, the first of which is the primary.
async fn prewrite_async(wire: &Wire, keys: &[&str], written: &[&str], start_ts: u64) {
    for key in written {
        let mut request = requests::prewrite([put(key, "new")], start_ts);
        request.set_primary_lock(keys[0].into());
        request.set_lock_ttl(1);
        request.set_use_async_commit(true);
        if *key == keys[0] {
            let others = keys[1..].iter().map(|key| key.as_bytes().to_vec());
            request.set_secondaries(others.collect());
        }
        let response = wire.call(request).await;
        assert!(response.get_errors().is_empty(), "{response:?}");
        assert!(response.get_min_commit_ts() > start_ts, "{response:?}");
    }
}

async fn lock(wire: &Wire, op: Op, primary: &str, keys: &[&str], start_ts: u64) {
    let mut request = requests::pessimistic_lock(keys, start_ts, start_ts);
    for mutation in &mut request.mutations {
        mutation.set_op(op);
    }
    request.set_primary_lock(primary.into());
    request.set_lock_ttl(1);
    request.set_wait_timeout(-1);
    wire.serve(request).await;
}

/// Simulates clients that crash at every stage of a transaction. Returns the last start timestamp.
async fn clients_die(client: &TransactionClient, wire: &Wire) -> u64 {
    // Committed by its primary key alone.
    let start_ts = timestamp(client).await;
    let both: [&[u8]; 2] = [b"committed-1", b"committed-2"];
    wire.prewrite(both[0], &both, start_ts, LONG_TTL_MS).await;
    commit(wire, "committed-1", start_ts, timestamp(client).await).await;
    // Never committed; the primary of the second was never written.
    let start_ts = timestamp(client).await;
    let both: [&[u8]; 2] = [b"dead-1", b"dead-2"];
    wire.prewrite(both[0], &both, start_ts, 1).await;
    let start_ts = timestamp(client).await;
    wire.prewrite(b"never", &[b"orphan"], start_ts, 1).await;
    // Committed asynchronously, and not: one key is missing.
    let keys = ["async-1", "async-2", "async-3"];
    prewrite_async(wire, &keys, &keys, timestamp(client).await).await;
    let keys = ["torn-1", "torn-2", "torn-3"];
    prewrite_async(wire, &keys, &keys[..2], timestamp(client).await).await;
    // Between two statements.
    let (op, keys) = (Op::PessimisticLock, ["statement-1", "statement-2"]);
    lock(wire, op, keys[0], &keys, timestamp(client).await).await;
    // The same, with a lock that two of them share.
    for primary in ["sharer-1", "sharer-2"] {
        let start_ts = timestamp(client).await;
        lock(wire, op, primary, &[primary], start_ts).await;
        let shared = Op::SharedPessimisticLock;
        lock(wire, shared, primary, &["shared"], start_ts).await;
    }
    // A whole page and more.
    let many: Vec<String> = (0..600).map(|number| format!("many-{number:04}")).collect();
    let keys: Vec<&[u8]> = many.iter().map(String::as_bytes).collect();
    let start_ts = timestamp(client).await;
    wire.prewrite(keys[0], &keys, start_ts, LONG_TTL_MS).await;
    commit(wire, &many[0], start_ts, timestamp(client).await).await;
    start_ts
}

#[tokio::test]
async fn pd_resolves_locks_of_crashed_clients_without_readers() {
    let flags = FLAGS.iter().chain(&["--separate-keyspaces", "false"]);
    let flags = flags.map(ToString::to_string).collect();
    let mut pd = PdServer::start_with(flags).await.unwrap();
    let mut server = start_store(&pd, "").await;
    let client = clients::transactional(&server).await;
    let wire = Wire::connect(&server).await;
    let names = ["dead-1", "orphan", "async-3", "torn-1", "statement-1"];
    let old: Vec<(&str, &str)> = names.iter().map(|name| (*name, "old")).collect();
    write(&client, &old).await;
    let last = clients_die(&client, &wire).await;
    assert!(locked_keys(&client).await.len() > 600);

    until(pd.address(), |points| points.gc >= last).await;
    assert_eq!(locked_keys(&client).await, Vec::<String>::new());
    let expected = [
        ("committed-1", Some("of a dead client")),
        ("committed-2", Some("of a dead client")),
        ("dead-1", Some("old")),
        ("dead-2", None),
        ("orphan", Some("old")),
        ("async-1", Some("new")),
        ("async-2", Some("new")),
        ("async-3", Some("new")),
        ("torn-1", Some("old")),
        ("torn-2", None),
        ("torn-3", None),
        ("statement-1", Some("old")),
        ("many-0000", Some("of a dead client")),
        ("many-0599", Some("of a dead client")),
    ];
    for (key, value) in expected {
        assert_eq!(read(&client, key).await.as_deref(), value, "{key}");
    }
    server.stop().await.unwrap();
    pd.stop().await.unwrap();
}

#[tokio::test]
async fn a_live_transaction_keeps_its_snapshot_and_its_locks() {
    let mut server = start_one_region(EMBEDDED).await;
    let pd = server.pd_address();
    let client = clients::transactional(&server).await;
    write(&client, &[("k", "old"), ("read", "old")]).await;
    // The client sends transaction heartbeats automatically.
    let mut living = clients::begin_pessimistic(&client).await;
    let start_ts = living.start_timestamp().version();
    living.lock_keys(["k".to_owned()]).await.unwrap();
    write(&client, &[("read", "new")]).await;

    let held = until(pd, |points| points.gc == start_ts - 1).await;
    assert!(held.txn >= start_ts);
    let later = timestamp(&client).await;
    let held = until(pd, |points| points.txn > later).await;
    assert_eq!(held.gc, start_ts - 1);
    let last_run = state(pd).await["last_run"].take();
    assert_eq!(last_run["result"], "held", "{last_run}");
    assert_eq!(last_run["held_by"]["start_ts"], start_ts, "{last_run}");
    assert_eq!(last_run["held_by"]["primary"], "6B", "{last_run}");
    let seen = living.get("read".to_owned()).await.unwrap();
    assert_eq!(seen.as_deref(), Some(b"old".as_slice()));
    living.put("k".to_owned(), "new".to_owned()).await.unwrap();
    living.commit().await.unwrap();

    until(pd, |points| points.gc > later).await;
    assert_eq!(read(&client, "k").await.as_deref(), Some("new"));
    let log = server.log();
    let line = log
        .lines()
        .find(|line| line.contains("GC safe point is blocked by a transaction"));
    let line = line.expect("the log says what holds it back");
    assert!(line.contains(&start_ts.to_string()), "{line}");
    let metrics = get(server.status_address(), "/metrics").await.unwrap();
    assert!(metrics.body.contains("pd_gc_runs_total{result=\"held\"}"));
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_store_of_raw_values_that_expire_has_no_locks() {
    let config = format!("{EMBEDDED}\n[storage]\nenable-ttl = true");
    let mut server = start_one_region(&config).await;
    let raw = clients::raw(&server).await;
    raw.put("k".to_owned(), "v".to_owned()).await.unwrap();
    until(server.pd_address(), |points| points.gc > 0).await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn locks_of_keyspaces_are_resolved_too() {
    let config = format!("{EMBEDDED}\n[storage]\napi-version = 2\nenable-ttl = true");
    let mut server = start_one_region(&config).await;
    let client = clients::transactional_in_keyspace(&server).await;
    let mut wire = Wire::connect(&server).await;
    wire.speak(APIVersion::V2);
    let raw = clients::raw_in_keyspace(&server).await;
    raw.put("k".to_owned(), "v".to_owned()).await.unwrap();
    write(&client, &[("k", "old")]).await;
    let start_ts = timestamp(&client).await;
    let mut request = requests::prewrite([put("x\0\0\0k", "new")], start_ts);
    request.set_lock_ttl(1);
    wire.serve(request).await;
    assert_eq!(locked_keys(&client).await.len(), 1);
    let pd = server.pd_address();
    until(pd, |points| points.gc >= start_ts).await;
    assert_eq!(locked_keys(&client).await, Vec::<String>::new());
    assert_eq!(read(&client, "k").await.as_deref(), Some("old"));
    server.stop().await.unwrap();
}

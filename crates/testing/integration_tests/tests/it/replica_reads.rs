//! Follower reads, stale reads and forwarding on three servers, with requests that `tikv-client`
//! never sends. `go_client` has the same through a real client.

use std::net::TcpListener;
use std::time::Duration;

use grpcio::{CallOption, MetadataBuilder, RpcStatusCode};
use kvproto::kvrpcpb::{
    BroadcastTxnStatusRequest, BufferBatchGetRequest, Context, FlushRequest, GetResponse,
    RawGetRequest, StoreSafeTSRequest,
};
use kvproto::tikvpb::TikvClient;
use serde_json::Value;
use test_cluster::Cluster;
use test_tools::requests::{self, put};
use test_tools::tier::time_limit;

use crate::clients;
use crate::pd_ctl::Admin;
use crate::wire::{Wire, channel};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The replica of the first region on one store.
struct Replica {
    address: String,
    client: TikvClient,
    ctx: Context,
}

impl Replica {
    async fn get(&self, ts: u64, set_kind: fn(&mut Context, bool)) -> GetResponse {
        let mut request = requests::get("key", ts);
        request.set_context(self.ctx.clone());
        set_kind(request.mut_context(), true);
        let response = self.client.kv_get_async_opt(&request, options(None));
        response.unwrap().await.unwrap()
    }

    fn raw_get(&self) -> RawGetRequest {
        let mut request = requests::raw_get("plain");
        request.set_context(self.ctx.clone());
        request.mut_context().set_replica_read(true);
        request
    }
}

fn options(forward_to: Option<&str>) -> CallOption {
    let mut headers = MetadataBuilder::new();
    if let Some(address) = forward_to {
        headers.add_str("tikv-forwarded-host", address).unwrap();
    }
    CallOption::default()
        .timeout(time_limit(TIMEOUT))
        .headers(headers.build())
}

/// Starts a cluster whose first region stays with its leader. Returns the leader's replica first.
async fn start() -> (Cluster, Admin, Vec<Replica>) {
    let cluster = Cluster::start().await.unwrap();
    let admin = Admin::http_only(cluster.pd());
    admin
        .send(r#"POST v1/config {"leader-schedule-limit":0}"#)
        .await;
    let is_idle = |it: &Value| it.as_array().is_none_or(Vec::is_empty);
    admin.until("no operators", "v1/operators", is_idle).await;
    let region = admin.send("GET v1/region/key/key").await;
    let number = |value: &Value| value.as_u64().unwrap();
    let mut peers = region["peers"].as_array().unwrap().clone();
    peers.sort_by_key(|it| it["id"] != region["leader"]["id"]);
    let mut replicas = Vec::new();
    for peer in peers {
        let mut ctx = Context::default();
        ctx.set_region_id(number(&region["id"]));
        ctx.mut_region_epoch()
            .set_version(number(&region["epoch"]["version"]));
        ctx.mut_region_epoch()
            .set_conf_ver(number(&region["epoch"]["conf_ver"]));
        ctx.mut_peer().set_id(number(&peer["id"]));
        ctx.mut_peer().set_store_id(number(&peer["store_id"]));
        let store = admin
            .send(&format!("GET v1/store/{}", peer["store_id"]))
            .await;
        let address = store["store"]["address"].as_str().unwrap().to_owned();
        let client = TikvClient::new(channel(&address));
        replicas.push(Replica {
            address,
            client,
            ctx,
        });
    }
    (cluster, admin, replicas)
}

async fn until_resolved(admin: &Admin, ts: u64) {
    let is_past = |it: &Value| it["min_resolved_ts"].as_u64() >= Some(ts);
    admin.until("resolved", "v1/min-resolved-ts", is_past).await;
}

#[tokio::test]
async fn every_replica_serves_the_latest_write_and_reports_locks() {
    let (cluster, _, replicas) = start().await;
    let client = clients::transactional(&cluster.servers[0]).await;
    for round in 0..10 {
        let value = round.to_string();
        clients::write(&client, &[("key", &value)]).await;
        let ts = clients::timestamp(&client).await;
        for replica in &replicas {
            let response = replica.get(ts, Context::set_replica_read).await;
            assert_eq!(response.get_value(), value.as_bytes(), "{response:?}");
        }
    }
    let plain = replicas[1].get(1, |_, _| {}).await;
    assert!(plain.get_region_error().has_not_leader(), "{plain:?}");

    let leader = cluster
        .servers
        .iter()
        .find(|it| it.client_address().to_string() == replicas[0].address);
    let start_ts = clients::timestamp(&client).await;
    let wire = Wire::connect(leader.unwrap()).await;
    wire.prewrite(b"key", &[b"key"], start_ts, 60_000).await;
    for replica in &replicas {
        let response = replica.get(start_ts + 1, Context::set_replica_read).await;
        assert_eq!(
            response.get_error().get_locked().get_lock_version(),
            start_ts,
            "{response:?}"
        );
    }
}

#[tokio::test]
async fn stale_reads_need_the_safe_timestamp_and_no_leader() {
    let (mut cluster, admin, replicas) = start().await;
    let client = clients::transactional(&cluster.servers[0]).await;
    let first = clients::write(&client, &[("key", "first")]).await;
    let second = clients::write(&client, &[("key", "second")]).await;
    until_resolved(&admin, second).await;

    let follower = &replicas[1];
    for server in &mut cluster.servers {
        if server.client_address().to_string() != follower.address {
            server.kill().unwrap();
        }
    }
    for (ts, value) in [(first - 1, ""), (first, "first"), (second, "second")] {
        let response = follower.get(ts, Context::set_stale_read).await;
        assert!(!response.has_region_error(), "{response:?}");
        assert_eq!(response.get_value(), value.as_bytes());
    }
    let safe_ts = follower
        .client
        .get_store_safe_ts_async(&StoreSafeTSRequest::default());
    let safe_ts = safe_ts.unwrap().await.unwrap().get_safe_ts();
    assert!(safe_ts >= second, "{safe_ts}");
    // Without a quorum, the safe timestamp cannot advance by 10 s.
    let response = follower
        .get(safe_ts + (10_000 << 18), Context::set_stale_read)
        .await;
    let error = response.get_region_error().get_data_is_not_ready();
    assert!(error.get_safe_ts() >= safe_ts, "{response:?}");
}

#[tokio::test]
async fn dead_store_does_not_hold_back_the_resolved_timestamp() {
    let (mut cluster, admin, _) = start().await;
    let client = clients::transactional(&cluster.servers[0]).await;
    until_resolved(&admin, clients::timestamp(&client).await).await;
    let later = clients::timestamp(&client).await + (3_000 << 18);
    cluster.servers[2].kill().unwrap();
    until_resolved(&admin, later).await;
}

#[tokio::test]
async fn calls_are_forwarded_only_to_stores_of_the_cluster() {
    let (mut cluster, _, replicas) = start().await;
    let raw = clients::raw(&cluster.servers[0]).await;
    raw.put("plain".to_owned(), "value").await.unwrap();
    let through = async |proxy: &Replica, receiver: &Replica, address: &str| {
        let call = proxy
            .client
            .raw_get_async_opt(&receiver.raw_get(), options(Some(address)));
        call.unwrap().await.map_err(|error| match error {
            grpcio::Error::RpcFailure(status) => status.code(),
            error => panic!("{error}"),
        })
    };
    for proxy in &replicas {
        for receiver in &replicas {
            let response = through(proxy, receiver, &receiver.address).await.unwrap();
            assert_eq!(response.get_value(), b"value", "{response:?}");
        }
    }

    let (proxy, receiver) = (&replicas[0], &replicas[1]);
    let outsider = TcpListener::bind("127.0.0.1:0").unwrap();
    let rejected = through(proxy, receiver, &outsider.local_addr().unwrap().to_string()).await;
    assert_eq!(rejected.unwrap_err(), RpcStatusCode::PERMISSION_DENIED);
    outsider.set_nonblocking(true).unwrap();
    assert!(outsider.accept().is_err(), "the store has connected");

    let mut servers = cluster.servers.iter_mut();
    let stopped = servers.find(|it| it.client_address().to_string() == receiver.address);
    stopped.unwrap().kill().unwrap();
    let failed = through(proxy, receiver, &receiver.address).await;
    assert_eq!(failed.unwrap_err(), RpcStatusCode::UNAVAILABLE);
}

#[tokio::test]
async fn pipelined_transaction_reads_on_followers_and_lets_the_safe_timestamp_pass() {
    let (cluster, admin, replicas) = start().await;
    let client = clients::transactional(&cluster.servers[0]).await;
    let mut servers = cluster.servers.iter();
    let leader = servers.find(|server| server.client_address().to_string() == replicas[0].address);
    let wire = Wire::connect(leader.unwrap()).await;

    let start_ts = clients::timestamp(&client).await;
    let mut flush = FlushRequest::default();
    flush.set_mutations(vec![put(b"key", b"flushed"), put(b"key2", b"flushed")].into());
    flush.set_primary_key(b"key".to_vec());
    flush.set_start_ts(start_ts);
    flush.set_min_commit_ts(start_ts + 1);
    flush.set_generation(1);
    flush.set_lock_ttl(600_000);
    assert_eq!(wire.call(flush).await.get_errors(), []);

    let follower = &replicas[1];
    let mut read = BufferBatchGetRequest::default();
    read.set_context(follower.ctx.clone());
    read.mut_context().set_replica_read(true);
    read.mut_keys().push(b"key".to_vec());
    read.set_version(start_ts);
    let call = follower
        .client
        .kv_buffer_batch_get_async_opt(&read, options(None));
    let response = call.unwrap().await.unwrap();
    let value = response.get_pairs().first().map(|pair| pair.get_value());
    assert_eq!(value, Some(&b"flushed"[..]), "{response:?}");

    let heartbeat_ts = clients::timestamp(&client).await;
    let mut heartbeat = requests::heartbeat("key", start_ts, 0);
    heartbeat.set_min_commit_ts(heartbeat_ts + 1);
    wire.call(heartbeat).await;
    until_resolved(&admin, heartbeat_ts).await;

    let broadcast_ts = clients::timestamp(&client).await;
    let mut broadcast = BroadcastTxnStatusRequest::default();
    let status = broadcast.mut_txn_status().push_default();
    status.set_start_ts(start_ts);
    status.set_min_commit_ts(broadcast_ts + 1);
    wire.call(broadcast).await;
    until_resolved(&admin, broadcast_ts).await;
}

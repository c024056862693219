//! Nodes with replicated regions: a single node, and three nodes that lose one.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api_version::ApiVersion;
use data_dir::bootstrap;
use data_files::DataFiles;
use engine_mem::MemEngine;
use engine_rocks::RocksEngine;
use engine_traits::{Cf, KvEngine as _, WriteBatch as _, WriteOptions};
use futures::executor::block_on;
use futures::future::{join_all, join3};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use grpcio::{CallOption, ChannelBuilder, Environment, RpcStatusCode, WriteFlags};
use kvproto::deadlock::{DeadlockClient, DeadlockRequest};
use kvproto::kvrpcpb::{Context, RawGetRequest, SplitRegionRequest};
use kvproto::metapb::{self, PeerRole};
use kvproto::tikvpb::BatchCommandsRequest;
use online_config::{ReadableDuration, ReadableSize};
use pd_client::{PdClient as _, RpcClient};
use runtime::Runtime;
use security::Security;
use server::config::Config;
use server::{Node, NodeBuilder};
use tempfile::TempDir;
use test_tools::tier::time_limit;

use crate::fixture::{
    client, config, context, get, get_request, http_get, http_request, put, put_request, stop,
};

/// How long a test waits for an expected event.
const TIMEOUT: Duration = Duration::from_secs(60);

fn quick(data_dir: &Path) -> Config {
    let mut config = config(data_dir);
    config.raftstore.raft_base_tick_interval = ReadableDuration::millis(50);
    config.raftstore.pd_heartbeat_tick_interval = ReadableDuration::millis(200);
    config.raftstore.pd_store_heartbeat_tick_interval = ReadableDuration::millis(200);
    config.storage.reserve_space = ReadableSize(0);
    config
}

/// Retries until the attempt succeeds, as clients do.
pub(crate) fn retried(runtime: &Runtime, what: &str, mut attempt: impl FnMut() -> bool) {
    let end = runtime.clock.now() + time_limit(TIMEOUT);
    while !attempt() {
        assert!(runtime.clock.now() < end, "{what}");
        block_on(runtime.timer.sleep(Duration::from_millis(20)));
    }
}

#[test]
fn single_node_serves_at_once_and_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..2 {
        let node = NodeBuilder::new(quick(dir.path())).start().unwrap();
        if round == 0 {
            put(&node, b"k", b"v");
        }
        assert_eq!(get(&node, b"k"), Some(b"v".to_vec()));
        stop(node);
    }
}

/// A removed store may still have a quorum of its old regions, as the only store has here. The
/// cluster would never get the writes that it acknowledges to clients with a cached route.
#[test]
fn store_rejects_writes_after_pd_has_removed_it() {
    let runtime = Runtime::system("test", 1).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(quick(dir.path())).unwrap();
    put(&node, b"k", b"before");

    let pd_address = node.addrs().pd[0].trim_start_matches("http://");
    let path = format!("/pd/api/v1/store/{}?force=true", node.identity().store_id);
    let (status_line, body) = http_request(pd_address.parse().unwrap(), "DELETE", &path);
    assert!(status_line.contains("200"), "{status_line}: {body}");

    let request = put_request(context(&node), b"k", b"after");

    // The store learns of its removal from the response to its next heartbeat.
    retried(&runtime, "the removed store still accepts writes", || {
        let response = client(&node).raw_put(&request).unwrap();
        response.get_region_error().has_not_leader()
    });

    stop(node);
}

#[test]
fn status_page_reports_the_raft_status_of_a_region() {
    let dir = tempfile::tempdir().unwrap();
    let node = NodeBuilder::new(quick(dir.path())).start().unwrap();
    put(&node, b"k", b"v");
    let region = &node.identity().region;
    let path = format!("/region/{}", region.get_id());
    let (line, body) = http_get(node.addrs().status.unwrap(), &path);
    assert!(line.contains("200"), "{line}");
    let page: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(page["region_state"]["id"], region.get_id());
    let peer_id = region.get_peers()[0].get_id();
    let raft = &page["raft_status"];
    assert_eq!(raft["soft_state"]["raft_state"], "Leader");
    assert_eq!(raft["soft_state"]["leader_id"], peer_id);
    assert!(raft["hard_state"]["term"].as_u64() > Some(5), "{page}");
    let last = page["raft_log"]["last_index"].as_u64().unwrap();
    let member = &raft["voters"][peer_id.to_string()];
    assert_eq!(member["matched"].as_u64(), Some(last), "{page}");
    assert_eq!(raft["applied"], page["raft_apply"]["applied_index"]);
    assert_eq!(page["down_peers"], serde_json::json!([]));
    stop(node);
}

/// A directory of format 1 has a bootstrapped RocksDB, and no Raft log.
#[test]
fn unreplicated_directory_is_upgraded_to_raft_logs() {
    let (pd_server, cluster) = start_pd();
    let dir = tempfile::tempdir().unwrap();

    // The node asks at its previous address whether the store still runs there.
    let previous_port = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut store = metapb::Store::default();
    store.set_address(previous_port.local_addr().unwrap().to_string());
    store.set_version(server::COMPATIBLE_VERSION.to_owned());

    let engine = RocksEngine::open(dir.path().join("db"), &Config::pd_engine()).unwrap();
    block_on(bootstrap(&engine, &cluster.pd, &mut store, ApiVersion::V1)).unwrap();

    let mut batch = engine.write_batch();
    batch.put(Cf::Default, &keys::data_key(b"k"), b"before");
    engine.write(batch, &WriteOptions::default()).unwrap();
    drop(engine);

    let mut config = quick(dir.path());
    config.pd.endpoints = pd_server.client_urls().to_vec();
    for _ in 0..2 {
        let node = Node::start(config.clone()).unwrap();
        assert_eq!(get(&node, b"k"), Some(b"before".to_vec()));

        put(&node, b"l", b"after");
        assert_eq!(get(&node, b"l"), Some(b"after".to_vec()));
        stop(node);
    }

    let mark = std::fs::read_to_string(dir.path().join("FORMAT")).unwrap();
    assert!(mark.starts_with("format = 2\n"), "{mark}");
    cluster.end(pd_server);
}

/// Returns whether the node is the deadlock detector leader. A follower rejects detect requests.
fn finds_deadlocks(node: &Node) -> bool {
    let channel = ChannelBuilder::new(Arc::new(Environment::new(1)));
    let detector = DeadlockClient::new(channel.connect(&node.addrs().advertised));
    let (mut waits, mut responses) = detector.detect().unwrap();
    block_on(async {
        let wait = (DeadlockRequest::default(), WriteFlags::default());
        // If the server has already ended the stream, its status gives the reason.
        let _ = waits.send(wait).await;
        let _ = waits.close().await;
        match responses.next().await {
            None => true,
            Some(Err(grpcio::Error::RpcFailure(status))) => {
                assert_eq!(status.code(), RpcStatusCode::FAILED_PRECONDITION);
                false
            }
            Some(other) => panic!("{other:?}"),
        }
    })
}

struct Cluster {
    runtime: Runtime,
    pd: RpcClient,
    nodes: Vec<Option<Node>>,
    _pd_dir: TempDir,
}

impl Cluster {
    fn end(self, pd_server: pd_group::Server) {
        self.nodes.into_iter().flatten().for_each(stop);
        self.pd.close();
        pd_server.shutdown();
        self.runtime.shutdown();
    }

    /// Returns the only region and its leader, according to PD.
    fn leader(&self) -> Option<(metapb::Region, metapb::Peer)> {
        let found = block_on(self.pd.get_region(Vec::new()));
        let found = found.unwrap()?;
        Some((found.region, found.leader?))
    }

    /// Returns the leader's node and the request context for it.
    fn leader_route(&self) -> Option<(&Node, Context)> {
        let (mut region, leader) = self.leader()?;
        let nodes = self.nodes.iter().flatten();
        let mut nodes = nodes.filter(|node| node.identity().store_id == leader.get_store_id());
        let node = nodes.next()?;
        let mut context = Context::default();
        context.set_region_id(region.get_id());
        context.set_region_epoch(region.take_region_epoch());
        context.set_peer(leader);
        context.set_cluster_id(node.identity().cluster_id);
        Some((node, context))
    }

    fn until_replicated(&self) {
        retried(&self.runtime, "there are no three replicas", || {
            let voters = |region: &metapb::Region| {
                let peers = region.get_peers().iter();
                peers.filter(|it| it.get_role() == PeerRole::Voter).count()
            };
            self.leader()
                .is_some_and(|(region, _)| voters(&region) == 3)
        });
    }

    fn put(&self, key: &[u8], value: &[u8]) {
        retried(&self.runtime, "no leader accepts the write", || {
            let Some((node, context)) = self.leader_route() else {
                return false;
            };
            let request = put_request(context, key, value);
            let response = client(node).raw_put(&request);
            response.is_ok_and(|response| {
                !response.has_region_error() && response.get_error().is_empty()
            })
        });
    }

    fn get(&self, key: &[u8]) -> Vec<u8> {
        let mut value = None;
        retried(&self.runtime, "no leader serves the read", || {
            let Some((node, context)) = self.leader_route() else {
                return false;
            };
            let request = get_request(context, key);
            let response = client(node).raw_get(&request);
            let response = response
                .ok()
                .filter(|response| !response.has_region_error());
            value = response.map(|mut response| response.take_value());
            value.is_some()
        });
        value.unwrap()
    }
}

/// Starts a PD and returns it with a cluster that has no nodes yet.
fn start_pd() -> (pd_group::Server, Cluster) {
    let runtime = Runtime::system("replicated-test", 1).unwrap();
    let one_region = pd::PdConfig {
        client_urls: vec!["127.0.0.1:0".to_owned()],
        separate_keyspaces: false,
        ..pd::PdConfig::default()
    };
    let pd_dir = tempfile::tempdir().unwrap();
    let folder = pd_dir.path().join("member");
    let options = pd_group::Options::new(one_region, MemEngine::new(), folder, DataFiles::plain());
    let pd_server = pd_group::Server::start(options, &runtime).unwrap();

    let env = Arc::new(Environment::new(1));
    let endpoints = pd_server.client_urls().to_vec();
    let connecting = RpcClient::connect(
        pd_client::Config::new(endpoints),
        Security::disabled(),
        env,
        &runtime,
    );
    let cluster = Cluster {
        runtime: runtime.clone(),
        pd: block_on(connecting).unwrap(),
        nodes: Vec::new(),
        _pd_dir: pd_dir,
    };
    (pd_server, cluster)
}

#[test]
fn three_nodes_keep_three_replicas_and_lose_one_of_them() {
    let (pd_server, mut cluster) = start_pd();
    let endpoints = pd_server.client_urls().to_vec();
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    for dir in &dirs {
        let mut config = quick(dir.path());
        config.pd.endpoints.clone_from(&endpoints);
        let node = NodeBuilder::new(config).start().unwrap();
        cluster.nodes.push(Some(node));
        if cluster.nodes.len() == 1 {
            cluster.put(b"k", b"alone");
        }
        // With two stores a region has one replica, so the second store has no region.
        if cluster.nodes.len() == 2 {
            let roles = cluster.nodes.iter().flatten().map(finds_deadlocks);
            assert_eq!(roles.collect::<Vec<_>>(), [true, false]);
        }
    }
    cluster.until_replicated();
    assert_eq!(cluster.get(b"k"), b"alone");
    cluster.put(b"k", b"together");

    let (_, leader) = cluster.leader().unwrap();
    let led = |node: &Option<Node>| {
        let node = node.as_ref();
        node.is_some_and(|node| node.identity().store_id == leader.get_store_id())
    };
    let at = cluster.nodes.iter().position(led).unwrap();
    stop(cluster.nodes[at].take().unwrap());
    cluster.put(b"l", b"without one");
    assert_eq!(cluster.get(b"k"), b"together");
    assert_eq!(cluster.get(b"l"), b"without one");
    cluster.end(pd_server);
}

/// After all stores have stopped, the first one to return has no quorum. It must start anyway, and
/// receive Raft messages, or no region would ever elect a leader.
#[test]
fn node_starts_before_its_region_has_a_leader() {
    let (pd_server, mut cluster) = start_pd();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let start = |data_dir: &Path| {
        let mut config = quick(data_dir);
        config.pd.endpoints = pd_server.client_urls().to_vec();
        Node::start(config).unwrap()
    };

    for dir in &dirs {
        cluster.nodes.push(Some(start(dir.path())));
    }
    cluster.until_replicated();
    cluster.put(b"k", b"v");
    cluster.nodes.drain(..).flatten().for_each(stop);

    let first = start(dirs[0].path());
    let request = get_request(context(&first), b"k");
    let response = client(&first).raw_get(&request).unwrap();
    assert!(response.has_region_error(), "{response:?}");

    cluster.nodes.push(Some(first));
    for dir in &dirs[1..] {
        cluster.nodes.push(Some(start(dir.path())));
    }
    assert_eq!(cluster.get(b"k"), b"v");
    cluster.end(pd_server);
}

/// A node that rejects clients still exchanges Raft messages. So a write that it has admitted
/// completes, even if its quorum returns only during the shutdown.
#[test]
fn admitted_write_is_replicated_during_the_shutdown() {
    let (pd_server, mut cluster) = start_pd();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let start = |data_dir: &Path| {
        let mut config = quick(data_dir);
        config.pd.endpoints = pd_server.client_urls().to_vec();
        config.server.graceful_shutdown_timeout = ReadableDuration(TIMEOUT);

        // The leader must not step down while its followers are away.
        config.raftstore.store_liveness = false;
        config.raftstore.raft_election_timeout_ticks = 1000;

        Node::start(config).unwrap()
    };

    for dir in &dirs {
        cluster.nodes.push(Some(start(dir.path())));
    }
    cluster.until_replicated();
    cluster.put(b"k", b"before");

    // The first node has founded the region, and nothing has moved its leader.
    let (leader, context) = cluster.leader_route().unwrap();
    let leader_store_id = leader.identity().store_id;
    let leader = cluster.nodes.remove(0).unwrap();
    assert_eq!(leader.identity().store_id, leader_store_id);

    cluster.nodes.drain(..).flatten().for_each(stop);

    let last_index = || {
        let path = format!("/region/{}", context.get_region_id());
        let (_, body) = http_get(leader.addrs().status.unwrap(), &path);
        let page: serde_json::Value = serde_json::from_str(&body).unwrap();
        page["raft_log"]["last_index"].as_u64().unwrap()
    };
    let index_before = last_index();

    let request = put_request(context.clone(), b"k", b"admitted");

    let client = client(&leader);
    let write = client.raw_put_async(&request).unwrap();
    retried(&cluster.runtime, "the write is not proposed", || {
        last_index() > index_before
    });

    let spawner = &cluster.runtime.spawner;
    let stopping = spawner.spawn_dedicated("stop", leader.shutdown());
    retried(&cluster.runtime, "the node still admits requests", || {
        client.raw_get(&RawGetRequest::default()).is_err()
    });

    cluster.nodes.push(Some(start(dirs[1].path())));

    let response = block_on(write).unwrap();
    assert!(!response.has_region_error(), "{response:?}");
    assert_eq!(response.get_error(), "");

    block_on(stopping).unwrap();
    cluster.end(pd_server);
}

/// The next leader may still commit these writes, so no response may look like a rejection.
#[test]
fn writes_in_flight_fail_as_unavailable_when_the_quorum_is_lost() {
    let (pd_server, mut cluster) = start_pd();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    for dir in &dirs {
        let mut config = quick(dir.path());
        config.pd.endpoints = pd_server.client_urls().to_vec();
        config.raftstore.raft_base_tick_interval = ReadableDuration::millis(500);
        config.raftstore.store_liveness_timeout = ReadableDuration::secs(1);
        cluster.nodes.push(Some(Node::start(config).unwrap()));
    }
    cluster.until_replicated();
    cluster.put(b"k", b"together");
    let (leader, context) = cluster.leader_route().unwrap();
    let (store_id, client) = (leader.identity().store_id, client(leader));
    let request = |key: &[u8]| put_request(context.clone(), key, b"v");
    let long_timeout = || CallOption::default().timeout(time_limit(TIMEOUT));
    let unary = async {
        loop {
            let response = client.raw_put_async_opt(&request(b"a"), long_timeout());
            match response.unwrap().await {
                Ok(response) => assert!(!response.has_region_error(), "{response:?}"),
                Err(error) => break error,
            }
        }
    };
    let batched = async {
        let (mut requests, mut responses) = client.batch_commands_opt(long_timeout()).unwrap();
        loop {
            let mut batch = BatchCommandsRequest::default();
            batch.set_request_ids(vec![1]);
            batch
                .mut_requests()
                .push_default()
                .set_RawPut(request(b"b"));
            requests.send((batch, WriteFlags::default())).await.unwrap();
            match responses.next().await.unwrap() {
                Ok(it) => assert!(!it.get_responses()[0].get_RawPut().has_region_error()),
                Err(error) => break error,
            }
        }
    };
    let others = cluster.nodes.iter_mut();
    let others = others.filter_map(|it| it.take_if(|it| it.identity().store_id != store_id));
    let spawner = &cluster.runtime.spawner;
    let stops = others.map(|node| spawner.spawn_dedicated("stop", node.shutdown()));
    let (unary, batched, _) = block_on(join3(unary, batched, join_all(stops)));
    for error in [unary, batched] {
        let grpcio::Error::RpcFailure(status) = error else {
            panic!("{error:?}");
        };
        assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE, "{status:?}");
        let undetermined = kv::region_error::undetermined_locally();
        assert_eq!(status.message(), undetermined.get_message());
    }
    let next = client.raw_put(&request(b"a")).unwrap();
    assert!(next.get_region_error().has_not_leader(), "{next:?}");
    cluster.end(pd_server);
}

#[test]
fn a_split_leaves_no_key_without_a_region() {
    let (pd_server, mut cluster) = start_pd();
    let dir = tempfile::tempdir().unwrap();
    let mut config = quick(dir.path());
    config.pd.endpoints = pd_server.client_urls().to_vec();
    let node = NodeBuilder::new(config).start().unwrap();
    cluster.nodes.push(Some(node));
    cluster.put(b"k", b"v");
    // Split in descending key order, so that the first region is split each time.
    for at in (b'b'..b'x').rev() {
        let (node, context) = cluster.leader_route().unwrap();
        let mut request = SplitRegionRequest::default();
        request.set_context(context);
        request.set_is_raw_kv(true);
        request.set_split_keys(vec![vec![at]].into());
        let client = client(node);
        let mut response = client.split_region_async(&request).unwrap();
        let mut checks = 0;
        let mut split = None;
        while checks < 20 {
            for key in [b"a".to_vec(), vec![at]] {
                let found = block_on(cluster.pd.get_region(key.clone())).unwrap();
                assert!(found.is_some(), "no region for {key:?}, split at {at}");
            }
            split = split.or_else(|| (&mut response).now_or_never());
            checks += usize::from(split.is_some());
        }
        let split = split.unwrap().unwrap();
        assert_eq!(split.get_regions().len(), 2, "{split:?}");
        retried(&cluster.runtime, "the new region has no leader", || {
            let region = cluster.leader().map(|(region, _)| region);
            region.is_some_and(|region| region.get_end_key() == [at])
        });
    }
    cluster.end(pd_server);
}

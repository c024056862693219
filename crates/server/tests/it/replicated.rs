//! Nodes whose regions are replicated: one alone, and three that lose one.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engine_mem::MemEngine;
use futures::executor::block_on;
use futures::future::{join_all, join3};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use grpcio::{CallOption, ChannelBuilder, Environment, RpcStatusCode, WriteFlags};
use kvproto::deadlock::{DeadlockClient, DeadlockRequest};
use kvproto::kvrpcpb::{Context, RawGetRequest, RawPutRequest, SplitRegionRequest};
use kvproto::metapb::{self, PeerRole};
use kvproto::tikvpb::BatchCommandsRequest;
use online_config::{ReadableDuration, ReadableSize};
use pd_client::{PdClient as _, RpcClient};
use runtime::Runtime;
use security::Security;
use server::config::Config;
use server::{Node, NodeBuilder};

use crate::fixture::{client, config, get, http_get, put, stop};

/// How long a test waits for what must come.
const PATIENCE: Duration = Duration::from_secs(60);

fn quick(data_dir: &Path) -> Config {
    let mut config = config(data_dir);
    config.raftstore.raft_base_tick_interval = ReadableDuration::millis(50);
    config.raftstore.pd_heartbeat_tick_interval = ReadableDuration::millis(200);
    config.raftstore.pd_store_heartbeat_tick_interval = ReadableDuration::millis(200);
    config.storage.reserve_space = ReadableSize(0);
    config
}

/// Tries until it succeeds, as clients do.
fn retried(runtime: &Runtime, what: &str, mut attempt: impl FnMut() -> bool) {
    let end = runtime.clock.now() + PATIENCE;
    while !attempt() {
        assert!(runtime.clock.now() < end, "{what}");
        block_on(runtime.timer.sleep(Duration::from_millis(20)));
    }
}

#[test]
fn a_node_alone_serves_at_once_and_again_after_a_restart() {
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

#[test]
fn the_status_page_tells_how_a_region_stands() {
    let dir = tempfile::tempdir().unwrap();
    let node = NodeBuilder::new(quick(dir.path())).start().unwrap();
    put(&node, b"k", b"v");
    let region = &node.identity().region;
    let path = format!("/region/{}", region.get_id());
    let (line, body) = http_get(node.addrs().status.unwrap(), &path);
    assert!(line.contains("200"), "{line}");
    let told: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(told["region_state"]["id"], region.get_id());
    let peer_id = region.get_peers()[0].get_id();
    let raft = &told["raft_status"];
    assert_eq!(raft["soft_state"]["raft_state"], "Leader");
    assert_eq!(raft["soft_state"]["leader_id"], peer_id);
    assert!(raft["hard_state"]["term"].as_u64() > Some(5), "{told}");
    let last = told["raft_log"]["last_index"].as_u64().unwrap();
    let member = &raft["voters"][peer_id.to_string()];
    assert_eq!(member["matched"].as_u64(), Some(last), "{told}");
    assert_eq!(raft["applied"], told["raft_apply"]["applied_index"]);
    assert_eq!(told["down_peers"], serde_json::json!([]));
    stop(node);
}

/// What was written without replication is there, and whoever does not replicate is kept out from then on.
#[test]
fn a_directory_goes_on_with_raft_logs() {
    let dir = tempfile::tempdir().unwrap();
    let node = NodeBuilder::new(quick(dir.path()))
        .start_on(server::RocksEngines)
        .unwrap();
    put(&node, b"k", b"before");
    stop(node);
    for _ in 0..2 {
        let node = Node::start(quick(dir.path())).unwrap();
        assert_eq!(get(&node, b"k"), Some(b"before".to_vec()));
        put(&node, b"l", b"after");
        assert_eq!(get(&node, b"l"), Some(b"after".to_vec()));
        stop(node);
    }
    let alone = NodeBuilder::new(quick(dir.path())).start_on(server::RocksEngines);
    let refused = alone.err().unwrap().to_string();
    assert!(refused.contains("Raft logs"), "{refused}");
}

/// Whether the node finds the deadlocks of the cluster. Another one refuses the waits that it is told of.
fn finds_deadlocks(node: &Node) -> bool {
    let channel = ChannelBuilder::new(Arc::new(Environment::new(1)));
    let detector = DeadlockClient::new(channel.connect(&node.addrs().advertised));
    let (mut waits, mut answers) = detector.detect().unwrap();
    block_on(async {
        let wait = (DeadlockRequest::default(), WriteFlags::default());
        // Where the other side has ended the stream already, its status tells.
        let _ = waits.send(wait).await;
        let _ = waits.close().await;
        match answers.next().await {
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
}

impl Cluster {
    fn end(self, driver: pd::Server) {
        self.nodes.into_iter().flatten().for_each(stop);
        self.pd.close();
        driver.shutdown();
        self.runtime.shutdown();
    }

    /// The leader of the only region, as the placement driver knows it.
    fn leader(&self) -> Option<(metapb::Region, metapb::Peer)> {
        let found = block_on(self.pd.get_region(Vec::new()));
        let found = found.unwrap()?;
        Some((found.region, found.leader?))
    }

    /// Where the leader is, and what a request to it has to say.
    fn way(&self) -> Option<(&Node, Context)> {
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
        retried(&self.runtime, "nobody takes the write", || {
            let Some((node, context)) = self.way() else {
                return false;
            };
            let mut request = RawPutRequest::default();
            request.set_context(context);
            request.set_key(key.to_vec());
            request.set_value(value.to_vec());
            let answer = client(node).raw_put(&request);
            answer.is_ok_and(|answer| !answer.has_region_error() && answer.get_error().is_empty())
        });
    }

    fn get(&self, key: &[u8]) -> Vec<u8> {
        let mut value = None;
        retried(&self.runtime, "nobody answers the read", || {
            let Some((node, context)) = self.way() else {
                return false;
            };
            let mut request = RawGetRequest::default();
            request.set_context(context);
            request.set_key(key.to_vec());
            let answer = client(node).raw_get(&request);
            let answer = answer.ok().filter(|answer| !answer.has_region_error());
            value = answer.map(|mut answer| answer.take_value());
            value.is_some()
        });
        value.unwrap()
    }
}

/// A placement driver, and a cluster without nodes.
fn placed() -> (pd::Server, Cluster) {
    let runtime = Runtime::system("replicated-test", 1).unwrap();
    let one_region = pd::PdConfig {
        client_urls: vec!["127.0.0.1:0".to_owned()],
        separate_keyspaces: false,
        ..pd::PdConfig::default()
    };
    let driver = pd::Server::start(one_region, MemEngine::new(), &runtime).unwrap();
    let env = Arc::new(Environment::new(1));
    let endpoints = driver.client_urls();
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
    };
    (driver, cluster)
}

#[test]
fn three_nodes_keep_three_replicas_and_lose_one_of_them() {
    let (driver, mut cluster) = placed();
    let endpoints = driver.client_urls();
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    for dir in &dirs {
        let mut config = quick(dir.path());
        config.pd.endpoints.clone_from(&endpoints);
        let node = NodeBuilder::new(config).start().unwrap();
        cluster.nodes.push(Some(node));
        if cluster.nodes.len() == 1 {
            cluster.put(b"k", b"alone");
        }
        // Two stores have one replica, so the second has no region.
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
    cluster.end(driver);
}

/// The next leader decides them, so no answer may pass for a refusal.
#[test]
fn writes_under_way_when_the_majority_goes_end_as_broken_calls() {
    let (driver, mut cluster) = placed();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    for dir in &dirs {
        let mut config = quick(dir.path());
        config.pd.endpoints = driver.client_urls();
        config.raftstore.raft_base_tick_interval = ReadableDuration::millis(500);
        config.raftstore.store_liveness_timeout = ReadableDuration::secs(1);
        cluster.nodes.push(Some(Node::start(config).unwrap()));
    }
    cluster.until_replicated();
    cluster.put(b"k", b"together");
    let (leader, context) = cluster.way().unwrap();
    let (store_id, client) = (leader.identity().store_id, client(leader));
    let request = |key: &[u8]| {
        let mut request = RawPutRequest::default();
        request.set_context(context.clone());
        request.set_key(key.to_vec());
        request.set_value(b"v".to_vec());
        request
    };
    let patient = || CallOption::default().timeout(PATIENCE);
    let unary = async {
        loop {
            let answer = client.raw_put_async_opt(&request(b"a"), patient());
            match answer.unwrap().await {
                Ok(answer) => assert!(!answer.has_region_error(), "{answer:?}"),
                Err(error) => break error,
            }
        }
    };
    let batched = async {
        let (mut requests, mut answers) = client.batch_commands_opt(patient()).unwrap();
        loop {
            let mut batch = BatchCommandsRequest::default();
            batch.set_request_ids(vec![1]);
            batch
                .mut_requests()
                .push_default()
                .set_RawPut(request(b"b"));
            requests.send((batch, WriteFlags::default())).await.unwrap();
            match answers.next().await.unwrap() {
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
        assert!(status.message().contains("cut off"), "{status:?}");
    }
    let next = client.raw_put(&request(b"a")).unwrap();
    assert!(next.get_region_error().has_not_leader(), "{next:?}");
    cluster.end(driver);
}

#[test]
fn a_split_leaves_no_key_without_a_region() {
    let (driver, mut cluster) = placed();
    let dir = tempfile::tempdir().unwrap();
    let mut config = quick(dir.path());
    config.pd.endpoints = driver.client_urls();
    let node = NodeBuilder::new(config).start().unwrap();
    cluster.nodes.push(Some(node));
    cluster.put(b"k", b"v");
    // From behind to the front: the first region is cut each time.
    for at in (b'b'..b'x').rev() {
        let (node, context) = cluster.way().unwrap();
        let mut request = SplitRegionRequest::default();
        request.set_context(context);
        request.set_is_raw_kv(true);
        request.set_split_keys(vec![vec![at]].into());
        let client = client(node);
        let mut answer = client.split_region_async(&request).unwrap();
        let mut looks = 0;
        let mut cut = None;
        while looks < 20 {
            for key in [b"a".to_vec(), vec![at]] {
                let found = block_on(cluster.pd.get_region(key.clone())).unwrap();
                assert!(found.is_some(), "no region for {key:?}, cut at {at}");
            }
            cut = cut.or_else(|| (&mut answer).now_or_never());
            looks += usize::from(cut.is_some());
        }
        let cut = cut.unwrap().unwrap();
        assert_eq!(cut.get_regions().len(), 2, "{cut:?}");
        retried(&cluster.runtime, "the new part is not led", || {
            let region = cluster.leader().map(|(region, _)| region);
            region.is_some_and(|region| region.get_end_key() == [at])
        });
    }
    cluster.end(driver);
}

//! A running PD for tests, and helpers that build requests.

use std::fmt::Debug;
use std::sync::{Arc, mpsc};

use data_files::DataFiles;
use engine_mem::MemEngine;
use grpcio::{Channel, ChannelBuilder, EnvBuilder, Environment, RpcStatusCode};
use kvproto::{metapb, pdpb};
use pd::PdConfig;
use pd_group::{Options, Server};
use runtime::{Runtime, Stepper};

use crate::http::exchange;

/// A server with its engine, and a client that speaks the bare protocol.
pub(crate) struct World {
    pub(crate) runtime: Runtime,
    pub(crate) env: Arc<Environment>,
    pub(crate) engine: MemEngine,
    pub(crate) server: Option<Server>,
    pub(crate) address: String,
    pub(crate) pd: pdpb::PdClient,
    pub(crate) cluster_id: u64,
}

impl World {
    pub(crate) fn new() -> World {
        let runtime = Runtime::system("pd-test", 2).unwrap();
        World::on(runtime.clone(), &runtime)
    }

    /// A bootstrapped cluster whose server runs on real threads, but in the virtual time of
    /// `stepper`: none of its timeouts expires unless the test advances that time.
    pub(crate) fn in_virtual_time(stepper: &Stepper) -> World {
        let runtime = Runtime::system("pd-test", 2).unwrap();
        let server_runtime = with_virtual_time(&runtime, stepper);
        World::on(runtime, &server_runtime).bootstrap()
    }

    fn on(runtime: Runtime, server_runtime: &Runtime) -> World {
        let env = Arc::new(EnvBuilder::new().cq_count(1).name_prefix("client").build());
        let engine = MemEngine::new();
        let server = start(&engine, server_runtime, "127.0.0.1:0");
        let address = address_of(&server);
        let channel = ChannelBuilder::new(Arc::clone(&env)).connect(&address);
        World {
            cluster_id: server.cluster_id(),
            pd: pdpb::PdClient::new(channel),
            runtime,
            env,
            engine,
            server: Some(server),
            address,
        }
    }

    /// A cluster with the first store and region.
    pub(crate) fn bootstrapped() -> World {
        World::new().bootstrap()
    }

    fn bootstrap(self) -> World {
        granted!(self, self.pd.bootstrap(&self.bootstrap_request()));
        self
    }

    /// Stops the server, loses what was not synced, and starts another on the same port.
    pub(crate) fn restart(&mut self) {
        self.stop();
        self.engine = self.engine.crash();
        let server = start(&self.engine, &self.runtime, &self.address);
        assert_eq!(server.cluster_id(), self.cluster_id);
        self.server = Some(server);
        self.pd = pdpb::PdClient::new(self.channel());
    }

    /// Opens a connection of its own: a shared one may still back off after a restart.
    pub(crate) fn channel(&self) -> Channel {
        ChannelBuilder::new(Arc::clone(&self.env))
            .use_local_subchannel_pool(true)
            .connect(&self.address)
    }

    /// Sends an HTTP request on a new connection, and returns the status and body.
    pub(crate) fn http(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: pd\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        exchange(&self.address, (head + body).as_bytes())
    }

    /// Returns a region heartbeat for this cluster, with the first peer as the leader.
    pub(crate) fn heartbeat(
        &self,
        region: metapb::Region,
        term: u64,
    ) -> pdpb::RegionHeartbeatRequest {
        let mut heartbeat = heartbeat(region, term);
        heartbeat.set_header(self.header());
        heartbeat
    }

    pub(crate) fn stop(&mut self) {
        if let Some(server) = self.server.take() {
            server.shutdown();
        }
    }

    pub(crate) fn header(&self) -> pdpb::RequestHeader {
        let mut header = pdpb::RequestHeader::default();
        header.set_cluster_id(self.cluster_id);
        header
    }

    pub(crate) fn bootstrap_request(&self) -> pdpb::BootstrapRequest {
        request!(
            self,
            pdpb::BootstrapRequest,
            set_store(store(1)),
            set_region(region(2, "", "", 1))
        )
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.stop();
        self.runtime.shutdown();
    }
}

fn with_virtual_time(runtime: &Runtime, stepper: &Stepper) -> Runtime {
    Runtime {
        spawner: runtime.spawner.clone(),
        ..stepper.runtime()
    }
}

pub(crate) fn start(engine: &MemEngine, runtime: &Runtime, address: &str) -> Server {
    let config = PdConfig {
        name: "pd-test".to_owned(),
        client_urls: vec![format!("http://{address}")],
        // Most tests have one region, and fake stores.
        separate_keyspaces: false,
        ..PdConfig::default()
    };
    try_start(config, engine, runtime).unwrap()
}

/// Starts a standalone PD. The caller may be inside `block_on`.
pub(crate) fn try_start(
    config: PdConfig,
    engine: &MemEngine,
    runtime: &Runtime,
) -> pd::Result<Server> {
    // A standalone PD has no Raft log, so it needs its directory only for the start.
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path().join("member");
    let options = Options::new(config, engine.clone(), folder, DataFiles::plain());

    let (started, start) = mpsc::channel();
    let server_runtime = runtime.clone();
    let env = Arc::new(Environment::new(1));
    drop(runtime.spawner.spawn(async move {
        let server = Server::open(options, &server_runtime, env).await;
        started.send(server).unwrap();
    }));

    start.recv().unwrap()
}

/// Returns the code and message of a call that must have failed.
pub(crate) fn failure<T: Debug>(result: grpcio::Result<T>) -> (RpcStatusCode, String) {
    match result {
        Err(grpcio::Error::RpcFailure(status)) => (status.code(), status.message().to_owned()),
        other => panic!("{other:?}"),
    }
}

/// Returns the code of a call that must have failed.
pub(crate) fn code<T: Debug>(result: grpcio::Result<T>) -> RpcStatusCode {
    failure(result).0
}

fn address_of(server: &Server) -> String {
    let urls = server.client_urls();
    urls[0].strip_prefix("http://").unwrap().to_owned()
}

pub(crate) fn store(id: u64) -> metapb::Store {
    let mut store = metapb::Store::default();
    store.set_id(id);
    store.set_address(format!("127.0.0.1:{}", 20_000 + id));
    store.set_version("8.5.5".to_owned());
    store
}

/// A region on store 1, with conf version 1 and its id times ten as peer.
pub(crate) fn region(id: u64, start: &str, end: &str, version: u64) -> metapb::Region {
    let mut region = metapb::Region::default();
    region.set_id(id);
    region.set_start_key(start.as_bytes().to_vec());
    region.set_end_key(end.as_bytes().to_vec());
    region.mut_region_epoch().set_conf_ver(1);
    region.mut_region_epoch().set_version(version);
    let mut peer = metapb::Peer::default();
    peer.set_id(id * 10);
    peer.set_store_id(1);
    region.mut_peers().push(peer);
    region
}

pub(crate) fn heartbeat(region: metapb::Region, term: u64) -> pdpb::RegionHeartbeatRequest {
    let mut heartbeat = pdpb::RegionHeartbeatRequest::default();
    heartbeat.set_leader(region.get_peers()[0].clone());
    heartbeat.set_region(region);
    heartbeat.set_term(term);
    heartbeat
}

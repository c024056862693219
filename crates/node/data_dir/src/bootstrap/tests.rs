//! Bootstrap against an in-process PD, including crashes between the steps.

use std::sync::Arc;

use data_files::DataFiles;
use engine_mem::MemEngine;
use engine_traits::Peekable as _;
use futures::executor::block_on;
use grpcio::Environment;
use pd_client::RpcClient;
use runtime::Runtime;
use security::Security;
use tempfile::TempDir;

use super::*;

struct Cluster {
    client: RpcClient,
    server: pd_group::Server,
    runtime: Runtime,
    _pd_dir: TempDir,
}

impl Cluster {
    fn new() -> Cluster {
        let runtime = Runtime::system("bootstrap-test", 1).unwrap();
        let config = pd::PdConfig {
            client_urls: vec!["127.0.0.1:0".to_owned()],
            ..pd::PdConfig::default()
        };
        let pd_dir = tempfile::tempdir().unwrap();
        let folder = pd_dir.path().join("member");
        let options = pd_group::Options::new(config, MemEngine::new(), folder, DataFiles::plain());
        let server = pd_group::Server::start(options, &runtime).unwrap();

        let config = pd_client::Config::new(server.client_urls().to_vec());
        let env = Arc::new(Environment::new(1));
        let client = block_on(RpcClient::connect(
            config,
            Security::disabled(),
            env,
            &runtime,
        ))
        .unwrap();
        Cluster {
            client,
            server,
            runtime,
            _pd_dir: pd_dir,
        }
    }

    fn bootstrap(&self, engine: &MemEngine) -> Result<Identity> {
        self.bootstrap_as(engine, ApiVersion::V1)
    }

    fn bootstrap_as(&self, engine: &MemEngine, format: ApiVersion) -> Result<Identity> {
        let mut store = metapb::Store::default();
        store.set_address("127.0.0.1:20160".to_owned());
        store.set_version(node_config::COMPATIBLE_VERSION.to_owned());
        block_on(bootstrap(engine, &self.client, &mut store, format))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.client.close();
        self.server.shutdown();
        self.runtime.shutdown();
    }
}

fn write(engine: &MemEngine, change: impl FnOnce(&mut <MemEngine as KvEngine>::WriteBatch)) {
    let mut batch = engine.write_batch();
    change(&mut batch);
    engine.write(batch, &SYNCED).unwrap();
}

#[test]
fn first_store_bootstraps_and_keeps_its_identity_after_a_crash() {
    let cluster = Cluster::new();
    let engine = MemEngine::new();
    let identity = cluster.bootstrap(&engine).unwrap();
    assert_eq!(identity.cluster_id, cluster.client.cluster_id());
    assert_eq!(identity.peer.get_store_id(), identity.store_id);
    assert_eq!(identity.region.get_region_epoch().get_version(), 1);
    assert!(identity.region.get_start_key().is_empty() && identity.region.get_end_key().is_empty());
    let known = block_on(cluster.client.get_region(Vec::new()))
        .unwrap()
        .unwrap();
    assert_eq!(known.region, identity.region);
    let (store, _) = block_on(cluster.client.get_store(identity.store_id)).unwrap();
    assert_eq!(store.get_address(), "127.0.0.1:20160");

    let ident = read_ident(&engine).unwrap().unwrap();
    assert_eq!(ident.get_store_id(), identity.store_id);
    assert_eq!(
        engine
            .get(Cf::Default, keys::PREPARE_BOOTSTRAP_KEY)
            .unwrap(),
        None
    );
    let region_id = identity.region.get_id();
    let apply: raft_serverpb::RaftApplyState =
        read(&engine, Cf::Raft, &keys::apply_state_key(region_id))
            .unwrap()
            .unwrap();
    assert_eq!(
        (
            apply.get_applied_index(),
            apply.get_truncated_state().get_term()
        ),
        (5, 5)
    );

    // The state survives a crash, and a second bootstrap changes nothing.
    let survived = engine.crash();
    assert_eq!(cluster.bootstrap(&survived).unwrap(), identity);
}

#[test]
fn bootstrap_recovers_from_a_lost_pd_response() {
    let cluster = Cluster::new();
    let engine = MemEngine::new();
    let identity = cluster.bootstrap(&engine).unwrap();
    // Simulate a lost response from PD: the marker is still present.
    let region = bytes(&identity.region).unwrap();
    write(&engine, |batch| {
        batch.put(Cf::Default, keys::PREPARE_BOOTSTRAP_KEY, &region)
    });
    assert_eq!(cluster.bootstrap(&engine).unwrap(), identity);
    assert_eq!(
        engine
            .get(Cf::Default, keys::PREPARE_BOOTSTRAP_KEY)
            .unwrap(),
        None
    );
}

#[test]
fn a_crash_after_the_identity_keeps_the_store_id() {
    let cluster = Cluster::new();
    let engine = MemEngine::new();
    identify(&engine, cluster.client.cluster_id(), 4711);
    assert_eq!(cluster.bootstrap(&engine).unwrap().store_id, 4711);
}

#[test]
fn a_store_that_lost_the_race_drops_its_region() {
    let cluster = Cluster::new();
    cluster.bootstrap(&MemEngine::new()).unwrap();
    let engine = MemEngine::new();
    identify(&engine, cluster.client.cluster_id(), 4711);
    let region = block_on(prepare_region(&engine, &cluster.client, 4711)).unwrap();
    let identity = cluster.bootstrap(&engine).unwrap();
    assert_eq!((identity.store_id, identity.region.get_id()), (4711, 0));
    assert_eq!(
        engine
            .get(Cf::Default, keys::PREPARE_BOOTSTRAP_KEY)
            .unwrap(),
        None
    );
    let state = keys::region_state_key(region.get_id());
    assert_eq!(engine.get(Cf::Raft, &state).unwrap(), None);
}

#[test]
fn joining_store_has_an_identity_but_no_region() {
    let cluster = Cluster::new();
    let first = cluster.bootstrap(&MemEngine::new()).unwrap();
    let engine = MemEngine::new();
    let mut store = metapb::Store::default();
    let joined = block_on(bootstrap(
        &engine,
        &cluster.client,
        &mut store,
        ApiVersion::V1,
    ));
    let joined = joined.unwrap();
    assert_eq!(joined.cluster_id, first.cluster_id);
    assert_ne!(joined.store_id, first.store_id);
    assert_eq!(store.get_id(), joined.store_id);
    assert_eq!(joined.region, metapb::Region::default());
    let ident = read_ident(&engine).unwrap().unwrap();
    assert_eq!(ident.get_store_id(), joined.store_id);
}

#[test]
fn data_of_another_cluster_is_rejected() {
    let cluster = Cluster::new();
    let engine = MemEngine::new();
    identify(&engine, 4711, 1);
    let error = cluster.bootstrap(&engine).unwrap_err();
    assert!(
        matches!(error, Error::ClusterIdMismatch { stored: 4711, .. }),
        "{error}"
    );
}

#[test]
fn data_without_an_identity_is_rejected() {
    let cluster = Cluster::new();
    let engine = MemEngine::new();
    write(&engine, |batch| batch.put(Cf::Lock, b"zk", b"v"));
    let error = cluster.bootstrap(&engine).unwrap_err();
    assert!(matches!(error, Error::NotEmpty { cf: "lock" }), "{error}");
}

#[test]
fn corrupt_identity_is_rejected() {
    let cluster = Cluster::new();
    let engine = MemEngine::new();
    write(&engine, |batch| {
        batch.put(Cf::Default, keys::STORE_IDENT_KEY, b"\xff")
    });
    let error = cluster.bootstrap(&engine).unwrap_err().to_string();
    assert!(error.contains("local state under key 0101"), "{error}");
}

fn identify(engine: &MemEngine, cluster_id: u64, store_id: u64) {
    let mut ident = raft_serverpb::StoreIdent::default();
    ident.set_cluster_id(cluster_id);
    ident.set_store_id(store_id);
    write_ident(engine, &ident).unwrap();
}

/// Switches a store with data under `key` from API version `from` to `to`; returns the result.
fn switched(from: ApiVersion, to: ApiVersion, cf: Cf, key: Option<&[u8]>) -> Result<ApiVersion> {
    let engine = MemEngine::new();
    let mut ident = raft_serverpb::StoreIdent::default();
    ident.set_store_id(1);
    ident.set_api_version(from.into());
    write_ident(&engine, &ident).unwrap();
    if let Some(key) = key {
        write(&engine, |batch| {
            batch.put(cf, &keys::data_key(key), b"v");
        });
    }
    adopt_format(&engine, ident.clone(), from).unwrap();
    let adopted = adopt_format(&engine, ident, to);
    let stored = read_ident(&engine).unwrap().unwrap();
    let format = stored.get_api_version().into();
    assert_eq!(stored.get_store_id(), 1);
    assert_eq!(format, if adopted.is_ok() { to } else { from });
    adopted.map(|()| format)
}

#[test]
fn store_keeps_its_api_version() {
    let cluster = Cluster::new();
    let engine = MemEngine::new();
    let identity = cluster.bootstrap_as(&engine, ApiVersion::V2).unwrap();
    let ident = read_ident(&engine).unwrap().unwrap();
    assert_eq!(ApiVersion::from(ident.get_api_version()), ApiVersion::V2);
    write(&engine, |batch| batch.put(Cf::Default, b"zr", b"v"));
    let again = cluster.bootstrap_as(&engine, ApiVersion::V2).unwrap();
    assert_eq!(again, identity);
    let error = cluster.bootstrap_as(&engine, ApiVersion::V1).unwrap_err();
    assert!(matches!(error, Error::FormatMismatch { .. }), "{error}");
}

#[test]
fn api_version_changes_only_without_incompatible_data() {
    use ApiVersion::{V1, V1ttl, V2};
    for (from, to) in [
        (V1, V2),
        (V2, V1),
        (V1, V1ttl),
        (V1ttl, V1),
        (V1ttl, V2),
        (V2, V1ttl),
    ] {
        assert_eq!(switched(from, to, Cf::Default, None).unwrap(), to);
        // TiDB data is the same in V1 and V2; a V1TTL store cannot hold any.
        let tidb_moves = from != V1ttl && to != V1ttl;
        for key in [&b"m"[..], b"mKey", b"t", b"t\x80"] {
            let moves = switched(from, to, Cf::Write, Some(key)).is_ok();
            assert_eq!(moves, tidb_moves, "{key:?} from {from:?} to {to:?}");
        }
        for (cf, key) in [
            (Cf::Default, &b"a"[..]),
            (Cf::Lock, b"n"),
            (Cf::Write, b"r\0\0\0k"),
            (Cf::Default, b"u"),
            (Cf::Default, b"x\0\0\0k"),
            (Cf::Default, b"\xff"),
        ] {
            let error = switched(from, to, cf, Some(key)).unwrap_err();
            let Error::FormatMismatch {
                stored,
                configured,
                cf: named,
            } = &error
            else {
                panic!("{error}");
            };
            assert_eq!((*stored, *configured, *named), (from, to, cf.name()));
            let text = error.to_string();
            assert!(text.contains(&format!("{from:?}")) && text.contains(&format!("{to:?}")));
        }
    }
}

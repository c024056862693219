//! Node support for pessimistic transactions: the deadlock detector, its connection to the detector
//! leader on another store, and the related settings.

use std::sync::Arc;

use api_version::KvFormat;
use engine_rocks::RocksEngine;
use futures::FutureExt as _;
use grpcio::Environment;
use kv::in_memory_locks::LockTableLimits;
use kvproto::deadlock::create_deadlock;
use lock_manager::{Detector, DetectorLimits, Role};
use online_config::ReadableSize;
use pd_client::PdClient;
use raftkv::RaftEngine;
use security::{Dial, Recipient};
use service::{DeadlockPeers, DeadlockService, FindLeader, OpenChannel};
use storage::Storage;
use store_tasks::StoreContext;

use super::Services;

/// Capacity of the queue of wait-for edges to the detector leader. The leader consumes them faster
/// than requests arrive; edges that do not fit are not checked for deadlocks.
const QUEUED_MAX: usize = 4096;

/// Creates the store's deadlock detector.
pub(crate) fn detector(store: &StoreContext<'_, RocksEngine>, env: Arc<Environment>) -> Detector {
    let config = store.config.pessimistic_txn();
    let security = store.node.security.clone();
    let pd = store.dyn_pd();

    let limits = DetectorLimits {
        wait_ttl: config.wait_for_lock_timeout.0,
        max_graph_bytes: bytes(config.wait_memory_limit),
        max_queued: QUEUED_MAX,
    };
    let recipient = Recipient::in_cluster(pd.cluster_id());
    let find_leader: FindLeader = Arc::new(move || {
        let pd = pd.clone();
        async move { first_region_leader(pd.as_ref()).await }.boxed()
    });
    let open_channel: OpenChannel =
        Arc::new(move |address| Dial::new(env.clone(), recipient).open(&security, address));
    let peers = Arc::new(DeadlockPeers::new(find_leader, open_channel));
    Detector::new(Role::Leader, limits, peers, &store.node.runtime)
}

/// Returns the address of the store that leads the region with the empty key.
async fn first_region_leader(pd: &dyn PdClient) -> Result<String, String> {
    let region = pd.get_region(Vec::new()).await;
    let region = region.map_err(|error| error.to_string())?;
    let leader = region.and_then(|region| region.leader);
    let leader = leader.ok_or_else(|| "the first region has no leader".to_owned())?;
    let store = pd.get_store(leader.get_store_id()).await;
    let (mut store, _) = store.map_err(|error| error.to_string())?;
    Ok(store.take_address())
}

/// Serves the deadlock detection that other stores ask for.
pub(crate) fn add_service(detector: &Detector, services: &mut Services) {
    let detector = detector.clone();

    services.add(move || create_deadlock(DeadlockService::new(detector.clone())));
}

/// Applies `[pessimistic-txn]` to the storage and the detector, now and after each change.
pub(crate) fn follow_settings<F: KvFormat>(
    store: &StoreContext<'_, RocksEngine>,
    storage: &Storage<RaftEngine<RocksEngine>, Detector, F>,
    detector: &Detector,
) {
    apply(&store.config.pessimistic_txn(), storage, detector);

    let storage = storage.clone();
    let detector = detector.clone();
    let controller = &store.node.controller;
    controller.subscribe_prefix("pessimistic-txn.", move |config| {
        apply(&config.pessimistic_txn(), &storage, &detector);
    });
}

fn apply<F: KvFormat>(
    config: &lock_manager::Config,
    storage: &Storage<RaftEngine<RocksEngine>, Detector, F>,
    detector: &Detector,
) {
    let wait_ttl = config.wait_for_lock_timeout.0;
    detector.set_limits(wait_ttl, bytes(config.wait_memory_limit));
    storage.engine().set_memory_lock_limits(LockTableLimits {
        region_bytes: bytes(config.in_memory_peer_size_limit),
        store_bytes: bytes(config.in_memory_instance_size_limit),
    });
    storage.set_pessimistic_txn(config);
}

fn bytes(size: ReadableSize) -> usize {
    usize::try_from(size.0).unwrap_or(usize::MAX)
}

//! The stage that builds the transaction layer on the regions, and serves it over gRPC.

use std::iter::chain;
use std::sync::Arc;

use api_version::{ApiV1, ApiV1Ttl, ApiV2, ApiVersion, KvFormat};
use engine_rocks::RocksEngine;
use engine_traits::KvEngine as _;
use futures::FutureExt as _;
use futures::channel::oneshot;
use lock_manager::Detector;
use node_config::sys;
use pd_client::PdClient as _;
use raft_transport::{LinkListener, RaftService, ServiceIdentity, liveness_service};
use raftkv::RaftEngine;
use security::Gate;
use service::{ServiceParts, SlowLog};
use storage::{CausalTs, Storage, TsoSource};
use store_tasks::{
    ControlHandler, NodeContext, ShutdownPhase, StoreContext, control_handler,
    follow_resource_groups, start_gc, start_load_split, start_region_watch, start_resolved_ts,
};
use yatp::Pool;

use super::Startup;
use super::ports::{GrpcPorts, PeerPort};
use super::regions::RunningRegions;
use crate::features::{self, FeatureContext, Services, access_control, pessimistic};
use crate::grpc::{
    ClusterStores, GrpcThreads, MESSAGE_BYTES_MAX, PortOptions, Server, ServerOptions, grpc_yield,
};
use crate::{Error, Result};

/// Serves `regions` at `ports`, with `services` beside the store's own.
pub(super) fn serve<'a>(
    startup: &Startup<'_>,
    regions: RunningRegions<'a>,
    ports: GrpcPorts,
    links: Arc<LinkListener>,
    services: Services,
    slow_log: SlowLog,
) -> Result<StoreContext<'a, RocksEngine>> {
    let serve_format = match startup.config.storage.format() {
        ApiVersion::V1ttl => serve_format::<ApiV1Ttl>,
        ApiVersion::V2 => serve_format::<ApiV2>,
        // No configuration selects V3.
        ApiVersion::V1 | ApiVersion::V3 => serve_format::<ApiV1>,
    };
    let store = serve_format(startup, regions, &ports, links, services, slow_log)?;

    startup.state.set_identity(store.identity.clone());
    Ok(store)
}

/// `F` is the API version of the data.
fn serve_format<'a, F: KvFormat>(
    startup: &Startup<'_>,
    regions: RunningRegions<'a>,
    ports: &GrpcPorts,
    links: Arc<LinkListener>,
    mut services: Services,
    slow_log: SlowLog,
) -> Result<StoreContext<'a, RocksEngine>> {
    let store = regions.store;
    let node = store.node;

    // 1. The transaction layer.
    let causal_ts = causal_ts(&store);
    let background_limits = startup
        .state
        .background_limits
        .get_or_init(|| follow_resource_groups(node, &store.pd));
    let detector = pessimistic::detector(&store, startup.threads.env());
    let storage = open_storage::<F>(&store, detector.clone(), causal_ts.clone())?
        .with_background_limits(background_limits.clone());

    // 2. The features beside the key-value service, GC, and the tasks of the transaction layer.
    let context = FeatureContext {
        store: &store,
        state: startup.state,
        causal_ts: &causal_ts,
        ingest_gate: storage.ingest_gate(),
        background_limits,
        feed_reports: &regions.feed_reports,
    };
    features::start_all(&context, &mut services)?;
    start_gc::<RocksEngine, F>(&store)?;

    follow_storage_settings(node, &storage);
    pessimistic::follow_settings(&store, &storage, &detector);

    start_resolved_ts(&store, &storage);
    start_region_watch(&store, &storage, &detector, regions.events);

    // 3. The gRPC server.
    let control = control_handler(&store, &storage);
    let port = |addr, threads: &GrpcThreads, mut services: Services| {
        add_peer_services(&store, &detector, &control, &links, &mut services);
        PortOptions {
            addr,
            env: threads.env(),
            services: services.0,
        }
    };
    let peer_port =
        |peer: &PeerPort| port(peer.reserved.addr(), &peer.threads, Services::default());

    let memory_plan = store.config.memory_plan();
    let mut config = store.config.server.clone();
    config.max_grpc_recv_msg_len.0 = memory_plan.grpc_message;

    let options = ServerOptions {
        service: service_parts(startup, &store, ports, slow_log)?,
        client_port: port(ports.client.addr(), &startup.threads, services),
        peer_port: ports.peer.as_ref().map(peer_port),
        config,
        memory_quota: memory_plan.grpc,
        security: node.security.clone(),
        runtime: node.runtime.clone(),
    };
    run_until_shutdown(node, Server::new(storage, options)?);

    Ok(store)
}

/// Returns a source of versions for the raw writes of API V2. It asks PD only when it is used.
fn causal_ts(store: &StoreContext<'_, RocksEngine>) -> CausalTs {
    let pd = store.pd.clone();
    let source: TsoSource = Arc::new(move |count| {
        let request = pd.get_tso(count);
        async move { request.await.map_err(|error| error.to_string()) }.boxed()
    });

    CausalTs::new(source, &store.node.runtime)
}

/// Builds the transaction layer, with its thread pools.
fn open_storage<F: KvFormat>(
    store: &StoreContext<'_, RocksEngine>,
    detector: Detector,
    causal_ts: CausalTs,
) -> Result<Storage<RaftEngine<RocksEngine>, Detector, F>> {
    let node = store.node;
    let settings = store.config.storage();

    let read_pool = start_read_pool(store)?;
    start_load_split(store, &read_pool);
    let scheduler_pool = node
        .pool("sched-worker", settings.scheduler_threads(sys::cpu_count()))
        .map_err(Error::Thread)?;

    let mut storage = Storage::new(
        store.regions.clone(),
        detector,
        store.concurrency.clone(),
        &node.runtime,
        read_pool,
        scheduler_pool,
        &settings,
    )
    .with_memory_quota(node.memory.requests.clone());
    if F::HAS_VERSIONS {
        storage = storage.with_causal_ts(causal_ts);
    }

    // The task ends with the runtime, and holds the engine until then.
    let engine = store.regions.kv_engine().clone();
    let flow_control = storage.flow_control().clone();
    let watch = flow_control.watch(move || engine.write_pressure());
    drop(node.runtime.spawner.spawn(watch));

    Ok(storage)
}

/// Starts the pool for reads, whose size follows online changes.
fn start_read_pool(store: &StoreContext<'_, RocksEngine>) -> Result<Pool> {
    let node = store.node;
    let pool = node
        .pool("unified-read", store.config.readpool.threads())
        .map_err(Error::Thread)?;

    let resized = pool.clone();
    node.controller
        .subscribe_prefix("readpool.", move |config| {
            if let Err(error) = resized.set_threads(config.readpool.threads()) {
                tracing::error!(%error, "the read pool keeps its previous size");
            }
        });
    Ok(pool)
}

/// Makes online changes reach `storage` and its regions.
fn follow_storage_settings<F: KvFormat>(
    node: &NodeContext,
    storage: &Storage<RaftEngine<RocksEngine>, Detector, F>,
) {
    let max_key_size = node.controller.config().storage().max_key_size;
    storage.engine().set_max_key_size(max_key_size.0 as usize);

    let changed = storage.clone();
    let quotas = node.memory.clone();
    node.controller.subscribe_prefix("storage.", move |config| {
        let bounds = config.local_engine();
        let regions = changed.engine();

        regions.set_write_limits(bounds.max_write_bytes, bounds.max_pending_bytes);
        regions.set_max_key_size(config.storage().max_key_size.0 as usize);
        quotas.reconfigure(config);
        changed.reconfigure(&config.storage());
    });

    for section in ["coprocessor.", "raftstore."] {
        let regions = storage.engine().clone();
        node.controller.subscribe_prefix(section, move |config| {
            regions.set_split_config(config.split());
        });
    }
}

pub(super) fn service_identity(store: &StoreContext<'_, RocksEngine>) -> ServiceIdentity {
    ServiceIdentity {
        cluster_id: store.identity.cluster_id,
        store_id: store.identity.store_id,
    }
}

/// Returns what the key-value service needs beside the storage.
fn service_parts(
    startup: &Startup<'_>,
    store: &StoreContext<'_, RocksEngine>,
    ports: &GrpcPorts,
    slow_log: SlowLog,
) -> Result<ServiceParts> {
    let node = store.node;

    let access = access_control::for_service(&node.security, store.config, store.pd.clone());
    let other_stores = ClusterStores {
        own_address: ports.advertised(store.config),
        pd: store.dyn_pd(),
        security: node.security.clone(),
        env: Arc::downgrade(&startup.threads.env()),
        config: store.config.server.clone(),
        runtime: node.runtime.clone(),
    };
    let peer_threads = ports.peer.as_ref().map(|peer| &peer.threads);

    Ok(ServiceParts {
        identity: service_identity(store),
        clock: node.runtime.clock.clone(),
        raft: raft_service(startup, store)?,
        access: Some(access),
        forward_targets: Some(other_stores.into_targets()),
        grpc_yield: Some(grpc_yield(chain([&startup.threads], peer_threads))),
        slow_log,
        message_bytes_max: MESSAGE_BYTES_MAX,
    })
}

/// Returns the service that receives Raft messages and snapshots from other stores. Its limit on
/// concurrent snapshots follows online changes.
fn raft_service(
    startup: &Startup<'_>,
    store: &StoreContext<'_, RocksEngine>,
) -> Result<RaftService> {
    let node = store.node;
    let inbox = Arc::new(store.regions.inbox());
    let snapshot_dir = node.data_dir.snapshots();
    let data_files = startup.data_files();

    let service = RaftService::new(service_identity(store), Gate::of(&node.security))
        .with_raft_inbox(inbox.clone())
        .with_snapshot_inbox(inbox, snapshot_dir.clone(), data_files, &node.runtime)
        .map_err(|error| data_dir::Error::Unusable {
            path: snapshot_dir,
            reason: format!("cannot be emptied: {error}"),
        })?;

    service.set_snapshot_limit(node.controller.config().server.concurrent_recv_snap_limit);
    let changed = service.clone();
    let keys = &["server.concurrent-recv-snap-limit"];
    node.controller.subscribe(keys, move |config| {
        changed.set_snapshot_limit(config.server.concurrent_recv_snap_limit);
    });

    Ok(service)
}

/// Adds the services that PD and other stores call. Both ports have them.
fn add_peer_services(
    store: &StoreContext<'_, RocksEngine>,
    detector: &Detector,
    control: &ControlHandler,
    links: &Arc<LinkListener>,
    services: &mut Services,
) {
    let identity = service_identity(store);

    pessimistic::add_service(detector, services);

    let control = control.clone();
    services.add(move || {
        let control = control.clone();
        let ids = (identity.cluster_id, identity.store_id);
        cluster_control::service(ids, move |request| control(request))
    });

    if let Some(liveness) = store.regions.liveness().cloned() {
        let clock = store.node.runtime.clock.clone();
        let gate = Gate::of(&store.node.security);
        services
            .add(move || liveness_service(liveness.clone(), identity, clock.clone(), gate.clone()));
    }

    let links = links.clone();
    services.add(move || links.offer_service());
}

/// Starts `server`. It drains early in a shutdown, but carries Raft messages until the regions have
/// closed.
fn run_until_shutdown(node: &NodeContext, mut server: Server) {
    server.start();

    let (hand_over, drained_server) = oneshot::channel();
    node.shutdown.on(ShutdownPhase::Drain, async move {
        server.drain().await;
        drop(hand_over.send(server));
    });
    node.shutdown.on(ShutdownPhase::CloseGrpcPorts, async move {
        let server = drained_server.await.expect("the drain has ended");
        server.shutdown().await;
    });
}

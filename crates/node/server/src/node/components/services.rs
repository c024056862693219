//! Builds a node's gRPC services on its storage, and starts the servers for them.

use std::net::SocketAddr;
use std::sync::Arc;

use api_version::KvFormat;
use backup::{BackupParts, BackupService};
use cluster_control::internal::access_policy;
use external_storage::Policy;
use futures::FutureExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use lock_manager::Detector;
use pd_client::PdClient;
use raft_transport::internal::gated_liveness_service;
use resource_control::BackgroundLimits;
use runtime::Shutdown;
use security::internal::Gate;
use service::{ForwardTargets, HealthService, Service, ServiceIdentity};
use sst_importer::{Importer, ImporterParts};
use storage::{CausalTs, Storage};

use super::Components;
use crate::bootstrap::Identity;
use crate::builder::ServiceFactory;
use crate::config::Config;
use crate::consistency::Checker;
use crate::control::Control;
use crate::forwarding::ClusterStores;
use crate::grpc_threads::GrpcThreads;
use crate::keyspace_data;
use crate::node_engine::{NodeEngine, RegionEvent};
use crate::region_watch::RegionWatch;
use crate::resolved_ts::ResolvedTs;
use crate::server::{Server, ServerOptions};
use crate::storage_builder::StorageBuilder;
use crate::{
    Error, Result, access_control, debug, floors, format_mark, net, pessimistic, range_count,
    resource_groups, sys,
};

impl Components {
    /// Opens the storage, and serves it at `addr` and on the peer port.
    pub(super) fn serve<N: NodeEngine, F: KvFormat>(
        &mut self,
        config: &Config,
        mut services: Vec<ServiceFactory>,
        identity: &Identity,
        (storage_builder, event_rx): (StorageBuilder<N>, UnboundedReceiver<RegionEvent>),
        addr: SocketAddr,
    ) -> Result<()> {
        let settings = config.storage();
        let reads = self.read_pool(config)?;
        self.split_by_load(&storage_builder.regions, &reads);
        let commands = self.pool("sched-worker", settings.scheduler_threads(sys::cpu_count()))?;
        let detector = storage_builder.detector.clone();
        services.push(self.debug_service(config, &storage_builder));
        services.push(self.range_count_service(config, &storage_builder.regions));
        services.push(self.floors_service(&storage_builder.regions));
        services.push(self.access_policy_service(identity.cluster_id));
        let (runtime, background) = (self.runtime.clone(), self.background_limits());
        services.push(Box::new(move || diagnostics::service(&runtime)));
        let causal_ts = storage_builder.causal_ts(&self.runtime);
        let shutdown = self.heartbeat_shutdown();
        let bulk_services = self.bulk_services(
            config,
            &storage_builder,
            &background,
            causal_ts.clone(),
            &shutdown,
        );
        services.extend(bulk_services.into_iter().flatten());
        services.extend(self.change_feed_services(config, &storage_builder, &causal_ts)?);
        self.collect_garbage::<N, F>(config, &storage_builder)?;
        let regions = storage_builder.regions.clone();
        let pd = storage_builder.pd.clone();
        let targets = self.forward_targets(config, addr, pd.clone());
        let storage =
            storage_builder.storage::<F>(reads, commands, causal_ts, &settings, &self.runtime)?;
        let storage = storage.with_background_limits(background);
        let resolved_ts = ResolvedTs {
            store_id: identity.store_id,
            storage: storage.clone(),
            pd: pd.clone(),
            runtime: self.runtime.clone(),
        };
        if let Some(interval) = resolved_ts.start(&config.resolved_ts, shutdown.clone()) {
            self.state
                .config()
                .register_prefix("resolved-ts.", move |config| {
                    interval.send_replace(config.resolved_ts.advance_ts_interval.0);
                });
        }
        RegionWatch::new(&storage, &detector, pd, &self.runtime, shutdown).start(event_rx);
        self.reconfigure_online(&storage);
        pessimistic::apply(&config.pessimistic_txn(), &storage, &detector);
        let changed = storage.clone();
        let (online, served_detector) = (self.state.config(), detector.clone());
        online.register_prefix("pessimistic-txn.", move |config| {
            pessimistic::apply(&config.pessimistic_txn(), &changed, &detector);
        });
        let identity = ServiceIdentity {
            cluster_id: identity.cluster_id,
            store_id: identity.store_id,
        };
        let mut control = Control::of(&storage, &self.runtime, self.leaving.1.clone());
        control.disk = Some((self.data_dir.path().to_owned(), config.raftstore.capacity.0));
        control.cluster_file = Some(Arc::clone(&self.state.cluster_file));
        let control = control.into_handler();
        let service = Service::new(storage, identity, self.runtime.clock.clone());
        let service = self.attach_inboxes(&regions, service.with_forwarding(targets))?;
        let service = self.attach_access_control(config, service);
        service.set_snapshot_limit(config.server.concurrent_recv_snap_limit);
        let changed = service.clone();
        let keys = &["server.concurrent-recv-snap-limit"];
        self.state.config().register(keys, move |config| {
            changed.set_snapshot_limit(config.server.concurrent_recv_snap_limit);
        });
        let listen = |addr, mut more: Vec<ServiceFactory>, threads: &GrpcThreads| -> Result<_> {
            more.push(pessimistic::service(&served_detector));
            let control = Arc::clone(&control);
            more.push(Box::new(move || {
                let control = Arc::clone(&control);
                cluster_control::service((identity.cluster_id, identity.store_id), move |it| {
                    control(it)
                })
            }));
            if let Some(liveness) = regions.liveness() {
                let clock = self.runtime.clock.clone();
                let gate = Gate::of(&self.security);
                more.push(Box::new(move || {
                    gated_liveness_service(liveness.clone(), identity, clock.clone(), gate.clone())
                }));
            }
            let options = ServerOptions {
                config: config.server.clone(),
                memory_quota: config.memory_plan().grpc,
                addr,
                security: self.security.clone(),
                more,
                slow_log: self.slow_log.clone(),
            };
            let (health, env) = (HealthService::new(), threads.env());
            let service = service.clone().with_grpc_yield(threads.grpc_yield());
            let mut server = Server::with_service(options, service, health, env, &self.runtime)?;
            server.start();
            Ok(Some(server))
        };
        self.server = listen(addr, services, &self.threads)?;
        if let Some(port) = &mut self.peer_port {
            port.server = listen(port.reserved.addr(), Vec::new(), &port.threads)?;
        }
        Ok(())
    }

    /// Makes online changes of the configuration reach `storage` and its regions.
    fn reconfigure_online<N: NodeEngine, F: KvFormat>(&self, storage: &Storage<N, Detector, F>) {
        let online = self.state.config();

        let changed = storage.clone();
        online.register_prefix("storage.", move |config| {
            let bounds = config.local_engine();
            let regions = changed.engine();
            regions.set_write_limits(bounds.max_write_bytes, bounds.max_pending_bytes);
            changed.reconfigure(&config.storage());
        });

        for section in ["coprocessor.", "raftstore."] {
            let changed = storage.clone();
            online.register_prefix(section, move |config| {
                changed.engine().set_split_config(config.split());
            });
        }
    }

    /// Returns the limits of background jobs, which follow the resource groups in PD.
    fn background_limits(&mut self) -> BackgroundLimits {
        let limits = BackgroundLimits::new(&self.runtime, sys::cpu_count());
        if let Some(pd) = self.pd_client.clone() {
            let (timer, stop) = (self.runtime.timer.clone(), self.heartbeat_shutdown());
            drop(self.runtime.spawner.spawn(resource_groups::follow(
                pd,
                limits.clone(),
                timer,
                stop,
            )));
        }
        self.state.background_limits.get_or_init(|| limits).clone()
    }

    /// Returns the external storages that clients may name.
    pub(super) fn storage_policy(&self, config: &Config) -> Policy {
        Policy {
            allowed: config.backup.allowed_storage.clone(),
            data_dir: Some(self.data_dir.path().to_owned()),
        }
    }

    /// Returns the services for imports and backups, if the regions are replicated.
    fn bulk_services<N: NodeEngine>(
        &self,
        config: &Config,
        storage_builder: &StorageBuilder<N>,
        background: &BackgroundLimits,
        causal_ts: CausalTs,
        shutdown: &Shutdown,
    ) -> Option<[ServiceFactory; 5]> {
        let engine = storage_builder.regions.raft_engine()?;
        let (staged, data_dir) = (engine.meta().staged_ssts()?, self.data_dir.path());
        let policy = self.storage_policy(config);
        let parts = ImporterParts {
            engine: engine.clone(),
            staged: staged.clone(),
            api_version: config.storage.format(),
            policy: policy.clone(),
            before_staging: format_mark::merge_hook(data_dir),
            runtime: self.runtime.clone(),
        };

        // A raw write in flight may lie below the backup's timestamp, where no watch looks for it.
        let settled = causal_ts.clone();
        let settle_raw_writes = move || {
            let causal_ts = settled.clone();
            async move { causal_ts.settle().await }.boxed()
        };

        // Under API V2, a raw put with a cached timestamp would stay below an ingested version.
        let importer = Importer::with_threads(parts, config.import.num_threads)
            .with_before_ingest(move || causal_ts.flush())
            .with_shutdown(shutdown.clone())
            .with_background_limits(background.clone());
        let backup = BackupService::new(BackupParts {
            engine: engine.clone(),
            concurrency: storage_builder.concurrency.clone(),
            pd: self.pd_client.clone()?,
            temp: staged.clone(),
            api_version: config.storage.format(),
            policy,
            threads: config.backup.num_threads,
            part_bytes: config.backup.sst_max_size.0,
            runtime: self.runtime.clone(),
        })
        .with_shutdown(shutdown.clone())
        .with_before_raw_scan(settle_raw_writes)
        .with_gate(Gate::of(&self.security))
        .with_background_limits(background.clone());

        let resized = backup.clone();
        self.state
            .config()
            .register_prefix("backup.", move |config| {
                resized.set_threads(config.backup.num_threads);
            });

        let push = importer.clone();
        let pull = backup.clone();
        let kv_engine = engine.kv_engine().clone();
        let runtime = self.runtime.clone();
        Some([
            Box::new(move || importer.service()),
            Box::new(move || push.push_service()),
            Box::new(move || backup.service()),
            Box::new(move || pull.pull_service()),
            Box::new(move || keyspace_data::service(kv_engine.clone(), runtime.clone())),
        ])
    }

    /// Starts the pool for reads, and registers its size for online configuration changes.
    fn read_pool(&mut self, config: &Config) -> Result<yatp::Pool> {
        let pool = self.pool("unified-read", config.readpool.threads())?;

        let resized = pool.clone();
        self.state
            .config()
            .register_prefix("readpool.", move |config| {
                if let Err(error) = resized.set_threads(config.readpool.threads()) {
                    tracing::error!(%error, "the read pool keeps its previous size");
                }
            });
        Ok(pool)
    }

    fn forward_targets(
        &self,
        config: &Config,
        addr: SocketAddr,
        pd: Arc<dyn PdClient>,
    ) -> Arc<dyn ForwardTargets> {
        let stores = ClusterStores {
            own_address: net::advertised(config.server.advertised(), addr),
            pd,
            security: self.security.clone(),
            env: Arc::downgrade(&self.threads.env()),
            config: config.server.clone(),
            runtime: self.runtime.clone(),
        };
        stores.into_targets()
    }

    /// Starts the periodic consistency checks, and returns the service for those on request.
    fn debug_service<N: NodeEngine>(
        &mut self,
        config: &Config,
        storage_builder: &StorageBuilder<N>,
    ) -> ServiceFactory {
        let checker = Checker {
            regions: storage_builder.regions.clone(),
            pd: storage_builder.pd.clone(),
        };
        let interval = config.raftstore.consistency_check_interval.0;
        if !interval.is_zero() {
            let stop = self.heartbeat_shutdown();
            let checks = checker.clone().run(interval, self.runtime.clone(), stop);
            drop(self.runtime.spawner.spawn(checks));
        }
        debug::service(checker, &self.runtime)
    }

    fn range_count_service(
        &mut self,
        config: &Config,
        regions: &impl NodeEngine,
    ) -> ServiceFactory {
        let engine = regions.kv_engine().clone();
        let api_version = config.storage.format();
        let runtime = self.runtime.clone();
        let stop = self.heartbeat_shutdown();

        Box::new(move || {
            range_count::service(engine.clone(), api_version, runtime.clone(), stop.clone())
        })
    }

    fn floors_service(&self, regions: &impl NodeEngine) -> ServiceFactory {
        let engine = regions.kv_engine().clone();
        let node = Arc::clone(&self.state);
        let runtime = self.runtime.clone();

        Box::new(move || floors::service(engine.clone(), node.clone(), runtime.clone()))
    }

    /// Returns the service through which the PD leader sends the access policy.
    fn access_policy_service(&self, cluster_id: u64) -> ServiceFactory {
        let gate = Gate::of(&self.security);
        let runtime = self.runtime.clone();

        Box::new(move || access_policy::service(cluster_id, gate.clone(), runtime.clone()))
    }

    fn attach_access_control<N: NodeEngine, F: KvFormat>(
        &self,
        config: &Config,
        service: Service<N, Detector, F>,
    ) -> Service<N, Detector, F> {
        let pd = self
            .pd_client
            .clone()
            .expect("a node connects to PD before it serves");

        service.with_access_control(access_control::for_service(&self.security, config, pd))
    }

    /// Connects incoming Raft messages and snapshots to the engine's inboxes, if it has any.
    fn attach_inboxes<N: NodeEngine, F: KvFormat>(
        &self,
        regions: &N,
        mut service: Service<N, Detector, F>,
    ) -> Result<Service<N, Detector, F>> {
        if let Some(inbox) = regions.raft_inbox() {
            service = service.with_raft_inbox(inbox);
        }
        let Some(inbox) = regions.snapshot_inbox() else {
            return Ok(service);
        };
        let path = self.data_dir.snapshots();
        service
            .with_snapshot_inbox(inbox, path.clone(), &self.runtime)
            .map_err(|error| Error::DataDir {
                path,
                reason: format!("cannot be emptied: {error}"),
            })
    }
}

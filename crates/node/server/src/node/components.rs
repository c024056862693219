//! The components of a node, and their startup and shutdown order.
//!
//! Each component is recorded in [`Components`] as soon as it starts, so a failed startup and a
//! shutdown use the same sequence: transfer leaders and drain the HTTP API, reject new requests,
//! drain, stop GC, complete the admitted writes, stop the heartbeats, stop gRPC (and with it
//! incoming Raft messages), stop the thread pools, close the PD client, stop the embedded PD, and
//! finally unlock the data directory.
//!
//! `server.graceful-shutdown-timeout` bounds the wait for the leader transfers and then the wait
//! for requests.

mod api_port;
mod change_feeds;
mod old_copies;
mod services;
mod stored_data;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api_version::{ApiV1, ApiV1Ttl, ApiV2, ApiVersion, KvFormat};
use cluster_control::GrpcControl;
use cluster_control::extension::Extension as _;
use concurrency_manager::ConcurrencyManager;
use concurrency_manager::internal::{LocalTso, TsoView};
use engine_traits::KvEngine;
use futures::FutureExt as _;
use futures::channel::mpsc::unbounded;
use futures::future::{OptionFuture, join, join_all, select};
use http_api::internal::ApiServer;
use kv::OnFatal;
use kvproto::metapb::Store;
use lock_manager::Detector;
use parking_lot::Mutex;
use pd_client::{PdClient, RpcClient};
use pd_group::Host as _;
use raft_transport::SnapshotLimits;
use runtime::{JoinHandle, Runtime, Shutdown, ShutdownTrigger, shutdown_pair};
use security::internal::Gate;
use security::{ClientCertificate, HttpVersions, Security};
use service::SlowLog;
use yatp::Pool;

use self::api_port::ApiPort;
use super::admission::{self, Admission};
use super::embedded_pd::EmbeddedPd;
use super::first_region::wait_for_split;
use super::pd_link::{PdLink, retry_until_pd_responds};
use super::peer_port::PeerPort;
use super::{Addrs, NodeBuilder};
use crate::bootstrap::{Identity, bootstrap};
use crate::config::Config;
use crate::config::NodeConfig;
use crate::data_dir::DataDir;
use crate::disk_watch::DiskWatch;
use crate::engines::Engines;
use crate::gc::{GarbageCollection, load_safe_point};
use crate::grpc_threads::GrpcThreads;
use crate::heartbeat::{FeedReports, Heartbeats, Intervals, first_max_ts_limit, store_description};
use crate::load_split;
use crate::net::{self, Reservation};
use crate::node_engine::{EngineContext, NodeEngine};
use crate::node_state::NodeState;
use crate::process_usage::UsageMeter;
use crate::readiness::Readiness;
use crate::saturation::Saturation;
use crate::scrub::Scrub;
use crate::server::Server;
use crate::status::{HeapProfiler, StatusOptions, StatusServer};
use crate::storage_builder::StorageBuilder;
use crate::{Error, Result, access_control, floors, pessimistic};

/// How long startup waits for the regions that need no other store.
const OPEN_MAX: Duration = Duration::from_secs(10);

/// How long startup waits for the embedded PD to join the group. It goes on trying afterwards.
const JOIN_MAX: Duration = Duration::from_secs(10);

/// How long shutdown waits for the engine to complete admitted writes. Without a quorum they may
/// never complete.
const CLOSE_MAX: Duration = Duration::from_secs(10);

/// The running components of a node.
pub(super) struct Components {
    runtime: Runtime,
    security: Security,
    state: Arc<NodeState>,
    slow_log: SlowLog,
    status: Option<StatusServer>,
    api: Option<ApiServer>,
    pd_server: Option<pd_group::Server>,
    /// The tasks that end with the heartbeats, and must do so before the directory is unlocked.
    directory_tasks: Vec<JoinHandle<()>>,
    pd_client: Option<RpcClient>,
    heartbeats: Option<(ShutdownTrigger, Shutdown)>,
    feed_reports: FeedReports,
    gc: Option<GarbageCollection>,
    server: Option<Server>,
    peer_port: Option<PeerPort>,
    /// Stops the outgoing Raft transport.
    transport: Option<ShutdownTrigger>,
    threads: GrpcThreads,
    pools: Vec<Pool>,
    /// Makes the store heartbeat report that this store is shutting down.
    leaving: (ShutdownTrigger, Shutdown),
    /// Transfers this store's leaders to other stores.
    transfer_leaders: Option<futures::future::BoxFuture<'static, usize>>,
    close_engine: Option<futures::future::BoxFuture<'static, ()>>,
    /// Keeps the data directory encrypted.
    encrypted: Option<data_files::internal::Registration>,
    /// Released last.
    data_dir: DataDir,
}

impl Components {
    pub(super) fn new(
        runtime: Runtime,
        security: Security,
        data_dir: DataDir,
        state: NodeState,
        threads: GrpcThreads,
    ) -> Components {
        Components {
            runtime,
            security,
            state: Arc::new(state),
            slow_log: SlowLog::default(),
            status: None,
            api: None,
            pd_server: None,
            directory_tasks: Vec::new(),
            pd_client: None,
            heartbeats: None,
            feed_reports: FeedReports::default(),
            gc: None,
            server: None,
            peer_port: None,
            transport: None,
            threads,
            pools: Vec::new(),
            leaving: shutdown_pair(),
            transfer_leaders: None,
            close_engine: None,
            encrypted: None,
            data_dir,
        }
    }

    pub(super) async fn start<E, N>(
        &mut self,
        builder: NodeBuilder,
        engines: E,
        open: impl FnOnce(EngineContext<E::Kv>) -> Result<N>,
    ) -> Result<(Addrs, Identity)>
    where
        E: Engines,
        N: NodeEngine<Kv = E::Kv>,
    {
        let NodeBuilder {
            config,
            services,
            on_fatal,
            log,
            heap,
            ..
        } = builder;
        let started = self.runtime.clock.unix_millis() / 1000;
        let memory = config.memory_plan();
        if memory.total() > memory.limit {
            tracing::warn!(
                ?memory,
                "configured memory budgets exceed memory-usage-limit"
            );
        }
        self.register_log_changes(&config, log);
        let reserved = Reservation::new("server.addr", &config.server.addr)?;
        self.peer_port = PeerPort::reserve(&config.server)?;
        let api_port = ApiPort::reserve(&self.state.config().config())?;
        let mut addrs = Addrs {
            advertised: net::advertised(config.server.advertised(), reserved.addr()),
            listen: Some(reserved.addr()),
            ..Addrs::default()
        };
        self.open_data_keys(&engines).await?;
        self.start_status(&config, heap, &mut addrs)?;
        let engine = self.open_engine(&config, &engines).await?;
        addrs.pd = self.start_pd(&config, &engines, on_fatal.clone()).await?;
        let client = self.connect_pd(&addrs.pd).await?;
        let pd: Arc<dyn PdClient> = Arc::new(client.clone());

        let format = config.storage.format();
        let mut store = store_description(&config, &addrs, started);
        let mut identity = self
            .admit(&config, &engine, pd.as_ref(), &mut store)
            .await?;
        self.check_for_old_copies(identity.store_id, &engine, &client)
            .await?;
        let concurrency = retry_until_pd_responds(&self.runtime, || {
            self.concurrency_manager(&config, pd.as_ref())
        })
        .await?;
        retry_until_pd_responds(&self.runtime, || {
            load_safe_point(pd.as_ref(), &concurrency, format)
        })
        .await?;
        let (trigger, transport) = shutdown_pair();
        self.transport = Some(trigger);
        let (events, event_rx) = unbounded();
        let peer_threads = self
            .peer_port
            .as_ref()
            .map_or(&self.threads, |it| &it.threads);
        floors::cover_stored_timestamps(&self.state, &self.runtime.clock).await;
        self.state.stored_timestamps.release_log().await;
        let regions = open(EngineContext {
            engine,
            identity: identity.clone(),
            config: config.clone(),
            concurrency: concurrency.clone(),
            pd: pd.clone(),
            runtime: self.runtime.clone(),
            on_fatal,
            events,
            data_dir: self.data_dir.path().to_owned(),
            security: self.security.clone(),
            env: Arc::downgrade(&peer_threads.env()),
            transport,
            snapshots: self.snapshot_limits(&config),
        })?;
        self.register_engine(&regions);
        let register = || async { Ok(pd.put_store(store.clone()).await?) };
        retry_until_pd_responds(&self.runtime, register)
            .await
            .map_err(admission::explain)?;
        self.catch_up_on_access_policy(&client).await?;
        self.start_heartbeats(&config, store, &concurrency, pd.clone(), &regions);

        let storage_builder = StorageBuilder {
            region_id: identity.region.get_id(),
            regions: regions.clone(),
            detector: self.detector(&config, pd.clone()),
            concurrency,
            pd: pd.clone(),
        };
        let serve = match format {
            ApiVersion::V1ttl => Components::serve::<N, ApiV1Ttl>,
            ApiVersion::V2 => Components::serve::<N, ApiV2>,
            // No configuration selects V3.
            ApiVersion::V1 | ApiVersion::V3 => Components::serve::<N, ApiV1>,
        };
        let storage_builder = (storage_builder, event_rx);
        serve(
            self,
            &config,
            services,
            &identity,
            storage_builder,
            reserved.addr(),
        )?;
        drop(reserved);
        self.state.set_identity(identity.clone());
        self.wait_for_regions(&regions, &mut identity, pd.as_ref())
            .await?;
        self.open_api(api_port, &client, &addrs.pd).await?;
        self.start_scrub(regions.kv_engine().clone());
        self.enter_service(identity.store_id, client, regions).await;
        self.state.serving.store(true, Ordering::Relaxed);
        Ok((addrs, identity))
    }
}

impl Components {
    /// Registers the logger and the slow log for online configuration changes.
    fn register_log_changes(&self, config: &Config, log: Option<Arc<logger::Guard>>) {
        self.slow_log.set_threshold(config.slow_log_threshold.0);
        let controller = self.state.config();
        let slow_log = self.slow_log.clone();
        controller.register(&["slow-log-threshold"], move |config| {
            slow_log.set_threshold(config.slow_log_threshold.0);
        });
        if let Some(log) = log {
            controller.register(&["log.level", "security.redact-info-log"], move |config| {
                log.set_level(config.log.level);
                logger::set_redact_mode(config.security.redact_mode());
            });
        }
    }

    /// Registers the engine's block cache and background jobs for online configuration changes.
    fn resize_engine_on_change<E: Engines>(&self, engines: &E, engine: &E::Kv) {
        let controller = self.state.config();

        if let Some(resize) = engines.resize_cache(engine) {
            let keys = &["storage.block-cache.capacity"];
            controller.register(keys, move |config| resize(config.memory_plan().block_cache));
        }
        if let Some(resize) = engines.resize_background_jobs(engine) {
            let keys = &["rocksdb.max-background-jobs"];
            controller.register(keys, move |config| {
                resize(config.kv_engine().max_background_jobs)
            });
        }
    }

    /// Creates the limits for outgoing snapshots and registers them for online configuration
    /// changes.
    fn snapshot_limits(&self, config: &Config) -> Arc<SnapshotLimits> {
        let of = |config: &Config| {
            let server = &config.server;
            (
                server.concurrent_send_snap_limit,
                server.snap_io_max_bytes_per_sec.0,
            )
        };
        let (count, bytes_per_sec) = of(config);
        let limits = SnapshotLimits::new(count, bytes_per_sec, self.runtime.clone());
        let limits = Arc::new(limits);
        let changed = limits.clone();
        let keys = &[
            "server.concurrent-send-snap-limit",
            "server.snap-io-max-bytes-per-sec",
        ];
        self.state.config().register(keys, move |config| {
            let (count, bytes_per_sec) = of(config);
            changed.set(count, bytes_per_sec);
        });
        limits
    }

    /// Records how to shut the engine down, and exposes its regions to the status server.
    fn register_engine<N: NodeEngine>(&mut self, regions: &N) {
        let leaving = regions.clone();
        self.transfer_leaders = Some(async move { leaving.hand_all_over().await }.boxed());
        let closing = regions.clone();
        self.close_engine = Some(async move { closing.close().await }.boxed());
        let queried = regions.clone();
        self.state.set_regions(move |id| {
            let region = queried.region_by_id(id)?;
            Some((region, queried.region_status(id).boxed()))
        });
    }

    /// Starts the status server, if it is enabled.
    fn start_status(
        &mut self,
        config: &Config,
        heap: Option<Arc<dyn HeapProfiler>>,
        addrs: &mut Addrs,
    ) -> Result<()> {
        if config.server.status_addr.is_empty() {
            return Ok(());
        }
        let options = StatusOptions {
            node: self.state.clone(),
            // Monitoring needs no client certificate; the sensitive paths check for one.
            acceptor: self.security.http_acceptor(
                &self.runtime,
                ClientCertificate::Optional,
                HttpVersions::One,
            ),
            gate: Gate::of(&self.security),
            heap,
        };
        let status = StatusServer::start(&config.server.status_addr, options, &self.runtime)?;
        addrs.advertised_status = net::advertised(config.server.advertised_status(), status.addr());
        addrs.status = Some(status.addr());
        self.status = Some(status);
        Ok(())
    }

    /// Starts the embedded PD, unless PD is external. Returns the PD endpoints.
    async fn start_pd<E: Engines>(
        &mut self,
        config: &Config,
        engines: &E,
        on_fatal: OnFatal,
    ) -> Result<Vec<String>> {
        if !config.pd.endpoints.is_empty() {
            if !config.replication.is_empty() || !config.schedule.is_empty() {
                tracing::warn!(
                    "[replication] and [schedule] have no effect with pd.endpoints: put them into the file of pd-server"
                );
            }
            return Ok(config.pd.endpoints.clone());
        }
        let pd = EmbeddedPd {
            config,
            security: &self.security,
            runtime: &self.runtime,
            env: self.threads.env(),
            state: &self.state,
            on_fatal,
            member_dir: self.data_dir.pd_member(),
        };
        let server = pd
            .open(engines.open_pd(&self.data_dir.pd(), config)?)
            .await?;
        let endpoints = pd.endpoints(&server);
        self.pd_server = Some(server);
        Ok(endpoints)
    }

    fn pd_link<'a>(&'a self, endpoints: &'a [String]) -> PdLink<'a> {
        let file = &self.state.cluster_file;

        PdLink {
            cluster_id: file.identity().map(|(cluster_id, _)| cluster_id),
            configured: endpoints,
            embedded_cluster_id: self.pd_server.as_ref().map(pd_group::Server::cluster_id),
            remembered: file.pd_urls(),
            security: &self.security,
            env: self.threads.env(),
            runtime: &self.runtime,
        }
    }

    async fn connect_pd(&mut self, endpoints: &[String]) -> Result<RpcClient> {
        let client = self.pd_link(endpoints).connect().await?;
        self.pd_client = Some(client.clone());
        self.state.pd.store(true, Ordering::Relaxed);
        Ok(client)
    }

    /// Completes `store`, checks it against the other stores, and gives it its identity.
    async fn admit(
        &self,
        config: &Config,
        engine: &impl KvEngine,
        pd: &dyn PdClient,
        store: &mut Store,
    ) -> Result<Identity> {
        if let Some(port) = &self.peer_port {
            store.set_peer_address(port.advertised.clone());
        }
        admission::profile(config, self.pd_server.as_ref()).attach(store);
        store.set_id(
            self.state
                .cluster_file
                .identity()
                .map_or(0, |(_, store_id)| store_id),
        );
        let admission = Admission {
            pd,
            security: &self.security,
            env: self.threads.env(),
            data_dir: self.data_dir.path(),
            embeds_pd: self.pd_server.is_some(),
        };
        let attempt = || async {
            let mut store = store.clone();
            admission.check(&store).await?;
            let is_new = store.get_id() == 0;
            let identity = bootstrap(engine, pd, &mut store, config.storage.format()).await?;
            if is_new && identity.region.get_id() == 0 {
                // Another store may have bootstrapped the cluster since the first check.
                admission.check(&store).await?;
            }
            Ok(identity)
        };
        let identity = retry_until_pd_responds(&self.runtime, attempt)
            .await
            .map_err(admission::explain)?;
        store.set_id(identity.store_id);
        self.state
            .cluster_file
            .set_identity(identity.cluster_id, identity.store_id);
        Ok(identity)
    }

    async fn catch_up_on_access_policy(&self, pd: &RpcClient) -> Result<()> {
        if !self.security.is_enabled() {
            return Ok(());
        }

        let gate = Gate::of(&self.security);
        let control = GrpcControl::new(pd.cluster_id(), self.security.clone(), &self.threads.env());
        let attempt = || access_control::catch_up(&gate, pd, &control, &self.runtime);
        retry_until_pd_responds(&self.runtime, attempt).await
    }

    /// Waits for the regions that need no other store, and for the first split.
    async fn wait_for_regions(
        &self,
        regions: &impl NodeEngine,
        identity: &mut Identity,
        pd: &dyn PdClient,
    ) -> Result<()> {
        let is_replicated = regions.raft_inbox().is_some();
        let opened = self.runtime.timer.timeout(OPEN_MAX, regions.opened());
        if opened.await.is_err() {
            tracing::warn!(limit = ?OPEN_MAX, "timed out waiting for regions to start serving");
        } else if let (true, Some(pd_server)) = (is_replicated, &self.pd_server) {
            let timer = &self.runtime.timer;
            wait_for_split(identity, pd_server, pd, timer).await?;
        }
        Ok(())
    }

    /// The last steps of the startup, when nothing can reject the server any more.
    async fn enter_service(&mut self, store_id: u64, pd: RpcClient, regions: impl NodeEngine) {
        let file = Arc::clone(&self.state.cluster_file);
        file.save(&pd);
        let (stop, timer) = (self.heartbeat_shutdown(), self.runtime.timer.clone());
        let generations = Arc::clone(&file.generations);
        let updates = join(
            generations.keep_advancing(store_id, pd.clone(), self.pd_location(), timer.clone()),
            file.keep_current(pd.clone(), timer),
        );
        let updates = select(Box::pin(updates), stop.wait()).map(drop);
        let task = self
            .runtime
            .spawner
            .spawn_dedicated("cluster-file", updates);
        self.directory_tasks.push(task);

        if let Some(server) = &self.pd_server
            && self
                .runtime
                .timer
                .timeout(JOIN_MAX, server.join_if_wanted())
                .await
                .is_err()
        {
            tracing::warn!(limit = ?JOIN_MAX, "the embedded PD has not joined the group yet");
        }
        let control = GrpcControl::new(pd.cluster_id(), self.security.clone(), &self.threads.env());
        let readiness = Readiness::new(
            store_id,
            regions,
            Arc::new(pd),
            control,
            self.runtime.clone(),
        );
        *self.state.standing.lock() = Some(Arc::new(readiness));
    }

    fn detector(&self, config: &Config, pd: Arc<dyn PdClient>) -> Detector {
        pessimistic::detector(
            &config.pessimistic_txn(),
            pd,
            self.security.clone(),
            self.threads.env(),
            &self.runtime,
        )
    }

    async fn concurrency_manager(
        &self,
        config: &Config,
        pd: &dyn PdClient,
    ) -> Result<ConcurrencyManager> {
        let now = pd.get_tso(1).await?;
        self.state.cluster_file.raise_tso(now.physical());

        let max_ts = &config.storage.storage.max_ts;
        let action = max_ts.action_on_invalid_update.into();
        let concurrency = ConcurrencyManager::with_action(now, action);
        concurrency.set_max_ts_limit(first_max_ts_limit(now, max_ts.max_drift.0));
        Ok(concurrency)
    }

    /// `max_ts` must not have been raised by a client yet.
    fn tso_view(&self, concurrency: &ConcurrencyManager) -> Arc<TsoView> {
        let local = self.pd_server.as_ref().map(|server| -> LocalTso {
            let handle = server.online_settings();
            Box::new(move || pd_group::internal::latest_timestamp(&handle).map(Into::into))
        });

        Arc::new(TsoView::new(concurrency.max_ts(), local, &self.runtime))
    }

    fn start_heartbeats<N: NodeEngine>(
        &mut self,
        config: &Config,
        store: Store,
        concurrency: &ConcurrencyManager,
        pd: Arc<dyn PdClient>,
        regions: &N,
    ) {
        let shutdown = self.heartbeat_shutdown();
        let raftstore = &config.raftstore;
        let watch = DiskWatch {
            regions: regions.clone(),
            data_dir: self.data_dir.path().to_owned(),
            capacity: raftstore.capacity.0,
            reserve: config.storage.reserve_space.0,
            runtime: self.runtime.clone(),
            shutdown: shutdown.clone(),
        };
        watch.start();
        let intervals = Arc::new(Intervals::new(raftstore));
        let changed = intervals.clone();
        let keys = &[
            "raftstore.pd-heartbeat-tick-interval",
            "raftstore.pd-store-heartbeat-tick-interval",
        ];
        let controller = self.state.config();
        controller.register(keys, move |config| changed.set(&config.raftstore));

        let is_gc_paused = Arc::new(AtomicBool::new(controller.config().extra.gc.is_paused()));
        let reported = is_gc_paused.clone();
        controller.subscribe(&["gc.ratio-threshold"], move |config| {
            reported.store(config.extra.gc.is_paused(), Ordering::Relaxed);
        });

        let encryption = self.state.encryption.get().cloned();
        if let Some(encryption) = encryption.clone() {
            let measuring = encryption.measure_until(self.runtime.timer.clone(), shutdown.clone());
            self.runtime
                .spawner
                .spawn_dedicated("encryption", measuring);
        }

        crate::stale_peers::start(regions, pd.clone(), &self.runtime, shutdown.clone());
        let heartbeats = Heartbeats {
            store_id: store.get_id(),
            registered: Some(store),
            feed_reports: self.feed_reports.clone(),
            is_gc_paused,
            encryption,
            cluster_file: Some(Arc::clone(&self.state.cluster_file)),
            usage: Some(UsageMeter::start(self.runtime.clock.clone())),
            security: self.security.clone(),
            resend_regions: tokio::sync::Notify::new(),
            regions: regions.clone(),
            data_dir: Some(self.data_dir.path().to_owned()),
            capacity: raftstore.capacity.0,
            intervals: intervals.clone(),
            concurrency: concurrency.clone(),
            tso_view: self.tso_view(concurrency),
            max_ts_drift: config.storage.storage.max_ts.max_drift.0,
            pd,
            runtime: self.runtime.clone(),
            shutdown,
            leaving: self.leaving.1.clone(),
        };
        heartbeats.start();
    }

    /// Returns the signal that stops this node's reporting to PD.
    fn heartbeat_shutdown(&mut self) -> Shutdown {
        let (_, shutdown) = self.heartbeats.get_or_insert_with(shutdown_pair);
        shutdown.clone()
    }

    /// Starts to split hot regions whenever the store is saturated.
    fn split_by_load<N: NodeEngine>(&mut self, regions: &N, read_pool: &Pool) {
        let controller = self.state.config();
        let settings_of = |config: &NodeConfig| {
            let cpu_threshold = config.extra.split.cpu_threshold;
            (config.base.split.thresholds(), cpu_threshold)
        };

        let settings = Arc::new(Mutex::new(settings_of(&controller.config())));
        let changed = settings.clone();
        let keys = &[
            "split.qps-threshold",
            "split.byte-threshold",
            "split.cpu-threshold",
        ];
        controller.subscribe(keys, move |config| *changed.lock() = settings_of(config));

        let mut saturation = Saturation::new(read_pool.clone(), self.runtime.clock.clone());
        let thresholds = move |dominant_rate| {
            let (configured, cpu_threshold) = *settings.lock();
            let load = saturation.check(cpu_threshold);

            load_split::thresholds_for(load, configured, dominant_rate)
        };

        let shutdown = self.heartbeat_shutdown();
        load_split::start(regions.clone(), thresholds, &self.runtime, shutdown);
    }

    fn pool(&mut self, name: &str, threads: usize) -> Result<Pool> {
        let pool = yatp::Builder::new(name)
            .threads(threads)
            .build(&self.runtime)
            .map_err(|error| Error::Thread(std::io::Error::other(error)))?;
        self.pools.push(pool.clone());
        Ok(pool)
    }

    fn collect_garbage<N: NodeEngine, F: KvFormat>(
        &mut self,
        config: &Config,
        storage_builder: &StorageBuilder<N>,
    ) -> Result<()> {
        let online = self.state.config();
        let settings = gc::Settings::new(&config.gc);
        settings.set_paused(online.config().extra.gc.is_paused());

        let changed = settings.clone();
        online.register_prefix("gc.", move |config| changed.set(&config.gc));
        let paused = settings.clone();
        online.subscribe(&["gc.ratio-threshold"], move |config| {
            paused.set_paused(config.extra.gc.is_paused());
        });

        let gc =
            GarbageCollection::start::<N, F>(config, settings, storage_builder, &self.runtime)?;
        self.gc = Some(gc);
        Ok(())
    }

    fn start_scrub(&mut self, engine: impl KvEngine) {
        let config = self.state.config().config().extra.rocksdb;
        if config.scrub_interval.0.is_zero() {
            return;
        }

        let scrub = Scrub {
            engine,
            interval: config.scrub_interval.0,
            bytes_per_sec: config.scrub_bytes_per_sec.0,
            runtime: self.runtime.clone(),
        };
        let passes = select(Box::pin(scrub.run()), self.heartbeat_shutdown().wait()).map(drop);

        let task = self.runtime.spawner.spawn_dedicated("scrub", passes);
        self.directory_tasks.push(task);
    }

    /// Transfers the leaders. Clients are still served meanwhile, and find the new leaders at once.
    async fn transfer_leaders(&mut self) {
        let Some(transfer_leaders) = self.transfer_leaders.take() else {
            return;
        };
        self.leaving.0.trigger();
        let config = self.state.config().config().base;
        let limit = config.server.graceful_shutdown_timeout.0;
        match self.runtime.timer.timeout(limit, transfer_leaders).await {
            Ok(0) => {}
            Ok(regions) => tracing::info!(regions, "transferred leaders to other stores"),
            Err(_) => tracing::info!(
                ?limit,
                "timed out transferring leaders, continuing shutdown"
            ),
        }
    }

    /// Runs the shutdown sequence, skipping components that were never started.
    pub(super) async fn stop(mut self) {
        self.state.serving.store(false, Ordering::Relaxed);
        self.state.standing.lock().take();
        // The change handlers hold references to the components that are about to stop.
        self.state.config().close();

        // The requests of the API may need this store, which still serves meanwhile.
        let server_config = self.state.config().config().base.server;
        let limit = server_config.graceful_shutdown_timeout.0;
        let api_drained = OptionFuture::from(self.api.take().map(|api| api.shutdown(limit)));
        join(api_drained, self.transfer_leaders()).await;

        if let Some(server) = &mut self.server {
            server.drain().await;
        }
        if let Some(gc) = self.gc.take() {
            gc.stop(&self.runtime).await;
        }
        if let Some(close_engine) = self.close_engine.take() {
            let closed = self.runtime.timer.timeout(CLOSE_MAX, close_engine);
            if closed.await.is_err() {
                tracing::warn!(limit = ?CLOSE_MAX, "timed out closing the engine, continuing shutdown");
            }
        }
        self.state.forget_regions();
        self.state.stored_timestamps.release_engine().await;
        drop(self.heartbeats.take());
        drop(self.transport.take());
        if let Some(server) = self.server.take() {
            server.shutdown().await;
        }
        if let Some(port) = self.peer_port.take() {
            port.close(&self.runtime).await;
        }
        for pool in self.pools.drain(..) {
            pool.shutdown();
        }
        if let Some(pd_client) = self.pd_client.take() {
            pd_client.close();
        }
        if !self.directory_tasks.is_empty() {
            join_all(self.directory_tasks.drain(..)).await;
            self.state.cluster_file.generations.save_reports();
        }
        if let Some(pd_server) = self.pd_server.take() {
            pd_server.shutdown();
        }
        self.threads.end(&self.runtime).await;
        if let Some(status) = self.status.take() {
            status.shutdown().await;
        }
        self.runtime.shutdown();
    }
}

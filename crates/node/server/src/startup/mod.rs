//! The start of a node. [`start`] lists the stages, and each has a file.
//!
//! A stage returns what the next ones need. Whatever it leaves running, it adds to the node's
//! shutdown sequence at once, so a start that fails is undone like a shutdown.

mod admission;
mod cluster;
mod disk;
mod duplicate_store;
mod embedded_pd;
mod first_region;
mod in_service;
mod links;
mod pd_link;
mod ports;
mod regions;
mod reservation;
mod serve;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use data_dir::Identity;
use data_files::DataFiles;
use kv::OnFatal;
use node_config::Config;
use service::SlowLog;
use store_tasks::{NodeContext, start_scrub};

pub(crate) use self::reservation::Reservation;
use crate::Result;
use crate::features::{Services, http_api};
use crate::grpc::GrpcThreads;
use crate::node::Addrs;
use crate::status::{HeapProfiler, NodeState};

/// What the program that runs a node supplies, beside the configuration.
pub(crate) struct Extensions {
    pub(crate) services: Services,
    pub(crate) on_fatal: OnFatal,
    pub(crate) log: Option<Arc<logger::Guard>>,
    pub(crate) heap: Option<Arc<dyn HeapProfiler>>,
}

/// What a node that serves tells its program.
pub(crate) struct Started {
    pub(crate) addrs: Addrs,
    pub(crate) api_addr: Option<SocketAddr>,
    pub(crate) identity: Identity,
}

/// What all stages use.
struct Startup<'a> {
    node: &'a NodeContext,
    state: &'a Arc<NodeState>,
    config: &'a Config,
    threads: GrpcThreads,
    on_fatal: OnFatal,
    /// When the start began, in seconds since 1970.
    start_time: u64,
}

impl Startup<'_> {
    /// Returns the way to open files with user data. It has the data keys once those are open.
    fn data_files(&self) -> DataFiles {
        match self.state.encryption.get() {
            Some(encryption) => encryption.data_files(),
            // The directory has no keys, or `open_data_keys` is still checking its plain files.
            None => DataFiles::plain(),
        }
    }
}

/// Starts a node, and returns when it serves.
pub(crate) async fn start(
    node: &NodeContext,
    state: &Arc<NodeState>,
    extensions: Extensions,
) -> Result<Started> {
    let config = &node.controller.config();
    let startup = &Startup {
        node,
        state,
        config,
        threads: GrpcThreads::start("grpc", config.server.grpc_threads(), node),
        on_fatal: extensions.on_fatal,
        start_time: node.runtime.clock.unix_millis() / 1000,
    };
    warn_of_excess_memory(config);
    let slow_log = follow_log_settings(startup, extensions.log);

    // 1. Take the addresses, so that one in use stops the start before it changes anything.
    let grpc_ports = ports::reserve_grpc_ports(startup)?;
    let api_port = http_api::reserve_port(config)?;

    // 2. Open the disk. From here on, the status server reports how far the start has come.
    disk::open_data_keys(startup).await?;
    let status_addr = ports::start_status_server(startup, extensions.heap)?;
    let kv_engine = disk::open_kv_engine(startup).await?;

    // 3. Join the cluster: find PD, get an identity, and check that neither is an old copy.
    let pd = cluster::connect_pd(startup).await?;
    let addrs = grpc_ports.addrs(config, status_addr, &pd.endpoints);
    let member = cluster::join_cluster(startup, &pd, &kv_engine, &addrs, &grpc_ports).await?;

    // 4. Start the regions, and report them to PD.
    let regions = regions::start_regions(startup, &pd, member, kv_engine, &grpc_ports).await?;

    // 5. Serve clients and other stores.
    let links = links::listen(&regions.store, state, status_addr.map(|addr| addr.port()));
    let store = serve::serve(
        startup,
        regions,
        grpc_ports,
        links,
        extensions.services,
        slow_log,
    )?;
    let identity = in_service::wait_for_first_region(&store, &pd).await?;

    let api_addr = match api_port {
        Some(port) => Some(http_api::start(node, &startup.threads, port, &pd.client)?),
        None => None,
    };

    // 6. Nothing can reject the node any more.
    start_scrub(&store);
    in_service::enter_service(startup, &store, &pd).await;
    state.serving.store(true, Ordering::Relaxed);

    Ok(Started {
        addrs,
        api_addr,
        identity,
    })
}

fn warn_of_excess_memory(config: &Config) {
    let memory = config.memory_plan();

    if memory.total() > memory.limit {
        tracing::warn!(
            ?memory,
            "configured memory budgets exceed memory-usage-limit"
        );
    }
}

/// Returns the slow log. Both it and `log` follow online changes.
fn follow_log_settings(startup: &Startup<'_>, log: Option<Arc<logger::Guard>>) -> SlowLog {
    let controller = &startup.node.controller;

    if let Some(log) = log {
        controller.subscribe(&["log.level", "security.redact-info-log"], move |config| {
            log.set_level(config.log.level);
            logger::set_redact_mode(config.security.redact_mode());
        });
    }

    let slow_log = SlowLog::default();
    slow_log.set_threshold(startup.config.slow_log_threshold.0);

    let changed = slow_log.clone();
    controller.subscribe(&["slow-log-threshold"], move |config| {
        changed.set_threshold(config.slow_log_threshold.0);
    });
    slow_log
}

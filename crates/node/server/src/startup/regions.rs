//! The stage that starts the regions of a store, registers the store with PD, and keeps PD
//! informed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_control::GrpcControl;
use engine_rocks::RocksEngine;
use futures::FutureExt as _;
use futures::channel::mpsc::{UnboundedReceiver, unbounded};
use pd_client::{PdClient as _, RpcClient};
use raftkv::RaftEngine;
use security::Gate;
use store_tasks::{
    FeedReports, HeartbeatSources, RegionEvent, ShutdownPhase, StoreContext, start_disk_watch,
    start_heartbeats, start_stale_peer_checks,
};

use super::cluster::{Member, Pd};
use super::pd_link::{retry_until_pd_has_timestamps, retry_until_pd_responds};
use super::ports::GrpcPorts;
use super::{Startup, admission};
use crate::Result;
use crate::features::access_control;
use crate::regions::{self, RegionParts};

/// How long shutdown waits for the engine to complete admitted writes. Without a quorum they may
/// never complete.
const CLOSE_MAX: Duration = Duration::from_secs(10);

/// A store whose regions run, but which serves no request yet.
pub(super) struct RunningRegions<'a> {
    pub(super) store: StoreContext<'a, RocksEngine>,
    pub(super) events: UnboundedReceiver<RegionEvent>,
    /// The change feed fills it in, and the heartbeats read it.
    pub(super) feed_reports: FeedReports,
}

pub(super) async fn start_regions<'a>(
    startup: &Startup<'a>,
    pd: &Pd,
    member: Member,
    engine: RocksEngine,
    ports: &GrpcPorts,
) -> Result<RunningRegions<'a>> {
    let node = startup.node;

    // The search for stored timestamps reads the Raft log, which the regions are about to open.
    startup.state.stored_timestamps.release_log().await;

    let (event_sender, events) = unbounded();
    let raft_threads = match &ports.peer {
        Some(port) => &port.threads,
        None => &startup.threads,
    };
    let regions = regions::start(RegionParts {
        node,
        config: startup.config,
        identity: &member.identity,
        engine,
        data_files: startup.data_files(),
        concurrency: member.concurrency.clone(),
        pd: Arc::new(pd.client.clone()),
        env: Arc::downgrade(&raft_threads.env()),
        events: event_sender,
        on_fatal: startup.on_fatal.clone(),
    })?;
    close_at_shutdown(startup, &regions);
    show_in_status(startup, &regions);

    let register = || pd.client.put_store(member.description.clone());
    retry_until_pd_responds(&node.runtime, register)
        .await
        .map_err(admission::explain)?;
    catch_up_on_access_policy(startup, &pd.client).await?;

    let store = StoreContext {
        node,
        config: startup.config,
        identity: member.identity,
        regions,
        concurrency: member.concurrency,
        pd: pd.client.clone(),
    };
    start_disk_watch(&store);
    start_stale_peer_checks(&store);

    let feed_reports = FeedReports::default();
    let sources = HeartbeatSources {
        registered: member.description,
        feed_reports: feed_reports.clone(),
        encryption: startup.state.encryption.get().cloned(),
        local_tso: pd.local_tso(),
    };
    start_heartbeats(&store, sources);

    Ok(RunningRegions {
        store,
        events,
        feed_reports,
    })
}

/// Makes the shutdown transfer the leaders of `regions`, and later close them.
fn close_at_shutdown(startup: &Startup<'_>, regions: &RaftEngine<RocksEngine>) {
    let node = startup.node;

    let leaving = regions.clone();
    let timer = node.runtime.timer.clone();
    let limit = startup.config.server.graceful_shutdown_timeout.0;
    node.shutdown.on(ShutdownPhase::Leave, async move {
        match timer.timeout(limit, leaving.transfer_all_leaders()).await {
            Ok(0) => {}
            Ok(regions) => tracing::info!(regions, "transferred leaders to other stores"),
            Err(_) => tracing::info!(
                ?limit,
                "timed out transferring leaders, continuing shutdown"
            ),
        }
    });

    let closing = regions.clone();
    let timer = node.runtime.timer.clone();
    node.shutdown.on(ShutdownPhase::CloseRegions, async move {
        if timer.timeout(CLOSE_MAX, closing.close()).await.is_err() {
            tracing::warn!(limit = ?CLOSE_MAX, "timed out closing the engine, continuing shutdown");
        }
    });
}

/// Lets the status server look up `regions` until they are closed.
fn show_in_status(startup: &Startup<'_>, regions: &RaftEngine<RocksEngine>) {
    let regions = regions.clone();
    startup.state.set_regions(move |id| {
        let region = regions.region(id)?;
        Some((region, regions.region_status(id).boxed()))
    });

    let state = startup.state.clone();
    let forget = async move { state.forget_regions() };
    startup.node.shutdown.on(ShutdownPhase::StopTasks, forget);
}

async fn catch_up_on_access_policy(startup: &Startup<'_>, pd: &RpcClient) -> Result<()> {
    let node = startup.node;
    if !node.security.is_enabled() {
        return Ok(());
    }

    let gate = Gate::of(&node.security);
    let env = startup.threads.env();
    let control = GrpcControl::new(pd.cluster_id(), node.security.clone(), &env);

    let attempt = || access_control::catch_up(&gate, pd, &control, &node.runtime);
    retry_until_pd_has_timestamps(node, pd, attempt).await?;

    startup.state.lacks_policy.store(false, Ordering::Relaxed);
    Ok(())
}

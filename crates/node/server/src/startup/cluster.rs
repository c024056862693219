//! The stage in which a store finds PD and becomes a member of its cluster. It waits for an
//! unreachable PD without a limit.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster_control::extension::Extension as _;
use concurrency_manager::{ConcurrencyManager, LocalTso};
use data_dir::{Identity, PdLocation, bootstrap, check_pd};
use engine_rocks::{RocksEngine, Role};
use engine_traits::KvEngine;
use kvproto::metapb::{Store, StoreLabel};
use node_config::{COMPATIBLE_VERSION, Config};
use pd_client::{PdClient as _, RpcClient};
use pd_group::Host as _;
use store_tasks::{ShutdownPhase, first_max_ts_limit, load_safe_point};

use super::Startup;
use super::admission::{self, Admission};
use super::embedded_pd::EmbeddedPd;
use super::pd_link::{PdLink, retry_until_pd_has_timestamps, retry_until_pd_responds};
use super::ports::GrpcPorts;
use crate::Result;
use crate::features::floors;
use crate::node::Addrs;

/// The PD of a node.
pub(super) struct Pd {
    pub(super) client: RpcClient,
    pub(super) endpoints: Vec<String>,
    /// `None` if PD runs separately.
    pub(super) embedded: Option<Arc<pd_group::Server>>,
}

impl Pd {
    pub(super) fn location(&self) -> PdLocation {
        match self.embedded {
            Some(_) => PdLocation::Embedded,
            None => PdLocation::Separate,
        }
    }

    /// Returns the means to read the TSO of the embedded PD without an RPC.
    pub(super) fn local_tso(&self) -> Option<LocalTso> {
        let handle = self.embedded.as_ref()?.online_settings();

        Some(Box::new(move || handle.latest_timestamp().map(Into::into)))
    }
}

/// A store that its cluster has admitted.
pub(super) struct Member {
    pub(super) identity: Identity,
    /// What the store registers with PD.
    pub(super) description: Store,
    /// It knows `max_ts` and the safe point.
    pub(super) concurrency: ConcurrencyManager,
}

/// Starts the embedded PD unless PD runs separately, and connects to the leader.
pub(super) async fn connect_pd(startup: &Startup<'_>) -> Result<Pd> {
    let config = startup.config;
    let shutdown = &startup.node.shutdown;

    let mut endpoints = config.pd.endpoints.clone();
    let mut embedded = None;

    if endpoints.is_empty() {
        let path = startup.node.data_dir.pd();
        let engine = RocksEngine::open_as(
            &path,
            &Config::pd_engine(),
            Role::Standalone,
            startup.data_files(),
        )?;

        let opener = EmbeddedPd { startup };
        let server = Arc::new(opener.open(engine).await?);

        endpoints = opener.endpoints(&server);
        embedded = Some(server.clone());
        shutdown.on(ShutdownPhase::StopEmbeddedPd, async move {
            server.shutdown();
        });
    } else if !config.replication.is_empty() || !config.schedule.is_empty() {
        tracing::warn!(
            "[replication] and [schedule] have no effect with pd.endpoints: put them into the file of pd-server"
        );
    }

    let link = pd_link(startup, &endpoints, embedded.as_deref());
    let client = link.connect().await?;
    startup.state.pd.store(true, Ordering::Relaxed);

    let closed = client.clone();
    shutdown.on(ShutdownPhase::ClosePdClient, async move { closed.close() });

    Ok(Pd {
        client,
        endpoints,
        embedded,
    })
}

pub(super) fn pd_link<'a>(
    startup: &Startup<'a>,
    endpoints: &'a [String],
    embedded: Option<&pd_group::Server>,
) -> PdLink<'a> {
    let node = startup.node;
    let file = &node.cluster_file;

    PdLink {
        cluster_id: file.identity().map(|(cluster_id, _)| cluster_id),
        configured: endpoints,
        embedded_cluster_id: embedded.map(pd_group::Server::cluster_id),
        remembered: file.pd_urls(),
        serves_http_api: !startup.config.api.addr.is_empty(),
        security: &node.security,
        env: startup.threads.env(),
        runtime: &node.runtime,
    }
}

/// Gives the store its identity, and gets from PD what its readers need.
pub(super) async fn join_cluster(
    startup: &Startup<'_>,
    pd: &Pd,
    engine: &impl KvEngine,
    addrs: &Addrs,
    ports: &GrpcPorts,
) -> Result<Member> {
    let node = startup.node;
    let runtime = &node.runtime;

    let mut description = describe_store(startup, addrs, ports);
    admission::profile(startup.config, pd.embedded.as_deref()).attach(&mut description);

    let identity = admit(startup, pd, engine, &description).await?;
    description.set_id(identity.store_id);

    // Either the data directory or PD may have returned to a copy.
    floors::cover_stored_timestamps(startup.state, &runtime.clock).await;

    let file = &node.cluster_file;
    let check_store = || {
        let generations = &file.generations;
        generations.check(identity.store_id, engine, &pd.client, pd.location())
    };
    retry_until_pd_has_timestamps(node, &pd.client, check_store).await?;
    retry_until_pd_has_timestamps(node, &pd.client, || check_pd(file, &pd.client, runtime)).await?;

    let load = || load_max_ts(startup, pd);
    let concurrency = retry_until_pd_has_timestamps(node, &pd.client, load).await?;

    let format = startup.config.storage.format();
    let load = || load_safe_point(&pd.client, &concurrency, format);
    retry_until_pd_responds(runtime, load).await?;

    Ok(Member {
        identity,
        description,
        concurrency,
    })
}

/// Returns the metadata of the store. A new store has the id 0.
fn describe_store(startup: &Startup<'_>, addrs: &Addrs, ports: &GrpcPorts) -> Store {
    let mut store = Store::default();

    if let Some((_, store_id)) = startup.node.cluster_file.identity() {
        store.set_id(store_id);
    }

    let peer_address = match &ports.peer {
        Some(port) => &port.advertised,
        None => &addrs.advertised,
    };
    store.set_address(addrs.advertised.clone());
    store.set_peer_address(peer_address.clone());
    store.set_status_address(addrs.advertised_status.clone());

    store.set_git_hash(diagnostics::REVISION.to_owned());
    store.set_version(raftstore::store_version(COMPATIBLE_VERSION));
    store.set_start_timestamp(i64::try_from(startup.start_time).unwrap_or(i64::MAX));
    if let Ok(program) = std::env::current_exe()
        && let Some(dir) = program.parent()
    {
        store.set_deploy_path(dir.display().to_string());
    }

    for (key, value) in &startup.config.server.labels {
        let mut label = StoreLabel::default();
        label.set_key(key.clone());
        label.set_value(value.clone());
        store.mut_labels().push(label);
    }
    store
}

/// Checks the store against the other stores, and bootstraps it if it is new.
async fn admit(
    startup: &Startup<'_>,
    pd: &Pd,
    engine: &impl KvEngine,
    description: &Store,
) -> Result<Identity> {
    let node = startup.node;
    let format = startup.config.storage.format();
    let admission = Admission {
        pd: &pd.client,
        security: &node.security,
        env: startup.threads.env(),
        data_dir: node.data_dir.path(),
        embeds_pd: pd.embedded.is_some(),
    };

    let attempt = || async {
        let mut store = description.clone();
        admission.check(&store).await?;

        let is_new = store.get_id() == 0;
        let identity = bootstrap(engine, &pd.client, &mut store, format).await?;
        if is_new && identity.region.get_id() == 0 {
            // Another store may have bootstrapped the cluster since the first check.
            admission.check(&store).await?;
        }
        Result::Ok(identity)
    };
    let identity = retry_until_pd_responds(&node.runtime, attempt)
        .await
        .map_err(admission::explain)?;

    node.cluster_file
        .set_identity(identity.cluster_id, identity.store_id);
    Ok(identity)
}

/// Returns a concurrency manager whose `max_ts` is above all reads before this start.
async fn load_max_ts(startup: &Startup<'_>, pd: &Pd) -> Result<ConcurrencyManager> {
    let now = pd.client.get_tso(1).await?;
    startup.node.cluster_file.raise_tso(now.physical());

    let max_ts = &startup.config.storage.storage.max_ts;
    let concurrency = ConcurrencyManager::with_action(now, max_ts.action_on_invalid_update.into());
    concurrency.set_max_ts_limit(first_max_ts_limit(now, max_ts.max_drift.0));
    Ok(concurrency)
}

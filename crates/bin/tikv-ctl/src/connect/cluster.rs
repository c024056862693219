//! gRPC access to PD and the stores, for information that `client` does not expose. The output
//! formats for stores and regions are in `placement`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use grpcio::{CallOption, Channel, EnvBuilder, Environment};
use kvproto::kvrpcpb::{self, Context};
use kvproto::tikvpb::TikvClient;
use kvproto::{metapb, pdpb};
use pd_client::{PdClient as _, RegionWithLeader, RpcClient};
use runtime::Runtime;
use security::{Dial, Recipient, Security};
use serde_json::Value;
use txn_types::TimeStamp;

use crate::connect::pd_http::why_no_leader;
use crate::connect::status::{Request, Status};
use crate::flags::Target;

/// Maximum number of attempts for a request that fails with a region error.
pub(crate) const ATTEMPTS: usize = 3;

/// A connection to PD, and the settings for connecting to stores.
pub(crate) struct Cluster {
    pd: RpcClient,
    env: Arc<Environment>,
    security: Security,
    timeout: Duration,
    /// Runs the timers of `pd`.
    _runtime: Runtime,
}

impl Cluster {
    pub(crate) async fn connect(target: &Target) -> anyhow::Result<Cluster> {
        let runtime = Runtime::system("ctl", 1).context("failed to start a thread")?;
        let env = Arc::new(EnvBuilder::new().name_prefix("ctl").cq_count(1).build());
        let security = Security::new(&certificates(target))?;
        let config = pd_client::Config {
            request_timeout: target.timeout.0,
            connect_timeout: target.timeout.0,
            ..pd_client::Config::new(target.pd.clone())
        };
        let pd = RpcClient::connect(config, security.clone(), env.clone(), &runtime);
        let pd = pd.await.with_context(|| {
            let pd = target.pd.join(",");
            why_no_leader(target).unwrap_or_else(|| {
                format!("failed to reach PD at {pd}; check {}", target.pd_source())
            })
        })?;
        Ok(Cluster {
            pd,
            env,
            security,
            timeout: target.timeout.0,
            _runtime: runtime,
        })
    }

    /// Returns the members of PD.
    pub(crate) fn pd_members(&self) -> Vec<pdpb::Member> {
        self.pd.members().take_members().into_vec()
    }

    /// Returns the stores that are not tombstones, ordered by id.
    pub(crate) async fn stores(&self) -> anyhow::Result<Vec<metapb::Store>> {
        let mut stores = self.pd.get_all_stores(true).await?;
        stores.sort_by_key(metapb::Store::get_id);
        Ok(stores)
    }

    /// Returns a store and the statistics of its last store heartbeat.
    pub(crate) async fn store(
        &self,
        id: u64,
    ) -> anyhow::Result<(metapb::Store, kvproto::pdpb::StoreStats)> {
        let found = self.pd.get_store(id).await;
        found.with_context(|| format!("store {id}"))
    }

    /// Returns the status server of the only store. Fails if there is none or more than one.
    pub(crate) async fn only_status_server(&self, target: &Target) -> anyhow::Result<Status> {
        let mut stores = self.stores().await?;
        stores.retain(|store| !store.get_status_address().is_empty());

        let addresses = Vec::from_iter(stores.iter().map(metapb::Store::get_status_address));
        match &stores[..] {
            [store] => self.status_server(target, store),
            [] => bail!("no store advertises a status address; pass --status-addr"),
            _ => bail!(
                "the cluster has several stores: choose one with --status-addr from {}",
                addresses.join(", ")
            ),
        }
    }

    /// Returns the status server of a store. Fails if another server has taken its address over.
    pub(crate) fn status_server(
        &self,
        target: &Target,
        store: &metapb::Store,
    ) -> anyhow::Result<Status> {
        let address = store.get_status_address();
        ensure!(
            !address.is_empty(),
            "it has no status server: set server.status-addr"
        );

        let server = Status::new(target, address)?;
        let body = server.send(&Request::Get, "/status")?.unwrap_or_default();
        let identity: Value = serde_json::from_str(&body).unwrap_or_default();

        // TiKV does not say which store it is.
        if let Some(store_id) = identity.get("store_id") {
            ensure!(
                *store_id == store.get_id() && identity["cluster_id"] == self.pd.cluster_id(),
                "the server at {address} is not store {} of this cluster, or is still starting",
                store.get_id()
            );
        }
        Ok(server)
    }

    /// Returns the region that contains `key`, which is encoded like a region boundary.
    pub(crate) async fn region_of(&self, key: &[u8]) -> anyhow::Result<RegionWithLeader> {
        let region = self.pd.get_region(key.to_vec()).await?;
        region.context("PD has no region for this key")
    }

    /// Returns a new timestamp from PD.
    pub(crate) async fn now(&self) -> anyhow::Result<TimeStamp> {
        Ok(self.pd.get_tso(1).await?)
    }

    /// Returns a new id from PD.
    pub(crate) async fn new_id(&self) -> anyhow::Result<u64> {
        Ok(self.pd.alloc_id(1).await?)
    }

    /// Returns the key prefix of a keyspace. `mode` is `r` for raw keys and `x` for transactional
    /// keys.
    pub(crate) async fn keyspace_prefix(&self, mode: u8, name: &str) -> anyhow::Result<Vec<u8>> {
        let keyspace = self.pd.load_keyspace(name).await;
        let id = keyspace
            .with_context(|| format!("keyspace {name}"))?
            .get_id();
        let [_, high, middle, low] = id.to_be_bytes();
        Ok(vec![mode, high, middle, low])
    }

    /// Returns call options with the request timeout.
    pub(crate) fn call_options(&self) -> CallOption {
        CallOption::default().timeout(self.timeout)
    }

    /// Opens a gRPC channel to a store.
    pub(crate) fn channel(&self, store: &metapb::Store) -> Channel {
        let recipient = Recipient::server(self.pd.cluster_id(), store.get_id());

        Dial::new(self.env.clone(), recipient).open(&self.security, store.get_address())
    }

    /// Returns a client for the store of a region's leader, and the request context for it.
    pub(crate) async fn leader(
        &self,
        region: &RegionWithLeader,
    ) -> anyhow::Result<(TikvClient, Context)> {
        let leader = region.leader.as_ref();
        let leader = leader.or_else(|| region.region.get_peers().first());
        let peer = leader.context("the region has no peers")?;
        let (store, _) = self.store(peer.get_store_id()).await?;
        let channel = self.channel(&store);
        let mut context = Context::default();
        context.set_region_id(region.region.get_id());
        context.set_region_epoch(region.region.get_region_epoch().clone());
        context.set_peer(peer.clone());
        context.set_priority(kvrpcpb::CommandPri::High);
        Ok((TikvClient::new(channel), context))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.pd.close();
    }
}

pub(super) fn certificates(target: &Target) -> security::Config {
    let text = |path: &Option<std::path::PathBuf>| {
        path.as_ref()
            .map(|path| path.display().to_string())
            .unwrap_or_default()
    };
    security::Config {
        ca_path: text(&target.ca_path),
        cert_path: text(&target.cert_path),
        key_path: text(&target.key_path),
        ..security::Config::default()
    }
}

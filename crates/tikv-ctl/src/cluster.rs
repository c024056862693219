//! The placement driver and the stores: what the published client does not show.
//! How stores and regions are printed is in `placement`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use grpcio::{CallOption, Channel, ChannelBuilder, EnvBuilder, Environment};
use kvproto::kvrpcpb::{self, Context};
use kvproto::metapb;
use kvproto::tikvpb::TikvClient;
use pd_client::{PdClient as _, RegionWithLeader, RpcClient};
use runtime::Runtime;
use security::Security;
use txn_types::TimeStamp;

use crate::flags::Target;
use crate::pd_http::why_no_leader;

/// How often a request goes out again after the region moved.
pub(crate) const ATTEMPTS: usize = 3;

/// A connection to the placement driver, and what it takes to reach stores.
pub(crate) struct Cluster {
    pd: RpcClient,
    env: Arc<Environment>,
    security: Security,
    timeout: Duration,
    /// Drives the timers of `pd`.
    _runtime: Runtime,
}

impl Cluster {
    pub(crate) async fn connect(target: &Target) -> anyhow::Result<Cluster> {
        let runtime = Runtime::system("ctl", 1).context("cannot start a thread")?;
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
                format!("cannot reach a placement driver at {pd}; --pd names it")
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

    /// The stores that are not buried, in the order of their ids.
    pub(crate) async fn stores(&self) -> anyhow::Result<Vec<metapb::Store>> {
        let mut stores = self.pd.get_all_stores(true).await?;
        stores.sort_by_key(metapb::Store::get_id);
        Ok(stores)
    }

    /// What a store last said of itself.
    pub(crate) async fn store(
        &self,
        id: u64,
    ) -> anyhow::Result<(metapb::Store, kvproto::pdpb::StoreStats)> {
        let found = self.pd.get_store(id).await;
        found.with_context(|| format!("store {id}"))
    }

    /// The status address of the only store there is.
    pub(crate) async fn only_status_address(&self) -> anyhow::Result<String> {
        let stores = self.stores().await?;
        let addresses: Vec<_> = stores
            .iter()
            .map(metapb::Store::get_status_address)
            .filter(|address| !address.is_empty())
            .collect();
        match addresses[..] {
            [address] => Ok(address.to_owned()),
            [] => bail!("no store has told a status address; --status-addr names one"),
            _ => bail!(
                "the cluster has several stores: choose one with --status-addr from {}",
                addresses.join(", ")
            ),
        }
    }

    /// The region that holds `key`, which is in the form of region boundaries.
    pub(crate) async fn region_of(&self, key: &[u8]) -> anyhow::Result<RegionWithLeader> {
        let region = self.pd.get_region(key.to_vec()).await?;
        region.context("the placement driver knows no region for this key")
    }

    /// The moment, as the placement driver counts it.
    pub(crate) async fn now(&self) -> anyhow::Result<TimeStamp> {
        Ok(self.pd.get_tso(1).await?)
    }

    /// The region in front of the one that holds `key`.
    pub(crate) async fn region_before(&self, key: &[u8]) -> anyhow::Result<RegionWithLeader> {
        let region = self.pd.get_prev_region(key.to_vec()).await?;
        region.context("the placement driver knows no region in front of this key")
    }

    /// What stands in front of the keys of a keyspace: of raw ones by `mode` `r`, of those of transactions by `x`.
    pub(crate) async fn keyspace_prefix(&self, mode: u8, name: &str) -> anyhow::Result<Vec<u8>> {
        let keyspace = self.pd.load_keyspace(name).await;
        let id = keyspace
            .with_context(|| format!("keyspace {name}"))?
            .get_id();
        let [_, high, middle, low] = id.to_be_bytes();
        Ok(vec![mode, high, middle, low])
    }

    /// How long a request may take.
    pub(crate) fn call_options(&self) -> CallOption {
        CallOption::default().timeout(self.timeout)
    }

    /// The way to a store.
    pub(crate) fn channel(&self, store: &metapb::Store) -> Channel {
        let builder = ChannelBuilder::new(self.env.clone());
        self.security.channel(builder, store.get_address())
    }

    /// The store that leads a region, and the envelope of a request to it.
    pub(crate) async fn leader(
        &self,
        region: &RegionWithLeader,
    ) -> anyhow::Result<(TikvClient, Context)> {
        let leader = region.leader.as_ref();
        let leader = leader.or_else(|| region.region.get_peers().first());
        let peer = leader.context("a region without peers")?;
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

fn certificates(target: &Target) -> security::Config {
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

//! Three servers with three replicas of all data. The data is in one region, as etcd has one log.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use grpcio::Environment;
use kvproto::metapb::PeerRole;
use kvproto::pdpb;
use kvproto::tikvpb::TikvClient;
use test_cluster::TikvServer;
use tokio::runtime::Runtime;

use super::Keyspace;
use super::ready::until;
use super::tikv::{CONFIG, Tikv, load};
use crate::client::{CONNECTIONS, Connections, connect};

/// How long PD may take to add a peer on every store.
const TIMEOUT: Duration = Duration::from_secs(120);
const STORES: usize = 3;
/// The clients know only the regions that they have made.
pub(super) const NO_SPLITS: &str =
    "[coprocessor]\nregion-split-size = '32GiB'\nregion-max-size = '48GiB'";
pub(crate) const NO_LOAD_SPLITS: &str = "[split]\nqps-threshold = 0\nbyte-threshold = '0B'";

impl Tikv {
    /// Starts three servers and writes all keys. The connections lead to the region leader.
    pub(crate) fn start_three(tokio: &Runtime, env: &Arc<Environment>) -> anyhow::Result<Tikv> {
        let server = || {
            TikvServer::builder()
                .with_api()
                .config(NO_SPLITS)
                .config(NO_LOAD_SPLITS)
        };
        let builder = server().config(CONFIG).one_region();
        let first = tokio.block_on(builder.any_pd_peer_port().start())?;
        let pd_endpoints = first.pd_endpoints().join(",");
        let mut others = Vec::new();
        for _ in 1..STORES {
            let builder = server().pd_endpoints(&pd_endpoints);
            others.push(tokio.block_on(builder.start())?);
        }
        let client = pdpb::PdClient::new(connect(env, &pd_endpoints));
        until_replicated(&client, b"", STORES)?;
        let tikv = Tikv::over(first, env, true)?;
        let client = TikvClient::new(tikv.connections.channel(0));
        load(&client, &tikv.keyspace).context("failed to load the data")?;
        // Reads need a timestamp from after the load.
        let mut tikv = Tikv::over(tikv.into_server(), env, true)?;
        tikv.others = others;
        Ok(tikv)
    }

    /// Returns connections to a follower of the region, and the requests for its peer.
    pub(crate) fn follower(
        &self,
        env: &Arc<Environment>,
    ) -> anyhow::Result<(Connections, Keyspace)> {
        let (pd, server) = (pdpb::PdClient::new(self.pd.channel(0)), self.others.first());
        let address = server
            .context("there is no other server")?
            .client_address()
            .to_string();
        let mut request = pdpb::GetAllStoresRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);
        let mut stores = pd.get_all_stores(&request)?.take_stores().into_iter();
        let store = stores
            .find(|it| it.get_address() == address)
            .context("unknown store")?;
        let mut request = pdpb::GetRegionRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);
        let mut peers = pd
            .get_region(&request)?
            .take_region()
            .take_peers()
            .into_iter();
        let peer = peers.find(|it| it.get_store_id() == store.get_id());
        let peer = peer.context("the store has no peer")?;
        let keyspace = self.keyspace.with_context(|it| it.set_peer(peer));
        Ok((Connections::open(env, &address, CONNECTIONS), keyspace))
    }

    /// Returns the process id of each server.
    pub(crate) fn cluster_pids(&self) -> Vec<u32> {
        let others = self.others.iter().map(TikvServer::pid);
        others.chain([self.pid()]).collect()
    }
}

/// Waits until the region of the key has `count` voters and no pending peer.
pub(super) fn until_replicated(
    client: &pdpb::PdClient,
    key: &[u8],
    count: usize,
) -> anyhow::Result<()> {
    let members = client.get_members(&pdpb::GetMembersRequest::default())?;
    let mut request = pdpb::GetRegionRequest::default();
    let cluster_id = members.get_header().get_cluster_id();
    request.mut_header().set_cluster_id(cluster_id);
    request.set_region_key(key.to_vec());
    until(TIMEOUT, || {
        let found = client.get_region(&request).context("GetRegion")?;
        let peers = found.get_region().get_peers().iter();
        let voters = peers.filter(|peer| peer.get_role() == PeerRole::Voter);
        let is_done = voters.count() == count && found.get_pending_peers().is_empty();
        let missing = || format!("there are not {count} replicas: {found:?}");
        Ok(is_done.then_some(()).ok_or_else(missing))
    })
}

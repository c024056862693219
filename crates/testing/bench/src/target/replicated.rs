//! Three servers with three replicas of all data. The data is in one region, as etcd has one log.

use std::sync::Arc;

use anyhow::Context;
use grpcio::Environment;
use kvproto::pdpb;
use kvproto::tikvpb::TikvClient;
use test_cluster::{Cluster, TikvServer};
use tokio::runtime::Runtime;

use super::Keyspace;
use super::tikv::{CONFIG, Tikv, load};
use crate::client::{CONNECTIONS, Connections};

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
        let first = server().config(CONFIG).one_region();
        let mut others = tokio
            .block_on(Cluster::start_with_one_pd(first, server))?
            .servers;

        let tikv = Tikv::over(others.remove(0), env, true)?;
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

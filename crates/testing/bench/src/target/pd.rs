//! A gRPC client of PD, for the set-up of a cluster and for the TSO load.

use std::net::SocketAddr;

use anyhow::Context as _;
use futures::{SinkExt as _, StreamExt as _};
use grpcio::WriteFlags;
use kvproto::pdpb;
use txn_types::TimeStamp;

use crate::client::Connections;
use crate::lab::Lab;

/// More than the transactions of a load take until PD's clock moves on.
const RESERVED_TIMESTAMPS: u32 = 100_000;

pub(crate) struct Pd {
    pub(crate) connections: Connections,
    pub(crate) cluster_id: u64,
    client: pdpb::PdClient,
}

impl Pd {
    pub(super) fn connect(lab: &Lab, address: SocketAddr) -> anyhow::Result<Pd> {
        let connections = Connections::open(&lab.env, address);
        let client = pdpb::PdClient::new(connections.channel(0));
        let members = client.get_members(&pdpb::GetMembersRequest::default());

        Ok(Pd {
            cluster_id: members.context("GetMembers")?.get_header().get_cluster_id(),
            connections,
            client,
        })
    }

    /// Returns the region of `key`, and its leader.
    pub(super) fn region(&self, key: Vec<u8>) -> anyhow::Result<pdpb::GetRegionResponse> {
        let mut request = pdpb::GetRegionRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);
        request.set_region_key(key);

        self.client.get_region(&request).context("GetRegion")
    }

    /// Returns the store id of the leader of each region from `start_key` on.
    pub(super) async fn leader_stores(&self, start_key: Vec<u8>) -> anyhow::Result<Vec<u64>> {
        let mut request = pdpb::ScanRegionsRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);
        request.set_start_key(start_key);

        let response = self.client.scan_regions_async(&request)?.await?;
        let leaders = response.get_regions().iter().map(pdpb::Region::get_leader);
        Ok(leaders.map(|leader| leader.get_store_id()).collect())
    }

    /// Returns the id of the store that serves clients at `address`.
    pub(super) fn store_id(&self, address: SocketAddr) -> anyhow::Result<u64> {
        let mut request = pdpb::GetAllStoresRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);

        let mut stores = self.client.get_all_stores(&request)?.stores.into_iter();
        let store = stores.find(|store| store.get_address() == address.to_string());
        Ok(store.context("PD does not know the store")?.get_id())
    }

    /// Allocates a block of timestamps, and returns the first. The loads count up from it.
    ///
    /// A store delays a commit at a timestamp that PD has not reached, or declines its 1PC. PD's
    /// clock soon passes a counter, but it stands still for some seconds after a restart.
    pub(super) async fn reserve_timestamps(&self) -> anyhow::Result<u64> {
        let mut request = pdpb::TsoRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);
        request.set_count(RESERVED_TIMESTAMPS);

        let (mut sink, mut responses) = self.client.tso()?;
        let sent = sink.send((request, WriteFlags::default())).await;
        sent.context("failed to request a timestamp")?;

        let response = responses.next().await.context("no timestamp")?;
        let response = response.context("failed to receive a timestamp")?;

        // The server may end the stream first.
        let _ = sink.close().await;

        let physical = u64::try_from(response.get_timestamp().get_physical())?;
        let logical = u64::try_from(response.get_timestamp().get_logical())?;
        let last = TimeStamp::compose(physical, logical).into_inner();
        Ok(last + 1 - u64::from(RESERVED_TIMESTAMPS))
    }
}
